//! Keeps `rdb-format` and the data compatible. Older formats lack the TTLs of hash fields or set
//! members, and a failed save would stop all writes.
//!
//! Clients can neither select such a format for the present data, nor add such data to it. Data
//! from files, a primary or a slot migration cannot be refused, so a save uses the default format.

use tsubame_config::{Choice, RdbFormat};
use tsubame_storage::keyspace::{Keyspace, ObjType, may_have_field_ttls};
use tsubame_storage::rdb::Format;

use super::save::{identity_format, resolve_format};
use crate::server::Server;
use crate::server::command::{CommandError, CommandResult, Cx, Stop};

/// A key that a format cannot hold.
struct Obstacle {
    kind: ObjType,
    db: u16,
    key: Vec<u8>,
}

/// Checks that a command may give a TTL to an element of a hash or a set.
pub fn check_element_ttl(cx: &Cx<'_>, kind: ObjType) -> CommandResult {
    let format = resolve_format(cx.server, cx.server.config.rdb_format.get());
    if cx.is_replay() || has_element_ttls(format, kind) {
        return Ok(());
    }
    Err(CommandError::text(format!("{} need a newer rdb-format, such as auto", describe(kind))))
}

/// Returns why `CONFIG SET` must refuse this value of `rdb-format`. Stops the command if it has to
/// run again under the barrier.
pub fn find_problem(cx: &Cx<'_>, value: RdbFormat) -> Result<Option<String>, Stop> {
    let (format, name) = (resolve_format(cx.server, value), value.word());
    if let Some(problem) = cx.server.config.rdb_format_problem(value) {
        Ok(Some(problem.to_owned()))
    } else if format.has_member_ttls() || !may_have_field_ttls() {
        Ok(None)
    } else if cx.ks.holds_all() {
        Ok(find_obstacle(&cx.ks, format).map(|Obstacle { kind, db, key }| {
            let (ttls, key) = (describe(kind), key[..key.len().min(128)].escape_ascii());
            format!("{name} cannot hold {ttls}, such as those of the key '{key}' in database {db}")
        }))
    } else if cx.can_block {
        Err(Stop::NeedsBarrier)
    } else {
        Ok(Some(format!("a transaction cannot check that {name} holds the data")))
    }
}

/// Returns `format` if it holds the data, and otherwise the default. The caller holds all shards.
pub(super) fn format_for_data(server: &Server, ks: &Keyspace<'_>, format: Format) -> Format {
    let Some(Obstacle { kind, db, .. }) = find_obstacle(ks, format) else { return format };
    tracing::warn!(
        "Saving with rdb-format auto, because {} cannot hold the {} in database {db}. An older \
         server cannot load this file",
        server.config.rdb_format.get().word(),
        describe(kind)
    );
    identity_format(server)
}

fn find_obstacle(ks: &Keyspace<'_>, format: Format) -> Option<Obstacle> {
    let kinds = [ObjType::Hash, ObjType::Set].into_iter();
    kinds
        .filter(|kind| !has_element_ttls(format, *kind))
        .find_map(|kind| ks.find_element_ttl(kind).map(|(db, key)| Obstacle { kind, db, key }))
}

fn has_element_ttls(format: Format, kind: ObjType) -> bool {
    if kind == ObjType::Set { format.has_member_ttls() } else { format >= Format::Redis12 }
}

fn describe(kind: ObjType) -> &'static str {
    if kind == ObjType::Set { "TTLs of set members" } else { "TTLs of hash fields" }
}
