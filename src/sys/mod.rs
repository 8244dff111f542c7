//! The few places that speak to the operating system, and threads that are not event loops.

pub mod affinity;
#[cfg(feature = "jemalloc")]
pub mod allocator;
#[cfg(not(feature = "jemalloc"))]
#[path = "system_allocator.rs"]
pub mod allocator;
pub mod fault_injection;
mod files;
#[cfg(feature = "jemalloc")]
mod heap;
pub mod huge_pages;
pub mod large_calls;
pub mod lazy_free;
pub mod limits;
pub mod process;
pub mod program_pages;
mod room;
mod spill;
pub mod temporary;
mod time;
pub mod title;

#[cfg(not(feature = "jemalloc"))]
pub use allocator::Allocator;
pub use files::{create_temp_file, replace_file, sync_folder};
#[cfg(feature = "jemalloc")]
pub use heap::Allocator;
pub use lazy_free::LazyFree;
pub use room::RoomCheck;
pub use spill::{Extent, SpillArea, SpillWriter};
pub use temporary::Temporary;
pub use time::{cpu_seconds, steady_ms, thread_cpu_seconds, unix_ms, unix_us};

/// What strerror says: the standard library's text without its "(os error N)".
pub fn error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}
