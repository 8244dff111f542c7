//! Converts replies to Rust types.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

use bytes::Bytes;

use super::Value;
use crate::error::{Error, Result, ServerError};

/// A type that can be created from a reply.
///
/// * `Option<T>` converts null to `None`.
/// * Collections accept arrays and sets, and convert null to an empty collection. `Vec<u8>` is an
///   exception: it accepts a string.
/// * Maps and `Vec<(A, B)>` accept RESP3 maps, flat arrays of alternating keys and values, and
///   arrays of pairs.
/// * Tuples accept arrays of the same length.
/// * Numbers are also parsed from strings.
/// * Integers accept a double, such as a score, if it is a whole number within their range.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{FromReply, Result, Value};
/// struct Celsius(f64);
/// impl FromReply for Celsius {
///     fn from_reply(reply: Value) -> Result<Self> {
///         f64::from_reply(reply).map(Celsius)
///     }
/// }
/// client.set("oslo", "-3.5").await?;
/// assert_eq!(client.get("oslo").as_::<Celsius>().await?.0, -3.5);
/// # Ok(()) });
/// ```
pub trait FromReply: Sized {
    /// Converts `reply`. Returns [`Error::Convert`] if it has the wrong type or is out of range.
    fn from_reply(reply: Value) -> Result<Self>;

    /// Returns `true` if `Option<Self>` converts `reply` to `None`.
    #[doc(hidden)]
    fn is_absent(reply: &Value) -> bool {
        matches!(reply, Value::Null)
    }

    /// Converts `reply` to `Vec<Self>`. Types that are not read element by element override it.
    #[doc(hidden)]
    fn vec_from_reply(reply: Value) -> Result<Vec<Self>> {
        into_elements(reply)?.into_iter().map(Self::from_reply).collect()
    }
}

fn mismatch<T>(expected: &'static str, reply: &Value) -> Result<T> {
    Err(Error::Convert { expected, got: reply.kind().to_owned() })
}

impl FromReply for Value {
    fn from_reply(reply: Value) -> Result<Self> {
        Ok(reply)
    }
}

impl FromReply for () {
    fn from_reply(reply: Value) -> Result<Self> {
        match reply {
            Value::Error(error) => Err(Error::Server(error)),
            _ => Ok(()),
        }
    }
}

impl FromReply for Bytes {
    fn from_reply(reply: Value) -> Result<Self> {
        match reply {
            Value::Simple(bytes) | Value::Bulk(bytes) | Value::BigNumber(bytes) => Ok(bytes),
            Value::Verbatim(_, bytes) => Ok(bytes),
            Value::Int(n) => Ok(Bytes::copy_from_slice(itoa::Buffer::new().format(n).as_bytes())),
            Value::Double(n) => {
                let mut buffer = ryu::Buffer::new();
                Ok(Bytes::copy_from_slice(buffer.format(n).trim_end_matches(".0").as_bytes()))
            }
            Value::Error(error) => Err(Error::Server(error)),
            other => mismatch("a string", &other),
        }
    }
}

impl FromReply for String {
    fn from_reply(reply: Value) -> Result<Self> {
        String::from_utf8(Vec::from_reply(reply)?)
            .map_err(|_| Error::Convert { expected: "UTF-8 text", got: "invalid UTF-8".to_owned() })
    }
}

impl FromReply for bool {
    fn from_reply(reply: Value) -> Result<Self> {
        match &reply {
            Value::Bool(yes) => Ok(*yes),
            Value::Int(n) => Ok(*n != 0),
            Value::Null => Ok(false),
            Value::Error(error) => Err(Error::Server(error.clone())),
            other => match other.as_str() {
                Some("OK" | "1" | "true") => Ok(true),
                Some("0" | "false") => Ok(false),
                _ => mismatch("a boolean", other),
            },
        }
    }
}

