use std::borrow::Cow;
use std::collections::VecDeque;

use proptest::collection::vec;
use proptest::prelude::*;
use tsubame_storage::keyspace::value::{CorruptValue, ItemReader};

use crate::bloom::{self, Bloom};
use crate::count_min::{CountMin, Dimensions};
use crate::cuckoo::{self, Cuckoo};
use crate::paged::{PAGE_BYTES, PagedBytes};
use crate::t_digest::{Overflow, TDigest};
use crate::top_k::{self, TopK};
use crate::{AddError, Filter, Part, Sketch};

const UNLIMITED: fn(u64, u64) -> bool = |_, _| true;

struct Parts(VecDeque<Part>);

const MISMATCH: CorruptValue = CorruptValue("unexpected item");

impl ItemReader for Parts {
    fn unsigned(&mut self) -> Result<u64, CorruptValue> {
        let Some(Part::Unsigned(value)) = self.0.pop_front() else { return Err(MISMATCH) };
        Ok(value)
    }

    fn float(&mut self) -> Result<f32, CorruptValue> {
        Err(MISMATCH)
    }

    fn double(&mut self) -> Result<f64, CorruptValue> {
        let Some(Part::Double(value)) = self.0.pop_front() else { return Err(MISMATCH) };
        Ok(value)
    }

    fn bytes(&mut self) -> Result<Cow<'_, [u8]>, CorruptValue> {
        let mut bytes = match self.0.pop_front() {
            Some(Part::Bytes(bytes)) => bytes.into_vec(),
            Some(Part::BytesHeader(_)) => Vec::new(),
            _ => return Err(MISMATCH),
        };
        while let Some(Part::BytesChunk(page)) = self.0.front() {
            bytes.extend_from_slice(page);
            self.0.pop_front();
        }
        Ok(bytes.into())
    }

    fn capacity_for(&self, items: u64) -> usize {
        self.0.len().min(items as usize)
    }
}

fn parts<T: Sketch>(sketch: &T) -> VecDeque<Part> {
    sketch.clone().into_parts().collect()
}

fn reload<T: Sketch>(sketch: &T) -> T {
    T::decode(&mut Parts(parts(sketch))).unwrap()
}

fn item(number: u32) -> [u8; 4] {
    number.to_le_bytes()
}

/// Returns a permutation of `0..len` for a `len` that 7,919 does not divide.
fn shuffled(len: u32) -> impl Iterator<Item = u32> {
    (0..len).map(move |index| index * 7919 % len)
}

fn new_bloom(capacity: u64, expansion: u32) -> Bloom {
    Bloom::new(bloom::Params { error_rate: 0.01, capacity, expansion }).unwrap()
}

fn new_cuckoo(capacity: u64, expansion: u16) -> Cuckoo {
    Cuckoo::new(cuckoo::Params::new(capacity, 2, 20, expansion).unwrap()).unwrap()
}

fn new_top_k(k: u32, width: u64, depth: u64, decay: f64) -> TopK {
    TopK::new(top_k::Params { k, dimensions: Dimensions { width, depth }, decay }).unwrap()
}

#[test]
fn write_copies_only_the_shared_pages_that_it_touches() {
    let len = PAGE_BYTES * 70 + 5;
    let original = PagedBytes::zeroed(len);
    let mut copy = original.clone();
    copy.write(PAGE_BYTES * 64 - 1, &[1, 2]);
    assert_eq!(copy.read(PAGE_BYTES * 64 - 2, 4), [0, 1, 2, 0]);
    assert_eq!(original.read(PAGE_BYTES * 64 - 2, 4), [0; 4]);
    assert_eq!(copy.read(len - 2, 100), [0; 2]);
    let copied_pages = |copy: &PagedBytes| {
        let offsets = (0..len).step_by(PAGE_BYTES);
        offsets.filter(|&at| copy.at(at).as_ptr() != original.at(at).as_ptr()).count()
    };
    assert_eq!(copied_pages(&copy), 2);
    copy.unshare();
    assert_eq!(copied_pages(&copy), 71);
}

