//! The context that is passed to a command handler.

use std::sync::Arc;

use tsubame_base::Identity;
use tsubame_base::protocol::{Args, OwnedArgs, Reply, parse_i64};
use tsubame_base::sys::temporary::counted_balance;
use tsubame_storage::keyspace::{BlockedKind, Key, Keyspace, StrRef};
use tsubame_storage::tier::ColdReadError;
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use super::error::CommandError;
use super::spec::{CommandSpec, Run, RunFn};
use super::stop::Stop;
use super::wait_target::WaitTarget;
use crate::server::{Client, Server};
use crate::session::{ClientFlags, REPLY_BUFFER_BYTES_MAX};

/// The result of a command. On `Err`, the error is the reply and nothing was modified.
pub type CommandResult = Result<(), CommandError>;

/// The reply that a blocked client receives on timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutReply {
    Null,
    NullArray,
    EmptyArray,
    /// WAIT and WAITAOF: the number of acknowledgements that have arrived by the timeout.
    Progress(WaitTarget),
}

/// A command's request to block the client on keys.
#[derive(Debug, Clone)]
pub struct BlockRequest {
    pub keys: Vec<Box<[u8]>>,
    pub kind: BlockedKind,
    /// The deadline in Unix milliseconds. `None` blocks indefinitely.
    pub deadline_ms: Option<u64>,
    pub on_timeout: TimeoutReply,
    /// The command to execute on wake-up, if it differs from the original one.
    pub args: Option<OwnedArgs>,
    /// When to retry the command even if no key has changed, in Unix milliseconds.
    pub retry_ms: Option<u64>,
}

/// The context of one command. The fields are public so that they can be borrowed independently.
pub struct Cx<'a> {
    pub ks: Keyspace<'a>,
    pub reply: Reply<'a>,
    pub client: &'a mut Client,
    pub server: &'a Arc<Server>,
    pub spec: &'static CommandSpec,
    /// The index of the worker that executes the command.
    pub worker: usize,
    /// Whether the client may block. `false` inside MULTI and scripts.
    pub can_block: bool,
    /// Whether the command may be offloaded to another thread if it is expensive.
    pub can_offload: bool,
    /// Set by [`Cx::block`]. The dispatcher blocks the client after the handler returns.
    pub blocked: Option<BlockRequest>,
}

/// The minimum encoded size of a reply element.
const ELEMENT_BYTES_MIN: u64 = 6;

impl<'a> Cx<'a> {
    /// Calls a handler. An error takes the place of any reply that the handler has begun.
    #[inline(always)]
    pub fn run(&mut self, handler: RunFn, args: &Args<'_>) -> CommandResult {
        let reply_start = self.reply.len();
        self.ks.start_balance = Some(counted_balance());
        let result = handler(self, args);
        self.ks.finish_writes();
        if result.as_ref().is_err_and(|error| !matches!(error, CommandError::Replied)) {
            self.reply.truncate(reply_start);
        }
        result
    }

    /// Returns `true` if the command comes from the AOF, a primary or a slot migration.
    pub fn is_replay(&self) -> bool {
        self.client.flags.intersects(ClientFlags::REPLAY)
    }

    /// Like [`Server::check_value_fits`], for a string that the command would create. A replay must
    /// repeat whatever the primary did.
    #[inline]
    pub fn check_value_fits(&self, len: usize) -> CommandResult {
        // A script that has been admitted finishes, however full the server is.
        let is_script = self.client.flags.intersects(ClientFlags::PROXY);
        if self.is_replay() {
            Ok(())
        } else {
            self.server.check_value_fits(self.ks.db, len, !is_script)
        }
    }

    /// Returns `true` if a command may extend a string to `len` bytes. A replayed command has
    /// passed `proto-max-bulk-len` where it first ran, so only the memory of the machine limits it.
    #[inline]
    pub fn allows_string_len(&self, len: i64) -> bool {
        len <= self.server.config.proto_max_bulk_len.get()
            || self.is_replay() && len as u64 <= tsubame_base::sys::system_memory_bytes()
    }

    /// Returns `true` if the command runs again for a client that it has blocked.
    pub fn is_for_blocked_client(&self) -> bool {
        self.can_block && self.client.flags.intersects(ClientFlags::PROXY)
    }

    /// Returns the server that this one presents itself as.
    #[inline]
    pub fn identity(&self) -> Identity {
        self.server.config.identity()
    }

    /// Returns the server whose syntax for floats applies. That of Redis includes that of Valkey.
    /// A write is propagated as it is, so it may use only what every replica understands.
    #[inline]
    pub fn float_syntax(&self) -> Identity {
        match self.spec.is_write() {
            true if self.is_replay() => Identity::Redis,
            true => Identity::Valkey,
            false => self.identity(),
        }
    }

