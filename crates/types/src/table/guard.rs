//! The guards that lookups return, for shared or mutable access to an entry in place.

use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use super::segment::{Segment, Slot};
use super::{Pointer, Table};

/// A shared reference to an entry of a table.
pub struct Ref<'t, P: Pointer> {
    entry: ManuallyDrop<P>,
    raw: NonNull<u8>,
    table: PhantomData<&'t P>,
}

impl<'t, P: Pointer> Ref<'t, P> {
    /// # Safety
    /// `raw` must be stored in a slot of a table that is not modified during `'t`.
    #[inline]
    pub(super) unsafe fn new(raw: NonNull<u8>) -> Self {
        // SAFETY: guaranteed by the caller. The handle is never dropped, so the slot keeps
        // ownership.
        let entry = ManuallyDrop::new(unsafe { P::from_raw(raw) });
        Self { entry, raw, table: PhantomData }
    }

    /// Returns the key. Unlike access through `Deref`, it borrows from the table and can outlive
    /// the guard.
    #[inline]
    pub fn key(&self) -> &'t [u8] {
        let key: *const [u8] = self.entry.key();
        // SAFETY: `Pointer` guarantees that the bytes are in the allocation, which outlives `'t`.
        unsafe { &*key }
    }

    /// Returns the address of the allocation, which is stable for `'t`.
    #[inline]
    pub fn raw(&self) -> NonNull<u8> {
        self.raw
    }
}

impl<P: Pointer> Deref for Ref<'_, P> {
    type Target = P;

    #[inline]
    fn deref(&self) -> &P {
        &self.entry
    }
}

/// A mutable reference to an entry of a table. On drop, it writes the address of the entry back to
/// the table, in case it has changed.
pub struct RefMut<'t, P: Pointer> {
    entry: ManuallyDrop<P>,
    table: &'t mut Table<P>,
    hash: u64,
    segment: Segment,
    slot: Slot,
}

impl<'t, P: Pointer> RefMut<'t, P> {
    #[inline]
    pub(super) fn new(table: &'t mut Table<P>, hash: u64, segment: Segment, slot: Slot) -> Self {
        // SAFETY: callers found the slot occupied in a live segment of this table.
        let raw = unsafe { segment.bucket(slot.bucket) }.pointer(slot.slot);
        // SAFETY: the pointer comes from an occupied slot, and is written back on drop.
        let entry = ManuallyDrop::new(unsafe { P::from_raw(raw) });
        Self { entry, table, hash, segment, slot }
    }

    /// Returns the same guard with an unbounded lifetime.
    ///
    /// # Safety
    /// The caller must bind the lifetime to a borrow of the table that holds the entry.
    #[inline]
    pub unsafe fn unbind_lifetime<'b>(self) -> RefMut<'b, P> {
        // SAFETY: only the lifetime changes, and the caller guarantees that it is valid.
        unsafe { std::mem::transmute::<RefMut<'t, P>, RefMut<'b, P>>(self) }
    }

    /// Removes the entry from the table and returns it.
    pub fn remove(mut self) -> P {
        self.write_back();
        let this = ManuallyDrop::new(self);
        // SAFETY: `this` is not dropped and the field is not used again, so the reference is moved
        // out only once.
        let table = unsafe { std::ptr::read(&raw const this.table) };
        table.remove_at(this.hash, this.segment, this.slot)
    }

    /// Replaces this entry with `entry`, which must have the same key. Returns the old entry.
    pub fn replace(&mut self, entry: P) -> P {
        std::mem::replace(&mut *self.entry, entry)
    }

    #[inline]
    fn write_back(&mut self) {
        // SAFETY: this is called once, when the guard ends, and `entry` is not used afterwards.
        let raw = unsafe { ManuallyDrop::take(&mut self.entry) }.into_raw();
        // SAFETY: the guard borrows the table, so nothing has moved since the slot was found.
        let bucket = unsafe { self.segment.bucket_mut(self.slot.bucket) };
        if bucket.pointer(self.slot.slot) != raw {
            bucket.set_pointer(self.slot.slot, raw);
        }
    }
}

impl<P: Pointer> Drop for RefMut<'_, P> {
    #[inline]
    fn drop(&mut self) {
        self.write_back();
    }
}

impl<P: Pointer> Deref for RefMut<'_, P> {
    type Target = P;

    #[inline]
    fn deref(&self) -> &P {
        &self.entry
    }
}

impl<P: Pointer> DerefMut for RefMut<'_, P> {
    #[inline]
    fn deref_mut(&mut self) -> &mut P {
        &mut self.entry
    }
}
