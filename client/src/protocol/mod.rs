//! The RESP3 protocol: reply framing, decoding and the connection handshake.
//!
//! This module does not know about routing or nodes. It decodes replies into
//! [`Value`](crate::Value)s.

mod decode;
mod handshake;
mod hello;
mod scan;

pub(crate) use decode::ReplyReader;
pub(crate) use handshake::{error_text, handshake, next_reply, next_value};
pub(crate) use hello::{HelloReply, ServerMode};
