//! Operating system and allocator interfaces, and the lazy-free thread.

pub mod affinity;
#[cfg(feature = "jemalloc")]
pub mod allocator;
#[cfg(not(feature = "jemalloc"))]
#[path = "system_allocator.rs"]
pub mod allocator;
mod capacity;
pub mod defrag;
pub mod fault_injection;
mod files;
#[cfg(feature = "jemalloc")]
mod heap;
pub mod huge_pages;
pub mod large_allocs;
pub mod lazy_free;
pub mod os;
pub mod scratch;
mod signals;
mod size_class;
#[cfg(feature = "jemalloc")]
mod slabs;
#[cfg(not(feature = "jemalloc"))]
#[path = "system_slabs.rs"]
mod slabs;
mod spill;
mod system_memory;
pub mod temporary;
mod thread_counters;
mod time;
pub mod trim;

#[cfg(not(feature = "jemalloc"))]
pub use allocator::Allocator;
pub use capacity::{Buffer, CapacityCheck, retained_bytes, share_retained_capacity};
pub use files::{
    close_new_files_to_others, create_temp_file, inherit_mode, replace_file,
    replace_file_with_mode, sync_parent_dir,
};
#[cfg(feature = "jemalloc")]
pub use heap::Allocator;
pub use lazy_free::LazyFree;
pub use os::thread_cpu_seconds;
pub use signals::{ignore_signal, is_signal_ignored};
pub use size_class::{allocation_bytes, size_class};
pub use spill::{Extent, SpillArea, SpillWriter};
pub use system_memory::system_memory_bytes;
pub use temporary::{TemporaryMemory, kind};
pub use thread_counters::ThreadCounters;
pub use time::{cpu_seconds, monotonic_ms, set_clock_offset, system_ms, unix_ms, unix_us};

/// Set to the parent's PID in the environment of a server that must exit with its parent.
pub const PARENT_PID_ENV: &str = "TSUBAME_PARENT";

/// Returns the `strerror` text of an error, without the "(os error N)" suffix.
pub fn error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}
