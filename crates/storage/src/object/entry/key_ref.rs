//! A reference to an entry in a table.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::mem::{self, ManuallyDrop};
use std::ptr::NonNull;

use tsubame_types::table::Ref;

use super::compact_hash::HashRef;
use super::{Entry, ValueRef};
use crate::object::obj::{Obj, ObjType, Typed, WrongType};
use crate::object::str_ref::StrRef;

/// A borrowed entry. References obtained from it live as long as the borrow of its table.
#[derive(Clone, Copy)]
pub struct KeyRef<'a>(NonNull<u8>, Option<&'a Expansions>, PhantomData<&'a Entry>);

/// The expanded copies of the compact entries whose values a command is reading.
#[derive(Debug, Default)]
pub struct Expansions {
    copies: RefCell<Vec<Entry>>,
    /// The address of the entry that the last copy was made from, or 0 if it may have changed.
    last_source: Cell<usize>,
}

impl Expansions {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.copies.borrow().is_empty()
    }

    /// Frees the copies. The mutable borrow proves that no [`KeyRef`] uses them.
    #[inline]
    pub fn clear(&mut self) {
        if !self.copies.get_mut().is_empty() {
            self.free_copies();
        }
    }

    #[cold]
    fn free_copies(&mut self) {
        self.copies.get_mut().clear();
        self.copies.get_mut().shrink_to(8);
        self.last_source.set(0);
    }

    fn copy_of(&self, entry: &Entry) -> NonNull<u8> {
        let mut copies = self.copies.borrow_mut();
        if self.last_source.replace(entry.address().addr()) != entry.address().addr() {
            copies.push(entry.expanded_copy());
        }
        copies.last().expect("the last source has a copy").0
    }
}

impl<'a> KeyRef<'a> {
    /// If the entry is compact, its value is expanded into `expansions` when it is first needed.
    #[inline]
    pub fn new(entry: Ref<'a, Entry>, expansions: &'a Expansions) -> Self {
        expansions.last_source.set(0);
        Self(entry.0, Some(expansions), PhantomData)
    }

    /// Returns the entry, or its expanded copy, which also lives for 'a.
    #[inline]
    fn expanded(self) -> ManuallyDrop<Entry> {
        if self.is_compact() { self.expanded_copy() } else { self.entry() }
    }

    #[cold]
    fn expanded_copy(self) -> ManuallyDrop<Entry> {
        let expansions = self.1.expect("a compact entry is read through its keyspace");
        ManuallyDrop::new(Entry(expansions.copy_of(&self.entry())))
    }

    #[inline]
    fn entry(self) -> ManuallyDrop<Entry> {
        ManuallyDrop::new(Entry(self.0))
    }

