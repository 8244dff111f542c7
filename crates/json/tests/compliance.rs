//! Runs the JSONPath Compliance Test Suite for RFC 9535.

use serde_json::Value as Json;
use tsubame_json::{Budget, DEPTH_MAX, Document, Path};

fn cases() -> impl Iterator<Item = (String, Json)> {
    include_str!("data/cts.jsonl").lines().map(|line| {
        let case: Json = serde_json::from_str(line).expect("a line is a case");
        (case["selector"].as_str().expect("a case has a selector").to_owned(), case)
    })
}

fn select(selector: &str, document: &Json) -> Option<Json> {
    let document = Document::parse(document.to_string().as_bytes(), DEPTH_MAX).ok()?;
    let path = Path::parse(selector.as_bytes()).ok()?;
    let matches = path.select(document.root(), &mut Budget::proportional()).ok()?;
    matches.values().map(|value| serde_json::from_slice::<Json>(&value.to_text()).ok()).collect()
}

#[test]
fn valid_queries_select_what_the_rfc_specifies() {
    let valid: Vec<_> = cases().filter(|(_, case)| case["invalid_selector"].is_null()).collect();
    assert_eq!(valid.len(), 456);
    let failures = valid.iter().filter_map(|(selector, case)| {
        let found = select(selector, &case["document"]);
        let one = std::slice::from_ref(&case["result"]);
        let allowed = case["results"].as_array().map_or(one, Vec::as_slice);
        let passes = found.as_ref().is_some_and(|found| allowed.contains(found));
        (!passes || Path::is_legacy(selector.as_bytes())).then(|| format!("{case}: {found:?}"))
    });
    assert_eq!(failures.collect::<Vec<_>>(), [""; 0]);
}

/// The extensions are those of Redis: more characters in names, whitespace after a dot or at the
/// end, `-0` as an index, and comparisons of queries that could select several values.
#[test]
fn invalid_queries_are_refused_unless_an_extension_covers_them() {
    let invalid = cases().filter(|(_, case)| case["invalid_selector"] == true);
    let accepted = invalid.filter(|(selector, _)| Path::parse(selector.as_bytes()).is_ok());
    let accepted: String = accepted.map(|(_, case)| format!("{}\n", case["selector"])).collect();
    assert!(accepted == include_str!("data/extensions.jsonl"), "accepted:\n{accepted}");
}
