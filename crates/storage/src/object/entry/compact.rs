//! *Compact* entries, whose value is encoded to save memory and must be expanded for use. See
//! `docs/internals/compact-entries.md`.
//!
//! ```text
//!   header │ expiry? │ key │ read time:5 encoding:3 │ options? │ parts │ payload
//!   parts = template address:48? │ dictionary address:48? │ earliest field expiry:64?
//!           │ (length:16 │ summary)?
//! ```
//!
//! The *options* say which parts exist. Only [`Encoding::Fields`] stores them; the other encodings
//! imply theirs. [Native snapshots](crate::rdb) store the encoding, the options and the payload, so
//! a change to their meaning needs a new version of that format.
//!
//! # Invariants
//! - An entry with the address of a [`Template`] owns one reference to it.
//! - An entry with the address of a [`Dictionary`] is counted in the stripe that the low bits of that
//!   address name, and that stripe owns a reference.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tsubame_base::sys::size_class;
use tsubame_types::codec;
use tsubame_types::intset::Intset;
use tsubame_types::list::List;
use tsubame_types::listpack::{Listpack, Positions};
use tsubame_types::node_compression::CompressibleNodes;
use tsubame_types::set::Set;
use tsubame_types::zset::Zset;

use super::compact_hash::{self, CompactHash};
use super::{COMPACT, Entry, FORM, IDLE, INDIRECT, LAYOUT, MARK, OBJECT, TEXT, ValueRef};
use crate::object::obj::{Obj, ObjType, WrongType};
use crate::object::stripes::{STRIPES, own_stripe};
use crate::object::{Attempt, Compressor, Dictionary, PAYLOAD_BYTES_MAX, Template, template_cache};

/// The pending bytes of the values that have been decompressed in place. The keyspace lets it
/// decay.
pub(crate) static DECOMPRESSED_BYTES: AtomicU64 = AtomicU64::new(0);

const ENCODING_BITS: u32 = 3;
const ADDRESS_BYTES: usize = 6;

/// A larger collection would gain little, and take long to expand.
pub(super) const COLLECTION_BYTES_MAX: usize = 512;

/// The lengths of the strings that are compressed. A longer one would delay each read of it.
pub(crate) const STRING_LENS: Range<usize> = 64..64 << 10;

/// About the memory that a collection saves by moving into its entry.
pub(super) const OBJECT_BYTES: usize = 48;

/// The options.
pub(crate) const HAS_TEMPLATE: u8 = 1;
pub(crate) const HAS_DICTIONARY: u8 = 2;
pub(crate) const HAS_FIELD_EXPIRY: u8 = 4;
/// The fields of a hash do not all expire at the earliest time, or no longer have expiry times.
pub(crate) const HAS_EXPIRY_OFFSETS: u8 = 8;
/// The hash expands to a table. Otherwise, either of the two options above selects an `ExpiryPack`.
pub(crate) const IS_TABLE: u8 = 16;
/// The payload of a hash is uncompressed, and should be compressed.
pub(crate) const IS_COMPRESSIBLE: u8 = 32;
/// An attempt to do that has failed.
const IS_REJECTED: u8 = 64;
pub(crate) const HAS_SUMMARY: u8 = 128;

/// The meaning of the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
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
    /// A hash with any options. See [`compact_hash`].
    Fields,
}

pub(crate) const ENCODINGS: [Encoding; 8] = [
    Encoding::List,
    Encoding::Set,
    Encoding::Zset,
    Encoding::Hash,
    Encoding::Intset,
    Encoding::HashValues,
    Encoding::Compressed,
    Encoding::Fields,
];

/// The value of a compact entry.
#[derive(Clone, Copy)]
pub(crate) struct Parts<'a> {
    pub(crate) encoding: Encoding,
    /// When an entry is built, the four options for the parts are derived from those.
    pub(crate) options: u8,
    pub(crate) template: Option<Shared<'a, Template>>,
    pub(crate) dictionary: Option<Shared<'a, Dictionary>>,
    pub(crate) field_expiry_ms: Option<u64>,
    /// The short values of a compressed hash, or nothing. See [`compact_hash`].
    pub(crate) summary: &'a [u8],
    pub(crate) payload: &'a [u8],
}

