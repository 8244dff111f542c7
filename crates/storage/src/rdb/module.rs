//! The serialized form of extension types, which is that of Redis module types.
//!
//! ```text
//! value = module type ID as a length, item …, 00
//! item  = 02 length | 03 f32 | 04 f64 | 05 string         floats are little-endian
//! ```
//!
//! An array has its own RDB type. Its value is only the items, without their tags.

use std::borrow::Cow;

use tsubame_base::sys::TemporaryMemory;
use tsubame_types::node_tiering::{ColdNode, NodeError};
use tsubame_types::snapshot::SnapshotPart;

use super::code::{Format, RdbType, item};
use super::encoder::{Encoder, write_length};
use super::error::RdbError;
use super::payload::append_footer;
use super::reader::{ReadError, Reader};
use crate::keyspace::value::{
    CorruptValue, Extension, ItemReader, ModuleItem, find_array_type, find_module_type, module_name,
};

/// Builds the DUMP payload of an extension value item by item, for a `RESTORE` command.
#[derive(Debug)]
pub struct ModulePayload {
    kind: RdbType,
    bytes: Vec<u8>,
    /// The nodes whose items are missing, each with the offset at which they belong.
    cold_nodes: Vec<(usize, ColdNode)>,
}

impl ModulePayload {
    /// Module values are the same in every format, and every server accepts the oldest one.
    const ENCODER: Encoder = Encoder { format: Format::Redis10, compress: false };

    const READ_BATCH_NODES: usize = 256;

    /// Starts a payload for the type of `value`. No item is written yet.
    pub fn start(value: &dyn Extension) -> Self {
        let kind = extension_type(value);
        let mut out = vec![kind.code()];
        write_module_id(&mut out, value);
        Self { kind, bytes: out, cold_nodes: Vec::new() }
    }

    pub fn write(&mut self, item: ModuleItem<'_>) {
        Self::ENCODER.module_item(&mut self.bytes, self.kind, item);
    }

    /// Leaves a gap, which [`ModulePayload::read_cold_nodes`] fills.
    pub fn write_cold_node(&mut self, node: &ColdNode) {
        self.cold_nodes.push((self.bytes.len(), node.clone()));
    }

    pub fn has_cold_nodes(&self) -> bool {
        !self.cold_nodes.is_empty()
    }

    /// Reads the cold nodes and inserts their items. It blocks. `temporary` follows the growing
    /// buffer, so that it causes no eviction.
    pub fn read_cold_nodes(&mut self, temporary: &TemporaryMemory) -> Result<(), NodeError> {
        let (bytes, mut copied) = (std::mem::take(&mut self.bytes), 0);
        let cold_nodes = std::mem::take(&mut self.cold_nodes);
        let runs = cold_nodes.chunk_by(|a, b| a.0 == b.0);
        for batch in runs.flat_map(|run| run.chunks(Self::READ_BATCH_NODES)) {
            self.bytes.extend_from_slice(&bytes[copied..batch[0].0]);
            copied = batch[0].0;
            let nodes: Vec<_> = batch.iter().map(|(_, node)| node.clone()).collect();
            ColdNode::read_all(&nodes, |part| match part {
                SnapshotPart::Module(item) => self.write(item),
                _ => unreachable!("an extension value has only module items"),
            })?;
            temporary.set(bytes.capacity() + self.bytes.capacity());
        }
        self.bytes.extend_from_slice(&bytes[copied..]);
        Ok(())
    }

    /// Returns the size of the buffer.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    pub fn finish(mut self) -> Vec<u8> {
        assert!(!self.has_cold_nodes(), "the payload is incomplete");
        write_tag(&mut self.bytes, self.kind, item::END);
        append_footer(&mut self.bytes, Self::ENCODER.format);
        self.bytes
    }
}

impl Encoder {
    pub(super) fn extension(&self, out: &mut Vec<u8>, value: &dyn Extension) -> RdbType {
        let kind = extension_type(value);
        write_module_id(out, value);
        value.save(&mut |item| self.module_item(out, kind, item));
        write_tag(out, kind, item::END);
        kind
    }

