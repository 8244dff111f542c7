//! Heavy commands, such as the union of large sets: they run on threads of their own, and nobody waits for them
//! but who wants the same keys.
//!
//! A command that is about to go through many elements says so ([`Cx::weigh`]) before it has done anything. Then it is
//! given the values of its keys ([`crate::keyspace::Loan`]) and their shards are released. A thread runs the
//! command's usual code, which finds in its store what it would find here. A core brings the values home, tells
//! everybody of what has changed while it holds the shards again, and has the client answered.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use super::aside::Step;
use super::call::{self, Origin, await_changes, log};
use super::core::{Busy, Core};
use super::work::Work;
use super::{claims, heavy_part, hot_keys, monitor, routing, tracking};
use crate::commands::{Answer, Awaited, Command, CommandError, Cx, Ending, Flags, Run, RunFn};
use crate::keyspace::{Effects, Expired, Key, KeyHint, Keyspace, Loan};
use crate::protocol::{Args, OwnedArgs, Reply, RespVersion, SharedPart};
use crate::server::Server;
use crate::session::{Client, ClientFlags, ClientInfo, Message};
use crate::shard::Release;
use crate::stats::CoreStats;
use crate::sys::Temporary;
use crate::types::{LONG_BYTES, SharedBytes};

/// So many of them run at a time for each core: more would only take the processors from who is served meanwhile.
const THREADS_PER_CORE: usize = 2;

/// A command on its way to its thread.
struct Errand {
    command: &'static Command,
    args: OwnedArgs,
    info: Arc<ClientInfo>,
    db: u16,
    resp: RespVersion,
    core: usize,
    now_ms: u64,
    expired: Expired,
    no_touch: bool,
    is_logged: bool,
    loan: Loan,
    ending: Ending,
}

/// What it comes back with.
struct Return {
    db: u16,
    /// Who has changed something.
    author: u64,
    loan: Loan,
    effects: Effects,
    /// How many changes there were.
    changes: u64,
    answer: Answer,
    ending: Ending,
}

