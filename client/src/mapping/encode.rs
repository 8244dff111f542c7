//! Serializes a struct or map to field names and values.

use std::fmt::Display;

use bytes::Bytes;
use serde::ser::{self, Error as _, Impossible, Serialize, SerializeMap, SerializeStruct};

use super::json::JSON_NEWTYPE;

pub(super) fn encode_fields(value: &impl Serialize) -> Result<Vec<(Bytes, Bytes)>> {
    match value.serialize(Serializer::Record) {
        Ok(Encoded::Fields(fields)) if fields.is_empty() => {
            Err(EncodeError::custom("expected at least one field with a value"))
        }
        Ok(Encoded::Fields(fields)) => Ok(fields),
        Ok(_) | Err(EncodeError::Nested) => Err(EncodeError::custom("expected a struct or map")),
        Err(error) => Err(error),
    }
}

type Result<T = Encoded> = std::result::Result<T, EncodeError>;

#[derive(Debug, thiserror::Error)]
pub(super) enum EncodeError {
    /// The value has no plain text form. A field with such a value is serialized again as JSON.
    #[error("the value is nested")]
    Nested,
    #[error("{0}")]
    Message(String),
}

impl ser::Error for EncodeError {
    fn custom<T: Display>(message: T) -> Self {
        Self::Message(message.to_string())
    }
}

pub(super) enum Encoded {
    Absent,
    Scalar(Bytes),
    Fields(Vec<(Bytes, Bytes)>),
}

#[derive(Clone, Copy)]
enum Serializer {
    /// Serializes the outermost value, which can be a struct or map.
    Record,
    /// Serializes the name or value of a field.
    Field,
}

macro_rules! scalars {
    ($buffer:ty: $($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result {
            self.serialize_str(<$buffer>::new().format(value))
        }
    )*};
}

macro_rules! nested {
    ($($method:ident($($type:ty),*) -> $output:ty;)*) => {$(
        fn $method(self, $(_: $type),*) -> Result<$output> {
            Err(EncodeError::Nested)
        }
    )*};
}

type Unsupported = Impossible<Encoded, EncodeError>;

impl ser::Serializer for Serializer {
    type Ok = Encoded;
    type Error = EncodeError;
    type SerializeMap = Collector;
    type SerializeStruct = Collector;
    type SerializeSeq = Unsupported;
    type SerializeTuple = Unsupported;
    type SerializeTupleStruct = Unsupported;
    type SerializeTupleVariant = Unsupported;
    type SerializeStructVariant = Unsupported;

    scalars! {
        itoa::Buffer:
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128)
    }

    scalars! { ryu::Buffer: serialize_f32(f32) serialize_f64(f64) }

    nested! {
        serialize_unit() -> Encoded;
        serialize_unit_struct(&'static str) -> Encoded;
        serialize_seq(Option<usize>) -> Unsupported;
        serialize_tuple(usize) -> Unsupported;
        serialize_tuple_struct(&'static str, usize) -> Unsupported;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Unsupported;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Unsupported;
    }

    fn serialize_bool(self, value: bool) -> Result {
        self.serialize_str(if value { "true" } else { "false" })
    }

    fn serialize_char(self, value: char) -> Result {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result {
        Ok(Encoded::Scalar(Bytes::copy_from_slice(value)))
    }

    fn serialize_none(self) -> Result {
        Ok(Encoded::Absent)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result {
        if name == JSON_NEWTYPE { Err(EncodeError::Nested) } else { value.serialize(self) }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: &T,
    ) -> Result {
        Err(EncodeError::Nested)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Collector> {
        match self {
            Self::Record => Ok(Collector::default()),
            Self::Field => Err(EncodeError::Nested),
        }
    }

    fn serialize_struct(self, _: &'static str, len: usize) -> Result<Collector> {
        self.serialize_map(Some(len))
    }
}

/// Collects the fields of the outermost struct or map.
#[derive(Default)]
struct Collector {
    fields: Vec<(Bytes, Bytes)>,
    /// The map key whose value is serialized next.
    name: Bytes,
}

impl Collector {
    fn push<T: Serialize + ?Sized>(&mut self, name: Bytes, value: &T) -> Result<()> {
        let value = match value.serialize(Serializer::Field) {
            Ok(Encoded::Absent) => return Ok(()),
            Ok(Encoded::Scalar(bytes)) => Ok(bytes),
            Ok(Encoded::Fields(_)) | Err(EncodeError::Nested) => {
                serde_json::to_vec(value).map(Bytes::from).map_err(EncodeError::custom)
            }
            Err(error) => Err(error),
        };
        let value = value.map_err(|error| {
            EncodeError::Message(format!("field `{}`: {error}", String::from_utf8_lossy(&name)))
        })?;
        self.fields.push((name, value));
        Ok(())
    }
}

impl SerializeStruct for Collector {
    type Ok = Encoded;
    type Error = EncodeError;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<()> {
        self.push(name.into(), value)
    }

    fn end(self) -> Result {
        Ok(Encoded::Fields(self.fields))
    }
}

impl SerializeMap for Collector {
    type Ok = Encoded;
    type Error = EncodeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        self.name = match key.serialize(Serializer::Field) {
            Ok(Encoded::Scalar(name)) => name,
            Ok(_) | Err(EncodeError::Nested) => {
                return Err(EncodeError::custom("expected a string or number as a field name"));
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let name = std::mem::take(&mut self.name);
        self.push(name, value)
    }

    fn end(self) -> Result {
        Ok(Encoded::Fields(self.fields))
    }
}
