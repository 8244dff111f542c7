//! Values that are stored as JSON text.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{Error, Result};
use crate::value::{FromReply, Value};

/// The newtype name by which the field serializer and deserializer recognize [`Json`].
pub(super) const JSON_NEWTYPE: &str = "$tsubame_client::Json";

/// A value that is stored as JSON text. Requires the `serde` feature.
///
/// To write a value, pass the result of [`encode`](Self::encode) as an argument. To read one,
/// convert the reply with `as_::<Json<T>>()`, or with `as_::<Option<Json<T>>>()` if it may be
/// missing. A reply that is not valid JSON for `T` fails with [`Error::Decode`].
///
/// As the type of a field in [`Fields`](crate::Fields), it stores that field as JSON even if the
/// value is a string. See the [serde guide](crate::guide::serde) for an example.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize> Json<T> {
    /// Returns the value as compact JSON text.
    ///
    /// Returns [`Error::Encode`] if JSON cannot represent it, such as a map with tuples as keys.
    pub fn encode(&self) -> Result<Bytes> {
        let text = serde_json::to_vec(&self.0);
        text.map(Bytes::from).map_err(|error| Error::Encode(error.to_string()))
    }
}

impl<T: DeserializeOwned> FromReply for Json<T> {
    fn from_reply(reply: Value) -> Result<Self> {
        let value = serde_json::from_slice(&Bytes::from_reply(reply)?);
        value.map(Self).map_err(|error| Error::Decode(format!("JSON: {error}")))
    }
}

impl<T: Serialize> Serialize for Json<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_struct(JSON_NEWTYPE, &self.0)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Json<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(JSON_NEWTYPE, JsonVisitor(PhantomData))
    }
}

struct JsonVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for JsonVisitor<T> {
    type Value = Json<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Json<T>, D::Error> {
        T::deserialize(inner).map(Json)
    }
}
