//! Extracts the keys of a command and maps them to shards.

use std::borrow::Borrow;

use tsubame_base::shard::ShardSet;
use tsubame_storage::keyspace::{self, Key, KeyHint, KeyId};

use crate::dispatch::call::Call;
use crate::dispatch::executor::Executor;
use crate::server::command::{Command, Group};

impl Executor {
    /// Returns the shard of the first of the current keys.
    #[inline]
    pub fn first_shard(&self) -> Option<usize> {
        self.keys.first().map(|key| self.store().shards.of_slot(key.slot))
    }

    /// Forgets the keys of the last command, so that their buffer can shrink.
    pub fn clear_current_keys(&mut self) {
        self.keys.clear();
    }

    /// Returns the shards of `keys`.
    pub(in crate::dispatch) fn shards_of(
        &self,
        keys: impl IntoIterator<Item = impl Borrow<KeyId>>,
    ) -> ShardSet {
        let (mut set, shards) = (ShardSet::EMPTY, &self.server.engine.store.shards);
        keys.into_iter().for_each(|key| set.insert(shards.of_slot(key.borrow().slot)));
        set
    }
}

/// Makes the command's keys and shard channels the executor's current keys, so that their hashes
/// and slots are computed only once. The list is empty if the arguments are invalid.
pub(in crate::dispatch) fn load_keys(Call { executor, command, args, .. }: &mut Call<'_>) {
    executor.keys.clear();
    if command.spec.keys.is_empty() {
        return;
    }
    for key in command.routing_keys(args).unwrap_or_default() {
        executor.keys.push(KeyHint::new(&Key::new(args.at(key.index))));
    }
}

/// Returns `bytes` as a key, reusing the hash of the current key at `index` if that is the same
/// key.
pub(in crate::dispatch) fn cached_key<'a>(
    executor: &Executor,
    index: usize,
    bytes: &'a [u8],
) -> Key<'a> {
    executor.keys.get(index).and_then(|hint| hint.resolve(bytes)).unwrap_or_else(|| Key::new(bytes))
}

/// Prefetches the data of a multi-key command in stages: buckets, then entries, then values. The
/// shards must be latched.
pub(in crate::dispatch) fn prefetch_keys(executor: &Executor, command: &Command, db: u16) {
    if executor.keys.len() < 2 {
        return;
    }
    let lookups = executor.keys.iter().map(|key| (executor.shard(key.slot).db(db), key.id()));
    keyspace::prefetch_keys(lookups, (command.spec.group != Group::Generic).into());
}
