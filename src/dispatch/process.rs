//! One command of a client, from its name to its reply: the way that knows every case.

use super::call::{Origin, call, write_error};
use super::core::{Busy, Core};
use super::flow::{self, Stopped};
use super::{
    blocking, claims, departure, gates, hearing, heavy, listing, memory, monitor, redirect,
    routing, script, slot_usage,
};
use crate::commands::{Command, CommandError, Flags, Group, Run, transactions};
use crate::protocol::{Args, OwnedArgs, Reply};
use crate::server::{PauseFor, PauseKind};
use crate::session::{Client, ClientFlags, QueuedCommand};

/// How the connection goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// With its next command.
    Continue,
    /// With this command again, when the core is told.
    PutAside,
    /// With this command again, when CLIENT PAUSE is over.
    Paused,
    /// When it is served or its time is up.
    Blocked,
}

/// Runs one command of a client through every gate.
pub fn process(core: &mut Core, client: &mut Client, args: &Args<'_>, out: &mut Vec<u8>) -> Next {
    let ear = client.ear();
    hearing::hear(core, client, ear, out);
    let before = out.len();
    let was_skipping = client.flags.has(ClientFlags::REPLY_SKIP);
    let was_asking = client.flags.has(ClientFlags::ASKING);
    let next = step(core, client, args, out);
    core.log_refusals();
    if matches!(next, Next::PutAside | Next::Paused) {
        drop_reply(core, out, before);
        return next;
    }
    client.set_flag(ClientFlags::IS_HEAVY, false);
    claims::end_wait(core, client);
    // CLIENT REPLY ON answers though it was to be skipped: it has lowered the flag.
    let is_silent = client.flags.has(ClientFlags::REPLY_OFF.or(ClientFlags::REPLY_SKIP));
    if is_silent && !is_pushed(args, &out[before..]) {
        drop_reply(core, out, before);
    }
    hearing::hear_the_last(core, client, args, ear, (out, before));
    let skips_next = client.flags.has(ClientFlags::REPLY_SKIP_NEXT);
    // Who waits has his reply yet to come.
    if next != Next::Blocked && (was_skipping || skips_next) {
        client.set_flag(ClientFlags::REPLY_SKIP, skips_next);
        client.set_flag(ClientFlags::REPLY_SKIP_NEXT, false);
    }
    // ASKING holds for the next command, or for the whole transaction that begins with it.
    if was_asking && !client.flags.has(ClientFlags::MULTI) && !is_asking(args) {
        client.set_flag(ClientFlags::ASKING, false);
    }
    // So does CLIENT CACHING, which other subcommands of CLIENT may follow.
    if client.flags.has(ClientFlags::CACHING)
        && !client.flags.has(ClientFlags::MULTI)
        && !args.is(0, "client")
    {
        client.set_flag(ClientFlags::CACHING, false);
    }
    if client.flags.has(ClientFlags::TRACED) {
        client.count_traced();
    }
    core.stale_watches.append(&mut client.stale_watches);
    next
}

/// Takes back what was answered from `before` on.
pub(super) fn drop_reply(core: &mut Core, out: &mut Vec<u8>, before: usize) {
    out.truncate(before);
    core.shared.retain(|part| part.at < before);
}

fn is_asking(args: &Args<'_>) -> bool {
    gates::lookup(args).is_ok_and(|command| command.spec.name == "asking")
}

/// Whether a reply is a message: no refusal, and not `QUEUED`.
fn is_pushed(args: &Args<'_>, reply: &[u8]) -> bool {
    matches!(reply.first(), Some(b'>' | b'*'))
        && gates::lookup(args).is_ok_and(|command| command.spec.is_pushed)
}

