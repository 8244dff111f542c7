//! The parsing side of the client's `protocol` module.

#[path = "../../client/src/protocol/decode.rs"]
mod decode;
#[path = "../../client/src/protocol/hello.rs"]
mod hello;
#[path = "../../client/src/protocol/scan.rs"]
mod scan;

pub(crate) use decode::ReplyReader;
pub(crate) use hello::HelloReply;
