//! Reports the per-key cost of commands to `HOTKEYS`. A script counts as a whole, for its declared
//! keys. The commands of an `EXEC` count individually.

use crate::server::command::Command;
use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, KeyHint};
use tsubame_storage::stats::KeyCost;

use super::executor::Executor;

/// Samples the command that has just run. Its reply starts at `reply_start` in `out`. `window_key`
/// is the key of a fast-path command.
#[cold]
pub(super) fn sample(
    executor: &mut Executor,
    (command, args): (&Command, &Args<'_>),
    window_key: Option<KeyHint>,
    out: &[u8],
    reply_start: usize,
) {
    let window_key = window_key.zip(command.single_key(args.len()));
    let keys: SmallVec<[Key<'_>; 4]> = match window_key {
        Some((key, index)) => key.resolve(args.at(index)).into_iter().collect(),
        None => {
            let keys = command.keys(args).unwrap_or_default();
            keys.iter().map(|key| Key::new(args.at(key.index))).collect()
        }
    };
    let bytes = args.wire_bytes() + executor.reply_bytes(out, reply_start) as u64;
    let cost = KeyCost { ticks: executor.time.last_ticks, bytes };
    let found = executor.server.hot_keys.keys();
    executor.hot_keys.record(found, executor.worker_id, executor.now_ms, cost, &keys);
}
