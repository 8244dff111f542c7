//! A key in the index of the hashes and sets with expiring elements.
//!
//! ```text
//! │ hash of the key: 8 B │ slot: 2 B │ time in Unix milliseconds: 6 B │
//! ```
//!
//! Like the lock table, the index identifies a key by its [`KeyId`], so the size does not depend on
//! the name.
#![expect(unsafe_code, reason = "owns an allocation through a pointer that a table stores")]

use std::alloc::Layout;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use tsubame_base::sys::defrag::Defrag;
use tsubame_types::elements::Element;
use tsubame_types::snapshot::SnapshotPart;
use tsubame_types::table::Pointer;

use crate::key::KeyId;

const NAME_BYTES: usize = 10;
const BYTES: usize = 16;

/// The time is a lower bound, so a later one is stored as this one.
const TIME_MS_MAX: u64 = (1 << 48) - 1;

/// Owns a leaked box. A `Box` would claim to be unique, but each lookup creates another handle.
pub(super) struct IndexedKey(NonNull<[u8; BYTES]>);

// SAFETY: the value owns its bytes, like a `Box`.
unsafe impl Send for IndexedKey {}
// SAFETY: a shared reference only allows reads.
unsafe impl Sync for IndexedKey {}

impl IndexedKey {
    /// Returns the name under which the index stores a key.
    pub(super) fn name_of(id: KeyId) -> [u8; NAME_BYTES] {
        let [name @ .., _, _, _, _, _, _] =
            (u128::from(id.slot) << 64 | u128::from(id.hash)).to_le_bytes();
        name
    }

    pub(super) fn id(&self) -> KeyId {
        let bits = u128::from_le_bytes(*self.bytes());
        KeyId { hash: bits as u64, slot: (bits >> 64) as u16 }
    }

    fn bytes(&self) -> &[u8; BYTES] {
        // SAFETY: `self` owns the allocation, which changes only through `&mut self`.
        unsafe { self.0.as_ref() }
    }
}

impl Clone for IndexedKey {
    fn clone(&self) -> Self {
        Self::build(self.key(), &[], self.expiry())
    }
}

impl Drop for IndexedKey {
    fn drop(&mut self) {
        // SAFETY: `build` has leaked a box of this type, and `self` owns it.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

// SAFETY: the pointer round-trips unchanged. The name is in the allocation and never changes.
unsafe impl Pointer for IndexedKey {
    fn into_raw(self) -> NonNull<u8> {
        let raw = ManuallyDrop::new(self).0.cast::<u8>();
        raw.as_ptr().expose_provenance();
        raw
    }

    unsafe fn from_raw(raw: NonNull<u8>) -> Self {
        Self(raw.cast())
    }

    fn key(&self) -> &[u8] {
        &self.bytes()[..NAME_BYTES]
    }
}

impl Element for IndexedKey {
    fn build(name: &[u8], _: &[u8], expiry: Option<u64>) -> Self {
        let mut bytes = Box::new([0; BYTES]);
        bytes[..NAME_BYTES].copy_from_slice(name);
        let mut key = Self(NonNull::from(Box::leak(bytes)));
        key.update(None, expiry);
        key
    }

    fn expiry(&self) -> Option<u64> {
        Some((u128::from_le_bytes(*self.bytes()) >> (8 * NAME_BYTES)) as u64)
    }

    fn update(&mut self, _: Option<&[u8]>, expiry: Option<u64>) {
        let at = expiry.map_or(TIME_MS_MAX, |at| at.min(TIME_MS_MAX));
        // SAFETY: `self` owns the allocation and is borrowed mutably.
        let bytes = unsafe { self.0.as_mut() };
        bytes[NAME_BYTES..].copy_from_slice(&at.to_le_bytes()[..BYTES - NAME_BYTES]);
    }

    fn size(&self) -> usize {
        BYTES
    }

    fn snapshot_part(&self) -> SnapshotPart<'_> {
        SnapshotPart::member(self.key(), self.expiry())
    }

    fn relocate(&mut self, defrag: &mut Defrag) {
        // SAFETY: the leaked box has this layout, and its only pointer is replaced.
        let moved = unsafe { defrag.relocate(self.0.cast(), Layout::new::<[u8; BYTES]>()) };
        self.0 = moved.map_or(self.0, NonNull::cast);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn id_and_time_round_trip(hash: u64, slot: u16, bits: u64, shift in 0..64u32) {
            let (id, at) = (KeyId { hash, slot }, bits >> shift);
            let key = IndexedKey::build(&IndexedKey::name_of(id), &[], Some(at));
            prop_assert_eq!((key.id(), key.expiry()), (id, Some(at.min(TIME_MS_MAX))));
        }
    }
}
