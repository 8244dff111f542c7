//! Converts a record of an RDB stream to commands, a few at a time.

use std::io::Read;

use tsubame_types::Limits;
use tsubame_types::snapshot::{ModuleItem, SnapshotPart};

use super::extension::ExtensionWriter;
use super::placeholders::Placeholders;
use super::{PartWriter, References, write_entry};
use crate::rdb::{Decoded, Fragment, Parser, RdbError, Record, SplitValue};

/// The approximate size of the commands that one call returns.
const BATCH_BYTES: usize = 256 << 10;

/// Encodes the record that a parser has returned last. If that is [split](Parser::is_split), the
/// memory does not depend on the size of the value.
///
/// A module value is copied without being decoded.
pub struct RecordWriter {
    value: SplitValue,
    writer: PartWriter,
    references: References,
}

impl RecordWriter {
    /// The commands create `key`, which must not exist, and keep the `references` of a stream.
    pub fn new<R: Read>(
        parser: &mut Parser<R>,
        record: &Record,
        key: &[u8],
        references: References,
    ) -> Result<Self, RdbError> {
        let writer = PartWriter {
            expires_at_ms: record.expires_at_ms,
            placeholders: Placeholders::new(references),
            extension: record.is_module().then(ExtensionWriter::for_serialized_module),
            ..PartWriter::for_key(key)
        };
        let value = SplitValue::open(parser, record, key)?;
        Ok(Self { value, writer, references: References::default() })
    }

    /// Returns `true` if all commands have been returned.
    pub fn is_done(&self) -> bool {
        self.value.is_done()
    }

    /// Returns the next commands in RESP. Hash fields that expire before `expiry_cutoff_ms` are
    /// dropped.
    pub fn next<R: Read>(
        &mut self,
        parser: &mut Parser<R>,
        limits: &Limits,
        expiry_cutoff_ms: u64,
    ) -> Result<Vec<u8>, RdbError> {
        let Self { value, writer, references } = self;
        loop {
            match value.next(parser, limits, expiry_cutoff_ms)? {
                Fragment::Elements(Decoded::Entry(entry)) => write_entry(&mut writer.out, &entry),
                Fragment::Elements(Decoded::Empty | Decoded::Expired) => {}
                Fragment::StreamNode(stream) => stream.entries.nodes().for_each(|(first, node)| {
                    writer.write(SnapshotPart::StreamNode(first, &node.to_listpack()));
                }),
                Fragment::StreamState(stream) => stream.for_each_part(|part| {
                    references.add(&part);
                    writer.write(SnapshotPart::Stream(part));
                }),
                Fragment::Module(bytes) => {
                    writer.write(SnapshotPart::Module(ModuleItem::BytesChunk(&bytes)));
                }
            }
            if value.is_done() {
                return Ok(writer.finish());
            }
            if let Some(commands) = writer.take(BATCH_BYTES) {
                return Ok(commands);
            }
        }
    }

    /// Removes the references that were found. They follow the entries of a stream, so only a
    /// second conversion can keep them.
    pub fn take_references(&mut self) -> References {
        std::mem::take(&mut self.references)
    }
}
