//! The labels of a value, by which the keyspace can find its key.

use std::sync::Arc;

/// An immutable list of names and values, in which a name may repeat. A clone shares the bytes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Labels(pub(crate) Option<Arc<[u8]>>);

impl Labels {
    /// Each string is stored after its length in LEB128.
    pub fn new<'a>(pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut bytes = Vec::new();
        for text in pairs.flat_map(<[_; 2]>::from) {
            let mut len = text.len();
            while len >= 0x80 {
                bytes.push(len as u8 | 0x80);
                len >>= 7;
            }
            bytes.push(len as u8);
            bytes.extend_from_slice(text);
        }
        Self((!bytes.is_empty()).then(|| bytes.into()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = self.0.as_deref().unwrap_or_default();
        let mut next = move || {
            let digits = rest.split_off(..=rest.iter().position(|byte| *byte < 0x80)?)?;
            rest.split_off(..digits.iter().rfold(0, |len, it| len << 7 | usize::from(it & 0x7f)))
        };
        std::iter::from_fn(move || Some((next()?, next()?)))
    }

    /// Returns the first value of a label.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|label| label.0 == name).map(|label| label.1)
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |bytes| 2 * size_of::<usize>() + bytes.len())
    }
}
