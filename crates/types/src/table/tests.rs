use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use proptest::collection::vec;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_base::sys::defrag::Defrag;

use super::*;

thread_local! {
    /// Counts calls to `Item::hash`. The table hashes an entry whenever it moves it.
    static HASH_CALLS: Cell<usize> = const { Cell::new(0) };
}

/// A boxed entry whose hash the test can choose.
struct Item(Box<ItemData>);

struct ItemData {
    key: Vec<u8>,
    hash: u64,
    value: u64,
    expires_at_ms: Option<u64>,
    live_count: Option<Rc<Cell<isize>>>,
}

// SAFETY: the box round-trips through its address, and the key is on the heap.
unsafe impl Pointer for Item {
    fn into_raw(self) -> NonNull<u8> {
        let this = ManuallyDrop::new(self);
        NonNull::from(&*this.0).cast()
    }

    unsafe fn from_raw(raw: NonNull<u8>) -> Self {
        raw.as_ptr().expose_provenance();
        // SAFETY: `into_raw` took the pointer from a box.
        Self(unsafe { Box::from_raw(raw.cast::<ItemData>().as_ptr()) })
    }

    fn key(&self) -> &[u8] {
        &self.0.key
    }

    fn hash(&self) -> u64 {
        HASH_CALLS.set(HASH_CALLS.get() + 1);
        self.0.hash
    }

    fn expires_at_ms(&self) -> Option<u64> {
        self.0.expires_at_ms
    }
}

impl Drop for ItemData {
    fn drop(&mut self) {
        if let Some(live_count) = &self.live_count {
            live_count.set(live_count.get() - 1);
        }
    }
}

fn item_with_hash(key: &[u8], hash: u64, value: u64) -> Item {
    Item(Box::new(ItemData {
        key: key.to_vec(),
        hash,
        value,
        expires_at_ms: None,
        live_count: None,
    }))
}

fn item(key: &[u8], value: u64) -> Item {
    item_with_hash(key, hash_bytes(key), value)
}

fn key_for(n: u64) -> [u8; 8] {
    n.to_le_bytes()
}

fn insert(table: &mut Table<Item>, n: u64) {
    let key = key_for(n);
    table.insert_unique(hash_bytes(&key), item(&key, n));
}

fn remove(table: &mut Table<Item>, n: u64) -> Option<u64> {
    table.remove(hash_bytes(&key_for(n)), &key_for(n)).map(|entry| entry.0.value)
}

fn find(table: &Table<Item>, n: u64) -> Option<u64> {
    table.find(hash_bytes(&key_for(n)), &key_for(n)).map(|entry| entry.0.value)
}

/// Checks the invariants in the module documentation, and the counters.
fn check_invariants(table: &Table<Item>) {
    let (mut entries, mut deepest, mut nested) = (0, 0, 0);
    for (_, location) in table.segments() {
        let segment = location.segment;
        let mut in_segment = 0;
        for index in 0..segment.shape().buckets() {
            // SAFETY: the index is in bounds of a live segment.
            let bucket = unsafe { segment.bucket(index) };
            for slot in bucket.occupied() {
                // SAFETY: the pointer comes from an occupied slot of the borrowed table.
                let entry: Ref<'_, Item> = unsafe { Ref::new(bucket.pointer(slot)) };
                let home = segment.home_of(entry.hash());
                assert_eq!(table.segment(entry.hash()), Some(segment));
                assert!(bucket.matches(tag_of(entry.hash())).contains(slot));
                if index >= segment.homes() {
                    let bit = (index - segment.homes()).min(7);
                    // SAFETY: this is a home bucket of a live segment.
                    assert!(unsafe { segment.bucket(home) }.overflow >> bit & 1 == 1);
                } else {
                    assert_eq!(home, index);
                }
                let info = table.segment_info(location);
                assert!(entry.expires_at_ms().is_none_or(|at| at >= info.min_expiry_ms()));
                assert!(entry.expires_at_ms().is_none_or(|at| at >= table.min_expiry_ms));
                in_segment += 1;
            }
        }
        let info = table.segment_info(location).count();
        assert!(info == in_segment || info == 0xffff, "{info} of {in_segment}");
        entries += in_segment;
        assert!(
            location.parent.is_none_or(|(directory, _)| segment.local_depth() > directory.base())
        );
    }
    let mut directories = Vec::from_iter(Directory::from_word(table.root));
    while let Some(directory) = directories.pop() {
        nested += u32::from(directory.base() > 0);
        if directory.base() == 0 {
            deepest = directory.words().filter(|&word| depth_of(word) == directory.depth()).count();
        }
        directories.extend(directory.words().filter_map(Directory::from_word));
    }
    assert_eq!(entries, table.len());
    assert_eq!((deepest as u32, nested), (table.deepest_count, table.nested_count));
    assert_eq!(entries == 0, table.root == 0);
}