fn step(core: &mut Core, client: &mut Client, args: &Args<'_>, out: &mut Vec<u8>) -> Next {
    if client.user.as_ref().is_some_and(|account| account.is_gone()) {
        // Its user was deleted, and its connection is about to be closed.
        client.set_flag(ClientFlags::CLOSE_ASAP, true);
        return Next::Continue;
    }
    let command = match gates::lookup(args) {
        Ok(command) => command,
        Err(_) if gates::is_http(args) => {
            // A browser that was tricked into talking to us would go on sending headers as commands.
            tracing::warn!(
                "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: \
                 commands to the server. Connection {} dropped.",
                client.id
            );
            client.set_flag(ClientFlags::CLOSE_ASAP, true);
            return Next::Continue;
        }
        Err(error) => {
            // A stranger does not learn which commands there are.
            let error = if core.server.is_stranger(client) { CommandError::NoAuth } else { error };
            reject(core, client, None, &error, out);
            return Next::Continue;
        }
    };
    // It passed the gates when it began: other threads have done its work, or are at it.
    let has_begun = client.awaited.is_some();
    if let Err(error) = gates::admit(core, client, command, args)
        && !has_begun
    {
        refuse(core, client, (command, args), error, out);
        return Next::Continue;
    }
    let waits_for_memory = core.ceiling.limits_writes()
        && !has_begun
        && memory::may_allocate(core, client, command, args)
        && core.must_wait_for_memory();
    routing::note_keys(core, command, args);
    let slot = match redirect::check(core, client, command, args, false) {
        Ok(slot) => slot,
        Err(_) if has_begun => None,
        // Who follows whom is about to change, and the other would send the client back.
        Err(CommandError::Redirect(_)) if core.server.replication.is_handing_over() => {
            return Next::Paused;
        }
        Err(error) => {
            if command.spec.name == "exec" && command.parent.is_none() {
                // As after an EXEC that failed: the transaction and its watches are gone.
                transactions::discard_all(client);
            }
            reject(core, client, Some(command), &error, out);
            return Next::Continue;
        }
    };
    if let Err(error) = gates::check(core, client, command, args)
        && !has_begun
    {
        let is_loading = matches!(error, CommandError::Loading(_));
        let server = &core.server;
        if is_loading
            && (server.persistence.is_starting()
                || server.pause.is_for(PauseFor::ShortLoad, core.now_ms))
            && is_paused(core, client, command, args)
        {
            // There may be little to load.
            return Next::Paused;
        }
        refuse(core, client, (command, args), error, out);
        return Next::Continue;
    }
    if core.holds_scripts_back && needs_interpreter(client, command) {
        return Next::PutAside;
    }
    if !has_begun && is_paused(core, client, command, args) {
        return Next::Paused;
    }
    if waits_for_memory {
        if !core.server.scripting.running.is_busy() {
            return Next::PutAside;
        }
        // The busy script may hold the keys that have to be evicted.
        let error = gates::busy_script(&core.server);
        refuse(core, client, (command, args), error, out);
        return Next::Continue;
    }
    if client.multi.is_none() && publishes_into_crowd(core, command) {
        return Next::PutAside;
    }
    if client.multi.is_some() && !command.spec.runs_in_multi {
        queue(client, command, args);
        slot_usage::count_queued(core, slot, args);
        Reply::new(out, client.resp).simple("QUEUED");
        return Next::Continue;
    }
    note_last(client, Some(command));
    let queued_bytes = client.multi.as_ref().map_or(0, |multi| multi.wire_bytes);
    let before = out.len();
    core.script_slot = None;
    let logged = core.logged;
    if run(core, client, command, args, out).is_err() {
        if client.awaited.is_none() {
            claims::note_wait(core, client);
        }
        return Next::PutAside;
    }
    if core.logged != logged || has_begun {
        client.logged = core.logged;
    }
    if client.blocked.is_some() {
        return Next::Blocked;
    }
    if core.counts_slots() {
        if let Some(slot) = slot.or(core.script_slot) {
            let reply_bytes = core.reply_bytes(out, before);
            slot_usage::count(core, slot, args, queued_bytes, reply_bytes);
        } else if command.full_name == "multi" {
            slot_usage::note_multi(client, args);
        }
    }
    Next::Continue
}

