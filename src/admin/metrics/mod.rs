//! `/metrics`, in the Prometheus and OpenMetrics formats.
//!
//! Names, types and labels match redis_exporter, so existing dashboards and alerts work unchanged.
//! Additional metrics start with `tsubame_`. As in redis_exporter, values are derived from the text
//! of `INFO`, so the two always agree. Only the key counts need the shards. A worker computes them
//! on request, and the previous counts are reported if it is busy.

mod exposition;
mod names;
mod render;
mod tiered;
mod zones;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use exposition::Format;
use tokio::sync::watch;
use tokio::time::timeout;
use tsubame_base::shard::ShardSet;

use super::auth::Login;
use super::buffer::Buffer;
use super::service::Peer;
use super::{AdminServer, loopback};
use crate::commands::server::KeyspaceCounts;
use crate::dispatch::Task;
use crate::server::Server;
use crate::session::Message;

/// How long a scrape waits for a worker to count the keys. The whole response should take less than
/// 10 ms.
const KEY_COUNT_TIMEOUT: Duration = Duration::from_millis(2);

pub(super) async fn metrics(
    State(admin): State<Arc<AdminServer>>,
    login: Login,
    Extension(peer): Extension<Arc<Peer>>,
    headers: HeaderMap,
) -> Response {
    if !login.can_run(&admin.server, &["INFO"]) {
        return (StatusCode::FORBIDDEN, "this user may not call INFO\n").into_response();
    }
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let format = match accepted.into_iter().any(|it| it.contains("application/openmetrics-text")) {
        true => Format::OpenMetrics,
        false => Format::Prometheus,
    };
    let counts = admin.key_counts.refresh(&admin.server).await;
    let text = render::render(&admin.server, counts.as_deref(), format);
    // Never refused: monitoring must work while other requests fill the buffers.
    let mut body = Buffer::new(&admin.server, text.len());
    body.push_unlimited(text.len(), std::iter::once(text.as_bytes()));
    body.into_response(format.content_type(), &peer)
}

/// The most recent key counts.
#[derive(Default)]
pub(super) struct KeyCountCache {
    counts: watch::Sender<Option<Arc<KeyspaceCounts>>>,
    /// A count has been requested and has not finished.
    is_pending: Arc<AtomicBool>,
}

impl KeyCountCache {
    /// Requests a new count and waits briefly for it. Returns the latest counts, or `None` if no
    /// count has finished yet.
    async fn refresh(&self, server: &Server) -> Option<Arc<KeyspaceCounts>> {
        let mut counts = self.counts.subscribe();
        if !self.is_pending.swap(true, Ordering::Relaxed) {
            let task = count_keys_task(self.counts.clone(), self.is_pending.clone());
            server.post(loopback::least_loaded_worker(server), Message::from(task));
        }
        let _ = timeout(KEY_COUNT_TIMEOUT, counts.changed()).await;
        counts.borrow().clone()
    }
}

/// Returns a task that counts the keys one shard at a time, so that a scrape does not block
/// clients.
fn count_keys_task(
    sender: watch::Sender<Option<Arc<KeyspaceCounts>>>,
    is_pending: Arc<AtomicBool>,
) -> Task {
    let (mut counts, mut next) = (KeyspaceCounts::default(), 0);
    Task::new(move |executor| {
        while next < executor.server.engine.store.shards.count() {
            let mut set = ShardSet::EMPTY;
            set.insert(next);
            executor.with_shards(&set, |executor| counts.add(&executor.keyspace(0), next))?;
            next += 1;
        }
        is_pending.store(false, Ordering::Relaxed);
        sender.send_replace(Some(Arc::new(std::mem::take(&mut counts))));
        Ok(())
    })
}
