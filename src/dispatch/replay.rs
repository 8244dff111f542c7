//! Running the commands of a log again: nothing is refused, and nothing has expired but what the log deletes.
//!
//! Their effects were decided when they first ran, so whoever has them run only sees to their order: what
//! touches the same key, and commands on several keys among the others.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::call::{Origin, call, count_call, execute};
use super::core::{Busy, Core};
use super::{gates, routing};
use crate::acl::Account;
use crate::commands::{Command, CommandError, Run};
use crate::keyspace::{Key, KeyHint, ReadyKey};
use crate::protocol::{Args, RespVersion, Span};
use crate::server::Server;
use crate::session::{Client, ClientFlags, ClientInfo, Message};
use crate::shard::relax;

/// A command of a log, with what is known of it before it runs.
#[derive(Debug, Clone, Copy)]
pub struct Logged {
    pub command: &'static Command,
    pub db: u16,
    /// The shard of its one key, and that; others find out themselves what they need.
    pub key: Option<(usize, KeyHint)>,
}

/// Where the log comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// A file: its commands were counted when they first ran.
    File,
    /// Another node.
    Node,
    /// This replica's primary. Some errors stop the replay.
    Primary,
}

/// A command of the primary failed in a way that stops replication.
#[derive(Debug)]
pub struct ReplayFailure {
    pub step: usize,
    pub command: &'static Command,
    /// Other workers were running later steps in parallel.
    pub has_run_later_steps: bool,
}

impl Logged {
    /// Looks a command up. The bytes of `args` have to stay where they are until it has run.
    pub fn of(server: &Server, db: u16, args: &Args<'_>) -> Result<Self, CommandError> {
        let command = gates::lookup(args)?;
        if !command.spec.arity.accepts(args.len()) || matches!(command.spec.run, Run::Container) {
            return Err(CommandError::WrongArity(command.full_name.clone()));
        }
        let key = command.single_key(args.len()).map(|index| {
            let key = Key::new(args.at(index));
            (server.store.shards.of_slot(key.slot), KeyHint::of(&key))
        });
        Ok(Self { command, db, key })
    }
}

/// Commands of a log that are run together, with the bytes that they are made of.
#[derive(Debug, Default)]
pub struct Steps {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    steps: Vec<(Logged, Range<usize>)>,
}

impl Steps {
    pub fn new(bytes: Vec<u8>, spans: Vec<Span>) -> Self {
        Self { bytes, spans, steps: Vec::new() }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The arguments that lie at these spans.
    pub fn args(&self, spans: Range<usize>) -> Args<'_> {
        Args::new(&self.bytes, &self.spans[spans])
    }

    /// Where a command ends in the bytes whose last argument lies at this span: behind the end of its line.
    pub fn end_of(&self, span: usize) -> usize {
        self.spans[span].end as usize + 2
    }

    /// Adds a command, whose arguments lie at these spans.
    pub fn push(&mut self, logged: Logged, spans: Range<usize>) {
        self.steps.push((logged, spans));
    }

    pub fn len(&self) -> usize {
        self.steps.len()
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether one of the commands is such.
    pub fn any(&self, is_such: impl Fn(&Command) -> bool) -> bool {
        self.steps.iter().any(|(logged, _)| is_such(logged.command))
    }

    fn args_of(&self, step: usize) -> Args<'_> {
        self.args(self.steps[step].1.clone())
    }
}

/// Commands on one key each that several cores run behind the gate, which one of them has closed. All that are about
/// the same shard are in the same part.
#[derive(Debug)]
pub struct SharedReplay {
    steps: Arc<Steps>,
    parts: Vec<Vec<usize>>,
    /// The first part that nobody has begun.
    next: AtomicUsize,
    /// Parts that are not done.
    left: AtomicUsize,
    /// The first step that failed in a way that stops replication, or `usize::MAX`.
    failed: AtomicUsize,
    /// Changed keys that somebody waits for.
    ready: Mutex<Vec<ReadyKey>>,
    /// Who stands for the log.
    info: Arc<ClientInfo>,
    user: Option<Arc<Account>>,
}

/// So many commands are worth a core that helps: it has to be woken.
const WORTH_HELP: usize = 128;

impl Core {
    /// Commands that [`Core::replay`] runs at the most: their keys are fetched into the cache together.
    pub const REPLAY_MAX: usize = 32;

