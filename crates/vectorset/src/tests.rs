use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_hnsw::{Point, Walk};

use super::*;

const QUANTIZATIONS: [Quantization; 3] =
    [Quantization::Float32, Quantization::Int8, Quantization::Binary];

const QUERY: Query<'_> = Query { count: 10, ef: 40, filter: None, filter_ef: 0, is_exact: false };

#[derive(Debug, Clone, PartialEq)]
enum Saved {
    Number(u64),
    Text(Vec<u8>),
}

impl Source for std::slice::Iter<'_, Saved> {
    fn unsigned(&mut self) -> Result<u64, Corrupt> {
        let Some(Saved::Number(number)) = self.next() else { return Err(Corrupt("no number")) };
        Ok(*number)
    }

    fn bytes(&mut self) -> Result<Cow<'_, [u8]>, Corrupt> {
        let Some(Saved::Text(text)) = self.next() else { return Err(Corrupt("no string")) };
        Ok(Cow::Borrowed(text))
    }
}

fn save(set: &VectorSet) -> Vec<Saved> {
    let (mut items, mut cursor) = (Vec::new(), SaveCursor::default());
    let mut write = |item: Item<'_>| match (item, items.last_mut()) {
        (Item::Unsigned(number), _) => items.push(Saved::Number(number)),
        (Item::Bytes(text), _) => items.push(Saved::Text(text.to_vec())),
        (Item::BytesHeader(_), _) => items.push(Saved::Text(Vec::new())),
        (Item::BytesChunk(chunk), Some(Saved::Text(text))) => text.extend(chunk),
        (Item::BytesChunk(_), _) => panic!("a chunk without a header"),
    };
    while !set.save_step(&mut cursor, 2, &mut write) {}
    items
}

fn load(items: &[Saved]) -> Result<VectorSet, Corrupt> {
    VectorSet::load(&mut items.iter())
}

fn new_set(dimensions: usize, quantization: Quantization, m: usize) -> VectorSet {
    VectorSet::new(Settings { dimensions, quantization, m }, None)
}

fn check_graph(set: &VectorSet) {
    set.graph.assert_invariants();
}

/// Returns vectors around 20 centers.
fn clustered(count: usize, seed: u64) -> Vec<Vec<f32>> {
    let random = |rng: &mut StdRng| Vec::from_iter((0..24).map(|_| rng.random_range(-1f32..1.0)));
    let centers = Vec::from_iter((0..20).map(|seed| random(&mut StdRng::seed_from_u64(seed))));
    let rng = &mut StdRng::seed_from_u64(100 + seed);
    let near =
        |at: usize| centers[at % 20].iter().zip(random(rng)).map(|(a, b)| a + b / 2.0).collect();
    (0..count).map(near).collect()
}

fn fill(set: &mut VectorSet, prefix: &str, vectors: &[Vec<f32>]) {
    for (at, vector) in vectors.iter().enumerate() {
        set.insert(format!("{prefix}{at}").as_bytes(), vector, 100);
    }
}

fn search<'a>(set: &'a VectorSet, target: &[f32], query: &Query<'_>) -> Vec<Match<'a>> {
    set.search(target, query, set.filter_budget()).expect("the filter is cheap")
}

/// Returns the share of results that are as near as the last result of an exact search.
fn recall(set: &VectorSet, query: Query<'_>) -> f64 {
    let hits = clustered(100, 9).into_iter().map(|target| {
        let exact = search(set, &target, &Query { is_exact: true, ..query });
        let bound = exact[query.count - 1].distance;
        search(set, &target, &query).iter().filter(|it| it.distance <= bound).count()
    });
    hits.sum::<usize>() as f64 / (100 * query.count) as f64
}

#[track_caller]
fn assert_recall(set: &VectorSet, query: Query<'_>) {
    check_graph(set);
    let recall = recall(set, query);
    assert!(recall >= 0.97, "{set:?} has a recall of {recall}");
}

#[derive(Debug, Clone)]
enum Change {
    Insert(u8, [i8; 3]),
    Remove(u8),
    SetAttribute(u8, Vec<u8>),
}

