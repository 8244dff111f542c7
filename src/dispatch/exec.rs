//! EXEC: running what MULTI has queued, under all the locks that it needs.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::aside::{ASIDE_KEYS_MAX, Names, Step, aside_after_us};
use super::call::{Origin, write_error};
use super::core::Core;
use super::flow::OwnLocks;
use super::turns::Resume;
use super::unit::Lack;
use super::{access, heavy_part, monitor, routing};
use crate::acl::Context;
use crate::commands::transactions::{discard_all, end_multi};
use crate::commands::{Command, CommandError, CommandResult, Flags, Run};
use crate::keyspace::{Key, KeyHint, WatchFlag};
use crate::protocol::Reply;
use crate::session::{Client, ClientFlags, QueuedCommand, Watched};
use crate::shard::ShardSet;

/// Runs the client's transaction and writes its reply.
pub(super) fn exec(locks: &mut OwnLocks<'_>, out: &mut Vec<u8>) -> CommandResult {
    let Some(multi) = &locks.client.multi else {
        return Err(CommandError::err("EXEC without MULTI"));
    };
    if multi.is_dirty {
        discard_all(locks.client);
        return Err(CommandError::ExecAbort);
    }
    let (mut needs_all, mut may_lack, mut may_repeat) = (false, false, true);
    for queued in &multi.queue {
        let command = queued.command;
        match command.spec.run {
            Run::OnShard(_) => {}
            Run::Reaching(_) | Run::Script { .. } => may_lack = true,
            // What no script may call has its effect on the client or the server at once.
            Run::Local(_) => {
                may_repeat &= !command.flags.has(Flags::NOSCRIPT);
            }
            Run::Gated(_) | Run::Flow(_) | Run::Exec | Run::Container => needs_all = true,
        }
        routing::note_queued(locks.core, command, &queued.args.view());
    }
    // Whether they have expired is seen where they are.
    let watched = locks.client.watched.iter().map(|watched| Key::new(&watched.key));
    locks.core.keys.extend(watched.map(|key| KeyHint::of(&key)));
    let command = locks.command;
    let set = routing::shards_of_keys(locks.core);
    if needs_all || may_lack && !may_repeat {
        let cluster = locks.core.server.cluster.clone();
        let result = locks.with_gate(|core, client| {
            let mut act = || run(core, client, command, out).expect("nothing is lacking");
            match &cluster {
                Some(cluster) => cluster.with_several(act),
                None => act(),
            };
        });
        // So it is told of a busy script, and does not wait for that.
        locks.client.wider = result.is_err().then(|| Box::new(ShardSet::ALL));
        result
    } else if may_lack {
        locks.run_unit(&set, |core, client| run(core, client, command, out))
    } else {
        locks.with_shards(&set, |core, client| {
            run(core, client, command, out).expect("all is held");
        })
    }
}

