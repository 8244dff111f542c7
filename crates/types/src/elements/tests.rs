use std::collections::{BTreeMap, BTreeSet};
use std::ptr::NonNull;

use proptest::collection::vec;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::index::ExpiryIndex;
use super::*;
use crate::hash::{Hash, HashLimits};
use crate::set::{Set, SetLimits};
use crate::table::Table;

type Model = BTreeMap<Vec<u8>, Option<u64>>;

#[derive(Debug, Clone, Copy)]
enum Op {
    Put(u8, Option<u64>),
    SetExpiry(u8, Option<u64>),
    Remove(u8),
    RemoveExpired(u64, usize),
    Begin,
    Commit,
    Rollback,
}

fn op() -> impl Strategy<Value = Op> {
    let expiry = || proptest::option::weighted(0.93, 1..30u64);
    prop_oneof![
        30 => (0..60u8, expiry()).prop_map(|(name, at)| Op::Put(name, at)),
        5 => (0..60u8, expiry()).prop_map(|(name, at)| Op::SetExpiry(name, at)),
        5 => (0..60u8).prop_map(Op::Remove),
        2 => (0..30u64, 0..9usize).prop_map(|(now, limit)| Op::RemoveExpired(now, limit)),
        1 => Just(Op::Begin),
        1 => Just(Op::Commit),
        1 => Just(Op::Rollback),
    ]
}

/// A listpack stores half of these names as integers.
fn name(number: u8) -> Vec<u8> {
    format!("{}{number}", if number.is_multiple_of(2) { "" } else { "n" }).into_bytes()
}

/// A hash and a set with the same names and expiry times, and their model.
#[derive(Clone, Default)]
struct Values {
    hash: Hash,
    set: Set,
    model: Model,
}

impl Values {
    fn put(&mut self, name: &[u8], at: Option<u64>, listpack_entries: usize) {
        let limits = HashLimits { listpack_entries, ..HashLimits::default() };
        self.hash.set(name, name, at.map_or(Ttl::Clear, Ttl::At), &limits, 0);
        self.set.put(name, at, &SetLimits { listpack_entries, ..SetLimits::default() });
        self.model.insert(name.to_vec(), at);
    }

    fn remove_expired(&mut self, now_ms: u64, limit: usize) {
        let mut times = Vec::from_iter(self.model.values().flatten().copied());
        times.retain(|at| *at <= now_ms);
        times.sort_unstable();
        times.truncate(limit);
        let fields = self.hash.remove_expired(now_ms, limit);
        assert!(fields.iter().all(|field| field.name() == field.value()));
        let removed = fields.iter().filter_map(|it| self.model.remove(it.name()).flatten());
        assert_eq!(Vec::from_iter(removed), times);
        fields.iter().for_each(|field| assert!(self.set.remove(field.name())));
    }

    fn check(&self, now_ms: u64, count: usize, rng: &mut StdRng) {
        let Self { hash, set, model } = self;
        assert_eq!(Model::from_iter(hash.iter_all().map(|it| (it.0.to_vec(), it.2))), *model);
        assert_eq!(Model::from_iter(set.entries().map(|it| (it.0.to_vec(), it.1))), *model);
        let earliest = model.values().flatten().min().copied();
        assert_eq!([hash.min_expiry_ms(), set.min_expiry_ms()], [earliest; 2]);
        let live = model.iter().filter(|(_, at)| is_live(**at, now_ms));
        let live = BTreeSet::from_iter(live.map(|(name, _)| name.clone()));
        let set = set.live(now_ms);
        assert_eq!([hash.len() - hash.expired_len(now_ms), set.count()], [live.len(); 2]);
        let fields = hash.sample(count, now_ms, rng).into_iter().map(|it| it.0).collect();
        for sample in [fields, set.sample(count, rng)] {
            let names = BTreeSet::from_iter(sample.iter().map(|it| it.to_vec()));
            assert_eq!([sample.len(), names.len()], [count.min(live.len()); 2]);
            assert!(names.is_subset(&live));
        }
        let count = DIRECT_DRAWS_MAX + count % 2;
        let mut draws = Vec::from_iter(hash.random_fields(count, now_ms, rng).map(|it| it.0));
        draws.extend(set.random_members(count, rng));
        assert_eq!(draws.len(), if live.is_empty() { 0 } else { 2 * count });
        assert!(draws.iter().all(|name| live.contains(&name.to_vec())));
    }
}