#[test]
fn deferred_writes_copy_no_page() {
    let len = PAGE_BYTES * 3 + 5;
    let mut array = PagedBytes::zeroed(len);
    let pages = |array: &PagedBytes| [0, PAGE_BYTES, len - 1].map(|at| array.at(at).as_ptr());
    let (before, original) = (pages(&array), array.clone());
    array.defer_writes(true);
    array.write(PAGE_BYTES - 1, &[1, 2]);
    array.write(len - 1, &[3]);
    let changes = |it: &PagedBytes| [it.read(PAGE_BYTES - 2, 4), it.read(len - 2, 100)].concat();
    assert_eq!((changes(&array), changes(&original)), (vec![0, 1, 2, 0, 0, 3], vec![0; 6]));
    drop(original);
    array.defer_writes(false);
    assert_eq!((changes(&array), pages(&array)), (vec![0, 1, 2, 0, 0, 3], before));
}

#[test]
fn long_deferred_write_falls_back_to_pages() {
    let bytes: Vec<u8> = (0..PAGE_BYTES * 2).map(|at| (at % 251) as u8).collect();
    let mut array = PagedBytes::zeroed(bytes.len());
    let original = array.clone();
    array.defer_writes(true);
    array.write(0, &bytes);
    assert_eq!((array.at(0).len(), array.read(0, usize::MAX)), (PAGE_BYTES, bytes));
    assert!(original.read(0, usize::MAX).iter().all(|byte| *byte == 0));
}

#[test]
fn grown_bloom_filter_keeps_its_items_and_its_error_rate() {
    let mut filter = new_bloom(1000, 2);
    for number in 0..20_000 {
        filter.add(&item(number), &UNLIMITED).unwrap();
    }
    let filter = reload(&filter);
    assert_eq!(filter.sub_filters().len(), 5);
    assert!((0..20_000).all(|number| filter.contains(&item(number))));
    let false_positives = (20_000..40_000).filter(|&it| filter.contains(&item(it))).count();
    assert!(false_positives < 240, "{false_positives}");
}

#[test]
fn batches_give_the_results_of_single_operations() {
    // The second sub-filter is large enough for prefetching.
    let (mut single, mut batched) = (new_bloom(10, 30_000), new_bloom(10, 30_000));
    let items: Vec<_> = (0..90).map(|number| item(number * number % 97)).collect();
    let items = items.iter().map(|item| &item[..]);
    let added = items.clone().take(37).map(|item| single.add(item, &UNLIMITED).unwrap());
    let mut expected: Vec<_> = added.collect();
    expected.extend(items.clone().map(|item| single.contains(item)));
    let mut results = Vec::new();
    batched.add_each(items.clone().take(37), &UNLIMITED, |it| results.push(it)).unwrap();
    batched.contains_each(items, |it| results.push(it));
    assert_eq!(results, expected);
    assert_eq!(parts(&batched), parts(&single));
}

#[test]
fn refused_growth_changes_nothing() {
    let mut filter = new_bloom(1, 2);
    filter.add(b"a", &UNLIMITED).unwrap();
    let before = parts(&filter);
    assert_eq!(filter.add(b"b", &|_, _| false), Err(AddError::CannotGrow));
    assert_eq!(parts(&filter), before);
}

#[test]
fn bloom_filter_stops_growing_when_its_error_rate_underflows() {
    let params = bloom::Params { error_rate: 1e-322, capacity: 1, expansion: 1 };
    let mut filter = Bloom::new(params).unwrap();
    let error = (0..100).find_map(|number| filter.add(&item(number), &UNLIMITED).err());
    assert_eq!(error, Some(AddError::CannotGrow));
    assert_eq!(parts(&reload(&filter)), parts(&filter));
}

#[test]
fn failed_cuckoo_insertion_changes_nothing() {
    let (mut filter, mut failures) = (new_cuckoo(64, 0), 0);
    for number in 0..200 {
        let before = parts(&filter);
        if filter.add(&item(number), 32, &UNLIMITED) == Err(AddError::Full) {
            assert_eq!(parts(&filter), before);
            failures += 1;
        }
    }
    assert_eq!(failures, 200 - 64);
}

/// Each fingerprint of the last ten sub-filters passes 980 full ones before it finds a free slot.
#[test]
fn compaction_of_many_sub_filters_proceeds_in_bounded_steps() {
    let header = [1000, 1, 0, 0, 32, 20, 1].map(Part::Unsigned);
    let subs = (0..1000).flat_map(|index| {
        let fingerprint = u8::from(!(980..990).contains(&index));
        [Part::Unsigned(1), Part::Bytes([fingerprint; 32].into())]
    });
    let mut filter = Cuckoo::decode(&mut Parts(header.into_iter().chain(subs).collect())).unwrap();
    filter.compact();
    assert_eq!(filter.sub_filter_count(), 998);
    let slots = parts(&filter).into_iter().filter_map(|part| match part {
        Part::Bytes(slots) => Some(slots),
        _ => None,
    });
    assert_eq!(slots.flatten().filter(|slot| *slot != 0).count(), 990 * 32);
}

