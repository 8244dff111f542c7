//! The dashboard: its files, which are a part of the program, and `/api/past`, what the server remembers for it.
//!
//! The page asks for everything else by commands. It is plain HTML, CSS and JavaScript, served as it lies in `page/`; what is
//! not ours is in `page/vendor/`, as its makers publish it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval};
use xxhash_rust::xxh3::xxh3_64;

use super::Admin;
use super::buffer::{Buffer, Full};
use super::events::{Event, Events};
use super::history::{FIELDS, History, Sample};
use super::login::Login;
use super::service::Peer;
use crate::config::{TSUBAME_VERSION, VALKEY_VERSION};
use crate::persistence::Obstacle;
use crate::server::Server;
use crate::session::ADMIN_REPLY_BYTES_MAX;
use crate::sys::unix_ms;

/// How often it is looked what has happened, as often as the cluster does anything.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The browser runs, shows and asks nothing that does not come from here, and shows this in nobody's frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

struct File {
    path: &'static str,
    kind: &'static str,
    bytes: &'static [u8],
}

macro_rules! files {
    ($($path:literal $kind:literal $file:literal,)*) => {
        &[$(File { path: $path, kind: $kind, bytes: include_bytes!(concat!("page/", $file)) },)*]
    };
}

static FILES: &[File] = files! {
    "/" "text/html; charset=utf-8" "index.html",
    "/icon.svg" "image/svg+xml" "icon.svg",
    "/style.css" "text/css" "style.css",
    "/app.js" "text/javascript" "app.js",
    "/charts.js" "text/javascript" "charts.js",
    "/clients.js" "text/javascript" "clients.js",
    "/cluster.js" "text/javascript" "cluster.js",
    "/dom.js" "text/javascript" "dom.js",
    "/keys.js" "text/javascript" "keys.js",
    "/overview.js" "text/javascript" "overview.js",
    "/server.js" "text/javascript" "server.js",
    "/slow.js" "text/javascript" "slow.js",
    "/values.js" "text/javascript" "values.js",
    "/vendor/preact.js" "text/javascript" "vendor/preact.js",
    "/vendor/uPlot.css" "text/css" "vendor/uPlot.css",
    "/vendor/uPlot.js" "text/javascript" "vendor/uPlot.js",
};

/// Adds a route for each file. They hold no secret, but a browser asks for a password where the page itself wants one.
pub(super) fn files(routes: Router<Arc<Admin>>) -> Router<Arc<Admin>> {
    FILES.iter().fold(routes, |routes, file| {
        let tag = format!("\"{:016x}\"", xxh3_64(file.bytes));
        let answer = move |_: Login, headers: HeaderMap| {
            let is_known = headers.get(header::IF_NONE_MATCH).is_some_and(|known| *known == *tag);
            let headers = [
                (header::CONTENT_TYPE, file.kind.to_owned()),
                (header::ETAG, tag.clone()),
                (header::CACHE_CONTROL, "no-cache".into()),
                (header::CONTENT_SECURITY_POLICY, POLICY.into()),
                (header::REFERRER_POLICY, "no-referrer".into()),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff".into()),
            ];
            let answer: Response = match is_known {
                true => (StatusCode::NOT_MODIFIED, headers).into_response(),
                false => (headers, file.bytes).into_response(),
            };
            std::future::ready(answer)
        };
        routes.route(file.path, get(answer))
    })
}

/// What is remembered.
#[derive(Debug)]
pub(super) struct Past {
    history: History,
    events: Events,
}

impl Past {
    pub(super) fn new(server: &Server) -> Self {
        Self { history: History::new(server), events: Events::default() }
    }
}

/// Goes on as long as the thread does.
pub(super) async fn remember(admin: Arc<Admin>) {
    let mut clock = interval(LOOK_EVERY);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        clock.tick().await;
        let mut past = admin.past.lock();
        past.events.follow(&admin.server);
        past.history.follow(&admin.server);
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Answer<'a> {
    now: u64,
    /// Another one: the server has started anew, and so have its counters.
    run: &'a str,
    started: u64,
    version: &'static str,
    valkey: &'static str,
    /// Where this node takes commands.
    port: u16,
    is_cluster: bool,
    is_replica: bool,
    is_loading: bool,
    maxmemory: u64,
    /// Keys know how often they are used, not since when they are not.
    is_lfu: bool,
    fields: &'static [&'static str],
    /// By their ids.
    commands: BTreeMap<usize, &'a str>,
    samples: Vec<&'a Sample>,
    events: Vec<&'a Event>,
}

/// `/api/past/STEP/SINCE`: samples in steps of so many seconds, and events, after a moment (Unix milliseconds).
pub(super) async fn past(
    State(admin): State<Arc<Admin>>,
    login: Login,
    axum::Extension(peer): axum::Extension<Arc<Peer>>,
    Path((step, since)): Path<(u64, u64)>,
) -> Response {
    let server = &admin.server;
    if !login.may(server, &["INFO"]) {
        return (StatusCode::FORBIDDEN, "this user may not call INFO\n").into_response();
    }
    let past = admin.past.lock();
    let samples: Vec<&Sample> = past.history.samples(step, since).collect();
    let commands = server.commands.all();
    let named = samples.iter().flat_map(|sample| sample.commands());
    let answer = Answer {
        now: unix_ms(),
        run: &server.run_id,
        started: server.started_ms,
        version: TSUBAME_VERSION,
        valkey: VALKEY_VERSION,
        port: match server.config.port.get() {
            0 => server.config.tls_port.get() as u16,
            port => port as u16,
        },
        is_cluster: server.is_cluster,
        is_replica: server.replication.is_replica(),
        is_loading: server.persistence.refuses(Obstacle::Loading),
        maxmemory: server.config.maxmemory.get(),
        is_lfu: server.config.maxmemory_policy.get().is_lfu(),
        fields: &FIELDS,
        commands: named.map(|id| (id, commands[id].full_name.as_str())).collect(),
        samples,
        events: past.events.since(since).collect(),
    };
    let mut json = Buffer::new(server, ADMIN_REPLY_BYTES_MAX);
    match serde_json::to_writer(&mut json, &answer) {
        Ok(()) => json.into_response("application/json", &peer),
        Err(_) => <(StatusCode, String)>::from(Full).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path as FilePath;

    use sha2::{Digest, Sha256};

    use super::*;

    /// What `page/vendor/README.md` says of a file is so.
    #[test]
    fn files_of_others_are_as_they_were_published() {
        let list = include_str!("page/vendor/README.md");
        let others = FILES.iter().filter_map(|file| file.path.strip_prefix("/vendor/"));
        let others: Vec<&str> = others.collect();
        assert!(!others.is_empty());
        for name in others {
            let path = format!("/vendor/{name}");
            let file = FILES.iter().find(|file| file.path == path).expect("it is listed");
            let sum = Sha256::digest(file.bytes);
            let sum: String = sum.iter().map(|byte| format!("{byte:02x}")).collect();
            let line = list.lines().find(|line| line.starts_with(&format!("| {name} |")));
            assert!(line.is_some_and(|line| line.contains(&sum)), "{name}: {sum}");
        }
    }

    #[test]
    fn every_file_of_the_page_is_served() {
        let folder = FilePath::new(env!("CARGO_MANIFEST_DIR")).join("src/admin/page");
        for entry in std::fs::read_dir(folder).expect("it is there") {
            let name = entry.expect("it can be read").file_name().into_string().expect("a name");
            let path = if name == "index.html" { "/".into() } else { format!("/{name}") };
            assert!(name == "vendor" || FILES.iter().any(|file| file.path == path), "{name}");
        }
    }
}
