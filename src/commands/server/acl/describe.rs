//! ACL GETUSER, LIST and USERS.

use tsubame_acl::Permissions;
use tsubame_base::Identity;
use tsubame_base::protocol::{Args, Reply};

use crate::commands::{CommandResult, Cx};

pub(super) fn getuser(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (identity, reply) = (cx.identity(), &mut cx.reply);
    let Some(user) = cx.server.users.get(args.at(2)) else {
        reply.null();
        return Ok(());
    };
    let (root, selectors) = user.selectors().split_first().expect("every user has a root selector");
    let root = describe_permissions(root, identity);
    reply.map(3 + root.len());
    reply.bulk_str("flags");
    let flags: Vec<&str> = user.flags(identity).collect();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk_str(flag));
    reply.bulk_str("passwords");
    reply.array(user.passwords().len());
    user.passwords().for_each(|hash| reply.bulk_str(&hash));
    write_parts(reply, &root);
    reply.bulk_str("selectors");
    reply.array(selectors.len());
    for selector in selectors {
        let parts = describe_permissions(selector, identity);
        reply.map(parts.len());
        write_parts(reply, &parts);
    }
    Ok(())
}

/// Returns the rules of a selector by kind. Redis has no rules for databases, so its identity shows
/// them only if they restrict the user.
fn describe_permissions(
    permissions: &Permissions,
    identity: Identity,
) -> Vec<(&'static str, Vec<u8>)> {
    let mut parts = vec![
        ("commands", permissions.describe_commands()),
        ("keys", permissions.describe_keys()),
        ("channels", permissions.describe_channels()),
    ];
    let databases = permissions.describe_databases();
    if databases != b"alldbs" || !identity.is_redis() {
        parts.push(("databases", databases));
    }
    parts
}

fn write_parts(reply: &mut Reply<'_>, parts: &[(&str, Vec<u8>)]) {
    for (part, rules) in parts {
        reply.bulk_str(part);
        reply.bulk(rules);
    }
}

pub(super) fn list(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let (users, identity) = (cx.server.users.all(), cx.identity());
    cx.reply.array(users.len());
    for user in &users {
        cx.reply.bulk(&[b"user ".as_slice(), &user.describe(identity)].concat());
    }
    Ok(())
}

pub(super) fn users(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let users = cx.server.users.all();
    cx.reply.array(users.len());
    users.iter().for_each(|user| cx.reply.bulk(&user.name));
    Ok(())
}