#[test]
fn chunks_of_any_length_rebuild_a_filter() {
    fn check<T: Filter>(filter: &T) {
        let (mut copy, mut iterator) = (T::from_header(&filter.header()).unwrap(), 1);
        while let Some((next, chunk)) = filter.chunk_after(iterator, 7) {
            copy.load_chunk(next, &chunk).unwrap();
            iterator = next;
        }
        assert_eq!(T::bytes_for_header(&filter.header()), Some(iterator - 1));
        assert_eq!(parts(&copy), parts(filter));
    }
    let (mut bloom, mut cuckoo) = (new_bloom(10, 2), new_cuckoo(10, 2));
    for number in 0..100 {
        bloom.add(&item(number), &UNLIMITED).unwrap();
        cuckoo.add(&item(number), 32, &UNLIMITED).unwrap();
    }
    check(&bloom);
    check(&cuckoo);
}

#[test]
fn weighted_sum_covers_every_page() {
    let mut sketch = CountMin::new(Dimensions { width: 9000, depth: 3 }).unwrap();
    for number in 0..500 {
        sketch.increment(&item(number), number.into());
    }
    let sum = CountMin::weighted_sum(&[(sketch.clone(), 5), (sketch.clone(), -2)]).unwrap();
    assert!((0..500).all(|it| sum.count(&item(it)) == 3 * sketch.count(&item(it))));
    assert!(CountMin::weighted_sum(&[(sketch, -1)]).is_none());
}

#[test]
fn top_k_finds_the_heavy_items_among_noise() {
    let mut sketch = new_top_k(5, 50, 4, 0.9);
    for number in shuffled(20_000) {
        sketch.add(&item(if number < 2500 { number / 500 } else { number }), 1);
    }
    assert!((0..5).all(|number| sketch.contains(&item(number))));
    assert!(sketch.list().iter().all(|(_, count)| (450..=500).contains(count)));
}

/// One increment by N must decay a bucket about as much as N increments by one.
#[test]
fn large_increment_decays_like_many_small_ones() {
    for (decay, count, attempts) in [(0.9, 60, 20_000), (0.9999, 9000, 9000), (1.0, 5000, 7000)] {
        let mut at_once = new_top_k(1, 1, 1, decay);
        at_once.add(b"a", count);
        let mut one_by_one = at_once.clone();
        at_once.add(b"b", attempts);
        (0..attempts).for_each(|_| drop(one_by_one.add(b"b", 1)));
        let counts = |it: &TopK| f64::from(it.count(b"b")) - f64::from(it.count(b"a"));
        let ratio = counts(&at_once) / counts(&one_by_one);
        assert!((0.8..1.25).contains(&ratio), "decay {decay}: {ratio}");
    }
}

#[test]
fn t_digest_is_accurate_if_every_observation_is_merged_at_once() {
    const LEN: u32 = 20_000;
    let orders = [shuffled(LEN).collect(), (0..LEN).collect(), (0..LEN).rev().collect::<Vec<_>>()];
    for order in orders {
        let mut digest = TDigest::new(100);
        order.into_iter().for_each(|value| digest.add(&[value.into()]).unwrap());
        assert!(digest.centroid_count() < 100);
        for q in [0.001, 0.01, 0.25, 0.5, 0.9, 0.99, 0.999] {
            let error = (digest.quantile(q) / f64::from(LEN) - q).abs();
            assert!(error < 0.1 * q * (1.0 - q), "quantile {q}: {error}");
        }
    }
}

#[test]
fn t_digest_refuses_more_observations_than_it_can_count() {
    let mut digest = TDigest::new(1);
    digest.add(&[1.0, 2.0]).unwrap();
    let results: Vec<_> = (0..52).map(|_| digest.add_digests(&[digest.clone()])).collect();
    assert_eq!(results[50..], [Ok(()), Err(Overflow)]);
    assert_eq!(reload(&digest).observations(), 1 << 52);
}

fn observation() -> impl Strategy<Value = f64> {
    let extremes = prop::sample::select(vec![0.0, -0.0, f64::MAX, f64::MIN, 5e-324]);
    prop_oneof![(-5..5).prop_map(f64::from), prop::num::f64::NORMAL, extremes]
}