    pub(super) fn module_item(&self, out: &mut Vec<u8>, kind: RdbType, item: ModuleItem<'_>) {
        match item {
            ModuleItem::Unsigned(number) => {
                write_tag(out, kind, item::UNSIGNED);
                write_length(out, number);
            }
            ModuleItem::Float(number) => {
                write_tag(out, kind, item::FLOAT);
                out.extend_from_slice(&number.to_le_bytes());
            }
            ModuleItem::Double(number) => {
                write_tag(out, kind, item::DOUBLE);
                out.extend_from_slice(&number.to_le_bytes());
            }
            ModuleItem::Bytes(bytes) => {
                write_tag(out, kind, item::STRING);
                self.string(out, bytes);
            }
            ModuleItem::BytesHeader(len) => {
                write_tag(out, kind, item::STRING);
                write_length(out, len);
            }
            ModuleItem::BytesChunk(bytes) => out.extend_from_slice(bytes),
        }
    }
}

pub(super) fn extension_type(value: &dyn Extension) -> RdbType {
    if value.descriptor().module_id().is_some() { RdbType::Module } else { RdbType::Array }
}

/// Writes nothing for an array.
pub(super) fn write_module_id(out: &mut Vec<u8>, value: &dyn Extension) {
    value.descriptor().module_id().into_iter().for_each(|id| write_length(out, id));
}

fn write_tag(out: &mut Vec<u8>, kind: RdbType, tag: u8) {
    if kind == RdbType::Module {
        out.push(tag);
    }
}

/// Decodes a value of a registered type. The decoder of the type must consume every item.
pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Box<dyn Extension>, RdbError> {
    let id = reader.length()?;
    let (_, load, version) =
        find_module_type(id).ok_or_else(|| RdbError::Module(module_name(id)))?;
    let mut items = Items(reader, RdbType::Module);
    let value = load(&mut items, version).and_then(|value| items.tag(item::END).map(|()| value));
    value.map_err(|CorruptValue(reason)| RdbError::Malformed(reason))
}

pub(super) fn decode_array(reader: &mut Reader<'_>) -> Result<Box<dyn Extension>, RdbError> {
    let load = find_array_type().ok_or(RdbError::UnknownType(RdbType::Array.code()))?;
    load(&mut Items(reader, RdbType::Array), 0).map_err(|CorruptValue(it)| RdbError::Malformed(it))
}

/// The items of a value of this RDB type.
struct Items<'r, 'a>(&'r mut Reader<'a>, RdbType);

impl Items<'_, '_> {
    fn tag(&mut self, expected: u8) -> Result<(), CorruptValue> {
        let is_expected = self.1 == RdbType::Array || self.0.length()? == u64::from(expected);
        if is_expected { Ok(()) } else { Err(CorruptValue("unexpected item in a module value")) }
    }
}

impl ItemReader for Items<'_, '_> {
    fn unsigned(&mut self) -> Result<u64, CorruptValue> {
        self.tag(item::UNSIGNED)?;
        Ok(self.0.length()?)
    }

    fn float(&mut self) -> Result<f32, CorruptValue> {
        self.tag(item::FLOAT)?;
        Ok(f32::from_le_bytes(self.0.array()?))
    }

    fn double(&mut self) -> Result<f64, CorruptValue> {
        self.tag(item::DOUBLE)?;
        Ok(f64::from_le_bytes(self.0.array()?))
    }

    fn bytes(&mut self) -> Result<Cow<'_, [u8]>, CorruptValue> {
        self.tag(item::STRING)?;
        Ok(self.0.string()?)
    }

    fn capacity_for(&self, items: u64) -> usize {
        self.0.capacity_for(items)
    }
}

impl From<ReadError> for CorruptValue {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Incomplete => Self("truncated value"),
            ReadError::Malformed(reason) => Self(reason),
        }
    }
}
