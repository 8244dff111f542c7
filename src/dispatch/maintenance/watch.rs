//! Removes the `WATCH` registrations that a client has left behind.

use tsubame_storage::keyspace::{Key, WatchFlag};

use crate::dispatch::executor::Executor;
use crate::server::WatchedKey;

/// Removes a client's watches from their shards. Returns `false` if a shard is busy; the caller
/// must call again for the remaining keys.
pub fn unregister_watches(
    executor: &mut Executor,
    keys: &mut Vec<WatchedKey>,
    flag: &WatchFlag,
) -> bool {
    while let Some(watched) = keys.last() {
        let slot = Key::new(&watched.key).slot;
        if !executor.try_update_shard_metadata(slot, |data| {
            data.watchers.remove(watched.db, &watched.key, flag)
        }) {
            return false;
        }
        keys.pop();
    }
    true
}
