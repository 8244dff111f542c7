use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

fn elements(
    array: &SparseArray,
    range: RangeInclusive<u64>,
    is_reverse: bool,
) -> Vec<(u64, Vec<u8>)> {
    let mut elements = Vec::new();
    array.scan(&range, is_reverse, |index, value| {
        elements.push((index, value.to_vec()));
        ControlFlow::Continue(())
    });
    elements
}

#[test]
fn agrees_with_a_map_and_leaves_its_clones_unchanged() {
    for _ in 0..6 {
        let seed = rand::random();
        eprintln!("seed {seed}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let (mut array, mut model) = (SparseArray::default(), BTreeMap::new());
        let (scale, mut clones) =
            ([1, 1 << 20, u64::MAX / 4000][rng.random_range(0..3)], Vec::new());
        for step in 0..3000 {
            let index = rng.random_range(0..3000) * scale;
            let range = index..=index + rng.random_range(0..[3, 3, 200][step % 3]) * scale;
            match rng.random_range(0..100) {
                0..3 => {
                    let count = model.extract_if(range.clone(), |_, _| true).count();
                    assert_eq!(array.remove(&range), count);
                }
                3..10 => {
                    let expected =
                        model.range(range.clone()).rev().map(|(at, it)| (*at, Vec::clone(it)));
                    assert_eq!(elements(&array, range.clone(), true), Vec::from_iter(expected));
                    let stop = model.range(range.clone()).find(|(_, it)| it.len() > 100);
                    let stopped_at = array.scan_values(&range, |value| value.len() <= 100);
                    assert_eq!(stopped_at, stop.map(|(at, _)| *at));
                    assert_eq!(array.size_of(&range).count, model.range(range).count());
                }
                10 if step % 8 == 0 => clones.push((array.clone(), model.clone())),
                11 if step % 4 == 0 => {
                    // The indexes ascend, except perhaps the last one.
                    let mut builder = Builder::default();
                    assert!(model.iter().all(|(at, value)| builder.add(*at, value)));
                    if step % 8 == 0 {
                        assert_eq!(builder.add(index, b""), model.insert(index, vec![]).is_none());
                    }
                    array = builder.finish();
                }
                _ => {
                    let value = vec![step as u8; rng.random_range(0..[4, 200, 900][step % 3])];
                    assert_eq!(array.set(index, &value), model.insert(index, value).is_none());
                }
            }
            assert_eq!(array.get(index), model.get(&index).map(Vec::as_slice));
            assert_eq!(array.last_index(), model.keys().next_back().copied());
        }
        for (array, model) in clones.into_iter().chain([(array, model)]) {
            assert_eq!(array.size().count, model.len());
            assert_eq!(elements(&array, 0..=u64::MAX, false), Vec::from_iter(model));
        }
    }
}

#[test]
fn memory_does_not_depend_on_the_gaps() {
    for (step, bytes_max) in [(1, 8), (100, 10), (10_000_000, 13)] {
        let mut array = SparseArray::default();
        (0..5000).for_each(|n| _ = array.set(n * step, b"123"));
        assert!(array.size().bytes <= 5000 * bytes_max, "{:?}", array.size());
        (5000..10_000).rev().for_each(|n| _ = array.set(n * step, b"123"));
        assert!(array.size().bytes <= 12_000 * bytes_max, "descending: {:?}", array.size());
    }
}
