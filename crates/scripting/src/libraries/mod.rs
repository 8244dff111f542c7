//! The non-standard Lua libraries that Valkey bundles, and interruptible replacements for standard
//! functions that can run for a long time.

pub(super) mod bit;
pub(super) mod cjson;
pub(super) mod cmsgpack;
pub(super) mod patterns;
pub(super) mod structs;
pub(super) mod tables;
