//! Hostile documents and paths, with the piece size of a real server. The threads of tests have the
//! default stack of 2 MiB, which is the smallest in the server.

use std::ops::ControlFlow;

use tsubame_json::{
    BYTES_MAX, Budget, DEPTH_MAX, Document, Editor, Error, Format, INPUT_DEPTH_MAX, Numbers, Path,
};

fn parse(text: &str) -> Document {
    Document::parse(text.as_bytes(), DEPTH_MAX).expect("the text is JSON")
}

fn nested(depth: usize, inner: &str) -> String {
    format!("{}{inner}{}", r#"{"a":"#.repeat(depth), "}".repeat(depth))
}

fn count(path: &str, document: &Document, mut budget: Budget) -> Result<usize, Error> {
    Ok(Path::parse(path.as_bytes())?.locate(document.root(), &mut budget)?.values().len())
}

#[test]
fn nesting_of_input_is_limited() {
    for limit in [INPUT_DEPTH_MAX, DEPTH_MAX] {
        assert!(Document::parse(nested(limit, "1").as_bytes(), limit).is_ok());
        for text in [nested(limit + 1, "1"), "[".repeat(1_000_000)] {
            let error = Document::parse(text.as_bytes(), limit).expect_err("it is too deep");
            assert!(error.to_string().starts_with("recursion limit exceeded"), "{error}");
        }
    }
}

#[test]
fn deepest_document_fits_in_the_stack() {
    // The long string makes every level a large container.
    let text = nested(DEPTH_MAX, &format!("\"{}\"", "x".repeat(5000)));
    let (document, budget) = (parse(&text), &mut Budget::unlimited());
    assert_eq!(*document.root().to_text(), *text.as_bytes());
    assert_eq!(document.root().equals(parse(&text).root(), Numbers::ByValue, budget), Ok(true));
    assert_eq!(count("$..a", &document, Budget::unlimited()), Ok(DEPTH_MAX));
    let filters = format!("${}[?@==@]{}", "[?@".repeat(62), "]".repeat(62));
    assert_eq!(count(&filters, &document, Budget::unlimited()), Ok(1));

    let mut editor = Editor::new(&document, budget);
    assert_eq!(editor.set(&[0; DEPTH_MAX - 2], &parse("[[1]]")), Ok(()));
    // Repeated changes split every level.
    (0..10).for_each(|_| assert_eq!(editor.set(&[0; DEPTH_MAX], &parse("2")), Ok(())));
    assert_eq!(editor.set(&[0; DEPTH_MAX], &parse("[]")), Err(Error::TooDeep));
    assert_eq!(editor.merge(&[0; DEPTH_MAX - 2], &parse(&nested(3, "1"))), Err(Error::TooDeep));
    assert_eq!(editor.insert(&[0; DEPTH_MAX - 1], 0, &[parse("[]")]), Err(Error::TooDeep));
}

#[test]
fn exploding_paths_exhaust_the_budget() {
    let document = parse(&format!("{}\"{}\"{}", "[".repeat(60), "a".repeat(900), "]".repeat(60)));
    for path in [
        format!("${}", "..*".repeat(20)),
        format!("${}", "[0,0,0,0]".repeat(40)),
        format!("${}{}", "..[?$".repeat(20), "]".repeat(20)),
        r"$..[?@=~'(?i)[\\s\\S]']".to_owned(),
        r"$..[?@=~'(?x)( ?i)[\\s\\S]']".to_owned(),
        "$..[?@=~'(a?){1000}b']".to_owned(),
        "$..[?@=~'((a{1000}){1000}){1000}']".to_owned(),
    ] {
        assert_eq!(
            count(&path, &document, Budget::with_steps(50_000)),
            Err(Error::TooExpensive),
            "{path}"
        );
    }
}

#[test]
fn regular_expression_is_charged_for_its_actual_work() {
    let document = parse(&format!(r#"["{}", "é x", "éx"]"#, "lorem ipsum ".repeat(20_000)));
    let count = |pattern: &str, steps| {
        count(&format!("$[?@=~'{pattern}']"), &document, Budget::with_steps(steps))
    };
    assert_eq!(count("[0-9a-f]{500}", 50_000), Ok(0));
    assert_eq!(count("ipsum $", 50_000), Ok(1));
    assert_eq!(count(r"\\bx", 50_000), Ok(1));
}

#[test]
fn oversized_paths_are_refused() {
    for path in [
        format!("$[?{}@{}]", "(".repeat(50_000), ")".repeat(50_000)),
        format!("${}", "[?@".repeat(50_000)),
        format!("$[?{}@", "length(".repeat(20_000)),
        format!("${}", ".a".repeat(200_000)),
    ] {
        assert!(matches!(Path::parse(path.as_bytes()), Err(Error::Path { .. })));
    }
}

/// Copies of a value share its memory, so only the limit stops this growth.
#[test]
fn document_cannot_outgrow_the_limit() {
    let (long, budget) = (parse(&format!("\"{}\"", "x".repeat(1 << 20))), &mut Budget::unlimited());
    let mut editor = Editor::new(&parse("[]"), budget);
    assert_eq!(editor.insert(&[], 0, &vec![long.clone(); (BYTES_MAX >> 20) - 1]), Ok(()));
    assert_eq!(editor.insert(&[], 0, &[long]), Err(Error::TooLong));
}

/// A change copies the name of each long member on its way.
#[test]
fn long_names_are_charged() {
    let document = parse(&format!(r#"{{"{}":[1]}}"#, "x".repeat(1 << 20)));
    let budget = &mut Budget::with_steps(10_000);
    assert_eq!(Editor::new(&document, budget).set(&[0, 0], &parse("2")), Err(Error::TooExpensive));
}

#[test]
fn formatting_is_charged() {
    let format = Format { indent: &[b' '; 100_000], ..Format::default() };
    let formatted = format.apply(nested(100, "1").as_bytes(), &mut Budget::with_steps(20_000));
    assert_eq!(formatted, Err(Error::TooExpensive));
}

#[test]
fn changing_one_member_of_a_large_document_shares_the_rest() {
    let members: Vec<_> = (0..50_000).map(|n| format!(r#""user{n}":{{"visits":{n}}}"#)).collect();
    let old = parse(&format!(r#"{{"users":{{{}}}}}"#, members.join(",")));
    assert!(old.heap_bytes() < 2 * old.text_len());
    let budget = &mut Budget::with_steps(500);
    let path = Path::parse(b"$.users.user31234.visits").expect("the path is valid");
    let locations = path.locate(old.root(), budget).and_then(|found| found.locations(budget));
    let mut editor = Editor::new(&old, budget);
    assert_eq!(editor.set(&locations.expect("it is cheap")[0], &parse("true")), Ok(()));
    let new = editor.finish().expect("it changed");
    let parts = |document: &Document| {
        let mut parts = Vec::new();
        let _: ControlFlow<()> = document.write_from(0, &mut |part| {
            parts.extend((part.len() > 100).then_some(part.as_ptr()));
            ControlFlow::Continue(())
        });
        parts
    };
    assert_eq!(parts(&old).iter().zip(parts(&new)).filter(|(old, new)| *old != new).count(), 1);
}