/// Replaces one number of a serialized value, and uses the result if it is accepted.
fn damage<T: Sketch>(sketch: &T, index: usize, number: u64, exercise: impl Fn(&mut T)) {
    let mut parts = parts(sketch);
    let index = index % parts.len();
    match &mut parts[index] {
        Part::Unsigned(value) => *value = number,
        Part::Double(value) => *value = f64::from_bits(number),
        part => *part = Part::Bytes(vec![1; number as usize % 50].into()),
    }
    if let Ok(mut sketch) = T::decode(&mut Parts(parts)) {
        exercise(&mut sketch);
        reload(&sketch);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn cuckoo_filter_has_no_false_negatives(
        operations in vec((0..60_u32, 0..20), 0..300),
        expansion in 1..3_u16,
    ) {
        let (mut filter, mut model) = (new_cuckoo(8, expansion), Vec::new());
        for (number, choice) in operations {
            match (choice, model.iter().position(|it| *it == number)) {
                (0, _) => filter.compact(),
                (1..10, Some(position)) => {
                    prop_assert!(filter.delete(&item(model.swap_remove(position))));
                }
                _ => model.extend(filter.add(&item(number), 8, &UNLIMITED).map(|()| number)),
            }
            prop_assert!(model.iter().all(|it| filter.contains(&item(*it))));
        }
    }

    #[test]
    fn reloads_do_not_affect_top_k(adds in vec((0..30_u32, 0..20_u32), 0..100)) {
        let mut sketch = new_top_k(4, 3, 2, 0.9);
        let mut reloaded = sketch.clone();
        for (number, increment) in adds {
            reloaded = reload(&reloaded);
            let expelled = sketch.add(&item(number), increment);
            prop_assert_eq!(reloaded.add(&item(number), increment), expelled);
        }
        prop_assert_eq!(parts(&reloaded), parts(&sketch));
    }

    #[test]
    fn t_digest_is_monotonic_and_unaffected_by_reloads(
        batches in vec(vec(observation(), 1..40), 1..10),
        compression in 1..30_u32,
    ) {
        let (mut digest, mut reloaded) = (TDigest::new(compression), TDigest::new(compression));
        for batch in &batches {
            digest.add(batch).unwrap();
            reloaded.add(batch).unwrap();
            reloaded = reload(&reloaded);
        }
        // The text distinguishes 0 from -0.
        prop_assert_eq!(format!("{:?}", parts(&reloaded)), format!("{:?}", parts(&digest)));
        let values: Vec<_> = (0..=20).map(|it| digest.quantile(f64::from(it) / 20.0)).collect();
        prop_assert!(values.is_sorted(), "{values:?}");
        prop_assert_eq!((values[0], values[20]), (digest.min(), digest.max()));
        let ranks: Vec<_> = values.iter().map(|value| digest.weight_below(*value)).collect();
        prop_assert!(ranks.is_sorted(), "{ranks:?}");
        prop_assert!(!digest.trimmed_mean(0.1, 0.9).is_nan());
    }

    #[test]
    fn damaged_values_are_refused_or_usable(
        numbers in vec(prop_oneof![0..70_u64, any::<u64>(), Just(u64::MAX)], 24),
    ) {
        let limit = |_, total| total < 1 << 16;
        let mut digest = TDigest::new(10);
        digest.add(&[1.0, 2.0, 3.0]).unwrap();
        let count_min = CountMin::new(Dimensions { width: 2, depth: 2 }).unwrap();
        for (index, number) in numbers.into_iter().enumerate() {
            damage(&new_bloom(2, 2), index, number, |filter| {
                (0..8).for_each(|it| _ = filter.add(&item(it), &limit));
            });
            damage(&new_cuckoo(4, 2), index, number, |filter| {
                (0..8).for_each(|it| _ = filter.add(&item(it), 32, &limit));
                (0..8).for_each(|it| _ = filter.delete(&item(it)));
            });
            damage(&count_min, index, number, |sketch| _ = sketch.increment(b"a", 1));
            damage(&new_top_k(2, 2, 1, 0.9), index, number, |sketch| {
                (0..8).for_each(|it| _ = sketch.add(&item(it), it));
            });
            damage(&digest, index, number, |digest| {
                _ = (digest.add(&[2.5]), digest.quantile(0.5), digest.weight_below(1.5));
            });
        }
    }
}
