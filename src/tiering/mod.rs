//! Opens the device of tiered storage, and runs the `tier` thread, which writes and defragments it.
//!
//! The workers choose the values to write (`dispatch/tiering/demotion.rs`) and read them back
//! (`dispatch/tiering/cold_values.rs`). See `docs/internals/tiered-storage.md`.

mod index;
mod load;
mod open;
mod writer;

pub use load::LoadDemoter;
pub use open::{OpenTierError, OpenedTier, is_configured, open};
pub use writer::start;