macro_rules! integers {
    ($($t:ty $({ $extra:item })?),*) => {$(
        impl FromReply for $t {
            fn from_reply(reply: Value) -> Result<Self> {
                let n = match &reply {
                    Value::Int(n) => <$t>::try_from(*n).ok(),
                    Value::Double(n) => whole_number(*n).and_then(|n| <$t>::try_from(n).ok()),
                    Value::Bool(yes) => Some(<$t>::from(*yes)),
                    Value::Error(error) => return Err(Error::Server(error.clone())),
                    other => other.as_str().and_then(|text| text.parse().ok()),
                };
                n.map_or_else(|| mismatch(concat!("an integer (", stringify!($t), ")"), &reply), Ok)
            }

            $($extra)?
        }
    )*};
}
integers!(i8, i16, i32, i64, isize, u16, u32, u64, usize, i128, u128);
integers!(u8 {
    fn vec_from_reply(reply: Value) -> Result<Vec<Self>> {
        Bytes::from_reply(reply).map(Vec::from)
    }
});

/// Converts `n` to an integer if the conversion is exact.
fn whole_number(n: f64) -> Option<i128> {
    (n.fract() == 0.0 && n.abs() < i128::MAX as f64).then_some(n as i128)
}

impl FromReply for f64 {
    fn from_reply(reply: Value) -> Result<Self> {
        match &reply {
            Value::Double(n) => Ok(*n),
            Value::Int(n) => Ok(*n as f64),
            Value::Error(error) => Err(Error::Server(error.clone())),
            other => match other.as_str().map(str::parse) {
                Some(Ok(n)) => Ok(n),
                _ => mismatch("a number", other),
            },
        }
    }
}

/// Rounds to the nearest `f32`. A finite number that is too large is an error.
impl FromReply for f32 {
    fn from_reply(reply: Value) -> Result<Self> {
        let wide = f64::from_reply(reply)?;
        let narrow = wide as f32;
        if wide.is_finite() && narrow.is_infinite() {
            return mismatch("a number in the range of f32", &Value::Double(wide));
        }
        Ok(narrow)
    }
}

impl<T: FromReply> FromReply for Option<T> {
    fn from_reply(reply: Value) -> Result<Self> {
        if T::is_absent(&reply) { Ok(None) } else { T::from_reply(reply).map(Some) }
    }
}

/// Captures an error reply as a value. Use it for arrays in which individual elements can be
/// errors.
impl<T: FromReply> FromReply for Result<T, ServerError> {
    fn from_reply(reply: Value) -> Result<Self> {
        match reply {
            Value::Error(error) => Ok(Err(error)),
            other => T::from_reply(other).map(Ok),
        }
    }
}

/// Returns the elements of an aggregate. A map yields two-element arrays, and null yields nothing.
fn into_elements(reply: Value) -> Result<Vec<Value>> {
    match reply {
        Value::Array(items) | Value::Set(items) | Value::Push(items) => Ok(items),
        Value::Map(pairs) => Ok(pairs.into_iter().map(|(k, v)| Value::Array(vec![k, v])).collect()),
        Value::Null => Ok(Vec::new()),
        Value::Error(error) => Err(Error::Server(error)),
        other => mismatch("an array", &other),
    }
}

/// Returns the pairs of a map, a flat array or an array of pairs.
fn into_pairs(reply: Value) -> Result<Vec<(Value, Value)>> {
    let items = match reply {
        Value::Map(pairs) => return Ok(pairs),
        other => into_elements(other)?,
    };
    let is_pair = |item: &Value| item.as_slice().is_some_and(|pair| pair.len() == 2);
    let mut pairs = Vec::with_capacity(items.len());
    if !items.is_empty() && items.iter().all(is_pair) {
        for item in items {
            let mut pair = into_elements(item)?.into_iter();
            pairs.extend(pair.next().zip(pair.next()));
        }
        return Ok(pairs);
    }
    if items.len() % 2 != 0 {
        return Err(Error::Convert { expected: "pairs", got: "an odd number of elements".into() });
    }
    let mut items = items.into_iter();
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        pairs.push((key, value));
    }
    Ok(pairs)
}

impl<T: FromReply> FromReply for Vec<T> {
    fn from_reply(reply: Value) -> Result<Self> {
        T::vec_from_reply(reply)
    }
}

