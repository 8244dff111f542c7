//! Compares the engine with a scan of its documents, and tests its limits. The syntax, the scores
//! and the replies are compared with Redis Stack in `tests/transcripts/search.txt`.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::*;

mod graphs;
mod shards;
mod shortcuts;

const SCHEMA: &str = "SCHEMA t TEXT NOSTEM u TEXT NOSTEM WEIGHT 2 g TAG INDEXMISSING n NUMERIC \
    s TAG SORTABLE v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
const WORDS: [&str; 8] = ["aa", "aab", "bb", "cc", "dd", "ee", "ff", "rare"];

/// The keyspace.
#[derive(Default)]
struct Keys {
    sources: BTreeMap<Vec<u8>, Source>,
    polls_left: Option<usize>,
}

impl Host for Keys {
    fn poll(&mut self) -> Result<(), Error> {
        match &mut self.polls_left {
            Some(0) => return Err(Error::Interrupted),
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(())
    }

    fn fetch(&mut self, keys: &[&[u8]], _: &Selection) -> Result<Fetched, Error> {
        let sources = keys.iter().map(|key| self.sources.get(*key).cloned()).collect();
        Ok(Fetched { sources, is_view_current: false })
    }
}

impl Keys {
    fn write(&mut self, view: View, changes: Vec<(String, Option<Source>)>) -> View {
        let borrowed = changes.iter().map(|(key, source)| (key.as_bytes(), source.as_ref()));
        let view = view.apply(borrowed, &mut |failure| panic!("{failure:?}"));
        for (key, source) in changes {
            self.sources.remove(key.as_bytes());
            self.sources.extend(source.map(|source| (key.into_bytes(), source)));
        }
        view
    }
}

fn empty_view(definition: &str) -> View {
    let words: Vec<&[u8]> = definition.split_whitespace().map(str::as_bytes).collect();
    View::new(Arc::new(Definition::parse(Words(&words)).expect("a valid definition")))
}

fn hash<V: AsRef<[u8]>>(fields: &[(&str, V)]) -> Option<Source> {
    let mut copy = HashFields::default();
    fields.iter().for_each(|(name, value)| copy.push(name.as_bytes(), value.as_ref()));
    Some(Source { contents: Contents::Hash(copy), expires_at_ms: None, stale_at_ms: None })
}

fn parse(view: &View, text: &str) -> Result<Query, Error> {
    let parameters = vec![(&b"zero"[..], &[0; 4][..])];
    let options = QueryOptions { dialect: 2, parameters, ..QueryOptions::default() };
    Query::parse(view.definition(), text.as_bytes(), &options)
}

fn request<'a>(view: &View, text: &str, sort_by: Option<&'a str>) -> Search<'a> {
    Search {
        query: parse(view, text).unwrap_or_else(|error| panic!("{text}: {error}")),
        scorer: Scorer::Bm25Std,
        needs_scores: true,
        needs_payloads: false,
        needs_explanations: false,
        sort_by: sort_by.map(|it| SortBy { property: it.as_bytes(), is_descending: false }),
        offset: 0,
        limit: usize::MAX,
        properties: Some(Vec::new()),
        projection: Projection::default(),
        highlight: None,
        summary: None,
    }
}

/// Returns the keys and scores in the order of the result.
fn search(view: &View, text: &str, sort_by: Option<&str>) -> Vec<(String, f64)> {
    let host = &mut Keys::default();
    let page = request(view, text, sort_by).run(view.clone(), &mut Context::new(host, usize::MAX));
    let hits = page.expect("the query succeeds").hits.into_iter();
    hits.map(|hit| (String::from_utf8_lossy(&hit.key).into_owned(), hit.score)).collect()
}

#[derive(Debug, Clone)]
struct Model {
    texts: [Vec<&'static str>; 2],
    tags: Vec<&'static str>,
    number: Option<i32>,
}

type Predicate = Box<dyn Fn(&Model) -> bool>;

impl Model {
    fn random(rng: &mut StdRng) -> Self {
        let mut words = |count: usize| -> Vec<&str> {
            let mut word = |_| WORDS[rng.random_range(0..7) + usize::from(rng.random_ratio(1, 50))];
            (0..count).map(&mut word).collect()
        };
        let (texts, mut tags) = ([words(4), words(2)], words(2));
        tags.truncate(rng.random_range(0..=2));
        Self { texts, tags, number: rng.random_bool(0.8).then(|| rng.random_range(-20..20)) }
    }

