//! Statistics and control operations of jemalloc.
#![expect(unsafe_code, reason = "jemalloc's control interface is untyped")]

use std::cell::OnceCell;
use std::ffi::CStr;
use std::ptr::null_mut;
use std::sync::LazyLock;

use tikv_jemalloc_ctl::thread::{self, ThreadLocal};
use tikv_jemalloc_ctl::{arenas, background_thread, epoch, raw, stats};
use tikv_jemalloc_sys::mallctl;

/// The allocator name shown by `INFO` and `--version`.
pub const NAME: &str = "jemalloc";

/// Returns the allocated, active, resident and retained bytes. Unavailable values are zero.
pub fn usage() -> [u64; 4] {
    // jemalloc refreshes its cached statistics when the epoch advances.
    let _ = epoch::advance();
    let read = |value: Result<usize, _>| value.unwrap_or(0) as u64;
    // jemalloc reports free blocks in thread caches as allocated. Index 4096 means all arenas.
    let cached = read_ctl(b"stats.arenas.4096.tcache_bytes").unwrap_or(0) as u64;
    [
        read(stats::allocated::read()).saturating_sub(cached),
        read(stats::active::read()),
        read(stats::resident::read()),
        read(stats::retained::read()),
    ]
}

/// Refreshes the statistics that [`fragmentation`] and [`arena_pages`] return. So does [`usage`].
pub fn refresh() {
    let _ = epoch::advance();
}

/// Runs `work` while jemalloc has no background threads. A forked process would lose them.
pub fn without_background_threads<T>(work: impl FnOnce() -> T) -> T {
    let is_paused =
        background_thread::read() == Ok(true) && background_thread::write(false).is_ok();
    let result = work();
    if is_paused {
        // If this fails, the threads that free memory release its pages themselves.
        let _ = background_thread::write(true);
    }
    result
}

/// Returns the unused bytes in slabs and the allocated bytes, as of the last refresh.
pub fn fragmentation() -> [u64; 2] {
    /// For each size class, the name of its number of slabs, and the size of a slab.
    static BINS: LazyLock<Vec<([usize; 6], u64)>> = LazyLock::new(|| {
        let bin = |index| {
            let slab_bytes = read_ctl(format!("arenas.bin.{index}.slab_size").as_bytes())?;
            let mib = to_mib(&format!("stats.arenas.4096.bins.{index}.curslabs\0"))?;
            Some((mib, slab_bytes as u64))
        };
        (0..read_ctl(b"arenas.nbins").unwrap_or(0)).filter_map(bin).collect()
    });
    let in_slabs: u64 = BINS.iter().map(|(mib, slab_bytes)| read_size(mib) * slab_bytes).sum();
    let used = read_ctl(b"stats.arenas.4096.small.allocated").unwrap_or(0) as u64;
    [in_slabs.saturating_sub(used), stats::allocated::read().unwrap_or(0) as u64]
}

/// Returns the bytes in the active pages and in the dirty pages of each arena, as of the last
/// refresh. A dirty page is unused, but has not been returned to the operating system yet.
pub fn arena_pages() -> impl Iterator<Item = [u64; 2]> {
    static MIBS: LazyLock<[Option<[usize; 4]>; 2]> = LazyLock::new(|| {
        ["pactive", "pdirty"].map(|name| to_mib(&format!("stats.arenas.4096.{name}\0")))
    });
    let page_bytes = read_ctl(b"arenas.page").unwrap_or(0) as u64;
    (0..arenas::narenas::read().unwrap_or(0) as usize).map(move |arena| {
        MIBS.map(|mib| mib.map_or(0, |[a, b, _, d]| read_size(&[a, b, arena, d]) * page_bytes))
    })
}

/// Converts a `mallctl` name, which must end with a NUL, to its faster numeric form.
fn to_mib<const N: usize>(name: &str) -> Option<[usize; N]> {
    let mut mib = [0; N];
    raw::name_to_mib(name.as_bytes(), &mut mib).ok().map(|()| mib)
}

