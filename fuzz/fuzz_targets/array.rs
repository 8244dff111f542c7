//! Fuzzes the decoder of arrays and the predicates of ARGREP. The input is read both as a
//! serialized array, and as a pattern, a NUL byte and an element. An accepted array must reload
//! unchanged.
#![no_main]

#[path = "../../src/commands/array/predicate.rs"]
mod predicate;
#[path = "../../src/commands/array/value.rs"]
mod value;

use std::ops::ControlFlow;

use libfuzzer_sys::fuzz_target;
use predicate::{Kind, PATTERN_BYTES_MAX, compile};
use tsubame_storage::keyspace::value::register_extension_types;
use tsubame_storage::keyspace::{Entry, Typed};
use tsubame_storage::rdb::{Checksum, Decoded, Encoder, Format, dump, restore};
use tsubame_types::hash::HashLimits;
use tsubame_types::list::NodeLimit;
use tsubame_types::set::SetLimits;
use tsubame_types::{Limits, zset};
use value::Array;

const RDB_TYPE: u8 = 28;
const RDB_VERSION: u16 = 14;

fuzz_target!(init: register_extension_types(Box::new([&value::TYPE])), |input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    check_predicates(parts.next().unwrap_or_default(), parts.next().unwrap_or(b"Ab 1\n\xFF"));

    let mut payload = [&[RDB_TYPE], input, &RDB_VERSION.to_le_bytes()].concat();
    payload.extend(Checksum::compute(&payload).to_le_bytes());
    let Some(entry) = load(&payload) else { return };
    let encoder = Encoder { format: Format::Valkey80, compress: true };
    let saved = dump(&encoder, entry.value()).expect("this format supports all types");
    assert_eq!(contents(&load(&saved).expect("a dump loads")), contents(&entry));
});

fn check_predicates(pattern: &[u8], element: &[u8]) {
    if pattern.len() > PATTERN_BYTES_MAX {
        return;
    }
    let ignores_case = element.len() % 2 == 1;
    let [exact, substring, glob, regex] = [Kind::Exact, Kind::Substring, Kind::Glob, Kind::Regex]
        .map(|kind| compile(kind, pattern, ignores_case, false).map(|is_match| is_match(element)));
    let for_short_input = compile(Kind::Regex, pattern, ignores_case, true);
    assert_eq!(for_short_input.map(|is_match| is_match(element)), regex);
    let is_literal = |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii();
    if !pattern.is_empty() && pattern.iter().all(is_literal) {
        assert_eq!((glob, regex), (exact, substring));
    }
}

fn load(payload: &[u8]) -> Option<Entry> {
    let limits = Limits {
        list: NodeLimit::new(4),
        set: SetLimits { intset_entries: 4, listpack_entries: 4, listpack_value: 8 },
        zset: zset::Limits { entries: 4, value_bytes: 8 },
        hash: HashLimits { listpack_entries: 4, listpack_value: 8 },
        bitmap_bytes: 1 << 18,
    };
    match restore(payload, b"key", None, &limits, 0, true) {
        Ok(Decoded::Entry(entry)) => Some(entry),
        _ => None,
    }
}

/// Returns the next index and the elements, and checks that a scan and lookups agree.
fn contents(entry: &Entry) -> (u64, Vec<(u64, &[u8])>) {
    let array = entry.obj().and_then(Array::of).expect("the value is an array");
    let mut elements = Vec::new();
    array.elements.scan(&(0..=u64::MAX), false, |index, element| {
        assert!(index < array.len() && array.elements.get(index) == Some(element));
        elements.push((index, element));
        ControlFlow::Continue(())
    });
    assert_eq!(elements.len(), array.elements.size().count);
    (array.next_index(), elements)
}
