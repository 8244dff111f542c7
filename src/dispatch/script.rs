//! Scripts: the locks they run under, and the gates that their commands pass.
//!
//! A script is a unit (see [`super::unit`]): it runs with the shards of its declared keys held, and a command
//! on another key takes that key's shard too if it is free. If it is not, the script is abandoned, what it has
//! done is undone, and it runs again.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::aside::{ASIDE_KEYS_MAX, Names, Step, aside_after_us};
use super::call::Origin;
use super::core::Core;
use super::flow::OwnLocks;
use super::turns::Resume;
use super::unit::Lack;
use super::{access, departure, gates, heavy_part, monitor, redirect, routing};
use crate::acl::Context;
use crate::commands::{
    Command, CommandError, CommandResult, CommandTable, FindScriptFn, Flags, Group, Run,
};
use crate::keyspace::{Key, KeyHint};
use crate::protocol::{Args, OwnedArgs, RespVersion};
use crate::scripting::{
    CallEnd, Callee, Interrupt, LogLevel, ReplicationTargets, ScriptCall, ScriptFlags, ScriptHost,
    ScriptOutcome, ScriptResp, SlowFunction, UnknownCommand,
};
use crate::server::Server;
use crate::session::{Client, ClientFlags};
use crate::shard::ShardSet;

/// A script's keys that are fetched into the cache before it runs.
const PREFETCHED_KEYS_MAX: usize = 16;

/// What a script's commands take over from the client.
const INHERITED: ClientFlags = ClientFlags::NO_TOUCH
    .or(ClientFlags::READONLY)
    .or(ClientFlags::ASKING)
    .or(ClientFlags::IMPORT_SOURCE)
    .or(ClientFlags::TRACKING)
    .or(ClientFlags::CACHING);

/// Among more declared keys than these, one is searched by halves.
const FEW_KEYS: usize = 16;

/// How long a function runs before FUNCTION STATS tells of it. Nobody else could ask any sooner on one core.
const SLOW: Duration = Duration::from_millis(1);

/// The flags of a command as it is called here: what a script declares stands for those of the command.
pub(super) fn flags_of(server: &Server, command: &Command, args: &Args<'_>) -> Flags {
    let Run::Script { declared, .. } = command.spec.run else { return command.flags };
    let Some(script) = declared(&server.scripting, args) else { return command.flags };
    let replaced = Flags::STALE.or(Flags::DENYOOM).or(Flags::WRITE).or(Flags::MAY_REPLICATE);
    let mut flags = command.flags.without(replaced);
    if script.allow_stale {
        flags = flags.or(Flags::STALE);
    }
    if !script.no_writes {
        flags = flags.or(Flags::WRITE);
        if !script.allow_oom {
            flags = flags.or(Flags::DENYOOM);
        }
    }
    flags
}

/// A script or function with what it is called with.
#[derive(Debug, Clone, Copy)]
struct ScriptRun<'a> {
    callee: &'a Callee,
    keys: &'a [&'a [u8]],
    args: &'a [&'a [u8]],
    /// The command that has called it.
    command: &'a Args<'a>,
    /// EVAL_RO, EVALSHA_RO and FCALL_RO.
    read_only: bool,
    /// The script was queued by MULTI.
    is_in_transaction: bool,
}

impl ScriptRun<'_> {
    fn names(&self) -> Option<Names> {
        let names = self.keys.iter().map(|key| Box::from(*key));
        (names.len() <= ASIDE_KEYS_MAX).then(|| names.collect())
    }
}

/// The command that stops it.
fn kill_command(callee: &Callee) -> &'static str {
    if callee.is_function() { "FUNCTION KILL" } else { "SCRIPT KILL" }
}

/// What it is told that was stopped.
fn killed(callee: &Callee) -> &'static str {
    match callee.is_function() {
        true => "Script killed by user with FUNCTION KILL.",
        false => "Script killed by user with SCRIPT KILL.",
    }
}