/// Reads a statistic of type `size_t`. Returns 0 for an arena that was never used.
fn read_size(mib: &[usize]) -> u64 {
    // SAFETY: jemalloc rejects a read whose size does not match the value, and every bit pattern is
    // a valid integer.
    unsafe { raw::read_mib::<usize>(mib) }.unwrap_or(0) as u64
}

thread_local! {
    static COUNTERS: OnceCell<Option<(ThreadLocal<u64>, ThreadLocal<u64>)>> =
        const { OnceCell::new() };
}

/// Returns the bytes that this thread has allocated minus the bytes that it has freed.
#[inline]
pub fn thread_balance() -> i64 {
    COUNTERS.with(|counters| {
        let counters = counters
            .get_or_init(|| thread::allocatedp::read().ok().zip(thread::deallocatedp::read().ok()));
        counters
            .as_ref()
            .map_or(0, |(allocated, freed)| allocated.get().wrapping_sub(freed.get()) as i64)
    })
}

/// Returns the addresses of the counters of the bytes that this thread has allocated and freed.
pub(super) fn counter_addresses() -> Option<[usize; 2]> {
    // SAFETY: the name ends with a NUL, and both settings are pointers.
    let address = |name: &[u8]| unsafe { raw::read::<usize>(name) }.ok();
    Some([address(b"thread.allocatedp\0")?, address(b"thread.deallocatedp\0")?])
}

/// Returns the unused pages of all arenas to the operating system immediately.
pub fn purge() {
    run_action(c"arena.4096.purge");
}

/// Leaves all purging of slabs to the background threads, or restores the default.
///
/// By default, a `free` that merges unused slabs into a range of 8 MiB returns that range to the
/// operating system itself, which takes milliseconds. The arena for allocations of that size is not
/// affected by this function.
pub fn set_defers_purging(defers: bool) {
    let default = read_ctl(b"opt.oversize_threshold").unwrap_or(0) as usize;
    let threshold = if defers { usize::MAX } else { default };
    for arena in 0..read_ctl(b"opt.narenas").unwrap_or(0) {
        let name = format!("arena.{arena}.oversize_threshold\0");
        // SAFETY: the name ends with a NUL, and the setting is a `size_t`. The call fails for an
        // arena that is not in use.
        let _ = unsafe { raw::write(name.as_bytes(), threshold) };
    }
}

/// Frees the blocks in the cache of the calling thread. Each keeps its slab in use.
pub fn flush_thread_cache() {
    run_action(c"thread.tcache.flush");
}

/// Reads an integer `mallctl` value of any width.
pub fn read_ctl(name: &[u8]) -> Option<i64> {
    let name = [name, b"\0"].concat();
    // SAFETY: the name ends with a NUL. jemalloc rejects a read whose size does not match the
    // value, and every bit pattern is a valid integer.
    unsafe {
        let wide = raw::read::<usize>(&name).map(|value| value as i64);
        wide.or_else(|_| raw::read::<u32>(&name).map(i64::from))
            .or_else(|_| raw::read::<u8>(&name).map(i64::from))
            .ok()
    }
}

/// Runs a `mallctl` action that has no input or output. Returns `false` if the action is not
/// supported or fails.
pub fn run_ctl(name: &[u8]) -> bool {
    let known = [c"thread.tcache.flush", c"thread.idle"];
    known.into_iter().any(|known| known.to_bytes() == name && run_action(known))
}

fn run_action(name: &CStr) -> bool {
    // SAFETY: the name is a C string, and no input or output is passed.
    unsafe { mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) == 0 }
}

#[cfg(test)]
mod tests {
    #[test]
    fn actions_are_supported() {
        assert!(super::run_action(c"arena.4096.purge"));
        assert!(super::run_ctl(b"thread.tcache.flush"));
    }

    #[test]
    fn purge_threshold_can_be_raised_and_restored() {
        let threshold = |defers| {
            super::set_defers_purging(defers);
            super::read_ctl(b"arena.0.oversize_threshold").map(|bytes| bytes as usize)
        };
        assert_eq!([threshold(true), threshold(false)], [Some(usize::MAX), Some(8 << 20)]);
    }
}
