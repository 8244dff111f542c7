//! RDB encoding of streams. Nodes are serialized as listpacks.
//!
//! ```text
//! nodes     = count (first ID, listpack) …
//! summary   = length, last ID, first ID, max deleted ID, entries added
//! groups    = count (name, last ID, entries read, pending …, consumers …) …
//! pending   = count (ID ×16, delivery time ×8, delivery count) …
//! consumers = count (name, seen time ×8, active time ×8, count ID ×16 …) …
//! ```
//!
//! Redis 8.6 adds idempotent producers after the groups. Redis 8.8 also ends each group with its
//! unowned pending IDs.
//!
//! ```text
//! producers = duration, max size, count (name, count (IID, ID) …) …, IIDs added, duplicates
//! ```
//!
//! An ID is two lengths, except where marked ×16, which is 16 big-endian bytes. Redis 5.0 lacks the
//! first ID, the max deleted ID, entries added and entries read. Redis 7.0 lacks the active time.

use std::collections::BTreeMap;

use tsubame_types::stream::{
    Entries, Group, IdmpLimits, LoadedPrefixes, PendingEntry, Producers, Stream, StreamId,
    StreamMetadata, StreamPart, UNOWNED,
};

use super::code::{Format, RdbType};
use super::encoder::{Encoder, write_length};
use super::error::RdbError;
use super::input::Input;
use super::reader::{ReadError, Reader};

const INVALID_CONSUMER_PEL: RdbError =
    RdbError::Malformed("Duplicated consumer PEL entry, or entry missing from the group PEL");
const CORRUPT_NODE: RdbError = RdbError::Malformed("corrupt stream node");
const INCONSISTENT_PEL: RdbError = RdbError::Malformed("inconsistent consumer group PEL");

fn read_id(reader: &mut impl Input) -> Result<StreamId, ReadError> {
    Ok(StreamId::new(reader.length()?, reader.length()?))
}

fn read_raw_id(reader: &mut impl Input) -> Result<StreamId, ReadError> {
    Ok(StreamId::new(u64::from_be_bytes(reader.array()?), u64::from_be_bytes(reader.array()?)))
}

fn write_id(out: &mut Vec<u8>, id: StreamId) {
    write_length(out, id.ms);
    write_length(out, id.seq);
}

pub(super) fn raw_id(id: StreamId) -> [u8; 16] {
    id.to_bits().to_be_bytes()
}

/// Decodes the next stream in `reader`.
pub(super) fn decode(kind: RdbType, reader: &mut impl Input) -> Result<Stream, RdbError> {
    let mut stream = Stream::default();
    for _ in 0..reader.length()? {
        decode_node(reader, &mut stream)?;
    }
    decode_after_nodes(kind, reader, &mut stream)?;
    Ok(stream)
}

/// Appends the next node, and returns its size.
pub(super) fn decode_node(reader: &mut impl Input, stream: &mut Stream) -> Result<usize, RdbError> {
    let first = read_raw_id(&mut Reader::new(&reader.string()?))?;
    push_node(stream, first, &reader.string()?)
}

fn push_node(stream: &mut Stream, first: StreamId, node: &[u8]) -> Result<usize, RdbError> {
    stream.entries.push_node(first, node).then_some(node.len()).ok_or(CORRUPT_NODE)
}

/// Like [`decode_node`]. If the ID is followed by the number of a prefix, the node is compressed.
pub(super) fn decode_native_node(
    reader: &mut impl Input,
    stream: &mut Stream,
    prefixes: &mut LoadedPrefixes,
) -> Result<usize, RdbError> {
    let (head, node) = (reader.string()?, reader.string()?);
    let first = read_raw_id(&mut Reader::new(&head))?;
    let Some((prefix, new_prefix)) = head[size_of::<u128>()..].split_first_chunk() else {
        return push_node(stream, first, &node);
    };
    let prefix = (u32::from_le_bytes(*prefix), new_prefix);
    stream.entries.push_compressed(first, prefix, &node, prefixes).ok_or(CORRUPT_NODE)
}

