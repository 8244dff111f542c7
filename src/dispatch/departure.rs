//! Keys that MIGRATE sends away: who has to wait for them, and how they go.
//!
//! No loop waits for the other server. The keys are marked ([`crate::keyspace::Leaving`]), a service thread sends them,
//! and when that has ended it hands back a [`Work`] that deletes what has arrived and takes the marks away.

use super::blocking;
use super::core::Core;
use super::routing;
use super::work::Work;
use crate::commands::{Command, CommandResult, Ending, Flags, Group, Run};
use crate::keyspace::{Key, KeyHint};
use crate::protocol::Args;
use crate::shard::Release;

/// Whether a command whose keys are noted has to wait for keys that are leaving. Asked with its locks held.
///
/// A script or transaction may reach any key. Behind the gate nothing can stop it on its way, so it waits for all
/// departures; else it is stopped where it meets a key that is leaving.
#[inline]
pub(super) fn holds_up(core: &Core, command: &Command) -> bool {
    let leaving = &core.server.store.leaving;
    if leaving.is_any() {
        return holds_up_now(core, command);
    }
    if command.spec.sends_keys {
        return leaving.line.goes_first(core.now_ms);
    }
    if reaches_any(core, command) && leaving.line.note_closed() {
        core.server.tell(Release::ALL);
    }
    if lists_names(command) {
        leaving.line_for_names.note_closed();
    }
    false
}

#[cold]
fn holds_up_now(core: &Core, command: &Command) -> bool {
    let leaving = &core.server.store.leaving;
    if reaches_any(core, command) {
        leaving.line.note_refusal(core.now_ms);
        return true;
    }
    if lists_names(command) {
        let shards = &core.server.store.shards;
        if leaving.is_any_unsettled(|slot| core.held.contains(shards.of_slot(slot))) {
            leaving.line_for_names.note_refusal(core.now_ms);
            return true;
        }
        leaving.line_for_names.note_closed();
    }
    command.spec.sends_keys && leaving.line.goes_first(core.now_ms)
        || core.keys.iter().any(|key| leaving.has(key.hash))
        || leaving.is_lent()
            && !command.flags.has(Flags::READONLY)
            && blocking::is_anybody_held_up(core)
}

/// Whether a command tells which keys there are, or how many.
#[inline]
fn lists_names(command: &Command) -> bool {
    match command.spec.run {
        Run::Gated(_) => command.flags.has(Flags::READONLY),
        Run::Flow(_) => command.flags.has(Flags::READONLY) || command.spec.group == Group::Cluster,
        _ => false,
    }
}

/// Whether a command may change keys that nobody knows of yet.
#[inline]
fn reaches_any(core: &Core, command: &Command) -> bool {
    match command.spec.run {
        Run::Script { .. } | Run::Exec => core.is_alone(),
        Run::Gated(_) => command.is_write(),
        _ => false,
    }
}

/// As [`holds_up`] for a command that a script calls or that is run for a waiting client: only its own keys matter.
#[inline]
pub(super) fn holds_up_part(core: &Core, command: &Command, args: &Args<'_>) -> bool {
    let leaving = &core.server.store.leaving;
    leaving.is_any() && {
        let keys = command.keys(args).unwrap_or_default();
        keys.iter().any(|key| leaving.has(Key::new(args.at(key.index)).hash))
    }
}

/// Keys that were sent to another server.
#[derive(Debug)]
pub struct Departure {
    pub db: u16,
    /// All that are marked.
    pub keys: Vec<Box<[u8]>>,
    /// Those of them that the other server has now, and that are to go here.
    pub arrived: Vec<Box<[u8]>>,
    /// What the client is told.
    pub result: CommandResult,
}

/// Deletes the keys that have arrived, lets those go on who have waited for any, and answers the client.
pub fn end_departure(departure: Departure, ending: Ending) -> Work {
    let mut ending = Some(ending);
    Work::new(move |core| {
        let server = core.server.clone();
        let Departure { db, keys, arrived, result } = &departure;
        core.keys.clear();
        core.keys.extend(keys.iter().map(|key| KeyHint::of(&Key::new(key))));
        let set = routing::shards_of_keys(core);
        let ended = core.with_shards(&set, |core| {
            server.store.leaving.clear(core.keys.iter().map(|key| key.hash));
            // Who has become a replica meanwhile is told by its primary what goes.
            if server.replication.is_replica() {
                return;
            }
            let mut ks = core.keyspace(*db);
            let gone: Vec<&[u8]> =
                arrived.iter().map(|key| &**key).filter(|key| ks.delete(&Key::new(key))).collect();
            if !gone.is_empty() {
                ks.travels_as(|words| words.word("DEL").words(gone.iter().copied()));
            }
        });
        core.keys.clear();
        ended?;
        server.tell(Release::ALL);
        if let Some(ending) = ending.take() {
            ending.tell(&server, result.clone());
        }
        Ok(())
    })
}