/// Has a command run on a thread of its own, whose keys are noted and their shards held. The client is put aside.
pub(super) fn begin(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Busy> {
    let (leaving, now_ms) = (&core.server.store.leaving, core.now_ms);
    let is_late = leaving.line.goes_first(now_ms);
    // Who waits for all values, or for the gate, has his turn first. Run in its place, one heavy command after the other
    // would keep him from the gate for ever.
    let is_full = leaving.heavy_commands() >= THREADS_PER_CORE * core.server.cores();
    if is_late && !leaving.is_sending()
        || core.server.line.goes_first(now_ms)
        || is_full
        || claims::goes_first(core, client)
    {
        return Err(Busy);
    }
    let keys = command.keys(args).unwrap_or_default();
    let names = keys.iter().map(|key| args.at(key.index).into()).collect();
    // A reply that may be cached has to come before its invalidation: it is a step that keeps its connection.
    let is_cached = command.flags.has(Flags::READONLY) && tracking::may_cache(client);
    if is_cached && !core.is_step {
        core.server.post(core.id, Message::Retry);
        return Err(Busy);
    }
    // Another server may take its time to answer MIGRATE.
    let thread = if is_late || is_cached { None } else { new_thread(core) };
    let Some(to_thread) = thread else {
        // As a part of something it is not put off.
        core.step = Step::default();
        core.step_aside(|| Some(names));
        let (part, origin) = ((command, code_of(command)), Origin::Transaction);
        heavy_part::call_heavy(core, client, part, args, out, origin);
        monitor::feed(core, client, command, args);
        return Ok(());
    };
    let (awaited, ending) = Awaited::begin(core.id);
    let errand = Errand {
        command,
        args: OwnedArgs::copy(args),
        info: client.info.clone(),
        db: client.db,
        resp: client.resp,
        core: core.id,
        now_ms: core.now_ms,
        expired: core.server.expired(client, core.now_ms),
        no_touch: client.flags.has(ClientFlags::NO_TOUCH),
        is_logged: core.effects.log.is_on,
        loan: core.keyspace(client.db).lend(names),
        ending,
    };
    client.awaited = Some(awaited);
    to_thread.send(errand).expect("the thread waits for it");
    Err(Busy)
}

fn code_of(command: &Command) -> RunFn {
    let (Run::OnShard(run) | Run::Reaching(run)) = command.spec.run else {
        unreachable!("others do not weigh what they do")
    };
    run
}

/// A thread that runs what it is sent.
fn new_thread(core: &Core) -> Option<Sender<Errand>> {
    let server = Arc::clone(&core.server);
    let (sender, errands) = channel::<Errand>();
    let thread = std::thread::Builder::new().name("heavy".into());
    let spawned = thread.spawn(move || {
        if let Ok(errand) = errands.recv() {
            let (allocated, core) = (Temporary::default(), errand.core);
            let scratch = server.accounting.scratch_thread(&allocated);
            let back = errand.run(&server);
            drop(scratch);
            server.post(core, Message::Work(back.bring_home(allocated)));
        }
    });
    if let Err(error) = &spawned {
        tracing::warn!(
            "Others have to wait for a heavy command, since there is no thread: {error}"
        );
    }
    spawned.is_ok().then_some(sender)
}

impl Errand {
    fn run(self, server: &Arc<Server>) -> Return {
        let Self { command, args, info, db, resp, core, now_ms, is_logged, .. } = self;
        let (run, args) = (code_of(command), args.view());
        let begin = server.clock.raw();
        let store = server.store.annex();
        let (mut held, mut effects) = (store.shards.nothing_held(), Effects::default());
        let stats = CoreStats::default();
        effects.log.is_on = is_logged;
        let author = info.id;
        let mut client = Client::proxy(info, None, db, resp);
        // The reply is the client's, whose limits hold.
        client.flags.set(ClientFlags::PROXY, false);
        let mut ks = Keyspace::new(&store, &mut held, &mut effects, &stats, db, now_ms);
        (ks.expired, ks.no_touch, ks.author) = (self.expired, self.no_touch, author);
        let names = ks.unpack(self.loan);
        let mut reply = Vec::new();
        let to = Reply::new(&mut reply, resp);
        let mut cx = Cx::apart(ks, to, &mut client, server, command.spec, core);
        let result = run(&mut cx, &args);
        if cx.ks.effects.log.is_due() {
            log(&mut cx.ks, &args, false);
        }
        let loan = cx.ks.pack(names);
        let ticks = server.clock.raw().wrapping_sub(begin);
        let answer = Answer { result, reply: vec![SharedBytes::temporary(reply)], ticks };
        let (changes, ending) = (stats.dirty.get(), self.ending);
        Return { db, author, loan, effects, changes, answer, ending }
    }
}

impl Return {
    /// `allocated` is what the thread has left allocated. It counts once the values are back.
    fn bring_home(self, allocated: Temporary) -> Work {
        let mut allocated = Some(allocated);
        let mut this = Some(self);
        Work::new(move |core| {
            let Some(Self { loan, .. }) = &this else { return Ok(()) };
            core.keys.clear();
            core.keys.extend(loan.names().iter().map(|name| KeyHint::of(&Key::new(name))));
            let set = routing::shards_of_keys(core);
            let ended = core.with_shards(&set, |core| {
                let this = this.take().expect("it comes home once");
                this.unpack(core)
            });
            core.keys.clear();
            let (ending, answer) = ended?;
            drop(allocated.take());
            core.server.tell(Release::ALL);
            ending.answer(&core.server, answer);
            Ok(())
        })
    }

    /// Puts everything into its place, with the shards held, and tells of the changes.
    fn unpack(self, core: &mut Core) -> (Ending, Answer) {
        let Self { db, author, loan, mut effects, changes, answer, ending } = self;
        core.stats.dirty.add(changes);
        core.effects.log.adopt(std::mem::take(&mut effects.log));
        core.effects.events.append(&mut effects.events);
        core.effects.garbage.append(&mut effects.garbage);
        core.effects.delays.append(&mut effects.delays);
        let mut ks = core.keyspace(db);
        ks.author = author;
        ks.end_loan(loan);
        (ending, answer)
    }
}

/// Writes a reply without copying it, if it is long.
fn write_parts(mut parts: Vec<SharedBytes>, out: &mut Vec<u8>, shared: &mut Vec<SharedPart>) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    if len < LONG_BYTES {
        parts.iter().for_each(|part| out.extend_from_slice(part));
        return;
    }
    // What is shared lies between bytes that are not.
    let at = out.len();
    if let Some(last) = parts.last_mut() {
        let end = last.len() - 1;
        out.push(last[end]);
        *last = last.slice(0..end);
    }
    shared.extend(parts.into_iter().map(|bytes| SharedPart { at, bytes }));
}

/// Answers a client whose heavy command has run, as if it had run here. [`Busy`]: it has not yet.
pub(super) fn finish(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Busy> {
    let answer = client.awaited.as_ref().and_then(Awaited::answer).cloned();
    let Some(Answer { result, reply, ticks }) = answer else { return Err(Busy) };
    client.awaited = None;
    client.set_flag(ClientFlags::IS_HEAVY, false);
    if result == Err(CommandError::Heavy) {
        // It was in vain, and begins anew.
        core.server.post(core.id, Message::Retry);
        return Err(Busy);
    }
    let before = out.len();
    write_parts(reply, out, &mut core.shared);
    if core.server.reach.holds_replies() {
        await_changes(core, command, args);
    }
    let start = core.ticks().wrapping_sub(ticks);
    call::finish(core, client, command, args, out, result, (start, before));
    if core.hot_keys.is_on() && core.hot_keys.is_due() {
        hot_keys::look_at(core, (command, args), None, out, before);
    }
    Ok(())
}