/// Runs a command under the locks it asks for.
fn run(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Busy> {
    // While a script is busy, a core answers though the gate keeps it out; it may lock nothing then.
    if !core.is_entered() && !matches!(command.spec.run, Run::Local(_) | Run::Container) {
        return Err(Busy);
    }
    let run_here = |core: &mut Core, client: &mut Client, out: &mut Vec<u8>| {
        call(core, client, command, args, out, Origin::Client)?;
        // After its run, as in Valkey: EXEC comes after what it ran, and SELECT in its new database.
        monitor::feed(core, client, command, args);
        Ok(())
    };
    match command.spec.run {
        Run::Local(_) | Run::Container => {
            let result = run_here(core, client, out);
            if !core.effects.is_empty() {
                core.commit();
            }
            result.map_err(|_| Busy)
        }
        Run::OnShard(_) | Run::Gated(_) | Run::Reaching(_) if client.awaited.is_some() => {
            heavy::finish(core, client, command, args, out)?;
            monitor::feed(core, client, command, args);
            Ok(())
        }
        Run::OnShard(_) | Run::Gated(_) => {
            let is_gated = matches!(command.spec.run, Run::Gated(_));
            let is_heavy =
                std::mem::take(&mut core.is_heavy) || client.flags.has(ClientFlags::IS_HEAVY);
            // Should it have to wait it need not find out again.
            client.set_flag(ClientFlags::IS_HEAVY, is_heavy);
            let set = routing::shards_of_keys(core);
            // The slot may have gone since it was looked at, or be on its way.
            let run = |core: &mut Core| {
                if departure::holds_up(core, command) {
                    let is_told = command.is_write() && core.server.scripting.running.is_busy();
                    if is_told && blocking::is_anybody_held_up(core) {
                        reject(core, client, Some(command), &gates::busy_script(&core.server), out);
                        return Ok(());
                    }
                    return Err(Busy);
                }
                match redirect::check(core, client, command, args, true) {
                    Ok(_) => {
                        routing::prefetch_keys(core, command, client.db);
                        if is_heavy || run_here(core, client, out) == Err(Stopped::Heavy) {
                            client.set_flag(ClientFlags::IS_HEAVY, true);
                            // Of those that hold everything only KEYS is.
                            return match is_gated {
                                true => listing::begin(core, client, args),
                                false => heavy::begin(core, client, command, args, out),
                            };
                        }
                    }
                    Err(error) => reject(core, client, Some(command), &error, out),
                }
                Ok(())
            };
            match is_gated {
                false => core.with_shards(&set, run)?,
                true if command.flags.has(Flags::READONLY) => core.with_names(run)?,
                true => core.with_gate(run)?,
            }
        }
        Run::Reaching(_) | Run::Flow(_) | Run::Exec | Run::Script { .. } => {
            let is_heavy = client.flags.has(ClientFlags::IS_HEAVY);
            let ended = if is_heavy { Err(Stopped::Heavy) } else { run_here(core, client, out) };
            match ended {
                Ok(()) => Ok(()),
                Err(Stopped::Busy) => Err(Busy),
                Err(Stopped::Heavy) => {
                    client.set_flag(ClientFlags::IS_HEAVY, true);
                    let set = routing::shards_of_keys(core);
                    core.with_shards(&set, |core| {
                        let admitted = flow::admit(core, client, command, args, true);
                        admitted.map_err(|_| Busy)?;
                        heavy::begin(core, client, command, args, out)
                    })?
                }
                Err(Stopped::Refused(error)) => {
                    if client.multi.is_some() {
                        transactions::discard_all(client);
                    }
                    reject(core, client, Some(command), &error, out);
                    Ok(())
                }
            }
        }
    }
}

/// Whether a command that is run now is, or EXEC has, one for which Lua may be needed.
fn needs_interpreter(client: &Client, command: &Command) -> bool {
    let needs_it =
        |c: &Command| c.spec.group == Group::Scripting && !c.flags.has(Flags::ALLOW_BUSY);
    match &client.multi {
        None => needs_it(command),
        Some(multi) => {
            command.spec.name == "exec" && multi.queue.iter().any(|queued| needs_it(queued.command))
        }
    }
}

/// Has CLIENT LIST tell what a client has asked for last; `None` for what is no command.
fn note_last(client: &Client, command: Option<&Command>) {
    let id = command.map_or(0, |command| command.id as u32 + 1);
    client.info.last_command.store(id, std::sync::atomic::Ordering::Relaxed);
}

/// Puts a command into the open transaction.
fn queue(client: &mut Client, command: &'static Command, args: &Args<'_>) {
    note_last(client, Some(command));
    let owned = OwnedArgs::copy(args);
    if let Some(multi) = &mut client.multi {
        multi.bytes += owned.heap_bytes() + size_of::<QueuedCommand>();
        multi.argument_bytes +=
            args.iter().map(|arg| arg.len() + size_of::<usize>()).sum::<usize>();
        multi.queue.push(QueuedCommand { command, args: owned });
        let info = &client.info;
        info.multi.store(multi.queue.len() as i64, std::sync::atomic::Ordering::Relaxed);
        info.multi_bytes.store(multi.bytes as u64, std::sync::atomic::Ordering::Relaxed);
    }
}

/// Answers the error of a command that is not run; an open transaction is spoilt by it.
fn reject(
    core: &Core,
    client: &mut Client,
    command: Option<&Command>,
    error: &CommandError,
    out: &mut Vec<u8>,
) {
    note_last(client, command);
    client.wider = None;
    if let Some(multi) = &mut client.multi {
        multi.is_dirty = true;
        client.set_flag(ClientFlags::DIRTY_EXEC, true);
    }
    if let Some(command) = command {
        core.stats.commands[command.id].rejected.add(1);
    }
    write_error(core, out, client, error);
}

/// As [`reject`], for a command that did not pass the gates.
fn refuse(
    core: &mut Core,
    client: &mut Client,
    (command, args): (&Command, &Args<'_>),
    mut error: CommandError,
    out: &mut Vec<u8>,
) {
    if command.spec.name == "exec" {
        // Refused itself, it ends its transaction, and says so even without one.
        transactions::discard_all(client);
        // Monitors have seen MULTI.
        monitor::feed_script(core, client, args);
        error = CommandError::ExecRefused(error.to_string().replacen("ERR ", "", 1));
    }
    reject(core, client, Some(command), &error, out);
}

/// Whether a command publishes while another node does not take that fast enough.
fn publishes_into_crowd(core: &Core, command: &Command) -> bool {
    let is_crowded = core.server.cluster.as_ref().is_some_and(|cluster| cluster.is_crowded());
    is_crowded && command.flags.has(Flags::PUBSUB) && command.flags.has(Flags::MAY_REPLICATE)
}

fn is_paused(core: &Core, client: &Client, command: &Command, args: &Args<'_>) -> bool {
    let Some(kind) = core.server.pause.kind(core.now_ms) else { return false };
    let may_write = |command: &Command, args: &Args<'_>| {
        let flags = script::flags_of(&core.server, command, args);
        flags.has(Flags::WRITE.or(Flags::MAY_REPLICATE))
    };
    match kind {
        PauseKind::All => true,
        PauseKind::Write => {
            // EXEC is as much a write as what was queued.
            may_write(command, args)
                || command.spec.name == "exec"
                    && client.multi.as_ref().is_some_and(|multi| {
                        multi.queue.iter().any(|q| may_write(q.command, &q.args.view()))
                    })
        }
    }
}
