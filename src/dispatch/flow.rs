//! Locks for a command that decides itself what to hold: EXEC, EVAL, SCAN, SORT.

use super::call::{Origin, execute, log};
use super::core::{Busy, Core};
use super::process::drop_reply;
use super::unit::Lack;
use super::{claims, departure, exec, redirect, routing, script};
use crate::commands::{Command, CommandError, CommandResult, Flags, Flow, Hold, Locks, Run, RunFn};
use crate::keyspace::Keyspace;
use crate::protocol::{Args, Reply};
use crate::session::{Client, ClientFlags};
use crate::shard::ShardSet;

/// Why such a command ended before it had done anything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stopped {
    /// Locks were not to be had: it runs again later, from its start.
    Busy,
    /// It is heavy: others would wait for it for too long.
    Heavy,
    /// Under its locks it turned out not to be for this node, or not now.
    Refused(CommandError),
}

/// What it takes its locks with.
pub(super) struct OwnLocks<'a> {
    pub core: &'a mut Core,
    pub client: &'a mut Client,
    pub command: &'static Command,
    pub args: &'a Args<'a>,
    /// A client's own command, and no part of a transaction or a script.
    pub is_own: bool,
    stopped: Option<Stopped>,
}

/// Runs such a command; it may be stopped.
pub(super) fn run(
    core: &mut Core,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    origin: Origin,
) -> Result<CommandResult, Stopped> {
    let (server, now_ms) = (core.server.clone(), core.now_ms);
    let (db, resp, id) = (client.db, client.resp, core.id);
    let is_own = matches!(origin, Origin::Client | Origin::Log);
    let is_replay = client.flags.has(ClientFlags::LOG);
    let mut awaited = client.awaited.take();
    let mut locks = OwnLocks { core, client, command, args, is_own, stopped: None };
    let result = match command.spec.run {
        Run::Exec => exec::exec(&mut locks, out),
        Run::Script { find, read_only, .. } => script::eval(&mut locks, find, read_only, out),
        Run::Reaching(run) => reaching(&mut locks, run, out, origin),
        Run::Flow(run) => {
            let reply = Reply::new(out, resp);
            let server = &server;
            let awaited = is_own.then_some(&mut awaited);
            let locks = &mut locks;
            run(&mut Flow { server, reply, db, now_ms, locks, core: id, is_replay, awaited }, args)
        }
        _ => unreachable!("the locks of other commands follow from what they declare"),
    };
    let result = locks.stopped.map_or(Ok(result), Err);
    client.awaited = awaited;
    result
}

/// Runs a command that may ask for more shards than those of its keys.
fn reaching(
    locks: &mut OwnLocks<'_>,
    run: RunFn,
    out: &mut Vec<u8>,
    origin: Origin,
) -> CommandResult {
    let (command, args) = (locks.command, locks.args);
    // A part of a unit begins with the locks that it has.
    let set = if locks.is_own { routing::shards_of_keys(locks.core) } else { ShardSet::EMPTY };
    locks.run_unit(&set, |core, client| {
        let before = out.len();
        let (result, _) = execute(core, client, command, run, args, out, origin);
        let Some(lack) = core.effects.lack.take() else { return Ok(result) };
        drop_reply(core, out, before);
        Err(Lack::Shards(lack))
    })?
}

impl OwnLocks<'_> {
    /// Runs `f` with the shards of `set` held. On `Err` the command returns at once.
    pub(super) fn with_shards<R>(
        &mut self,
        set: &ShardSet,
        f: impl FnOnce(&mut Core, &mut Client) -> R,
    ) -> Result<R, CommandError> {
        let Self { core, client, command, args, is_own, .. } = self;
        let result = core.with_shards(set, |core| {
            admit(core, client, command, args, *is_own)?;
            Ok(f(core, client))
        });
        self.noted(result)
    }

    /// As [`OwnLocks::with_shards`], with every shard held.
    pub(super) fn with_gate<R>(
        &mut self,
        f: impl FnOnce(&mut Core, &mut Client) -> R,
    ) -> Result<R, CommandError> {
        let Self { core, client, command, args, is_own, .. } = self;
        let result = core.with_gate(|core| {
            admit(core, client, command, args, *is_own)?;
            Ok(f(core, client))
        });
        self.noted(result)
    }

    /// Runs `f` as a unit, with the shards of `set` held at first: see [`Core::run_unit`].
    pub(super) fn run_unit<R>(
        &mut self,
        set: &ShardSet,
        mut f: impl FnMut(&mut Core, &mut Client) -> Result<R, Lack>,
    ) -> Result<R, CommandError> {
        let Self { core, client, command, args, is_own, .. } = self;
        let mut wider = client.wider.take();
        // Between its parts others may take keys along.
        let is_undoable = matches!(command.spec.run, Run::Exec);
        let result = core.run_unit(set, &mut wider, is_undoable, |core| {
            match admit(core, client, command, args, *is_own) {
                Ok(()) => f(core, client).map(Ok),
                Err(stopped) => Ok(Err(stopped)),
            }
        });
        self.client.wider = wider;
        self.noted(result)
    }

    fn noted<R>(&mut self, result: Result<Result<R, Stopped>, Busy>) -> Result<R, CommandError> {
        let stopped = match result {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(stopped)) => stopped,
            Err(Busy) => Stopped::Busy,
        };
        self.stopped = Some(stopped);
        Err(CommandError::Replied)
    }
}

impl Locks for OwnLocks<'_> {
    fn hold(&mut self, wanted: Hold<'_>, f: &mut dyn FnMut(&mut Keyspace<'_>)) -> CommandResult {
        let (args, is_own) = (self.args, self.is_own);
        // SCAN and RANDOMKEY meet keys by chance: that these have expired is no step of theirs.
        let is_apart = is_own && self.command.flags.has(Flags::READONLY);
        let mut run = |core: &mut Core, client: &mut Client| {
            let expired = core.server.expired(client, core.now_ms);
            let mut ks = core.keyspace(client.db);
            ks.expired = expired;
            ks.effects.log.is_apart = is_apart;
            ks.author = client.id;
            f(&mut ks);
            ks.effects.log.is_apart = false;
            if ks.effects.log.is_due() {
                log(&mut ks, args, !is_own);
            }
        };
        match wanted {
            Hold::Shards(set) => self.with_shards(set, run),
            Hold::Names => {
                let Self { core, client, command, .. } = self;
                let result = core.with_names(|core| {
                    admit(core, client, command, args, is_own)?;
                    run(core, client);
                    Ok(())
                });
                self.noted(result)
            }
            Hold::Everything => self.with_gate(run),
        }
    }
}

/// Looks again, with the locks held, at what may have changed since a client's command was looked at:
/// whose its slot is, and whether its keys are about to leave. What a transaction or a script calls was looked at with it.
pub(super) fn admit(
    core: &Core,
    client: &Client,
    command: &Command,
    args: &Args<'_>,
    is_own: bool,
) -> Result<(), Stopped> {
    if is_own {
        // First, since nobody can tell yet whether a key that is lent will be there.
        if departure::holds_up(core, command) || core.is_step && claims::goes_first(core, client) {
            return Err(Stopped::Busy);
        }
        redirect::check(core, client, command, args, true).map_err(Stopped::Refused)?;
    }
    Ok(())
}
