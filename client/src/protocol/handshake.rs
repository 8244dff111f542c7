//! The connection handshake: protocol version, authentication, client name and database.

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::{HelloReply, ReplyReader};
use crate::builder::Config;
use crate::net::{ConnectOptions, NodeError, Stream};
use crate::request::Body;
use crate::table::known;
use crate::value::Value;

const CLOSED: &str = "the server closed the connection";

/// Performs the handshake on a new connection in one round trip. Errors from optional commands are
/// ignored, such as `CLIENT SETINFO`, which servers before 7.2 do not support. Returns the reply to
/// `HELLO`, and the run ID if it was requested and the server reported it.
pub(crate) async fn handshake(
    stream: &mut Stream,
    reader: &mut ReplyReader,
    config: &Config,
    options: ConnectOptions,
) -> Result<(HelloReply, Option<Box<str>>), NodeError> {
    let mut hello = Body::new(&known::HELLO);
    hello.push(b"3");
    if let Some(credentials) = &*config.current_credentials.borrow() {
        hello.push(b"AUTH");
        credentials.push_to(&mut hello);
    }
    if let Some(name) = &config.client_name {
        hello.push(b"SETNAME");
        hello.push(name.as_bytes());
    }
    let mut out = bytes::BytesMut::new();
    hello.write_frame(&mut out);
    let mut replies = 1;
    if config.database != 0 {
        let mut select = Body::new(&known::SELECT);
        select.push(itoa::Buffer::new().format(config.database).as_bytes());
        select.write_frame(&mut out);
        replies += 1;
    }
    if options.tracking {
        let mut tracking = Body::new(&known::CLIENT_TRACKING);
        tracking.push(b"ON");
        tracking.push(b"OPTIN");
        tracking.write_frame(&mut out);
        replies += 1;
    }
    let must_succeed = replies;
    if options.replica_reads {
        // Optional: a standalone server rejects `READONLY` but serves reads anyway.
        Body::new(&known::READONLY).write_frame(&mut out);
        replies += 1;
    }
    for (key, value) in [("LIB-NAME", "tsubame-client"), ("LIB-VER", env!("CARGO_PKG_VERSION"))] {
        let mut info = Body::new(&known::CLIENT_SETINFO);
        info.push(key.as_bytes());
        info.push(value.as_bytes());
        info.write_frame(&mut out);
        replies += 1;
    }
    if options.identifies {
        let mut info = Body::new(&known::INFO);
        info.push(b"server");
        info.write_frame(&mut out);
        replies += 1;
    }
    stream.write_all(&out).await.map_err(error_text)?;
    stream.flush().await.map_err(error_text)?;
    // Servers before 6.0 quote the arguments of unknown commands, including the password in
    // `HELLO`. The returned error omits them.
    let (mut hello_reply, mut run_id) = (HelloReply::parse(&Value::Null), None);
    for index in 0..replies {
        let reply = next_reply(stream, reader).await;
        let is_plain = matches!(stream, Stream::Tcp(_));
        if index == 0 && is_plain && reply.as_ref().is_err_and(|reason| **reason == *CLOSED) {
            return Err(
                format!("{CLOSED} immediately: if it requires TLS, use a rediss:// URL").into()
            );
        }
        match reply? {
            Value::Error(error) if index < must_succeed => {
                return Err(NodeError::from_reply(&error));
            }
            hello if index == 0 => hello_reply = HelloReply::parse(&hello),
            info if index + 1 == replies => {
                let mut lines = info.as_str().unwrap_or_default().lines();
                run_id = lines.find_map(|line| line.strip_prefix("run_id:")).map(Box::from);
            }
            _ => {}
        }
    }
    Ok((hello_reply, run_id))
}

/// Reads the next reply that is not a push message.
pub(crate) async fn next_reply(
    stream: &mut (impl AsyncRead + Unpin),
    reader: &mut ReplyReader,
) -> Result<Value, Arc<str>> {
    loop {
        match next_value(stream, reader).await? {
            Value::Push(_) => {}
            value => return Ok(value),
        }
    }
}

/// Reads the next reply or push message.
pub(crate) async fn next_value(
    stream: &mut (impl AsyncRead + Unpin),
    reader: &mut ReplyReader,
) -> Result<Value, Arc<str>> {
    loop {
        match reader.next().map_err(|error| Arc::from(error.0))? {
            Some(value) => return Ok(value),
            None => {
                if stream.read_buf(reader.read_buffer()).await.map_err(error_text)? == 0 {
                    return Err(CLOSED.into());
                }
            }
        }
    }
}

pub(crate) fn error_text(error: impl std::fmt::Display) -> Arc<str> {
    error.to_string().into()
}
