//! *Compact* entries, whose value is encoded to save memory and must be expanded for use. See
//! `docs/internals/compact-entries.md`.
//!
//! ```text
//!   header │ expiry? │ key │ read time:5 encoding:3 │ shared address:48? │ payload
//! ```
//!
//! # Invariants
//! - An entry with a shared address owns one reference to that [`Template`] or [`Dictionary`].

use std::mem::ManuallyDrop;
use std::ops::Deref;
use std::sync::Arc;

use tsubame_base::sys::size_class;
use tsubame_types::hash::Hash;
use tsubame_types::intset::Intset;
use tsubame_types::list::List;
use tsubame_types::listpack::{Listpack, Positions};
use tsubame_types::set::Set;
use tsubame_types::zset::Zset;

use super::{COMPACT, Entry, FORM, IDLE, INDIRECT, LAYOUT, MARK, ValueRef};
use crate::keyspace::compact::{Compressor, Dictionary, Template};
use crate::keyspace::obj::{Obj, ObjType, WrongType};

const ENCODING_BITS: u32 = 3;
const ADDRESS_BYTES: usize = 6;

/// A larger collection would gain little, and take long to expand.
const COLLECTION_BYTES_MAX: usize = 512;
/// The same for a hash that shares its field names.
const TEMPLATE_HASH_BYTES_MAX: usize = 4096;

/// The meaning of the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    // These four are stripped listpack entries.
    List,
    Set,
    Zset,
    Hash,
    Intset,
    /// The stripped values of a hash whose names are in a [`Template`].
    HashValues,
    /// A string that is compressed with a [`Dictionary`].
    Compressed,
}

const ENCODINGS: [Encoding; 7] = [
    Encoding::List,
    Encoding::Set,
    Encoding::Zset,
    Encoding::Hash,
    Encoding::Intset,
    Encoding::HashValues,
    Encoding::Compressed,
];

/// Why a collection is made compact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// It may be used again soon, so a hash must gain a template.
    Created,
    /// It is idle, or is being loaded.
    Idle,
    /// `compact-all`: it need not become smaller.
    Forced,
}

/// An entry that is not compact: the original one, or an expanded copy of it.
#[derive(Debug)]
pub struct Expanded<'a> {
    original: &'a Entry,
    copy: Option<Entry>,
}

impl Deref for Expanded<'_> {
    type Target = Entry;

    #[inline]
    fn deref(&self) -> &Entry {
        self.copy.as_ref().unwrap_or(self.original)
    }
}

impl Entry {
    /// Returns `true` if the value must be expanded before [`Entry::value`] can return it.
    #[inline]
    pub fn is_compact(&self) -> bool {
        self.flags() & FORM == COMPACT
    }

