//! The fast path, for single-key commands of clients in no special state.

use std::sync::Arc;

use tsubame_acl::Account;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, KeyHint};

use super::call::{Origin, execute, finish_call};
use super::executor::Executor;
use super::{hot_keys, slot_stats};
use crate::server::command::{Command, CommandError, CommandTable, Run};
use crate::server::{Client, Server};
use crate::session::ClientFlags;

/// A command that can run in a *window*: a group of fast-path commands whose shards are latched
/// together (see `net/round/window.rs`).
#[derive(Debug, Clone, Copy)]
pub struct FastCommand {
    pub command: &'static Command,
    pub shard: usize,
    pub db: u16,
    pub key: KeyHint,
}

/// Whether a command qualifies for the fast path.
#[derive(Debug, Clone, Copy)]
pub enum FastPath {
    Yes(FastCommand),
    /// The command must go through `process`.
    No,
}

/// Why a fast-path command must go through `process` after all.
#[derive(Debug, Clone, Copy)]
pub enum Deferral {
    Expensive,
    /// Its value has to be read from tiered storage.
    Cold,
}

/// Looks up a command and checks whether it qualifies for the fast path. Never rejects a command:
/// `process` handles all errors and unclear cases.
#[inline]
pub fn check_fast_path(server: &Server, client: &Client, args: &Args<'_>) -> FastPath {
    if args.is_empty() {
        return FastPath::No;
    }
    let Some(command) = CommandTable::get().resolve(args) else { return FastPath::No };
    let Some(index) = command.single_key(args.len()) else { return FastPath::No };
    if !command.spec.arity.accepts(args.len()) {
        return FastPath::No;
    }
    let db = client.db;
    let name = args.at(index);
    if !client.is_unrestricted() && !is_permitted_on_key(client, command, name) {
        return FastPath::No;
    }
    let key = Key::new(name);
    let shard = server.engine.store.shards.of_slot(key.slot);
    FastPath::Yes(FastCommand { command, shard, db, key: KeyHint::new(&key) })
}

/// Returns `true` if a restricted user may certainly run the command on `key`. Commands that name
/// databases, such as `MOVE`, need the full check.
#[inline(never)]
fn is_permitted_on_key(client: &Client, command: &Command, key: &[u8]) -> bool {
    let is_permitted = |account: &Arc<Account>| account.allows_key_fast(command.id, client.db, key);
    command.spec.find_databases.is_none() && client.user.as_ref().is_some_and(is_permitted)
}

impl Client {
    /// Returns `true` if the client is in no state, such as `MULTI`, that rules out the fast path.
    #[inline]
    pub fn can_use_fast_path(&self) -> bool {
        !self.flags.intersects(ClientFlags::SLOW_PATH)
    }
}

/// Runs a fast-path command whose shard is latched. `start` is the current tick. Returns the tick
/// at which the command ended, or why it has done nothing.
#[inline]
pub fn run_fast(
    executor: &mut Executor,
    client: &mut Client,
    FastCommand { command, key, .. }: FastCommand,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    start: u64,
) -> Result<u64, Deferral> {
    let Run::OnShard(handler) = command.spec.run else {
        unreachable!("only OnShard commands take the fast path")
    };
    let reply_start = out.len();
    let (result, _) = execute(executor, client, command, handler, args, out, Origin::Window(key));
    match result {
        Err(CommandError::Offload) => return Err(Deferral::Expensive),
        Err(CommandError::Cold) => return Err(Deferral::Cold),
        _ => {}
    }
    finish_call(executor, client, command, args, out, result, (start, reply_start));
    if executor.has_slot_stats() {
        slot_stats::record_command(
            executor,
            key.slot,
            args,
            0,
            executor.reply_bytes(out, reply_start),
        );
    }
    if executor.hot_keys.is_active() && executor.hot_keys.should_sample() {
        hot_keys::sample(executor, (command, args), Some(key), out, reply_start);
    }
    Ok(start.wrapping_add(executor.time.last_ticks))
}
