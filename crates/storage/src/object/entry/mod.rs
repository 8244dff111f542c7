//! A keyspace entry: one allocation that holds the header, expiry time, key and a small value.
//!
//! There are two layouts. The *embedded* layout holds a string or an integer if key and value are
//! short. Its fields are unaligned:
//!
//! ```text
//!   0     1        4      5      6            6|14   6|14+klen
//!   +-----+--------+------+------+------------+------+-------+
//!   |flags| access | klen | vlen |  expiry?   | key  | value |
//!   +-----+--------+------+------+------------+------+-------+
//! ```
//!
//! The *object* layout holds an [`Obj`] at an aligned offset:
//!
//! ```text
//!   0     1        4         8            32           32|40
//!   +-----+--------+---------+------------+------------+------+
//!   |flags| access | klen u32|    Obj     |  expiry?   | key  |
//!   +-----+--------+---------+------------+------------+------+
//! ```
//!
//! `access` has 24 bits for eviction (`access.rs`). `expiry` is 8 bytes of Unix milliseconds,
//! because `PEXPIREAT` accepts 63 bits. An embedded integer takes 1, 2, 4 or 8 little-endian bytes.
//! With the 6-byte header, a 16-byte key and a 32-byte value fit the 56-byte size class, or the
//! 64-byte class with an expiry time.
//!
//! A value of 255 bytes or more has 255 as its `vlen`, and starts with its length in two bytes.
//!
//! A [`compact`] entry has the embedded layout, with an encoded form of a string or a collection.
//! With tiered storage, an entry can also be a *stub* for a value on the SSD, or end with a
//! reference to a copy of its value there. See [`residency`].
//!
//! # Invariants
//! - The size of the allocation is derived from the header and is not stored elsewhere.
//! - `Obj` is initialised if and only if the layout is `OBJECT`.
#![expect(unsafe_code, reason = "manual memory layout")]

pub(crate) mod compact;
pub(crate) mod compact_hash;
mod key_ref;
mod residency;
#[cfg(test)]
mod tests;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::mem::{self};
use std::ops::Range;
use std::ptr::{self, NonNull};

use tsubame_base::protocol::parse_i64;
use tsubame_base::shared_bytes::{SHARED_BYTES_MIN, write_at};
use tsubame_base::sys::defrag::Defrag;
use tsubame_base::sys::size_class;
use tsubame_types::snapshot::IncrementalSnapshot;
use tsubame_types::table::{Pointer, RefMut, prefetch_line};

pub(crate) use self::compact::DECOMPRESSED_BYTES;
pub use self::compact::{Expanded, Occasion, pending_list_bytes};
pub use self::compact_hash::HashRef;
pub use self::key_ref::{Expansions, KeyRef};
pub(crate) use self::residency::{Residency, SIZE_SAMPLES};
use super::obj::{Obj, ObjType, Typed, WrongType};

/// The two bits that select the layout. The embedded layout has three kinds of values.
const LAYOUT: u8 = 3;
const TEXT: u8 = 0;
const OBJECT: u8 = 1;
const INTEGER: u8 = 2;
const INDIRECT: u8 = 3;
const HAS_EXPIRY: u8 = 4;
/// The string was modified in place, so `OBJECT ENCODING` reports `raw`, as in Redis and Valkey.
const RAW_ENCODING: u8 = 8;
/// Tracks whether a snapshot has copied the entry. Its meaning flips with each snapshot; see
/// `keyspace/bulk/snapshot.rs`.
const SNAPSHOT_BIT: u8 = 16;
/// Tells the two indirect forms apart. In another entry: the value could not be made compact.
const MARK: u8 = 32;
const FORM: u8 = LAYOUT | MARK;
/// The value is encoded to save memory.
const COMPACT: u8 = INDIRECT;
/// The value is on the SSD tier, and the entry holds a reference to it.
const STUB: u8 = INDIRECT | MARK;
/// The entry ends with eight bytes that describe a copy of its value on the SSD tier.
const HAS_TRAILER: u8 = 64;
/// The key has not been accessed since the demotion scan or the urgent sweep last passed it.
const IDLE: u8 = 128;
/// The meaning of that bit in a stub: its value has been read since the scan last passed it.
const WAS_READ: u8 = IDLE;

/// The highest of the access bits: the key is never evicted.
pub(crate) const BLESSED: u32 = 1 << 23;

const EMBEDDED_HEADER: usize = 6;
const OBJECT_HEADER: usize = 8 + size_of::<Obj>();
const EXPIRY_BYTES: usize = 8;
const TRAILER_BYTES: usize = 8;

