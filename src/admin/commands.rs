//! `POST /api/commands`: commands of the user who is logged in, for the dashboard.
//!
//! The body is a list of commands, each a list of words; the answer is the list of replies ([`answer`]). All of them run on one
//! connection, which ends with the request. Browsers send JSON to other sites only if those permit it, and this one does not,
//! so no page of somebody else's can use the login of whoever looks at it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::login::Login;
use super::service::Peer;
use super::{Admin, answer, link};
use crate::oplog::write_command;

/// Who waits longer, for a key that nobody writes, say, is sent home. So is who takes longer to send his commands.
const TIME_MAX: Duration = Duration::from_secs(10);

/// A browser has no use for more.
const REPLIES_BYTES_MAX: u64 = 32 << 20;

/// Stands for the reply that goes beyond that, and for all after it. The page knows the first word, and asks for less.
const TOO_LONG: &str = "TOOLONG The dashboard reads 32 MiB at a time, and this is more";

/// A part of a command.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Word {
    Text(String),
    Number(i64),
    Bytes { base64: String },
}

impl Word {
    fn bytes(&self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text.as_bytes().to_vec()),
            Self::Number(number) => Some(number.to_string().into_bytes()),
            Self::Bytes { base64 } => BASE64_STANDARD.decode(base64).ok(),
        }
    }
}

pub(super) async fn run(
    State(admin): State<Arc<Admin>>,
    login: Login,
    Extension(peer): Extension<Arc<Peer>>,
    request: Request,
) -> Response {
    // It ends its task when the caller is gone.
    let mut task = JoinSet::new();
    let thread = admin.commands.clone();
    let work = async move { replies(&admin, &login, &peer, request).await.into_response() };
    task.spawn_on(work, &thread);
    let answer = task.join_next().await.and_then(Result::ok);
    answer.unwrap_or_else(|| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn replies(
    admin: &Admin,
    login: &Login,
    peer: &Peer,
    request: Request,
) -> Result<Json<Vec<Value>>, (StatusCode, String)> {
    let body = timeout(TIME_MAX, Json::<Vec<Vec<Word>>>::from_request(request, &())).await;
    let body = body.map_err(|_| (StatusCode::REQUEST_TIMEOUT, "the body is late".to_owned()))?;
    let Json(commands) = body.map_err(|error| (error.status(), error.body_text()))?;
    let mut wire = Vec::new();
    for command in &commands {
        let words: Option<Vec<Vec<u8>>> = command.iter().map(Word::bytes).collect();
        let words = words.filter(|words| !words.is_empty());
        let words = words.ok_or((StatusCode::BAD_REQUEST, "not a command".to_owned()))?;
        write_command(&mut wire, words.iter().map(Vec::as_slice));
    }
    let _hold = admin.room.hold(&peer.place).await;
    let replies = timeout(TIME_MAX, call(admin, login, &wire, commands.len())).await;
    match replies {
        Ok(Ok(replies)) => Ok(Json(replies)),
        Ok(Err(error)) => Err((StatusCode::BAD_GATEWAY, error.to_string())),
        Err(_) => Err((StatusCode::GATEWAY_TIMEOUT, "no reply within 10 seconds".to_owned())),
    }
}

/// Sends commands as the user and reads as many replies.
async fn call(admin: &Admin, login: &Login, wire: &[u8], count: usize) -> io::Result<Vec<Value>> {
    let hello = ["HELLO", "3", "SETNAME", "dashboard"].map(str::as_bytes);
    let mut greeting = Vec::new();
    write_command(&mut greeting, hello.into_iter());
    let (from, mut to) = link::open(&admin.server, login.0.clone())?.into_split();
    let mut from = BufReader::new(from.take(REPLIES_BYTES_MAX));
    let send = async {
        to.write_all(&greeting).await?;
        to.write_all(wire).await
    };
    let receive = async {
        if let Some(error) = answer::read(&mut from).await?.get("error") {
            return Err(io::Error::other(error.to_string()));
        }
        let mut replies = Vec::with_capacity(count);
        while replies.len() < count {
            match answer::read(&mut from).await {
                Err(_) if from.get_ref().limit() == 0 => {
                    replies.resize(count, json!({ "error": TOO_LONG }));
                }
                reply => replies.push(reply?),
            }
        }
        Ok(replies)
    };
    // A long request may not fit into the socket before replies are read.
    let ((), replies) = tokio::try_join!(send, receive)?;
    Ok(replies)
}
