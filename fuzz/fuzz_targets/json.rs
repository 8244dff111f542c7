//! Fuzzes the JSON parser. It must agree with `serde_json`, and canonical text must be stable.
#![no_main]

use libfuzzer_sys::fuzz_target;
use serde_json::Value;
use tsubame_json::{Budget, Document, FloatType, Format, INPUT_DEPTH_MAX};

fuzz_target!(|input: &[u8]| {
    let expected = serde_json::from_slice::<Value>(input).ok();
    let Ok(document) = Document::parse(input, INPUT_DEPTH_MAX) else {
        return assert_eq!(expected, None);
    };
    let float_type = [FloatType::F16, FloatType::BF16, FloatType::F32][input.len() % 3];
    if let Ok(rounded) = Document::parse_rounding(input, INPUT_DEPTH_MAX, Some(float_type)) {
        serde_json::from_slice::<Value>(&rounded.root().to_text()).unwrap();
    }
    let text = document.root().to_text();
    assert_eq!(text.len(), document.text_len());
    assert_eq!(serde_json::from_slice::<Value>(&text).ok(), expected);
    let format = Format { indent: b"\t", newline: b"\n", space: b" " };
    let formatted = format.apply(&text, &mut Budget::unlimited()).unwrap();
    assert_eq!(Document::parse(&formatted, INPUT_DEPTH_MAX).unwrap().root().to_text(), text);
});