/// Spare capacity of a temporary string buffer, so that small appends do not reallocate it.
const SPARE_CAPACITY_BYTES: usize = 16;

/// A string is always embedded if its entry has at most this size.
const SHORT_ENTRY_BYTES_MAX: usize = 192;
/// A longer string is always an [`Obj::Raw`]. In between, the smaller layout is used.
pub const EMBEDDED_BYTES_MAX: usize = 4096;
/// The `vlen` of a value that starts with its length.
const LONG_VALUE: usize = u8::MAX as usize;
const LONG_LEN_BYTES: usize = 2;

const _: () = assert!(size_of::<Obj>() <= 24 && align_of::<Obj>() == 8);

/// A key with its value and metadata.
#[repr(transparent)]
pub struct Entry(NonNull<u8>);

// SAFETY: an entry owns its allocation, and its contents are `Send`.
unsafe impl Send for Entry {}

/// A borrowed view of an entry's value.
#[derive(Debug, Clone, Copy)]
pub enum ValueRef<'a> {
    Bytes(&'a [u8]),
    Int(i64),
    Obj(&'a Obj),
}

impl Entry {
    /// Creates a string entry. The value is stored as an integer if possible, and embedded if it is
    /// short.
    pub fn string(key: &[u8], value: &[u8], expiry: Option<u64>) -> Self {
        if let Some(int) = as_integer(value) {
            return Self::int(key, int, expiry);
        }
        Self::text(key, value, expiry)
    }

    /// Like [`Entry::string`], but never uses the integer encoding.
    pub fn text(key: &[u8], value: &[u8], expiry: Option<u64>) -> Self {
        if !should_embed(key.len(), value.len()) {
            return Self::object(key, Obj::text(value.to_vec()), expiry);
        }
        let mut entry = Self::embedded(key, value.len(), TEXT, expiry);
        entry.embedded_value_mut().copy_from_slice(value);
        entry
    }

    /// Like [`Entry::text`], for a string of `len` bytes that `fill` writes.
    fn text_with(
        key: &[u8],
        len: usize,
        expiry: Option<u64>,
        fill: impl FnOnce(&mut [u8]),
    ) -> Self {
        if !should_embed(key.len(), len) {
            let mut bytes = vec![0; len];
            fill(&mut bytes);
            return Self::object(key, Obj::text(bytes), expiry);
        }
        let mut entry = Self::embedded(key, len, TEXT, expiry);
        fill(entry.embedded_value_mut());
        entry
    }

    pub fn int(key: &[u8], value: i64, expiry: Option<u64>) -> Self {
        let width = int_width(value);
        if !is_short(key.len(), width) {
            return Self::object(key, Obj::Int(value), expiry);
        }
        let mut entry = Self::embedded(key, width, INTEGER, expiry);
        entry.embedded_value_mut().copy_from_slice(&value.to_le_bytes()[..width]);
        entry
    }

    pub fn object(key: &[u8], mut obj: Obj, expiry: Option<u64>) -> Self {
        if let Obj::Extension(value) = &mut obj {
            value.set_key(key);
        }
        let flags = OBJECT | if expiry.is_some() { HAS_EXPIRY } else { 0 };
        let raw = allocate(object_size(key.len(), flags));
        // SAFETY: the allocation is 8-aligned and holds OBJECT_HEADER, the expiry time and the key.
        // All of its bytes are written here before they are read.
        unsafe {
            raw.as_ptr().write(flags);
            ptr::write_bytes(raw.as_ptr().add(1), 0, 3);
            raw.as_ptr().add(4).cast::<u32>().write(key.len() as u32);
            raw.as_ptr().add(8).cast::<Obj>().write(obj);
            let key_offset = OBJECT_HEADER + expiry_bytes(flags);
            ptr::copy_nonoverlapping(key.as_ptr(), raw.as_ptr().add(key_offset), key.len());
        }
        let mut entry = Self(raw);
        if let Some(at) = expiry {
            entry.write_expiry(at);
        }
        entry
    }

    fn embedded(key: &[u8], value_len: usize, kind: u8, expiry: Option<u64>) -> Self {
        let flags = kind | if expiry.is_some() { HAS_EXPIRY } else { 0 };
        assert!(key.len() <= usize::from(u8::MAX) && value_len <= usize::from(u16::MAX));
        let raw = allocate(embedded_size(key.len(), value_len, flags));
        // SAFETY: the allocation holds the header, expiry time, key and value. The value is zeroed,
        // so that no reference ever points to uninitialised bytes.
        unsafe {
            raw.as_ptr().write(flags);
            ptr::write_bytes(raw.as_ptr().add(1), 0, 3);
            raw.as_ptr().add(4).write(key.len() as u8);
            let key_offset = EMBEDDED_HEADER + expiry_bytes(flags);
            ptr::copy_nonoverlapping(key.as_ptr(), raw.as_ptr().add(key_offset), key.len());
        }
        let mut entry = Self(raw);
        // SAFETY: the allocation has the size for this length.
        unsafe { ptr::write_bytes(entry.write_value_len(value_len), 0, value_len) };
        if let Some(at) = expiry {
            entry.write_expiry(at);
        }
        entry
    }

    #[inline]
    fn byte(&self, at: usize) -> u8 {
        debug_assert!(at < 8);
        // SAFETY: every layout is longer than 6 bytes, and the object layout is longer than 8.
        unsafe { *self.0.as_ptr().add(at) }
    }

    #[inline]
    fn flags(&self) -> u8 {
        self.byte(0)
    }

    fn set_flags(&mut self, flags: u8) {
        // SAFETY: the first byte of the allocation holds the flags.
        unsafe { self.0.as_ptr().write(flags) }
    }

    #[inline]
    fn is_object(&self) -> bool {
        self.flags() & LAYOUT == OBJECT
    }

    #[inline]
    fn key_span(&self) -> (usize, usize) {
        if self.is_object() {
            // SAFETY: an object entry stores the key length at offset 4, which is aligned.
            let len = unsafe { self.0.as_ptr().add(4).cast::<u32>().read() };
            (OBJECT_HEADER + expiry_bytes(self.flags()), len as usize)
        } else {
            (EMBEDDED_HEADER + expiry_bytes(self.flags()), usize::from(self.byte(4)))
        }
    }

    #[inline]
    pub fn key_bytes(&self) -> &[u8] {
        let (at, len) = self.key_span();
        // SAFETY: the layout puts `len` initialised key bytes at `at`.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(at), len) }
    }

    #[inline]
    fn embedded_value(&self) -> &[u8] {
        let (start, len) = self.value_span();
        // SAFETY: the span is initialised.
        unsafe { std::slice::from_raw_parts(start, len) }
    }

    /// Returns the address and the length of an embedded value.
    #[inline]
    fn value_span(&self) -> (*mut u8, usize) {
        let start = self.end_of_key();
        match usize::from(self.byte(5)) {
            // SAFETY: a long value starts with its length.
            LONG_VALUE => unsafe {
                (start.add(LONG_LEN_BYTES), start.cast::<u16>().read_unaligned().into())
            },
            len => (start, len),
        }
    }

    #[inline]
    fn end_of_key(&self) -> *mut u8 {
        debug_assert!(!self.is_object());
        let offset = EMBEDDED_HEADER + expiry_bytes(self.flags()) + usize::from(self.byte(4));
        // SAFETY: the key of an embedded entry ends there, within the allocation or at its end.
        unsafe { self.0.as_ptr().add(offset) }
    }

    /// Sets the length of an embedded value, and returns its address.
    ///
    /// # Safety
    /// The allocation must have the size for this length. The caller must initialise the value.
    #[inline]
    unsafe fn write_value_len(&mut self, len: usize) -> *mut u8 {
        let start = self.end_of_key();
        // SAFETY: byte 5 is `vlen`, and the allocation has room for the length of a long value.
        unsafe {
            self.0.as_ptr().add(5).write(len.min(LONG_VALUE) as u8);
            if len < LONG_VALUE {
                return start;
            }
            start.cast::<u16>().write_unaligned(len as u16);
            start.add(LONG_LEN_BYTES)
        }
    }

    fn embedded_value_mut(&mut self) -> &mut [u8] {
        let (start, len) = self.value_span();
        // SAFETY: as in `embedded_value`, and the entry is borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(start, len) }
    }

    /// # Panics
    /// If the entry is a stub or is compact. Dispatch loads the values that a command needs before
    /// it runs, and a [`KeyRef`] expands its value. Other code uses [`Entry::expanded`].
    #[inline]
    pub fn value(&self) -> ValueRef<'_> {
        if let Some(obj) = self.obj() {
            return match obj {
                Obj::Int(value) => ValueRef::Int(*value),
                Obj::Raw(bytes) => ValueRef::Bytes(bytes),
                Obj::Long(bytes) => ValueRef::Bytes(bytes),
                other => ValueRef::Obj(other),
            };
        }
        let bytes = self.embedded_value();
        if self.flags() & LAYOUT == TEXT {
            return ValueRef::Bytes(bytes);
        }
        assert!(self.flags() & LAYOUT == INTEGER, "the value was not loaded or expanded");
        ValueRef::Int(match *bytes {
            [a] => i64::from(a as i8),
            [a, b] => i64::from(i16::from_le_bytes([a, b])),
            [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
            [a, b, c, d, e, f, g, h] => i64::from_le_bytes([a, b, c, d, e, f, g, h]),
            _ => unreachable!("integers are 1, 2, 4 or 8 bytes wide"),
        })
    }

    /// Returns the object, or `None` if the value is embedded, compact or cold.
    #[inline]
    pub fn obj(&self) -> Option<&Obj> {
        // SAFETY: the OBJECT flag guarantees an initialised, aligned `Obj` at offset 8.
        self.is_object().then(|| unsafe { &*self.0.as_ptr().add(8).cast::<Obj>() })
    }

    /// Returns the object for modification. A copy of the value on the SSD tier becomes invalid.
    #[inline]
    pub fn obj_mut(&mut self) -> Option<&mut Obj> {
        if self.flags() & (HAS_TRAILER | MARK) != 0 {
            self.forget_old_value();
        }
        self.obj_mut_unchanged()
    }

    #[cold]
    fn forget_old_value(&mut self) {
        self.set_incompressible(false);
        if self.flags() & HAS_TRAILER != 0 {
            self.discard_copy();
        }
    }

    /// Like [`Entry::obj_mut`], for a caller that does not change the contents.
    #[inline]
    pub(crate) fn obj_mut_unchanged(&mut self) -> Option<&mut Obj> {
        // SAFETY: as in `obj`, and the entry is borrowed mutably.
        self.is_object().then(|| unsafe { &mut *self.0.as_ptr().add(8).cast::<Obj>() })
    }

    pub fn kind(&self) -> ObjType {
        match self.obj() {
            Some(obj) => obj.kind(),
            None if self.flags() & LAYOUT != INDIRECT => ObjType::String,
            None if self.is_stub() => self.stub_kind(),
            None => self.compact_kind(),
        }
    }

    /// Returns `true` if the string was modified in place since it was set.
    pub fn is_raw_encoded(&self) -> bool {
        self.flags() & RAW_ENCODING != 0
    }

    pub fn set_raw_encoded(&mut self) {
        self.set_flags(self.flags() | RAW_ENCODING);
    }

    /// Returns the expiry time in Unix milliseconds.
    #[inline]
    pub fn expires_at_ms(&self) -> Option<u64> {
        if self.flags() & HAS_EXPIRY == 0 {
            return None;
        }
        let at = if self.is_object() { OBJECT_HEADER } else { EMBEDDED_HEADER };
        let mut bytes = [0u8; 8];
        // SAFETY: the HAS_EXPIRY flag guarantees an 8-byte expiry time at `at`.
        unsafe {
            ptr::copy_nonoverlapping(self.0.as_ptr().add(at), bytes.as_mut_ptr(), EXPIRY_BYTES);
        }
        Some(u64::from_le_bytes(bytes))
    }

    fn write_expiry(&mut self, expiry: u64) {
        debug_assert!(self.flags() & HAS_EXPIRY != 0);
        let at = if self.is_object() { OBJECT_HEADER } else { EMBEDDED_HEADER };
        let bytes = expiry.to_le_bytes();
        // SAFETY: the HAS_EXPIRY flag guarantees 8 writable bytes at `at`.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.0.as_ptr().add(at), EXPIRY_BYTES);
        }
    }

    /// Sets or clears the expiry.
    pub fn set_expiry(&mut self, expiry: Option<u64>) {
        let has_expiry = self.flags() & HAS_EXPIRY != 0;
        match expiry {
            Some(at) if has_expiry => self.write_expiry(at),
            None if !has_expiry => {}
            _ => {
                let header = if self.is_object() { OBJECT_HEADER } else { EMBEDDED_HEADER };
                let old = self.size();
                if let Some(at) = expiry {
                    self.resize(old, old + EXPIRY_BYTES);
                    // SAFETY: the allocation has just grown by the distance that the key and value
                    // move.
                    unsafe {
                        let from = self.0.as_ptr().add(header);
                        ptr::copy(from, from.add(EXPIRY_BYTES), old - header);
                    }
                    self.set_flags(self.flags() | HAS_EXPIRY);
                    self.write_expiry(at);
                } else {
                    // SAFETY: the bytes after the expiry time move down over it, within the
                    // allocation. The end of the allocation is unused afterwards.
                    unsafe {
                        let to = self.0.as_ptr().add(header);
                        ptr::copy(to.add(EXPIRY_BYTES), to, old - header - EXPIRY_BYTES);
                    }
                    self.set_flags(self.flags() & !HAS_EXPIRY);
                    self.resize(old, old - EXPIRY_BYTES);
                }
            }
        }
    }

    /// Returns the 24 bits of LRU clock or LFU state, including [`Entry::is_blessed`].
    #[inline]
    pub fn access(&self) -> u32 {
        u32::from_le_bytes([self.byte(1), self.byte(2), self.byte(3), 0])
    }

    pub fn set_access(&mut self, access: u32) {
        let bytes = access.to_le_bytes();
        // SAFETY: bytes 1 to 3 hold the access bits in both layouts.
        unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), self.0.as_ptr().add(1), 3) }
    }

    /// Returns `true` if `BLESS` protects the key from eviction.
    #[inline]
    pub fn is_blessed(&self) -> bool {
        self.access() & BLESSED != 0
    }

    /// For an entry outside the keyspace. Otherwise use `Keyspace::set_blessed`.
    pub fn set_blessed(&mut self, is_blessed: bool) {
        self.set_access(self.access() & !BLESSED | if is_blessed { BLESSED } else { 0 });
    }

    /// Like [`Entry::set_access`], but a blessed entry stays so.
    #[inline]
    pub(crate) fn set_clock(&mut self, bits: u32) {
        self.set_access(bits | self.access() & BLESSED);
    }

    /// Records an access: replaces the clock or counter with `update`'s result, and clears `IDLE`.
    #[inline]
    pub(crate) fn record_access(&mut self, update: impl FnOnce(u32) -> u32) {
        let header = self.0.as_ptr().cast::<u32>();
        // SAFETY: the allocation is aligned, and starts with the flags and the access bits.
        let old = u32::from_le(unsafe { header.read() });
        let new = update(old >> 8) << 8 | old & (BLESSED << 8 | u32::from(!IDLE));
        // Avoid dirtying the cache line if the bits are unchanged.
        if new != old {
            // SAFETY: as above, and the entry is borrowed mutably.
            unsafe { header.write(new.to_le()) }
        }
    }

    /// Returns the bit that tracks whether a snapshot has copied this entry.
    #[inline]
    pub(crate) fn snapshot_bit(&self) -> bool {
        self.flags() & SNAPSHOT_BIT != 0
    }

    #[inline]
    pub(crate) fn set_snapshot_bit(&mut self, bit: bool) {
        self.set_flags(self.flags() & !SNAPSHOT_BIT | if bit { SNAPSHOT_BIT } else { 0 });
    }

    /// Copies the access bits and the snapshot bit from the entry that this one replaces.
    fn inherit_metadata(&mut self, old: &Entry) {
        self.set_access(old.access());
        self.set_snapshot_bit(old.snapshot_bit());
    }

    /// Replaces the value with a string. Keeps the key, expiry time and access bits.
    pub fn set_string(&mut self, value: &[u8]) {
        if let Some(int) = as_integer(value) {
            return self.set_int(int);
        }
        self.set_text(value);
    }

    /// Like [`Entry::set_string`], but never uses the integer encoding, as after `APPEND` or
    /// `SETRANGE`.
    pub fn set_text(&mut self, value: &[u8]) {
        if should_embed(self.key_span().1, value.len()) {
            return self.set_embedded(value, TEXT);
        }
        match self.obj_mut() {
            Some(Obj::Raw(old))
                if value.len() < SHARED_BYTES_MIN
                    && size_class(old.capacity()) == size_class(value.len()) =>
            {
                // Reuse the buffer: a new allocation would have the same size class.
                old.clear();
                old.reserve_exact(value.len());
                old.extend_from_slice(value);
                self.set_flags(self.flags() & !RAW_ENCODING);
            }
            Some(Obj::Long(old)) if value.len() >= SHARED_BYTES_MIN => {
                if !old.try_overwrite(value) {
                    self.set_obj(Obj::text(value.to_vec()));
                }
                self.set_flags(self.flags() & !RAW_ENCODING);
            }
            _ => self.set_obj(Obj::text(value.to_vec())),
        }
    }

    pub fn set_int(&mut self, value: i64) {
        let width = int_width(value);
        if !is_short(self.key_span().1, width) {
            return self.set_obj(Obj::Int(value));
        }
        self.set_embedded(&value.to_le_bytes()[..width], INTEGER);
    }

    fn set_embedded(&mut self, value: &[u8], kind: u8) {
        if matches!(self.flags() & LAYOUT, OBJECT | INDIRECT) || self.flags() & HAS_TRAILER != 0 {
            let mut new_entry =
                Self::embedded(self.key_bytes(), value.len(), kind, self.expires_at_ms());
            new_entry.embedded_value_mut().copy_from_slice(value);
            new_entry.inherit_metadata(self);
            *self = new_entry;
            return;
        }
        let (mut start, old_len) = self.value_span();
        if value.len() != old_len {
            self.resize(self.size(), embedded_size(self.key_span().1, value.len(), self.flags()));
            // SAFETY: the allocation has just been resized, and the value is written below.
            start = unsafe { self.write_value_len(value.len()) };
        }
        // SAFETY: the allocation holds `value.len()` bytes there. `value` cannot overlap them,
        // because the entry is borrowed mutably.
        unsafe { ptr::copy_nonoverlapping(value.as_ptr(), start, value.len()) };
        self.set_flags(self.flags() & !(FORM | RAW_ENCODING) | kind);
    }

    /// Replaces the value with an object. Keeps the key, expiry time and access bits.
    pub fn set_obj(&mut self, obj: Obj) {
        if let Some(old) = self.obj_mut() {
            mem::replace(old, obj).drop_or_hand_to_snapshot();
            self.set_flags(self.flags() & !RAW_ENCODING);
            return;
        }
        let mut new_entry = Self::object(self.key_bytes(), obj, self.expires_at_ms());
        new_entry.inherit_metadata(self);
        *self = new_entry;
    }

    /// Writes `patch` into the string at offset `at`, extending the string if necessary.
    pub fn write_at(&mut self, at: usize, patch: &[u8]) {
        if let Some(Obj::Long(bytes)) = self.obj_mut() {
            bytes.write_at(at, patch);
            self.set_raw_encoded();
        } else {
            self.modify_buffer(|bytes| write_at(bytes, at, patch));
        }
    }

    /// Truncates the string to `len` bytes, which must not exceed its length.
    pub(crate) fn truncate(&mut self, len: usize) {
        match self.obj_mut() {
            Some(Obj::Long(bytes)) if len >= SHARED_BYTES_MIN => bytes.truncate(len),
            _ => self.modify_buffer(|bytes| bytes.truncate(len)),
        }
    }

    /// Passes the string to `modify` as a resizable buffer. The string is copied first unless it is
    /// an [`Obj::Raw`]. Short strings stay embedded.
    pub fn modify_buffer<R>(&mut self, modify: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        self.expand();
        let result = match self.obj_mut() {
            Some(Obj::Raw(bytes)) => {
                let result = modify(bytes);
                if bytes.len() >= SHARED_BYTES_MIN {
                    let bytes = mem::take(bytes);
                    self.set_obj(Obj::text(bytes));
                }
                result
            }
            _ => {
                let mut bytes = match self.value() {
                    ValueRef::Bytes(bytes) => {
                        let mut buffer = Vec::with_capacity(bytes.len() + SPARE_CAPACITY_BYTES);
                        buffer.extend_from_slice(bytes);
                        buffer
                    }
                    ValueRef::Int(int) => itoa::Buffer::new().format(int).as_bytes().to_vec(),
                    ValueRef::Obj(_) => unreachable!("only strings can be modified as a buffer"),
                };
                let result = modify(&mut bytes);
                if is_short(self.key_span().1, bytes.len()) {
                    self.set_embedded(&bytes, TEXT);
                } else {
                    self.set_obj(Obj::text(bytes));
                }
                result
            }
        };
        self.set_raw_encoded();
        result
    }

    /// Passes the string to `modify` in place, which may write only within `ranges`. The string is
    /// first padded with zeros to cover them.
    pub fn modify_bytes<R>(
        &mut self,
        ranges: impl Iterator<Item = Range<usize>> + Clone,
        modify: impl FnOnce(&mut [u8]) -> R,
    ) -> R {
        let len = ranges.clone().map(|range| range.end).max().unwrap_or(0);
        self.expand();
        let is_long_enough = matches!(self.value(), ValueRef::Bytes(bytes) if bytes.len() >= len);
        if !is_long_enough {
            // Extends the string, and converts an integer to text.
            self.write_at(len, b"");
        }
        self.set_raw_encoded();
        match self.obj_mut() {
            Some(Obj::Raw(bytes)) => modify(bytes),
            Some(Obj::Long(bytes)) => modify(bytes.bytes_mut(ranges)),
            _ => modify(self.embedded_value_mut()),
        }
    }

    /// Moves the value, expiry time and access bits into an entry with another key.
    pub fn renamed(mut self, key: &[u8]) -> Self {
        let expiry = self.expires_at_ms();
        let access = self.access();
        let is_raw = self.is_raw_encoded();
        let mut new_entry = if let Some(obj) = self.obj_mut() {
            let obj = mem::replace(obj, Obj::Int(0));
            if let Some(sink) = obj.snapshot_sink() {
                sink.on_rename(key);
            }
            Self::object(key, obj, expiry)
        } else {
            assert!(!self.is_stub(), "the value was not loaded from the SSD tier");
            self.duplicate(key, expiry)
        };
        new_entry.set_access(access);
        if is_raw {
            new_entry.set_raw_encoded();
        }
        new_entry
    }

    /// Returns a copy with another key and the given expiry time.
    ///
    /// A stub can be copied only under the same key.
    pub fn duplicate(&self, key: &[u8], expiry: Option<u64>) -> Self {
        if self.is_stub() {
            return self.duplicate_stub(key, expiry);
        } else if self.is_compact() {
            return self.duplicate_compact(key, expiry);
        }
        match self.value() {
            ValueRef::Int(value) => Self::int(key, value, expiry),
            ValueRef::Bytes(bytes) if should_embed(key.len(), bytes.len()) => {
                let mut new_entry = Self::embedded(key, bytes.len(), TEXT, expiry);
                new_entry.embedded_value_mut().copy_from_slice(bytes);
                if self.is_raw_encoded() {
                    new_entry.set_raw_encoded();
                }
                new_entry
            }
            ValueRef::Bytes(bytes) => Self::object(key, Obj::text(bytes.to_vec()), expiry),
            ValueRef::Obj(obj) => Self::object(key, obj.clone(), expiry),
        }
    }

    /// Returns the address of the allocation, for prefetching.
    pub(crate) fn address(&self) -> *const u8 {
        self.0.as_ptr()
    }

    /// Returns the size of the allocation in bytes.
    pub fn size(&self) -> usize {
        let (_, key_len) = self.key_span();
        if self.is_object() {
            object_size(key_len, self.flags())
        } else {
            embedded_size(key_len, self.value_span().1, self.flags())
        }
    }

    /// Estimates the memory of the entry and its value without compaction. Unlike the actual size,
    /// this does not depend on what other keys contain. The entry must not be a stub.
    pub fn plain_bytes(&self, samples: usize) -> usize {
        let (entry, key_len) = (self.expanded(), self.key_span().1);
        let flags = self.expires_at_ms().map_or(0, |_| HAS_EXPIRY);
        // Spare capacity would show whether the value has ever been compact.
        match entry.value() {
            ValueRef::Int(_) => entry.size(),
            ValueRef::Bytes(text) if should_embed(key_len, text.len()) => {
                embedded_size(key_len, text.len(), flags)
            }
            ValueRef::Bytes(text) => object_size(key_len, flags) + size_class(text.len()),
            ValueRef::Obj(Obj::Hash(hash)) => object_size(key_len, flags) + hash.content_bytes(),
            ValueRef::Obj(obj) => object_size(key_len, flags) + obj.heap_bytes(samples),
        }
    }

    /// Moves the entry's own allocation if that reduces fragmentation.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        // SAFETY: the entry owns the allocation, which has this layout. An `Obj` may be moved.
        self.0 = unsafe { defrag.relocate(self.0, layout(self.size())) }.unwrap_or(self.0);
    }

    fn resize(&mut self, old: usize, new: usize) {
        if layout(old) == layout(new) {
            return;
        }
        // SAFETY: `old` is the current size of the allocation, and `new` is not zero.
        let raw = unsafe { realloc(self.0.as_ptr(), layout(old), layout(new).size()) };
        self.0 = NonNull::new(raw).unwrap_or_else(|| handle_alloc_error(layout(new)));
    }
}

