//! Builds a long list or stream node by node, so that its nodes can move to the SSD tier before it
//! is complete.
//!
//! The nodes come from an RDB stream, or from the following form in a checkpoint of tiered storage.
//!
//! ```text
//! value = RDB type, node count, node …, the rest of a stream as in RDB
//! node  = location of its record or 0, string          the string is from `TieredNodes::export`
//! ```

use std::sync::Arc;

use tsubame_blocklog::{Location, RestoredBlocks};
use tsubame_types::list::{List, ListLoader, NodeLimit};
use tsubame_types::node_tiering::{NodeRecord, TieredNodes};
use tsubame_types::stream::Stream;

use super::code::{Dialect, Format, RdbType};
use super::decode::decode_list_node;
use super::encoder::{Encoder, write_length};
use super::error::RdbError;
use super::reader::Reader;
use super::stream;
use crate::keyspace::{Obj, Typed};
use crate::tier::{NodeHandle, Tier};

const INVALID: RdbError = RdbError::Malformed("invalid reference to tiered storage");

/// A list or a stream that lacks its last nodes.
pub(super) enum LongValue {
    List(ListLoader, NodeLimit),
    Stream(Box<Stream>, RdbType),
}

impl LongValue {
    /// `kind` is `ListQuicklist2` or a type of stream.
    pub(super) fn new(kind: RdbType, limit: NodeLimit) -> Self {
        match kind {
            RdbType::ListQuicklist2 => Self::List(List::loader(limit), limit),
            _ => Self::Stream(Box::default(), kind),
        }
    }

    /// Appends the next node in `reader`, which has the RDB format. Returns its size without
    /// compression.
    pub(super) fn decode_node(&mut self, reader: &mut Reader<'_>) -> Result<usize, RdbError> {
        match self {
            Self::List(list, _) => decode_list_node(reader, list),
            Self::Stream(stream, _) => stream::decode_node(reader, stream),
        }
    }

    pub(super) fn nodes(&mut self) -> &mut dyn TieredNodes {
        match self {
            Self::List(list, _) => list.tiered_nodes_mut(),
            Self::Stream(stream, _) => &mut stream.entries,
        }
    }

    /// Decodes what follows the nodes.
    pub(super) fn finish(self, reader: &mut Reader<'_>) -> Result<Obj, RdbError> {
        Ok(match self {
            Self::List(list, limit) => Obj::List(list.finish(limit)),
            Self::Stream(mut stream, kind) => {
                stream::decode_after_nodes(kind, reader, &mut stream)?;
                Obj::Stream(stream)
            }
        })
    }
}

/// Appends a list or a stream to `out`, with references in place of its written nodes.
pub(crate) fn encode_references(out: &mut Vec<u8>, obj: &Obj) {
    let (encoder, nodes) =
        (Encoder { format: Format::Valkey80, compress: false }, obj.tiered_nodes());
    let (nodes, stream) = (nodes.expect("the value has nodes"), Stream::of(obj));
    let kind = stream.map_or(RdbType::ListQuicklist2, |stream| encoder.stream_type(stream));
    out.push(kind.code());
    write_length(out, nodes.node_count() as u64);
    nodes.export(&mut |record, bytes| {
        write_length(out, record.map_or(0, |it| NodeHandle::pin(it).location().to_bits()));
        encoder.raw_string(out, bytes);
    });
    if let Some(stream) = stream {
        stream.for_each_part(|part| encoder.stream_part(out, kind, part));
    }
}

/// Decodes the output of [`encode_references`], which a checksum has protected.
pub(crate) fn decode_references(
    bytes: &[u8],
    blocks: &RestoredBlocks,
    limit: NodeLimit,
) -> Result<Obj, RdbError> {
    let reader = &mut Reader::new(bytes);
    let kind = RdbType::from_code(reader.byte()?, Dialect::Valkey).ok_or(INVALID)?;
    let mut value = LongValue::new(kind, limit);
    for _ in 0..reader.length()? {
        let record = match reader.length()? {
            0 => None,
            bits => {
                let handle = Tier::installed().nodes.adopt(Location::from_bits(bits), blocks);
                Some(handle.ok_or(INVALID)? as Arc<dyn NodeRecord>)
            }
        };
        if !value.nodes().import(record, &reader.string()?) {
            return Err(INVALID);
        }
    }
    value.finish(reader)
}
