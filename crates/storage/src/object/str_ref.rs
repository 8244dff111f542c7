//! Borrowed string values.

use tsubame_base::shared_bytes::SharedBytes;

use super::entry::{Entry, ValueRef};
use super::obj::{Obj, WrongType};

/// A borrowed string value: plain bytes, a long buffer that replies can share, or an integer that
/// represents its decimal form.
#[derive(Debug, Clone, Copy)]
pub enum StrRef<'a> {
    Bytes(&'a [u8]),
    Long(&'a SharedBytes),
    Int(i64),
}

impl StrRef<'_> {
    /// Calls `f` with the bytes of the string, formatting an integer if necessary.
    pub fn with<R>(self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Self::Bytes(bytes) => f(bytes),
            Self::Long(bytes) => f(bytes),
            Self::Int(int) => f(itoa::Buffer::new().format(int).as_bytes()),
        }
    }

    pub fn len(self) -> usize {
        self.with(<[u8]>::len)
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.with(<[u8]>::to_vec)
    }
}

impl<'a> TryFrom<&'a Entry> for StrRef<'a> {
    type Error = WrongType;

    #[inline]
    fn try_from(found: &'a Entry) -> Result<Self, WrongType> {
        match found.value() {
            ValueRef::Bytes(bytes) => match found.obj() {
                Some(Obj::Long(bytes)) => Ok(Self::Long(bytes)),
                _ => Ok(Self::Bytes(bytes)),
            },
            ValueRef::Int(int) => Ok(Self::Int(int)),
            ValueRef::Obj(_) => Err(WrongType),
        }
    }
}