/// Decodes the metadata, the groups and the producers of a stream that has all its nodes.
pub(super) fn decode_after_nodes(
    kind: RdbType,
    reader: &mut impl Input,
    stream: &mut Stream,
) -> Result<(), RdbError> {
    let len = reader.length()?;
    let last_id = read_id(reader)?;
    let known = stream.entries.metadata();
    let mut summary = StreamMetadata { last_id, entries_added: len, ..known };
    if kind != RdbType::Stream1 {
        let _first_id = read_id(reader)?;
        summary.max_deleted_id = read_id(reader)?;
        summary.entries_added = reader.length()?;
    }
    if len != known.len || last_id < known.last_id {
        return Err(RdbError::Malformed("stream metadata does not match its entries"));
    }
    stream.entries.set_metadata(summary);
    for _ in 0..reader.length()? {
        let name = reader.string()?;
        let group = decode_group(kind, reader, &stream.entries)?;
        if !stream.groups.add(&name, group) {
            return Err(RdbError::Malformed("duplicate consumer group name"));
        }
    }
    if matches!(kind, RdbType::Stream4 | RdbType::Stream5) {
        decode_producers(reader, stream)?;
    }
    Ok(())
}

fn decode_producers(reader: &mut impl Input, stream: &mut Stream) -> Result<(), RdbError> {
    let limits = IdmpLimits { duration_s: reader.length()?, max_size: reader.length()? };
    let mut producers = Producers::new(limits);
    for _ in 0..reader.length()? {
        let producer = reader.string()?;
        for _ in 0..reader.length()? {
            let idempotency_id = reader.string()?;
            producers.restore(&producer, &idempotency_id, read_id(reader)?);
        }
    }
    (producers.iids_added, producers.duplicates) = (reader.length()?, reader.length()?);
    // Redis writes this section for every stream, even one without producers.
    if producers.iids_added > 0 || !producers.is_empty() || limits != IdmpLimits::default() {
        *stream.producers_mut() = producers;
    }
    Ok(())
}

fn decode_group(
    kind: RdbType,
    reader: &mut impl Input,
    entries: &Entries,
) -> Result<Group, RdbError> {
    let last_id = read_id(reader)?;
    let read = match kind {
        RdbType::Stream1 => entries.estimate_entries_read(last_id),
        // All bits set means unknown.
        _ => Some(reader.length()? as i64).filter(|read| *read != -1),
    };
    let mut group = Group::new(last_id, read);
    let mut pending = BTreeMap::new();
    for _ in 0..reader.length()? {
        let id = read_raw_id(reader)?;
        let delivery = (u64::from_le_bytes(reader.array()?), reader.length()?);
        if pending.insert(id, delivery).is_some() {
            return Err(INCONSISTENT_PEL);
        }
    }
    for _ in 0..reader.length()? {
        let name = reader.string()?;
        let seen_ms = u64::from_le_bytes(reader.array()?);
        let active_ms = match kind {
            _ if kind.has_active_time() => u64::try_from(i64::from_le_bytes(reader.array()?)).ok(),
            _ => Some(seen_ms),
        };
        // Entries released by `XNACK` are stored under a placeholder consumer with no name.
        let consumer = if name.is_empty() && seen_ms == 0 {
            UNOWNED
        } else {
            let consumer = group.create_consumer(&name, seen_ms);
            let consumer =
                consumer.ok_or(RdbError::Malformed("Duplicate stream consumer detected"))?;
            group.set_active(consumer, active_ms);
            consumer
        };
        for _ in 0..reader.length()? {
            let id = read_raw_id(reader)?;
            let (at_ms, count) = pending.remove(&id).ok_or(INVALID_CONSUMER_PEL)?;
            group.set_pending(
                id,
                PendingEntry { delivered_at_ms: at_ms, delivery_count: count, consumer },
            );
        }
    }
    if kind == RdbType::Stream5 {
        for _ in 0..reader.length()? {
            let id = read_raw_id(reader)?;
            let (position, count) = pending.remove(&id).ok_or(INCONSISTENT_PEL)?;
            let mut delivery = group.nacked_entry(count);
            // Redis stores 0, and this server the position in the queue.
            delivery.delivered_at_ms = delivery.delivered_at_ms.max(position);
            group.set_pending(id, delivery);
        }
    }
    if pending.is_empty() { Ok(group) } else { Err(INCONSISTENT_PEL) }
}

