//! The RESP2 and RESP3 request parser and reply writer.
//!
//! Requests are parsed into [`Args`], and [`Reply`] encodes replies. This module does not know
//! about commands, keys or sockets.

mod args;
mod escape;
mod parse_int;
mod reply;
mod request;

pub use args::{Args, OwnedArgs, Span};
pub use escape::escape_arg;
pub use parse_int::{parse_i64, parse_u64};
pub use reply::{DeferredLen, Reply, RespVersion, SharedPart};
pub use request::{
    ParseStatus, PartialRequest, ProtocolError, REQUEST_BYTES_MAX, RequestLimits, parse_request,
    split_quoted,
};