impl Change {
    fn apply(&self, set: &mut VectorSet) -> bool {
        match self {
            Self::Insert(name, vector) => set.insert(&[*name], &vector.map(f32::from), 8),
            Self::Remove(name) => set.remove(&[*name]),
            Self::SetAttribute(name, text) => set.set_attribute(&[*name], text),
        }
    }
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let change = (0..7, 0..60u8, prop::array::uniform3(-2..3i8), vec(any::<u8>(), 0..2));
    let change = change.prop_map(|(kind, name, vector, text)| match kind {
        0..4 => Change::Insert(name, vector),
        4..6 => Change::Remove(name),
        _ => Change::SetAttribute(name, text),
    });
    vec(change, 0..150)
}

struct MoveAll;

impl Relocator for MoveAll {
    fn has_budget(&self) -> bool {
        false
    }

    fn should_move<T>(&mut self, _: &Arc<[T]>) -> bool {
        true
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn agrees_with_a_map(changes in changes(), kind in 0..3usize) {
        let mut set = new_set(3, QUANTIZATIONS[kind], 4);
        let mut model: BTreeMap<u8, ([i8; 3], Vec<u8>)> = BTreeMap::new();
        for change in changes {
            let result = change.apply(&mut set);
            let expected = match change {
                Change::Insert(name, vector) => {
                    let is_new = !model.contains_key(&name);
                    model.entry(name).or_default().0 = vector;
                    is_new
                }
                Change::Remove(name) => model.remove(&name).is_some(),
                Change::SetAttribute(name, text) => model.get_mut(&name).map(|it| it.1 = text).is_some(),
            };
            prop_assert_eq!(result, expected);
            check_graph(&set);
        }
        prop_assert!(set.names_from(Bound::Unbounded).map(|name| &name[0]).eq(model.keys()));
        prop_assert_eq!(set.attribute_count(), model.values().filter(|it| !it.1.is_empty()).count());
        for (name, (vector, text)) in model {
            let element = set.get(&[name]).expect("the element exists");
            prop_assert_eq!(element.attribute().unwrap_or_default(), text);
            prop_assert_eq!(element.vector().row, set.vectors.format.encode(&vector.map(f32::from)));
        }
    }

    /// The vectors are random, equal, nearly equal, parallel, zero, tiny, huge or not finite.
    #[test]
    fn invariants_hold_for_awkward_vectors(seed: u64, dimensions in 1..70usize, kind in 0..3usize) {
        let mut set = new_set(dimensions, QUANTIZATIONS[kind], 4);
        let rng = &mut StdRng::seed_from_u64(seed);
        for removals in [0.1, 0.9] {
            for _ in 0..200 {
                let name = [rng.random_range(0..100u8)];
                let pattern = if rng.random() { rng.random_range(0..4) } else { rng.random() };
                let pattern = &mut StdRng::seed_from_u64(pattern);
                let factors = [0.0, 1e-42, 1e38, 0.3, f32::INFINITY];
                let factor = factors.get(rng.random_range(0..15)).copied().unwrap_or(1.0);
                let component = |_| factor * pattern.random_range(-1f32..1.0);
                let mut vector = Vec::from_iter((0..dimensions).map(component));
                vector[0] += [0.0, 0.0, 1e-6, 1e-2][rng.random_range(0..4)];
                match rng.random_bool(removals) {
                    true => set.remove(&name),
                    false => set.insert(&name, &vector, 8),
                };
                check_graph(&set);
            }
            if !set.is_empty() {
                check_graph(&load(&save(&set))?);
            }
        }
    }

    /// A replica loads a snapshot and then applies the same commands as its primary.
    #[test]
    fn copies_are_independent_and_develop_alike(before in changes(), after in changes(), kind in 0..3usize) {
        let mut set = new_set(3, QUANTIZATIONS[kind], 4);
        before.iter().for_each(|change| _ = change.apply(&mut set));
        set.insert(b"last", &[1.0, 2.0, 3.0], 8);
        let (snapshot, saved, mut unshared) = (set.clone(), save(&set), set.clone());
        let (mut loaded, mut cursor) = (load(&saved)?, 0);
        unshared.unshare();
        for change in &after {
            for set in [&mut set, &mut loaded, &mut unshared] {
                change.apply(set);
            }
            if loaded.defragment(&mut MoveAll, &mut cursor) {
                cursor = 0;
            }
        }
        prop_assert_eq!(save(&snapshot), saved);
        prop_assert_eq!(save(&loaded), save(&set));
        prop_assert_eq!(save(&unshared), save(&set));
    }

    #[test]
    fn damaged_input_is_rejected_or_gives_a_valid_set(
        changes in changes(),
        damage in vec((any::<prop::sample::Index>(), 0..40u64), 40),
    ) {
        let mut set = new_set(3, Quantization::Int8, 4);
        changes.iter().take(30).for_each(|change| _ = change.apply(&mut set));
        for (at, number) in damage {
            let mut items = save(&set);
            *at.get_mut(&mut items) = Saved::Number(number);
            if let Ok(mut loaded) = load(&items) {
                check_graph(&loaded);
                changes.iter().for_each(|change| _ = change.apply(&mut loaded));
                check_graph(&loaded);
            }
        }
    }
}

/// Serializes elements of one dimension, each with the IDs that it links to in each layer.
fn graph_items(elements: &[&[&[u64]]]) -> Vec<Saved> {
    let mut items = Vec::from([1, elements.len() as u64, 1 | 4 << 8, 0].map(Saved::Number));
    for (id, layers) in elements.iter().enumerate() {
        let mut numbers = vec![id as u64, (layers.len() as u64 - 1) | 1 << 24];
        for links in *layers {
            numbers.extend([&[links.len() as u64, 99], *links, &[0]].concat());
        }
        items.extend([Saved::Text(vec![id as u8]), Saved::Text(vec![127])]);
        items.push(Saved::Number(numbers.len() as u64 + 1));
        items.extend(numbers.into_iter().chain([0]).map(Saved::Number));
    }
    items
}

#[test]
fn invalid_elements_are_rejected() {
    let fault = |elements: &[&[&[u64]]]| load(&graph_items(elements)).expect_err("it is invalid").0;
    assert!(fault(&[&[&[7]]]).contains("missing element"));
    assert!(fault(&[&[&[][..]; 18]]).contains("invalid level"));
    assert!(fault(&[]).contains("invalid size"));
}

#[test]
fn self_links_duplicate_links_and_one_way_links_are_dropped() {
    let check = |elements: &[&[&[u64]]]| {
        let mut set = load(&graph_items(elements)).expect("the elements are valid");
        assert_eq!(set.len(), elements.len());
        for id in 0..elements.len() {
            check_graph(&set);
            assert!(set.remove(&[id as u8]));
        }
    };
    check(&[&[&[1]], &[&[]]]);
    check(&[&[&[0]]]);
    check(&[&[&[0, 0], &[0, 0]]]);
    check(&[&[&[1], &[1]], &[&[0]]]);
    check(&[&[&[1, 1]], &[&[0, 0]]]);
    check(&[&[&[3, 1, 0, 0, 2]], &[&[0, 2, 3, 3]], &[&[1, 3]], &[&[2, 0, 1]]]);
}

#[test]
fn disconnected_and_overfull_graphs_are_repaired() {
    let (hub, leaf): (&[&[u64]], &[&[u64]]) = (&[&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10], &[]], &[&[0]]);
    let star = [&[hub][..], &[leaf; 10], &[&[&[], &[]]]].concat();
    check_graph(&load(&graph_items(&star)).expect("the star is valid"));
    let triangles: [&[&[u64]]; 6] =
        [&[&[2, 1]], &[&[0, 2]], &[&[1, 0]], &[&[5, 4]], &[&[3, 5]], &[&[4, 3]]];
    check_graph(&load(&graph_items(&triangles)).expect("two rings are valid"));
}

