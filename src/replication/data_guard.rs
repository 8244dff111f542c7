//! Keeps a standalone replica from replacing the only copy of some data, after a restart. In a
//! cluster or a group, the nodes decide this together.
//!
//! A `REPLICAOF` command starts a new link, which is never refused its first synchronization.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tsubame_base::sys::replace_file;
use tsubame_transport::peer::{PeerConnection, PeerError, Reply};

use crate::persistence::Persistence;
use crate::server::Server;
use crate::server::replication::ReplId;

/// The last word of the reply to `REPLCONF origin` from a server that has started without data.
const EMPTY: &str = "empty";

/// What this process knows about its own start.
#[derive(Debug, Default)]
pub struct DataGuard {
    /// The generation of the link that the `replicaof` directive has started.
    directive_link: OnceLock<u64>,
    /// A primary has sent data to this process.
    has_synchronized: AtomicBool,
}

/// Why a full synchronization is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum DataLoss {
    #[error("the primary has restarted without its data")]
    PrimaryRestartedEmpty,
    #[error(
        "this server was promoted before its restart, but its 'replicaof' directive still names \
         the old primary"
    )]
    StaleDirective,
}

/// The process of a Tsubame primary, and where its data comes from.
#[derive(Debug, Clone, Default)]
pub(super) struct Origin {
    run_id: String,
    has_started_empty: bool,
}

impl DataGuard {
    fn of(server: &Server) -> &Self {
        server.service()
    }

    /// Returns the reply to `REPLCONF origin`.
    pub fn describe_origin(server: &Server) -> String {
        // In a chain, a replica gets its data back before it passes any on.
        let is_empty = !server.replication.is_replica()
            && Persistence::of(server).has_started_empty.load(Ordering::Relaxed)
            && !Self::of(server).has_synchronized.load(Ordering::Relaxed);
        format!("{} {}", server.status.run_id, if is_empty { EMPTY } else { "loaded" })
    }
}

/// Must be called once, when the configuration has given the server its role.
pub(super) fn record_start(server: &Server) {
    if server.cluster().is_none() && server.replication.is_replica() {
        DataGuard::of(server).directive_link.get_or_init(|| server.replication.primary_address().0);
    }
}

/// Must be called before a promotion. If a restart may undo it, records the history that ends here.
pub(super) fn record_promotion(server: &Server) {
    let was_in_sync = server.replication.data_age_ms().is_some();
    if DataGuard::of(server).directive_link.get().is_some() && was_in_sync && is_persistent(server)
    {
        let (path, id) = (promotion_path(server), server.replication.history().id);
        if let Err(error) = replace_file(&path, id.as_str().as_bytes()) {
            tracing::warn!("Could not record the promotion in {}: {error}", path.display());
        }
    }
}

/// Must be called when the server has the data of its primary.
pub(super) fn record_sync(server: &Server) {
    DataGuard::of(server).has_synchronized.store(true, Ordering::Relaxed);
    let path = promotion_path(server);
    if server.cluster().is_none()
        && let Err(error) = std::fs::remove_file(&path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!("Could not remove {}: {error}", path.display());
    }
}

/// Asks a Tsubame primary for its origin. An older version has the default one.
pub(super) async fn ask_origin(connection: &mut PeerConnection) -> Result<Origin, PeerError> {
    let Reply::Status(text) = connection.request(&["REPLCONF", "origin", "?"]).await? else {
        return Ok(Origin::default());
    };
    let (run_id, data) = text.split_once(' ').unwrap_or_default();
    Ok(Origin { run_id: run_id.to_owned(), has_started_empty: data == EMPTY })
}

/// Checks the `current` origin of the primary against the one from which this link has its data. A
/// replica without persistence is a cache, and follows its primary in any case.
pub(super) fn check_origin(
    server: &Server,
    last: &Origin,
    current: &Origin,
) -> Result<(), DataLoss> {
    let has_lost_data = current.has_started_empty && current.run_id != last.run_id;
    match has_lost_data && is_persistent(server) && server.engine.store.has_keys() {
        true => Err(DataLoss::PrimaryRestartedEmpty),
        false => Ok(()),
    }
}

/// Checks a full synchronization from the history `id`, for the link of `generation`. A primary
/// with another history than at the promotion may have taken over since, as it does with Sentinel.
pub(super) fn check_history(server: &Server, generation: u64, id: ReplId) -> Result<(), DataLoss> {
    let is_stale = DataGuard::of(server).directive_link.get() == Some(&generation)
        && server.engine.store.has_keys()
        && std::fs::read(promotion_path(server)).is_ok_and(|it| ReplId::parse(&it) == Some(id));
    if is_stale { Err(DataLoss::StaleDirective) } else { Ok(()) }
}

fn is_persistent(server: &Server) -> bool {
    server.config.appendonly.get() || !server.config.save.get().is_empty()
}

fn promotion_path(server: &Server) -> PathBuf {
    let mut path = server.config.dir.get().join(server.config.dbfilename.path()).into_os_string();
    path.push(".promoted");
    path.into()
}
