//! Copies of the values of keys, as the engine receives them.

use tsubame_base::CompactSort;
use tsubame_json::Document;

use crate::Name;
use crate::strings::Strings;

/// A copy of a hash or a JSON document.
#[derive(Debug, Clone)]
pub struct Source {
    pub contents: Contents,
    /// The expiry time of the key, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The time at which this copy becomes wrong because a field of the hash expires.
    pub stale_at_ms: Option<u64>,
}

#[derive(Debug, Clone)]
pub enum Contents {
    Hash(HashFields),
    Json(Document),
}

/// The fields of a hash that a copy must have. A JSON document is always copied as a whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    All,
    /// Sorted and distinct names.
    Only(Vec<Name>),
}

/// The names and values of some fields of a hash.
#[derive(Debug, Clone, Default)]
pub struct HashFields {
    strings: Strings,
    /// The size of all fields that have been offered.
    bytes: usize,
}

impl HashFields {
    /// The most bytes that a copy holds.
    const BYTES_MAX: usize = 1 << 30;

    pub fn with_capacity(fields: usize, bytes: usize) -> Self {
        let strings = Strings::with_capacity(2 * fields, bytes.min(Self::BYTES_MAX));
        Self { strings, bytes: 0 }
    }

    /// Adds a field. Beyond 1 GiB, the copy can be neither indexed nor returned.
    pub fn push(&mut self, name: &[u8], value: &[u8]) {
        self.bytes += name.len() + value.len();
        if self.bytes <= Self::BYTES_MAX {
            self.strings.push(name);
            self.strings.push(value);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let indexes = (0..self.strings.len()).step_by(2);
        indexes.map(|index| (self.strings.get(index), self.strings.get(index + 1)))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|field| field.0 == name).map(|field| field.1)
    }
}

impl Source {
    /// Returns the size of the copy. A JSON document may share it with the original.
    pub fn heap_bytes(&self) -> usize {
        match &self.contents {
            Contents::Hash(fields) => fields.strings.heap_bytes(),
            Contents::Json(document) => document.heap_bytes(),
        }
    }

    pub(crate) fn is_too_large(&self) -> bool {
        matches!(&self.contents, Contents::Hash(fields) if fields.bytes > HashFields::BYTES_MAX)
    }
}

impl Selection {
    pub fn union(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Only(a), Self::Only(b)) => Self::only(a.iter().chain(b).map(|name| &**name)),
            _ => Self::All,
        }
    }

    pub(crate) fn only<'a>(names: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut names: Vec<&[u8]> = names.collect();
        names.compact_sort();
        names.dedup();
        Self::Only(names.into_iter().map(Name::from).collect())
    }
}
