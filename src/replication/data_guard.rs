//! Keeps a standalone replica from replacing the only copy of some data, after a restart. In a
//! cluster or a group, the nodes decide this together.
//!
//! The first synchronization after a `REPLICAOF` command is never refused.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tsubame_base::sys::replace_file;
use tsubame_transport::peer::{PeerConnection, PeerError, Reply};

use super::primary_link::LinkError;
use crate::persistence::Persistence;
use crate::server::replication::ReplId;
use crate::server::{RejectReason, Server};

/// The last word of the reply to `REPLCONF origin` from a server that has started without data.
const EMPTY: &str = "empty";

/// What this process knows about its own start.
#[derive(Debug, Default)]
pub struct DataGuard {
    /// The generation of the link that the `replicaof` directive has started, and its address.
    directive: OnceLock<(u64, String)>,
    /// The generation of a link that waits for an operator, and the reason.
    refusal: Mutex<Option<(u64, DataLoss)>>,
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

    /// Returns the reason for which the current link refuses to synchronize, as INFO names it.
    pub fn refusal(server: &Server) -> Option<&'static str> {
        let (generation, loss) = (*Self::of(server).refusal.lock())?;
        server.replication.is_current(generation).then_some(match loss {
            DataLoss::PrimaryRestartedEmpty => "primary-restarted-empty",
            DataLoss::StaleDirective => "stale-replicaof",
        })
    }

    /// Lets the current link replace the data. Returns `false` if it has not refused that.
    pub fn accept_loss(server: &Server) -> bool {
        Self::refusal(server).is_some() && Self::of(server).refusal.lock().take().is_some()
    }

    /// Returns the reply to `REPLCONF origin`.
    pub fn describe_origin(server: &Server) -> String {
        // A second restart finds the empty files of the first.
        let has_no_data = Persistence::of(server).has_started_empty.load(Ordering::Relaxed)
            || !server.status.is_rejecting(RejectReason::Loading)
                && !server.engine.store.has_keys();
        // In a chain, a replica gets its data back before it passes any on.
        let is_empty = !server.replication.is_replica()
            && has_no_data
            && !Self::of(server).has_synchronized.load(Ordering::Relaxed);
        format!("{} {}", server.status.run_id, if is_empty { EMPTY } else { "loaded" })
    }
}

/// Must be called once, when the configuration has given the server its role.
pub(super) fn record_start(server: &Server) {
    if let Some(primary) = server.replication.primary().filter(|_| server.cluster().is_none()) {
        let generation = server.replication.primary_address().0;
        let address = format!("{}:{}", primary.host, primary.port);
        DataGuard::of(server).directive.get_or_init(|| (generation, address));
    }
}

/// Must be called before a promotion. If a restart may undo it, records the address of the directive
/// and the history that ends here.
pub(super) fn record_promotion(server: &Server) {
    let Some((_, address)) = DataGuard::of(server).directive.get() else { return };
    let was_in_sync = server.replication.data_age_ms().is_some();
    if was_in_sync && is_persistent(server) {
        let (path, id) = (promotion_path(server), server.replication.history().id);
        if let Err(error) = replace_file(&path, format!("{address} {id}").as_bytes()) {
            tracing::warn!("Could not record the promotion in {}: {error}", path.display());
        }
    }
}

pub(super) fn record_refusal(server: &Server, generation: u64, loss: DataLoss) {
    *DataGuard::of(server).refusal.lock() = Some((generation, loss));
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

/// Fails if the link of `generation` comes from a directive that a promotion has outdated. That is
/// not so if the other server shows that it has taken over again, as it does with Sentinel.
pub(super) async fn check_directive(
    server: &Server,
    generation: u64,
    connection: &mut PeerConnection,
) -> Result<(), LinkError> {
    let Some(left) = history_left_at_promotion(server, generation) else { return Ok(()) };
    let info = match connection.request(&["INFO", "replication"]).await? {
        Reply::Bulk(text) => String::from_utf8_lossy(&text).into_owned(),
        answer if answer.is_error("NOPERM") || answer.is_error("ERR") => String::new(),
        answer => return Err(LinkError::Rejected { command: "INFO", answer }),
    };
    // An idle primary replaces its ID and has no previous one. A restart keeps the old one as that.
    let is_later = |field: &str| {
        let id = info.lines().find_map(|line| ReplId::parse(line.strip_prefix(field)?.as_bytes()));
        id.is_some_and(|id| id != left && id != ReplId::NONE)
    };
    let has_taken_over = is_later("master_replid:") && is_later("master_replid2:");
    if has_taken_over { Ok(()) } else { Err(DataLoss::StaleDirective.into()) }
}

fn history_left_at_promotion(server: &Server, generation: u64) -> Option<ReplId> {
    let (_, address) = DataGuard::of(server).directive.get().filter(|it| it.0 == generation)?;
    let record = std::fs::read_to_string(promotion_path(server)).ok()?;
    let id = record.strip_prefix(address.as_str())?.strip_prefix(' ')?;
    ReplId::parse(id.as_bytes()).filter(|_| server.engine.store.has_keys())
}

fn is_persistent(server: &Server) -> bool {
    server.config.appendonly.get() || !server.config.save.get().is_empty()
}

fn promotion_path(server: &Server) -> PathBuf {
    let mut path = server.config.dir.get().join(server.config.dbfilename.path()).into_os_string();
    path.push(".promoted");
    path.into()
}
