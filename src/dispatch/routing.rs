//! Extracts the keys of a command and maps them to shards.

use crate::server::command::{Command, Group};
use tsubame_base::protocol::Args;
use tsubame_base::shard::{ShardSet, Shards};
use tsubame_storage::keyspace::{Key, KeyHint, KeyId, ShardData};

use super::executor::Executor;

/// Returns the shards of `keys`.
pub(super) fn shards_of(shards: &Shards<ShardData>, keys: &[KeyId]) -> ShardSet {
    let mut set = ShardSet::EMPTY;
    keys.iter().for_each(|key| set.insert(shards.of_slot(key.slot)));
    set
}

/// Makes the command's keys and shard channels the executor's current keys, so that their hashes
/// and slots are computed only once. The list is empty if the arguments are invalid.
pub(super) fn load_keys(executor: &mut Executor, command: &Command, args: &Args<'_>) {
    executor.keys.clear();
    if command.spec.keys.is_empty() {
        return;
    }
    for key in command.routing_keys(args).unwrap_or_default() {
        executor.keys.push(KeyHint::new(&Key::new(args.at(key.index))));
    }
}

/// Appends the keys of a queued command to the current keys.
pub(super) fn append_queued_keys(executor: &mut Executor, command: &Command, args: &Args<'_>) {
    for key in command.keys(args).unwrap_or_default() {
        executor.keys.push(KeyHint::new(&Key::new(args.at(key.index))));
    }
}

/// Returns `bytes` as a key, reusing the hash of the current key at `index` if that is the same
/// key.
pub(super) fn cached_key<'a>(executor: &Executor, index: usize, bytes: &'a [u8]) -> Key<'a> {
    executor.keys.get(index).and_then(|hint| hint.resolve(bytes)).unwrap_or_else(|| Key::new(bytes))
}

/// Returns the shards of the current keys and of the other keys in the lock set.
pub(super) fn shards_of_lock_set(executor: &Executor) -> ShardSet {
    let mut set = ShardSet::EMPTY;
    executor
        .all_keys()
        .for_each(|key| set.insert(executor.server.engine.store.shards.of_slot(key.slot)));
    set
}

/// Prefetches the data of a multi-key command in stages: buckets, then entries, then values. The
/// shards must be latched.
pub(super) fn prefetch_keys(executor: &Executor, command: &Command, db: u16) {
    if executor.keys.len() < 2 {
        return;
    }
    let shards = &executor.server.engine.store.shards;
    let lookups = || {
        executor
            .keys
            .iter()
            .map(|key| (shards.data(&executor.held, shards.of_slot(key.slot)).db(db), key))
    };
    lookups().for_each(|(db, key)| db.prefetch_bucket(key.slot, key.hash));
    lookups().for_each(|(db, key)| db.prefetch_entry(key.slot, key.hash));
    if command.spec.group != Group::Generic {
        lookups().for_each(|(db, key)| {
            db.prefetch_value(key.slot, key.hash, 0, None);
        });
    }
}
