//! Slot migrations that the target starts, with `CLUSTER MIGRATION IMPORT` of Redis 8.4.
//!
//! The target asks the source to run an ordinary export under the name that the target has chosen.
//! Until that export connects, only the *request* represents it on the target.

use std::sync::Arc;
use std::time::Duration;

use tsubame_base::protocol::OwnedArgs;

use crate::migration::primaries::ask_primary;
use crate::migration::{MigrateTarget, Migration};
use crate::server::Server;
use crate::server::slot_migrations::{MigrationState, SlotMigration};

/// Asks the source to export the slots of `request`. A failure ends the request, and the target
/// then refuses an export that connects late.
pub fn request_export(server: &Arc<Server>, request: Arc<SlotMigration>) {
    if !Migration::of(server).spawn(run(server.clone(), request.clone())) {
        request.finish(MigrationState::Failed, super::NO_THREAD.to_owned());
    }
}

async fn run(server: Arc<Server>, request: Arc<SlotMigration>) {
    if let Err(cause) = ask_source(&server, &request).await {
        request.end_request(MigrationState::Failed, &cause);
        return;
    }
    // The import ends the request when it begins, and the timeout then has no effect.
    let time_limit = Duration::from_millis(server.config.node_timeout_ms());
    tokio::time::sleep(time_limit).await;
    request.end_request(MigrationState::Failed, "The source node has not connected");
}

/// Sends `CLUSTER SYNCSLOTS EXPORT`. The error is a description for the operator.
async fn ask_source(server: &Server, request: &SlotMigration) -> Result<(), String> {
    let (map, is_tls) = (server.cluster().map(|it| it.map()), server.config.tls_replication.get());
    let address = map.and_then(|map| map.address_of(&request.source, is_tls));
    let (host, port) = address.ok_or("The source node is unknown")?;
    let ends = request.ranges.iter().flat_map(|(first, last)| [first, last]);
    let ends: Vec<String> = ends.map(u16::to_string).collect();
    let words = ["CLUSTER", "SYNCSLOTS", "EXPORT", request.name.as_str(), "SLOTSRANGE"];
    let words = words.into_iter().chain(ends.iter().map(String::as_str));
    let command =
        OwnedArgs::from_slices(words.chain(["NODE", request.target.as_str()]).map(str::as_bytes));
    let reply = ask_primary(server, &MigrateTarget { host, port }, &command).await;
    reply.map(drop).map_err(|error| error.to_string())
}
