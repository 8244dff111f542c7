//! Admission: the checks that a client's command must pass before it is run or queued.

pub(super) mod access;
pub(super) mod background;
pub(super) mod database_limits;
pub(super) mod fast_pass;
pub(super) mod redirect;

use std::sync::atomic::Ordering;

use bitflags::bitflags;
use tsubame_acl::DenialContext;
use tsubame_base::Identity;
use tsubame_base::protocol::{Args, escape_arg};
use tsubame_base::shared_bytes::LONG_BYTES;
use tsubame_consensus::Admission;

use super::call::{Call, effective_flags};
use super::executor::Executor;
use super::locking::routing;
use super::memory::server::may_allocate;
use super::shared_edit::{IN_TRANSACTION, SharedCall};
use crate::server::command::{
    Command, CommandError, CommandResult, CommandTable, Flags, Group, Run, WaitReason, WhileBusy,
};
use crate::server::{CHECKED_VALUE_BYTES_MIN, PauseKind, PausePurpose, RejectReason, Server};
use crate::session::ClientFlags;

const MAY_WRITE: Flags = Flags::WRITE.union(Flags::MAY_REPLICATE);

bitflags! {
    /// The conditions of the server under which a valid command cannot simply run. [`admit`] checks
    /// only those that are set, and the fast paths leave the affected commands to it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Restrictions: u32 {
        /// `maxmemory` is exceeded.
        const MEMORY = 1 << 0;
        /// The copies of a snapshot are at their limit.
        const SNAPSHOT = 1 << 1;
        const REPLICA = 1 << 2;
        const PRIMARY_DOWN = 1 << 3;
        const FEW_REPLICAS = 1 << 4;
        /// The data set is loading, or persistence is failing.
        const PERSISTENCE = 1 << 5;
        const BUSY_SCRIPT = 1 << 6;
        const PAUSE = 1 << 7;
        /// `MONITOR` or `import-mode` is in use, or the unsent replies exceed their budget. Only the
        /// general path implements that.
        const GENERAL_PATH = 1 << 8;
        /// The queue of a search index is full, or a query needs to see documents before they change.
        const INDEXING = 1 << 9;
        /// The outbox of a change feed is filling faster than it is delivered.
        const OUTBOX = 1 << 15;

        // The fast paths ask for the following under their latches.
        const NO_LEASE = 1 << 12;
        /// This node has not heard from a majority of the cluster.
        const MINORITY = 1 << 16;
        /// A link of the cluster bus has too many unsent messages.
        const BUS_FULL = 1 << 17;

        // Only background writers ask for the following. Commands have their own checks.
        const LOADING = 1 << 10;
        const IMPORT_MODE = 1 << 11;
        /// With strong consistency, a write could not commit, and would delay reads.
        const FEW_COPIES = 1 << 13;
        /// A write would hide from the replicas that this primary has lost data in a restart.
        const RECOVERY = 1 << 14;
    }
}

impl Restrictions {
    /// Returns the conditions that hold now.
    #[inline]
    pub fn of(Executor { server, worker, now_ms, .. }: &Executor) -> Self {
        let memory =
            if worker.eviction.pressure.limits_writes() { Self::MEMORY } else { Self::empty() };
        memory | Self::of_server(server, *now_ms)
    }

    /// Like [`Restrictions::of`], without `MEMORY`, which each worker decides for itself.
    #[inline(always)]
    fn of_server(server: &Server, now_ms: u64) -> Self {
        let when = |is_set, flag| if is_set { flag } else { Self::empty() };
        let is_replica = server.replication.is_replica();
        let is_special = !server.messaging.monitors.is_empty()
            || server.config.import_mode.get()
            || server.is_over_reply_budget();
        when(server.has_snapshot_backpressure(), Self::SNAPSHOT)
            | when(server.search.has_backpressure(), Self::INDEXING)
            | when(server.engine.store.document_readers.has_any(), Self::INDEXING)
            | when(server.engine.store.outboxes.has_backpressure(), Self::OUTBOX)
            | when(is_replica, Self::REPLICA)
            | when(is_replica && !server.replication.is_link_up(), Self::PRIMARY_DOWN)
            | when(server.lacks_replicas(), Self::FEW_REPLICAS)
            | when(server.status.has_reject_reasons(), Self::PERSISTENCE)
            | when(server.scripting.running.is_busy(), Self::BUSY_SCRIPT)
            | when(server.pause.until(now_ms).is_some(), Self::PAUSE)
            | when(is_special, Self::GENERAL_PATH)
    }
}