/// The address of the contents of an `Arc` that lives for 'a. The bits below its alignment are a tag.
pub(crate) struct Shared<'a, T>(*const T, PhantomData<&'a T>);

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
            self.replace_with_expanded(self.expanded_copy());
        }
    }

    /// Expands a compact collection if it `has_type`. Fails for any other entry without an object.
    #[cold]
    pub(super) fn expand_if(&mut self, has_type: fn(&Obj) -> bool) -> Result<(), WrongType> {
        if !self.is_compact() || self.encoding() == Encoding::Compressed {
            return Err(self.wrong_type());
        }
        let copy = Some(self.expanded_copy()).filter(|copy| copy.obj().is_some_and(has_type));
        copy.map(|copy| self.replace_with_expanded(copy)).ok_or(WrongType)
    }

    fn replace_with_expanded(&mut self, copy: Entry) {
        if self.parts().dictionary.is_some() {
            DECOMPRESSED_BYTES.fetch_add(copy.pending_bytes() as u64, Ordering::Relaxed);
        }
        self.replace_encoding(copy);
    }

    /// Makes a small collection compact if that saves memory. Returns `true` if it did.
    pub fn compact_collection(&mut self, occasion: Occasion) -> bool {
        let strip = |pack: &Listpack, encoding| (encoding, pack.strip(Positions::All));
        let encoded = match self.obj().filter(|_| self.is_small_collection()) {
            Some(Obj::List(list)) => list.as_listpack().map(|pack| strip(pack, Encoding::List)),
            Some(Obj::Set(Set::Listpack(pack))) => Some(strip(pack, Encoding::Set)),
            Some(Obj::Set(Set::Intset(ints))) => Some((Encoding::Intset, ints.as_bytes().to_vec())),
            Some(Obj::Zset(zset)) => zset.as_listpack().map(|pack| strip(pack, Encoding::Zset)),
            Some(Obj::Hash(_)) => return self.compact_hash(occasion),
            _ => None,
        };
        encoded
            .is_some_and(|(encoding, it)| self.set_if_smaller(Parts::new(encoding, &it), occasion))
    }

    /// Stores a collection in this form, or else marks it. Returns `true` if it did the former.
    pub(super) fn set_if_smaller(&mut self, parts: Parts<'_>, occasion: Occasion) -> bool {
        let is_smaller = occasion == Occasion::Forced
            || parts.options & IS_COMPRESSIBLE != 0
            || self.allocated_with(parts.len()) < self.allocated_bytes();
        match is_smaller {
            true => self.replace_encoding(self.compact_copy(parts)),
            false => self.set_incompressible(true),
        }
        is_smaller
    }

    /// Compresses a string or a compact hash if that saves a fifth of the entry.
    pub(crate) fn compress(&mut self, compressor: &mut Compressor<'_>) -> Attempt {
        let compress = |parts: Parts<'_>| {
            let summary = compact_hash::summarize(parts);
            let parts = Parts { summary: &summary, ..parts };
            let overhead = parts.len() - parts.payload.len() + ADDRESS_BYTES;
            let is_smaller =
                |len| 5 * self.allocated_with(overhead + len) <= 4 * self.allocated_bytes();
            let compressed = compressor.compress((self.key_bytes(), parts.payload), is_smaller)?;
            Ok(self.compact_copy(parts.compressed(compressed)))
        };
        match self.uncompressed_parts().ok_or(Attempt::Rejected).and_then(compress) {
            Ok(copy) => {
                self.replace_encoding(copy);
                Attempt::Compacted
            }
            Err(attempt) => {
                self.set_incompressible(attempt == Attempt::Rejected);
                attempt
            }
        }
    }

    /// Moves a compressed value to the current dictionary, unless it would grow by more than its
    /// share of the old one. A retired dictionary is left at any cost. Returns `true` if it did.
    pub(crate) fn recompress(&mut self, compressor: &mut Compressor<'_>) -> bool {
        let parts = self.parts();
        let Some(old) = parts.dictionary else { return false };
        if let Some(successor) = old.get().successor() {
            let mut payload = Vec::new();
            let fits = successor.compress(&parts.text(), &mut payload)
                && parts.summary.len() + payload.len() < PAYLOAD_BYTES_MAX;
            self.replace_encoding(match fits {
                true => self.compact_copy(parts.compressed((&successor.dictionary, &payload))),
                false => self.expanded_copy(),
            });
            return true;
        }
        let len_max = parts.payload.len() + old.get().start_move();
        let compressed = compressor.recompress(&parts.text(), len_max);
        let copy = compressed.map(|it| self.compact_copy(parts.compressed(it)));
        copy.map(|copy| self.replace_encoding(copy)).is_some()
    }

    /// Returns about the size of a compact value when it is expanded, and exactly that of a string.
    pub fn expanded_len(&self) -> Option<usize> {
        let Parts { template, dictionary, payload, .. } =
            self.is_compact().then(|| self.parts())?;
        let len = if dictionary.is_some() { codec::original_len(payload) } else { payload.len() };
        Some(len + template.map_or(0, |it| it.get().names().len()))
    }

    /// Returns about the most memory that compaction could still free, in bytes. It is 0 if and only
    /// if there is nothing to try. Takes constant time.
    #[inline]
    pub(crate) fn pending_bytes(&self) -> usize {
        match self.flags() & FORM {
            TEXT => pending_string_bytes(self.value_span().1),
            OBJECT => self.pending_object_bytes(),
            COMPACT
                if self.stored_options() & (IS_COMPRESSIBLE | IS_REJECTED) == IS_COMPRESSIBLE =>
            {
                self.value_span().1
            }
            _ => 0,
        }
    }

    fn pending_object_bytes(&self) -> usize {
        let bytes = match self.obj() {
            Some(Obj::Raw(text)) => pending_string_bytes(text.len()),
            Some(Obj::Long(text)) => pending_string_bytes(text.len()),
            Some(Obj::Hash(hash)) => compact_hash::pending_bytes(hash),
            Some(Obj::Set(Set::Listpack(pack))) => pending_pack_bytes(pack.bytes()),
            Some(Obj::Set(Set::Intset(ints))) => pending_pack_bytes(ints.as_bytes().len()),
            Some(Obj::Zset(zset)) => {
                zset.as_listpack().map_or(0, |pack| pending_pack_bytes(pack.bytes()))
            }
            Some(Obj::List(list)) => return pending_list_bytes(self.key_span().1, list),
            Some(Obj::Stream(stream)) => return stream.entries.pending_bytes(),
            _ => 0,
        };
        if self.has_short_key() { bytes } else { 0 }
    }

    /// Returns `true` if [`Entry::compact_collection`] applies to the value.
    pub(crate) fn is_small_collection(&self) -> bool {
        let is_flat = |obj: &Obj| obj.kind() != ObjType::String && obj.tiered_nodes().is_none();
        self.obj().is_some_and(is_flat) && self.pending_object_bytes() > 0
    }

    /// Returns the nodes of a stream or a long list.
    pub(crate) fn compressible_nodes(&mut self) -> Option<&mut dyn CompressibleNodes> {
        let obj = self.obj_mut_unchanged().filter(|it| matches!(it, Obj::List(_) | Obj::Stream(_)));
        obj?.tiered_nodes_mut()?.as_compressible()
    }

    /// Returns what [`Entry::compress`] applies to.
    pub(crate) fn uncompressed_parts(&self) -> Option<Parts<'_>> {
        if self.is_compact() {
            return Some(self.parts()).filter(|parts| parts.options & IS_COMPRESSIBLE != 0);
        }
        match (!self.is_stub() && self.has_short_key()).then(|| self.value())? {
            // `PFCOUNT` writes to a HyperLogLog, which would expand it whatever the memory in use.
            ValueRef::Bytes(text) if text.starts_with(b"HYLL") => None,
            ValueRef::Bytes(text) if (1..STRING_LENS.end).contains(&text.len()) => {
                Some(Parts::new(Encoding::Compressed, text))
            }
            _ => None,
        }
    }

    /// Returns `true` for a compressed value that should move to another dictionary.
    pub(crate) fn has_obsolete_dictionary(&self) -> bool {
        let is_obsolete = |it: &Dictionary| it.is_obsolete() || it.successor().is_some();
        self.is_compact() && self.parts().dictionary.is_some_and(|it| is_obsolete(it.get()))
    }

    /// Records whether an attempt to make the current value smaller has failed.
    pub(crate) fn set_incompressible(&mut self, is_incompressible: bool) {
        let with = |bits: u8, bit: u8| bits & !bit | if is_incompressible { bit } else { 0 };
        if self.flags() & LAYOUT != INDIRECT {
            self.set_flags(with(self.flags(), MARK));
        } else if self.is_compact() && self.encoding() == Encoding::Fields {
            self.embedded_value_mut()[1] = with(self.stored_options(), IS_REJECTED);
        }
    }

    /// Returns a lower bound for the expiry times of the fields of a hash or the members of a set.
    #[inline(always)]
    pub fn min_field_expiry_ms(&self) -> Option<u64> {
        match self.obj() {
            Some(Obj::Hash(hash)) => hash.min_expiry_ms(),
            Some(Obj::Set(set)) => set.min_expiry_ms(),
            _ if self.is_compact() && self.stored_options() != 0 => self.parts().field_expiry_ms,
            _ => None,
        }
    }

    /// Records a read of a compact entry. Returns `true` if the last one was in the same second.
    pub(crate) fn record_compact_read(&mut self, now_ms: u64) -> bool {
        // The time 0 stands for an entry that has never been read.
        let time = (now_ms / 1000 % u64::from(u8::MAX >> ENCODING_BITS)) as u8 + 1;
        let byte = time << ENCODING_BITS | self.encoding() as u8;
        std::mem::replace(&mut self.embedded_value_mut()[0], byte) == byte
    }

    /// Returns the memory of the entry and its value, which must be small.
    pub(crate) fn allocated_bytes(&self) -> usize {
        size_class(self.size()) + self.obj().map_or(0, |obj| size_class(obj.heap_bytes(0)))
    }

    /// Replaces the entry with one that has the same key, expiry time and value.
    pub(crate) fn replace_encoding(&mut self, mut new: Entry) {
        new.inherit_all_metadata(self);
        new.set_flags(new.flags() | self.flags() & IDLE);
        new.take_trailer(self);
        *self = new;
    }

    /// Returns a copy of a compact entry whose value is accessible.
    #[inline(never)]
    pub fn expanded_copy(&self) -> Entry {
        let (key, expiry, parts) = (self.key_bytes(), self.expires_at_ms(), self.parts());
        let payload = parts.payload;
        let pack = || Listpack::from_stripped(payload);
        let object = |obj| Self::object(key, obj, expiry);
        let mut copy = match self.encoding() {
            Encoding::List => object(Obj::List(List::from_listpack(pack()))),
            Encoding::Set => object(Obj::Set(Set::Listpack(pack()))),
            Encoding::Zset => object(Obj::Zset(Zset::from_listpack(pack()))),
            Encoding::Intset => {
                object(Obj::Set(Set::Intset(Intset::from_bytes(payload).expect("it was valid"))))
            }
            Encoding::Hash | Encoding::HashValues | Encoding::Fields => {
                object(Obj::Hash(CompactHash::new(parts).expand()))
            }
            Encoding::Compressed => {
                let dictionary = parts.dictionary.expect("the value is compressed").get();
                let len = codec::original_len(payload);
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
            Encoding::Hash | Encoding::HashValues | Encoding::Fields => ObjType::Hash,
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
        self.parts().retain();
        if self.is_raw_encoded() {
            copy.set_raw_encoded();
        }
        copy
    }

    /// Drops the references that the entry owns. The entry must not be used afterwards.
    pub(super) fn release_shared(&mut self) {
        let Parts { encoding, template, dictionary, payload, .. } = self.parts();
        if let Some(dictionary) = dictionary
            && dictionary.get().count(dictionary.tag(), -1, payload, encoding == Encoding::Fields)
        {
            // SAFETY: the stripe owns this reference, and has no value left that could use it.
            unsafe { Arc::decrement_strong_count(dictionary.as_ptr()) };
        }
        if let Some(template) = template {
            // SAFETY: the entry owns this reference, and does not use it again.
            template_cache::give_back(unsafe { Arc::from_raw(template.as_ptr()) });
        }
    }

    /// Returns a compact entry with the same key and expiry time.
    pub(super) fn compact_copy(&self, parts: Parts<'_>) -> Self {
        Self::from_parts(self.key_bytes(), parts, self.expires_at_ms())
    }

    /// The key must have at most 255 bytes, and the parts at most 65,535.
    pub(crate) fn from_parts(key: &[u8], parts: Parts<'_>, expiry: Option<u64>) -> Self {
        let mut entry = Self::embedded(key, parts.len(), COMPACT, expiry);
        let mut rest = entry.embedded_value_mut();
        let mut write = |bytes: &[u8]| {
            rest.split_off_mut(..bytes.len()).expect("the parts add up").copy_from_slice(bytes);
        };
        write(&[parts.encoding as u8]);
        let options = parts.all_options();
        match parts.encoding {
            Encoding::Fields => write(&[options]),
            encoding => assert_eq!(options, encoding.implied_options()),
        }
        parts.template.inspect(|it| write(&it.to_bytes()));
        parts.dictionary.inspect(|it| write(&it.to_bytes()));
        parts.field_expiry_ms.inspect(|it| write(&it.to_le_bytes()));
        if !parts.summary.is_empty() {
            write(&(parts.summary.len() as u16).to_le_bytes());
            write(parts.summary);
        }
        write(parts.payload);
        parts.retain();
        entry
    }

    /// Returns the memory that the entry would take with an embedded value of `len` bytes.
    fn allocated_with(&self, len: usize) -> usize {
        size_class(super::embedded_size(self.key_span().1, len, self.flags()))
    }

    fn has_short_key(&self) -> bool {
        self.key_span().1 <= usize::from(u8::MAX)
    }

    #[inline]
    fn encoding(&self) -> Encoding {
        debug_assert!(self.is_compact());
        ENCODINGS[usize::from(self.embedded_value()[0]) % (1 << ENCODING_BITS)]
    }

    #[inline]
    fn stored_options(&self) -> u8 {
        if self.encoding() == Encoding::Fields { self.embedded_value()[1] } else { 0 }
    }

    #[inline]
    pub(crate) fn parts(&self) -> Parts<'_> {
        assert!(self.is_compact());
        let encoding = self.encoding();
        let options = self.stored_options() | encoding.implied_options();
        let mut rest = &self.embedded_value()[1 + usize::from(encoding == Encoding::Fields)..];
        let mut read = |option: u8, len: usize| {
            let (bytes, mut word) =
                ((options & option != 0).then(|| rest.split_off(..len))??, [0; 8]);
            word[..len].copy_from_slice(bytes);
            Some(u64::from_le_bytes(word))
        };
        // SAFETY: `compact_copy` has written the address, and the entry owns a reference.
        let template = read(HAS_TEMPLATE, ADDRESS_BYTES).map(|it| unsafe { Shared::at(it) });
        // SAFETY: as above.
        let dictionary = read(HAS_DICTIONARY, ADDRESS_BYTES).map(|it| unsafe { Shared::at(it) });
        let field_expiry_ms = read(HAS_FIELD_EXPIRY, size_of::<u64>());
        let summary_len = read(HAS_SUMMARY, size_of::<u16>()).unwrap_or(0);
        let (summary, payload) = rest.split_at(summary_len as usize);
        Parts { encoding, options, template, dictionary, field_expiry_ms, summary, payload }
    }
}

