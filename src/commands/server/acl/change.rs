//! ACL SETUSER, DELUSER, LOAD and SAVE, and their effect on connected clients.

use std::sync::Arc;

use tsubame_acl::{ChannelRevocation, DEFAULT_USER, User, read_file, write_file};
use tsubame_base::protocol::Args;

use crate::commands::{CommandError, CommandResult, Cx};
use crate::session::{ClientFlags, ClientInfo};

const NO_ACL_FILE: CommandError = CommandError::err(
    "This instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
     command and then issue a CONFIG REWRITE (assuming you have a configuration file set) in order to store \
     users in the configuration.",
);

pub(super) fn setuser(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let name = args.at(2);
    if !User::is_valid_name(name) {
        return Err(CommandError::err("Usernames can't contain spaces or null characters"));
    }
    let rules: Vec<&[u8]> = args.from(3).iter().collect();
    let changed = cx.server.users.set_user(name, &rules, cx.server.acl_context());
    let revocations = changed.map_err(|error| CommandError::text(error.to_string()))?;
    disconnect_denied_subscribers(cx, revocations.as_slice());
    cx.reply.ok();
    Ok(())
}

pub(super) fn deluser(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let names: Vec<&[u8]> = args.from(2).iter().collect();
    if names.contains(&DEFAULT_USER.as_bytes()) {
        return Err(CommandError::err("The 'default' user cannot be removed"));
    }
    let deleted: Vec<Vec<u8>> =
        names.into_iter().filter(|name| cx.server.users.delete(name)).map(<[u8]>::to_vec).collect();
    disconnect_deleted_users(cx, &deleted);
    cx.reply.len_int(deleted.len());
    Ok(())
}

pub(super) fn load(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let config = &cx.server.config;
    if config.aclfile.is_empty() {
        return Err(NO_ACL_FILE);
    }
    let (path, name) = (config.aclfile.path(), config.aclfile.string());
    let users = read_file(&path, &name, cx.server.acl_context())
        .map_err(|error| CommandError::text(error.to_string()))?;
    let replaced = cx.server.users.replace_all(users, &config.requirepass.get());
    disconnect_deleted_users(cx, &replaced.deleted_users);
    disconnect_denied_subscribers(cx, &replaced.revocations);
    cx.reply.ok();
    Ok(())
}

pub(super) fn save(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let file = &cx.server.config.aclfile;
    if file.is_empty() {
        return Err(NO_ACL_FILE);
    }
    let users = cx.server.users.all();
    write_file(&file.path(), users.iter().map(Arc::as_ref)).map_err(|error| {
        tracing::warn!("Failed to write the ACL file {}: {error}", file.string());
        CommandError::err(
            "There was an error trying to save the ACLs. Please check the server logs for more \
             information",
        )
    })?;
    cx.reply.ok();
    Ok(())
}

/// Closes the connections that are authenticated as one of the deleted users.
fn disconnect_deleted_users(cx: &mut Cx<'_>, deleted: &[Vec<u8>]) {
    if deleted.is_empty() {
        return;
    }
    for info in cx.server.clients.list() {
        if deleted.contains(&info.names.lock().user) {
            close_client(cx, &info);
        }
    }
}

/// Closes the connections that are subscribed to a channel that their user may no longer access.
fn disconnect_denied_subscribers(cx: &mut Cx<'_>, revocations: &[ChannelRevocation]) {
    for ChannelRevocation { user } in revocations {
        let denied = cx.server.messaging.pubsub.unauthorized_subscribers(
            |info| info.names.lock().user == user.name,
            |name, is_pattern| user.allows_channel(name, is_pattern),
        );
        denied.iter().for_each(|info| close_client(cx, info));
    }
}

/// Closes a connection. If it is the calling client's, the reply is sent first.
fn close_client(cx: &mut Cx<'_>, info: &ClientInfo) {
    if info.id == cx.client.id {
        cx.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
    } else {
        cx.server.kill_client(info);
    }
}
