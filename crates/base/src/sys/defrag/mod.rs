//! Moves allocations out of sparsely used slabs. See `docs/internals/defragmentation.md`.
//!
//! A data structure passes each of its allocations to a [`Defrag`], until that has no budget left.
//! It keeps its position in a [`Cursor`]. This module does not know any value type.
#![expect(unsafe_code, reason = "replaces the allocations of boxes and vectors")]

mod btree;

use std::alloc::{Layout, alloc, dealloc};
use std::any::Any;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::mem::{self, ManuallyDrop};
use std::ptr::{self, NonNull};
use std::sync::Arc;

use slab::Slab;

pub use self::btree::{BTree, KeyRange};
use super::slabs::Slabs;

/// Allocations of at least this size are not moved. With 4 KiB pages, they are not in slabs.
const LARGE_BYTES: usize = 16 * 1024;
/// Moving this many bytes uses as much of the budget as examining one allocation.
const BYTES_PER_UNIT: usize = 512;

/// Decides which allocations to move, moves them, and limits the work of one step.
#[derive(Debug)]
pub struct Defrag {
    slabs: Option<Slabs>,
    is_forced: bool,
    is_cache_disabled: bool,
    budget: usize,
    hits: u64,
    misses: u64,
    /// The state of the thread cache belongs to the current thread.
    not_send: PhantomData<*const ()>,
}

/// The position of a defragmentation within one value. It is valid for any value: the value may
/// change between steps, and may be replaced by one of another type.
#[derive(Debug, Default)]
pub struct Cursor(Option<Box<dyn Any + Send>>);

impl Cursor {
    /// Runs `step` with the saved position, or with the default if none of this type was saved.
    /// Saves the position unless `step` returns `true`, which means that the value is complete.
    pub fn resume<T: Any + Default + Send>(&mut self, step: impl FnOnce(&mut T) -> bool) -> bool {
        let saved = self.0.take().and_then(|saved| saved.downcast::<T>().ok());
        let mut position = saved.map(|saved| *saved).unwrap_or_default();
        let is_complete = step(&mut position);
        if !is_complete {
            self.0 = Some(Box::new(position));
        }
        is_complete
    }
}

impl Defrag {
    /// Creates a context without a budget. If `is_forced`, it moves every small allocation, with
    /// any allocator; that is for tests. Otherwise it moves nothing without jemalloc.
    pub fn new(is_forced: bool) -> Self {
        Self {
            slabs: Slabs::new(),
            is_forced,
            is_cache_disabled: false,
            budget: 0,
            hits: 0,
            misses: 0,
            not_send: PhantomData,
        }
    }

    /// Starts a step that examines about `allocations` allocations.
    pub fn start_step(&mut self, allocations: usize) {
        self.budget = allocations;
    }

    /// Returns `true` if the step may continue. The other methods also work without a budget.
    pub fn has_budget(&self) -> bool {
        self.budget > 0
    }

    /// Charges work that is comparable to examining this many allocations.
    pub fn charge(&mut self, allocations: usize) {
        self.budget = self.budget.saturating_sub(allocations);
    }

    /// Returns the number of allocations that were moved.
    pub fn hits(&self) -> u64 {
        self.hits
    }

    /// Returns the number of allocations that were examined and left in place.
    pub fn misses(&self) -> u64 {
        self.misses
    }

    /// Empties the allocator's cache of this thread, and bypasses it until `self` is dropped.
    /// Cached blocks keep their slabs in use, and a copy would be placed in one of them.
    fn bypass_thread_cache(&mut self) {
        if let Some(slabs) = &self.slabs
            && !mem::replace(&mut self.is_cache_disabled, true)
        {
            slabs.set_thread_cache(false);
        }
    }

    /// Moves a box if that reduces fragmentation.
    pub fn boxed<T>(&mut self, boxed: &mut Box<T>) {
        // SAFETY: the box is overwritten below without being dropped, and nothing in between
        // unwinds.
        let old = NonNull::from(Box::leak(unsafe { ptr::read(boxed) }));
        // SAFETY: a box owns an allocation with the layout of its contents.
        let new = unsafe { self.relocate(old.cast(), Layout::new::<T>()) };
        // SAFETY: the allocation has the same layout and contents as before.
        unsafe { ptr::write(boxed, Box::from_raw(new.map_or(old, NonNull::cast).as_ptr())) };
    }

    /// Moves the buffer of a vector if that reduces fragmentation. Keeps its capacity.
    pub fn vec<T>(&mut self, vec: &mut Vec<T>) {
        let (len, capacity) = (vec.len(), vec.capacity());
        let layout = Layout::array::<T>(capacity).expect("the vector has this layout");
        let old = NonNull::new(vec.as_mut_ptr()).expect("a vector's pointer is not null");
        // SAFETY: a vector owns an allocation with this layout, and is replaced after a move.
        if let Some(new) = unsafe { self.relocate(old.cast(), layout) } {
            // SAFETY: the new allocation has the same layout and contents.
            let moved = unsafe { Vec::from_raw_parts(new.cast().as_ptr(), len, capacity) };
            _ = ManuallyDrop::new(mem::replace(vec, moved));
        }
    }

