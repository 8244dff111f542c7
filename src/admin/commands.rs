//! `POST /api/commands`: runs the dashboard's commands as the authenticated user.
//!
//! The body is a list of commands, and the response is the list of their replies ([`reply_json`]).
//! All commands run on one connection, which is closed after the request. Browsers send JSON across
//! origins only if the server allows it. This server does not, which prevents cross-site request
//! forgery.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tsubame_storage::oplog::write_command;

use super::auth::Login;
use super::batch::{Batch, PARSING_FACTOR};
use super::buffer::{Buffer, MemoryCharge};
use super::service::Peer;
use super::{AdminServer, loopback, reply_json};
use crate::server::Server;
use crate::session::{ADMIN_REPLY_BYTES_MAX, Relay};

/// The time limit for receiving the body, and again for running its commands.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const BODY_BYTES_MAX: usize = 2 << 20;

/// A batch is sent in at most this many groups, each after the replies to the previous one. This
/// applies backpressure to the worker and stops the batch soon after a limit is reached.
const GROUPS_MAX: usize = 64;

/// Replaces the first reply that exceeds a limit. The page recognizes the code and asks for less.
const TOO_LONG: &[u8] =
    br#"{"error":"TOOLONG The replies exceed 32 MiB, or the admin port's buffers are full"}"#;

/// Replaces each reply after that one.
const TOO_LONG_AGAIN: &[u8] = br#",{"error":"TOOLONG"}"#;

type Failure = (StatusCode, String);

pub(super) async fn run(
    State(admin): State<Arc<AdminServer>>,
    login: Login,
    Extension(peer): Extension<Arc<Peer>>,
    request: Request,
) -> Response {
    // Dropping the set aborts the task if the client disconnects.
    let mut task = JoinSet::new();
    let thread = admin.command_runtime.clone();
    let work = async move {
        let replies = handle_batch(&admin, &login, &peer, request).await;
        replies.map(|json| json.into_response("application/json", &peer)).into_response()
    };
    task.spawn_on(work, &thread);
    let response = task.join_next().await.and_then(Result::ok);
    response.unwrap_or_else(|| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn handle_batch(
    admin: &AdminServer,
    login: &Login,
    peer: &Peer,
    request: Request,
) -> Result<Buffer, Failure> {
    let server = &admin.server;
    let mut charge = MemoryCharge::new(server);
    let batch = timeout(REQUEST_TIMEOUT, read_batch(server, request, &mut charge)).await;
    let batch = batch.map_err(|_| {
        (StatusCode::REQUEST_TIMEOUT, "timed out reading the request body".to_owned())
    })??;
    // Reserved now, so that a response can always be sent once the commands have run.
    charge.try_resize(batch.heap_bytes() + batch.len() * TOO_LONG_AGAIN.len())?;
    let _pin = admin.limiter.pin(&peer.slot).await;
    let mut replies =
        Replies { json: Buffer::new(server, ADMIN_REPLY_BYTES_MAX), count: 0, end: 0 };
    replies.json.push(b"[")?;
    let relay = Arc::new(Relay::default());
    match timeout(REQUEST_TIMEOUT, execute(server, login, &relay, &batch, &mut replies)).await {
        Ok(Ok(())) => {}
        Ok(Err(error))
            if error.kind() == io::ErrorKind::OutOfMemory
                || relay.is_over_limit.load(Ordering::Acquire) => {}
        Ok(Err(error)) => return Err((StatusCode::BAD_GATEWAY, error.to_string())),
        Err(_) => return Err((StatusCode::GATEWAY_TIMEOUT, "no reply within 10 seconds".into())),
    }
    Ok(replies.finish(batch.len()))
}

/// Receives and parses the body. `charge` covers the result.
async fn read_batch(
    server: &Arc<Server>,
    request: Request,
    charge: &mut MemoryCharge,
) -> Result<Batch, Failure> {
    let (head, mut body) = request.into_parts();
    let mut json = Buffer::new(server, BODY_BYTES_MAX);
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let frame = frame.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
        let Some(data) = frame.data_ref() else { continue };
        if json.as_ref().len() + data.len() > BODY_BYTES_MAX {
            return Err((StatusCode::PAYLOAD_TOO_LARGE, "the body exceeds 2 MiB".to_owned()));
        }
        json.push(data)?;
    }
    charge.try_resize(json.as_ref().len() * PARSING_FACTOR)?;
    // The extractor also checks the content type, which prevents cross-site requests.
    let request = Request::from_parts(head, Body::from(Bytes::from_owner(json)));
    let parsed = Json::<Batch>::from_request(request, &()).await;
    let Json(batch) = parsed.map_err(|error| (error.status(), error.body_text()))?;
    if batch.is_invalid {
        return Err((StatusCode::BAD_REQUEST, "not a command".to_owned()));
    }
    Ok(batch)
}

/// The JSON list of replies under construction.
struct Replies {
    json: Buffer,
    /// Number of complete replies.
    count: usize,
    /// The length of `json` after the last complete reply.
    end: usize,
}

impl Replies {
    /// Closes the list, adding an error for each of the `total` replies that is missing.
    fn finish(mut self, total: usize) -> Buffer {
        self.json.truncate(self.end.max(1));
        let missing = total - self.count;
        let comma: &[u8] = if self.count > 0 { b"," } else { b"" };
        let first = (missing > 0).then_some([comma, TOO_LONG]).into_iter().flatten();
        let others = std::iter::repeat_n(TOO_LONG_AGAIN, missing.saturating_sub(1));
        let parts = first.chain(others).chain([&b"]"[..]]);
        self.json.push_unlimited(parts.clone().map(<[u8]>::len).sum(), parts);
        self.json
    }
}

/// Runs the commands as the user. Fails with `OutOfMemory` when a limit is reached.
async fn execute(
    server: &Arc<Server>,
    login: &Login,
    relay: &Arc<Relay>,
    batch: &Batch,
    replies: &mut Replies,
) -> io::Result<()> {
    let (from, mut to) = loopback::open(server, login.0.clone(), relay.clone())?.into_split();
    let mut from = BufReader::new(from.take(ADMIN_REPLY_BYTES_MAX as u64));
    let mut scratch = Buffer::new(server, ADMIN_REPLY_BYTES_MAX);

    let mut hello = Vec::new();
    write_command(
        &mut hello,
        ["HELLO", "3", "SETNAME", "dashboard"].into_iter().map(str::as_bytes),
    );
    to.write_all(&hello).await?;
    let mut hello_reply = Buffer::new(server, ADMIN_REPLY_BYTES_MAX);
    reply_json::translate(&mut from, &mut scratch, &mut hello_reply).await?;
    if hello_reply.as_ref().starts_with(br#"{"error":"#) {
        return Err(io::Error::other(String::from_utf8_lossy(hello_reply.as_ref())));
    }

    for (count, wire) in batch.groups(batch.len().div_ceil(GROUPS_MAX).max(1)) {
        let receive = async {
            for _ in 0..count {
                if replies.count > 0 {
                    replies.json.push(b",")?;
                }
                reply_json::translate(&mut from, &mut scratch, &mut replies.json).await?;
                (replies.count, replies.end) = (replies.count + 1, replies.json.as_ref().len());
            }
            Ok(())
        };
        // A long group may not fit into the socket before replies are read.
        let done = tokio::try_join!(to.write_all(wire), receive);
        if done.is_err() && from.get_ref().limit() == 0 {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        done?;
    }
    Ok(())
}
