//! ACL SETUSER, DELUSER, SETROLE, DELROLE, LOAD and SAVE, and their effect on connected clients.

use std::sync::Arc;

use tsubame_acl::{
    DEFAULT_USER, ReloadOutcome, Revocation, SetUserError, User, Users, read_file, role, write_file,
};
use tsubame_base::protocol::Args;
use tsubame_consensus::Blob;

use crate::commands::{CommandError, CommandResult, Cx, SharedCx};
use crate::node::shared_config::{LocalConfig, users as shared};
use crate::server::Server;
use crate::session::ClientFlags;

impl From<SetUserError> for CommandError {
    fn from(error: SetUserError) -> Self {
        Self::text(error.to_string())
    }
}

fn no_acl_file_error(server: &Server) -> CommandError {
    let name = server.config.identity().select("Redis ", "");
    CommandError::text(format!(
        "This {name}instance is not configured to use an ACL file. You may want to specify users via \
         the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a \
         {name}configuration file set) in order to store users in the {name}configuration."
    ))
}

pub(super) fn setuser(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let revocations = set_user(cx.server, &cx.server.users, args)?.into_iter().collect();
    disconnect_clients(cx, &ReloadOutcome { revocations, deleted_users: Vec::new() });
    cx.reply.ok();
    Ok(())
}

pub(super) fn setuser_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    let name = args.at(2);
    // The entry of a user has only the names of its roles, so their rules do not matter here.
    let roles = cx.entries.keys().filter(|name| role::plain_name(name).is_some());
    let roles = roles.map(|name| User::new(name, cx.server.acl_context()));
    let user = shared::find_or_create(cx.server, cx.entries, name)?;
    let users = Users::new(roles.chain([user]).collect(), b"");
    set_user(cx.server, &users, args)?;
    let user = users.get(name).expect("the user has just been set");
    cx.entries.insert(Blob::new(name), shared::encode(cx.server, &user)?);
    cx.reply.ok();
    Ok(())
}

pub(super) fn deluser(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let deleted_users = delete_users(args, |name| cx.server.users.delete(name))?;
    cx.reply.len_int(deleted_users.len());
    disconnect_clients(cx, &ReloadOutcome { revocations: Vec::new(), deleted_users });
    Ok(())
}

pub(super) fn deluser_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    let deleted_users = delete_users(args, |name| cx.entries.remove(name).is_some())?;
    cx.reply.len_int(deleted_users.len());
    Ok(())
}

pub(super) fn setrole(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let rules = Vec::from_iter(args.iter().skip(3));
    let revocations = cx.server.users.set_role(args.at(2), &rules, cx.server.acl_context())?;
    disconnect_clients(cx, &ReloadOutcome { revocations, deleted_users: Vec::new() });
    cx.reply.ok();
    Ok(())
}

pub(super) fn setrole_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    let (name, rules) = (args.at(2), Vec::from_iter(args.iter().skip(3)));
    let old = shared::find_or_create(cx.server, cx.entries, &role::stored_name(name))?;
    let users = Users::new(vec![old], b"");
    users.set_role(name, &rules, cx.server.acl_context())?;
    let role = users.role(name).expect("the role has just been set");
    cx.entries.insert(Blob::new(&role.name), shared::encode(cx.server, &role)?);
    cx.reply.ok();
    Ok(())
}

pub(super) fn delrole(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let names = args.iter().skip(2).map(Vec::from).collect();
    cx.reply.len_int(cx.server.users.delete_roles(&names)?);
    Ok(())
}

pub(super) fn delrole_shared(cx: &mut SharedCx<'_>, args: &Args<'_>) -> CommandResult {
    let names = args.iter().skip(2).map(Vec::from).collect();
    let users = Users::new(shared::decode_all(cx.server, cx.entries)?, b"");
    cx.reply.len_int(users.delete_roles(&names)?);
    cx.entries.retain(|name, _| role::plain_name(name).is_none_or(|it| !names.contains(it)));
    Ok(())
}