    #[inline]
    pub fn value(self) -> ValueRef<'a> {
        // SAFETY: the value is owned by the entry's allocation, which lives for 'a.
        unsafe { mem::transmute::<ValueRef<'_>, ValueRef<'a>>(self.expanded().value()) }
    }

    pub fn key_bytes(self) -> &'a [u8] {
        // SAFETY: the key is in the entry's allocation, which lives for 'a.
        unsafe { mem::transmute::<&[u8], &'a [u8]>(self.entry().key_bytes()) }
    }

    #[inline]
    pub fn obj(self) -> Option<&'a Obj> {
        let is_compressed = self.is_compact() && self.kind() == ObjType::String;
        let entry = if is_compressed { self.entry() } else { self.expanded() };
        // SAFETY: the object is in the entry's allocation, which lives for 'a.
        unsafe { mem::transmute::<Option<&Obj>, Option<&'a Obj>>(entry.obj()) }
    }

    /// Returns the value if it is a string.
    #[inline]
    pub fn string(self) -> Result<StrRef<'a>, WrongType> {
        let entry = self.expanded();
        let string = StrRef::try_from(&*entry)?;
        // SAFETY: the string is owned by the entry or by its expanded copy, which live for 'a.
        Ok(unsafe { mem::transmute::<StrRef<'_>, StrRef<'a>>(string) })
    }

    /// Returns the length of the value if it is a string, without decompressing it.
    #[inline]
    pub fn string_len(self) -> Result<usize, WrongType> {
        match self.entry().expanded_len() {
            Some(len) => (self.kind() == ObjType::String).then_some(len).ok_or(WrongType),
            None => self.string().map(StrRef::len),
        }
    }

    /// Returns the value if it is a collection of type `T`.
    #[inline]
    pub fn typed<T: Typed>(self) -> Result<&'a T, WrongType> {
        self.obj().and_then(T::of).ok_or_else(|| self.entry().wrong_type())
    }

    /// Returns the value if it is a hash, without expanding it.
    #[inline]
    pub fn hash(self) -> Result<HashRef<'a>, WrongType> {
        if self.is_compact() { self.compact_hash() } else { self.typed().map(HashRef::Expanded) }
    }

    fn compact_hash(self) -> Result<HashRef<'a>, WrongType> {
        let entry = self.entry();
        let hash = entry.as_compact_hash().ok_or(WrongType)?;
        // SAFETY: the parts are owned by the entry's allocation, which lives for 'a.
        Ok(unsafe { mem::transmute::<HashRef<'_>, HashRef<'a>>(hash) })
    }

    /// Returns `true` if the value is on the SSD tier, and therefore cannot be accessed.
    pub fn is_stub(self) -> bool {
        self.entry().is_stub()
    }

    /// See [`Entry::is_compact`].
    #[inline]
    pub fn is_compact(self) -> bool {
        self.entry().is_compact()
    }

    /// See [`Entry::cold_size`].
    #[inline]
    pub fn cold_size(self) -> Option<super::residency::ColdSize> {
        self.entry().cold_size()
    }

    /// Returns a copy of a stub, which keeps its record readable.
    pub fn copy_of_stub(self) -> Option<Entry> {
        self.entry().copy_of_stub()
    }

    pub fn kind(self) -> ObjType {
        self.entry().kind()
    }

    pub fn expires_at_ms(self) -> Option<u64> {
        self.entry().expires_at_ms()
    }

    pub fn access(self) -> u32 {
        self.entry().access()
    }

    /// See [`Entry::is_blessed`].
    pub fn is_blessed(self) -> bool {
        self.entry().is_blessed()
    }

    pub fn is_raw_encoded(self) -> bool {
        self.entry().is_raw_encoded()
    }

    /// Calls [`Entry::record_access`] through a shared reference.
    ///
    /// # Safety
    /// The caller must have exclusive access to the entry's keyspace, so that the header is not
    /// read concurrently.
    #[inline]
    pub(crate) unsafe fn record_access(self, update: impl FnOnce(u32) -> u32) {
        self.entry().record_access(update);
    }

    #[inline]
    pub(crate) fn is_idle(self) -> bool {
        self.entry().is_idle()
    }

    /// Calls [`Entry::record_compact_read`] through a shared reference.
    ///
    /// # Safety
    /// As for [`KeyRef::record_access`].
    pub(crate) unsafe fn record_compact_read(self, now_ms: u64) -> bool {
        self.entry().record_compact_read(now_ms)
    }

    /// Returns the size of the entry's allocation in bytes.
    pub fn size(self) -> usize {
        self.entry().size()
    }

    /// See [`Entry::plain_bytes`].
    pub fn plain_bytes(self, samples: usize) -> usize {
        self.entry().plain_bytes(samples)
    }

    pub fn duplicate(self, key: &[u8], expiry: Option<u64>) -> Entry {
        self.entry().duplicate(key, expiry)
    }

    /// Returns the same reference with an unbounded lifetime.
    ///
    /// # Safety
    /// The caller must tie the result to a borrow of the table that holds the entry.
    pub(crate) unsafe fn extend_lifetime<'b>(self) -> KeyRef<'b> {
        // SAFETY: the same borrow covers the expansions.
        unsafe { mem::transmute::<KeyRef<'a>, KeyRef<'b>>(self) }
    }
}

/// The entry must not be compact; see [`Entry::expanded`].
impl<'a> From<&'a Entry> for KeyRef<'a> {
    fn from(entry: &'a Entry) -> Self {
        Self(entry.0, None, PhantomData)
    }
}