/// Converts an entry guard into a reference to its object that lives as long as the table borrow.
pub(crate) fn into_obj_mut<'a>(mut guard: RefMut<'a, Entry>) -> Option<&'a mut Obj> {
    let obj: Option<&mut Obj> = guard.obj_mut();
    // SAFETY: the object is in the entry's allocation, which the guard's borrow of the table keeps
    // alive and exclusive for 'a. Dropping the guard does not move it.
    unsafe { mem::transmute::<Option<&mut Obj>, Option<&'a mut Obj>>(obj) }
}

/// Like [`into_obj_mut`], for a value that must have type `T`.
#[inline]
pub(crate) fn into_typed_mut<'a, T: Typed>(
    mut guard: RefMut<'a, Entry>,
) -> Result<&'a mut T, WrongType> {
    if !guard.is_object() {
        guard.expand_if(|obj| T::of(obj).is_some())?;
    }
    into_obj_mut(guard).and_then(T::of_mut).ok_or(WrongType)
}

impl Drop for Entry {
    fn drop(&mut self) {
        let size = self.size();
        if self.is_stub() || self.flags() & HAS_TRAILER != 0 {
            self.release_record();
        }
        if self.is_compact() {
            self.release_shared();
        }
        if let Some(obj) = self.obj_mut_unchanged() {
            if obj.snapshot_sink().is_some() {
                mem::replace(obj, Obj::Int(0)).drop_or_hand_to_snapshot();
            }
            // SAFETY: the OBJECT flag guarantees an initialised `Obj` at offset 8. It is not used
            // again.
            unsafe { ptr::drop_in_place(self.0.as_ptr().add(8).cast::<Obj>()) }
        }
        // SAFETY: the entry owns the allocation, which has this size and alignment.
        unsafe { dealloc(self.0.as_ptr(), layout(size)) }
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Entry({:?}, {:?})", self.key_bytes().escape_ascii(), self.kind())
    }
}

