//! The encoding of what the nodes of a cluster tell each other: postcard, with a limit for nesting.

use std::cell::Cell;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

use crate::Error;
use crate::error::invalid;

/// The deepest nesting of a recursive type. The profile of the deepest query fits.
const DEPTH_MAX: usize = 400;

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_allocvec(value).expect("every list has a length")
}

/// # Errors
///
/// [`Error::Invalid`] unless the bytes are exactly one value.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        _ => Err(malformed()),
    }
}

pub(crate) fn decode_all<T: DeserializeOwned>(parts: &[&[u8]]) -> Result<Vec<T>, Error> {
    parts.iter().map(|part| decode(part)).collect()
}

pub(crate) fn malformed() -> Error {
    invalid!("A message from another node is malformed")
}

/// Deserializes a field through which a type contains itself, without exhausting the stack.
pub(crate) fn nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    thread_local!(static DEPTH: Cell<usize> = const { Cell::new(0) });
    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return Err(D::Error::custom("nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let result = T::deserialize(input);
    DEPTH.set(depth);
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;

    #[test]
    fn nesting_is_limited() {
        let nest = |depth| (0..depth).fold(Value::Null, |inner, _| Value::List([inner].into()));
        assert_eq!(decode::<Value>(&encode(&nest(DEPTH_MAX + 1))), Err(malformed()));
        assert_eq!(decode(&encode(&nest(DEPTH_MAX))), Ok(nest(DEPTH_MAX)));
    }
}