/// Runs the queue with its locks held, unless a watched key has changed. Something in it may lack a shard:
/// then all is left as it was, to be run again. `exec` is the command that runs it.
fn run(
    core: &mut Core,
    client: &mut Client,
    exec: &'static Command,
    out: &mut Vec<u8>,
) -> Result<(), Lack> {
    let Some(multi) = client.multi.take() else { return Ok(()) };
    let (start, db, resp, commands) = (out.len(), client.db, client.resp, client.commands);
    if is_changed(core, client) {
        Reply::new(out, client.resp).null_array();
    } else {
        client.set_flag(ClientFlags::MULTI, false);
        Reply::new(out, client.resp).array(multi.queue.len());
        let mut has_failed = false;
        core.step = Step::default();
        // What else a transaction sets, nobody is to find half done without need.
        let mut is_on_keys = true;
        for queued in &multi.queue {
            let args = queued.args.view();
            // Again, since the user may have fewer rights than when it was queued.
            if let Err(denied) = access::check(core, client, queued.command, &args, Context::Multi)
            {
                let error = CommandError::NoPerm(denied.denial.text_in_exec());
                write_error(core, out, client, &error);
                if !std::mem::replace(&mut has_failed, true) {
                    core.run_part(exec, |core| core.stats.commands[exec.id].failed.add(1));
                }
                continue;
            }
            let (command, origin) = (queued.command, Origin::Transaction);
            let names = |client: &Client| names_of(&multi.queue, client);
            if matches!(command.spec.run, Run::Script { .. })
                && core.may_step_aside()
                && core.step.names.is_none()
            {
                // It steps aside by itself, and knows only its own.
                core.step.names = names(client);
                core.step.stays |= core.step.names.is_none();
            }
            is_on_keys &=
                !command.flags.has(Flags::NOSCRIPT) || !matches!(command.spec.run, Run::Local(_));
            core.step.stays |= routing::reaches(command, &args);
            let ended = core.run_part(command, |core| {
                heavy_part::call(core, client, command, &args, out, origin, names)
            });
            if ended.is_err() {
                out.truncate(start);
                client.select(db);
                client.set_resp(resp);
                client.commands = commands;
                client.set_flag(ClientFlags::MULTI, true);
                client.multi = Some(multi);
                return Err(core.take_lack());
            }
            monitor::feed(core, client, queued.command, &args);
            if is_on_keys
                && core.may_step_aside()
                && core.is_turn_over(
                    core.last_end,
                    aside_after_us(core.keys.len().min(ASIDE_KEYS_MAX)),
                )
            {
                take_a_break(core, client, &multi.queue);
            }
        }
        core.step.names = None;
    }
    if let Some(flag) = client.watch_flag.take() {
        end_watches(core, &client.watched, &flag);
    }
    client.take_watched();
    client.info.watched.store(0, Ordering::Relaxed);
    end_multi(client);
    Ok(())
}

/// Lets others have the thread between two parts of a long transaction.
#[cold]
fn take_a_break(core: &mut Core, client: &Client, queue: &[QueuedCommand]) {
    core.step_aside(|| names_of(queue, client));
    if core.aside.is_some() {
        core.pause(Resume::Soon);
        core.come_back(client.id);
        // Reattaching many keys can use up the time slice. The transaction would then pay for
        // detaching and reattaching them after every single command.
        core.restart_turn();
    }
}

/// The keys that a transaction names or watches, unless they are too many to be taken along.
fn names_of(queue: &[QueuedCommand], client: &Client) -> Option<Names> {
    let named = queue.iter().flat_map(|queued| {
        let args = queued.args.view();
        let keys = queued.command.keys(&args).unwrap_or_default();
        keys.into_iter().map(move |key| args.at(key.index))
    });
    let mut names = BTreeSet::new();
    for name in named.chain(client.watched.iter().map(|watched| &*watched.key)) {
        if names.insert(name) && names.len() > ASIDE_KEYS_MAX {
            return None;
        }
    }
    Some(names.into_iter().map(Box::from).collect())
}

/// Whether a watched key was touched, or has expired since it was watched.
fn is_changed(core: &Core, client: &Client) -> bool {
    let Some(flag) = client.watch_flag.as_ref().filter(|_| !client.watched.is_empty()) else {
        return false;
    };
    if flag.load(Ordering::Relaxed) {
        return true;
    }
    let shards = &core.server.store.shards;
    client.watched.iter().any(|watched| {
        let key = Key::new(&watched.key);
        let data = shards.data(&core.held, shards.of_slot(key.slot));
        let deadline = data.db(watched.db).find(&key).and_then(|entry| entry.deadline());
        deadline.is_some_and(|at| at <= core.now_ms)
            && !data.watchers.is_stale(watched.db, &watched.key, flag)
    })
}

fn end_watches(core: &mut Core, watched: &[Watched], flag: &WatchFlag) {
    let server = core.server.clone();
    for key in watched {
        let shard = server.store.shards.of_slot(Key::new(&key.key).slot);
        let data = server.store.shards.data_mut(&mut core.held, shard);
        data.watchers.remove(key.db, &key.key, flag);
    }
}