    /// Like [`Defrag::vec`], for a boxed slice.
    pub fn slice<T>(&mut self, slice: &mut Box<[T]>) {
        let mut vec = mem::take(slice).into_vec();
        self.vec(&mut vec);
        *slice = vec.into_boxed_slice();
    }

    /// Like [`Defrag::vec`], for a deque.
    pub fn deque<T>(&mut self, deque: &mut VecDeque<T>) {
        // The conversion to a vector may move all elements.
        if deque.capacity() * size_of::<T>() < LARGE_BYTES {
            let mut vec = Vec::from(mem::take(deque));
            self.vec(&mut vec);
            *deque = vec.into();
        }
    }

    /// Moves a reference-counted value if that reduces fragmentation and the value is not shared.
    pub fn arc<T: Default>(&mut self, arc: &mut Arc<T>) {
        if Arc::get_mut(arc).is_some()
            && self.should_copy(arc)
            && let Some(value) = Arc::get_mut(arc)
        {
            *arc = Arc::new(mem::take(value));
        }
    }

    /// Returns `true` if the caller should replace a reference-counted value with a copy.
    pub fn should_copy<T: ?Sized>(&mut self, arc: &Arc<T>) -> bool {
        // SAFETY: an `Arc` of a value that is not empty points into its allocation.
        unsafe { self.should_rebuild(Arc::as_ptr(arc).cast(), size_of_val(&**arc)) }
    }

    /// Returns `true` if the caller should replace a [`Slab`] collection with a new one.
    pub fn should_rebuild_slab<T>(&mut self, slab: &Slab<T>) -> bool {
        let bytes = slab.capacity() * size_of::<T>();
        slab.iter().next().is_some_and(|(_, item)| {
            // SAFETY: the items are stored in one vector, with at most a tag each.
            unsafe { self.should_rebuild(ptr::from_ref(item).cast(), bytes) }
        })
    }

    /// Like [`Defrag::should_move`], for a container that the caller rebuilds.
    ///
    /// # Safety
    /// Unless `bytes` is zero, `address` must point into a live allocation of the global allocator
    /// that is at most about twice as large.
    unsafe fn should_rebuild(&mut self, address: *const u8, bytes: usize) -> bool {
        // SAFETY: guaranteed by the caller. Half the limit leaves room for a header.
        let should_move = bytes < LARGE_BYTES / 2 && unsafe { self.should_move(address, bytes) };
        if should_move {
            self.record_hit(bytes);
            self.bypass_thread_cache();
        }
        should_move
    }

    /// Returns `true` if [`Defrag::relocate`] would move an allocation of `bytes` bytes.
    ///
    /// # Safety
    /// Unless `bytes` is zero, `address` must point into a live allocation of the global allocator.
    /// If that is 16 KiB or larger, it must point to its start.
    pub unsafe fn should_move(&mut self, address: *const u8, bytes: usize) -> bool {
        if !self.examine(bytes) {
            return false;
        }
        let should_move = self.is_forced
            || self.slabs.as_ref().is_some_and(|slabs| {
                // SAFETY: guaranteed by the caller.
                let slab = unsafe { slabs.find(address) };
                slab.is_some_and(|slab| slab.is_worth_leaving(address.addr()))
            });
        self.misses += u64::from(!should_move);
        should_move
    }

    /// Moves an allocation if that reduces fragmentation. Returns its new address, or `None` if it
    /// stays in place. Never unwinds.
    ///
    /// # Safety
    /// Unless `layout` is empty, the caller must own the allocation at `old`, which the global
    /// allocator made with `layout`. After a move, no pointer to the old allocation may be used.
    pub unsafe fn relocate(&mut self, old: NonNull<u8>, layout: Layout) -> Option<NonNull<u8>> {
        if !self.examine(layout.size()) {
            return None;
        }
        let new = match &mut self.slabs {
            // SAFETY: the caller owns the allocation, and `old` is its start.
            Some(slabs) => unsafe {
                let slab = slabs.find(old.as_ptr());
                slab.filter(|slab| self.is_forced || slab.is_worth_leaving(old.addr().get()))
                    .and_then(|slab| slabs.relocate(old, &slab))
            },
            // SAFETY: the layout is not empty and is that of `old`, which the caller gives up.
            None if self.is_forced => unsafe {
                NonNull::new(alloc(layout)).inspect(|new| {
                    ptr::copy_nonoverlapping(old.as_ptr(), new.as_ptr(), layout.size());
                    dealloc(old.as_ptr(), layout);
                })
            },
            None => None,
        };
        match new {
            Some(new) => {
                // Tables and trees rebuild pointers from packed addresses.
                new.as_ptr().expose_provenance();
                self.record_hit(layout.size());
            }
            None => self.misses += 1,
        }
        new
    }

    /// Charges the examination of an allocation. Returns `false` if its size rules out a move.
    fn examine(&mut self, bytes: usize) -> bool {
        self.charge(1);
        (1..LARGE_BYTES).contains(&bytes)
    }

    fn record_hit(&mut self, bytes: usize) {
        self.hits += 1;
        self.charge(1 + bytes / BYTES_PER_UNIT);
    }
}

impl Drop for Defrag {
    fn drop(&mut self) {
        if let Some(slabs) = self.slabs.as_ref().filter(|_| self.is_cache_disabled) {
            slabs.set_thread_cache(true);
        }
    }
}
