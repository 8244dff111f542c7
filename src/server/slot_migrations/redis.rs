//! Parses the records with which a Redis 8.4+ primary reports `CLUSTER MIGRATION` to its replicas.
//!
//! A record appears as `CLUSTER SYNCSLOTS CONF ASM-TASK <record>` in the replication stream and as
//! the aux field `cluster-asm-task` in a snapshot. The format, as observed with Redis 8.8:
//!
//! ```text
//! <task id>:<source id>:<target id>:<import|migrate>:<state>:<first>-<last> <first>-<last> ...
//! ```

use tsubame_cluster::{NodeId, SLOTS};

use super::{MigrationState, SlotRanges};

/// The state of a slot import on a Redis primary.
#[derive(Debug, PartialEq, Eq)]
pub struct RedisImport {
    pub name: NodeId,
    pub source: NodeId,
    /// [`MigrationState::OnPrimary`] until the import ends.
    pub state: MigrationState,
    pub ranges: SlotRanges,
}

impl RedisImport {
    /// The name of the aux field in a snapshot.
    pub const AUX_FIELD: &[u8] = b"cluster-asm-task";

    /// Parses an import record, and returns `None` for any other. Exports need no tracking, because
    /// the primary ends them with TRIMSLOTS.
    pub fn parse(record: &[u8]) -> Option<Self> {
        let fields: Vec<&str> = std::str::from_utf8(record).ok()?.split(':').collect();
        let [name, source, _target, "import", state_name, ranges] = fields[..] else { return None };
        let state = match state_name {
            "completed" => MigrationState::Success,
            // Redis may also report a cancelled import as "failed".
            "failed" => MigrationState::Failed,
            "canceled" => MigrationState::Cancelled,
            _ => MigrationState::OnPrimary,
        };
        let slot = |digits: &str| digits.parse().ok().filter(|slot| *slot < SLOTS);
        let range = |range: &str| {
            let (first, last) = range.split_once('-')?;
            Some((slot(first)?, slot(last)?))
        };
        Some(Self {
            name: NodeId::parse(name.as_bytes())?,
            source: NodeId::parse(source.as_bytes())?,
            state,
            ranges: ranges.split(' ').map(range).collect::<Option<_>>()?,
        })
    }
}
