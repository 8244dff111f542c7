//! Fuzzes the filter parser and the decoder of vector sets. The input is read both as a filter, a NUL
//! byte and an attribute, and as a serialized set. An accepted set must be usable and must reload.
#![no_main]

use std::borrow::Cow;

use libfuzzer_sys::fuzz_target;
use tsubame_vectorset::{Budget, Corrupt, Filter, Item, Query, SaveCursor, Source, VectorSet};

const TRUNCATED: Corrupt = Corrupt("truncated");

/// The first byte of an integer that follows in 8 bytes. A smaller integer is one byte.
const WIDE: u8 = 0xFF;

fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    if let Ok(filter) = Filter::parse(parts.next().unwrap_or_default()) {
        let attribute = parts.next().unwrap_or(br#"{"a":1,"b":["x",null]}"#);
        _ = filter.matches(attribute, &mut Budget::with_steps(100_000));
    }
    let Ok(mut set) = VectorSet::load(&mut Input(input)) else { return };
    let (name, vector) = (set.at(0).name().to_vec(), set.at(0).vector().components());
    set.insert(b"new", &vector, 4);
    set.remove(&name);
    set.insert(&name, &vec![1.0; vector.len()], 4);
    let query = Query { count: 1, ef: 1, filter: None, filter_ef: 0, is_exact: false };
    assert_eq!(set.search(&vector, &query, Budget::UNLIMITED).map(|it| it.len()), Ok(1));
    assert_eq!(VectorSet::load(&mut Input(&save(&set))).map(|it| it.len()), Ok(set.len()));
});

fn save(set: &VectorSet) -> Vec<u8> {
    let (mut out, wide) =
        (Vec::new(), |number: u64| [WIDE].into_iter().chain(number.to_le_bytes()));
    set.save_step(&mut SaveCursor::default(), usize::MAX, &mut |item| match item {
        Item::Unsigned(number) | Item::BytesHeader(number) => out.extend(wide(number)),
        Item::Bytes(bytes) => out.extend(wide(bytes.len() as u64).chain(bytes.iter().copied())),
        Item::BytesChunk(bytes) => out.extend(bytes),
    });
    out
}

struct Input<'a>(&'a [u8]);

impl Source for Input<'_> {
    fn unsigned(&mut self) -> Result<u64, Corrupt> {
        match *self.0.split_off_first().ok_or(TRUNCATED)? {
            WIDE => {
                Ok(u64::from_le_bytes(self.0.split_off(..8).ok_or(TRUNCATED)?.try_into().unwrap()))
            }
            number => Ok(number.into()),
        }
    }

    fn bytes(&mut self) -> Result<Cow<'_, [u8]>, Corrupt> {
        let len = self.unsigned()? as usize;
        self.0.split_off(..len).map(Cow::Borrowed).ok_or(TRUNCATED)
    }
}
