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
use crate::persistence::{Persistence, origin_path, remove_origin};
use crate::server::Server;
use crate::server::replication::ReplId;

/// The second word of the reply to `REPLCONF origin` from a server that has started without data.
const EMPTY: &str = "empty";

/// The arguments of `REPLCONF origin` that also ask for the ID of the data set. An earlier version
/// sends another one, and accepts only two words.
const PERSISTENT: &str = "persistent";
const CACHE: &str = "cache";

/// What this process knows about its own start.
#[derive(Debug, Default)]
pub struct DataGuard {
    /// The generation of the link that the `replicaof` directive has started, and its address.
    directive: OnceLock<(u64, String)>,
    /// The generation of a link that waits for an operator, and the reason.
    refusal: Mutex<Option<(u64, DataLoss)>>,
    /// A primary has sent data to this process.
    has_synchronized: AtomicBool,
    /// Identifies the data set across restarts, until a start finds no files. A replica takes that
    /// of its primary. `None` until it has been read from the origin file, created or received.
    data_id: Mutex<Option<ReplId>>,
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
    data_id: Option<ReplId>,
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
    pub fn describe_origin(server: &Server, asker: &[u8]) -> String {
        // In a chain, a replica gets its data back before it passes any on.
        let is_empty = !server.replication.is_replica()
            && Persistence::of(server).has_started_empty.load(Ordering::Relaxed)
            && !Self::of(server).has_synchronized.load(Ordering::Relaxed);
        let text = format!("{} {}", server.status.run_id, if is_empty { EMPTY } else { "loaded" });
        let id = match str::from_utf8(asker) {
            Ok(PERSISTENT) => Self::data_id(server, true),
            Ok(CACHE) => Self::data_id(server, is_persistent(server)),
            _ => None,
        };
        id.map_or_else(|| text.clone(), |id| format!("{text} {id}"))
    }

    /// Returns the ID of the data set, which a primary creates if it has none. With `must_last`,
    /// returns `None` unless the next start will find it.
    fn data_id(server: &Server, must_last: bool) -> Option<ReplId> {
        let mut known = Self::of(server).data_id.lock();
        let stored = read_origin(server).map(|(id, _)| id);
        let is_primary = !server.replication.is_replica();
        *known = known.or(stored).or_else(|| is_primary.then(ReplId::random));
        known.filter(|id| !must_last || stored == Some(*id) || write_origin(server, id.as_str()))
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

/// Must be called when the server has the data of the primary at this address.
pub(super) fn record_sync(server: &Server, (host, port): (&str, u16), origin: &Origin) {
    let guard = DataGuard::of(server);
    guard.has_synchronized.store(true, Ordering::Relaxed);
    if server.cluster().is_some() {
        return;
    }
    let path = promotion_path(server);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!("Could not remove {}: {error}", path.display());
    }
    let mut known = guard.data_id.lock();
    *known = origin.data_id;
    let source = format!("{host}:{port} {}", origin.run_id);
    let is_recorded = known.filter(|_| is_persistent(server)).is_some_and(|id| {
        read_origin(server) == Some((id, source.clone()))
            || write_origin(server, &format!("{id} {source}"))
    });
    if !is_recorded {
        remove_origin(server);
    }
}

/// Returns the origin from which this server had its data before its restart, if the link of
/// `generation` comes from a directive that still names that primary.
pub(super) fn stored_origin(server: &Server, generation: u64) -> Option<Origin> {
    let (_, address) = DataGuard::of(server).directive.get().filter(|it| it.0 == generation)?;
    let (id, source) = read_origin(server)?;
    let run_id = source.strip_prefix(address.as_str())?.strip_prefix(' ')?.to_owned();
    Some(Origin { run_id, has_started_empty: false, data_id: Some(id) })
}

/// Asks a Tsubame primary for its origin. An older version has the default one.
pub(super) async fn ask_origin(
    server: &Server,
    connection: &mut PeerConnection,
) -> Result<Origin, PeerError> {
    let asker = if is_persistent(server) { PERSISTENT } else { CACHE };
    let Reply::Status(text) = connection.request(&["REPLCONF", "origin", asker]).await? else {
        return Ok(Origin::default());
    };
    let mut words = text.split(' ');
    Ok(Origin {
        run_id: words.next().unwrap_or_default().to_owned(),
        has_started_empty: words.next() == Some(EMPTY),
        data_id: words.next().and_then(|id| ReplId::parse(id.as_bytes())),
    })
}

/// Checks the `current` origin of the primary against the one from which this link has its data. A
/// replica without persistence is a cache, and follows its primary in any case.
pub(super) fn check_origin(
    server: &Server,
    last: &Origin,
    current: &Origin,
) -> Result<(), DataLoss> {
    let has_other_data = last.data_id.zip(current.data_id).is_some_and(|(old, new)| old != new);
    // The same process has other data only after a `REPLICAOF` command.
    let has_lost_data =
        (current.has_started_empty || has_other_data) && current.run_id != last.run_id;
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

/// The file has the ID of the data set. On a replica, the address and the run ID of the primary
/// follow, which are the second value.
fn read_origin(server: &Server) -> Option<(ReplId, String)> {
    let text = std::fs::read_to_string(origin_path(server)).ok()?;
    let (id, source) = text.split_once(' ').unwrap_or((&text, ""));
    Some((ReplId::parse(id.as_bytes())?, source.to_owned()))
}

/// Returns `false` after a failure, which it logs.
fn write_origin(server: &Server, text: &str) -> bool {
    let path = origin_path(server);
    let result = replace_file(&path, text.as_bytes());
    result
        .inspect_err(|error| tracing::warn!("Could not write {}: {error}", path.display()))
        .is_ok()
}

fn is_persistent(server: &Server) -> bool {
    server.config.appendonly.get() || !server.config.save.get().is_empty()
}

fn promotion_path(server: &Server) -> PathBuf {
    let mut path = server.config.dir.get().join(server.config.dbfilename.path()).into_os_string();
    path.push(".promoted");
    path.into()
}
