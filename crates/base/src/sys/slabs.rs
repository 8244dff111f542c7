//! Queries the utilization of jemalloc's slabs, and moves allocations between them.
#![expect(unsafe_code, reason = "calls jemalloc's non-standard interface")]

use std::ffi::c_void;
use std::hint::black_box;
use std::ptr::{self, NonNull};
use std::sync::LazyLock;

use tikv_jemalloc_ctl::raw;
use tikv_jemalloc_sys::{MALLOCX_ARENA, MALLOCX_TCACHE_NONE, mallctlbymib, mallocx, sdallocx};

use super::allocator::thread_balance;

/// A size class in which less than one region in this many is free is left alone.
const BIN_FREE_DIVISOR: usize = 32;

/// The numeric names of the `mallctl` calls, which are faster than their text.
#[derive(Debug)]
struct Mibs {
    utilization: [usize; 3],
    arena_lookup: [usize; 2],
}

/// `None` if jemalloc is not the global allocator, as in the unit tests of a library.
static MIBS: LazyLock<Option<Mibs>> = LazyLock::new(|| {
    let before = thread_balance();
    let _probe = black_box(Box::new(0u8));
    let is_global = thread_balance() != before;
    let mut mibs = Mibs { utilization: [0; 3], arena_lookup: [0; 2] };
    raw::name_to_mib(b"experimental.utilization.query\0", &mut mibs.utilization).ok()?;
    raw::name_to_mib(b"arenas.lookup\0", &mut mibs.arena_lookup).ok()?;
    is_global.then_some(mibs)
});

/// The slab of an allocation, in the layout of `experimental.utilization.query`. A *region* holds
/// one allocation. A *bin* is one size class of one arena.
#[derive(Debug, Default, Clone, Copy)]
#[repr(C)]
pub(super) struct Slab {
    /// The address of the slab that serves the next allocation of the bin.
    current: usize,
    free: usize,
    /// 1 for a large allocation.
    regions: usize,
    bytes: usize,
    bin_free: usize,
    bin_regions: usize,
}

impl Slab {
    /// Returns `true` if moving the allocation at `address` helps to empty a slab.
    ///
    /// A comparison with the full average would need several passes if all slabs are equally
    /// sparse.
    pub(super) fn is_worth_leaving(&self, address: usize) -> bool {
        let is_current = address.wrapping_sub(self.current) < self.bytes;
        let is_bin_fragmented =
            self.bin_free >= self.regions.max(self.bin_regions / BIN_FREE_DIVISOR);
        let is_sparse = 2 * self.free * self.bin_regions > self.bin_free * self.regions;
        is_bin_fragmented && is_sparse && !is_current
    }
}

/// Access to the slabs from one thread.
#[derive(Debug)]
pub(super) struct Slabs {
    mibs: &'static Mibs,
    /// Pairs of a bin's current slab and its arena, because `arenas.lookup` takes a global lock. A
    /// stale pair only selects another arena.
    arenas: [(usize, u32); 16],
}

impl Slabs {
    /// Returns `None` if jemalloc is not the global allocator.
    pub(super) fn new() -> Option<Self> {
        Some(Self { mibs: MIBS.as_ref()?, arenas: [(usize::MAX, 0); 16] })
    }

    /// Returns the slab of an allocation, or `None` if it shares no pages with other allocations.
    ///
    /// # Safety
    /// `address` must point into a live allocation of the global allocator. If that is 16 KiB or
    /// larger, it must point to its start.
    pub(super) unsafe fn find(&self, address: *const u8) -> Option<Slab> {
        // SAFETY: the call returns a `Slab`, and the caller guarantees a valid address.
        unsafe { query::<Slab>(&self.mibs.utilization, address) }.filter(|slab| slab.regions > 1)
    }

    /// Moves an allocation to the current slab of its bin. Returns `None` if it was not moved.
    ///
    /// # Safety
    /// The caller must own the allocation that starts at `old`, and `slab` must be its slab. After
    /// a move, `old` must not be used.
    pub(super) unsafe fn relocate(&mut self, old: NonNull<u8>, slab: &Slab) -> Option<NonNull<u8>> {
        let cached = &mut self.arenas[(slab.current >> 12) % self.arenas.len()];
        if cached.0 != slab.current {
            // SAFETY: the call returns an `unsigned`, and the allocation is live.
            *cached = (slab.current, unsafe { query(&self.mibs.arena_lookup, old.as_ptr()) }?);
        }
        // All regions of a size class have the same size and alignment, so the new one is valid for
        // the layout with which the old one was allocated.
        let size = slab.bytes / slab.regions;
        let flags = MALLOCX_ARENA(cached.1 as usize) | MALLOCX_TCACHE_NONE;
        // SAFETY: the size is not zero, and the arena exists.
        let new = NonNull::new(unsafe { mallocx(size, flags) })?.cast::<u8>();
        // SAFETY: the regions are distinct and `size` bytes long. The caller gives up the old one.
        unsafe {
            ptr::copy_nonoverlapping(old.as_ptr(), new.as_ptr(), size);
            sdallocx(old.as_ptr().cast(), size, MALLOCX_TCACHE_NONE);
        }
        Some(new)
    }

    /// Enables or disables the cache of the calling thread. Disabling it also empties it.
    pub(super) fn set_thread_cache(&self, is_enabled: bool) {
        // SAFETY: the name ends with a NUL, and the setting has type `bool`.
        if let Err(error) = unsafe { raw::write(b"thread.tcache.enabled\0", is_enabled) } {
            tracing::debug!("Failed to set thread.tcache.enabled to {is_enabled}: {error}");
        }
    }
}

/// Runs a `mallctl` call whose input is an address.
///
/// # Safety
/// The output of the call must have type `T`, and the call must accept `address`.
unsafe fn query<T: Default>(mib: &[usize], mut address: *const u8) -> Option<T> {
    let (mut output, mut output_len) = (T::default(), size_of::<T>());
    // SAFETY: each pointer is valid for the length that is passed with it.
    let status = unsafe {
        mallctlbymib(
            mib.as_ptr(),
            mib.len(),
            (&raw mut output).cast::<c_void>(),
            &raw mut output_len,
            (&raw mut address).cast::<c_void>(),
            size_of::<*const u8>(),
        )
    };
    (status == 0).then_some(output)
}