impl Encoder {
    pub(super) fn stream(&self, out: &mut Vec<u8>, stream: &Stream) -> (RdbType, bool) {
        let (kind, mut has_short_backlen) = (self.stream_type(stream), false);
        write_length(out, stream.entries.node_count() as u64);
        for (first, node) in stream.entries.nodes() {
            has_short_backlen |= self.stream_node(out, first, &node.to_listpack());
        }
        stream.for_each_part(|part| self.stream_part(out, kind, part));
        self.end_stream(out, kind, stream.producers().is_some());
        (kind, has_short_backlen)
    }

    /// Returns the oldest RDB type that keeps as much of a stream as the format allows.
    pub(super) fn stream_type(&self, stream: &Stream) -> RdbType {
        let has_released = |(_, group): (_, &Group)| !group.consumer(UNOWNED).pending().is_empty();
        match self.format {
            Format::Redis10 => RdbType::Stream2,
            Format::Redis14 | Format::Redis17 if stream.groups.iter().any(has_released) => {
                RdbType::Stream5
            }
            format if format.is_complete() && stream.producers().is_some() => RdbType::Stream4,
            _ => RdbType::Stream3,
        }
    }

    /// Writes the section of the producers if the type needs one and the parts had none.
    pub(super) fn end_stream(&self, out: &mut Vec<u8>, kind: RdbType, has_producers: bool) {
        if kind == RdbType::Stream5 && !has_producers {
            let none = Producers::default();
            self.stream_part(out, kind, StreamPart::Producers(&none));
            self.stream_part(out, kind, StreamPart::ProducersEnd(&none));
        }
    }

    pub(super) fn stream_node(&self, out: &mut Vec<u8>, first: StreamId, node: &[u8]) -> bool {
        self.raw_string(out, &raw_id(first));
        self.listpack(out, node)
    }

