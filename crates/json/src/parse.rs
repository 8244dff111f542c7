//! Converts untrusted JSON to canonical text.

use std::fmt;
use std::ops::Range;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use smallvec::SmallVec;

use crate::{Error, FloatType, Number, text};

/// Objects with up to this many members are checked for duplicate names without sorting.
const PAIRWISE_MEMBERS_MAX: usize = 16;

/// Returns the canonical text of `input`, which may nest `depth_max` levels.
pub(crate) fn canonicalize(
    input: &[u8],
    depth_max: usize,
    float_type: Option<FloatType>,
) -> Result<Vec<u8>, Error> {
    let input = str::from_utf8(input).map_err(|error| {
        Error::Syntax(format!("invalid UTF-8 at offset {}", error.valid_up_to()))
    })?;
    let out = Vec::with_capacity(input.len());
    let mut writer = Writer { out, levels_left: depth_max, members: SmallVec::new(), float_type };
    let mut parser = serde_json::Deserializer::from_str(input);
    parser.disable_recursion_limit();
    let parsed = writer.deserialize(&mut parser).and_then(|()| parser.end());
    parsed.map_err(|error| Error::Syntax(error.to_string()))?;
    Ok(writer.out)
}

struct Writer {
    out: Vec<u8>,
    levels_left: usize,
    /// The quoted names of the members of all open objects, as ranges of `out`.
    members: SmallVec<[Range<usize>; 32]>,
    /// The precision of the arrays that contain only numbers.
    float_type: Option<FloatType>,
}

impl Writer {
    fn open<E: de::Error>(&mut self, bracket: u8) -> Result<(), E> {
        let levels_left = self.levels_left.checked_sub(1);
        self.levels_left = levels_left.ok_or_else(|| E::custom("recursion limit exceeded"))?;
        self.out.push(bracket);
        Ok(())
    }

    fn close(&mut self, bracket: u8) {
        self.levels_left += 1;
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }

    /// Rounds the elements of the innermost array if all are numbers. They start at offset `start`
    /// and are each followed by a comma.
    fn round_elements<E: de::Error>(&mut self, start: usize, kind: FloatType) -> Result<(), E> {
        // The text of any other value has a byte that a number cannot have.
        let is_numeric = |byte: &u8| matches!(byte, b'0'..=b'9' | b'-' | b'.' | b'e' | b',');
        if !self.out[start..].iter().all(is_numeric) {
            return Ok(());
        }
        let elements = self.out.split_off(start);
        for number in elements.split(|byte| *byte == b',').filter_map(Number::from_canonical) {
            let short = kind.shorten(number.to_f64());
            let short =
                short.ok_or_else(|| E::custom(format!("value out of range for {kind:?}")))?;
            Number::Double(short).write(&mut self.out);
            self.out.push(b',');
        }
        Ok(())
    }

    /// Leaves one member per name in the innermost object, whose members start at index `first` and
    /// are each followed by a comma. The member has the first position and the last value.
    fn remove_duplicates(&mut self, first: usize) {
        let members = &self.members[first..];
        let name = |index: usize| &self.out[members[index].clone()];
        let is_new = |index| (0..index).all(|earlier| name(earlier) != name(index));
        if members.len() <= PAIRWISE_MEMBERS_MAX && (1..members.len()).all(is_new) {
            return;
        }
        let mut order: Vec<usize> = (0..members.len()).collect();
        order.sort_by_key(|index| name(*index));
        let groups = order.chunk_by(|a, b| name(*a) == name(*b));
        let mut kept: Vec<_> = groups.map(|group| (group[0], group[group.len() - 1])).collect();
        if kept.len() == members.len() {
            return;
        }
        kept.sort_unstable();
        let mut unique = Vec::new();
        for (_, last) in kept {
            let end = members.get(last + 1).map_or(self.out.len(), |next| next.start);
            unique.extend_from_slice(&self.out[members[last].start..end]);
        }
        self.out.truncate(members[0].start);
        self.out.extend_from_slice(&unique);
    }
}

impl<'de> DeserializeSeed<'de> for &mut Writer {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.out.extend_from_slice(b"null");
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.out.extend_from_slice(if value { b"true" } else { b"false" });
        Ok(())
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
        Ok(())
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
        Ok(())
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        Number::Double(value).write(&mut self.out);
        Ok(())
    }

    /// A string is borrowed from the input only if it has no escapes, so it needs none.
    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<(), E> {
        self.out.push(b'"');
        self.out.extend_from_slice(value.as_bytes());
        self.out.push(b'"');
        Ok(())
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        text::write_string(&mut self.out, value.as_bytes());
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.open(b'[')?;
        let start = self.out.len();
        while elements.next_element_seed(&mut *self)?.is_some() {
            self.out.push(b',');
        }
        if let Some(kind) = self.float_type {
            self.round_elements(start, kind)?;
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        self.open(b'{')?;
        let (first, mut start) = (self.members.len(), self.out.len());
        while members.next_key_seed(&mut *self)?.is_some() {
            self.members.push(start..self.out.len());
            self.out.push(b':');
            members.next_value_seed(&mut *self)?;
            self.out.push(b',');
            start = self.out.len();
        }
        self.remove_duplicates(first);
        self.members.truncate(first);
        self.close(b'}');
        Ok(())
    }
}