#[test]
fn projection_is_saved_in_chunks() {
    let settings = Settings { dimensions: 24, quantization: Quantization::Int8, m: 16 };
    let mut set = VectorSet::new(settings, Projection::new(100, 24));
    fill(&mut set, "", &clustered(3, 0));
    let loaded = load(&save(&set)).expect("the set is valid");
    let [a, b] = [&set, &loaded].map(|set| set.projection().map(Projection::as_bytes));
    assert_eq!(a, b);
    assert!(Projection::new(65_536, 257).is_none());
}

/// The entries are from `DUMP` payloads of Redis 8.8.
#[test]
fn projection_has_the_scale_of_redis() {
    for (dimensions, bits) in [(6, 0x3ed1_05ec), (300, 0x3d6c_7b90), (384, 0x3d51_05ec)] {
        let projection = Projection::new(dimensions, 1).expect("it is small");
        assert_eq!(projection.matrix[0].to_bits(), bits, "{dimensions}");
    }
}

#[test]
fn recall_stays_high_through_updates_and_removals() {
    for quantization in QUANTIZATIONS {
        let mut set = new_set(24, quantization, 16);
        fill(&mut set, "", &clustered(4000, 0));
        assert_recall(&set, QUERY);
        fill(&mut set, "", &clustered(2000, 1));
        assert_recall(&set, QUERY);
        // Whole clusters are removed, and most of the others.
        for at in (0..4000).filter(|at| at % 20 < 5 || at % 7 > 0) {
            assert!(set.remove(at.to_string().as_bytes()));
        }
        assert_recall(&set, QUERY);
    }
}