// SAFETY: `into_raw` releases ownership of the allocation and `from_raw` reclaims it. Heap
// addresses fit in 48 bits on every platform that the table supports.
unsafe impl Pointer for Entry {
    fn into_raw(self) -> NonNull<u8> {
        let raw = self.0;
        std::mem::forget(self);
        raw
    }

    unsafe fn from_raw(raw: NonNull<u8>) -> Self {
        Self(raw)
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.key_bytes()
    }

    #[inline]
    fn expires_at_ms(&self) -> Option<u64> {
        self.expires_at_ms()
    }

    /// Prefetches two cache lines: a typical entry is about one line long and is rarely aligned to
    /// one.
    #[inline]
    fn prefetch(raw: NonNull<u8>) {
        prefetch_line(raw.as_ptr());
        prefetch_line(raw.as_ptr().wrapping_add(48));
    }
}

fn as_integer(value: &[u8]) -> Option<i64> {
    if value.len() > 20 { None } else { parse_i64(value) }
}

fn int_width(value: i64) -> usize {
    if i8::try_from(value).is_ok() {
        1
    } else if i16::try_from(value).is_ok() {
        2
    } else if i32::try_from(value).is_ok() {
        4
    } else {
        8
    }
}

fn is_short(key_len: usize, value_len: usize) -> bool {
    key_len + value_len + EMBEDDED_HEADER + EXPIRY_BYTES <= SHORT_ENTRY_BYTES_MAX
}