/// Checks a client's command, and makes its keys the current keys. Returns their slot in cluster
/// mode. An error is either the reply or a [`WaitReason`].
pub(super) fn admit(call: &mut Call<'_>) -> Result<Option<u16>, CommandError> {
    check_request(call)?;
    routing::load_keys(call);
    let slot = redirect::check(call, false).map_err(|error| match error {
        // A failover is in progress, and the target would redirect the client back here.
        CommandError::Redirect(_) if call.server().replication.is_handing_over() => {
            WaitReason::Pause.into()
        }
        error => error,
    })?;
    check_lease(call)?;
    check_client_mode(call)?;
    if call.server().config.database_limits.is_set() {
        check_value_sizes(call)?;
        database_limits::check(call)?;
    } else if call.server().config.maxmemory.get() != 0 {
        check_value_sizes(call)?;
    }
    let restrictions = Restrictions::of(call.executor);
    if !restrictions.is_empty() {
        check_refusals(call, restrictions)?;
        check_delays(call, restrictions)?;
    }
    let server = &call.executor.server;
    let has_backpressure = || server.cluster().is_some_and(|it| it.has_backpressure());
    let publishes = || call.commands().any(|(_, command, _)| command.spec.publishes());
    if has_backpressure() && !call.is_queued() && publishes() {
        return Err(WaitReason::Backpressure.into());
    }
    Ok(slot)
}

/// Checks the request itself: authentication, arity, protected commands, use inside `MULTI`, and
/// ACLs.
pub(super) fn check_request(call: &mut Call<'_>) -> CommandResult {
    let (server, client, command) = (call.server(), &*call.client, call.command);
    if server.is_unauthenticated(client) && !command.flags.intersects(Flags::NO_AUTH) {
        return Err(CommandError::NoAuth);
    }
    if !command.accepts(call.args) {
        return Err(CommandError::WrongArity(command.full_name.clone()));
    }
    if command.spec.permission.is_some_and(|it| !it(&server.config).allows(client.is_local())) {
        let name = command.container().spec.name;
        return Err(CommandError::text(format!(
            "{} command not allowed. If the enable-{name}-command option is set to \"local\", you \
             can run it from a local connection, otherwise you need to set this option in the \
             configuration file, and then restart the server.",
            name.to_ascii_uppercase()
        )));
    }
    let mut context = DenialContext::Toplevel;
    if client.multi.is_some() {
        // In Redis, the handlers of MULTI and WATCH reply, and the transaction stays valid.
        let identity = server.config.identity();
        if command.flags.intersects(Flags::NO_MULTI)
            && !(identity.is_redis() && command.spec.runs_in_multi)
        {
            let name = identity.select(String::new(), format!(" '{}'", command.full_name));
            return Err(CommandError::text(format!(
                "Command{name} not allowed inside a transaction"
            )));
        } else if SharedCall::find(call).is_some() {
            return Err(IN_TRANSACTION);
        } else if command.spec.waits_outside.is_some_and(|waits| waits(server, call.args)) {
            let name = command.full_name.to_ascii_uppercase().replace('|', " ");
            return Err(CommandError::text(format!(
                "This call of {name} is not possible in a transaction"
            )));
        }
        context = DenialContext::Multi;
    }
    access::check(call, context).map_err(|denied| CommandError::NoPerm(denied.message()))
}