#[test]
fn table_is_small_and_allocates_one_bucket_first() {
    assert!(size_of::<Table<Item>>() <= 32);
    let mut table = Table::new();
    assert_eq!(table.allocated_bytes(), 0);
    insert(&mut table, 1);
    assert_eq!(table.allocated_bytes(), 64);
    assert_eq!(remove(&mut table, 1), Some(1));
    assert_eq!(table.allocated_bytes(), 0);
}

#[test]
fn grows_to_100k_entries_and_shrinks_back() {
    let mut table = Table::new();
    for n in 0..100_000 {
        insert(&mut table, n);
        if n.is_power_of_two() || n % 9973 == 0 {
            check_invariants(&table);
        }
    }
    assert!((0..100_000).all(|n| find(&table, n) == Some(n)));
    assert_eq!(find(&table, 100_000), None);
    assert_eq!(table.iter().count(), 100_000);
    let mut entries = table.iter();
    table.for_each(|entry| assert_eq!(entry.key(), entries.next().unwrap().key()));
    assert!(entries.next().is_none());
    for n in 0..100_000 {
        assert_eq!(remove(&mut table, n), Some(n));
        if n.is_power_of_two() || n % 9973 == 0 || n > 99_990 {
            check_invariants(&table);
        }
    }
    assert!(table.is_empty());
    assert_eq!(table.allocated_bytes(), 0);
}

#[test]
fn million_entries_have_low_memory_overhead() {
    let mut table = Table::new();
    let (mut sum, mut worst, mut points) = (0.0, 0.0f64, 0);
    for n in 0..1_000_000u64 {
        insert(&mut table, n);
        if n >= 100_000 && n % 50_000 == 0 {
            let bytes = table.allocated_bytes() as f64 / n as f64;
            (sum, worst, points) = (sum + bytes, worst.max(bytes), points + 1);
        }
    }
    let mean = sum / f64::from(points);
    assert!(mean < 10.5, "{mean} bytes per entry on average");
    assert!(worst < 12.0, "{worst} bytes per entry at worst");
    for n in 0..999_000 {
        remove(&mut table, n);
    }
    assert_eq!(table.len(), 1000);
    let bytes = table.allocated_bytes();
    assert!(bytes < 64 * 1000, "{bytes} bytes for 1000 entries left of a million");
}

#[test]
fn reserve_avoids_moving_entries() {
    for (expected, inserted) in
        [(1, 1), (50, 50), (700, 700), (40_000, 40_000), (5000, 9000), (9000, 50)]
    {
        let mut table = Table::new();
        table.reserve(expected);
        table.reserve(1_000_000);
        let reserved = table.allocated_bytes();
        assert!(reserved <= 64 + expected * 14, "{reserved} bytes for {expected} entries");
        let mut hashes = Vec::from_iter((0..inserted as u64).map(|n| (hash_bytes(&key_for(n)), n)));
        hashes.sort_unstable();
        let before = HASH_CALLS.get();
        hashes.iter().for_each(|&(_, n)| insert(&mut table, n));
        // A debug assertion hashes each entry once on insertion.
        let moved = HASH_CALLS.get() - before - if cfg!(debug_assertions) { inserted } else { 0 };
        assert!(inserted > expected || moved <= inserted / 10, "{moved} of {inserted} moved");
        check_invariants(&table);
        assert!((0..inserted as u64).all(|n| find(&table, n) == Some(n)));
        (0..inserted as u64).for_each(|n| assert_eq!(remove(&mut table, n), Some(n)));
        assert_eq!(table.allocated_bytes(), 0);
    }
    let mut table = Table::<Item>::new();
    table.reserve(10_000);
    assert!(table.iter().next().is_none() && !table.contains(hash_bytes(&key_for(1)), &key_for(1)));
    table.clear();
    assert_eq!(table.allocated_bytes(), 0);
}