    /// Returns the entry in a form whose value is accessible, unless it is a stub.
    #[inline]
    pub fn expanded(&self) -> Expanded<'_> {
        Expanded { original: self, copy: self.is_compact().then(|| self.expanded_copy()) }
    }

    /// Makes the value of a compact entry accessible. Does nothing to other entries.
    #[inline]
    pub fn expand(&mut self) {
        if self.is_compact() {
            self.replace_encoding(self.expanded_copy());
        }
    }

    /// Expands a compact collection if it `has_type`. Fails for any other entry without an object.
    #[cold]
    pub(super) fn expand_if(&mut self, has_type: fn(&Obj) -> bool) -> Result<(), WrongType> {
        if !self.is_compact() || self.encoding() == Encoding::Compressed {
            return Err(self.wrong_type());
        }
        let copy = Some(self.expanded_copy()).filter(|copy| copy.obj().is_some_and(has_type));
        copy.map(|copy| self.replace_encoding(copy)).ok_or(WrongType)
    }

    /// Makes a small collection compact if that saves memory. Returns `true` if it did.
    pub fn compact_collection(&mut self, occasion: Occasion) -> bool {
        let strip = |pack: &Listpack, encoding| (encoding, pack.strip(Positions::All));
        let mut template = None;
        let encoded = match self.obj().filter(|_| self.is_small_collection()) {
            Some(Obj::List(list)) => list.as_listpack().map(|pack| strip(pack, Encoding::List)),
            Some(Obj::Set(Set::Listpack(pack))) => Some(strip(pack, Encoding::Set)),
            Some(Obj::Set(Set::Intset(ints))) => Some((Encoding::Intset, ints.as_bytes().to_vec())),
            Some(Obj::Zset(zset)) => zset.as_listpack().map(|pack| strip(pack, Encoding::Zset)),
            Some(Obj::Hash(_))
                if occasion == Occasion::Created && !Template::is_likely(self.key_bytes()) =>
            {
                return false;
            }
            Some(Obj::Hash(Hash::Listpack(pack))) => {
                template = Template::find(&pack.strip(Positions::Even), self.key_bytes());
                match template {
                    Some(_) => Some((Encoding::HashValues, pack.strip(Positions::Odd))),
                    None if occasion == Occasion::Created => return false,
                    None if pack.bytes() > COLLECTION_BYTES_MAX => None,
                    None => Some(strip(pack, Encoding::Hash)),
                }
            }
            _ => return false,
        };
        let prefix_len = 1 + template.as_ref().map_or(0, |_| ADDRESS_BYTES);
        let is_smaller = |(_, payload): &(_, Vec<u8>)| {
            occasion == Occasion::Forced
                || self.allocated_with(prefix_len + payload.len()) < self.allocated_bytes()
        };
        let Some((encoding, payload)) = encoded.filter(is_smaller) else {
            self.set_incompressible(true);
            return false;
        };
        self.replace_encoding(self.compact_copy(encoding, template, &payload));
        true
    }

    /// Compresses a string if that saves enough memory. Returns `true` if it did.
    pub(in crate::keyspace) fn compress(&mut self, compressor: &mut Compressor<'_>) -> bool {
        let is_smaller =
            |len| 5 * self.allocated_with(1 + ADDRESS_BYTES + len) <= 4 * self.allocated_bytes();
        let compressed = self.plain_text().and_then(|text| compressor.compress(text, is_smaller));
        match compressed {
            Some(compressed) => self.set_compressed(compressed),
            None => self.set_incompressible(true),
        }
        compressed.is_some()
    }

    /// Moves a compressed string to the current dictionary, unless it would grow by more than its
    /// share of the old one. Returns `true` if it did.
    pub(in crate::keyspace) fn recompress(&mut self, compressor: &mut Compressor<'_>) -> bool {
        let (Some(old), plain) = (self.dictionary(), self.expanded()) else { return false };
        let len_max = self.payload().len() + old.start_move();
        let compressed = plain.plain_text().and_then(|text| compressor.recompress(text, len_max));
        drop(plain);
        compressed.map(|compressed| self.set_compressed(compressed)).is_some()
    }

    /// Returns about the size of a compact value when it is expanded, and exactly that of a string.
    pub fn expanded_len(&self) -> Option<usize> {
        let payload = self.is_compact().then(|| self.payload())?;
        Some(match self.encoding() {
            Encoding::Compressed => Dictionary::original_len(payload),
            Encoding::HashValues => {
                // SAFETY: this encoding refers to a template.
                payload.len() + unsafe { self.shared::<Template>() }.names().len()
            }
            _ => payload.len(),
        })
    }

    /// Returns `true` if [`Entry::compact_collection`] applies to the value.
    pub(in crate::keyspace) fn is_small_collection(&self) -> bool {
        let is_small = |pack: &Listpack| pack.bytes() <= COLLECTION_BYTES_MAX;
        self.has_short_key()
            && match self.obj() {
                Some(Obj::List(list)) => list.as_listpack().is_some_and(is_small),
                Some(Obj::Set(Set::Listpack(pack))) => is_small(pack),
                Some(Obj::Set(Set::Intset(ints))) => ints.as_bytes().len() <= COLLECTION_BYTES_MAX,
                Some(Obj::Zset(zset)) => zset.as_listpack().is_some_and(is_small),
                Some(Obj::Hash(Hash::Listpack(pack))) => pack.bytes() <= TEMPLATE_HASH_BYTES_MAX,
                _ => false,
            }
    }

    /// Returns the bytes of a string that is in memory, uncompressed and not an integer, if its key
    /// is short enough for a compact entry.
    #[inline]
    pub(in crate::keyspace) fn plain_text(&self) -> Option<&[u8]> {
        match (self.flags() & LAYOUT != INDIRECT && self.has_short_key()).then(|| self.value())? {
            ValueRef::Bytes(text) => Some(text),
            ValueRef::Int(_) | ValueRef::Obj(_) => None,
        }
    }

    /// Returns `true` for a compressed string that should move to the current dictionary.
    pub(in crate::keyspace) fn has_obsolete_dictionary(&self) -> bool {
        self.dictionary().is_some_and(|dictionary| dictionary.is_obsolete())
    }

    /// Returns `true` if an attempt to make the current value compact has failed.
    #[inline]
    pub(in crate::keyspace) fn is_incompressible(&self) -> bool {
        self.flags() & MARK != 0 && !self.is_stub()
    }

    pub(in crate::keyspace) fn set_incompressible(&mut self, is_incompressible: bool) {
        if self.flags() & LAYOUT != INDIRECT {
            self.set_flags(self.flags() & !MARK | if is_incompressible { MARK } else { 0 });
        }
    }

    /// Records a read of a compact entry. Returns `true` if the last one was in the same second.
    pub(in crate::keyspace) fn record_compact_read(&mut self, now_ms: u64) -> bool {
        // The time 0 stands for an entry that has never been read.
        let time = (now_ms / 1000 % u64::from(u8::MAX >> ENCODING_BITS)) as u8 + 1;
        let byte = time << ENCODING_BITS | self.encoding() as u8;
        std::mem::replace(&mut self.embedded_value_mut()[0], byte) == byte
    }

    /// Returns the memory of the entry and its value, which must be small.
    pub(in crate::keyspace) fn allocated_bytes(&self) -> usize {
        size_class(self.size()) + self.obj().map_or(0, |obj| size_class(obj.heap_bytes(1)))
    }

    /// Replaces the entry with one that has the same key, expiry time and value.
    pub(in crate::keyspace) fn replace_encoding(&mut self, mut new: Entry) {
        new.inherit_all_metadata(self);
        new.set_flags(new.flags() | self.flags() & IDLE);
        new.take_trailer(self);
        *self = new;
    }

    /// Returns a copy of a compact entry whose value is accessible.
    #[inline(never)]
    pub fn expanded_copy(&self) -> Entry {
        let (key, expiry, payload) = (self.key_bytes(), self.expires_at_ms(), self.payload());
        let pack = || Listpack::from_stripped(payload);
        let object = |obj| Self::object(key, obj, expiry);
        let mut copy = match self.encoding() {
            Encoding::List => object(Obj::List(List::from_listpack(pack()))),
            Encoding::Set => object(Obj::Set(Set::Listpack(pack()))),
            Encoding::Zset => object(Obj::Zset(Zset::from_listpack(pack()))),
            Encoding::Hash => object(Obj::Hash(Hash::Listpack(pack()))),
            Encoding::Intset => {
                object(Obj::Set(Set::Intset(Intset::from_bytes(payload).expect("it was valid"))))
            }
            Encoding::HashValues => {
                // SAFETY: this encoding refers to a template.
                let template = unsafe { self.shared::<Template>() };
                let pack = Listpack::from_stripped_pairs(template.names(), payload);
                object(Obj::Hash(Hash::Listpack(pack)))
            }
            Encoding::Compressed => {
                let dictionary = self.dictionary().expect("the value is compressed");
                let len = Dictionary::original_len(payload);
                Self::text_with(key, len, expiry, |text| dictionary.decompress(payload, text))
            }
        };
        copy.inherit_all_metadata(self);
        copy
    }

    #[cold]
    pub(super) fn compact_kind(&self) -> ObjType {
        match self.encoding() {
            Encoding::List => ObjType::List,
            Encoding::Set | Encoding::Intset => ObjType::Set,
            Encoding::Zset => ObjType::Zset,
            Encoding::Hash | Encoding::HashValues => ObjType::Hash,
            Encoding::Compressed => ObjType::String,
        }
    }

    #[cold]
    pub(super) fn duplicate_compact(&self, key: &[u8], expiry: Option<u64>) -> Self {
        if key.len() > usize::from(u8::MAX) {
            return self.expanded_copy().duplicate(key, expiry);
        }
        let mut copy = Self::embedded(key, self.embedded_value().len(), COMPACT, expiry);
        copy.embedded_value_mut().copy_from_slice(self.embedded_value());
        if let Some(dictionary) = self.dictionary() {
            dictionary.add_value(self.payload());
            std::mem::forget(Arc::clone(&dictionary));
        } else if self.encoding() == Encoding::HashValues {
            // SAFETY: this encoding refers to a template.
            std::mem::forget(Arc::clone(&*unsafe { self.shared::<Template>() }));
        }
        if self.is_raw_encoded() {
            copy.set_raw_encoded();
        }
        copy
    }

    /// Drops the reference that the entry owns, if any. The entry must not be used afterwards.
    pub(super) fn release_shared(&mut self) {
        if let Some(dictionary) = self.dictionary() {
            dictionary.remove_value(self.payload());
            drop(ManuallyDrop::into_inner(dictionary));
        } else if self.encoding() == Encoding::HashValues {
            // SAFETY: this encoding refers to a template.
            drop(ManuallyDrop::into_inner(unsafe { self.shared::<Template>() }));
        }
    }

    fn set_compressed(&mut self, (dictionary, payload): (&Arc<Dictionary>, &[u8])) {
        dictionary.add_value(payload);
        let shared = Some(dictionary.clone());
        self.replace_encoding(self.compact_copy(Encoding::Compressed, shared, payload));
    }

    /// Returns a compact entry with the same key and expiry time, which takes over `shared`.
    fn compact_copy<T>(&self, encoding: Encoding, shared: Option<Arc<T>>, payload: &[u8]) -> Self {
        let address = shared.map(|it| Arc::into_raw(it).expose_provenance().to_le_bytes());
        let (address, unused) =
            address.as_ref().map_or_else(Default::default, |bytes| bytes.split_at(ADDRESS_BYTES));
        assert!(unused.iter().all(|byte| *byte == 0), "heap addresses must fit in 48 bits");
        let len = 1 + address.len() + payload.len();
        let mut entry = Self::embedded(self.key_bytes(), len, COMPACT, self.expires_at_ms());
        let (head, rest) = entry.embedded_value_mut().split_at_mut(1 + address.len());
        head[0] = encoding as u8;
        head[1..].copy_from_slice(address);
        rest.copy_from_slice(payload);
        entry
    }

    /// Returns the memory that the entry would take with an embedded value of `len` bytes.
    fn allocated_with(&self, len: usize) -> usize {
        size_class(super::embedded_size(self.key_span().1, len, self.flags()))
    }

    /// Returns the dictionary of a compressed string. It must not outlive the entry.
    fn dictionary(&self) -> Option<ManuallyDrop<Arc<Dictionary>>> {
        let is_compressed = self.is_compact() && self.encoding() == Encoding::Compressed;
        // SAFETY: this encoding refers to a dictionary.
        is_compressed.then(|| unsafe { self.shared() })
    }

    fn has_short_key(&self) -> bool {
        self.key_span().1 <= usize::from(u8::MAX)
    }

    fn encoding(&self) -> Encoding {
        debug_assert!(self.is_compact());
        ENCODINGS[usize::from(self.embedded_value()[0]) % (1 << ENCODING_BITS)]
    }

    fn payload(&self) -> &[u8] {
        let is_shared = matches!(self.encoding(), Encoding::HashValues | Encoding::Compressed);
        &self.embedded_value()[1 + if is_shared { ADDRESS_BYTES } else { 0 }..]
    }

    /// Returns the reference that the entry owns. It must not outlive the entry.
    ///
    /// # Safety
    /// The encoding must refer to a `T`.
    unsafe fn shared<T>(&self) -> ManuallyDrop<Arc<T>> {
        let mut address = [0; size_of::<usize>()];
        address[..ADDRESS_BYTES].copy_from_slice(&self.embedded_value()[1..=ADDRESS_BYTES]);
        let pointer = std::ptr::with_exposed_provenance(usize::from_le_bytes(address));
        // SAFETY: the address came from `Arc::into_raw`, and the entry still owns that reference.
        ManuallyDrop::new(unsafe { Arc::from_raw(pointer) })
    }
}
