//! Where the value of an entry is stored: in memory, on the SSD tier, or in both places.
//!
//! ```text
//!   stub      header │ expiry? │ key │ location u64 │ type u8 │ size?       (the embedded layout)
//!   trailer   any other entry        │ location, ticket or zero u64
//! ```
//!
//! # Invariants
//! - A stub, and an entry with a location in its trailer, own that record and release it on drop.
//! - Every change of a value clears the trailer or replaces the entry.
//! - A record contains the key of its entry, so a stub is never renamed.

use std::ptr;

use tsubame_blocklog::{Location, RestoredBlocks};

use super::{
    Entry, FORM, HAS_TRAILER, IDLE, RAW_ENCODING, SNAPSHOT_BIT, STUB, TRAILER_BYTES, ValueRef,
    WAS_READ,
};
use crate::object::obj::{Obj, ObjType, WrongType};
use crate::object::value::extension_types;
use crate::tier::Tier;

const STUB_VALUE_BYTES: usize = 9;

/// The stub of a record of at least this size also holds a [`ColdSize`].
const SIZED_RECORD_BYTES_MIN: usize = 2048;
const SIZE_BYTES: usize = 8;

/// The flags in a reference.
const IS_RAW: u8 = 1;
const HAS_SIZE: u8 = 2;

/// The types in the order of their codes in a stub. The extension types follow.
const BUILT_IN_TYPES: [ObjType; 6] =
    [ObjType::String, ObjType::List, ObjType::Set, ObjType::Zset, ObjType::Hash, ObjType::Stream];

/// Elements of a collection that are measured to estimate its size.
pub(crate) const SIZE_SAMPLES: usize = 8;

/// A ticket is stored like a location whose size, in the low bits, is zero.
const TICKET_SHIFT: u32 = 20;

/// What the stub of a large value knows about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColdSize {
    /// The number of elements, or the length of a string.
    pub len: u32,
    /// The estimated memory of the entry with its value.
    pub bytes: u32,
}

impl ColdSize {
    fn of(entry: &Entry) -> Option<Self> {
        let entry = &*entry.expanded();
        let len = match entry.value() {
            ValueRef::Bytes(bytes) => bytes.len(),
            ValueRef::Int(_) => return None,
            ValueRef::Obj(Obj::Stream(stream)) => stream.entries.metadata().len as usize,
            ValueRef::Obj(obj) => obj.element_count(),
        };
        let bytes = entry.plain_bytes(SIZE_SAMPLES);
        Some(Self { len: len.try_into().ok()?, bytes: bytes.try_into().ok()? })
    }

    fn encode(self) -> [u8; SIZE_BYTES] {
        (u64::from(self.bytes) << 32 | u64::from(self.len)).to_le_bytes()
    }

    fn decode(bytes: &[u8; SIZE_BYTES]) -> Self {
        let bits = u64::from_le_bytes(*bytes);
        Self { len: bits as u32, bytes: (bits >> 32) as u32 }
    }
}

/// Where a value is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Residency {
    /// Only in memory.
    Dirty,
    /// In memory, and unchanged since it was serialized for the write with this ticket. Tickets are
    /// unique and start at 1.
    Writing(u64),
    /// In memory, and unchanged since it was read from or written to this record.
    Clean(Location),
    /// Only in this record.
    Cold(Location),
}

impl Entry {
    /// The longest key that a stub can hold.
    pub(crate) const STUB_KEY_BYTES_MAX: usize = u8::MAX as usize;

    /// Returns `true` if the value is on the SSD tier, and therefore cannot be accessed.
    #[inline]
    pub fn is_stub(&self) -> bool {
        self.flags() & FORM == STUB
    }

    /// Returns the record of a stub.
    #[inline]
    pub fn stub_location(&self) -> Option<Location> {
        let bits = || *self.embedded_value().first_chunk().expect("a stub holds a location");
        self.is_stub().then(|| Location::from_bits(u64::from_le_bytes(bits())))
    }

    /// Returns the size of the value if the entry is a stub that holds it.
    #[inline]
    pub fn cold_size(&self) -> Option<ColdSize> {
        let rest = self.is_stub().then(|| &self.embedded_value()[STUB_VALUE_BYTES..])?;
        rest.first_chunk().map(ColdSize::decode)
    }

    /// Returns the size that a stub for this record should hold.
    fn size_for_stub(&self, location: Location) -> Option<ColdSize> {
        match self.is_stub() {
            true => self.cold_size(),
            false => (location.size() >= SIZED_RECORD_BYTES_MIN).then(|| ColdSize::of(self))?,
        }
    }

    /// Returns a copy of a stub, which keeps its record readable.
    pub fn copy_of_stub(&self) -> Option<Entry> {
        self.is_stub().then(|| self.duplicate_stub(self.key_bytes(), self.expires_at_ms()))
    }

