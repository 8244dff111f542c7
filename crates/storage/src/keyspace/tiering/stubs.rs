//! Loads the values of stubs, and converts entries to the references that a checkpoint stores.

use std::fmt::Display;

use tsubame_blocklog::{ReadError, Record, RestoredBlocks};
use tsubame_types::list::NodeLimit;

use crate::object::{Entry, FromConfig, ValueRef};
use crate::rdb::{long_value, tier_value};
use crate::tier::{ColdReadError, Tier, retry_if_failed};

/// Takes the place of the location in the reference to a value with stored nodes.
const HAS_NODES: [u8; 8] = [0; 8];

impl Tier {
    /// Loads the values of stubs that are not in the keyspace. It blocks, but reads concurrently.
    pub fn load_all(&self, stubs: &mut [Entry]) -> Result<(), ColdReadError> {
        let locations = stubs.iter().map(|stub| stub.stub_location().expect("a stub"));
        let mut result = Ok(());
        self.read_all(locations.map(|it| self.log.pin(it)).collect(), |index, _, record| {
            if result.is_ok() {
                result = self.load(&mut stubs[index], record);
            }
        });
        result
    }

    /// Loads the value of a stub with a blocking read.
    pub(crate) fn load_blocking(&self, stub: &mut Entry) -> Result<(), ColdReadError> {
        let pinned = self.log.pin(stub.stub_location().expect("a stub"));
        self.stats.reads.increment();
        self.stats.blocking_reads.increment();
        self.load(stub, retry_if_failed(&pinned, pinned.read()))
    }

    /// Replaces a stub with the value in its record. After an error, the stub is unchanged.
    pub(crate) fn load(
        &self,
        stub: &mut Entry,
        record: Result<Record, ReadError>,
    ) -> Result<(), ColdReadError> {
        let record = record.map_err(|error| self.report(stub, error))?;
        if record.key() != stub.key_bytes() {
            return Err(self.report(stub, "the record belongs to another key"));
        }
        let list = NodeLimit::from_config(&self.config);
        let loaded = tier_value::decode(record.value(), record.key(), stub.expires_at_ms(), list);
        let loaded = loaded.map_err(|error| self.report(stub, error))?;
        stub.load(loaded);
        Ok(())
    }

    #[cold]
    fn report(&self, stub: &Entry, error: impl Display) -> ColdReadError {
        let describe = || match self.config.hide_user_data_from_log.get() {
            true => "the value".to_owned(),
            false => format!("the value of the key '{}'", stub.key_bytes().escape_ascii()),
        };
        self.log_read_error(describe, &error);
        ColdReadError::Unreadable(error.to_string().into())
    }
}

impl Entry {
    /// Returns a string entry that refers to the record of the value, or to those of its nodes, if
    /// there are any.
    pub fn to_reference(&self) -> Option<Entry> {
        self.to_record_reference().or_else(|| {
            let (obj, mut text) =
                (self.obj().filter(|obj| obj.has_stored_nodes())?, HAS_NODES.to_vec());
            long_value::encode_references(&mut text, obj);
            Some(Entry::text(self.key_bytes(), &text, self.expires_at_ms()))
        })
    }

    /// Creates the entry for a result of [`Entry::to_reference`]. Returns `None` if that is
    /// invalid.
    pub fn from_reference(
        reference: &Entry,
        blocks: &RestoredBlocks,
        list: NodeLimit,
    ) -> Option<Entry> {
        let ValueRef::Bytes(text) = reference.value() else { return None };
        let Some(nodes) = text.strip_prefix(&HAS_NODES) else {
            return Self::from_record_reference(reference, blocks);
        };
        let obj = long_value::decode_references(nodes, blocks, list).ok()?;
        Some(Self::object(reference.key_bytes(), obj, reference.expires_at_ms()))
    }
}
