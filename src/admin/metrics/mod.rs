//! `/metrics`, for Prometheus and everything that reads its format.
//!
//! Names, types and labels are those of redis_exporter, so that dashboards and alerts made for it work unchanged; what it does not
//! know is called `tsubame_…`. As it does, we make them from the text of INFO, so the two cannot disagree. Only the keys are in
//! shards: a core that has a moment counts them, and while none has, the last counts are told.

mod exposition;
mod names;
mod page;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::sync::watch;
use tokio::time::timeout;

use super::buffer::Buffer;
use super::login::Login;
use super::service::Peer;
use super::{Admin, link};
use crate::commands::server::Counts;
use crate::dispatch::Work;
use crate::server::Server;
use crate::session::Message;
use crate::shard::ShardSet;
use exposition::Format;

/// How long a scrape waits for the cores. The whole answer is to be there within 10 ms.
const PATIENCE: Duration = Duration::from_millis(2);

pub(super) async fn metrics(
    State(admin): State<Arc<Admin>>,
    login: Login,
    Extension(peer): Extension<Arc<Peer>>,
    headers: HeaderMap,
) -> Response {
    if !login.may(&admin.server, &["INFO"]) {
        return (StatusCode::FORBIDDEN, "this user may not call INFO\n").into_response();
    }
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let format = match accepted.into_iter().any(|it| it.contains("application/openmetrics-text")) {
        true => Format::OpenMetrics,
        false => Format::Prometheus,
    };
    let counts = admin.keys.count(&admin.server).await;
    let text = page::write(&admin.server, counts.as_deref(), format);
    // Never refused: monitoring must work while other requests fill the buffers.
    let mut body = Buffer::new(&admin.server, text.len());
    body.push_unlimited(text.len(), std::iter::once(text.as_bytes()));
    body.into_response(format.content_type(), &peer)
}

/// What is known of the keys.
#[derive(Default)]
pub(super) struct Keys {
    counts: watch::Sender<Option<Arc<Counts>>>,
    /// A core is at it, or will be.
    is_asked: Arc<AtomicBool>,
}

impl Keys {
    /// Has the keys counted. If the cores are busy the answer is what was counted last; `None`: nothing yet.
    async fn count(&self, server: &Server) -> Option<Arc<Counts>> {
        let mut counts = self.counts.subscribe();
        if !self.is_asked.swap(true, Ordering::Relaxed) {
            let work = count(self.counts.clone(), self.is_asked.clone());
            server.post(link::idlest_core(server), Message::Work(work));
        }
        let _ = timeout(PATIENCE, counts.changed()).await;
        counts.borrow().clone()
    }
}

/// Counts shard after shard: with all of them held at once, others would have to wait for a scrape.
fn count(tell: watch::Sender<Option<Arc<Counts>>>, is_asked: Arc<AtomicBool>) -> Work {
    let (mut counts, mut next) = (Counts::default(), 0);
    Work::new(move |core| {
        while next < core.server.store.shards.count() {
            let mut set = ShardSet::EMPTY;
            set.insert(next);
            core.with_shards(&set, |core| counts.add(&core.keyspace(0), next))?;
            next += 1;
        }
        is_asked.store(false, Ordering::Relaxed);
        tell.send_replace(Some(Arc::new(std::mem::take(&mut counts))));
        Ok(())
    })
}