/// Implements `FromReply` for types that are converted from another reply type.
macro_rules! converted {
    ($($(@$item:ident)? [$t:ty] from $source:ty;)*) => {$(
        impl$(<$item: FromReply>)? FromReply for $t {
            fn from_reply(reply: Value) -> Result<Self> {
                <$source>::from_reply(reply).map(Self::from)
            }
        }
    )*};
}
converted! {
    [Box<str>] from String;
    [Arc<str>] from String;
    @T [Box<[T]>] from Vec<T>;
    @T [Arc<[T]>] from Vec<T>;
    @T [VecDeque<T>] from Vec<T>;
}

impl<T: FromReply + Ord> FromReply for BTreeSet<T> {
    fn from_reply(reply: Value) -> Result<Self> {
        into_elements(reply)?.into_iter().map(T::from_reply).collect()
    }
}

impl<T: FromReply + Eq + Hash, S: BuildHasher + Default> FromReply for HashSet<T, S> {
    fn from_reply(reply: Value) -> Result<Self> {
        into_elements(reply)?.into_iter().map(T::from_reply).collect()
    }
}

impl<K: FromReply + Eq + Hash, V: FromReply, S: BuildHasher + Default> FromReply
    for HashMap<K, V, S>
{
    fn from_reply(reply: Value) -> Result<Self> {
        into_pairs(reply)?
            .into_iter()
            .map(|(k, v)| Ok((K::from_reply(k)?, V::from_reply(v)?)))
            .collect()
    }
}

impl<K: FromReply + Ord, V: FromReply> FromReply for BTreeMap<K, V> {
    fn from_reply(reply: Value) -> Result<Self> {
        into_pairs(reply)?
            .into_iter()
            .map(|(k, v)| Ok((K::from_reply(k)?, V::from_reply(v)?)))
            .collect()
    }
}

macro_rules! tuples {
    ($(($len:literal, $($t:ident),+) $({ $extra:item })?)*) => {$(
        impl<$($t: FromReply),+> FromReply for ($($t,)+) {
            fn from_reply(reply: Value) -> Result<Self> {
                let items = into_elements(reply)?;
                if items.len() != $len {
                    return Err(Error::Convert {
                        expected: concat!("an array of ", $len),
                        got: format!("an array of {}", items.len()),
                    });
                }
                let mut items = items.into_iter();
                Ok(($($t::from_reply(items.next().unwrap_or(Value::Null))?,)+))
            }

            $($extra)?
        }
    )*};
}
tuples! {
    (1, A)
    (2, A, B) {
        fn vec_from_reply(reply: Value) -> Result<Vec<Self>> {
            into_pairs(reply)?
                .into_iter()
                .map(|(a, b)| Ok((A::from_reply(a)?, B::from_reply(b)?)))
                .collect()
        }
    }
    (3, A, B, C)
    (4, A, B, C, D)
    (5, A, B, C, D, E)
    (6, A, B, C, D, E, F)
    (7, A, B, C, D, E, F, G)
    (8, A, B, C, D, E, F, G, H)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Value {
        Value::Bulk(Bytes::copy_from_slice(text.as_bytes()))
    }

    #[test]
    fn pairs_are_read_from_resp2_and_resp3_replies() {
        let resp2 = Value::Array(vec![bulk("a"), bulk("1"), bulk("b"), bulk("2")]);
        let resp3 = Value::Map(vec![(bulk("a"), Value::Int(1)), (bulk("b"), Value::Int(2))]);
        let nested = Value::Array(vec![
            Value::Array(vec![bulk("a"), Value::Double(1.0)]),
            Value::Array(vec![bulk("b"), Value::Double(2.0)]),
        ]);
        for reply in [resp2, resp3, nested] {
            let pairs = Vec::<(String, f64)>::from_reply(reply).unwrap();
            assert_eq!(pairs, [("a".to_owned(), 1.0), ("b".to_owned(), 2.0)]);
        }
    }

    #[test]
    fn out_of_range_integer_is_a_conversion_error() {
        let error = u8::from_reply(Value::Int(256)).unwrap_err();
        assert_eq!(error.to_string(), "expected an integer (u8), got an integer");
        assert_eq!(error.executed(), crate::Executed::Yes);
    }

    #[test]
    fn null_is_none_and_never_an_empty_string() {
        assert_eq!(Option::<Bytes>::from_reply(Value::Null).unwrap(), None);
        assert!(Bytes::from_reply(Value::Null).is_err());
    }
}