pub(super) fn load(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let Server { users, config, .. } = &**cx.server;
    let outcome = users.replace_all(read_users(cx.server)?, &config.requirepass.get());
    LocalConfig::of(cx.server).record_users(cx.server, users.all());
    disconnect_clients(cx, &outcome);
    cx.reply.ok();
    Ok(())
}

pub(super) fn load_shared(cx: &mut SharedCx<'_>, _args: &Args<'_>) -> CommandResult {
    let old = cx.entries.clone();
    // A file without the default user must not reset it to this node's outdated `requirepass`.
    cx.entries.retain(|name, _| **name == *DEFAULT_USER.as_bytes());
    let users = read_users(cx.server)?;
    LocalConfig::of(cx.server)
        .record_users(cx.server, users.iter().cloned().map(Arc::new).collect());
    for mut user in users {
        user.creation_id = shared::find_or_create(cx.server, &old, &user.name)?.creation_id;
        cx.entries.insert(Blob::new(&user.name), shared::encode(cx.server, &user)?);
    }
    // The default user may have been kept with a role that the file lacks.
    role::resolve_all(&mut shared::decode_all(cx.server, cx.entries)?)?;
    cx.reply.ok();
    Ok(())
}

pub(super) fn save(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let file = &cx.server.config.aclfile;
    if file.is_empty() {
        return Err(no_acl_file_error(cx.server));
    }
    let users = cx.server.users.all();
    write_file(&file.path(), users.iter().map(Arc::as_ref)).map_err(|error| {
        tracing::warn!("Failed to write the ACL file {}: {error}", file.string());
        CommandError::err(
            "There was an error trying to save the ACLs. Please check the server logs for more \
             information",
        )
    })?;
    LocalConfig::of(cx.server).record_users(cx.server, users);
    cx.reply.ok();
    Ok(())
}

fn set_user(
    server: &Server,
    users: &Users,
    args: &Args<'_>,
) -> Result<Option<Revocation>, CommandError> {
    let name = args.at(2);
    if !User::is_valid_name(name) {
        return Err(CommandError::err("Usernames can't contain spaces or null characters"));
    }
    let rules: Vec<&[u8]> = args.from(3).iter().collect();
    Ok(users.set_user(name, &rules, server.acl_context())?)
}

/// Returns the names for which `delete` returned `true`.
fn delete_users(
    args: &Args<'_>,
    mut delete: impl FnMut(&[u8]) -> bool,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let names = args.from(2);
    if names.iter().any(|name| name == DEFAULT_USER.as_bytes()) {
        return Err(CommandError::err("The 'default' user cannot be removed"));
    }
    let users = names.iter().filter(|name| role::plain_name(name).is_none());
    Ok(users.filter(|name| delete(name)).map(<[u8]>::to_vec).collect())
}

fn read_users(server: &Server) -> Result<Vec<User>, CommandError> {
    let file = &server.config.aclfile;
    if file.is_empty() {
        return Err(no_acl_file_error(server));
    }
    let mut users = read_file(&file.path(), &file.string(), server.acl_context())
        .map_err(|error| CommandError::text(error.to_string()))?;
    role::resolve_all(&mut users)?;
    Ok(users)
}

/// Closes the affected connections. The calling client receives its reply first. It stays connected
/// if it has only disabled its user, so that it can finish its changes.
fn disconnect_clients(cx: &mut Cx<'_>, outcome: &ReloadOutcome) {
    let clients = cx.server.clients_to_disconnect(outcome);
    clients.iter().filter(|it| it.id != cx.client.id).for_each(|it| cx.server.kill_client(it));
    let is_deleted = cx.client.user.as_ref().is_some_and(|account| account.is_deleted());
    if is_deleted || cx.client.has_forbidden_stream() {
        cx.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
    }
}
