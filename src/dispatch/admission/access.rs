//! ACL checks for commands from clients, transactions, scripts and blocked clients.
//!
//! Denials are buffered and added to `ACL LOG` when the command ends, so a script that is rolled
//! back and retried logs each denial only once.

use std::sync::Arc;

use tsubame_acl::{Denial, DenialContext, DenialEvent, DenialReason, User};

use crate::dispatch::call::Call;
use crate::dispatch::executor::Executor;
use crate::server::describe_client;

/// A command that the user is not permitted to run.
#[derive(Debug)]
pub(in crate::dispatch) struct PermissionDenied {
    user: Arc<User>,
    command: &'static str,
    pub denial: Denial,
}

impl PermissionDenied {
    pub(in crate::dispatch) fn message(&self) -> String {
        self.denial.message(&self.user, self.command)
    }
}

/// Checks that the client's user may run the command. A denial is buffered for `ACL LOG`.
#[inline]
pub(in crate::dispatch) fn check(
    call: &mut Call<'_>,
    context: DenialContext,
) -> Result<(), PermissionDenied> {
    if call.client.is_unrestricted() { Ok(()) } else { check_restricted_user(call, context) }
}

#[inline(never)]
fn check_restricted_user(
    call: &mut Call<'_>,
    context: DenialContext,
) -> Result<(), PermissionDenied> {
    let db = call.db();
    let Call { ref mut executor, ref client, command, args, .. } = *call;
    let user = client.user.as_ref().map_or_else(User::deny_all, |account| account.user().clone());
    let Err(denial) = executor.server.check_permission(&user, db, command, args, []) else {
        return Ok(());
    };
    let object = match (denial.reason, denial.arg_index) {
        (DenialReason::Command, _) | (DenialReason::Database, 0) => command.full_name.as_bytes(),
        (_, arg_index) => args.at(arg_index),
    };
    if !executor.is_nested() {
        // `CLIENT LIST` shows the command even though it does not run.
        client.set_last_command(Some(command));
    }
    executor.acl_denials.push(DenialEvent {
        kind: denial.reason.into(),
        context,
        object: object.to_vec(),
        user: user.name.clone(),
        client: describe_client(&executor.server, &client.info, executor.now_ms),
        at_ms: executor.now_ms,
    });
    Err(PermissionDenied { user, command: &command.full_name, denial })
}

impl Executor {
    /// Moves the buffered denials to `ACL LOG`.
    #[inline]
    pub(in crate::dispatch) fn flush_acl_log(&mut self) {
        if !self.acl_denials.is_empty() {
            let len_max = self.server.config.acllog_max_len.get() as usize;
            self.acl_denials
                .drain(..)
                .for_each(|denial| self.server.users.log.add(denial, len_max));
        }
    }
}
