//! The parts of the client's `topology` module that parse and validate.

#[path = "../../client/src/topology/parse.rs"]
mod parse;
#[path = "../../client/src/topology/replication.rs"]
mod replication;
#[path = "../../client/src/topology/snapshot.rs"]
mod snapshot;
#[path = "../../client/src/topology/validate.rs"]
mod validate;

pub(crate) use parse::{SentinelEntry, parse_sentinel, parse_slots};
pub(crate) use replication::ReplicationInfo;
pub(crate) use validate::{Change, Verdict, validate};