/// Why a script may not run now, by what it has declared, so far as its command was not refused for that.
fn check_flags(server: &Server, flags: ScriptFlags, read_only: bool) -> CommandResult {
    if flags.no_cluster && server.is_cluster {
        return Err(CommandError::err("Can not run script on cluster, 'no-cluster' flag is set."));
    }
    if !flags.allow_stale && server.is_stale() {
        return Err(CommandError::PrimaryDown);
    }
    if read_only && flags.declared && !flags.no_writes {
        return Err(CommandError::err(
            "Can not execute a script with write flag using *_ro command.",
        ));
    }
    Ok(())
}

/// Runs the script that a command calls, and writes its reply.
pub(super) fn eval(
    locks: &mut OwnLocks<'_>,
    find: FindScriptFn,
    read_only: bool,
    out: &mut Vec<u8>,
) -> CommandResult {
    let server = locks.core.server.clone();
    let argv = locks.args;
    let found = find(&server.scripting, argv).and_then(|(callee, key_count)| {
        check_flags(&server, callee.flags(), read_only)?;
        Ok((callee, key_count))
    });
    let (callee, key_count) = match found {
        Ok(found) => found,
        Err(error) => {
            // The monitors see the call all the same.
            monitor::feed_script(locks.core, locks.client, argv);
            return Err(error);
        }
    };
    let mut rest = SmallVec::<[&[u8]; 16]>::new();
    rest.extend(argv.from(3).iter());
    let (names, args) = rest.split_at(key_count);
    let is_own = locks.is_own;
    let run = &ScriptRun {
        callee: &callee,
        keys: names,
        args,
        command: argv,
        read_only,
        is_in_transaction: !is_own,
    };
    if let Callee::Script(script) = &callee {
        server.scripting.cache.touch(script);
    }
    let mut keys = SmallVec::<[Key<'_>; 8]>::new();
    keys.extend(names.iter().enumerate().map(|(n, key)| routing::noted_key(locks.core, n, key)));
    let mut set = ShardSet::EMPTY;
    keys.iter().for_each(|key| set.insert(server.store.shards.of_slot(key.slot)));
    let outcome = locks.run_unit(&set, |core, client| {
        // Else its transaction is the step.
        if is_own {
            core.step = Step { stays: keys.len() > ASIDE_KEYS_MAX, ..Step::default() };
        }
        let before = out.len();
        let ended = run_locked(core, client, out, run, &keys);
        if ended.is_err() {
            out.truncate(before);
        }
        ended
    })?;
    server.scripting.note_bytes(locks.core.id, &callee);
    match outcome {
        ScriptOutcome::Replied => Ok(()),
        ScriptOutcome::RepliedWith(errors) => {
            let (stats, made_up) = (&locks.core.stats, &errors.made_up);
            stats.errors.add(made_up.len() as u64);
            made_up.iter().for_each(|text| server.journal.errors.add_made_up(text));
            let failures = u64::from(errors.counted) + u64::from(!made_up.is_empty());
            stats.commands[locks.command.id].failed.add(failures);
            Ok(())
        }
        // The command that failed inside has counted the error.
        ScriptOutcome::Failed { counted: true } => {
            locks.core.stats.commands[locks.command.id].failed.add(1);
            Ok(())
        }
        ScriptOutcome::Failed { counted: false } => Err(CommandError::Replied),
    }
}

/// Runs a script with its locks held; it may lack some.
fn run_locked(
    core: &mut Core,
    client: &mut Client,
    out: &mut Vec<u8>,
    run: &ScriptRun<'_>,
    keys: &[Key<'_>],
) -> Result<ScriptOutcome, Lack> {
    monitor::feed_script(core, client, run.command);
    // While Lua gets going, what the script will look at comes into the cache.
    let parts = || {
        let shards = &core.server.store.shards;
        let keys = keys.iter().take(PREFETCHED_KEYS_MAX);
        keys.map(|key| (shards.data(&core.held, shards.of_slot(key.slot)).db(client.db), key))
    };
    parts().for_each(|(db, key)| db.prefetch_bucket(key.slot, key.hash));
    let server = core.server.clone();
    // Lent, not copied: all cores would count the holders of a user.
    let user = client.user.take();
    let mut proxy = Client::proxy(client.info.clone(), user, client.db, RespVersion::Resp2);
    proxy.flags.0 |= client.flags.0 & INHERITED.0;
    proxy.tracking = client.tracking.clone();
    // WAIT asks who has it.
    proxy.logged = client.logged;
    let resp = if client.is_resp3() { ScriptResp::Resp3 } else { ScriptResp::Resp2 };
    let call = ScriptCall { keys: run.keys, args: run.args, resp };
    let started = core.ticks();
    parts().for_each(|(db, key)| db.prefetch_entry(key.slot, key.hash));
    let slot = keys.first().map(|key| key.slot);
    let flags = run.callee.flags();
    let is_short_of_memory = core.ceiling.is_out && !flags.allow_oom;
    let ticks_of_others = core.turn.map_or(0, |turn| turn.ticks_of_others);
    let (args, inner_keys) = std::mem::take(&mut core.script_room);
    let mut host = Host {
        core,
        client: proxy,
        run,
        flags,
        is_obeyed: client.flags.has(ClientFlags::LOG),
        read_only: run.read_only || flags.no_writes,
        slot,
        args,
        keys: inner_keys,
        started,
        is_short_of_memory,
        ticks_of_others,
        sorted_keys: Vec::new(),
        has_written: false,
        is_shown: false,
        lack: None,
    };
    let outcome = server.scripting.run(run.callee, &call, &mut host, out);
    server.scripting.running.end(host.core.seat());
    host.core.come_back(host.client.id);
    let (lack, slot, commands) = (host.lack.take(), host.slot, host.client.commands);
    if host.is_shown {
        *server.scripting.slow_functions[host.core.seat()].lock() = None;
    }
    client.user = host.client.user.take();
    host.core.script_room = (host.args, host.keys);
    core.effects.log.is_muted = false;
    if let Some(lack) = lack {
        return Err(lack);
    }
    client.commands += commands;
    core.script_slot = slot;
    Ok(outcome)
}

/// The server as a running script sees it.
struct Host<'a> {
    core: &'a mut Core,
    /// Stands for the client: SELECT in a script changes nothing outside.
    client: Client,
    run: &'a ScriptRun<'a>,
    flags: ScriptFlags,
    /// Its command comes from a log: what it does was done before.
    is_obeyed: bool,
    read_only: bool,
    /// In a cluster: the slot that a script with a shebang line has to stay in.
    slot: Option<u16>,
    args: OwnedArgs,
    /// The keys of the command that is being called.
    keys: Vec<KeyHint>,
    started: u64,
    /// The memory limit was passed when the script began.
    is_short_of_memory: bool,
    /// What had gone to other steps by then.
    ticks_of_others: u64,
    /// Its keys, if they are many and one was looked for.
    sorted_keys: Vec<&'a [u8]>,
    has_written: bool,
    /// FUNCTION STATS tells of it.
    is_shown: bool,
    /// Why it was abandoned.
    lack: Option<Lack>,
}

impl ScriptHost for Host<'_> {
    fn call(&mut self, argv: &[&[u8]], resp: ScriptResp, reply: &mut Vec<u8>) -> CallEnd {
        if self.lack.is_some() {
            return CallEnd::Abandoned;
        }
        let mut args = std::mem::take(&mut self.args);
        args.clear();
        argv.iter().for_each(|arg| args.push(arg));
        self.client.resp = match resp {
            ScriptResp::Resp2 => RespVersion::Resp2,
            ScriptResp::Resp3 => RespVersion::Resp3,
        };
        let end = self.run_command(&args.view(), reply);
        self.args = args;
        end
    }

    fn may_run(&mut self, argv: &[&[u8]]) -> Result<bool, UnknownCommand> {
        let args = OwnedArgs::of(argv.iter().copied());
        let command = lookup(&args.view()).map_err(|_| UnknownCommand)?;
        let Some(account) = &self.client.user else { return Ok(false) };
        let databases = self.core.server.store.databases();
        let demand = command.demand(&args.view(), self.client.db, databases);
        Ok(account.is_free() || account.user().check(&demand).is_ok())
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        level.write(message);
    }

    fn set_replication(&mut self, targets: ReplicationTargets) {
        // Replicas and the AOF read the same log: what is for one of them is for both.
        self.core.effects.log.is_muted = !targets.aof && !targets.replicas;
    }

    fn give_way(&mut self) {
        if self.lack.is_none() {
            self.take_turns();
        }
    }

    fn tick(&mut self) -> Interrupt {
        if self.lack.is_some() {
            return Interrupt::Stop("abandoned");
        }
        let elapsed_us = self.take_turns();
        let (server, elapsed_ms) = (&self.core.server, elapsed_us / 1000);
        let running = &server.scripting.running;
        if running.is_killed(self.core.seat()) {
            let killed = killed(self.run.callee);
            tracing::info!("{killed}");
            return Interrupt::Stop(killed);
        }
        if elapsed_ms < server.config.busy_reply_threshold.get().max(0) as u64 {
            return Interrupt::Continue;
        }
        self.core.narrow_busy();
        if running.note_busy(self.core.seat()) {
            tracing::warn!(
                "Slow script detected: still in execution after {elapsed_ms} milliseconds. You can \
                 try killing the script using the {} command. Script name is: {}.",
                kill_command(self.run.callee),
                self.run.callee.name()
            );
            // Whoever waits for our locks is to be told that we are busy.
            for core in 0..server.cores() {
                server.post(core, crate::session::Message::Retry);
            }
        }
        // Who waits for a time to come is not to wait for ever: by TIME it goes on now.
        self.core.unit_us = 0;
        if self.is_stopped_by_shutdown() {
            return Interrupt::Stop("Script killed by the shutdown of the server.");
        }
        Interrupt::Continue
    }
}

