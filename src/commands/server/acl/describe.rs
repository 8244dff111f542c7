//! ACL GETUSER, GETROLE, LIST, USERS and ROLES.

use tsubame_acl::{Permissions, User};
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
    // Without roles, the reply has only the fields of Redis 8.8 or Valkey 9.1.
    let has_roles = !user.roles().is_empty();
    reply.map(3 + root.len() + usize::from(has_roles));
    reply.bulk_str("flags");
    let flags: Vec<&str> = user.flags(identity).collect();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk_str(flag));
    reply.bulk_str("passwords");
    reply.array(user.passwords().len());
    user.passwords().for_each(|hash| reply.bulk_str(&hash));
    write_parts(reply, &root);
    write_selectors(reply, selectors, identity);
    if has_roles {
        reply.bulk_str("roles");
        reply.array(user.roles().len());
        user.roles().iter().for_each(|name| reply.bulk(name));
    }
    Ok(())
}

/// Only Valkey has this command, so the reply does not depend on the identity.
pub(super) fn getrole(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Some(role) = cx.server.users.role(args.at(2)) else {
        cx.reply.null();
        return Ok(());
    };
    let (root, selectors) = role.selectors().split_first().expect("every role has a root selector");
    let root = describe_permissions(root, Identity::Valkey);
    cx.reply.map(2 + root.len());
    write_parts(&mut cx.reply, &root);
    write_selectors(&mut cx.reply, selectors, Identity::Valkey);
    cx.reply.bulk_str("users");
    write_names(cx, |user| user.roles().contains(args.at(2)));
    Ok(())
}

fn write_selectors(reply: &mut Reply<'_>, selectors: &[Permissions], identity: Identity) {
    reply.bulk_str("selectors");
    reply.array(selectors.len());
    for selector in selectors {
        let parts = describe_permissions(selector, identity);
        reply.map(parts.len());
        write_parts(reply, &parts);
    }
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
    let (mut users, identity) = (cx.server.users.all(), cx.identity());
    users.sort_by_key(|user| !user.is_role());
    cx.reply.array(users.len());
    for user in &users {
        cx.reply.bulk(&[user.keyword().as_bytes(), b" ", &user.describe(identity)].concat());
    }
    Ok(())
}

pub(super) fn users(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    write_names(cx, |user| !user.is_role());
    Ok(())
}

pub(super) fn roles(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    write_names(cx, User::is_role);
    Ok(())
}

fn write_names(cx: &mut Cx<'_>, is_listed: impl Fn(&User) -> bool) {
    let mut users = cx.server.users.all();
    users.retain(|user| is_listed(user));
    cx.reply.array(users.len());
    users.iter().for_each(|user| cx.reply.bulk(user.plain_name()));
}
