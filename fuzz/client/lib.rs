//! The client's parsers of server replies, and the properties that the fuzz targets check.

#![allow(dead_code, unused_imports, reason = "the checks use only part of these modules")]

#[path = "../../client/src/addr.rs"]
mod addr;
#[path = "../../client/src/error.rs"]
mod error;
pub mod metadata;
mod protocol;
pub mod reply;
mod request;
#[path = "../../client/src/slot.rs"]
mod slot;
#[path = "../../client/src/table/mod.rs"]
mod table;
mod topology;
#[path = "../../client/src/value/mod.rs"]
mod value;