    /// Writes one of the parts that follow the nodes.
    pub(super) fn stream_part(&self, out: &mut Vec<u8>, kind: RdbType, part: StreamPart<'_>) {
        // The other types store released entries under a consumer.
        let has_queue = kind == RdbType::Stream5;
        match part {
            StreamPart::Metadata(summary, groups) => {
                write_length(out, summary.len);
                for id in [summary.last_id, summary.first_id, summary.max_deleted_id] {
                    write_id(out, id);
                }
                write_length(out, summary.entries_added);
                write_length(out, groups as u64);
            }
            StreamPart::Group { name, last_id, entries_read: read, pending } => {
                self.string(out, name);
                write_id(out, last_id);
                write_length(out, read.unwrap_or(-1) as u64);
                write_length(out, pending as u64);
            }
            StreamPart::Pending(id, at_ms, count, _) => {
                out.extend_from_slice(&raw_id(id));
                out.extend_from_slice(&at_ms.to_le_bytes());
                write_length(out, count);
            }
            StreamPart::Consumers(count, has_placeholder) => {
                write_length(out, count as u64 - u64::from(has_queue && has_placeholder));
            }
            StreamPart::Consumer { is_placeholder: true, .. }
            | StreamPart::ConsumerPending(_, true)
                if has_queue => {}
            StreamPart::Consumer { name, seen_ms, active_ms, pending, released, .. } => {
                self.string(out, name);
                out.extend_from_slice(&seen_ms.to_le_bytes());
                if kind.has_active_time() {
                    let active_ms = active_ms.map_or(-1, |at| at as i64);
                    out.extend_from_slice(&active_ms.to_le_bytes());
                }
                write_length(out, (pending - if has_queue { released } else { 0 }) as u64);
            }
            StreamPart::ReleasedQueue(_) | StreamPart::Released(_) if !has_queue => {}
            StreamPart::ReleasedQueue(count) => write_length(out, count as u64),
            StreamPart::ConsumerPending(id, _) | StreamPart::Released(id) => {
                out.extend_from_slice(&raw_id(id));
            }
            StreamPart::Producers(_) | StreamPart::Producer(..) | StreamPart::ProducersEnd(_)
                if !matches!(kind, RdbType::Stream4 | RdbType::Stream5) => {}
            StreamPart::Producers(producers) => {
                write_length(out, producers.limits.duration_s);
                write_length(out, producers.limits.max_size);
                write_length(out, producers.len() as u64);
            }
            StreamPart::Producer(name, idempotency_ids) => {
                self.string(out, name);
                write_length(out, idempotency_ids.iter().len() as u64);
                for (idempotency_id, id) in idempotency_ids.iter() {
                    self.string(out, idempotency_id);
                    write_id(out, id);
                }
            }
            StreamPart::ProducersEnd(producers) => {
                write_length(out, producers.iids_added);
                write_length(out, producers.duplicates);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream with two nodes, a deleted entry, a group that has read that entry, and a group with
    /// a numeric name. The data ends before the consumers.
    const STREAM: &str = "021000000000000003e800000000000000014044440000001800020101010201816e02846e616d65\
        050001020100010001010181780205010301c3e802010102018278780305010201c7d002020103018378787804\
        0501ff100000000000000fa00000000000000004404f4f0000001900030100010201816e02846e616d65050001\
        020100010001040184787878780505010201c3e802010105018578787878780605010001cbb802dffc02010185\
        6f746865720601010601ff055b580043e80147d0020602c00753880081ffffffffffffffff0000016747d00202\
        0200000000000003e800000000000000010068e5cf8b010000412c00000000000007d000000000000000020068\
        e5cf8b010000412c02";
    /// The consumers of that stream. One of them has never received an entry.
    const CONSUMERS: &str = "0163288a3486a2010000288a3486a20100000200000000000003e800000000000000010000\
        0000000007d000000000000000020164288a3486a2010000ffffffffffffffff00";

    /// The payloads are from DUMP in Valkey 9.1 and in Redis 7.0, which has no active time.
    #[test]
    fn redis_and_valkey_streams_round_trip() {
        let redis_consumers = "01633b8a3486a20100000200000000000003e8000000000000000100000000000007d000000000\
            0000000201643b8a3486a201000000";
        for (kind, format, consumers) in [
            (RdbType::Stream3, Format::Valkey80, CONSUMERS),
            (RdbType::Stream2, Format::Redis10, redis_consumers),
        ] {
            let bytes = hex::decode([STREAM, consumers].concat()).expect("hexadecimal digits");
            let mut reader = Reader::new(&bytes);
            let stream = decode(kind, &mut reader).expect("the payload is valid");
            assert_eq!(reader.position, bytes.len());
            assert_eq!(stream.entries.metadata().len, 5);
            let mut out = Vec::new();
            assert_eq!(Encoder { format, compress: false }.stream(&mut out, &stream).0, kind);
            // The values 2 and `xx` belong to the deleted entry.
            let erased = STREAM.replace("c3e80201010201827878", "c3e80201010001820000");
            assert_eq!(hex::encode(out), [&erased, consumers].concat());
        }
    }

    /// After any single-bit flip, the stream is either rejected or safe to read and modify.
    #[test]
    fn corrupt_stream_is_rejected_or_usable() {
        let original = hex::decode([STREAM, CONSUMERS].concat()).expect("hexadecimal digits");
        let mut accepted = 0;
        for at in 0..original.len() {
            for bit in 0..8 {
                let mut bytes = original.clone();
                bytes[at] ^= 1 << bit;
                let Ok(mut stream) = decode(RdbType::Stream3, &mut Reader::new(&bytes)) else {
                    continue;
                };
                accepted += 1;
                let ids: Vec<StreamId> = stream.entries.iter().map(|entry| entry.id).collect();
                assert_eq!(ids.len() as u64, stream.entries.metadata().len);
                assert!(
                    stream.entries.range_rev(StreamId::ZERO, StreamId::MAX).count() == ids.len()
                );
                ids.iter().for_each(|id| assert!(stream.entries.remove(*id)));
            }
        }
        assert!(accepted > 0);
    }
}