#[test]
fn equal_vectors_are_reachable_and_do_not_hide_others() {
    let (mut set, vectors) = (new_set(24, Quantization::Int8, 16), clustered(6000, 0));
    for (at, vector) in vectors.iter().enumerate() {
        set.insert(at.to_string().as_bytes(), if at % 10 == 3 { &vectors[3] } else { vector }, 100);
    }
    let found = search(&set, &vectors[3], &Query { count: 600, ..QUERY });
    assert_eq!(found.iter().filter(|it| it.element.name().ends_with(b"3")).count(), 600);
    assert_recall(&set, QUERY);
}

/// The test suite of redis-py expects that of binary vectors whose components are all positive.
#[test]
fn equal_vectors_give_the_graph_the_same_height_as_others() {
    let [mut equal, mut distinct] = [(); 2].map(|()| new_set(24, Quantization::Binary, 8));
    fill(&mut equal, "elem", &vec![vec![1.0; 24]; 100]);
    fill(&mut distinct, "elem", &clustered(100, 0));
    check_graph(&equal);
    assert!(equal.max_level() > 0 && equal.max_level() == distinct.max_level());
}

#[test]
fn search_does_not_visit_every_copy_of_a_vector() {
    let (mut set, vectors) = (new_set(24, Quantization::Int8, 16), clustered(200, 0));
    fill(&mut set, "", &vectors);
    for name in (0..3000).map(|at| format!("copy{at}")) {
        // A copy that became the entry point would be a shortcut to the oldest copies.
        if set.graph.level_for(name.as_bytes()) == 0 {
            set.insert(name.as_bytes(), &vectors[3], 100);
        }
    }
    let (graph, vectors) = (&set.graph, &set.vectors);
    let target = vectors.get(3);
    let walk =
        Walk { graph, vectors, target, ef: 10, expansions_max: usize::MAX, skips_equal: false };
    let mut visits = 0;
    let (found, _) = walk.search(walk.descend_to(0), 0, |_| {
        visits += 1;
        true
    });
    assert!(found.iter().all(|it| vectors.get(it.id()).is_equivalent(target)));
    assert!(found.len() == 10 && visits < 200, "{visits} visits");
}

#[test]
fn filtered_search_finds_the_nearest_matches() {
    let mut set = new_set(24, Quantization::Int8, 16);
    fill(&mut set, "", &clustered(4000, 0));
    for at in 0..4000 {
        set.set_attribute(at.to_string().as_bytes(), format!(r#"{{"n":{at}}}"#).as_bytes());
    }
    let filter = Filter::parse(b".n % 7 == 0").expect("a valid filter");
    let query = Query { filter: Some(&filter), filter_ef: 400, ..QUERY };
    assert_recall(&set, query);
    assert!(recall(&set, Query { filter_ef: 1, ..query }) < 0.5);
    let found = search(&set, &clustered(1, 5)[0], &query);
    let number = |it: &Match<'_>| String::from_utf8_lossy(it.element.name()).parse::<u32>();
    assert!(found.iter().all(|it| number(it).is_ok_and(|number| number % 7 == 0)));
}

#[test]
fn extreme_components_give_valid_distances() {
    let extremes = [0.0, 1e-44, 1e-30, -1e30, f32::MAX, f32::INFINITY, f32::NAN];
    for quantization in QUANTIZATIONS {
        let mut set = new_set(2, quantization, 4);
        fill(
            &mut set,
            "",
            &Vec::from_iter(extremes.iter().flat_map(|a| extremes.map(|b| vec![*a, b]))),
        );
        check_graph(&load(&save(&set)).expect("the set is valid"));
        let found = search(&set, &[1e-30, 1e-30], &Query { count: 100, ..QUERY });
        assert!(
            found[0].score() > 0.99 && found.iter().all(|it| (0.0..=1.0).contains(&it.score()))
        );
    }
}
