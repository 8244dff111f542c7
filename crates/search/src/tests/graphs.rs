//! Queries on a field whose graph lags behind its documents.

use super::*;

const SCHEMA: &str = "SCHEMA n NUMERIC v VECTOR HNSW 12 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 20 EF_RUNTIME 20";

fn document(number: u32, position: f32) -> Option<Source> {
    hash(&[("n", number.to_string().into_bytes()), ("v", position.to_le_bytes().to_vec())])
}

fn linked(mut view: View) -> View {
    while let Some(step) = { view.link_steps().next() } {
        view = view.with_linked(step.run(&|| true));
    }
    view
}

/// Returns a view whose document `k{N}` is at a distance of N.
fn line(keys: &mut Keys, count: u32) -> View {
    let documents = (0..count).map(|it| (format!("k{it}"), document(it % 10, it as f32)));
    keys.write(empty_view(SCHEMA), documents.collect())
}

/// On a line, the search of a graph is exact. Steps and merges end at random times.
#[test]
fn graph_agrees_with_a_scan_whatever_is_linked() {
    let (rng, mut keys) = (&mut StdRng::seed_from_u64(1), Keys::default());
    let (mut view, mut running) = (linked(line(&mut keys, 1500)), None::<LinkStep>);
    for round in 0..60 {
        let change = |_| {
            let number = rng.random_range(0..1500);
            // Half of the new versions have the vector of the first one.
            let position = if rng.random() { number as f32 } else { rng.random_range(0.0..1500.0) };
            (
                format!("k{number}"),
                document(rng.random_range(0..10), position).filter(|_| rng.random_bool(0.9)),
            )
        };
        view = keys.write(view, (0..40).map(change).collect());
        if let Some(step) = running.take_if(|_| rng.random()) {
            let left = std::cell::Cell::new(rng.random_range(1..150));
            view = view.with_linked(step.run(&|| left.replace(left.get() - 1) > 1));
        }
        running = running.or_else(|| view.link_steps().next());
        if let Some(merge) = view.next_merge(None) {
            view = view.with_merged(merge.run());
        }
        for query in
            ["*=>[KNN 9 @v $zero]", "@n:[0 4]=>[KNN 9 @v $zero]", "@v:[VECTOR_RANGE 900 $zero]"]
        {
            let scan = format!("{query}=>{{$HYBRID_POLICY: ADHOC_BF}}");
            assert_eq!(
                search(&view, query, None),
                search(&view, &scan, None),
                "round {round}: {query}"
            );
        }
    }
}

#[test]
fn search_of_a_graph_takes_fewer_steps_than_a_scan() {
    let view = line(&mut Keys::default(), 1500);
    let run = |view: &View| {
        let host = &mut Keys { polls_left: Some(0), ..Keys::default() };
        let cx = &mut Context::new(host, usize::MAX);
        let neighbors = |_| parse(view, "*=>[KNN 1 @v $zero]")?.neighbors(view, cx).map(drop);
        (0..30).try_for_each(neighbors)
    };
    assert_eq!((run(&view), run(&linked(view))), (Err(Error::Interrupted), Ok(())));
}

#[test]
fn unchanged_vectors_stay_linked_and_deleted_ones_are_freed() {
    let mut keys = Keys::default();
    let mut view = linked(line(&mut keys, 1500));
    view =
        keys.write(view, (0..500).map(|it| (format!("k{it}"), document(99, it as f32))).collect());
    assert_eq!((view.unlinked_vectors(), view.link_steps().count()), (0, 0));
    for (deleted, left) in [(0..300, 1200), (300..1400, 100)] {
        view = linked(keys.write(view, deleted.map(|it| (format!("k{it}"), None)).collect()));
        assert_eq!(view.graphs[0].linked.index.len(), left);
    }
    assert_eq!(search(&view, "*=>[KNN 1 @v $zero]", None)[0].0, "k1400");
}

#[test]
fn saved_graph_spares_the_linking_of_the_vectors_that_it_has() {
    let old = linked(line(&mut Keys::default(), 1500));
    let (saved, mut keys) =
        (Vec::from_iter(old.saved_graphs().flat_map(|it| it.1)), Keys::default());
    let view = line(&mut keys, 1600);
    let view = keys.write(view, vec![("k0".into(), None), ("new".into(), document(0, 0.5))]);
    let mut step = view.link_steps().next().expect("the vectors are not linked");
    step.restore(&saved);
    let view = view.with_linked(step.run(&|| false));
    assert_eq!(view.unlinked_vectors(), 100);
    assert_eq!(search(&view, "*=>[KNN 1 @v $zero]", None)[0].0, "new");
}