proptest! {
    /// The values are read at any time, so any share of their elements can be expired.
    #[test]
    fn hashes_and_sets_match_a_model(
        steps in vec((op(), 0..32u64, 0..12usize), 0..150),
        listpack_entries in prop_oneof![Just(0), 1..70usize],
        seed: u64,
    ) {
        let (mut values, mut saved) = (Values::default(), None);
        let rng = &mut StdRng::seed_from_u64(seed);
        for (op, now_ms, count) in steps {
            match op {
                Op::Put(n, at) => values.put(&name(n), at, listpack_entries),
                Op::SetExpiry(n, at) => {
                    let old = values.model.get_mut(&name(n)).map(|it| std::mem::replace(it, at));
                    prop_assert_eq!(values.hash.set_expiry(&name(n), at, 0), old);
                    old.inspect(|_| values.set.put(&name(n), at, &SetLimits::default()));
                }
                Op::Remove(n) => {
                    let removed = [values.hash.remove(&name(n), 0), values.set.remove(&name(n))];
                    prop_assert_eq!(removed, [values.model.remove(&name(n)).is_some(); 2]);
                }
                Op::RemoveExpired(now_ms, limit) => values.remove_expired(now_ms, limit),
                Op::Begin if saved.is_none() => {
                    values.hash.start_recording();
                    values.set.start_recording();
                    saved = Some(values.clone());
                }
                Op::Begin => {}
                Op::Commit => {
                    values.hash.commit();
                    values.set.commit();
                    saved = None;
                }
                // As in a transaction, a value without an undo log is replaced by its copy.
                Op::Rollback => {
                    let Some(Values { hash, set, model }) = saved.take() else { continue };
                    match values.hash.is_recording() {
                        true => values.hash.rollback(),
                        false => values.hash = hash,
                    }
                    match values.set.is_recording() {
                        true => values.set.rollback(),
                        false => values.set = set,
                    }
                    values.model = model;
                }
            }
            values.check(now_ms, count, rng);
            if let Hash::Expiring(pack) = &values.hash {
                let rebuilt = ExpiryPack::<true>::from_iter(pack.iter().rev());
                prop_assert_eq!(pack.as_listpack(), rebuilt.as_listpack());
            }
        }
        let mut left = values.model.len();
        values.set.remove_expired(15, usize::MAX, |_| left -= 1);
        prop_assert_eq!(left, values.model.values().filter(|at| is_live(**at, 15)).count());
    }
}

#[test]
fn draws_are_uniform_whatever_has_expired() {
    let seed = rand::random();
    let rng = &mut StdRng::seed_from_u64(seed);
    for expired in [0, 40, 100, 3000] {
        let mut values = Values::default();
        for n in 0..20 + expired {
            let at = if n < 20 { Some(9).filter(|_| n >= 5) } else { Some(1) };
            values.put(n.to_string().as_bytes(), at, if expired == 40 { 128 } else { 0 });
        }
        let mut drawn = BTreeMap::new();
        for _ in 0..2000 {
            let (name, _) = values.hash.random(5, rng).unwrap();
            for name in values.set.live(5).sample(3, rng).into_iter().chain([name]) {
                *drawn.entry(name.to_vec()).or_insert(0) += 1;
            }
        }
        let is_uniform = drawn.len() == 20 && drawn.values().all(|n| (270..530).contains(n));
        assert!(is_uniform, "seed {seed}, {expired} expired: {drawn:?}");
    }
}