/// Checks that strong consistency allows the command now.
#[inline]
fn check_lease(call: &Call<'_>) -> CommandResult {
    let (server, spec) = (call.server(), call.command.spec);
    let accesses_data = || {
        spec.run.is_transaction()
            || spec.reveals_data.applies_to(call.args)
            // A client that only publishes must also learn that its node is cut off.
            || spec.publishes() && server.is_group()
            || call.has_flag(Flags::READONLY | Flags::WRITE)
    };
    match server.data_admission() {
        Admission::Wait if accesses_data() => Err(WaitReason::Pause.into()),
        Admission::Refuse if accesses_data() => Err(server.no_lease_error()),
        _ => Ok(()),
    }
}

/// Checks the commands of subscribers and monitors.
fn check_client_mode(call: &Call<'_>) -> CommandResult {
    let (flags, command) = (call.client.flags, call.command);
    if flags.intersects(ClientFlags::PUBSUB)
        && !call.client.is_resp3()
        && !command.spec.allowed_when_subscribed
    {
        return Err(CommandError::text(format!(
            "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
             allowed in this context",
            command.full_name
        )));
    }
    // Valkey treats a monitor as a kind of replica, hence the wording.
    if flags.intersects(ClientFlags::MONITOR) && call.has_flag(Flags::READONLY | MAY_WRITE) {
        return Err(CommandError::err("Replica can't interact with the keyspace"));
    }
    Ok(())
}

/// Refuses an argument that can never fit, before it makes the server evict all other keys.
fn check_value_sizes(call: &Call<'_>) -> CommandResult {
    let longest = call.args.iter().map(<[u8]>::len).max().unwrap_or(0);
    // The payload of `RESTORE` can be larger than its compressed value.
    let is_stored = || call.command.spec.group != Group::Generic && may_allocate(call);
    if longest >= CHECKED_VALUE_BYTES_MIN && is_stored() {
        call.server().check_value_fits(call.client.next_db(), longest, true)?;
    }
    Ok(())
}

/// Checks the conditions that reject a command.
fn check_refusals(call: &mut Call<'_>, restrictions: Restrictions) -> CommandResult {
    let server = &call.executor.server.clone();
    if restrictions.contains(Restrictions::BUSY_SCRIPT)
        && !is_allowed_while_busy(call)
        && !may_run_beside_busy_scripts(call)
    {
        return Err(busy_script_error(server));
    }
    if restrictions.contains(Restrictions::PERSISTENCE) {
        check_persistence(call)?;
    }
    if call.executor.worker.eviction.pressure.refuses_writes() && may_allocate(call) {
        // A key may have become eligible since the census.
        call.executor.check_oom();
    }
    if call.executor.worker.eviction.pressure.refuses_writes() && call.has_flag(Flags::DENYOOM) {
        return Err(CommandError::OutOfMemory);
    }
    if restrictions.contains(Restrictions::FEW_REPLICAS) && call.has_flag(Flags::WRITE) {
        return Err(CommandError::NoReplicas);
    }
    if server.refuses_writes() && call.has_flag(Flags::WRITE) {
        return Err(CommandError::ReadOnly);
    }
    match server.is_stale() && call.lacks_flag(Flags::STALE) {
        true if server.has_partial_transaction() => Err(CommandError::PartialTransaction),
        true => Err(CommandError::PrimaryDown),
        false => Ok(()),
    }
}

