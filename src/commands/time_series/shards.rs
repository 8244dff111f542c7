//! Label queries in a cluster. Each primary answers for the slots that it serves, and names them.
//! A result is valid only if the answers cover every slot exactly once.

use tsubame_cluster::{SLOTS, SlotSet};
use tsubame_timeseries::Row;

use super::error;
use crate::commands::CommandError;

/// The answer of one node.
pub(super) struct Part {
    pub(super) slots: SlotSet,
    pub(super) rows: Vec<Row>,
}

impl Part {
    /// Returns the reply to `TS.SHARDQUERY`: the bitmap of the slots, followed by the rows.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.slots.as_bytes().to_vec();
        self.rows.iter().for_each(|row| row.encode(&mut bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        let part = bytes.split_first_chunk().and_then(|(slots, rows)| {
            Some(Self { slots: SlotSet::from_bytes(slots), rows: Row::decode_all(rows)? })
        });
        part.ok_or_else(|| error("another node sent a malformed answer to a label query"))
    }

    /// Adds the answers of the other nodes. Returns all rows, ordered by key.
    pub(super) fn merge(mut self, others: &[Vec<u8>]) -> Result<Vec<Row>, CommandError> {
        let mut answered = usize::from(self.slots.len());
        for bytes in others {
            let Self { slots, rows } = Self::decode(bytes)?;
            answered += usize::from(slots.len());
            self.slots.insert_all(&slots);
            self.rows.extend(rows);
        }
        if self.slots.len() != SLOTS || answered != usize::from(SLOTS) {
            let text = "TRYAGAIN A label query needs all slots, but some are moving or not served";
            return Err(CommandError::Raw(text.to_owned()));
        }
        self.rows.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(self.rows)
    }
}