    /// Returns the error of SELECT or MOVE for a database that does not exist. A cluster of Redis
    /// has only one, and clients recognize its error.
    pub fn no_database_error(&self) -> CommandError {
        let has_one = self.server.is_cluster() && self.server.engine.store.databases() == 1;
        if !(has_one && self.identity().is_redis()) {
            return CommandError::err("DB index is out of range");
        }
        let name = self.spec.name.to_ascii_uppercase();
        CommandError::text(format!("{name} is not allowed in cluster mode"))
    }

    /// Runs `f` without updating the LRU/LFU data of the keys that it accesses. Like
    /// [`Keyspace::without_touch`], for code that needs the whole context.
    pub fn without_touch<R>(&mut self, f: impl FnOnce(&mut Self) -> R) -> R {
        let was_no_touch = std::mem::replace(&mut self.ks.no_touch, true);
        let result = f(self);
        self.ks.no_touch = was_no_touch;
        result
    }

    /// Blocks the client on `keys`. The command is executed again when one of them receives a value
    /// of `kind`. If the client cannot block, writes the timeout reply instead.
    pub fn block<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        kind: BlockedKind,
        deadline_ms: Option<u64>,
        on_timeout: TimeoutReply,
    ) {
        if !self.can_block {
            write_timeout(&mut self.reply, on_timeout, self.server);
            return;
        }
        let keys = keys.into_iter().map(Box::from).collect();
        self.blocked =
            Some(BlockRequest { keys, kind, deadline_ms, on_timeout, args: None, retry_ms: None });
    }

    /// Adds the keys that `visit_keys` reports to the lock set, for a command that discovers its
    /// keys while it runs ([`Run::Extending`]).
    ///
    /// The handler must call this before it modifies anything. `Err` means a lock conflict: the
    /// handler must return immediately, and is restarted with the larger lock set.
    pub fn extend_lock_set(
        &mut self,
        visit_keys: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> CommandResult {
        debug_assert!(
            matches!(self.spec.run, Run::Extending(_)),
            "{} is not allowed to extend its lock set",
            self.spec.name
        );
        if self.ks.extend_lock_set(visit_keys) { Ok(()) } else { Err(Stop::Conflict.into()) }
    }

    /// Loads the cold values of keys that [`Cx::extend_lock_set`] has added. After an error, the
    /// handler must return without having changed anything, and its transaction fails if it can be
    /// rolled back.
    ///
    /// The handler is run again after the reads. Meanwhile, the client of a top-level command is
    /// parked, and a transaction is suspended.
    pub fn load_values(&mut self, visit_keys: impl FnOnce(&mut dyn FnMut(&[u8]))) -> CommandResult {
        if !self.ks.store.is_tiered() {
            return Ok(());
        }
        let result = match self.can_offload && !self.ks.effects.locks.covers_keyspace {
            true => self.load_or_request_values(visit_keys),
            false => self.ks.load_values(self.is_load_limited(), visit_keys).map(|()| true),
        };
        if result? { Ok(()) } else { Err(Stop::LoadValues.into()) }
    }

    /// Loads all values, or requests the missing records and returns `false`.
    fn load_or_request_values(
        &mut self,
        visit_keys: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> Result<bool, ColdReadError> {
        let mut names = Vec::<Box<[u8]>>::new();
        let is_cold = |name: &[u8]| self.ks.cold_location(&Key::new(name)).is_some();
        visit_keys(&mut |name| names.extend(is_cold(name).then(|| name.into())));
        if names.is_empty() {
            return Ok(true);
        }
        // The requests are dropped after an error.
        let mut reads = self.client.cold_reads.take().unwrap_or_default();
        let is_nested = !self.can_block;
        if !is_nested {
            reads.begin_discovery(self.client.commands);
        }
        self.ks.request_values(&mut reads.fetches, self.is_load_limited(), |visit| {
            names.iter().for_each(|name| visit(name))
        })?;
        let must_wait = !reads.fetches.is_complete();
        if !must_wait {
            self.ks.load_requested_values(&mut reads.fetches, &names)?;
            if is_nested {
                reads.loaded_keys.append(&mut names);
            }
        }
        self.client.cold_reads = Some(reads);
        Ok(!must_wait)
    }

    /// Keeps keys that [`Cx::extend_lock_set`] has added accessible if the command is offloaded.
    pub fn add_linked_keys<'k>(&mut self, names: impl Iterator<Item = &'k [u8]>) {
        if self.can_offload {
            self.client.cold_reads.get_or_insert_default().linked_keys.extend(names.map(Box::from));
        }
    }

    /// Returns `true` if an offloaded command has the keys of [`Cx::add_linked_keys`].
    pub fn has_linked_keys(&self) -> bool {
        self.client.cold_reads.as_ref().is_some_and(|reads| !reads.linked_keys.is_empty())
    }

    /// Ends a [`Run::Extending`] command that was offloaded only to load nodes. The handler must
    /// return the error without having changed anything, and then runs again on its worker.
    pub fn continue_on_worker(&self) -> CommandResult {
        if self.ks.store.is_scratch() { Err(Stop::Retry.into()) } else { Ok(()) }
    }

    /// Returns the loader for the cold nodes of lists and streams. The handler loads them before it
    /// changes or replies anything, and returns any error at once. A cold node makes the command
    /// expensive, so that it is offloaded if possible.
    #[inline]
    pub fn node_loader(&self) -> NodeLoader {
        if self.can_offload {
            return NodeLoader::unlimited(ReadMode::NonBlocking);
        }
        let mode =
            if self.ks.store.is_scratch() { ReadMode::OffWorker } else { ReadMode::OnWorker };
        NodeLoader::new(mode, self.is_load_limited())
    }

    /// Returns `true` if the command may be refused because it needs too many cold values.
    fn is_load_limited(&self) -> bool {
        !self.client.flags.intersects(ClientFlags::REPLAY) && self.ks.may_refuse_load()
    }

    /// Returns the output length at which the client is disconnected for exceeding its output
    /// buffer limit, so that writing more is pointless. There is no limit for scripts, which
    /// consume their replies themselves.
    pub fn reply_len_max(&self) -> usize {
        self.reply.len().saturating_add(reply_bytes_max(self.server, self.client))
    }

    /// Like [`Cx::reply_len_max`], for a reply whose number of elements is chosen by the client.
    /// Also caps the reply at `proto-max-bulk-len`, so that one short command cannot exhaust the
    /// memory.
    pub fn random_reply_len_max(&self, elements: u64) -> Result<usize, CommandError> {
        let (len_max, bytes_max) =
            (self.reply_len_max(), self.server.config.proto_max_bulk_len.get());
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let bytes = elements.saturating_mul(ELEMENT_BYTES_MIN);
        if len_max == usize::MAX && bytes > bytes_max as u64 {
            return Err(CommandError::OutOfRange);
        }
        Ok(len_max.min(self.reply.len().saturating_add(bytes_max)))
    }

    /// Ends a reply that began at `start` and has exceeded [`Cx::random_reply_len_max`]. A client
    /// with an output buffer limit is disconnected for it. Any other client receives an error
    /// instead of the reply.
    pub fn reject_oversized_reply(&mut self, start: usize) -> CommandResult {
        if self.reply_len_max() != usize::MAX {
            return Ok(());
        }
        self.reply.truncate(start);
        Err(CommandError::OutOfRange)
    }

    /// Writes the value of a string key as a bulk string.
    pub fn bulk_str_ref(reply: &mut Reply<'_>, value: StrRef<'_>) {
        match value {
            StrRef::Bytes(bytes) => reply.bulk(bytes),
            StrRef::Long(bytes) => reply.shared_bulk(bytes),
            StrRef::Int(int) => reply.bulk_int(int),
        }
    }
}

