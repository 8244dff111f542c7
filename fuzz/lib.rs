//! The server's parsers of outside bytes, for the fuzz targets. They know nothing of the rest of
//! the server, so their sources are compiled here on their own.

#![allow(dead_code, unreachable_pub, reason = "only what the targets use is used")]

pub mod aof;
pub mod cluster;
pub mod keyspace;
#[path = "../src/protocol/mod.rs"]
pub mod protocol;
#[path = "../src/rdb/mod.rs"]
pub mod rdb;
#[path = "../src/types/mod.rs"]
pub mod types;

/// No thread frees things here: what is done with goes at once.
mod sys {
    /// The fuzz targets have no memory limit.
    #[derive(Debug, Default)]
    pub struct Temporary;

    impl Temporary {
        pub fn set(&self, _bytes: usize) {}
    }

    pub mod lazy_free {
        pub fn discard<T>(what: T) {
            drop(what);
        }

        pub fn discard_many<T>(what: T) {
            drop(what);
        }
    }
}