    /// Runs commands in their order, as many as a window holds. Answers how many ran: none where something is
    /// busy that the first needs. `client` stands for the log.
    pub fn replay<'a>(
        &mut self,
        client: &mut Client,
        commands: &[Logged],
        args: impl Fn(usize) -> Args<'a>,
    ) -> usize {
        // What is read from a log is not written to it again.
        let is_logged = std::mem::take(&mut self.effects.log.is_on);
        let mut count = self.replay_some(client, commands, &args, Source::File);
        if count == 0 && commands.first().is_some_and(|logged| logged.key.is_none()) {
            let replayed = self.replay_other(client, commands[0], &args(0), Source::File);
            count = usize::from(replayed.is_ok());
        }
        self.effects.log.is_on = is_logged;
        count
    }

    /// The same for commands of another node's log, from the step `first` on, which add to the data here. What they do is
    /// logged.
    pub fn adopt(
        &mut self,
        client: &mut Client,
        steps: &Steps,
        first: usize,
    ) -> Result<usize, Busy> {
        let window = steps.steps[first..].iter().take(Self::REPLAY_MAX);
        let commands: Vec<Logged> = window.map(|(logged, _)| *logged).collect();
        let args = |index| steps.args_of(first + index);
        match self.replay_some(client, &commands, &args, Source::Node) {
            0 => self.replay_other(client, commands[0], &args(0), Source::Node).map(|_| 1),
            count => Ok(count),
        }
    }

    /// Checks that `client` has permission to run the steps from `first` on. A denial is recorded
    /// in ACL LOG.
    pub fn authorize_steps(
        &mut self,
        client: &mut Client,
        steps: &Steps,
        first: usize,
    ) -> Result<(), CommandError> {
        let result = (first..steps.len()).try_for_each(|step| {
            let Logged { command, db, .. } = steps.steps[step].0;
            client.db = db;
            gates::admit(self, client, command, &steps.args_of(step))
        });
        self.log_refusals();
        result
    }

    /// Runs the first commands that are on one key each, if their shards are free.
    fn replay_some<'a>(
        &mut self,
        client: &mut Client,
        commands: &[Logged],
        args: &impl Fn(usize) -> Args<'a>,
        source: Source,
    ) -> usize {
        let server = self.server.clone();
        let shards = &server.store.shards;
        let mut count = 0;
        for logged in commands.iter().take(Self::REPLAY_MAX) {
            let Some((shard, key)) = logged.key else { break };
            if !shards.try_lock(&mut self.held, shard) {
                break;
            }
            let data = shards.data(&self.held, shard);
            if data.waiters.is_awaited(key.hash) {
                // Who is served may need other shards.
                break;
            }
            data.db(logged.db).prefetch_table(key.slot);
            count += 1;
        }
        self.replay_window(client, &commands[..count], args, source);
        self.commit();
        count
    }

    /// Runs commands on one key each, whose shards are held and whose tables are on their way into the cache.
    /// Stops at a command whose failure stops replication, and returns its index.
    fn replay_window<'a>(
        &mut self,
        client: &mut Client,
        window: &[Logged],
        args: &impl Fn(usize) -> Args<'a>,
        source: Source,
    ) -> Option<usize> {
        let shards = &self.server.store.shards;
        let parts = || {
            let keys = window.iter().filter_map(|logged| Some((logged.db, logged.key?)));
            keys.map(|(db, (shard, key))| (shards.data(&self.held, shard).db(db), key))
        };
        parts().for_each(|(db, key)| db.prefetch_bucket(key.slot, key.hash));
        parts().for_each(|(db, key)| db.prefetch_entry(key.slot, key.hash));
        let mut out = Vec::new();
        for (index, logged) in window.iter().enumerate() {
            client.db = logged.db;
            self.keys.clear();
            self.keys.extend(logged.key.map(|(_, key)| key));
            if !self.replay_locked(client, logged.command, &args(index), &mut out, source) {
                return Some(index);
            }
        }
        None
    }

    /// Runs a range of the primary's commands in their order, with every shard held, until one
    /// fails in a way that stops replication. Where many in a row are on one key each, other cores
    /// help.
    pub fn replay_held(
        &mut self,
        client: &mut Client,
        steps: &Arc<Steps>,
        range: Range<usize>,
    ) -> Option<ReplayFailure> {
        assert!(self.held.holds_all(), "others may look on");
        let mut next = range.start;
        while next < range.end {
            let has_key = |(logged, _): &&(Logged, Range<usize>)| logged.key.is_some();
            let count = steps.steps[next..range.end].iter().take_while(has_key).count();
            let helpers = self.server.cores().min(count / WORTH_HELP);
            let failed = if count == 0 {
                let (logged, source) = (steps.steps[next].0, Source::Primary);
                let result = self.replay_other(client, logged, &steps.args_of(next), source);
                let continues = result.unwrap_or_else(|Busy| {
                    self.report_failure(logged.command, "-ERR its keys are locked", source)
                });
                (!continues).then_some(next)
            } else if helpers > 1 {
                self.replay_together(client, steps, next..next + count, helpers)
            } else {
                let mut window = Vec::with_capacity(Self::REPLAY_MAX);
                (next..next + count).step_by(Self::REPLAY_MAX).find_map(|begin| {
                    let end = (begin + Self::REPLAY_MAX).min(next + count);
                    window.clear();
                    window.extend(steps.steps[begin..end].iter().map(|(logged, _)| *logged));
                    self.prefetch_tables(&window);
                    let args = |index| steps.args_of(begin + index);
                    self.replay_window(client, &window, &args, Source::Primary).map(|at| begin + at)
                })
            };
            if let Some(step) = failed {
                let command = steps.steps[step].0.command;
                return Some(ReplayFailure { step, command, has_run_later_steps: helpers > 1 });
            }
            next += count.max(1);
        }
        None
    }

    /// Runs commands on one key each on so many cores. Returns the first step whose failure stops
    /// replication; all steps before it have run.
    fn replay_together(
        &mut self,
        client: &Client,
        steps: &Arc<Steps>,
        range: Range<usize>,
        cores: usize,
    ) -> Option<usize> {
        // Small ones, so that all cores end at the same time.
        let count = range.len() / (2 * Self::REPLAY_MAX);
        let mut parts = vec![Vec::with_capacity(3 * Self::REPLAY_MAX); count];
        for step in range {
            let shard = steps.steps[step].0.key.map_or(0, |(shard, _)| shard);
            parts[shard % count].push(step);
        }
        let replay = Arc::new(SharedReplay {
            steps: steps.clone(),
            next: AtomicUsize::new(0),
            left: AtomicUsize::new(parts.len()),
            parts,
            failed: AtomicUsize::new(usize::MAX),
            ready: Mutex::default(),
            info: client.info.clone(),
            user: client.user.clone(),
        });
        let others = (0..self.server.cores()).filter(|core| *core != self.id);
        for core in others.take(cores - 1) {
            self.server.post(core, Message::Help(replay.clone()));
        }
        self.share_gate(|core| {
            core.help(&replay);
            let mut rounds = 0;
            while replay.left.load(Ordering::Acquire) > 0 {
                rounds += 1;
                relax(rounds);
            }
        });
        self.effects.ready.append(&mut replay.ready.lock());
        Some(replay.failed.load(Ordering::Relaxed)).filter(|step| *step != usize::MAX)
    }

    /// Runs the parts that nobody has begun. Outside of a batch, or by who has closed the gate.
    #[expect(unsafe_code, reason = "locks shards behind the gate of another worker")]
    pub fn help(&mut self, replay: &SharedReplay) {
        let mut client = None;
        while let Some(part) = replay.parts.get(replay.next.fetch_add(1, Ordering::Relaxed)) {
            let client = client.get_or_insert_with(|| {
                // Nobody has told this core whether there is a log since the gate was closed.
                self.look_at_log();
                let (info, user) = (replay.info.clone(), replay.user.clone());
                let mut client = Client::proxy(info, user, 0, RespVersion::Resp2);
                client.flags.set(ClientFlags::LOG, true);
                client
            });
            // SAFETY: the owner of the gate shares it until `left` is zero, and this part counts
            // in `left` until the call has returned.
            unsafe { self.in_shared_gate(|core| core.replay_part(client, replay, part)) };
            replay.left.fetch_sub(1, Ordering::Release);
        }
    }

    /// Runs one part of a shared replay. No other worker uses the shards of this part.
    fn replay_part(&mut self, client: &mut Client, replay: &SharedReplay, part: &[usize]) {
        let steps = &replay.steps;
        let mut window = Vec::with_capacity(Self::REPLAY_MAX);
        for chunk in part.chunks(Self::REPLAY_MAX) {
            if chunk[0] > replay.failed.load(Ordering::Relaxed) {
                break;
            }
            window.clear();
            window.extend(chunk.iter().map(|step| steps.steps[*step].0));
            for (shard, _) in window.iter().filter_map(|logged| logged.key) {
                let is_free = self.server.store.shards.spin_lock(&mut self.held, shard);
                assert!(is_free, "only one part is about shard {shard}");
            }
            self.prefetch_tables(&window);
            let args = |at: usize| steps.args_of(chunk[at]);
            if let Some(at) = self.replay_window(client, &window, &args, Source::Primary) {
                replay.failed.fetch_min(chunk[at], Ordering::Relaxed);
            }
            if !self.effects.ready.is_empty() {
                replay.ready.lock().append(&mut self.effects.ready);
            }
            self.commit();
        }
    }

    /// Asks for the tables of the keys of some commands.
    fn prefetch_tables(&self, window: &[Logged]) {
        let shards = &self.server.store.shards;
        for Logged { db, key, .. } in window {
            if let Some((shard, key)) = key {
                shards.data(&self.held, *shard).db(*db).prefetch_table(key.slot);
            }
        }
    }

    /// Runs a command that has not one key, or several. Returns false if replication must stop.
    fn replay_other(
        &mut self,
        client: &mut Client,
        Logged { command, db, .. }: Logged,
        args: &Args<'_>,
        source: Source,
    ) -> Result<bool, Busy> {
        client.db = db;
        let mut out = Vec::new();
        routing::note_keys(self, command, args);
        let set = routing::shards_of_keys(self);
        let run = |core: &mut Core| core.replay_locked(client, command, args, &mut out, source);
        match command.spec.run {
            Run::Local(_) | Run::Container => {
                // What is held stays so where this is a step among others.
                Ok(self.section(run))
            }
            Run::OnShard(_) => self.with_shards(&set, run),
            Run::Gated(_) => self.with_gate(run),
            // They take their own locks.
            Run::Flow(_) | Run::Exec | Run::Script { .. } | Run::Reaching(_) => {
                call(self, client, command, args, &mut out, Origin::Log).map_err(|_| Busy)?;
                let reply = || String::from_utf8_lossy(&out);
                Ok(!out.starts_with(b"-")
                    || self.report_failure(command, reply().trim_end(), source))
            }
        }
    }

    /// Runs a command whose locks are held. Returns false if replication must stop.
    fn replay_locked(
        &mut self,
        client: &mut Client,
        command: &'static Command,
        args: &Args<'_>,
        out: &mut Vec<u8>,
        source: Source,
    ) -> bool {
        let (Run::OnShard(run) | Run::Gated(run) | Run::Local(run)) = command.spec.run else {
            unreachable!("others take their own locks")
        };
        let start = self.ticks();
        let (result, _) = execute(self, client, command, run, args, out, Origin::Log);
        if source != Source::File {
            let ticks = self.ticks().wrapping_sub(start);
            count_call(self, &client.info, command, args, (ticks, 0));
            self.stats.commands[command.id].failed.add(result.is_err().into());
        }
        let mut continues = true;
        if let Err(error) = result {
            let error = match error {
                CommandError::Replied => String::from_utf8_lossy(out).trim_end().to_owned(),
                error => format!("-{error}"),
            };
            continues = self.report_failure(command, &error, source);
        }
        out.clear();
        self.shared.clear();
        continues
    }

    /// Counts and logs an error reply to a replayed command. Returns false if replication must stop.
    fn report_failure(&self, command: &Command, error: &str, source: Source) -> bool {
        self.stats.unexpected_error_replies.add(1);
        let (me, other) = match self.server.replication.is_replica() {
            true => ("replica", "primary"),
            false => ("server", "AOF-loading-client"),
        };
        tracing::warn!(
            "== CRITICAL == This {me} is sending an error to its {other}: '{error}' after processing the \
             command '{}'",
            command.full_name
        );
        source != Source::Primary || !self.server.halts_on_error(command, error)
    }
}