#[test]
fn equal_hashes_overflow_into_spares() {
    let mut table = Table::new();
    for n in 0..3000 {
        insert(&mut table, n);
    }
    for n in 0..5000u64 {
        table.insert_unique(42, item_with_hash(&key_for(n + 1_000_000), 42, n));
    }
    check_invariants(&table);
    for n in 0..5000u64 {
        assert_eq!(table.find(42, &key_for(n + 1_000_000)).map(|e| e.0.value), Some(n));
    }
    assert!(table.allocated_bytes() < 8000 * 40, "{} bytes", table.allocated_bytes());
    // One scan step visits all entries with the same hash.
    let mut seen = 0;
    table.scan(42 >> 16, |entry| seen += usize::from(entry.hash() == 42));
    assert_eq!(seen, 5000);
    for n in 0..5000u64 {
        assert!(table.remove(42, &key_for(n + 1_000_000)).is_some());
    }
    check_invariants(&table);
    assert!((0..3000).all(|n| find(&table, n) == Some(n)));
}

#[test]
fn page_cursors_fit_in_32_bits_and_visit_each_entry_once() {
    // The narrower the range of hashes, the deeper the segments, as in a very large table.
    for shared_bits in [0, 12, 20, 28, 40] {
        let mut table = Table::new();
        for n in 0..5000u64 {
            let hash = hash_bytes(&key_for(n)) >> shared_bits;
            table.insert_unique(hash, item_with_hash(&key_for(n), hash, n));
        }
        let (mut seen, mut cursor) = (Vec::new(), 0);
        loop {
            let next = table.scan_page(cursor, |entry| seen.push(entry.0.value));
            if next == 0 {
                break;
            }
            assert!(cursor < next && next < 1 << PAGE_CURSOR_BITS, "{cursor}, then {next}");
            cursor = next;
        }
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..5000), "{shared_bits} shared bits");
    }
}

#[test]
fn common_hash_prefix_keeps_the_directory_small() {
    let mut table = Table::new();
    for n in 0..5000u64 {
        table.insert_unique(n, item_with_hash(&key_for(n), n, n));
    }
    check_invariants(&table);
    assert!(table.allocated_bytes() < 5000 * 40, "{} bytes", table.allocated_bytes());
    assert!((0..5000).all(|n| table.contains(n, &key_for(n))));
}

#[test]
fn guard_writes_back_the_new_address() {
    let mut table = Table::new();
    (0..1000).for_each(|n| insert(&mut table, n));
    let hash = hash_bytes(&key_for(7));
    let mut guard = table.find_mut(hash, &key_for(7)).unwrap();
    let moved = item(&key_for(7), 700);
    let old = std::mem::replace(&mut *guard, moved);
    assert_eq!(old.0.value, 7);
    drop(guard);
    assert_eq!(find(&table, 7), Some(700));
    assert_eq!(table.find_mut(hash, &key_for(7)).unwrap().remove().0.value, 700);
    assert_eq!(find(&table, 7), None);
    assert_eq!(table.len(), 999);
    table.for_each_mut(|entry| *entry = item(&entry.0.key, entry.0.value + 1));
    assert!((0..1000).filter(|n| *n != 7).all(|n| find(&table, n) == Some(n + 1)));
    assert_eq!(table.replace(hash_bytes(&key_for(8)), item(&key_for(8), 0)).unwrap().0.value, 9);
    check_invariants(&table);
}

