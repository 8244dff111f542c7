//! A heavy command within a transaction or a script.
//!
//! What came before it has happened, so it cannot be put off as one by itself is ([`super::heavy`]). The whole step takes
//! the values of all its keys along instead ([`super::aside`]); a thread runs the command on them, and the core serves
//! its other clients until that has ended.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use super::aside::Aside;
use super::call::{self, Origin};
use super::core::Core;
use super::flow::Stopped;
use super::hot_keys;
use crate::commands::{Command, CommandResult, Cx, Run, RunFn};
use crate::keyspace::{Key, Keyspace};
use crate::oplog::Changed;
use crate::protocol::{Args, Reply};
use crate::session::{Client, ClientFlags};
use crate::stats::CoreStats;

/// How long the core rests between two looks at its other clients.
const REST: Duration = Duration::from_micros(100);

/// As [`call::call`], for a part of a step that has no other keys than `names` tells; `None`: they are too many.
#[inline]
pub(super) fn call(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
    names: impl FnOnce(&Client) -> Option<Vec<Box<[u8]>>>,
) -> Result<(), Stopped> {
    let can_serve = core.neighbours.is_some() && !core.held.holds_all();
    let (Run::OnShard(run), true) = (command.spec.run, can_serve) else {
        return call::call(core, client, command, args, out, origin);
    };
    core.weighs_part = true;
    let ended = call::call(core, client, command, args, out, origin);
    core.weighs_part = false;
    if !matches!(ended, Err(Stopped::Heavy)) {
        return ended;
    }
    if core.aside.is_none()
        && let Some(names) = names(client)
    {
        core.step_aside(names);
    }
    if core.aside.is_none() {
        return call::call(core, client, command, args, out, origin);
    }
    call_aside(core, client, (command, run), args, out, origin);
    Ok(())
}

/// Runs and counts the command, whose step is aside. A script stays there, a transaction comes back.
#[cold]
fn call_aside(
    core: &mut Core,
    client: &mut Client,
    (command, run): (&'static Command, RunFn),
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) {
    let (start, before) = (core.ticks(), out.len());
    let (result, changed) = execute(core, client, (command, run), args, out, origin);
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
    let mut ks = core.keyspace(client.db);
    ks.author = client.id;
    for position in command.keys(args).unwrap_or_default() {
        let key = Key::new(args.at(position.index));
        if changed.contains(&Changed::Key(key.hash)) {
            ks.touched(&key);
        }
    }
}

/// Has a thread call the command's code; also answers which keys that has changed.
fn execute(
    core: &mut Core,
    client: &mut Client,
    (command, run): (&'static Command, RunFn),
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> (CommandResult, Vec<Changed>) {
    let mut aside = core.aside.take().expect("it has stepped aside");
    let mut effects = std::mem::take(&mut core.effects);
    let noted = effects.log.begin_noting();
    // Hits and misses were counted when it was weighed.
    let stats = CoreStats::default();
    let (server, id, now_ms) = (Arc::clone(&core.server), core.id, core.now_ms);
    let result = beside_neighbours(core, || {
        let Aside { store, held, .. } = &mut *aside;
        let mut ks = Keyspace::new(store, held, &mut effects, &stats, client.db, now_ms);
        (ks.expired, ks.author) = (server.expired(client, now_ms), client.id);
        (ks.no_touch, ks.is_script) =
            (client.flags.has(ClientFlags::NO_TOUCH), origin == Origin::Script);
        let reply = Reply::new(out, client.resp);
        let mut cx = Cx::apart(ks, reply, client, &server, command.spec, id);
        let result = run(&mut cx, args);
        if cx.ks.effects.log.is_due() {
            call::log(&mut cx.ks, args, true);
        }
        result
    });
    let changed = effects.log.end_noting(noted);
    (core.aside, core.effects) = (Some(aside), effects);
    core.stats.dirty.add(stats.dirty.get());
    (result, changed)
}

/// Has a thread do `work` while the other clients of the core are served; does it here if there is no thread to be had.
fn beside_neighbours<R: Send>(core: &mut Core, mut work: impl FnMut() -> R + Send) -> R {
    let server = Arc::clone(&core.server);
    let (sender, results) = channel();
    let result = thread::scope(|scope| {
        let work = &mut work;
        let run = move || {
            sender.send(work()).expect("the core waits for it");
            server.accounting.settle();
        };
        thread::Builder::new().name("heavy".into()).spawn_scoped(scope, run).ok()?;
        loop {
            match results.recv_timeout(REST) {
                Err(RecvTimeoutError::Timeout) => core.serve_neighbours(core.ticks(), false),
                ended => return ended.ok(),
            }
        }
    });
    result.unwrap_or_else(work)
}
