//! Extracts the keys of a command and maps them to shards.

use tsubame_base::protocol::Args;
use tsubame_base::shard::{ShardSet, Shards};
use tsubame_storage::keyspace::{Key, KeyHint, ShardData, key_slot};

use super::executor::Executor;
use crate::commands::{Command, Group, Run};

/// Returns the shards of a command's keys. The set is empty if the arguments are invalid.
pub(super) fn shards_of(
    shards: &Shards<ShardData>,
    command: &Command,
    args: &Args<'_>,
) -> ShardSet {
    let mut set = ShardSet::EMPTY;
    for key in command.keys(args).unwrap_or_default() {
        set.insert(shards.of_slot(key_slot(args.at(key.index))));
    }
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

/// Returns the shards of the current keys.
pub(super) fn shards_of_current_keys(executor: &Executor) -> ShardSet {
    let mut set = ShardSet::EMPTY;
    for key in &executor.keys {
        set.insert(executor.server.store.shards.of_slot(key.slot));
    }
    set
}

/// Prefetches the data of a multi-key command in stages: buckets, then entries, then values. The
/// shards must be latched.
pub(super) fn prefetch_keys(executor: &Executor, command: &Command, db: u16) {
    if executor.keys.len() < 2 {
        return;
    }
    let shards = &executor.server.store.shards;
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

/// Returns `true` if the command may access keys that it does not declare, as `SORT` does with a
/// pattern that contains `*`.
#[inline]
pub(super) fn may_access_undeclared_keys(command: &Command, args: &Args<'_>) -> bool {
    matches!(command.spec.run, Run::Extending(_))
        && args.from(2).iter().any(|arg| arg.contains(&b'*'))
}
