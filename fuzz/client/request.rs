//! The encoding side of the client's `request` module.

#[path = "../../client/src/request/body.rs"]
mod body;

pub(crate) use body::Body;
