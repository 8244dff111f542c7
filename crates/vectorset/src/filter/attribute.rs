//! Reads the top-level fields that a filter needs from a JSON attribute.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use smallvec::{SmallVec, smallvec};

use super::Value;

type Fields<'a> = SmallVec<[Option<Value<'a>>; 4]>;

/// Returns the values of `names`, by their numbers. Attributes are not validated when they are set,
/// so the fields before a syntax error count, as in Redis. If a name is repeated, the first counts.
pub(super) fn read_fields<'a>(text: &'a [u8], names: &[(Box<[u8]>, usize)]) -> Fields<'a> {
    let mut fields = smallvec![None; names.len()];
    let visitor = ObjectVisitor { names, fields: &mut fields };
    let _: Result<(), _> = serde_json::Deserializer::from_slice(text).deserialize_map(visitor);
    fields
}

struct ObjectVisitor<'v, 'a> {
    names: &'v [(Box<[u8]>, usize)],
    fields: &'v mut Fields<'a>,
}

impl<'a> Visitor<'a> for ObjectVisitor<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(Value::String(name)) = map.next_key()? {
            let found = self.names.binary_search_by(|(other, _)| (**other).cmp(&name));
            match found.map(|at| &mut self.fields[self.names[at].1]) {
                Ok(field @ None) => *field = Some(map.next_value()?),
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(())
    }
}

/// An object is not a value, so a filter that reads one matches nothing. `serde_json` limits the
/// nesting of arrays.
impl<'a> Deserialize<'a> for Value<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'a> Visitor<'a> for ValueVisitor {
    type Value = Value<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scalar or an array")
    }

    fn visit_unit<E>(self) -> Result<Value<'a>, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value<'a>, E> {
        Ok(Value::Number(f64::from(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value<'a>, E> {
        Ok(Value::Number(value as f64))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value<'a>, E> {
        Ok(Value::Number(value as f64))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value<'a>, E> {
        Ok(Value::Number(value))
    }

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Value<'a>, E> {
        Ok(Value::String(Cow::Borrowed(text.as_bytes())))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value<'a>, E> {
        Ok(Value::String(Cow::Owned(text.into())))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut sequence: A) -> Result<Value<'a>, A::Error> {
        let items = std::iter::from_fn(|| sequence.next_element().transpose());
        items.collect::<Result<_, _>>().map(Value::Array)
    }
}
