//! The physical memory of the host.
#![expect(unsafe_code, reason = "the sysconf of nix offers this value only on Linux")]

use nix::libc;

/// Returns the physical memory of the host in bytes, or 0 if it is unknown.
pub fn system_memory_bytes() -> u64 {
    // SAFETY: `sysconf` has no preconditions.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).unwrap_or(0) * rustix::param::page_size() as u64
}
