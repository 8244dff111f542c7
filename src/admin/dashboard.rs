//! Serves the dashboard's embedded files, and the recorded samples and events at `/api/past`.
//!
//! The dashboard gets everything else through commands. It is plain HTML, CSS and JavaScript,
//! served unchanged from `dashboard/`. Third-party files are in `dashboard/vendor/`, exactly as
//! published.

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
use tsubame_base::sys::unix_ms;
use tsubame_config::{TSUBAME_VERSION, VALKEY_VERSION};
use tsubame_storage::keyspace::value::extension_types;
use xxhash_rust::xxh3::xxh3_64;

use super::AdminServer;
use super::auth::Login;
use super::buffer::{Buffer, BufferFull};
use super::events::{Event, EventLog};
use super::history::{FIELDS, History, Sample};
use super::service::Peer;
use crate::server::{RejectReason, Server};
use crate::session::ADMIN_REPLY_BYTES_MAX;

/// Interval at which the recorder polls for changes. It matches the cluster's cron interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Restricts all resources and requests to this origin, and forbids framing.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

struct File {
    path: &'static str,
    kind: &'static str,
    bytes: &'static [u8],
}

macro_rules! files {
    ($($path:literal $kind:literal $file:literal,)*) => {
        &[$(File { path: $path, kind: $kind, bytes: include_bytes!(concat!("dashboard/", $file)) },)*]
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
    "/consistency.js" "text/javascript" "consistency.js",
    "/console.js" "text/javascript" "console.js",
    "/databases.js" "text/javascript" "databases.js",
    "/feeds.js" "text/javascript" "feeds.js",
    "/dom.js" "text/javascript" "dom.js",
    "/edit.js" "text/javascript" "edit.js",
    "/escapes.js" "text/javascript" "escapes.js",
    "/groups.js" "text/javascript" "groups.js",
    "/hints.js" "text/javascript" "hints.js",
    "/json.js" "text/javascript" "json.js",
    "/keys.js" "text/javascript" "keys.js",
    "/nodes.js" "text/javascript" "nodes.js",
    "/overview.js" "text/javascript" "overview.js",
    "/replication-group.js" "text/javascript" "replication-group.js",
    "/routing.js" "text/javascript" "routing.js",
    "/scan.js" "text/javascript" "scan.js",
    "/series.js" "text/javascript" "series.js",
    "/sketch.js" "text/javascript" "sketch.js",
    "/server.js" "text/javascript" "server.js",
    "/search.js" "text/javascript" "search.js",
    "/slow.js" "text/javascript" "slow.js",
    "/tiered.js" "text/javascript" "tiered.js",
    "/tree.js" "text/javascript" "tree.js",
    "/values.js" "text/javascript" "values.js",
    "/vendor/preact.js" "text/javascript" "vendor/preact.js",
    "/vendor/uPlot.css" "text/css" "vendor/uPlot.css",
    "/vendor/uPlot.js" "text/javascript" "vendor/uPlot.js",
};

/// Adds a route for each file. The files are not secret, but requiring authentication makes the
/// browser prompt for a password when the page loads.
pub(super) fn add_file_routes(routes: Router<Arc<AdminServer>>) -> Router<Arc<AdminServer>> {
    FILES.iter().fold(routes, |routes, file| {
        let etag = format!("\"{:016x}\"", xxh3_64(file.bytes));
        let response = move |_: Login, headers: HeaderMap| {
            let is_cached = headers.get(header::IF_NONE_MATCH).is_some_and(|known| *known == *etag);
            let headers = [
                (header::CONTENT_TYPE, file.kind.to_owned()),
                (header::ETAG, etag.clone()),
                (header::CACHE_CONTROL, "no-cache".into()),
                (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY.into()),
                (header::REFERRER_POLICY, "no-referrer".into()),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff".into()),
            ];
            let response: Response = match is_cached {
                true => (StatusCode::NOT_MODIFIED, headers).into_response(),
                false => (headers, file.bytes).into_response(),
            };
            std::future::ready(response)
        };
        routes.route(file.path, get(response))
    })
}

/// The recorded samples and events.
#[derive(Debug)]
pub(super) struct Recorder {
    history: History,
    events: EventLog,
}

impl Recorder {
    pub(super) fn new(server: &Server) -> Self {
        Self { history: History::new(server), events: EventLog::default() }
    }
}

/// Records samples and events until the thread stops.
pub(super) async fn run_recorder(admin: Arc<AdminServer>) {
    let mut clock = interval(POLL_INTERVAL);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        clock.tick().await;
        let mut recorder = admin.recorder.lock();
        recorder.events.poll(&admin.server);
        recorder.history.poll(&admin.server);
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PastResponse<'a> {
    now: u64,
    /// The run ID. A change means that the server has restarted and its counters were reset.
    run: &'a str,
    started: u64,
    version: &'static str,
    valkey: &'static str,
    /// The client port of this node.
    port: u16,
    is_cluster: bool,
    /// Empty unless this server is a member of a replication group.
    group_name: String,
    is_replica: bool,
    is_loading: bool,
    maxmemory: u64,
    /// Keys track their access frequency instead of their idle time.
    is_lfu: bool,
    /// The names of the value types that are not built in.
    extension_types: Vec<&'static str>,
    fields: &'static [&'static str],
    /// Command names by ID.
    commands: BTreeMap<usize, &'a str>,
    samples: Vec<&'a Sample>,
    events: Vec<&'a Event>,
}

