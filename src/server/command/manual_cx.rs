//! The context of commands that acquire their locks manually, such as SCAN and INFO.

use std::sync::Arc;

use tsubame_acl::{Account, Credential};
use tsubame_base::protocol::Reply;
use tsubame_base::shard::ShardSet;
use tsubame_storage::keyspace::Keyspace;

use super::cx::CommandResult;
use super::error::CommandError;
use super::pending::{Outcome, PendingReply};
use super::stop::WaitReason;
use crate::server::Server;

/// The part of the keyspace that a command wants to lock.
#[derive(Debug, Clone, Copy)]
pub enum LockScope<'a> {
    Shards(&'a ShardSet),
    /// All shards, for key names and counts only. Transactions may still own some values.
    KeyNames,
    /// All shards, for the keys that no transaction owns.
    UnlockedKeys,
    /// All shards, including all values.
    All,
}

/// Acquires locks on behalf of a command. Implemented by the dispatcher.
pub trait LockProvider {
    /// Runs `f` once with `scope` locked. On `Err`, `f` was not run or could not lock its keys.
    fn with_locks(
        &mut self,
        scope: LockScope<'_>,
        f: &mut dyn FnMut(&mut Keyspace<'_>),
    ) -> CommandResult;
}

/// The context of a command that starts without locks and acquires them as needed.
pub struct ManualCx<'a> {
    pub server: &'a Arc<Server>,
    pub reply: Reply<'a>,
    /// The size of a reply at which the client is disconnected. See `Cx::reply_len_max`.
    pub reply_bytes_max: usize,
    /// The client's user.
    pub user: Option<Arc<Account>>,
    pub credential: Option<Credential>,
    /// The client's selected database.
    pub db: u16,
    /// The start time of the command, in Unix milliseconds.
    pub now_ms: u64,
    pub locks: &'a mut dyn LockProvider,
    /// The index of the worker that executes the command.
    pub worker: usize,
    /// Whether the command is replayed from the AOF or the replication stream.
    pub is_replay: bool,
    /// The client's slot for a pending reply. `None` in a transaction or a script, where the client
    /// cannot wait.
    pub pending_reply: Option<&'a mut Option<PendingReply>>,
}

impl ManualCx<'_> {
    /// Returns `true` if the command runs under the barrier of a transaction, a script or a replay,
    /// whose changes the key totals do not include yet.
    pub fn is_nested(&self) -> bool {
        self.pending_reply.is_none() || self.is_replay
    }

    /// Returns the result of the command if it has started a job, and writes the reply of that job.
    pub fn poll_pending_reply(&mut self) -> Option<CommandResult> {
        let slot = self.pending_reply.as_mut()?;
        let Some(Outcome { result, reply, .. }) = slot.as_ref()?.outcome().cloned() else {
            return Some(Err(WaitReason::Completion.into()));
        };
        **slot = None;
        reply.iter().for_each(|bytes| self.reply.shared_raw(bytes));
        Some(result)
    }

    /// Runs `f` with one shard latched. If this or another `with_` method returns `Err`, the
    /// command must return immediately.
    pub fn with_shard<R>(
        &mut self,
        shard: usize,
        f: impl FnOnce(&mut Keyspace<'_>) -> R,
    ) -> Result<R, CommandError> {
        let mut set = ShardSet::EMPTY;
        set.insert(shard);
        self.with_shards(&set, f)
    }

    /// Runs `f` with the shards of `set` latched.
    pub fn with_shards<R>(
        &mut self,
        set: &ShardSet,
        f: impl FnOnce(&mut Keyspace<'_>) -> R,
    ) -> Result<R, CommandError> {
        self.with_locks(LockScope::Shards(set), f)
    }

    /// Runs `f` with exclusive access to all shards.
    pub fn with_barrier<R>(
        &mut self,
        f: impl FnOnce(&mut Keyspace<'_>) -> R,
    ) -> Result<R, CommandError> {
        self.with_locks(LockScope::All, f)
    }

    /// Like [`ManualCx::with_barrier`], but `f` must not access values.
    pub fn with_key_names<R>(
        &mut self,
        f: impl FnOnce(&mut Keyspace<'_>) -> R,
    ) -> Result<R, CommandError> {
        self.with_locks(LockScope::KeyNames, f)
    }

    /// Like [`ManualCx::with_barrier`], but waits for no transaction. `f` must not access their
    /// keys.
    pub fn with_unlocked_keys<R>(
        &mut self,
        f: impl FnOnce(&mut Keyspace<'_>) -> R,
    ) -> Result<R, CommandError> {
        self.with_locks(LockScope::UnlockedKeys, f)
    }

    fn with_locks<R>(
        &mut self,
        scope: LockScope<'_>,
        f: impl FnOnce(&mut Keyspace<'_>) -> R,
    ) -> Result<R, CommandError> {
        let (mut f, mut result) = (Some(f), None);
        self.locks.with_locks(scope, &mut |ks| result = f.take().map(|f| f(ks)))?;
        Ok(result.expect("the closure runs if locking succeeds"))
    }
}