/// Why a command of a script is refused.
enum Refusal {
    Text(&'static str),
    Error(CommandError),
}

/// A script is not redirected: it is told that it is wrong here.
fn as_told_to_scripts(error: CommandError, command: &Command) -> CommandError {
    match error {
        CommandError::ClusterDown("The cluster is down") => CommandError::text(format!(
            "Can not execute a command '{}' while the cluster is down",
            command.full_name
        )),
        CommandError::ClusterDown("The cluster is down and only accepts read commands") => {
            CommandError::text(format!(
                "Can not execute a write command '{}' while the cluster is down and readonly",
                command.full_name
            ))
        }
        _ => CommandError::err("Attempted to access a non local key in a cluster node"),
    }
}

fn lookup(args: &Args<'_>) -> Result<&'static Command, Refusal> {
    let table = CommandTable::get();
    let command =
        table.find(args.at(0)).ok_or(Refusal::Text("Unknown command called from script"))?;
    if !command.has_subcommands() || args.len() == 1 {
        return Ok(command);
    }
    super::gates::lookup(args).map_err(Refusal::Error)
}

impl Host<'_> {
    /// Whether a shutdown ends this script with an error.
    ///
    /// A script that fails still commits its earlier writes, and its transaction continues. A
    /// shutdown therefore fails only a script that has not written and is outside a transaction.
    /// Any other script delays a signal, and the event loop abandons it on SHUTDOWN NOSAVE.
    fn is_stopped_by_shutdown(&self) -> bool {
        let server = &self.core.server;
        if self.is_obeyed {
            // A log holds this script as one command, so no partial effects are propagated.
            return server.is_stopping();
        }
        let is_ending = server.is_stopping() || server.shutdown.is_asked();
        is_ending && !self.has_written && !self.run.is_in_transaction
    }

    /// Steps aside and pauses when it is time to. Answers for how many microseconds the script has run.
    fn take_turns(&mut self) -> u64 {
        let now = self.core.ticks();
        if self.run.callee.is_function() && !self.is_shown {
            self.show_function(now);
        }
        let of_others =
            self.core.turn.map_or(0, |turn| turn.ticks_of_others) - self.ticks_of_others;
        let elapsed_us = self.core.micros(now.saturating_sub(self.started + of_others));
        if self.core.may_step_aside() && elapsed_us >= aside_after_us(self.run.keys.len()) {
            self.core.step_aside(|| self.run.names());
        }
        let is_turn_over = self.core.is_turn_over(now, 0);
        if is_turn_over || self.core.has_paused {
            // Those who are served from now on may want to stop it.
            self.core.server.scripting.running.note_slow(self.core.seat());
        }
        if is_turn_over {
            self.core.pause(Resume::Soon);
        }
        elapsed_us
    }

    /// Has FUNCTION STATS tell of the function, and FUNCTION KILL stop it, once it has taken a while.
    fn show_function(&mut self, now: u64) {
        let server = &self.core.server;
        // Whoever is served beside it from now on may ask.
        server.scripting.running.note_function(self.core.seat());
        let age = Duration::from_nanos(self.core.nanos(now.wrapping_sub(self.started)));
        if age < SLOW {
            return;
        }
        self.is_shown = true;
        let since = Instant::now();
        *server.scripting.slow_functions[self.core.seat()].lock() = Some(SlowFunction {
            name: self.run.callee.name().into(),
            command: self.run.command.iter().map(Box::from).collect(),
            since: since.checked_sub(age).unwrap_or(since),
        });
    }

    fn run_command(&mut self, args: &Args<'_>, reply: &mut Vec<u8>) -> CallEnd {
        let command = match lookup(args) {
            Ok(command) => command,
            Err(refusal) => {
                self.refuse(None, refusal, reply);
                return CallEnd::Replied;
            }
        };
        if let Err(refusal) = self.check(command, args) {
            self.refuse(Some(command), refusal, reply);
            return CallEnd::Replied;
        }
        if (self.core.may_step_aside() || self.core.aside.is_some()) && self.strays(command, args) {
            self.core.stray(self.client.id);
        }
        let is_aside = self.core.aside.is_some();
        if (!self.core.held.holds_all() || self.core.effects.undo.is_on())
            && !is_aside
            && let Err(lack) = self.lock_for(command, args)
        {
            self.lack = Some(lack);
            return CallEnd::Abandoned;
        }
        if let Err(error) = self.check_owner(command, args)
            && !self.goes_on(&error)
        {
            if self.has_lost_slot(&error) {
                // It begins anew, and is refused as a whole.
                self.lack = Some(Lack::Everything);
                return CallEnd::Abandoned;
            }
            self.refuse(Some(command), Refusal::Error(as_told_to_scripts(error, command)), reply);
            return CallEnd::Replied;
        }
        if command.is_write() {
            if !self.core.server.scripting.running.begin_write(self.core.seat()) {
                self.refuse(Some(command), Refusal::Text(killed(self.run.callee)), reply);
                return CallEnd::Replied;
            }
            self.has_written = true;
        }
        monitor::feed(self.core, &self.client, command, args);
        let (client, run, origin) = (&mut self.client, self.run, Origin::Script);
        let ended = self.core.run_part(command, |core| {
            heavy_part::call(core, client, command, args, reply, origin, |_| run.names())
        });
        if ended.is_err() {
            self.lack = Some(self.core.take_lack());
            return CallEnd::Abandoned;
        }
        // Lua counts a command as a few instructions, however long it takes.
        let is_due = self.core.has_paused || self.core.is_turn_over(self.core.last_end, 0);
        if is_due { CallEnd::RepliedLate } else { CallEnd::Replied }
    }

    /// Whether a command needs more than the keys that the script has declared. While their slot moves, that is to know
    /// which of them are here.
    fn strays(&mut self, command: &Command, args: &Args<'_>) -> bool {
        if let (Some(cluster), Some(key)) = (&self.core.server.cluster, self.run.keys.first())
            && cluster.map().is_open(Key::new(key).slot)
        {
            return true;
        }
        if let (Run::OnShard(_), Some(index)) = (command.spec.run, command.single_key(args.len())) {
            return !self.has_declared(args.at(index));
        }
        match command.spec.run {
            Run::Local(_) | Run::Container => false,
            Run::OnShard(_) | Run::Reaching(_) => {
                let keys = command.keys(args).unwrap_or_default();
                routing::reaches(command, args)
                    || !keys.iter().all(|key| self.has_declared(args.at(key.index)))
            }
            _ => true,
        }
    }

    #[inline]
    fn has_declared(&mut self, name: &[u8]) -> bool {
        if self.run.keys.len() <= FEW_KEYS {
            return self.run.keys.contains(&name);
        }
        self.is_among_many(name)
    }

    #[cold]
    fn is_among_many(&mut self, name: &[u8]) -> bool {
        if self.sorted_keys.is_empty() {
            self.sorted_keys.extend(self.run.keys);
            self.sorted_keys.sort_unstable();
        }
        self.sorted_keys.binary_search(&name).is_ok()
    }

    /// In a cluster: whether the command's keys are served here.
    fn check_owner(&mut self, command: &Command, args: &Args<'_>) -> CommandResult {
        if !self.core.server.is_cluster {
            return Ok(());
        }
        // Those of the client's own command stay noted.
        std::mem::swap(&mut self.core.keys, &mut self.keys);
        routing::note_keys(self.core, command, args);
        let is_locked = self.core.aside.is_none();
        let checked = redirect::check(self.core, &self.client, command, args, is_locked);
        std::mem::swap(&mut self.core.keys, &mut self.keys);
        checked.map(|_| ())
    }

    /// The cluster may go down while a script runs, nobody be heard any more, or the slot be served elsewhere. One that was
    /// let in before goes on: half of it would stay.
    fn goes_on(&self, error: &CommandError) -> bool {
        match error {
            CommandError::ClusterDown("The cluster is down") => {
                self.has_written || !self.run.keys.is_empty()
            }
            CommandError::ClusterDown("The cluster is down and only accepts read commands") => {
                self.has_written
            }
            // Nobody serves its slot any more.
            CommandError::ClusterDown(_) => {
                self.has_written && !self.core.step.stays && self.core.has_paused
            }
            CommandError::Moved { slot, .. } => {
                self.has_written && !self.core.effects.undo.is_on() && self.was_let_in_for(*slot)
            }
            _ => false,
        }
    }

    /// Whether another node has come to serve the keys that the script was given. Who only reads here has lost nothing.
    fn has_lost_slot(&self, error: &CommandError) -> bool {
        let is_reader = self.client.flags.has(ClientFlags::READONLY);
        matches!(error, CommandError::Moved { slot, .. } if !is_reader && self.was_let_in_for(*slot))
    }

    fn was_let_in_for(&self, slot: u16) -> bool {
        self.run.keys.first().is_some_and(|key| Key::new(key).slot == slot)
    }

    fn refuse(&mut self, command: Option<&Command>, refusal: Refusal, reply: &mut Vec<u8>) {
        let error = match refusal {
            Refusal::Text(text) => CommandError::err(text),
            Refusal::Error(error) => error,
        };
        if let Some(command) = command {
            self.core.run_part(command, |core| core.stats.commands[command.id].rejected.add(1));
        }
        super::call::write_error(self.core, reply, &self.client, &error);
    }

    fn check(&mut self, command: &'static Command, args: &Args<'_>) -> Result<(), Refusal> {
        if !command.spec.arity.accepts(args.len()) || matches!(command.spec.run, Run::Container) {
            return Err(Refusal::Text("Wrong number of args calling command from script"));
        }
        let server = &self.core.server;
        // The interpreter of this core is taken, whatever tests have switched.
        let runs_all = command.spec.group != Group::Scripting
            && server.testing.scripts_run_all.load(Ordering::Relaxed);
        if command.flags.has(Flags::NOSCRIPT) && !runs_all {
            return Err(Refusal::Text("This Valkey command is not allowed from script"));
        }
        access::check(self.core, &self.client, command, args, Context::Script).map_err(
            |denied| {
                let text = format!("ACL failure in script: {}", denied.text());
                Refusal::Error(CommandError::text(text))
            },
        )?;
        let server = &self.core.server;
        // What it has begun it may end.
        let begins = !self.has_written && !self.is_obeyed;
        if begins && self.is_short_of_memory && command.flags.has(Flags::DENYOOM) {
            return Err(Refusal::Error(CommandError::OutOfMemory));
        }
        if self.read_only && command.flags.has(Flags::WRITE.or(Flags::MAY_REPLICATE)) {
            return Err(Refusal::Text("Write commands are not allowed from read-only scripts."));
        }
        // So may its transaction, whatever has changed while that paused.
        let goes_on = self.core.has_paused && self.core.step.has_written;
        if begins && !goes_on && command.is_write() {
            if server.refuses_writes() {
                return Err(Refusal::Error(CommandError::ReadOnly));
            }
            gates::check_disk(server).map_err(Refusal::Error)?;
            if server.lacks_replicas() {
                return Err(Refusal::Error(CommandError::NoReplicas));
            }
        }
        if !command.flags.has(Flags::STALE) && server.is_stale() {
            return Err(Refusal::Text("Can not execute the command on a stale replica"));
        }
        if server.is_cluster {
            self.check_slot(command, args)?;
        }
        Ok(())
    }

    /// In a cluster: a script with a shebang line stays in one slot, unless it says that it does not.
    fn check_slot(&mut self, command: &Command, args: &Args<'_>) -> Result<(), Refusal> {
        let flags = self.flags;
        if !flags.declared || flags.allow_cross_slot_keys {
            return Ok(());
        }
        let keys = command.routing_keys(args).unwrap_or_default();
        let Some(slot) = keys.first().map(|key| Key::new(args.at(key.index)).slot) else {
            return Ok(());
        };
        if *self.slot.get_or_insert(slot) != slot {
            return Err(Refusal::Text(
                "Script attempted to access keys that do not hash to the same slot",
            ));
        }
        Ok(())
    }

    // Locks ----------------------------------------------------------------------------------------

    /// Takes the shards that a command needs beside those that are held, without waiting for any.
    fn lock_for(&mut self, command: &Command, args: &Args<'_>) -> Result<(), Lack> {
        let server = self.core.server.clone();
        let shards = &server.store.shards;
        let wanted = match command.spec.run {
            Run::Local(_) | Run::Container => return Ok(()),
            Run::OnShard(_) | Run::Reaching(_) => routing::shards_of(shards, command, args),
            Run::Gated(_) | Run::Flow(_) | Run::Exec | Run::Script { .. } => {
                return Err(Lack::Everything);
            }
        };
        let mut wider = wanted;
        while wider.iter().all(|shard| shards.spin_lock(&mut self.core.held, shard)) {
            let locked = wider;
            if command.is_write() {
                // Whoever waits for what it changes is served under the same locks, and so before others.
                let waiters = |shard| &shards.data(&self.core.held, shard).waiters;
                locked.iter().for_each(|shard| waiters(shard).widen(&mut wider));
            }
            if wider == locked {
                if departure::holds_up_part(self.core, command, args) {
                    break;
                }
                return Ok(());
            }
        }
        self.core.stats.lock_contended.add(1);
        wider.insert_all(&self.core.held.locked());
        Err(Lack::Shards(Box::new(wider)))
    }
}
