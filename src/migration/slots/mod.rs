//! Atomic slot migration, using the protocol of Valkey 9. Either end may be a Valkey node.
//!
//! The source connects to the target and sends a snapshot of the slots as commands, followed by the
//! later changes from its log. When the target has caught up, the source pauses writes until
//! ownership has changed. Clients therefore never see a partial slot, and no write is lost.
//!
//! The target applies the commands like a replication stream, and redirects clients to the source
//! until the end. It propagates the start and the end of the import, so that a promoted replica
//! knows whether its keys of those slots are complete.

mod export;
mod feeds;
mod filter;
mod handover;
mod import;
mod replicas;
mod request;

use std::sync::Arc;

use tsubame_acl::Account;
use tsubame_transport::socket::Socket;

pub use self::request::request_export;
use crate::migration::Migration;
use crate::server::Server;
use crate::server::slot_migrations::{MigrationState, SlotMigration};
use crate::session::ClientInfo;

const NO_THREAD: &str = "The migration thread is not running";

/// Starts to export slots.
pub fn start_slot_export(server: &Arc<Server>, job: SlotMigration) {
    let job = Arc::new(job);
    server.register_slot_migration(job.clone());
    if !Migration::of(server).spawn(export::run(server.clone(), job.clone())) {
        job.finish(MigrationState::Failed, NO_THREAD.to_owned());
    }
}

/// Starts to import slots from the source that is connected on `socket`.
pub fn start_slot_import(
    server: &Arc<Server>,
    job: Arc<SlotMigration>,
    socket: Socket,
    info: Arc<ClientInfo>,
    user: Option<Arc<Account>>,
) {
    // Another import may have been registered since the ESTABLISH command was checked.
    if !server.slot_migrations.try_add_import(job.clone(), server.slot_migration_log_len_max()) {
        server.clients.remove(&info);
        Migration::of(server).spawn(import::reject_duplicate(socket));
        return;
    }
    server.hide_importing_slots();
    if !Migration::of(server).spawn(import::run(server.clone(), job.clone(), socket, info, user)) {
        job.finish(MigrationState::Failed, NO_THREAD.to_owned());
        server.hide_importing_slots();
    }
}

/// Encodes `CLUSTER SYNCSLOTS <subcommand>`, the control message that both ends send. Spaces
/// separate the subcommand from its arguments.
fn syncslots_command(subcommand: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let args: Vec<&str> =
        ["CLUSTER", "SYNCSLOTS"].into_iter().chain(subcommand.split(' ')).collect();
    tsubame_storage::oplog::write_command(&mut out, args.iter().map(|arg| arg.as_bytes()));
    out
}

/// Logs and returns the error for input that the other node of a migration must not have sent.
fn protocol_error(cause: impl std::fmt::Display) -> std::io::Error {
    tsubame_transport::log_protocol_error("the other node of a slot migration", &cause);
    std::io::Error::other(cause.to_string())
}