impl Encoding {
    pub(crate) fn implied_options(self) -> u8 {
        match self {
            Self::HashValues => HAS_TEMPLATE,
            Self::Compressed => HAS_DICTIONARY,
            _ => 0,
        }
    }
}

impl<'a> Parts<'a> {
    pub(crate) fn new(encoding: Encoding, payload: &'a [u8]) -> Self {
        Self {
            encoding,
            options: 0,
            template: None,
            dictionary: None,
            field_expiry_ms: None,
            summary: &[],
            payload,
        }
    }

    /// Returns the payload without compression.
    #[inline]
    pub(crate) fn text(self) -> Cow<'a, [u8]> {
        let Some(dictionary) = self.dictionary else { return self.payload.into() };
        let mut text = vec![0; codec::original_len(self.payload)];
        dictionary.get().decompress(self.payload, &mut text);
        text.into()
    }

    fn compressed(self, (dictionary, payload): (&'a Arc<Dictionary>, &'a [u8])) -> Self {
        let options = self.options & !IS_COMPRESSIBLE;
        Self { options, dictionary: Some(Shared::in_own_stripe(dictionary)), payload, ..self }
    }

    fn all_options(self) -> u8 {
        self.options & !(HAS_TEMPLATE | HAS_DICTIONARY | HAS_FIELD_EXPIRY | HAS_SUMMARY)
            | self.template.map_or(0, |_| HAS_TEMPLATE)
            | self.dictionary.map_or(0, |_| HAS_DICTIONARY)
            | self.field_expiry_ms.map_or(0, |_| HAS_FIELD_EXPIRY)
            | if self.summary.is_empty() { 0 } else { HAS_SUMMARY }
    }

    /// Returns the encoded size in bytes.
    pub(crate) fn len(self) -> usize {
        1 + usize::from(self.encoding == Encoding::Fields)
            + self.template.map_or(0, |_| ADDRESS_BYTES)
            + self.dictionary.map_or(0, |_| ADDRESS_BYTES)
            + self.field_expiry_ms.map_or(0, |_| size_of::<u64>())
            + if self.summary.is_empty() { 0 } else { size_of::<u16>() + self.summary.len() }
            + self.payload.len()
    }

    /// Takes the references for a new entry.
    fn retain(self) {
        if let Some(template) = self.template {
            match template_cache::take_spare(template.get()) {
                Some(spare) => std::mem::forget(spare),
                None => template.retain(),
            }
        }
        let is_hash = self.encoding == Encoding::Fields;
        if let Some(dictionary) = self.dictionary
            && dictionary.get().count(dictionary.tag(), 1, self.payload, is_hash)
        {
            dictionary.retain();
        }
    }
}

