//! Structs and maps that are stored as the fields of a hash or a stream entry.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::decode::decode_fields;
use super::encode::encode_fields;
use crate::error::{Error, Result};
use crate::streams::Entry;
use crate::value::{FromReply, Value};

/// A struct or map that is stored as the fields of a hash or a stream entry. Requires the `serde`
/// feature.
///
/// To write a value, pass the result of [`encode`](Self::encode) to `hset` or `xadd`. To read a
/// hash, convert the reply of `hgetall` with `as_::<Fields<T>>()`, or with
/// `as_::<Option<Fields<T>>>()` if it may not exist. To read a stream entry, use [`Entry::decode`].
///
/// A missing or invalid field fails with [`Error::Decode`], which names the field. The
/// [serde guide](crate::guide::serde) has an example and lists the format of each type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fields<T>(pub T);

impl<T: Serialize> Fields<T> {
    /// Returns the field names and values. Fields that are `None` are omitted.
    ///
    /// Returns [`Error::Encode`] if the value is not a struct or map, if a field cannot be
    /// serialized, or if no field remains. Servers do not accept an empty hash or entry.
    pub fn encode(&self) -> Result<Vec<(Bytes, Bytes)>> {
        encode_fields(&self.0).map_err(|error| Error::Encode(error.to_string()))
    }
}

impl<T: DeserializeOwned> FromReply for Fields<T> {
    fn from_reply(reply: Value) -> Result<Self> {
        let fields = Vec::<(Bytes, Bytes)>::from_reply(reply)?;
        decode_fields(&fields).map(Self).map_err(|error| Error::Decode(error.to_string()))
    }

    /// `HGETALL` replies with an empty map if the key does not exist.
    fn is_absent(reply: &Value) -> bool {
        match reply {
            Value::Null => true,
            Value::Map(pairs) => pairs.is_empty(),
            other => other.as_slice().is_some_and(<[Value]>::is_empty),
        }
    }
}

impl Entry {
    /// Converts the fields to a struct or map, in the format of [`Fields`]. Requires the `serde`
    /// feature.
    ///
    /// Returns [`Error::Decode`] if a field is missing or invalid, or if the entry
    /// [was deleted](Self::is_deleted).
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T> {
        if self.is_deleted() {
            return Err(Error::Decode(format!("entry {} was deleted", self.id)));
        }
        decode_fields(&self.fields)
            .map_err(|error| Error::Decode(format!("entry {}: {error}", self.id)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;
    use crate::Json;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Record<T> {
        value: T,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct UserId(u32);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Plan {
        Free,
        Trial(u8),
        Paid { seats: u8 },
    }

    fn decode<T: DeserializeOwned>(fields: &[(&str, &[u8])]) -> Result<T> {
        let bulk = |bytes: &[u8]| Value::Bulk(Bytes::copy_from_slice(bytes));
        let pairs = fields.iter().map(|(name, value)| (bulk(name.as_bytes()), bulk(value)));
        Fields::from_reply(Value::Map(pairs.collect())).map(|fields| fields.0)
    }

    #[track_caller]
    fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(value: T, stored: &[u8]) {
        let record = Record { value };
        let expected = [(Bytes::from("value"), Bytes::copy_from_slice(stored))];
        assert_eq!(Fields(&record).encode().unwrap(), expected);
        assert_eq!(
            decode::<Record<T>>(&[("unknown", b"\xff"), ("value", stored)]).unwrap(),
            record
        );
    }

    #[track_caller]
    fn check_invalid<T: Debug + DeserializeOwned>(stored: &[u8], cause: &str) {
        let error = decode::<Record<T>>(&[("value", stored)]).unwrap_err().to_string();
        assert_eq!(error, format!("failed to decode the reply: field `value`: {cause}"));
    }

    #[test]
    fn scalars_are_stored_as_plain_text() {
        check("\"a\" é".to_owned(), "\"a\" é".as_bytes());
        check(Some(String::new()), b"");
        check('é', "é".as_bytes());
        check(true, b"true");
        check(i64::MIN, b"-9223372036854775808");
        check(u128::MAX, b"340282366920938463463374607431768211455");
        check(0.1f32, b"0.1");
        check(f64::NEG_INFINITY, b"-inf");
        check(UserId(7), b"7");
        check(Plan::Free, b"Free");
        check(std::ffi::CString::new(*b"\xff\x01").unwrap(), b"\xff\x01");
        assert!(!decode::<Record<bool>>(&[("value", b"0")]).unwrap().value);
    }

    #[test]
    fn nested_values_are_stored_as_json() {
        check(Some(vec![1, 2]), b"[1,2]");
        check((1, "a".to_owned()), br#"[1,"a"]"#);
        check(Record { value: Plan::Free }, br#"{"value":"Free"}"#);
        check(Plan::Trial(3), br#"{"Trial":3}"#);
        check(Plan::Paid { seats: 2 }, br#"{"Paid":{"seats":2}}"#);
        check((), b"null");
        check(
            vec![31.245270191439438, 1.0715660391465826e-75],
            b"[31.245270191439438,1.0715660391465826e-75]",
        );
        check(Json(json!(1)), b"1");
        check(Json(json!("1")), br#""1""#);
        check(Json(None::<u8>), b"null");
        check(vec![Json(1)], b"[1]");
    }

    #[test]
    fn none_is_an_omitted_field() {
        let map = BTreeMap::from([(1, None), (2, Some(5))]);
        assert_eq!(Fields(map).encode().unwrap(), [("2".into(), "5".into())]);
        assert_eq!(decode::<BTreeMap<u8, u8>>(&[("2", b"5")]).unwrap(), [(2, 5)].into());
        assert_eq!(decode::<Record<Option<u8>>>(&[("other", b"")]).unwrap().value, None);
    }

    #[test]
    fn decode_errors_name_the_field() {
        check_invalid::<u8>(b"256", "expected u8: number too large to fit in target type");
        check_invalid::<bool>(b"yes", "expected true, false, 1 or 0");
        check_invalid::<String>(b"\xff", "expected UTF-8 text");
        check_invalid::<Vec<u8>>(b"[1] 2", "JSON: trailing characters at line 1 column 5");
        let variants = "unknown variant `Gold`, expected one of `Free`, `Trial`, `Paid`";
        check_invalid::<Plan>(b"Gold", variants);
        let error = decode::<Record<u8>>(&[]).unwrap_err();
        assert_eq!(error.to_string(), "failed to decode the reply: missing field `value`");
    }

    #[test]
    fn unsupported_values_are_encode_errors() {
        fn cause(value: impl Serialize) -> String {
            match Fields(value).encode() {
                Err(Error::Encode(cause)) => cause,
                other => panic!("{other:?}"),
            }
        }
        let tuple_keys = BTreeMap::from([((1, 2), 3)]);
        assert_eq!(cause(7), "expected a struct or map");
        assert_eq!(cause([1]), "expected a struct or map");
        assert_eq!(cause(Record { value: None::<u8> }), "expected at least one field with a value");
        assert_eq!(cause(&tuple_keys), "expected a string or number as a field name");
        assert_eq!(cause(Record { value: &tuple_keys }), "field `value`: key must be a string");
        assert!(matches!(Json(&tuple_keys).encode(), Err(Error::Encode(_))));
    }
}
