//! The structures that only save time give the results of a scan, in fewer steps.

use super::*;
use crate::query::Pattern;
use crate::shape::{RELATIONS, Shape};

/// Returns the total and the keys of a page, and the steps for it. Fails if it needs a poll.
fn cheap_page(view: &View, mut search: Search<'_>) -> (u64, Vec<Name>, usize) {
    let host = &mut Keys { polls_left: Some(0), ..Keys::default() };
    let cx = &mut Context::new(host, usize::MAX);
    let page = search.run(view.clone(), cx).expect("the query is short");
    (
        page.total,
        page.hits.into_iter().map(|it| it.key).collect(),
        Context::STEPS_PER_POLL - cx.steps_left,
    )
}

#[test]
fn first_page_is_the_start_of_the_whole_result() {
    let (rng, mut keys, mut view) =
        (&mut StdRng::seed_from_u64(6), Keys::default(), empty_view(SCHEMA));
    for count in [2000, 5, 700] {
        let change = |_| {
            let mut model = Model::random(rng);
            model.texts[0].truncate(rng.random_range(0..40));
            (format!("k{}", rng.random_range(0..9000)), model.source())
        };
        view = keys.write(view, (0..count).map(change).collect());
    }
    for text in [
        "*",
        "@g:{aa}",
        "@g:{aa|bb}",
        "@n:[-9 9]",
        "@g:{bb} -cc",
        "(@g:{aa})=>{$weight:0}",
        "aa",
        "@g:{aa} ~bb",
    ] {
        for order in [None, Some(false), Some(true)] {
            let sort_by = order.map(|is_descending| SortBy { property: b"n", is_descending });
            let [all, first] = [usize::MAX, 3].map(|limit| {
                cheap_page(
                    &view,
                    Search { sort_by, offset: 1, limit, ..request(&view, text, None) },
                )
            });
            assert_eq!((first.0, &first.1[..]), (all.0, &all.1[..3]), "{text}, {order:?}");
            assert!(text != "*" || first.2 < 500, "{} steps for {order:?}", first.2);
        }
    }
}

#[test]
fn patterns_find_the_terms_that_they_match() {
    let rng = &mut StdRng::seed_from_u64(7);
    let letters = Vec::from_iter("abcdefghijkéß語".chars());
    let mut word =
        |len| String::from_iter((0..len).map(|_| letters.choose(rng).expect("a letter")));
    let text = Vec::from_iter((0..3000).map(|it| word(1 + it % 7))).join(" ");
    let view = Keys::default()
        .write(empty_view(SCHEMA), vec![("k".into(), hash(&[("t", text + " xylophone")]))]);
    let (terms, host) = (&view.parts[0].segment.text, &mut Keys::default());
    for round in 0..30 {
        let (part, other, marks) = (word(1 + round % 5), word(1), "%".repeat(1 + round % 3));
        let text =
            format!("*{part} *{part}* w'?{part}*{other}' w'{other}*{part}' {marks}{part}{marks}");
        for pattern in parse(&view, &text).expect("a query").text_patterns(true) {
            let found =
                pattern.expand(terms, &mut Context::new(host, usize::MAX)).expect("no limit");
            let expected =
                (0..terms.len()).filter(|term| Pattern::matches(pattern, terms.name(*term)));
            assert_eq!(found[..], Vec::from_iter(expected), "{pattern:?}");
        }
    }
    for text in ["*ylop*", "*phone", "%xylphone%"] {
        let (total, _, steps) = cheap_page(&view, request(&view, text, None));
        assert!(total == 1 && steps < 500, "{total} matches of {text} in {steps} steps");
    }
}

#[test]
fn spatial_index_finds_the_shapes_of_a_scan() {
    let rng = &mut StdRng::seed_from_u64(8);
    let mut shape = |number: i32| {
        let (x, y, size) =
            (rng.random_range(-18..15) * 10, rng.random_range(-8..5) * 10, number % 4 * 10);
        match size {
            0 => format!("POINT({} {})", x + number % 3, y + number % 3),
            _ => format!("POLYGON(({x} {y},{} {y},{x} {}))", x + size, y + size),
        }
    };
    for (system, is_spherical) in [("FLAT", false), ("SPHERICAL", true)] {
        let texts = Vec::from_iter((0..400).map(&mut shape));
        let changes = texts.iter().enumerate().map(|(at, it)| (at.to_string(), hash(&[("s", it)])));
        let view = Keys::default()
            .write(empty_view(&format!("SCHEMA s GEOSHAPE {system}")), changes.collect());
        let parse = |text: &String| Shape::parse(text.as_bytes(), is_spherical).expect("a shape");
        let shapes = Vec::from_iter(texts.iter().map(parse));
        for text in (0..20).map(&mut shape) {
            let (other, parameters) = (parse(&text), vec![(&b"p"[..], text.as_bytes())]);
            let options = QueryOptions { dialect: 3, parameters, ..QueryOptions::default() };
            for (name, relation) in RELATIONS {
                let query =
                    Query::parse(view.definition(), format!("@s:[{name} $p]").as_bytes(), &options);
                let found = query.and_then(|it| {
                    it.count(&view, &mut Context::new(&mut Keys::default(), usize::MAX))
                });
                let expected = shapes.iter().filter(|it| it.has_relation(relation, &other));
                assert_eq!(found, Ok(expected.count() as u64), "{system} {name} {text}");
            }
            assert!(view.parts[0].segment.columns()[0].shapes_near(&other).count() < 150);
        }
    }
}

#[test]
fn tags_with_few_values_are_loaded_without_their_documents() {
    for distinct in [5, 5000] {
        let (mut keys, mut view) = (Keys::default(), empty_view(SCHEMA));
        for batch in 0..9 {
            let change = |it: usize| {
                (
                    format!("k{it}"),
                    hash(&[(["g", "g", "x"][it % 3], format!(" A,{}", it % distinct))]),
                )
            };
            view = keys.write(view, (200 * batch..200 * batch + 220).map(change).collect());
        }
        let merged = view.next_merge(None).expect("a merge is due").run();
        let view = view.with_merged(merged);
        let rows = |names: &[&str], host: &mut Keys| {
            let load = Step::Load(
                names.iter().map(|it| (it.as_bytes().into(), it.as_bytes().into())).collect(),
            );
            let mut pipeline =
                Aggregation::new(view.definition(), parse(&view, "*")?, vec![load], (None, false))?;
            let cx = &mut Context::new(host, usize::MAX);
            pipeline.run(view.clone(), cx).and_then(|()| pipeline.read(usize::MAX, cx))
        };
        let expected = rows(&["g", "absent"], &mut keys);
        assert_eq!(rows(&["g"], &mut keys), expected);
        assert_eq!(rows(&["g"], &mut Keys::default()) == expected, distinct == 5);
    }
}
