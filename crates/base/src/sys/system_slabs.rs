//! Replaces `slabs.rs` in builds without jemalloc. The system allocator exposes no slabs.
#![expect(unsafe_code, reason = "mirrors the signatures of slabs.rs")]

use std::ptr::NonNull;

#[derive(Debug, Clone, Copy)]
pub(super) enum Slab {}

impl Slab {
    pub(super) fn is_worth_leaving(&self, _address: usize) -> bool {
        match *self {}
    }
}

#[derive(Debug)]
pub(super) enum Slabs {}

impl Slabs {
    pub(super) fn new() -> Option<Self> {
        None
    }

    pub(super) unsafe fn find(&self, _address: *const u8) -> Option<Slab> {
        match *self {}
    }

    pub(super) unsafe fn relocate(&mut self, _: NonNull<u8>, _: &Slab) -> Option<NonNull<u8>> {
        match *self {}
    }

    pub(super) fn set_thread_cache(&self, _is_enabled: bool) {
        match *self {}
    }
}
