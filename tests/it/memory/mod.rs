//! Memory use and its limits: buffers, compact entries, eviction, expiry and defragmentation.

mod admission;
mod bless;
mod buffers;
pub(crate) mod compact;
pub(crate) mod database_limits;
mod defrag;
pub(crate) mod eviction;
mod expiry;
pub(crate) mod fits_again;
mod idle_connections;
pub(crate) mod limits;
mod long_strings;
pub(crate) mod many_databases;
pub(crate) mod many_workers;
mod open_files;
pub(crate) mod release;
mod replies;
mod snapshot_copies;