#[test]
fn every_entry_is_dropped_once() {
    let live_count = Rc::new(Cell::new(0));
    let counted = |n: u64| {
        live_count.set(live_count.get() + 1);
        let mut item = item(&key_for(n), n);
        item.0.live_count = Some(live_count.clone());
        item
    };
    let mut table = Table::new();
    for n in 0..5000 {
        table.insert_unique(hash_bytes(&key_for(n)), counted(n));
    }
    for n in 0..1000 {
        remove(&mut table, n);
        table.replace(hash_bytes(&key_for(n + 1000)), counted(n + 1000));
    }
    assert_eq!(live_count.get(), 4000);
    table.retain(|entry| entry.0.value % 2 == 0);
    assert_eq!(live_count.get(), 2000);
    check_invariants(&table);
    table.clear();
    assert_eq!(live_count.get(), 0);
    table.insert_unique(hash_bytes(&key_for(1)), counted(1));
    drop(table);
    assert_eq!(live_count.get(), 0);
}

#[test]
fn sweep_removes_only_expired_entries() {
    let mut table = Table::new();
    for n in 0..50_000u64 {
        let mut entry = item(&key_for(n), n);
        entry.0.expires_at_ms = (n % 3 == 0).then_some(1000 + n);
        table.insert_unique(hash_bytes(&key_for(n)), entry);
    }
    check_invariants(&table);
    assert_eq!(table.min_expiry_ms(), Some(1000));
    assert_eq!(
        table.sweep_expired(999, usize::MAX, 0, |_| unreachable!()),
        SweepProgress::default()
    );
    let (mut expired, mut cursor, mut calls) = (HashSet::new(), 0, 0);
    loop {
        let sweep = table.sweep_expired(20_999, 2000, cursor, |entry| {
            assert!(expired.insert(entry.0.value));
        });
        assert!(sweep.examined < 4000);
        (cursor, calls) = (sweep.cursor, calls + 1);
        if cursor == 0 {
            break;
        }
    }
    assert!(calls > 10);
    assert_eq!(expired, (0..20_000).filter(|n| n % 3 == 0).collect());
    check_invariants(&table);
    assert_eq!(table.min_expiry_ms(), Some(21_001));
    // A bound that is too low causes one visit to the segment, which corrects it.
    table.record_expiry(hash_bytes(&key_for(1)), 5);
    assert_eq!(table.min_expiry_ms(), Some(5));
    let sweep = table.sweep_expired(6, usize::MAX, 0, |_| unreachable!());
    assert!(sweep.examined > 0 && sweep.examined < 600, "{sweep:?}");
    assert_eq!(table.min_expiry_ms(), Some(21_001));
    table.sweep_expired(u64::MAX >> 20, usize::MAX, 0, drop);
    assert_eq!(table.min_expiry_ms(), None);
    assert_eq!(table.len(), (0..50_000).filter(|n| n % 3 != 0).count());
}

/// Runs a chi-square test of the draws against a uniform distribution. The mean of the statistic is
/// `n - 1`.
fn check_uniform(n: u64, draw: impl Fn(&Table<Item>, &mut StdRng, &mut dyn FnMut(u64))) {
    let seed = rand::random();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut table = Table::new();
    (0..n).for_each(|n| insert(&mut table, n));
    let mut counts = vec![0u32; n as usize];
    let mut draws = 0;
    while draws < 40 * n {
        draw(&table, &mut rng, &mut |value| {
            counts[value as usize] += 1;
            draws += 1;
        });
    }
    let expected = draws as f64 / n as f64;
    let chi: f64 = counts.iter().map(|&c| (f64::from(c) - expected).powi(2) / expected).sum();
    let degrees_of_freedom = (n - 1) as f64;
    // Exceeded by chance about once in a million runs, even with few entries.
    let limit = degrees_of_freedom + 6.0 * (2.0 * degrees_of_freedom).sqrt() + 15.0;
    assert!(chi <= limit, "seed {seed}: chi-square {chi} of {n} entries, limit {limit}");
}

