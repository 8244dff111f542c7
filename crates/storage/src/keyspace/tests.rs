//! A keyspace for the tests of background scans.

use std::sync::Arc;

use tsubame_config::Config;
use tsubame_types::hash::Ttl;
use tsubame_types::list::{End, List, NodeLimit};

use super::{Change, Effects, Key, KeyEvent, Keyspace, Store};
use crate::stats::WorkerStats;

pub(super) const SMALL_KEYS: u64 = 50;

/// Calls `test` with a shard that has [`SMALL_KEYS`] strings and two lists of 2,000 nodes.
pub(super) fn with_crowded_shard(test: impl FnOnce(&mut Keyspace<'_>, usize)) {
    let (store, stats) =
        (Store::new(Arc::new(Config::default()), 1, 1, false), WorkerStats::new(0));
    let (mut held, mut effects) = (store.shards.held_without_barrier(), Effects::default());
    let ks = &mut Keyspace::new(&store, &mut held, &mut effects, &stats, 0, 1000);
    for n in 0..SMALL_KEYS {
        ks.set_string(&Key::new(format!("{{tag}}{n}").as_bytes()), b"value", Ttl::Clear);
    }
    for key in [Key::new(b"{tag}first"), Key::new(b"{tag}second")] {
        let list = ks.write_or_create::<List>(&key).expect("the key is new");
        list.push(End::Tail, [&[b'x'; 100][..]; 8000], NodeLimit::new(4));
        ks.record(&key, Change::elements(KeyEvent::Rpush, 8000, false));
    }
    test(ks, store.shards.of_slot(Key::new(b"{tag}").slot));
}