/// Returns the size of a reply that certainly exceeds the client's output buffer limit, or
/// `usize::MAX` if there is no limit.
pub fn reply_bytes_max(server: &Server, client: &Client) -> usize {
    if client.flags.intersects(ClientFlags::PROXY) {
        return usize::MAX;
    }
    match server.output_bytes_max(&client.info, client.output_class()) {
        0 => usize::MAX,
        hard_limit => hard_limit as usize + 2 * REPLY_BUFFER_BYTES_MAX as usize,
    }
}

/// Writes the reply for a blocked client that has timed out.
pub fn write_timeout(reply: &mut Reply<'_>, kind: TimeoutReply, server: &Server) {
    match kind {
        TimeoutReply::Null => reply.null(),
        TimeoutReply::NullArray => reply.null_array(),
        TimeoutReply::EmptyArray => reply.array(0),
        TimeoutReply::Progress(target) => target.write_reply(server, reply),
    }
}

/// Parses a database index, which must fit in 32 bits as in Valkey. Does not check that the
/// database exists.
pub fn db_arg(args: &Args<'_>, index: usize) -> Result<i64, CommandError> {
    let number = int_arg(args, index)?;
    if i32::try_from(number).is_err() {
        return Err(CommandError::err(
            "value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    Ok(number)
}

/// Parses an integer argument. Fails with "value is not an integer or out of range".
pub fn int_arg(args: &Args<'_>, index: usize) -> Result<i64, CommandError> {
    parse_i64(args.at(index)).ok_or(CommandError::NotInteger)
}
