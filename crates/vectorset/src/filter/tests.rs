//! `tests/transcripts/vector-set.txt` checks the semantics against Redis.

use proptest::prelude::*;

use super::*;

fn matches(expression: &str, attribute: &str) -> bool {
    Filter::parse(expression.as_bytes()).expect("a valid filter").matches(attribute.as_bytes())
}

#[test]
fn nesting_and_length_are_limited() {
    let error = |text: String| Filter::parse(text.as_bytes()).err();
    assert_eq!(error(format!("{}1{}", "(".repeat(128), ")".repeat(128))), None);
    assert_eq!(error("(".repeat(100_000)), Some(FilterError::TooDeep));
    assert_eq!(error("2**".repeat(50_000) + "2"), Some(FilterError::TooDeep));
    assert_eq!(error("1+".repeat(200_000) + "1"), Some(FilterError::TooLong));
    assert!(matches(&(".a+".repeat(50_000) + "0 == 50000"), r#"{"a":1}"#));
}

#[test]
fn deeply_nested_attribute_is_skipped_or_rejected() {
    let attribute = format!(r#"{{"a":{}{},"b":1}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert!(!matches(".a", &attribute));
    assert!(matches(".b", &attribute));
}

proptest! {
    #[test]
    fn accepted_programs_leave_one_result(
        text in r#"(\.a|1|-2e-1|'x\\''|\[1,\]|null|[-+*/%()!<"\[ ]|\*\*|==| in | not | and ){0,8}"#,
    ) {
        match Filter::parse(text.as_bytes()) {
            Ok(filter) => prop_assert!(filter.evaluate(&vec![Some(Value::Null); filter.fields.len()]).is_some()),
            Err(FilterError::Syntax { position }) => prop_assert!(position <= text.len()),
            Err(error) => prop_assert!(false, "{error}"),
        }
    }
}