/// Returns `true` if one allocation takes no more memory than two, with an expiry time.
fn should_embed(key_len: usize, value_len: usize) -> bool {
    is_short(key_len, value_len)
        || key_len <= usize::from(u8::MAX)
            && value_len <= EMBEDDED_BYTES_MAX
            && size_class(embedded_size(key_len, value_len, HAS_EXPIRY))
                <= size_class(object_size(key_len, HAS_EXPIRY)) + size_class(value_len)
}

fn expiry_bytes(flags: u8) -> usize {
    if flags & HAS_EXPIRY == 0 { 0 } else { EXPIRY_BYTES }
}

fn trailer_bytes(flags: u8) -> usize {
    if flags & HAS_TRAILER == 0 { 0 } else { TRAILER_BYTES }
}

fn embedded_size(key_len: usize, value_len: usize, flags: u8) -> usize {
    let len_bytes = if value_len < LONG_VALUE { 0 } else { LONG_LEN_BYTES };
    EMBEDDED_HEADER + expiry_bytes(flags) + key_len + len_bytes + value_len + trailer_bytes(flags)
}

fn object_size(key_len: usize, flags: u8) -> usize {
    OBJECT_HEADER + expiry_bytes(flags) + key_len + trailer_bytes(flags)
}

/// Rounds the size up to 8 bytes, the spacing of the allocator's size classes, so that growth
/// within a class needs no `realloc`.
fn layout(size: usize) -> Layout {
    let align = align_of::<Obj>();
    Layout::from_size_align(size.next_multiple_of(align), align)
        .expect("entries are far below isize::MAX")
}

fn allocate(size: usize) -> NonNull<u8> {
    // SAFETY: `size` includes the header, so it is not zero.
    let raw = unsafe { alloc(layout(size)) };
    NonNull::new(raw).unwrap_or_else(|| handle_alloc_error(layout(size)))
}