#[test]
fn random_is_uniform() {
    for n in [2, 10, 100, 3000, 20_000] {
        check_uniform(n, |table, rng, take| take(table.random(rng).unwrap().0.value));
    }
}

#[test]
fn random_runs_are_uniform_and_repeat_no_entry() {
    for (n, count) in [(1, 5), (10, 3), (10, 20), (100, 20), (20_000, 3)] {
        check_uniform(n, |table, rng, take| {
            let mut run = Vec::new();
            table.random_run(rng, count, |entry| run.push(entry.0.value));
            assert_eq!(HashSet::<&u64>::from_iter(&run).len(), count.min(n as usize));
            assert_eq!(run.len(), count.min(n as usize));
            // The entries of one run are not independent draws.
            take(run[rng.random_range(0..run.len())]);
        });
    }
}

#[test]
fn random_is_uniform_after_most_entries_were_removed() {
    let mut table = Table::new();
    (0..10_000).for_each(|n| insert(&mut table, n));
    (0..9900).for_each(|n| assert!(remove(&mut table, n).is_some()));
    let mut rng = StdRng::seed_from_u64(1);
    let mut counts = HashMap::new();
    for _ in 0..20_000 {
        *counts.entry(table.random(&mut rng).unwrap().0.value).or_insert(0) += 1;
    }
    assert_eq!(counts.len(), 100);
    assert!(counts.values().all(|c| (100..330).contains(c)), "{counts:?}");
}

#[test]
fn random_reaches_every_entry() {
    let mut table = Table::new();
    assert!(table.random(&mut rand::rng()).is_none());
    (0..5000).for_each(|n| insert(&mut table, n));
    let draw = |_| table.random(&mut rand::rng()).unwrap().0.value;
    let seen: HashSet<_> = (0..150_000).map(draw).collect();
    assert_eq!(seen.len(), 5000);
}

#[derive(Debug, Clone)]
enum Op {
    Insert(u16),
    Remove(u16),
    Find(u16),
    InsertRun(u16, u16),
    RemoveRun(u16, u16),
    Retain(u16),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => any::<u16>().prop_map(Op::Insert),
        4 => any::<u16>().prop_map(Op::Remove),
        2 => any::<u16>().prop_map(Op::Find),
        2 => (any::<u16>(), 0u16..3000).prop_map(|(from, n)| Op::InsertRun(from, n)),
        2 => (any::<u16>(), 0u16..3000).prop_map(|(from, n)| Op::RemoveRun(from, n)),
        1 => (1u16..10).prop_map(Op::Retain),
    ]
}