    /// Returns `true` if the value, or some of its nodes, have records.
    pub fn has_records(&self) -> bool {
        self.record().is_some() || self.obj().is_some_and(Obj::has_stored_nodes)
    }

    /// Returns a string entry that refers to the record of the whole value, if there is one. The
    /// string holds the location, a byte of flags, the size if any, and the name of the type.
    pub(crate) fn to_record_reference(&self) -> Option<Entry> {
        let location = self.record()?;
        let (size, mut text) =
            (self.size_for_stub(location), location.to_bits().to_le_bytes().to_vec());
        text.push(if self.is_raw_encoded() { IS_RAW } else { 0 } | size.map_or(0, |_| HAS_SIZE));
        text.extend(size.into_iter().flat_map(ColdSize::encode));
        text.extend(self.kind().name().as_bytes());
        Some(Entry::text(self.key_bytes(), &text, self.expires_at_ms()))
    }

    /// Reverses [`Entry::to_record_reference`]. Returns `None` if the reference is invalid.
    pub(crate) fn from_record_reference(
        reference: &Entry,
        blocks: &RestoredBlocks,
    ) -> Option<Entry> {
        let (key, ValueRef::Bytes(text)) = (reference.key_bytes(), reference.value()) else {
            return None;
        };
        let (location, [flags, rest @ ..]) = text.split_first_chunk()? else { return None };
        let (size, name) = match flags & HAS_SIZE {
            0 => (None, rest),
            _ => {
                rest.split_first_chunk().map(|(size, name)| (Some(ColdSize::decode(size)), name))?
            }
        };
        let location = Location::from_bits(u64::from_le_bytes(*location));
        let kind = all_types().find(|kind| kind.name().as_bytes() == name)?;
        if key.len() > Self::STUB_KEY_BYTES_MAX || !blocks.adopt(location) {
            return None;
        }
        let mut stub = Self::stub(key, location, (kind, size), reference.expires_at_ms());
        if flags & IS_RAW != 0 {
            stub.set_raw_encoded();
        }
        Some(stub)
    }

    /// Returns the record with the current value, if there is one.
    pub fn record(&self) -> Option<Location> {
        match self.residency() {
            Residency::Clean(location) | Residency::Cold(location) => Some(location),
            Residency::Dirty | Residency::Writing(_) => None,
        }
    }

    pub(crate) fn residency(&self) -> Residency {
        if let Some(location) = self.stub_location() {
            return Residency::Cold(location);
        }
        match self.trailer() {
            0 => Residency::Dirty,
            bits if bits.trailing_zeros() >= TICKET_SHIFT => {
                Residency::Writing(bits >> TICKET_SHIFT)
            }
            bits => Residency::Clean(Location::from_bits(bits)),
        }
    }

    /// Returns the size of the stub that would replace this entry.
    pub(crate) fn stub_size(&self) -> usize {
        super::embedded_size(self.key_span().1, STUB_VALUE_BYTES, self.flags() & !HAS_TRAILER)
    }

    /// Marks the entry as idle until its next access. Returns `true` if it was idle already.
    pub(crate) fn mark_idle(&mut self) -> bool {
        let was_idle = self.is_idle();
        self.set_flags(self.flags() | IDLE);
        was_idle
    }

    /// Returns `true` if the value has changed since it was written to or read from a record.
    pub(crate) fn has_outdated_its_record(&self) -> bool {
        self.flags() & HAS_TRAILER != 0 && self.residency() == Residency::Dirty
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.flags() & IDLE != 0
    }

    /// Returns `true` if this stub's value has been read recently.
    pub(crate) fn was_read(&self) -> bool {
        self.flags() & WAS_READ != 0
    }

    pub(crate) fn set_was_read(&mut self, was_read: bool) {
        // Avoid dirtying the cache line if the bit is unchanged.
        if self.is_stub() && self.was_read() != was_read {
            self.set_flags(self.flags() ^ WAS_READ);
        }
    }

    /// Records that the value has been serialized for a write. It must not be clean or cold.
    pub(crate) fn start_write(&mut self, ticket: u64) {
        self.set_trailer(ticket << TICKET_SHIFT);
    }

    /// Makes the entry the owner of another record with its value. The caller releases the previous
    /// record, if any.
    pub(crate) fn set_location(&mut self, location: Location) {
        if self.is_stub() {
            self.embedded_value_mut()[..8].copy_from_slice(&location.to_bits().to_le_bytes());
        } else {
            self.set_trailer(location.to_bits());
        }
    }

    /// Frees a clean value, and leaves a stub. Does nothing in any other state.
    pub(crate) fn unload(&mut self) {
        let Residency::Clean(location) = self.residency() else { return };
        let value = (self.kind(), self.size_for_stub(location));
        let mut stub = Self::stub(self.key_bytes(), location, value, self.expires_at_ms());
        stub.inherit_all_metadata(self);
        self.set_trailer(0);
        *self = stub;
    }