    fn source(&self) -> Option<Source> {
        let mut fields = vec![("t", self.texts[0].join(" ")), ("u", self.texts[1].join(", "))];
        fields.extend(self.tags.first().map(|first| ("s", first.to_uppercase())));
        fields.extend((!self.tags.is_empty()).then(|| ("g", self.tags.join(" , "))));
        fields.extend(self.number.map(|number| ("n", number.to_string())));
        let mut fields: Vec<_> =
            fields.into_iter().map(|(name, it)| (name, it.into_bytes())).collect();
        fields.extend(self.number.map(|number| ("v", (number as f32).to_le_bytes().to_vec())));
        hash(&fields)
    }
}

fn random_query(rng: &mut StdRng, depth: u32) -> (String, Predicate) {
    let [a, b] = [(); 2].map(|()| *WORDS.choose(rng).expect("a word"));
    let (field, low) = (rng.random_range(0..2), rng.random_range(-20..20));
    let name = ["t", "u"][field];
    let has =
        move |it: &Model, test: &dyn Fn(&str) -> bool| it.texts.concat().into_iter().any(test);
    match rng.random_range(0..if depth == 0 { 10 } else { 20 }) {
        0 => (a.into(), Box::new(move |it| has(it, &|word| word == a))),
        1 => (format!("@{name}:{a}"), Box::new(move |it| it.texts[field].contains(&a))),
        2 => (format!("{a}*"), Box::new(move |it| has(it, &|word| word.starts_with(a)))),
        3 => ("w'?a*'".into(), Box::new(move |it| has(it, &|word| &word[1..2] == "a"))),
        4 => {
            let has_pair = move |text: &Vec<&str>| text.windows(2).any(|pair| pair == [a, b]);
            (format!("\"{a} {b}\""), Box::new(move |it| it.texts.iter().any(has_pair)))
        }
        5 => {
            let is_close = move |words: &[&str]| {
                let places = |word| (0..words.len()).filter(move |at| words[*at] == word);
                places(a).any(|x| places(b).any(|y| (1..=2).contains(&x.abs_diff(y))))
            };
            (format!("(@t:({a} {b})=>{{$slop:1}})"), Box::new(move |it| is_close(&it.texts[0])))
        }
        6 => (
            format!("@g:{{{a}|{b}}}"),
            Box::new(move |it| it.tags.contains(&a) || it.tags.contains(&b)),
        ),
        7 => ("ismissing(@g)".into(), Box::new(|it| it.tags.is_empty())),
        8 => (
            format!("@n:[({low} {}]", low + 9),
            Box::new(move |it| it.number.is_some_and(|number| number > low && number <= low + 9)),
        ),
        9 => (
            "@v:[VECTOR_RANGE 25 $zero]".into(),
            Box::new(|it| it.number.is_some_and(|number| number.abs() <= 5)),
        ),
        choice => {
            let ((left, x), (right, y)) =
                (random_query(rng, depth - 1), random_query(rng, depth - 1));
            match choice {
                10..14 => (format!("({left} {right})"), Box::new(move |it| x(it) && y(it))),
                14..17 => (format!("({left} | {right})"), Box::new(move |it| x(it) || y(it))),
                17 => (format!("({left} ~{right})"), x),
                _ => (format!("-{left}"), Box::new(move |it| !x(it))),
            }
        }
    }
}

/// Merges start and finish at random, while documents are replaced and deleted.
#[test]
fn queries_agree_with_a_scan_whatever_the_segments() {
    for seed in 0..4 {
        let (rng, mut keys) = (&mut StdRng::seed_from_u64(seed), Keys::default());
        let (mut view, mut running) = (empty_view(SCHEMA), None::<Merge>);
        let mut models = BTreeMap::<String, Model>::new();
        for round in 0..80 {
            let mut changes = Vec::new();
            for _ in 0..*[1, 1, 3, 30, 200].choose(rng).expect("a size") {
                let key = format!("k{}", rng.random_range(0..100 << seed));
                let model = rng.random_bool(0.8).then(|| Model::random(rng));
                changes.push((key.clone(), model.as_ref().and_then(Model::source)));
                models.remove(&key);
                models.extend(model.map(|model| (key, model)));
            }
            view = keys.write(view, changes);
            if let Some(merge) = running.take_if(|_| rng.random_bool(0.3)) {
                view = view.with_merged(merge.run());
            }
            running = running.or_else(|| view.next_merge(None));
            while let Some(merge) = view.next_merge(running.as_ref()).filter(|_| rng.random()) {
                view = view.with_merged(merge.run());
            }
            // One segment without deletions must give the same scores and the same order.
            let in_order = view.keys().map(|key| (key, keys.sources.get(key)));
            let compact = empty_view(SCHEMA).apply(in_order, &mut drop);
            for _ in 0..3 {
                let (text, predicate) = random_query(rng, 2);
                let context = format!("seed {seed}, round {round}: {text}");
                let sort_by = *[None, Some("n"), Some("s")].choose(rng).expect("an order");
                let hits = search(&view, &text, sort_by);
                assert_eq!(hits, search(&compact, &text, sort_by), "{context}");
                let numbers = hits.iter().map(|hit| models[&hit.0].number.unwrap_or(i32::MAX));
                assert!(sort_by != Some("n") || numbers.is_sorted(), "{context}");
                let mut found: Vec<&String> = hits.iter().map(|hit| &hit.0).collect();
                found.sort();
                let expected = models.iter().filter(|it| predicate(it.1));
                assert_eq!(found, Vec::from_iter(expected.clone().map(|it| it.0)), "{context}");

                let nearest = search(&view, &format!("({text})=>[KNN 3 @v $zero AS d]"), Some("d"));
                let nearest = nearest.iter().map(|hit| models[&hit.0].number.map(i32::abs));
                let mut expected =
                    Vec::from_iter(expected.filter_map(|it| it.1.number.map(i32::abs)));
                expected.sort_unstable();
                assert!(nearest.eq(expected.into_iter().take(3).map(Some)), "{context}");
            }
        }
    }
}

#[test]
fn merges_bound_the_segments_and_free_deleted_documents() {
    let (mut view, mut keys, mut copied) = (empty_view("SCHEMA n NUMERIC"), Keys::default(), 0);
    for number in 0..3000 {
        view = keys
            .write(view, vec![(format!("k{}", number % 1000), hash(&[("n", number.to_string())]))]);
        while let Some(merge) = view.next_merge(None) {
            copied += merge.document_count();
            view = view.with_merged(merge.run());
        }
        assert!(view.statistics().segments < 32, "after {number} writes");
        assert!(view.deleted_bytes() * 3 <= view.heap_bytes(), "after {number} writes");
    }
    assert!(copied < 3000 * 25, "merges have copied {copied} documents");
}

#[test]
fn unchanged_indexed_values_keep_their_document() {
    let (view, mut keys) = (empty_view(SCHEMA), Keys::default());
    let view = keys.write(view, vec![("k".into(), hash(&[("t", "aa"), ("other", "1")]))]);
    let after = keys.write(view.clone(), vec![("k".into(), hash(&[("t", "aa"), ("other", "2")]))]);
    assert!(Arc::ptr_eq(&view.parts[0].segment, &after.parts[0].segment) && after.parts.len() == 1);
}

#[test]
fn document_that_changes_after_the_view_is_checked_again() {
    let (mut keys, doc) =
        (Keys::default(), |key: &str, text| (key.to_owned(), hash(&[("t", text)])));
    let view = keys.write(empty_view(SCHEMA), vec![doc("a", "aa"), doc("b", "aa"), doc("c", "aa")]);
    keys.write(view.clone(), vec![doc("a", "bb"), doc("b", "aa bb")]);
    let mut search = Search { limit: 2, properties: None, ..request(&view, "aa", None) };
    let cx = &mut Context::new(&mut keys, usize::MAX);
    let Page { total, hits, .. } = search.run(view, cx).expect("changes are accepted");
    let found: Vec<_> = hits.iter().map(|hit| (&*hit.key, hit.properties[0].1.clone())).collect();
    assert_eq!(found, [(&b"b"[..], Value::text(b"aa bb")), (b"c", Value::text(b"aa"))]);
    assert_eq!(total, 2);
}

#[test]
fn expired_keys_and_fields_are_hidden_before_they_are_deleted() {
    let (mut keys, source) = (Keys::default(), hash(&[("t", "aa"), ("n", "1")]).expect("a hash"));
    let expiring = Source { expires_at_ms: Some(10), ..source.clone() };
    let losing_text = Source { stale_at_ms: Some(20), ..source };
    let changes = vec![("key".into(), Some(expiring)), ("field".into(), Some(losing_text))];
    let view = keys.write(empty_view(SCHEMA), changes);
    keys.sources.insert(b"field".into(), hash(&[("n", "1")]).expect("a hash"));
    for (now_ms, expected) in [(9, [2, 2]), (10, [1, 1]), (20, [0, 1])] {
        let view = view.clone().without_expired(now_ms, &mut Context::new(&mut keys, usize::MAX));
        let view = view.expect("the host does not fail");
        assert_eq!(["aa", "@n:[1]"].map(|text| search(&view, text, None).len()), expected);
    }
}

/// Redis stops silently after 200 terms.
#[test]
fn patterns_expand_to_all_terms_and_stop_only_with_an_error() {
    let changes =
        (0..1000).map(|number| (format!("k{number}"), hash(&[("t", format!("word{number}x"))])));
    let mut keys = Keys::default();
    let view = keys.write(empty_view(SCHEMA), changes.collect());
    for text in ["wor*", "*rd*", "w'*x'"] {
        assert_eq!(search(&view, text, None).len(), 1000, "{text}");
    }
    let result =
        request(&view, "wor*", None).run(view.clone(), &mut Context::new(&mut keys, 10_000));
    assert!(matches!(result, Err(Error::Invalid(text)) if text.contains("more than 10000 bytes")));
    keys.polls_left = Some(1);
    let mut slow = request(&view, &"*rd* ".repeat(100), None);
    assert_eq!(
        slow.run(view, &mut Context::new(&mut keys, usize::MAX)).map(drop),
        Err(Error::Interrupted)
    );
}

#[test]
fn every_element_type_has_every_metric() {
    for name in ["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"] {
        // The length is no multiple of a SIMD register.
        let [a, b] = [[3.0, 0.0], [3.0, 4.0]].map(|pair| [&[0.0; 41][..], &pair].concat());
        for (metric, expected) in [("L2", 16.0), ("IP", -8.0), ("COSINE", 0.4)] {
            let view = empty_view(&format!(
                "SCHEMA v VECTOR HNSW 6 TYPE {name} DIM 43 DISTANCE_METRIC {metric}"
            ));
            let FieldKind::Vector(options) = view.definition().fields[0].kind else {
                panic!("a vector")
            };
            let [a, b] = [&a, &b].map(|vector| {
                let mut blob = Vec::new();
                assert!(vector.iter().all(|it| options.format.element_type.encode(*it, &mut blob)));
                blob
            });
            let view = Keys::default().write(view, vec![("k".into(), hash(&[("v", a)]))]);
            let options =
                QueryOptions { dialect: 2, parameters: vec![(b"b", &b)], ..Default::default() };
            let query =
                Query::parse(view.definition(), b"*=>[KNN 1 @v $b]", &options).expect("a query");
            let distance = query.distances[0].of(&view, view::Address { part: 0, doc: 0 });
            assert!(
                distance.is_some_and(|it| (it - expected).abs() < 1e-6),
                "{name} {metric}: {distance:?}"
            );
        }
    }
}

#[test]
fn nesting_has_a_limit() {
    let view = empty_view(SCHEMA);
    for (open, close) in [("(", ")"), ("-", ""), ("~(aa | ", ")")] {
        let nested = |depth: usize| format!("{}aa{}", open.repeat(depth), close.repeat(depth));
        search(&view, &nested(60), None);
        assert!(parse(&view, &nested(100_000)).is_err_and(|it| it.to_string().contains("nested")));
    }
    for open in ["(", "-", "!", "abs(", "2^"] {
        let error = Expression::parse(open.repeat(10_000).as_bytes()).expect_err("too deep");
        assert!(error.to_string().contains("nested"), "{open}");
    }
}

#[test]
fn numbers_are_formatted_as_in_c() {
    for (number, text) in [
        (0.1 + 0.2, "0.3"),
        (1_700_000_000.123_456, "1700000000.12"),
        (1e15, "1000000000000000"),
        (1e19, "1e+19"),
        (-0.000_012_5, "-1.25e-05"),
        (999_999_999_999.9, "1e+12"),
        (f64::NEG_INFINITY, "-inf"),
        (f64::NAN, "nan"),
    ] {
        assert_eq!(format_number(number, 12), text);
    }
    assert_eq!(value::format_exact(1_700_000_000.123_456), "1700000000.123456");
}

#[test]
fn groups_from_columns_are_the_same_as_groups_from_rows() {
    let (rng, mut keys) = (&mut StdRng::seed_from_u64(4), Keys::default());
    let mut view = empty_view(SCHEMA);
    for count in [700, 1, 300] {
        let change = |_| (format!("k{}", rng.random_range(0..2000)), Model::random(rng).source());
        view = keys.write(view, (0..count).map(change).collect());
    }
    let name = |text: &str| Name::from(text.as_bytes());
    let reducer = |line: &str| {
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        (Reducer::parse(words[0], Words(&words[1..])).expect("a reducer"), name(line))
    };
    let reducers = ["COUNT", "AVG n", "MIN n", "SUM s", "QUANTILE n 0.3", "FIRST_VALUE __key BY n"];
    for by in ["", "s", "n", "s n"] {
        // Any earlier step makes the pipeline build rows.
        let [columns, rows] = [None, Some(Step::Limit { offset: 0, count: 9999 })].map(|first| {
            let group = Step::Group(
                by.split_whitespace().map(name).collect(),
                reducers.map(reducer).into(),
            );
            let (query, steps) =
                (parse(&view, "*").expect("a query"), first.into_iter().chain([group]));
            let mut pipeline =
                Aggregation::new(view.definition(), query, steps.collect(), (None, false))
                    .expect("a pipeline");
            let cx = &mut Context::new(&mut keys, usize::MAX);
            pipeline
                .run(view.clone(), cx)
                .and_then(|()| pipeline.read(usize::MAX, cx))
                .expect("rows")
        });
        assert_eq!(columns, rows, "{by}");
    }
}

#[test]
fn expiry_times_change_in_place_also_during_a_merge() {
    let (rng, mut keys) = (&mut StdRng::seed_from_u64(5), Keys::default());
    let (mut view, mut running) = (empty_view(SCHEMA), None::<Merge>);
    let mut model = Vec::<(String, Option<u64>)>::new();
    for _ in 0..100 {
        let mut changes = Vec::new();
        for number in rand::seq::index::sample(rng, 1000, 40) {
            let (key, expires_at_ms) =
                (format!("k{number}"), rng.random_bool(0.7).then(|| rng.random_range(0..100)));
            let source = hash(&[("t", "aa")]).filter(|_| rng.random_bool(0.8));
            match (model.iter().position(|it| it.0 == key), &source) {
                (Some(at), Some(_)) => model[at].1 = expires_at_ms,
                (Some(at), None) => _ = model.remove(at),
                (None, _) => model.extend(source.is_some().then(|| (key.clone(), expires_at_ms))),
            }
            changes.push((key, source.map(|it| Source { expires_at_ms, ..it })));
        }
        view = keys.write(view, changes);
        view = running.take().into_iter().fold(view, |view, merge| view.with_merged(merge.run()));
        running = view.next_merge(None);
        let (now_ms, cx) = (rng.random_range(0..30), &mut Context::new(&mut keys, usize::MAX));
        let expected = model.iter().filter(|it| it.1.is_none_or(|at| at > now_ms));
        let current = view.clone().without_expired(now_ms, cx).expect("the host does not fail");
        assert!(current.keys().eq(expected.map(|it| it.0.as_bytes())));
    }
}
