//! `tests/transcripts/vector-set.txt` checks the semantics against Redis.

use proptest::prelude::*;

use super::*;

fn matches(expression: &str, attribute: &str) -> bool {
    matches_within(expression, attribute, Budget::UNLIMITED).expect("there is no limit")
}

fn matches_within(
    expression: &str,
    attribute: &str,
    mut budget: Budget,
) -> Result<bool, TooExpensive> {
    let filter = Filter::parse(expression.as_bytes()).expect("a valid filter");
    filter.matches(attribute.as_bytes(), &mut budget)
}

#[test]
fn operators_are_charged_for_the_size_of_their_operands() {
    let (text, list, digits) = ("x".repeat(4000), "0,".repeat(1000), "1".repeat(255));
    let attribute = format!(r#"{{"text":"{text}","list":[{list}1],"digits":"{digits}"}}"#);
    let budget = Budget::with_steps(1000);
    let repeated = |term: &str| vec![term; 100].join(" or ");
    assert_eq!(matches_within(&repeated(".text"), &attribute, budget), Ok(true));
    for term in
        [".text == .text", "'y' in .text", "1 in .list", ".digits + .digits", "1e300 % 3e-300"]
    {
        assert!(matches_within(term, &attribute, budget).is_ok(), "{term}");
        assert_eq!(
            matches_within(&repeated(term), &attribute, budget),
            Err(TooExpensive),
            "{term}"
        );
    }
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
            Ok(filter) => {
                let (fields, mut budget) = (vec![Some(Value::Null); filter.fields.len()], Budget::UNLIMITED);
                prop_assert!(filter.evaluate(&fields, &mut budget)?.is_some());
            }
            Err(FilterError::Syntax { position }) => prop_assert!(position <= text.len()),
            Err(error) => prop_assert!(false, "{error}"),
        }
    }
}
