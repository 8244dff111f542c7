//! Memory statistics, huge pages and code pages.
#![expect(unsafe_code, reason = "calls madvise on raw addresses")]

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::ptr::with_exposed_provenance_mut;

use rustix::mm::{Advice, madvise};

/// Returns the resident set size of the process, in bytes.
pub fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = statm.split(' ').nth(1).and_then(|n| n.parse().ok()).unwrap_or(0);
    pages * rustix::param::page_size() as u64
}

/// Returns `false` if transparent huge pages are disabled for this process. Does not allocate.
pub fn are_huge_pages_allowed() -> bool {
    rustix::thread::transparent_huge_pages_are_disabled() == Ok(false)
}

/// Allows or disables transparent huge pages for this process. Does not allocate.
pub fn allow_huge_pages(is_allowed: bool) -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(!is_allowed)?)
}

/// Asks the kernel to use small pages for a range of addresses.
pub fn avoid_huge_pages(addresses: Range<usize>) {
    let start = with_exposed_provenance_mut(addresses.start);
    // SAFETY: this advice changes neither the contents nor the protection of any page. It fails on
    // kernels without huge pages.
    _ = unsafe { madvise(start, addresses.len(), Advice::LinuxNoHugepage) };
}

/// Makes the C library return the large blocks of C code to the operating system when they are
/// freed. By default, glibc keeps all but the first of each size.
pub fn unmap_large_blocks_when_freed() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call only changes a threshold, to its initial value.
    unsafe {
        nix::libc::mallopt(nix::libc::M_MMAP_THRESHOLD, 128 << 10)
    };
}

/// Drops the resident code pages of the program and its libraries. Pages that are still needed are
/// faulted back in from the page cache.
pub fn release_code_pages() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    for (start, end) in code_mappings(&maps) {
        let start = with_exposed_provenance_mut(start);
        // SAFETY: the mapping is read-only and backed by a file, so its pages have the same content
        // when they are faulted in again.
        let result = unsafe { madvise(start, end - start.addr(), Advice::LinuxDontNeed) };
        if let Err(error) = result {
            tracing::debug!("Failed to release code pages: {error}");
        }
    }
}

/// Splits the huge pages of the heap that end in unused memory. Since Linux 6.12, a split frees the
/// small pages that contain only zeros.
///
/// The first access to a huge page makes all of it resident. The allocator does not know that, so
/// it never releases the part that it has not handed out yet. Does nothing for a large heap, in
/// which these pages do not matter.
pub fn release_huge_page_tails() {
    const HUGE_PAGE_BYTES: usize = 2 << 20;
    const TAIL_BYTES: usize = 64 << 10;
    const RESIDENT_BYTES_MAX: u64 = 1 << 30;
    let Ok(memory) = std::fs::File::open("/proc/self/mem") else { return };
    if resident_bytes() > RESIDENT_BYTES_MAX {
        return;
    }
    let mut tail = vec![0; TAIL_BYTES];
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap_or_default();
    for range in mappings_with_huge_pages(&maps) {
        let first_end = range.start.next_multiple_of(HUGE_PAGE_BYTES) + HUGE_PAGE_BYTES;
        for start in (first_end..=range.end).step_by(HUGE_PAGE_BYTES).map(|end| end - TAIL_BYTES) {
            // The file gives a copy, so another thread may be writing to the memory.
            if memory.read_exact_at(&mut tail, start as u64).is_ok()
                && tail.iter().all(|it| *it == 0)
            {
                // SAFETY: this advice changes neither the contents nor the protection of any page.
                // The kernel splits a huge page to which it applies in part.
                _ = unsafe {
                    madvise(with_exposed_provenance_mut(start), tail.len(), Advice::LinuxCold)
                };
            }
        }
    }
}

/// Returns the addresses of those mappings in `/proc/self/smaps` that have anonymous huge pages.
fn mappings_with_huge_pages(maps: &str) -> impl Iterator<Item = Range<usize>> {
    let mut mapping = None;
    maps.lines().filter_map(move |line| {
        let (mut words, address) =
            (line.split_ascii_whitespace(), |hex| usize::from_str_radix(hex, 16).ok());
        let first = words.next()?;
        if let Some((start, end)) = first.split_once('-') {
            mapping = Some(address(start)?..address(end)?);
        }
        mapping.take_if(|_| first == "AnonHugePages:" && words.next() != Some("0"))
    })
}

/// Returns the address ranges in `/proc/self/maps` that hold the code of a file, or its read-only
/// start with the constants and the relocation table.
fn code_mappings(maps: &str) -> impl Iterator<Item = (usize, usize)> {
    let mut last_path = "";
    maps.lines().filter_map(move |line| {
        let (mut fields, number) =
            (line.split_ascii_whitespace(), |hex| usize::from_str_radix(hex, 16).ok());
        let (start, end) = fields.next()?.split_once('-')?;
        let (permissions, offset, path) = (fields.next()?, number(fields.next()?)?, fields.nth(2)?);
        // The loader has written to later read-only mappings. In a small library, they have offset
        // 0 too.
        let is_start = std::mem::replace(&mut last_path, path) != path && offset == 0;
        let is_code = permissions == "r-xp" || permissions == "r--p" && is_start;
        (is_code && path.starts_with('/')).then_some((number(start)?, number(end)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mappings_with_huge_pages_are_selected() {
        let maps = "1000-2000 rw-p 00000000 00:00 0\nRss: 4 kB\nAnonHugePages:  0 kB\n\
            200000-600000 rw-p 00000000 00:00 0\nAnonHugePages:  2048 kB\nVmFlags: rd wr hg\n";
        let mut found = mappings_with_huge_pages(maps);
        assert_eq!([found.next(), found.next()], [Some(0x20_0000..0x60_0000), None]);
    }

    #[test]
    fn only_file_backed_code_mappings_are_selected() {
        let maps = "1000-2000 r--p 00000000 fe:00 42  /lib/small.so
            2000-3000 r-xp 00000000 fe:00 42  /lib/small.so
            3000-4000 r--p 00000000 fe:00 42  /lib/small.so
            4000-5000 rw-p 00001000 fe:00 42  /lib/small.so
            5000-6000 r-xp 00000000 00:00 0   [vdso]
            6000-7000 r-xp 00000000 00:00 0\n\n";
        assert_eq!(Vec::from_iter(code_mappings(maps)), [(0x1000, 0x2000), (0x2000, 0x3000)]);
    }
}
