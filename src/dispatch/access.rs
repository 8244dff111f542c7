//! ACL checks for commands from clients, transactions, scripts and blocked clients.
//!
//! Denials are buffered and added to `ACL LOG` when the command ends, so a script that is rolled
//! back and retried logs each denial only once.

use crate::server::command::{Command, CommandError};
use crate::server::{Client, describe_client};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tsubame_acl::{Denial, DenialContext, DenialEvent, DenialReason, User};
use tsubame_base::protocol::{Args, parse_i64};

use super::executor::Executor;

/// A command that the user is not permitted to run.
#[derive(Debug)]
pub(super) struct PermissionDenied {
    user: Arc<User>,
    command: &'static str,
    pub denial: Denial,
}

impl PermissionDenied {
    /// Returns the `NOPERM` error for the client.
    pub(super) fn error(&self) -> CommandError {
        CommandError::NoPerm(self.message())
    }

    pub(super) fn message(&self) -> String {
        self.denial.message(&self.user, self.command)
    }
}

/// Checks that the client's user may run the command. A denial is buffered for `ACL LOG`.
#[inline]
pub(super) fn check(
    executor: &mut Executor,
    client: &Client,
    command: &'static Command,
    args: &Args<'_>,
    context: DenialContext,
) -> Result<(), PermissionDenied> {
    if client.is_unrestricted() {
        Ok(())
    } else {
        check_restricted_user(executor, client, command, args, context)
    }
}

#[inline(never)]
fn check_restricted_user(
    executor: &mut Executor,
    client: &Client,
    command: &'static Command,
    args: &Args<'_>,
    context: DenialContext,
) -> Result<(), PermissionDenied> {
    let user = client.user.as_ref().map_or_else(User::deny_all, |account| account.user().clone());
    let databases = executor.server.engine.store.databases();
    let db = db_selected_in_multi(client, databases).unwrap_or(client.db);
    let Err(denial) = executor.server.check_permission(&user, db, command, args, []) else {
        return Ok(());
    };
    let object = match (denial.reason, denial.arg_index) {
        (DenialReason::Command, _) | (DenialReason::Database, 0) => command.full_name.as_bytes(),
        (_, arg_index) => args.at(arg_index),
    };
    if !executor.is_nested() {
        // `CLIENT LIST` shows the command even though it does not run.
        client.info.last_command.store(command.id as u32 + 1, Ordering::Relaxed);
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

/// Returns the database of the last valid `SELECT` queued in `MULTI`, if any. The next queued
/// command will run in it.
fn db_selected_in_multi(client: &Client, databases: u16) -> Option<u16> {
    let queue = &client.multi.as_ref()?.queue;
    queue.iter().rev().filter(|queued| queued.command.spec.name == "select").find_map(|queued| {
        let number = parse_i64(queued.args.view().get(1)?)?;
        u16::try_from(number).ok().filter(|number| *number < databases)
    })
}

impl Executor {
    /// Moves the buffered denials to `ACL LOG`.
    #[inline]
    pub(super) fn flush_acl_log(&mut self) {
        if !self.acl_denials.is_empty() {
            let len_max = self.server.config.acllog_max_len.get() as usize;
            self.acl_denials
                .drain(..)
                .for_each(|denial| self.server.users.log.add(denial, len_max));
        }
    }
}