/// Checks the conditions that make a command wait.
fn check_delays(call: &mut Call<'_>, restrictions: Restrictions) -> CommandResult {
    if restrictions.contains(Restrictions::PAUSE) && is_paused(call) {
        return Err(WaitReason::Pause.into());
    }
    let has_backlog = || call.client.info.output_bytes.load(Ordering::Relaxed) >= LONG_BYTES as u64;
    if call.server().is_over_reply_budget() && (call.client.awaits_reply_budget || has_backlog()) {
        return Err(WaitReason::Output.into());
    }
    let waits_for_memory =
        call.executor.worker.eviction.pressure.delays_writes() && may_allocate(call);
    call.executor.worker.eviction.has_parked_clients |= waits_for_memory;
    if waits_for_memory && restrictions.contains(Restrictions::BUSY_SCRIPT) {
        // The busy script may hold the keys that have to be evicted.
        return Err(busy_script_error(call.server()));
    }
    let waits_for_copies = restrictions.contains(Restrictions::SNAPSHOT)
        && call.has_flag(MAY_WRITE)
        && !call.is_queued()
        && call.executor.is_in_batch();
    if waits_for_memory
        || waits_for_copies && call.executor.waits_for_copies(call.key_ids())
        || restrictions.contains(Restrictions::INDEXING) && waits_for_indexer(call)
        || restrictions.contains(Restrictions::OUTBOX) && waits_for_outbox(call)
    {
        return Err(WaitReason::Backpressure.into());
    }
    Ok(())
}

/// Returns `true` if the command may write a key of a search index that delays its writers.
fn waits_for_indexer(call: &Call<'_>) -> bool {
    let search = &call.server().search;
    let is_delayed = |(_, command, args): (u16, &Command, Args<'_>)| match command.spec.run {
        Run::Script { .. } => search.delays_write(None),
        _ => command.key_names(args).any(|key| search.delays_write(Some(key.bytes))),
    };
    search.has_backpressure()
        && !call.is_queued()
        && call.has_flag(MAY_WRITE)
        && call.commands().any(is_delayed)
}

/// Returns `true` if the command may write a key of a change feed that delays its writers.
fn waits_for_outbox(call: &Call<'_>) -> bool {
    let server = call.server();
    let is_delayed = |(db, command, args): (u16, &Command, Args<'_>)| match command.spec.run {
        Run::Script { .. } => server.waits_for_outbox(None),
        _ => command.key_names(args).any(|key| server.waits_for_outbox(Some((db, key.bytes)))),
    };
    !call.is_queued() && call.has_flag(MAY_WRITE) && call.commands().any(is_delayed)
}

fn is_paused(call: &Call<'_>) -> bool {
    match call.server().pause.kind(call.executor.now_ms) {
        None => false,
        // The pause may be waiting for the script, so the operator must be able to stop it.
        _ if call.server().scripting.running.is_busy() && is_allowed_while_busy(call) => false,
        Some(PauseKind::All) => true,
        Some(PauseKind::Write) => call.has_flag(MAY_WRITE),
    }
}

/// Rejects commands that need data while the data set is loading. While persistence is failing,
/// rejects writes and health checks.
fn check_persistence(call: &Call<'_>) -> CommandResult {
    let server @ Server { status, pause, .. } = call.server();
    if status.is_rejecting(RejectReason::Loading) && call.lacks_flag(Flags::LOADING) {
        let may_be_short = status.is_starting()
            || pause.is_active_for(PausePurpose::ShortLoad, call.executor.now_ms);
        return Err(match may_be_short && is_paused(call) {
            true => WaitReason::Pause.into(),
            false => CommandError::Loading(server.config.identity().name()),
        });
    }
    let needs_disk = call.command.spec.is_health_check || call.has_flag(Flags::WRITE);
    if needs_disk { check_disk(server) } else { Ok(()) }
}

/// Returns `true` if the command may be attempted while a script is busy. It still gets `BUSY` if
/// it turns out to need a locked key.
fn may_run_beside_busy_scripts(call: &Call<'_>) -> bool {
    let may_run = |(_, command, args): (_, &Command, Args<'_>)| match command.spec.run {
        // Tools use `PING` to detect a busy script, as in Valkey. Admin commands may wait for the
        // script: `CLIENT PAUSE`, for example, would then prevent the operator from killing it.
        Run::Local(_) => !command.spec.is_health_check && !command.flags.intersects(Flags::ADMIN),
        Run::OnShard(_) | Run::Extending(_) | Run::Script { .. } => {
            command.keys(&args).is_some_and(|keys| !keys.is_empty())
        }
        Run::Exec => call.client.multi.is_some(),
        _ => matches!(command.spec.while_busy, WhileBusy::Attempt),
    };
    !call.server().scripting.running.blocks_all() && call.commands().all(may_run)
}

