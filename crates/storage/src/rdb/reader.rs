//! Reads RDB lengths and strings from a buffer that may be incomplete.

use std::borrow::Cow;

use tsubame_types::lzf;

use super::error::RdbError;

/// The reason that a read failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadError {
    /// The buffer ends too early. The read may succeed with more input.
    Incomplete,
    Malformed(&'static str),
}

impl From<ReadError> for RdbError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Incomplete => Self::Malformed("truncated value"),
            ReadError::Malformed(text) => Self::Malformed(text),
        }
    }
}

/// A string in its serialized encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EncodedString<'a> {
    Bytes(&'a [u8]),
    Int(i32),
    Compressed { bytes: &'a [u8], len: u64 },
}

impl<'a> EncodedString<'a> {
    pub(super) fn bytes(self) -> Result<Cow<'a, [u8]>, ReadError> {
        match self {
            Self::Bytes(bytes) => Ok(Cow::Borrowed(bytes)),
            Self::Int(int) => Ok(Cow::Owned(itoa::Buffer::new().format(int).into())),
            Self::Compressed { bytes, len } => lzf::decompress(bytes, len)
                .map(Cow::Owned)
                .ok_or(ReadError::Malformed("corrupt LZF string")),
        }
    }
}

/// A length, or the code of a special string encoding.
enum Length {
    Plain(u64),
    Encoding(u8),
}

/// A cursor over RDB bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    /// The offset of the next byte.
    pub(super) position: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    #[inline]
    pub(super) fn take(&mut self, len: u64) -> Result<&'a [u8], ReadError> {
        let rest = &self.bytes[self.position..];
        let len = usize::try_from(len).map_err(|_| ReadError::Incomplete)?;
        let taken = rest.get(..len).ok_or(ReadError::Incomplete)?;
        self.position += len;
        Ok(taken)
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.position == self.bytes.len()
    }

    /// Caps a declared element count at the number of remaining bytes, since each element needs at
    /// least one.
    pub(super) fn capacity_for(&self, elements: u64) -> usize {
        let rest = self.bytes.len() - self.position;
        usize::try_from(elements).map_or(rest, |elements| elements.min(rest))
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let taken = self.take(N as u64)?;
        Ok(taken.try_into().expect("the slice has N bytes"))
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, ReadError> {
        self.array::<1>().map(|[byte]| byte)
    }

    #[inline]
    fn length_or_encoding(&mut self) -> Result<Length, ReadError> {
        let first = self.byte()?;
        Ok(Length::Plain(match first >> 6 {
            0 => u64::from(first),
            1 => u64::from(first & 0x3F) << 8 | u64::from(self.byte()?),
            2 if first == 0x80 => u32::from_be_bytes(self.array()?).into(),
            2 if first == 0x81 => u64::from_be_bytes(self.array()?),
            2 => return Err(ReadError::Malformed("unknown length encoding")),
            _ => return Ok(Length::Encoding(first & 0x3F)),
        }))
    }

    #[inline]
    pub(super) fn length(&mut self) -> Result<u64, ReadError> {
        match self.length_or_encoding()? {
            Length::Plain(len) => Ok(len),
            Length::Encoding(_) => {
                Err(ReadError::Malformed("expected a length, found an encoded string"))
            }
        }
    }

    #[inline]
    pub(super) fn encoded_string(&mut self) -> Result<EncodedString<'a>, ReadError> {
        Ok(match self.length_or_encoding()? {
            Length::Plain(len) => EncodedString::Bytes(self.take(len)?),
            Length::Encoding(0) => EncodedString::Int(i8::from_le_bytes(self.array()?).into()),
            Length::Encoding(1) => EncodedString::Int(i16::from_le_bytes(self.array()?).into()),
            Length::Encoding(2) => EncodedString::Int(i32::from_le_bytes(self.array()?)),
            Length::Encoding(3) => {
                let compressed_len = self.length()?;
                let len = self.length()?;
                EncodedString::Compressed { bytes: self.take(compressed_len)?, len }
            }
            Length::Encoding(_) => return Err(ReadError::Malformed("unknown string encoding")),
        })
    }

    pub(super) fn string(&mut self) -> Result<Cow<'a, [u8]>, ReadError> {
        self.encoded_string()?.bytes()
    }

    /// Reads a score in text form. The length bytes 253 to 255 stand for NaN, +inf and -inf.
    pub(super) fn score_text(&mut self) -> Result<f64, ReadError> {
        let text = match self.byte()? {
            255 => return Ok(f64::NEG_INFINITY),
            254 => return Ok(f64::INFINITY),
            253 => return Ok(f64::NAN),
            len => self.take(len.into())?,
        };
        let score = std::str::from_utf8(text).ok().and_then(|text| text.trim().parse().ok());
        score.ok_or(ReadError::Malformed("score is not a number"))
    }
}
