//! Plans give the same results on the parts of an index as on the whole.

use super::*;

fn slot(key: &[u8]) -> u16 {
    key.iter().map(|byte| u16::from(*byte)).sum::<u16>() % 8
}

fn filled() -> (Keys, View) {
    let (rng, mut keys) = (&mut StdRng::seed_from_u64(2), Keys::default());
    let mut view = empty_view(SCHEMA);
    for _ in 0..3 {
        let change = |_| (format!("k{}", rng.random_range(0..400)), Model::random(rng).source());
        view = keys.write(view, (0..200).map(change).collect());
    }
    (keys, view)
}

/// Runs a plan on three shards of different sizes, and returns the plan that has combined them.
fn on_shards<P: Plan>(
    keys: &mut Keys,
    view: &View,
    new: &dyn Fn() -> P,
) -> Result<(P, P::Output), Error> {
    let cx = &mut Context::new(keys, usize::MAX);
    let views = [0b1, 0b110, 0b1111_1000]
        .map(|bits| view.clone().restricted(&Slots::new(&[bits], slot), &[], cx));
    let (views, mut plan) = (views.into_iter().collect::<Result<Vec<_>, _>>()?, new());
    if let Some(query) = plan.scored_query() {
        let parts: Vec<_> =
            views.iter().map(|it| Corpus::measure(it, query, cx)).collect::<Result<_, _>>()?;
        cx.corpus = Some(Corpus::sum(&Vec::from_iter(parts.iter().map(Vec::as_slice)))?.into());
    }
    let parts: Vec<_> =
        views.into_iter().map(|it| new().run_part(it, cx)).collect::<Result<_, _>>()?;
    let output = plan.combine(&Vec::from_iter(parts.iter().map(Vec::as_slice)), cx)?;
    Ok((plan, output))
}

#[test]
fn searches_have_the_same_totals_scores_and_orders() {
    let ((mut keys, view), rng) = (filled(), &mut StdRng::seed_from_u64(3));
    for round in 0..60 {
        let (mut text, mut sort_by) =
            (random_query(rng, 2).0, [None, Some("n"), Some("s")][round % 3]);
        if round % 4 == 0 {
            (text, sort_by) = (format!("({text})=>[KNN 9 @v $zero AS d]"), Some("d"));
        }
        let scorer = [Scorer::Bm25Std, Scorer::Bm25StdNorm][round % 2];
        let new = || Search { offset: 3, limit: 15, scorer, ..request(&view, &text, sort_by) };
        // The order of ties differs.
        let summary = |page: Page| {
            let order = |hit: &Hit| {
                if sort_by.is_some() { hit.sort_key.clone() } else { Value::Number(hit.score) }
            };
            (
                page.total,
                Vec::from_iter(page.hits.iter().map(|hit| order(hit).to_text().map(Vec::from))),
            )
        };
        let whole = new().run(view.clone(), &mut Context::new(&mut keys, usize::MAX)).map(summary);
        assert_eq!(on_shards(&mut keys, &view, &new).map(|it| summary(it.1)), whole, "{text}");
    }
}

#[test]
fn aggregations_have_the_same_rows() {
    let (mut keys, view) = filled();
    let name = |text: &str| Name::from(text.as_bytes());
    let sort = |keys: &[&str], max| Step::Sort {
        keys: keys.iter().map(|it| (name(it), true)).collect(),
        max: Some(max),
    };
    let load = |property| Step::Load(vec![(name(property), name(property))]);
    let filter =
        |text: &str| Step::Filter(Expression::parse(text.as_bytes()).expect("an expression"));
    let group = || {
        let reducers = [
            "COUNT",
            "SUM n",
            "MIN n",
            "MAX n",
            "AVG n",
            "STDDEV n",
            "QUANTILE n 0.3",
            "COUNT_DISTINCT t",
            "FIRST_VALUE n BY n DESC",
        ];
        let parse = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
            (Reducer::parse(words[0], Words(&words[1..])).expect("a reducer"), name(line))
        };
        Step::Group(vec![name("s")], reducers.map(parse).into())
    };
    let pipelines: [(&str, &dyn Fn() -> Vec<Step>); 6] = [
        ("*", &|| vec![group(), sort(&["s"], 99)]),
        ("aa", &|| {
            vec![filter("@n > 0"), sort(&["__score", "__key"], 30), load("u"), filter("@n < 9")]
        }),
        ("bb", &|| vec![sort(&["n", "__key"], 50), Step::LoadAll, group(), sort(&["s"], 99)]),
        ("cc", &|| vec![filter("@n > 0"), Step::Limit { offset: 0, count: 0 }]),
        ("dd", &|| {
            vec![
                Step::Limit { offset: 5, count: 20 },
                Step::Group(
                    Vec::new(),
                    vec![(Reducer::parse(b"COUNT", Words(&[])).expect("a reducer"), name("count"))],
                ),
            ]
        }),
        ("ee=>[KNN 9 @v $zero AS d]", &|| {
            vec![Step::Group(vec![name("d")], Vec::new()), sort(&["d"], 9)]
        }),
    ];
    for (text, steps) in pipelines {
        let query = || parse(&view, text).expect("a query");
        let new = || {
            Aggregation::new(view.definition(), query(), steps(), (Some(Scorer::Bm25Std), false))
                .expect("a pipeline")
        };
        let (mut whole, (mut combined, ())) =
            (new(), on_shards(&mut keys, &view, &new).expect("a result"));
        let cx = &mut Context::new(&mut keys, usize::MAX);
        whole.run(view.clone(), cx).expect("a result");
        let [expected, actual] = [&mut whole, &mut combined].map(|pipeline| {
            let rows = pipeline.read(usize::MAX, cx).expect("rows").concat().into_iter();
            (
                Vec::from_iter(rows.map(|(name, it)| (name, it.to_text().map(Vec::from)))),
                pipeline.total(),
            )
        });
        assert!(actual == expected && expected.1 > 0, "{text}: {actual:?} != {expected:?}");
    }
}

#[test]
fn samples_and_lists_of_groups_are_merged() {
    let (mut keys, view) = filled();
    let reducers = |_| {
        let parse = |name: &[u8], words| {
            (Reducer::parse(name, Words(words)).expect("a reducer"), name.into())
        };
        vec![parse(b"TOLIST", &[b"__key"]), parse(b"RANDOM_SAMPLE", &[b"__key", b"200"])]
    };
    let new = || {
        let (query, steps) =
            (parse(&view, "*").expect("a query"), vec![Step::Group(Vec::new(), reducers(()))]);
        Aggregation::new(view.definition(), query, steps, (None, false)).expect("a pipeline")
    };
    let (mut combined, ()) = on_shards(&mut keys, &view, &new).expect("a result");
    let row = combined.read(1, &mut Context::new(&mut keys, usize::MAX)).expect("rows").concat();
    let [(_, Value::List(all)), (_, Value::List(sample))] = &row[..] else { panic!("{row:?}") };
    let slots = Vec::from_iter(sample.iter().filter_map(|key| Some(slot(&key.to_text()?))));
    assert_eq!((all.len() as u64, sample.len()), (view.len(), 200));
    assert!((0..8).all(|slot| slots.contains(&slot)), "{slots:?}");
}
