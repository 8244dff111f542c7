//! The server's parsers of untrusted input, for the fuzz targets. They do not depend on the rest of
//! the server, so their source files are compiled here directly.

#![allow(dead_code, unreachable_pub, reason = "the fuzz targets use only part of these modules")]

pub mod aof;
pub mod cluster;
pub mod keyspace;
#[path = "../src/protocol/mod.rs"]
pub mod protocol;
#[path = "../src/rdb/mod.rs"]
pub mod rdb;
#[path = "../src/types/mod.rs"]
pub mod types;

/// Stubs for the server's `sys` module. There is no lazy-free thread, so values are dropped
/// immediately.
mod sys {
    /// The fuzz targets have no memory limit.
    #[derive(Debug, Default)]
    pub struct TemporaryMemory;

    impl TemporaryMemory {
        pub fn set(&self, _bytes: usize) {}
    }

    pub mod lazy_free {
        pub fn discard<T>(what: T) {
            drop(what);
        }

        pub fn free_in_background<T>(what: T) {
            drop(what);
        }
    }
}
