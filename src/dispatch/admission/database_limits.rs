//! Applies the request rates and the memory quotas of databases to the commands of clients.
//!
//! The callers check that `database-limits` is set. See `docs/internals/database-limits.md`.

use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_base::sys::monotonic_ms;
use xxhash_rust::xxh3::xxh3_64;

use super::busy_script_error;
use crate::dispatch::call::{Call, effective_flags};
use crate::dispatch::executor::Executor;
use crate::dispatch::memory::server::command_may_allocate;
use crate::server::command::{Command, CommandError, CommandResult, Flags, Run, WaitReason};
use crate::server::{Lane, Server};

/// No turn is reserved further ahead. Clients that time out and reconnect would otherwise push the
/// turns of all others back without a limit.
const RESERVATION_MS_MAX: u64 = 1000;
/// A client that has got no turn tries again within this time.
const RETRY_MS_MAX: u64 = 200;

/// A turn covers at most this many commands, and a millisecond of the rate.
const BATCH_MAX: u32 = 16;

impl Executor {
    /// Returns the position of the first command that the limits of its database keep off the fast
    /// paths. Makes room for the others, so no latch may be held.
    #[cold]
    #[inline(never)]
    pub fn find_limited(
        &mut self,
        mut commands: impl Iterator<Item = (u16, &'static Command)>,
    ) -> Option<usize> {
        let mut checked = None;
        commands.position(|(db, command)| {
            let needs_memory = command.flags.intersects(Flags::DENYOOM);
            if command.spec.find_databases.is_some() {
                return true;
            } else if checked == Some((db, true)) || checked.replace((db, needs_memory)) == checked
            {
                return false;
            }
            let limit = self.server.config.database_limits.get(db);
            limit.rate > 0
                || limit.quota > 0 && needs_memory && self.enforce_quota(db).limits_writes()
        })
    }
}

/// Checks a top-level command. No latch may be held.
#[cold]
pub(super) fn check(call: &mut Call<'_>) -> CommandResult {
    if !call.commands().any(|(_, command, _)| is_charged(command)) {
        return Ok(());
    } else if !call.is_queued() {
        wait_for_turn(call)?;
    }
    check_quotas(call)
}

/// What the limits need to know about a running script.
pub(in crate::dispatch) struct ScriptState {
    /// The database in which it has started.
    pub db: u16,
    pub allows_oom: bool,
    pub has_written: bool,
}

/// Charges the rate for a command of a script, which never waits, and checks the quota. As at
/// `maxmemory`, a script that has written may finish.
#[cold]
pub(in crate::dispatch) fn check_in_script(
    call: &mut Call<'_>,
    ScriptState { db: script_db, allows_oom, has_written }: ScriptState,
) -> CommandResult {
    let Call { executor, client, command, args, .. } = call;
    let (server, limits) = (&executor.server, &mut client.limits);
    let rate = server.config.database_limits.get(client.db).rate;
    if rate > 0 && is_charged(command) {
        limits.charged = limits.charged.saturating_add(1);
        let (size, now_ms) = (Lane::for_size(limits.charged, rate), monotonic_ms());
        let mut schedule = server.databases.get(client.db).schedule.lock();
        schedule.reserve(if size == Lane::Small { limits.lane } else { size }, 1, rate, now_ms);
        if size == Lane::Large {
            limits.debtor_until_ms = schedule.debt_end_ms(now_ms);
            if let Some(script) = limits.script {
                schedule.record_large_script(script, now_ms);
            }
        }
        if client.db != script_db {
            limits.script_db = Some(client.db);
        }
    }
    let own_db = command.flags.intersects(Flags::DENYOOM).then_some(client.db);
    let Some(db) = destination(server, command, args).or(own_db) else { return Ok(()) };
    let is_full = if db == script_db {
        limits.full_db.is_some_and(|full| full == db || executor.is_database_full(db))
    } else {
        limits.script_db = Some(db);
        executor.is_database_full(db)
    };
    if is_full && !allows_oom && !has_written { Err(refuse(server, db)) } else { Ok(()) }
}

/// Returns `true` if a command counts towards the rate. Every connection starts in database 0, so
/// logins, administration and Pub/Sub do not.
fn is_charged(command: &Command) -> bool {
    command.flags.intersects(Flags::READONLY | Flags::WRITE) || is_script(command)
}

fn is_script(command: &Command) -> bool {
    matches!(command.spec.run, Run::Script { .. })
}

/// Reserves a turn for the command, or for those of an `EXEC`, and stops until it has come.
fn wait_for_turn(call: &mut Call<'_>) -> CommandResult {
    let server = call.executor.server.clone();
    let rate = |db| Some((db, server.config.database_limits.get(db).rate)).filter(|it| it.1 > 0);
    let charged = call.commands().filter(|(_, command, _)| is_charged(command));
    let charges: SmallVec<[(u16, u32); 8]> =
        charged.map(|(db, ..)| db).chain(call.client.limits.script_db).filter_map(rate).collect();
    let Some(&(db, rate)) = charges.first() else {
        // A script may still select a database that has a rate.
        (call.client.limits.charged, call.client.limits.script) = (0, None);
        return Ok(());
    };
    let (commands, count) = (call.client.commands, charges.len() as u64);
    let is_large = charges.iter().any(|it| Lane::for_size(count as u32, it.1) == Lane::Large);
    let script = call.commands().find(|(_, command, _)| !is_large && is_script(command));
    let script = script.map(|(.., args)| xxh3_64(args.at(1)));
    let (limits, now_ms) = (&mut call.client.limits, monotonic_ms());
    if limits.db != db || limits.paid_until < commands + count || limits.script != script {
        let schedule = |db| server.databases.get(db).schedule.lock();
        let must_pay_debt = is_large
            || now_ms < limits.debtor_until_ms
            || script.is_some_and(|script| schedule(db).is_large_script(script, now_ms));
        let lane = if must_pay_debt { Lane::Large } else { Lane::Small };
        let turns = charges.iter().map(|(db, _)| schedule(*db).next_turn_ms(lane));
        let wait_ms = turns.max().unwrap_or(0).saturating_sub(now_ms);
        if wait_ms > RESERVATION_MS_MAX {
            (limits.paid_until, limits.ready_ms) =
                (0, now_ms + rand::random_range(1..=RETRY_MS_MAX));
            return Err(WaitReason::Rate.into());
        }
        // A client that keeps waiting gets longer turns, which saves timers and system calls.
        let is_busy = wait_ms > 0 && count == 1 && now_ms <= limits.ready_ms + 2;
        let batch = if is_busy && script.is_none() { 2 * limits.batch } else { 1 };
        let batch = batch.min(rate / 1000).clamp(1, BATCH_MAX);
        for (db, rate) in charges {
            schedule(db).reserve(lane, batch, rate, now_ms);
        }
        if is_large {
            limits.debtor_until_ms = schedule(db).debt_end_ms(now_ms);
        }
        (limits.db, limits.batch, limits.ready_ms) = (db, batch, now_ms + wait_ms);
        (limits.lane, limits.charged, limits.script) = (lane, count as u32, script);
        limits.paid_until = commands + count * u64::from(batch);
        if wait_ms > 0 {
            let delayed = &server.databases.get(db).delayed_commands;
            delayed.fetch_add(count * u64::from(batch), Ordering::Relaxed);
        }
    }
    if limits.ready_ms > now_ms { Err(WaitReason::Rate.into()) } else { Ok(()) }
}

/// Makes room in the databases that the command may write to.
fn check_quotas(call: &mut Call<'_>) -> CommandResult {
    let server = call.executor.server.clone();
    // Each database, and whether the command certainly needs memory there.
    let mut targets = SmallVec::<[(u16, bool); 4]>::new();
    for (db, command, args) in call.commands() {
        let flags = effective_flags(&server, command, &args);
        let own =
            command_may_allocate(command, flags).then_some((db, flags.intersects(Flags::DENYOOM)));
        let target = destination(&server, command, &args).map(|db| (db, true)).or(own);
        targets.extend(target.filter(|it| !targets.contains(it)));
    }
    if let Some(db) = call.client.limits.script_db {
        targets.insert(0, (db, false));
    }
    call.client.limits.full_db = None;
    for (db, needs_memory) in targets {
        let pressure = call.executor.enforce_quota(db);
        if pressure.refuses_writes() && needs_memory {
            return Err(refuse(&server, db));
        } else if pressure.refuses_writes() {
            call.client.limits.full_db = Some(db);
        } else if pressure.delays_writes() && server.scripting.running.is_busy() {
            // The busy script may hold the keys that have to be evicted.
            return Err(busy_script_error(&server));
        } else if pressure.delays_writes() {
            return Err(call.executor.stop_for_memory().into());
        }
    }
    call.client.limits.script_db = None;
    Ok(())
}

/// Returns the database that `MOVE` or `COPY` names.
fn destination(server: &Server, command: &Command, args: &Args<'_>) -> Option<u16> {
    let find = command.spec.find_databases.filter(|_| !command.spec.keys.is_empty())?;
    server.engine.store.select_db(parse_i64(args.get(*find(args).last()?)?)?)
}

fn refuse(server: &Server, db: u16) -> CommandError {
    server.databases.get(db).rejected_commands.fetch_add(1, Ordering::Relaxed);
    CommandError::OverQuota(db)
}
