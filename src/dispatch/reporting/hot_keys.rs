//! Reports the per-key cost of commands to `HOTKEYS`. A script counts as a whole, for its declared
//! keys. The commands of an `EXEC` count individually.

use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::Key;
use tsubame_storage::stats::KeyCost;

use crate::dispatch::call::Call;
use crate::dispatch::executor::Executor;
use crate::server::command::Command;

/// Samples the command that has just run, if it is its turn. Its reply starts at `reply_start`.
#[inline(always)]
pub(in crate::dispatch) fn sample_if_due(call: &mut Call<'_>, reply_start: usize) {
    if call.executor.hot_keys.is_active() && call.executor.hot_keys.should_sample() {
        let reply_bytes = call.executor.reply_bytes(call.out, reply_start);
        sample(call.executor, call.command, call.args, reply_bytes as u64);
    }
}

#[cold]
fn sample(executor: &mut Executor, command: &Command, args: &Args<'_>, reply_bytes: u64) {
    let keys: SmallVec<[Key<'_>; 4]> = command.key_names(*args).collect();
    let cost = KeyCost { ticks: executor.time.last_ticks, bytes: args.wire_bytes() + reply_bytes };
    let found = executor.server.hot_keys.keys();
    executor.hot_keys.record(found, executor.worker_id, executor.now_ms, cost, &keys);
}