/// `/api/past/STEP/SINCE`: returns the samples at a resolution of `STEP` seconds, and the events,
/// after `SINCE` (Unix milliseconds).
pub(super) async fn past(
    State(admin): State<Arc<AdminServer>>,
    login: Login,
    axum::Extension(peer): axum::Extension<Arc<Peer>>,
    Path((step, since)): Path<(u64, u64)>,
) -> Response {
    let server = &admin.server;
    if !login.can_run(server, &["INFO"]) {
        return (StatusCode::FORBIDDEN, "this user may not call INFO\n").into_response();
    }
    let recorder = admin.recorder.lock();
    let samples: Vec<&Sample> = recorder.history.samples(step, since).collect();
    let commands = server.commands.all();
    let ids = samples.iter().flat_map(|sample| sample.commands());
    let response = PastResponse {
        now: unix_ms(),
        run: &server.status.run_id,
        started: server.status.started_ms,
        version: TSUBAME_VERSION,
        valkey: VALKEY_VERSION,
        port: match server.config.port.get() {
            0 => server.config.tls_port.get() as u16,
            port => port as u16,
        },
        is_cluster: server.is_cluster(),
        group_name: server.config.group_name.string(),
        is_replica: server.replication.is_replica(),
        is_loading: server.status.is_rejecting(RejectReason::Loading),
        maxmemory: server.config.maxmemory.get(),
        is_lfu: server.config.maxmemory_policy.get().is_lfu(),
        extension_types: extension_types().iter().map(|kind| kind.name).collect(),
        fields: &FIELDS,
        commands: ids.map(|id| (id, commands[id].full_name.as_str())).collect(),
        samples,
        events: recorder.events.since(since).collect(),
    };
    let mut json = Buffer::new(server, ADMIN_REPLY_BYTES_MAX);
    match serde_json::to_writer(&mut json, &response) {
        Ok(()) => json.into_response("application/json", &peer),
        Err(_) => <(StatusCode, String)>::from(BufferFull).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path as FilePath;

    use sha2::{Digest, Sha256};

    use super::*;

    /// The checksums are listed in `dashboard/vendor/README.md`.
    #[test]
    fn vendored_files_match_their_checksums() {
        let list = include_str!("dashboard/vendor/README.md");
        let vendored = FILES.iter().filter_map(|file| file.path.strip_prefix("/vendor/"));
        let vendored: Vec<&str> = vendored.collect();
        assert!(!vendored.is_empty());
        for name in vendored {
            let path = format!("/vendor/{name}");
            let file = FILES.iter().find(|file| file.path == path).expect("it is listed");
            let sum = hex::encode(Sha256::digest(file.bytes));
            let line = list.lines().find(|line| line.starts_with(&format!("| {name} |")));
            assert!(line.is_some_and(|line| line.contains(&sum)), "{name}: {sum}");
        }
    }

    #[test]
    fn every_dashboard_file_is_served() {
        let dir = FilePath::new(env!("CARGO_MANIFEST_DIR")).join("src/admin/dashboard");
        for entry in std::fs::read_dir(dir).expect("the directory exists") {
            let name = entry.expect("it can be read").file_name().into_string().expect("a name");
            let path = if name == "index.html" { "/".into() } else { format!("/{name}") };
            assert!(name == "vendor" || FILES.iter().any(|file| file.path == path), "{name}");
        }
    }
}
