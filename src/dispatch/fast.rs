//! The fast path, for single-key commands of clients in no special state.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, KeyHint};
use tsubame_types::table::hash_bytes;

use super::admission::fast_pass::FastPass;
use super::call::{Call, Origin};
use super::executor::Executor;
use super::reporting::{hot_keys, slot_stats};
use crate::server::command::{Command, CommandError, Run, Stop};
use crate::server::{Client, RetryState, Server};

/// A command that can run in a *window*: a group of fast-path commands whose shards are latched
/// together (see `net/round/window.rs`).
#[derive(Debug, Clone, Copy)]
pub struct FastCommand {
    pub command: &'static Command,
    pub shard: usize,
    pub db: u16,
    pub key: KeyHint,
}

/// Returns `None` unless the request qualifies for the fast path. Never rejects a command:
/// `process` handles all errors and unclear cases. `slot` is that of the command's single key.
#[inline]
pub fn check_fast_path(
    pass: FastPass,
    server: &Server,
    client: &Client,
    command: &'static Command,
    args: &Args<'_>,
    slot: u16,
) -> Option<FastCommand> {
    if !pass.admits(client, command.flags) {
        return None;
    }
    let name = args.at(command.single_key(args.len())?);
    if !command.spec.arity.accepts(args.len())
        || !client.is_unrestricted() && !is_permitted_on_key(server, client, command, name)
    {
        return None;
    }
    let key = Key { bytes: name, hash: hash_bytes(name), slot };
    debug_assert_eq!(slot, Key::new(name).slot);
    let shard = server.engine.store.shards.of_slot(key.slot);
    Some(FastCommand { command, shard, db: client.db, key: KeyHint::new(&key) })
}

/// Returns `true` if a restricted user may certainly run the command on `key`. Commands that name
/// databases, such as `MOVE`, need the full check, and so does the stream of a change feed.
#[inline(never)]
fn is_permitted_on_key(server: &Server, client: &Client, command: &Command, key: &[u8]) -> bool {
    command.spec.find_databases.is_none()
        && !server.is_feed_stream(client.db, key)
        && client.user.as_ref().is_some_and(|it| it.allows_key_fast(command.id, client.db, key))
}

/// Runs a fast-path command whose shard is latched. `start` is the current tick. Returns the tick
/// at which the command ended, or `None` if it has done nothing and must go through `process`.
#[inline]
pub fn run_fast(
    executor: &mut Executor,
    client: &mut Client,
    FastCommand { command, key, .. }: FastCommand,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    start: u64,
) -> Option<u64> {
    let Run::OnShard(handler) = command.spec.run else {
        unreachable!("only OnShard commands take the fast path")
    };
    let (reply_start, log_meter) = (out.len(), executor.effects.log.meter());
    let mut call = Call::new(executor, client, command, args, out, Origin::Window(key));
    let (result, _) = call.execute(handler);
    if let Err(CommandError::Stop(stop)) = result {
        let is_expensive = stop == Stop::Offload;
        // Every move to a fiber for an offload counts, although this one needs no further round.
        executor.stats.parked.add(is_expensive.into());
        let locks = Default::default();
        client.set_retry_state(RetryState {
            locks,
            is_expensive,
            needs_fiber: is_expensive,
            latch_waits: 0,
        });
        return None;
    }
    let ticks = call.record(result, start, reply_start);
    hot_keys::sample_if_due(&mut call, reply_start);
    if executor.has_slot_stats() {
        let reply_bytes = executor.reply_bytes(out, reply_start);
        slot_stats::record_command(executor, key.slot, args, 0, reply_bytes, log_meter);
    }
    Some(start.wrapping_add(ticks))
}

/// Runs a `PUBLISH` that a [`FastPass`] has admitted. `start` is the current tick. Returns the tick
/// at which it ended. The caller must commit.
#[inline]
pub fn run_publish(
    executor: &mut Executor,
    client: &mut Client,
    command: &'static Command,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    start: u64,
) -> u64 {
    let Run::Local(handler) = command.spec.run else { unreachable!("PUBLISH needs no locks") };
    let reply_start = out.len();
    let mut call = Call::new(executor, client, command, args, out, Origin::Client);
    let (result, _) = call.execute(handler);
    start.wrapping_add(call.record(result, start, reply_start))
}
