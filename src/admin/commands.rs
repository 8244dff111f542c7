//! `POST /api/commands`: runs the dashboard's commands as the authenticated user.
//! `POST /api/nodes/ID/commands` runs them on the node of the cluster that has this ID.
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
use axum::extract::{FromRequest, Path, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tsubame_cluster::node::Address;
use tsubame_storage::oplog::write_command;
use tsubame_transport::stream::Stream;

use super::auth::{Credentials, Login};
use super::batch::{Batch, PARSING_FACTOR};
use super::buffer::{Buffer, MemoryCharge};
use super::forward::{self, ForwardError};
use super::service::Peer;
use super::{AdminServer, loopback, reply_json};
use crate::server::Server;
use crate::session::{ADMIN_REPLY_BYTES_MAX, Relay};

/// The time limit for receiving the body, and again for running its commands.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const BODY_BYTES_MAX: usize = 2 << 20;

const HELLO_BYTES_MAX: usize = 16 << 10;

/// A batch is sent in this many groups, each after the replies to the previous one. This applies
/// backpressure to the worker and stops the batch soon after a limit is reached. Each expected
/// reply can add a group.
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
    node: Option<Path<String>>,
    request: Request,
) -> Response {
    // Dropping the set aborts the task if the client disconnects.
    let mut task = JoinSet::new();
    let thread = admin.command_runtime.clone();
    let work = async move {
        let node = node.as_ref().map(|Path(id)| id.as_str());
        let replies = handle_batch(&admin, &login, &peer, node, request).await;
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
    node: Option<&str>,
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
    let address = node.map(|id| forward::find_node(server, id)).transpose()?.flatten();
    let _permit = match address {
        Some(_) => {
            Some(timeout(REQUEST_TIMEOUT, admin.forward_permits.acquire()).await.map_err(|_| {
                (StatusCode::SERVICE_UNAVAILABLE, "too many requests for other nodes".to_owned())
            })?)
        }
        None => None,
    };
    let _pin = admin.limiter.pin(&peer.slot).await;
    let mut replies = Replies::new(server, batch.len())?;
    let relay = Arc::new(Relay::default());
    let remote = match &address {
        Some(address) => Some(open_remote(server, address, login, peer).await?),
        None => None,
    };
    let work = async {
        let stream = match remote {
            Some(stream) => stream,
            None => open_local(server, login, &relay).await?,
        };
        execute(server, stream, &batch, &mut replies).await
    };
    let failure =
        |status, cause: &str| Err((status, format!("{cause}; the commands may have run")));
    match timeout(REQUEST_TIMEOUT, work).await {
        Ok(Ok(())) => {}
        Ok(Err(error))
            if error.kind() == io::ErrorKind::OutOfMemory
                || relay.is_over_limit.load(Ordering::Acquire) => {}
        Ok(Err(error)) => return failure(StatusCode::BAD_GATEWAY, &error.to_string()),
        Err(_) => return failure(StatusCode::GATEWAY_TIMEOUT, "no reply within 10 seconds"),
    }
    Ok(replies.finish())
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
    /// Number of replies that the response must have.
    total: usize,
    /// Number of complete replies.
    count: usize,
    /// The length of `json` after the last complete reply.
    end: usize,
}

impl Replies {
    fn new(server: &Arc<Server>, total: usize) -> Result<Self, Failure> {
        let mut json = Buffer::new(server, ADMIN_REPLY_BYTES_MAX);
        json.push(b"[")?;
        Ok(Self { json, total, count: 0, end: 0 })
    }

    /// Closes the list, adding an error for each reply that is missing.
    fn finish(mut self) -> Buffer {
        self.json.truncate(self.end.max(1));
        let missing = self.total - self.count;
        let comma: &[u8] = if self.count > 0 { b"," } else { b"" };
        let first = (missing > 0).then_some([comma, TOO_LONG]).into_iter().flatten();
        let others = std::iter::repeat_n(TOO_LONG_AGAIN, missing.saturating_sub(1));
        let parts = first.chain(others).chain([&b"]"[..]]);
        self.json.push_unlimited(parts.clone().map(<[u8]>::len).sum(), parts);
        self.json
    }
}

/// Opens a connection to this node as the user.
async fn open_local(server: &Arc<Server>, login: &Login, relay: &Arc<Relay>) -> io::Result<Stream> {
    let mut stream = Stream::Unix(loopback::open(server, login.client.clone(), relay.clone())?);
    hello(server, &mut stream, None).await?.map_err(io::Error::other)?;
    Ok(stream)
}

/// Opens a connection to another node and authenticates as the user.
async fn open_remote(
    server: &Arc<Server>,
    address: &Address,
    login: &Login,
    peer: &Peer,
) -> Result<Stream, ForwardError> {
    let open = async {
        let (mut stream, credentials) = forward::connect(server, address, login, peer).await?;
        match hello(server, &mut stream, Some(credentials)).await? {
            Ok(()) => Ok(stream),
            Err(error) if error.starts_with("WRONGPASS") || error.starts_with("DENIED") => {
                Err(ForwardError::Rejected(error))
            }
            Err(error) => Err(io::Error::other(error).into()),
        }
    };
    let opened = timeout(forward::CONNECT_TIMEOUT, open).await;
    opened.map_err(|_| io::Error::other("no reply within 3 seconds"))?
}

/// Switches a new connection to RESP3. The inner error is the server's error reply.
async fn hello(
    server: &Arc<Server>,
    stream: &mut Stream,
    credentials: Option<&Credentials>,
) -> io::Result<Result<(), String>> {
    let mut args = ["HELLO", "3", "SETNAME", "dashboard"].map(str::as_bytes).to_vec();
    if let Some(Credentials { name, password }) = credentials {
        args.extend([&b"AUTH"[..], name, password]);
    }
    let mut wire = Vec::new();
    write_command(&mut wire, args.into_iter());
    stream.write_all(&wire).await?;
    let mut from = BufReader::new(stream.take(HELLO_BYTES_MAX as u64));
    let [mut scratch, mut reply] = [(); 2].map(|()| Buffer::new(server, HELLO_BYTES_MAX));
    reply_json::translate(&mut from, &mut scratch, &mut reply).await?;
    if reply.as_ref().starts_with(br#"{"map":"#) {
        return Ok(Ok(()));
    }
    let reply: serde_json::Value = serde_json::from_slice(reply.as_ref())?;
    Ok(Err(reply["error"].as_str().unwrap_or("unexpected reply to HELLO").to_owned()))
}

/// Runs the commands. Fails with `OutOfMemory` when a limit is reached.
async fn execute(
    server: &Arc<Server>,
    stream: Stream,
    batch: &Batch,
    replies: &mut Replies,
) -> io::Result<()> {
    let (from, mut to) = tokio::io::split(stream);
    let mut from = BufReader::new(from.take(ADMIN_REPLY_BYTES_MAX as u64));
    let mut scratch = Buffer::new(server, ADMIN_REPLY_BYTES_MAX);
    for group in batch.groups(batch.len().div_ceil(GROUPS_MAX).max(1)) {
        let mut last_start = 0;
        let receive = async {
            for _ in 0..group.count {
                if replies.count > 0 {
                    replies.json.push(b",")?;
                }
                last_start = replies.json.as_ref().len();
                reply_json::translate(&mut from, &mut scratch, &mut replies.json).await?;
                (replies.count, replies.end) = (replies.count + 1, replies.json.as_ref().len());
            }
            Ok(())
        };
        // A long group may not fit into the socket before replies are read.
        let done = tokio::try_join!(to.write_all(group.wire), receive);
        if done.is_err() && from.get_ref().limit() == 0 {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        done?;
        if group.expected.is_some_and(|reply| !reply.matches(&replies.json.as_ref()[last_start..]))
        {
            replies.total = replies.count;
            break;
        }
    }
    Ok(())
}
