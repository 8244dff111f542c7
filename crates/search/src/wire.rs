//! The encoding of what the nodes of a cluster tell each other: a version byte and postcard, with
//! a limit for nesting. See `docs/internals/private-formats.md`.

use std::cell::Cell;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};

use crate::Error;
use crate::error::invalid;

/// Postcard is positional, so any change to an encoded type needs a new version.
pub const VERSION: u8 = 1;

/// The deepest nesting of a recursive type. The profile of the deepest query fits.
const DEPTH_MAX: usize = 400;

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, vec![VERSION]).expect("every list has a length")
}

/// # Errors
///
/// [`Error::Invalid`] unless the bytes are exactly one value of a known version.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let (&version, bytes) = bytes.split_first().ok_or_else(malformed)?;
    if version != VERSION {
        return Err(invalid!(
            "Search data of format version {version} is malformed or requires a newer version of \
             Tsubame"
        ));
    }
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
    fn another_version_is_rejected() {
        assert_eq!(encode(&7u8), [1, 7]);
        let error = decode::<u8>(&[2, 7]).expect_err("an unknown version");
        assert!(error.to_string().contains("format version 2"), "{error}");
    }

    #[test]
    fn nesting_is_limited() {
        let nest = |depth| (0..depth).fold(Value::Null, |inner, _| Value::List([inner].into()));
        assert_eq!(decode::<Value>(&encode(&nest(DEPTH_MAX + 1))), Err(malformed()));
        assert_eq!(decode(&encode(&nest(DEPTH_MAX))), Ok(nest(DEPTH_MAX)));
    }
}
