//! Slot migrations that the target starts, with `CLUSTER MIGRATION IMPORT` of Redis 8.4.
//!
//! The target asks the source to run an ordinary export under the name that the target has chosen.
//! Until that export connects, only the *request* represents it on the target.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tsubame_base::protocol::OwnedArgs;

use crate::migration::primaries::ask_primary;
use crate::migration::{MigrateTarget, Migration};
use crate::server::Server;
use crate::server::slot_migrations::{MigrationState, SlotMigration};

/// How often the target checks whether the export has connected.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Asks the source to export the slots of `request`. A failure ends the request.
pub fn request_export(server: &Arc<Server>, request: Arc<SlotMigration>) {
    let server = server.clone();
    Migration::of(&server.clone()).spawn(async move {
        let slots = request.ranges.iter().flat_map(|(first, last)| [first, last]);
        let mut words =
            vec!["EXPORT".to_owned(), request.name.to_string(), "SLOTSRANGE".to_owned()];
        words.extend(slots.map(u16::to_string).chain(["NODE".into(), request.target.to_string()]));
        let result = ask_source(&server, &request, &words).await;
        let time_limit = Duration::from_millis(server.config.cluster_node_timeout.get() as u64);
        let (started, migrations) = (Instant::now(), &server.slot_migrations);
        while result.is_ok() && started.elapsed() < time_limit {
            if request.progress().state == MigrationState::Cancelled {
                break;
            }
            if migrations.has_import(&request.name) {
                return request.set_state(MigrationState::Success);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if request.progress().state != MigrationState::Cancelled {
            let cause = result.err().unwrap_or("The source node has not connected".to_owned());
            request.finish(MigrationState::Failed, cause);
        }
        // The source may have started even if its reply was lost.
        cancel_export(&server, request);
    });
}

/// Asks the source to cancel the export that feeds an import. That fails silently if the source is
/// unreachable or has already granted the slots.
pub fn cancel_export(server: &Arc<Server>, import: Arc<SlotMigration>) {
    let server = server.clone();
    Migration::of(&server.clone()).spawn(async move {
        _ = ask_source(&server, &import, &["CANCEL".to_owned(), import.name.to_string()]).await;
    });
}

/// Sends a subcommand of `CLUSTER SYNCSLOTS`. The error is a description for the operator.
async fn ask_source(
    server: &Server,
    import: &SlotMigration,
    words: &[String],
) -> Result<(), String> {
    let is_tls = server.config.tls_replication.get();
    let address =
        server.cluster.as_ref().and_then(|it| it.map().address_of(&import.source, is_tls));
    let (host, port) = address.ok_or("The source node is unknown")?;
    let words = ["CLUSTER", "SYNCSLOTS"].into_iter().chain(words.iter().map(String::as_str));
    let command = OwnedArgs::from_slices(words.map(str::as_bytes));
    let reply = ask_primary(server, &MigrateTarget { host, port }, &command).await;
    reply.map(drop).map_err(|error| error.to_string())
}
