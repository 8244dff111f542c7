//! The fast path: a command on one key, from a client in no special state.

use std::sync::Arc;

use super::call::{Origin, execute, finish};
use super::core::Core;
use super::{hot_keys, slot_usage};
use crate::acl::Account;
use crate::commands::{Command, CommandError, CommandTable, Run};
use crate::keyspace::{Key, KeyHint};
use crate::protocol::Args;
use crate::server::Server;
use crate::session::{Client, ClientFlags};

/// A command that may run in a window.
#[derive(Debug, Clone, Copy)]
pub struct FastCommand {
    pub command: &'static Command,
    pub shard: usize,
    pub db: u16,
    pub key: KeyHint,
}

/// What the fast path makes of a command.
#[derive(Debug, Clone, Copy)]
pub enum Fast {
    Yes(FastCommand),
    /// `process` will know.
    No,
}

/// Looks a command of a client up. Nothing is refused here: what is not plainly in order takes the other way.
#[inline]
pub fn fast(server: &Server, client: &Client, args: &Args<'_>) -> Fast {
    if args.is_empty() {
        return Fast::No;
    }
    let Some(command) = CommandTable::get().find_called(args) else { return Fast::No };
    let Some(index) = command.single_key(args.len()) else { return Fast::No };
    if !command.spec.arity.accepts(args.len()) {
        return Fast::No;
    }
    let db = client.db;
    let name = args.at(index);
    if !client.is_free() && !may_on(client, command, name) {
        return Fast::No;
    }
    let key = Key::new(name);
    let shard = server.store.shards.of_slot(key.slot);
    Fast::Yes(FastCommand { command, shard, db, key: KeyHint::of(&key) })
}

/// Whether a client with fewer rights than all plainly has those that it takes. A command that names databases,
/// such as MOVE, may take more.
#[inline(never)]
fn may_on(client: &Client, command: &Command, key: &[u8]) -> bool {
    let may = |account: &Arc<Account>| account.may_on(command.id, client.db, key);
    command.spec.find_databases.is_none() && client.user.as_ref().is_some_and(may)
}

/// Whether the client's commands may take the fast path now.
impl Client {
    #[inline]
    pub fn is_plain(&self) -> bool {
        !self.flags.has(ClientFlags::SLOW_PATH)
    }
}

/// Runs a command whose shard is held and that begins at the tick `start`; answers at which it ended. `None`: it is
/// heavy, and nothing was done.
#[inline]
pub fn run_fast(
    core: &mut Core,
    client: &mut Client,
    FastCommand { command, key, .. }: FastCommand,
    args: &Args<'_>,
    out: &mut Vec<u8>,
    start: u64,
) -> Option<u64> {
    let Run::OnShard(run) = command.spec.run else { unreachable!("only these are fast") };
    let before = out.len();
    let (result, _) = execute(core, client, command, run, args, out, Origin::Window(key));
    if let Err(CommandError::Heavy) = result {
        return None;
    }
    finish(core, client, command, args, out, result, (start, before));
    if core.counts_slots() {
        slot_usage::count(core, key.slot, args, 0, core.reply_bytes(out, before));
    }
    if core.hot_keys.is_on() && core.hot_keys.is_due() {
        hot_keys::look_at(core, (command, args), Some(key), out, before);
    }
    Some(start.wrapping_add(core.last_ticks))
}