#[test]
fn small_values_stay_packed() {
    let mut values = Values::default();
    for n in 0..=120 {
        assert!(n == 0 || matches!(values.hash, Hash::Expiring(_)));
        assert!(n == 0 || matches!(values.set, Set::Expiring(_)));
        values.put(n.to_string().as_bytes(), Some(9), 120);
    }
    for (listpack_entries, listpack_value, fits) in
        [(120, 3, false), (121, 2, false), (121, 3, true)]
    {
        values.hash.try_pack(&HashLimits { listpack_entries, listpack_value });
        values.set.try_pack(&SetLimits { intset_entries: 0, listpack_entries, listpack_value });
        assert_eq!(matches!(values.hash, Hash::Expiring(_)), fits);
        assert_eq!(matches!(values.set, Set::Expiring(_)), fits);
        values.check(0, 5, &mut StdRng::seed_from_u64(0));
    }
}

#[test]
fn hash_with_hundreds_of_fields_and_a_ttl_is_a_table() {
    for (len, ttl_from) in [(129, 0), (300, 299)] {
        let (mut hash, limits) = (Hash::new(), HashLimits::default());
        for n in 0..len {
            let ttl = if n >= ttl_from { Ttl::At(9) } else { Ttl::Clear };
            hash.set(n.to_string().as_bytes(), b"", ttl, &limits, 0);
        }
        hash.try_pack(&limits);
        assert!(matches!(hash, Hash::Table(_)) && hash.len() == len);
    }
}

#[test]
fn index_has_low_memory_overhead() {
    let bytes = |expiry: fn(u64) -> Option<u64>| {
        let mut set = Set::new();
        for n in 0..20_000 {
            set.put(format!("member:{n:09}").as_bytes(), expiry(n), &SetLimits::default());
        }
        set.heap_bytes(0) / set.len()
    };
    assert!(bytes(|n| Some(1 + n % 999)) <= bytes(|_| None) + 24);
}

/// A member whose hash is the same as that of all others.
#[derive(Clone)]
struct Colliding(Member);

#[expect(unsafe_code, reason = "wraps a member")]
// SAFETY: the pointer and the key are those of the member.
unsafe impl Pointer for Colliding {
    fn into_raw(self) -> NonNull<u8> {
        self.0.into_raw()
    }

    unsafe fn from_raw(raw: NonNull<u8>) -> Self {
        // SAFETY: guaranteed by the caller.
        Self(unsafe { Member::from_raw(raw) })
    }

    fn key(&self) -> &[u8] {
        self.0.key()
    }

    fn hash(&self) -> u64 {
        u64::MAX / 3
    }
}

impl Element for Colliding {
    fn build(name: &[u8], value: &[u8], expiry: Option<u64>) -> Self {
        Self(Member::build(name, value, expiry))
    }

    fn expiry(&self) -> Option<u64> {
        self.0.expiry()
    }

    fn update(&mut self, value: Option<&[u8]>, expiry: Option<u64>) {
        self.0.update(value, expiry);
    }

    fn size(&self) -> usize {
        self.0.size()
    }

    fn snapshot_part(&self) -> SnapshotPart<'_> {
        self.0.snapshot_part()
    }

    fn relocate(&mut self, defrag: &mut Defrag) {
        self.0.relocate(defrag);
    }
}

#[test]
fn index_distinguishes_elements_with_equal_hashes_and_times() {
    let (mut table, mut index) = (Table::new(), ExpiryIndex::default());
    let times = [Some(0), Some(7), Some(1 << 50), Some(u64::MAX), None];
    for n in 0..50 {
        let element = Colliding::build(&[n], b"", times[usize::from(n) % times.len()]);
        let (hash, expiry) = (element.hash(), element.expiry());
        table.insert_unique(hash, element);
        index.update(hash, (None, Some(expiry)), table.len());
    }
    let order = Vec::from_iter((0..50).map(|rank| index.get(&table, rank).unwrap().key()[0]));
    assert_eq!(BTreeSet::from_iter(&order).len(), 50);
    assert!(order.iter().map(|n| [0, 1, 2, 2, 3][usize::from(n % 5)]).is_sorted());
    assert_eq!([0, 6, 7, 1 << 47].map(|now_ms| index.expired_len(now_ms)), [10, 10, 20, 20]);
}