    /// Replaces a stub with `loaded`, which has the same key and expiry time, and the value of the
    /// stub's record.
    pub(crate) fn load(&mut self, mut loaded: Entry) {
        let location = self.stub_location().expect("only a stub is loaded");
        loaded.inherit_all_metadata(self);
        loaded.set_trailer(location.to_bits());
        // The record has a new owner, so the stub must not release it.
        self.set_flags(self.flags() & !STUB);
        Tier::installed().stats.stubs.decrement();
        *self = loaded;
    }

    /// Returns the error for a value that does not have the requested type.
    #[cold]
    pub(super) fn wrong_type(&self) -> WrongType {
        assert!(!self.is_stub(), "the value was not loaded from the SSD tier");
        WrongType
    }

    #[cold]
    pub(super) fn stub_kind(&self) -> ObjType {
        all_types().nth(self.embedded_value()[8].into()).expect("a stub has a valid type")
    }

    #[cold]
    pub(super) fn duplicate_stub(&self, key: &[u8], expiry: Option<u64>) -> Self {
        assert!(key == self.key_bytes(), "the value was not loaded from the SSD tier");
        let location = self.stub_location().expect("the entry is a stub");
        Tier::installed().log.retain(location);
        let mut copy = Self::stub(key, location, (self.kind(), self.cold_size()), expiry);
        copy.inherit_all_metadata(self);
        copy
    }

    /// Forgets the copy on the SSD tier, because the value is about to change.
    #[cold]
    pub(super) fn discard_copy(&mut self) {
        self.release_record();
        self.set_trailer(0);
    }

    /// Releases the record that the entry owns, if any. The caller removes the reference to it.
    #[cold]
    pub(super) fn release_record(&self) {
        match self.residency() {
            Residency::Dirty | Residency::Writing(_) => {}
            Residency::Clean(location) => Tier::installed().log.release(location),
            Residency::Cold(location) => {
                Tier::installed().log.release(location);
                Tier::installed().stats.stubs.decrement();
            }
        }
    }

    fn stub(
        key: &[u8],
        location: Location,
        (kind, size): (ObjType, Option<ColdSize>),
        expiry: Option<u64>,
    ) -> Self {
        assert!(key.len() <= Self::STUB_KEY_BYTES_MAX);
        let code = all_types().position(|other| other == kind);
        let len = STUB_VALUE_BYTES + size.map_or(0, |_| SIZE_BYTES);
        let mut stub = Self::embedded(key, len, STUB, expiry);
        if let Some(size) = size {
            stub.embedded_value_mut()[STUB_VALUE_BYTES..].copy_from_slice(&size.encode());
        }
        stub.embedded_value_mut()[8] = code.expect("the type is registered") as u8;
        stub.set_location(location);
        Tier::installed().stats.stubs.increment();
        stub
    }

    /// Copies everything that a client or a snapshot can observe, besides the value.
    pub(super) fn inherit_all_metadata(&mut self, old: &Entry) {
        const KEPT: u8 = RAW_ENCODING | SNAPSHOT_BIT;
        self.set_access(old.access());
        self.set_flags(self.flags() & !KEPT | old.flags() & KEPT);
    }

    /// Takes over what `old` knows about a copy of the same value on the SSD tier.
    pub(super) fn take_trailer(&mut self, old: &mut Entry) {
        if old.flags() & HAS_TRAILER != 0 {
            self.set_trailer(old.trailer());
            old.set_trailer(0);
        }
    }

    /// Returns the trailer, or 0 if there is none.
    fn trailer(&self) -> u64 {
        if self.flags() & HAS_TRAILER == 0 {
            return 0;
        }
        // SAFETY: the flag guarantees that the last eight bytes of the entry are initialised.
        unsafe { ptr::read_unaligned(self.0.as_ptr().add(self.size() - TRAILER_BYTES).cast()) }
    }

    fn set_trailer(&mut self, bits: u64) {
        debug_assert!(!self.is_stub());
        if self.flags() & HAS_TRAILER == 0 {
            let size = self.size();
            self.resize(size, size + TRAILER_BYTES);
            self.set_flags(self.flags() | HAS_TRAILER);
        }
        let at = self.size() - TRAILER_BYTES;
        // SAFETY: the size of the allocation includes the trailer.
        unsafe { ptr::write_unaligned(self.0.as_ptr().add(at).cast(), bits) }
    }
}

fn all_types() -> impl Iterator<Item = ObjType> {
    BUILT_IN_TYPES.into_iter().chain(extension_types().iter().map(|it| ObjType::Extension(it)))
}
