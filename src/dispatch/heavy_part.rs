//! A heavy command within a transaction or a script.
//!
//! What came before it has happened, so it cannot be put off as one by itself is ([`super::heavy`]). The whole step takes
//! the values of all its keys along instead ([`super::aside`]); a thread runs the command on them, and the core serves
//! its other clients until that has ended. A step that cannot take its keys along keeps their shards meanwhile.

use std::sync::Arc;
use std::sync::mpsc::{TryRecvError, channel};
use std::thread;

use super::aside::Names;
use super::call::{self, Origin};
use super::core::Core;
use super::flow::Stopped;
use super::turns::Resume;
use super::{hot_keys, tracking};
use crate::commands::{Command, CommandResult, Cx, Flags, Run, RunFn};
use crate::keyspace::Keyspace;
use crate::protocol::{Args, Reply};
use crate::session::{Client, ClientFlags, Message};
use crate::stats::CoreStats;
use crate::sys::Temporary;

/// As [`call::call`], for a part of a step whose declared keys `names` tells; `None`: they are too many.
#[inline]
pub(super) fn call(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
    names: impl FnOnce(&Client) -> Option<Names>,
) -> Result<(), Stopped> {
    let weighs = matches!(command.spec.run, Run::OnShard(_) | Run::Reaching(_));
    core.weighs_part = weighs && core.turn.is_some() && !core.is_alone();
    let mut ended = call::call(core, client, command, args, out, origin);
    core.weighs_part = false;
    if let (Err(Stopped::Heavy), Run::OnShard(run) | Run::Reaching(run)) =
        (&ended, command.spec.run)
    {
        core.step_aside(|| names(client));
        call_heavy(core, client, (command, run), args, out, origin);
        ended = Ok(());
    }
    core.step.has_written |= command.is_write();
    ended
}

/// Runs and counts a command that was found to be heavy. A script that is aside stays there, a transaction comes back.
#[cold]
pub(super) fn call_heavy(
    core: &mut Core,
    client: &mut Client,
    (command, run): (&'static Command, RunFn),
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) {
    if core.turn.is_none() || core.aside.is_none() && core.held.holds_all() {
        // Nobody could be served meanwhile. It has all that it needs, so nothing stops it.
        _ = call::call(core, client, command, args, out, origin);
        return;
    }
    let (start, before) = (core.ticks(), out.len());
    let result = execute(core, client, (command, run), args, out, origin);
    if core.server.reach.holds_replies() {
        call::await_changes(core, command, args);
    }
    call::finish(core, client, command, args, out, result, (start, before));
    if origin == Origin::Script {
        return;
    }
    if core.hot_keys.is_on() && core.hot_keys.is_due() {
        hot_keys::look_at(core, (command, args), None, out, before);
    }
    core.come_back(client.id);
}

/// Has a thread call the command's code.
fn execute(
    core: &mut Core,
    client: &mut Client,
    (command, run): (&'static Command, RunFn),
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> CommandResult {
    let (mut aside, mut held) = (core.aside.take(), core.held.take_locks());
    let mut effects = std::mem::take(&mut core.effects);
    // Hits and misses were counted when it was weighed.
    let stats = CoreStats::default();
    let (server, id, now_ms) = (Arc::clone(&core.server), core.id, core.now_ms);
    let result = beside_neighbours(core, || {
        let (store, held) = match &mut aside {
            Some(aside) => (&aside.store, &mut aside.held),
            None => (&server.store, &mut held),
        };
        let mut ks = Keyspace::new(store, held, &mut effects, &stats, client.db, now_ms);
        (ks.expired, ks.author) = (server.expired(client, now_ms), client.id);
        (ks.no_touch, ks.is_script) =
            (client.flags.has(ClientFlags::NO_TOUCH), origin == Origin::Script);
        let reply = Reply::new(out, client.resp);
        let mut cx = Cx::apart(ks, reply, client, &server, command.spec, id);
        let result = run(&mut cx, args);
        if command.flags.has(Flags::READONLY) {
            tracking::note_reads(&mut cx, command, args);
        }
        if cx.ks.effects.log.is_due() {
            call::log(&mut cx.ks, args, true);
        }
        result
    });
    (core.aside, core.held, core.effects) = (aside, held, effects);
    core.stats.dirty.add(stats.dirty.get());
    result
}

/// Has a thread do `work` while the other clients of the core are served; does it here if there is no thread to be had.
fn beside_neighbours<R: Send>(core: &mut Core, mut work: impl FnMut() -> R + Send) -> R {
    let (server, id) = (Arc::clone(&core.server), core.id);
    let (sender, results) = channel();
    // What the thread leaves allocated belongs to the step once this function returns.
    let allocated = &Temporary::default();
    let result = thread::scope(|scope| {
        let work = &mut work;
        let run = move || {
            let scratch = server.accounting.scratch_thread(allocated);
            let result = work();
            drop(scratch);
            sender.send(result).expect("the step waits for it");
            server.post(id, Message::Retry);
        };
        thread::Builder::new().name("heavy".into()).spawn_scoped(scope, run).ok()?;
        loop {
            match results.try_recv() {
                Err(TryRecvError::Empty) => core.pause(Resume::WhenTold),
                ended => return ended.ok(),
            }
        }
    });
    result.unwrap_or_else(work)
}
