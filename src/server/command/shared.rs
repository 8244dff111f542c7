//! The interface of commands that edit the shared configuration of a cluster.

use std::sync::Arc;

use tsubame_acl::{Account, Credential, User};
use tsubame_base::protocol::{Args, OwnedArgs, Reply};
use tsubame_consensus::{Entries, Section, SharedConfig};

use super::{CommandError, CommandResult};
use crate::server::Server;

/// How a command runs if the values that it changes are shared.
#[derive(Debug, Clone, Copy)]
pub struct SharedEdit {
    /// Returns the section that a call changes, or `None` if the normal handler applies.
    pub section: fn(&SharedConfig, &Args<'_>) -> Option<Section>,
    pub run: SharedFn,
}

/// Runs on a background thread, and again after a conflict. It must have no other effects than on
/// the entries and the reply.
pub type SharedFn = fn(&mut SharedCx<'_>, &Args<'_>) -> CommandResult;

/// The context of a [`SharedFn`].
pub struct SharedCx<'a> {
    pub server: &'a Server,
    /// A copy of the section, which is committed if the handler succeeds.
    pub entries: &'a mut Entries,
    pub reply: Reply<'a>,
}

/// A client's command that waits to change the shared configuration.
pub struct SharedRequest {
    pub server: Arc<Server>,
    pub account: Option<Arc<Account>>,
    pub credential: Option<Credential>,
    pub db: u16,
    pub args: OwnedArgs,
}

impl SharedRequest {
    /// Checks the permission again, also in the version that the command would replace. Otherwise a
    /// deleted user could recreate itself on a node that has not applied the deletion yet.
    pub fn authorize(&self, base: &SharedConfig) -> CommandResult {
        let (server, args) = (&self.server, self.args.view());
        let command = server.commands.resolve(&args).expect("the command has been admitted");
        let allows =
            |user: &User| server.check_permission(user, self.db, command, &args, []).is_ok();
        let local = self.account.as_ref().map_or_else(User::deny_all, |it| it.user().clone());
        let is_allowed_in = |entries: &Entries| {
            let find =
                |name: &[u8]| User::from_lines(name, entries.get(name)?, server.acl_context()).ok();
            let Some(mut user) = find(&local.name) else { return false };
            // A role that is invalid on this node grants nothing.
            _ = user.resolve_roles(find);
            user.accepts(self.credential.unwrap_or(Credential::Anonymous))
                && !user.replaces(&local)
                && allows(&user)
        };
        let ignores_users = server.config.cluster_ignore_shared_users.get();
        if allows(&local) && (ignores_users || base.get(Section::Users).is_none_or(is_allowed_in)) {
            return Ok(());
        }
        Err(CommandError::NoPerm("The login or its permission has been revoked".to_owned()))
    }
}

impl SharedEdit {
    pub const fn users(run: SharedFn) -> Self {
        Self { section: |shared, _| shared.get(Section::Users).map(|_| Section::Users), run }
    }

    pub const fn functions(run: SharedFn) -> Self {
        Self {
            section: |shared, _| shared.get(Section::Functions).map(|_| Section::Functions),
            run,
        }
    }
}