impl<'a> Shared<'a, Dictionary> {
    /// Returns an address whose entries are counted in the stripe of the calling thread.
    pub(crate) fn in_own_stripe(dictionary: &'a Arc<Dictionary>) -> Self {
        const { assert!(STRIPES <= align_of::<Dictionary>()) };
        Self(Arc::as_ptr(dictionary).map_addr(|address| address | own_stripe()), PhantomData)
    }
}

impl<'a, T> Shared<'a, T> {
    pub(crate) fn new(arc: &'a Arc<T>) -> Self {
        Self(Arc::as_ptr(arc), PhantomData)
    }

    /// # Safety
    /// `address` must come from [`Shared::to_bytes`] for a `T` that lives for 'a.
    unsafe fn at(address: u64) -> Self {
        Self(std::ptr::with_exposed_provenance(address as usize), PhantomData)
    }

    pub(crate) fn get(self) -> &'a T {
        // SAFETY: the `Arc` lives for 'a.
        unsafe { &*self.as_ptr() }
    }

    fn as_ptr(self) -> *const T {
        self.0.map_addr(|address| address - self.tag())
    }

    fn tag(self) -> usize {
        self.0.addr() % align_of::<T>()
    }

    fn retain(self) {
        // SAFETY: the pointer comes from a live `Arc`.
        unsafe { Arc::increment_strong_count(self.as_ptr()) };
    }

    fn to_bytes(self) -> [u8; ADDRESS_BYTES] {
        let [address @ .., 0, 0] = (self.0.expose_provenance() as u64).to_le_bytes() else {
            panic!("heap addresses must fit in 48 bits")
        };
        address
    }
}

impl<T> Clone for Shared<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Shared<'_, T> {}

/// Returns [`Entry::pending_bytes`] for a list whose key has `key_len` bytes.
#[inline]
pub fn pending_list_bytes(key_len: usize, list: &List) -> usize {
    match list.as_listpack() {
        Some(pack) if key_len <= u8::MAX.into() => pending_pack_bytes(pack.bytes()),
        _ => list.pending_bytes(),
    }
}

/// At most half of a listpack is backlens.
#[inline]
fn pending_pack_bytes(len: usize) -> usize {
    if len <= COLLECTION_BYTES_MAX { OBJECT_BYTES + len / 2 } else { 0 }
}

#[inline]
fn pending_string_bytes(len: usize) -> usize {
    if STRING_LENS.contains(&len) { len } else { 0 }
}
