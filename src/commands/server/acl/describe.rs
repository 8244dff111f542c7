//! ACL GETUSER, LIST and USERS.

use tsubame_acl::Permissions;
use tsubame_base::protocol::{Args, Reply};

use crate::commands::{CommandResult, Cx};

pub(super) fn getuser(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let reply = &mut cx.reply;
    let Some(user) = cx.server.users.get(args.at(2)) else {
        reply.null();
        return Ok(());
    };
    reply.map(7);
    reply.bulk_str("flags");
    let flags: Vec<&str> = user.flags().collect();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk_str(flag));
    reply.bulk_str("passwords");
    reply.array(user.passwords().len());
    user.passwords().for_each(|hash| reply.bulk_str(&hash));
    let (root, selectors) = user.selectors().split_first().expect("every user has a root selector");
    write_permissions(reply, root);
    reply.bulk_str("selectors");
    reply.array(selectors.len());
    for selector in selectors {
        reply.map(4);
        write_permissions(reply, selector);
    }
    Ok(())
}

fn write_permissions(reply: &mut Reply<'_>, permissions: &Permissions) {
    for (part, rules) in [
        ("commands", permissions.describe_commands()),
        ("keys", permissions.describe_keys()),
        ("channels", permissions.describe_channels()),
        ("databases", permissions.describe_databases()),
    ] {
        reply.bulk_str(part);
        reply.bulk(&rules);
    }
}

pub(super) fn list(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let users = cx.server.users.all();
    cx.reply.array(users.len());
    users.iter().for_each(|user| cx.reply.bulk(&[b"user ".as_slice(), &user.describe()].concat()));
    Ok(())
}

pub(super) fn users(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let users = cx.server.users.all();
    cx.reply.array(users.len());
    users.iter().for_each(|user| cx.reply.bulk(&user.name));
    Ok(())
}