impl Op {
    fn apply(&self, table: &mut Table<Item>, model: &mut HashMap<u64, u64>) {
        let add = |table: &mut Table<Item>, model: &mut HashMap<u64, u64>, n: u64| {
            let new = item(&key_for(n), n ^ 1);
            let old = table.replace(hash_bytes(&key_for(n)), new);
            assert_eq!(old.map(|entry| entry.0.value), model.insert(n, n ^ 1));
        };
        match *self {
            Op::Insert(n) => add(table, model, n.into()),
            Op::InsertRun(from, count) => {
                for n in from..from.saturating_add(count) {
                    add(table, model, n.into());
                }
            }
            Op::Remove(n) => assert_eq!(remove(table, n.into()), model.remove(&n.into())),
            Op::RemoveRun(from, count) => {
                for n in from..from.saturating_add(count) {
                    assert_eq!(remove(table, n.into()), model.remove(&n.into()));
                }
            }
            Op::Find(n) => assert_eq!(find(table, n.into()), model.get(&n.into()).copied()),
            Op::Retain(n) => {
                table.retain(|entry| entry.0.value % u64::from(n) == 0);
                model.retain(|_, value| *value % u64::from(n) == 0);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn table_matches_a_hash_map(ops in vec(op(), 0..60)) {
        let (mut table, mut model) = (Table::new(), HashMap::new());
        for op in ops {
            op.apply(&mut table, &mut model);
            check_invariants(&table);
        }
        let contents: HashMap<u64, u64> = table
            .iter()
            .map(|e| (u64::from_le_bytes(e.key().try_into().unwrap()), e.0.value))
            .collect();
        prop_assert_eq!(contents, model);
    }

    /// A scan visits all entries that are present throughout, however the table grows and shrinks,
    /// and no entry that was never inserted.
    #[test]
    fn scan_visits_all_stable_entries(
        base in 0u64..3000,
        ops in vec((op(), 1usize..60), 1..40),
    ) {
        let (mut table, mut model) = (Table::new(), HashMap::new());
        // These keys are outside the range that the operations touch.
        let stable: HashSet<u64> = (0..base).map(|n| n + 100_000).collect();
        stable.iter().for_each(|&n| insert(&mut table, n));
        let (mut seen, mut cursor) = (HashSet::new(), 0);
        let step = |table: &Table<Item>, cursor: u64, seen: &mut HashSet<u64>| {
            let next = table.scan(cursor, |entry| {
                seen.insert(u64::from_le_bytes(entry.key().try_into().unwrap()));
            });
            assert!(next == 0 || next > cursor && next < 1 << 48);
            next
        };
        'scan: for (op, steps) in ops {
            // `retain` would also remove the stable keys.
            if !matches!(op, Op::Retain(_)) {
                op.apply(&mut table, &mut model);
            }
            for _ in 0..steps {
                cursor = step(&table, cursor, &mut seen);
                if cursor == 0 {
                    break 'scan;
                }
            }
        }
        while cursor != 0 {
            cursor = step(&table, cursor, &mut seen);
        }
        prop_assert!(stable.is_subset(&seen));
        prop_assert!(seen.iter().all(|n| stable.contains(n) || *n <= 0xffff));
    }

    #[test]
    fn scan_of_unchanged_table_visits_each_entry_once(count in 0u64..5000) {
        let mut table = Table::new();
        (0..count).for_each(|n| insert(&mut table, n));
        let (mut seen, mut cursor) = (Vec::new(), 0);
        loop {
            cursor = table.scan(cursor, |entry| seen.push(entry.0.value));
            if cursor == 0 {
                break;
            }
        }
        seen.sort_unstable();
        prop_assert_eq!(seen, (0..count).collect::<Vec<_>>());
    }
}

#[test]
fn prefetch_works_at_any_table_size() {
    let mut table = Table::new();
    let mut rng = StdRng::seed_from_u64(3);
    for n in 0..3000 {
        let hash = rng.random();
        table.prefetch_bucket(hash);
        table.prefetch_entry(hash);
        insert(&mut table, n);
    }
}

/// Returns `count` hashes in various named insertion orders.
fn insertion_orders(count: usize, rng: &mut StdRng) -> Vec<(&'static str, Vec<u64>)> {
    let mut hashes: Vec<u64> = (0..count).map(|_| rng.random()).collect();
    let random = hashes.clone();
    hashes.sort_unstable();
    let by = |key: fn(usize, u64) -> u64| {
        let mut pairs: Vec<_> = hashes.iter().copied().enumerate().collect();
        pairs.sort_by_key(|&(index, hash)| key(index, hash));
        pairs.into_iter().map(|(_, hash)| hash).collect::<Vec<_>>()
    };
    vec![
        ("ascending", hashes.clone()),
        ("descending", by(|_, hash| !hash)),
        ("strided", by(|index, _| index as u64 % 1000)),
        ("bit-reversed", by(|_, hash| hash.reverse_bits())),
        ("by segments", by(|index, _| (index as u64 / 5000).wrapping_mul(0x9e37_79b9_7f4a_7c15))),
        ("from both ends", by(|index, hash| if index % 2 == 0 { hash } else { !hash })),
        ("with a common prefix", random.iter().map(|hash| hash >> 17 | 0xabc << 52).collect()),
        ("ascending with a common prefix", hashes.iter().map(|hash| hash >> 13).collect()),
        ("in two clusters", random.iter().map(|hash| hash >> 20 | hash << 63).collect()),
        ("random", random),
    ]
}

/// The cost of filling or emptying a table: entries moved and buckets read, in total and per
/// operation.
#[derive(Debug, Default)]
struct Cost {
    moved: usize,
    moved_max: usize,
    read: usize,
    read_max: usize,
}

impl Cost {
    fn measure(
        &mut self,
        table: &mut Table<Item>,
        hash: u64,
        change: impl FnOnce(&mut Table<Item>),
    ) {
        if let Some(segment) = table.segment(hash) {
            // SAFETY: this is a home bucket of a live segment.
            let home = unsafe { segment.bucket(segment.home_of(hash)) };
            let read = 1 + segment.overflow_buckets(home.overflow).count();
            self.read += read;
            self.read_max = self.read_max.max(read);
        }
        HASH_CALLS.set(0);
        change(table);
        self.moved += HASH_CALLS.get();
        self.moved_max = self.moved_max.max(HASH_CALLS.get());
    }
}

/// Copying a table or reinserting the output of a scan proceeds in hash order. Regression test: all
/// entries used to end up in the spares of one segment, and copying 400,000 entries took 47 s.
#[test]
fn cost_is_bounded_for_any_insertion_or_removal_order() {
    let seed = rand::random();
    let mut rng = StdRng::seed_from_u64(seed);
    for count in [700, 5000, 60_000] {
        for (name, hashes) in insertion_orders(count, &mut rng) {
            let case = format!("seed {seed}: {count} {name}");
            let (mut table, mut filling, mut emptying) =
                (Table::new(), Cost::default(), Cost::default());
            for &hash in &hashes {
                let item = item_with_hash(&key_for(hash), hash, hash);
                filling.measure(&mut table, hash, |table| table.insert_unique(hash, item));
            }
            check_invariants(&table);
            let bytes = table.allocated_bytes();
            assert!(bytes < count * 13 + 6000, "{case}: {bytes} bytes");
            let estimate = table.estimated_bytes();
            assert!(estimate.abs_diff(bytes) <= bytes / 5, "{case}: {estimate} of {bytes} bytes");
            assert!(hashes.iter().all(|&hash| table.contains(hash, &key_for(hash))), "{case}");
            for (index, &hash) in hashes.iter().enumerate() {
                emptying.measure(&mut table, hash, |table| {
                    assert!(table.remove(hash, &key_for(hash)).is_some(), "{case}");
                });
                if index % (count / 5) == 0 {
                    check_invariants(&table);
                }
            }
            for cost in [filling, emptying] {
                assert!(cost.moved < 8 * count, "{case}: {cost:?}");
                assert!(cost.moved_max <= 600, "{case}: {cost:?}");
                assert!(cost.read < 4 * count, "{case}: {cost:?}");
                assert!(cost.read_max <= 9, "{case}: {cost:?}");
            }
        }
    }
}

#[test]
fn defragmentation_keeps_the_structure_and_the_scan_order() {
    let seed = rand::random();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut had_nested = false;
    for (order, hashes) in insertion_orders(4000, &mut rng) {
        let (mut table, mut defrag) = (Table::new(), Defrag::new(true));
        let mut cursor = DefragCursor::default();
        let values = |table: &Table<Item>| table.iter().map(|it| it.0.value).collect::<Vec<_>>();
        for (n, &hash) in (0..).zip(&hashes) {
            table.insert_unique(hash, item_with_hash(&key_for(n), hash, n));
            had_nested |= table.nested_count > 0;
            let before = (n % 200 == 0).then(|| values(&table));
            defrag.start_step(if before.is_some() { usize::MAX } else { 4 });
            if table.defragment(&mut defrag, &mut cursor, |item, defrag| defrag.boxed(&mut item.0))
            {
                cursor = DefragCursor::default();
            }
            if let Some(before) = before {
                check_invariants(&table);
                assert!(values(&table) == before, "seed {seed}, {order}");
            }
        }
        for (n, &hash) in (0..).zip(&hashes) {
            assert!(table.remove(hash, &key_for(n)).is_some(), "seed {seed}, {order}");
        }
    }
    assert!(had_nested, "seed {seed}");
}