/// Returns `true` if the command may run while a script is busy.
pub(super) fn is_allowed_while_busy(call: &Call<'_>) -> bool {
    call.command.flags.intersects(Flags::ALLOW_BUSY)
        && !matches!(call.command.spec.while_busy, WhileBusy::OnlyIf(allows) if !allows(call.args))
}

/// Returns the `BUSY` error for the script or function that is running too long.
pub(super) fn busy_script_error(server: &Server) -> CommandError {
    CommandError::busy(&server.config, server.scripting.running.is_busy_with_functions())
}

/// Checks that the state of the server allows a script to write.
pub(super) fn check_script_write(server: &Server) -> CommandResult {
    if server.refuses_writes() {
        return Err(CommandError::ReadOnly);
    }
    check_disk(server)?;
    if server.lacks_replicas() { Err(CommandError::NoReplicas) } else { Ok(()) }
}

/// Returns the settings that [`check_script_write`] depends on, in order to detect a change.
pub(super) fn write_settings(server: &Server) -> impl PartialEq + use<> {
    let config = &server.config;
    let min_replicas = (config.min_replicas_to_write.get(), config.min_replicas_max_lag.get());
    (server.refuses_writes(), min_replicas, config.stop_writes_on_bgsave_error.get())
}

/// Returns a `MISCONF` error if writes must be refused because RDB saves or AOF writes are failing.
fn check_disk(Server { status, config, .. }: &Server) -> CommandResult {
    if status.is_rejecting(RejectReason::SaveFailed) {
        return Err(CommandError::RdbSaveFailed(config.identity().name()));
    }
    if status.is_rejecting(RejectReason::AofWriteFailed) {
        return Err(CommandError::AofWriteFailed(status.aof_failure()));
    }
    Ok(())
}

/// Returns the error for a request that names no command or subcommand.
#[cold]
pub(super) fn lookup_error(identity: Identity, args: &Args<'_>) -> CommandError {
    // At most `max` bytes, and only up to the first NUL, as in Valkey. The reply writer replaces
    // line breaks with spaces.
    let printable = |bytes: &[u8], max: usize| escape_arg(&bytes[..bytes.len().min(max)]);
    let name = args.at(0);
    if CommandTable::get().find(name).is_some() {
        let name = printable(&name.to_ascii_uppercase(), 128);
        let subcommand = printable(args.at(1), 128);
        return CommandError::text(format!("unknown subcommand '{subcommand}'. Try {name} HELP."));
    }
    let mut text = format!("unknown command '{}'", printable(name, 128));
    if args.len() > 1 || !identity.is_redis() {
        text.push_str(", with args beginning with: ");
    }
    let mut shown_bytes = 0;
    for arg in args.from(1).iter() {
        if shown_bytes >= 128 {
            break;
        }
        let end = memchr::memchr(0, arg).unwrap_or(arg.len()).min(128 - shown_bytes);
        text.push_str(&format!("'{}' ", printable(arg, end)));
        shown_bytes += end + 3;
    }
    CommandError::text(text)
}

impl Call<'_> {
    /// Returns `true` if the command, or for `EXEC` a queued command, has one of `flags`.
    pub(super) fn has_flag(&self, flags: Flags) -> bool {
        self.any_flags(|it| it.intersects(flags))
    }

    fn lacks_flag(&self, flag: Flags) -> bool {
        self.any_flags(|it| !it.intersects(flag))
    }

    pub(super) fn any_flags(&self, predicate: impl Fn(Flags) -> bool) -> bool {
        self.commands().any(|(_, it, args)| predicate(effective_flags(self.server(), it, &args)))
    }
}
