//! The encoding of what the nodes of a cluster tell each other. Values carry no types or names.
//!
//! An integer is LEB128, a float is eight little-endian bytes, and a string or a list starts with
//! its length. Decoding allocates no more than a multiple of the input, and limits its recursion.

use std::sync::Arc;

use crate::error::invalid;
use crate::{Error, Failure, Name, Statistics, Value};

/// The deepest nesting of lists. The profile of the deepest query fits.
const DEPTH_MAX: usize = 400;

pub trait Wire: Sized {
    /// Appends at least one byte.
    fn write(&self, out: &mut Vec<u8>);

    /// Returns `None` if the input is malformed.
    fn read(input: &mut Reader<'_>) -> Option<Self>;
}

pub struct Reader<'a> {
    rest: &'a [u8],
    depth: usize,
}

pub fn encode<T: Wire>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    value.write(&mut out);
    out
}

/// # Errors
///
/// [`Error::Invalid`] unless the bytes are exactly one value.
pub fn decode<T: Wire>(bytes: &[u8]) -> Result<T, Error> {
    let mut input = Reader { rest: bytes, depth: 0 };
    input.read().filter(|_| input.rest.is_empty()).ok_or_else(malformed)
}

pub(crate) fn decode_all<T: Wire>(parts: &[&[u8]]) -> Result<Vec<T>, Error> {
    parts.iter().map(|part| decode(part)).collect()
}

pub(crate) fn malformed() -> Error {
    invalid!("A message from another node is malformed")
}

impl<'a> Reader<'a> {
    pub fn read<T: Wire>(&mut self) -> Option<T> {
        T::read(self)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.read::<usize>()?;
        self.rest.split_off(..len)
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.depth = Some(self.depth + 1).filter(|depth| *depth <= DEPTH_MAX)?;
        read(self).inspect(|_| self.depth -= 1)
    }
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    bytes.len().write(out);
    out.extend_from_slice(bytes);
}

fn write_list<T: Wire>(items: &[T], out: &mut Vec<u8>) {
    items.len().write(out);
    items.iter().for_each(|item| item.write(out));
}

impl Wire for u64 {
    fn write(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let len = 1 + input.rest.iter().take(10).position(|byte| *byte < 0x80)?;
        let bytes = input.rest.split_off(..len)?.iter().rev();
        Some(bytes.fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    }
}

impl Wire for usize {
    fn write(&self, out: &mut Vec<u8>) {
        (*self as u64).write(out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        input.read::<u64>()?.try_into().ok()
    }
}

impl Wire for bool {
    fn write(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some(*input.rest.split_off_first()? != 0)
    }
}

impl Wire for f64 {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.to_le_bytes());
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some(Self::from_le_bytes(*input.rest.split_off(..8)?.first_chunk()?))
    }
}

impl Wire for Name {
    fn write(&self, out: &mut Vec<u8>) {
        write_bytes(self, out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        input.bytes().map(Self::from)
    }
}

impl Wire for String {
    fn write(&self, out: &mut Vec<u8>) {
        write_bytes(self.as_bytes(), out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        str::from_utf8(input.bytes()?).ok().map(Self::from)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        self.iter().for_each(|value| value.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        if input.read()? { input.read().map(Some) } else { Some(None) }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        write_list(self, out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        let len: usize = input.read()?;
        input.nested(|input| (0..len).map(|_| input.read()).collect())
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some((input.read()?, input.read()?))
    }
}

impl Wire for Value {
    fn write(&self, out: &mut Vec<u8>) {
        fn tagged(tag: u8, out: &mut Vec<u8>) -> &mut Vec<u8> {
            out.push(tag);
            out
        }
        match self {
            Self::Null => out.push(0),
            Self::Number(number) => number.write(tagged(1, out)),
            Self::Exact(number) => number.write(tagged(2, out)),
            Self::Text(text) => write_bytes(text, tagged(3, out)),
            Self::List(items) => write_list(items, tagged(4, out)),
            Self::Json(json) => {
                json.0.write(tagged(5, out));
                write_bytes(&json.1, out);
            }
        }
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some(match input.rest.split_off_first()? {
            0 => Self::Null,
            1 => Self::Number(input.read()?),
            2 => Self::Exact(input.read()?),
            3 => Self::text(input.bytes()?),
            4 => Self::List(input.read::<Vec<_>>()?.into()),
            5 => Self::Json(Arc::new((input.nested(Reader::read)?, input.bytes()?.to_vec()))),
            _ => return None,
        })
    }
}

/// Implements [`Wire`] for a struct, given all its fields.
#[macro_export]
macro_rules! wire_struct {
    ($name:ty { $($field:ident),+ }) => {
        impl $crate::wire::Wire for $name {
            fn write(&self, out: &mut Vec<u8>) {
                $($crate::wire::Wire::write(&self.$field, out);)+
            }

            fn read(input: &mut $crate::wire::Reader<'_>) -> Option<Self> {
                Some(Self { $($field: input.read()?),+ })
            }
        }
    };
}

wire_struct!(Failure { key, field, reason });
wire_struct!(Statistics {
    documents,
    segments,
    terms,
    records,
    text_bytes,
    tag_bytes,
    vector_bytes,
    sort_key_bytes,
    key_bytes,
    bytes,
    unlinked_vectors
});
