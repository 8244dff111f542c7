//! Streams. Their nodes are listpacks here (`types/stream/node/listed.rs`).
//!
//! ```text
//! nodes    = count (first ID, listpack) …
//! summary  = length, last ID, first ID, greatest deleted ID, entries ever added
//! groups   = count (name, last ID, entries read, pending …, consumers …) …
//! pending  = count (ID ×16, time ×8, deliveries) …
//! consumers = count (name, time seen ×8, time active ×8, count ID ×16 …) …
//! ```
//!
//! From Redis 8.6 on there is more behind the groups. Redis 8.8 also ends each group with what was given back:
//!
//! ```text
//! producers = seconds, marks of each, count (name, count (mark, ID) …) …, marks ever set, duplicates
//! ```
//!
//! IDs are two lengths, but for those marked with their 16 bytes, high bytes first. Redis 5.0 did without first ID,
//! deleted ID and both counts of entries, Redis 7.0 without the time active.

use std::collections::BTreeMap;

use super::code::{Format, Kind};
use super::encoder::{Encoder, length};
use super::error::RdbError;
use super::reader::{Flaw, Reader};
use crate::types::stream::{
    Delivery, Entries, Group, MarkLimits, NOBODY, Producers, Stream, StreamId, StreamPart, Summary,
};

const UNKNOWN_OR_TWICE: RdbError =
    RdbError::Malformed("Duplicated consumer PEL entry, or one that its group does not have");
const PENDING: RdbError = RdbError::Malformed("what a stream's group has pending does not add up");

fn short_id(reader: &mut Reader<'_>) -> Result<StreamId, Flaw> {
    Ok(StreamId::new(reader.length()?, reader.length()?))
}

fn whole_id(reader: &mut Reader<'_>) -> Result<StreamId, Flaw> {
    Ok(StreamId::new(u64::from_be_bytes(reader.array()?), u64::from_be_bytes(reader.array()?)))
}

fn write_short_id(out: &mut Vec<u8>, id: StreamId) {
    length(out, id.ms);
    length(out, id.seq);
}

fn whole(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

/// The stream that is next in `reader`.
pub(super) fn decode(kind: Kind, reader: &mut Reader<'_>) -> Result<Stream, RdbError> {
    let mut stream = Stream::default();
    for _ in 0..reader.length()? {
        let first = whole_id(&mut Reader::new(&reader.string()?))?;
        let node = reader.string()?;
        if !stream.entries.push_node(first, &node) {
            return Err(RdbError::Malformed("a node of a stream is damaged"));
        }
    }
    let len = reader.length()?;
    let last_id = short_id(reader)?;
    let known = stream.entries.summary();
    let mut summary = Summary { last_id, added: len, ..known };
    if kind != Kind::Stream1 {
        let _first_id = short_id(reader)?;
        summary.max_deleted_id = short_id(reader)?;
        summary.added = reader.length()?;
    }
    if len != known.len || last_id < known.last_id {
        return Err(RdbError::Malformed("a stream does not have the entries that it claims"));
    }
    stream.entries.set_summary(summary);
    for _ in 0..reader.length()? {
        let name = reader.string()?;
        let group = decode_group(kind, reader, &stream.entries)?;
        if !stream.groups.add(&name, group) {
            return Err(RdbError::Malformed("a stream has two groups of one name"));
        }
    }
    if matches!(kind, Kind::Stream4 | Kind::Stream5) {
        decode_producers(reader, &mut stream)?;
    }
    Ok(stream)
}

fn decode_producers(reader: &mut Reader<'_>, stream: &mut Stream) -> Result<(), RdbError> {
    let limits = MarkLimits { duration_s: reader.length()?, marks: reader.length()? };
    let mut found = Producers::new(limits);
    for _ in 0..reader.length()? {
        let producer = reader.string()?;
        for _ in 0..reader.length()? {
            let mark = reader.string()?;
            found.restore(&producer, &mark, short_id(reader)?);
        }
    }
    (found.added, found.duplicates) = (reader.length()?, reader.length()?);
    // Redis says this of each stream, also where nobody has marked anything.
    if found.added > 0 || !found.is_empty() || limits != MarkLimits::default() {
        *stream.producers_mut() = found;
    }
    Ok(())
}

fn decode_group(kind: Kind, reader: &mut Reader<'_>, entries: &Entries) -> Result<Group, RdbError> {
    let last_id = short_id(reader)?;
    let read = match kind {
        Kind::Stream1 => entries.added_until(last_id),
        // All bits set: nobody knows.
        _ => Some(reader.length()? as i64).filter(|read| *read != -1),
    };
    let mut group = Group::new(last_id, read);
    let mut pending = BTreeMap::new();
    for _ in 0..reader.length()? {
        let id = whole_id(reader)?;
        let delivery = (u64::from_le_bytes(reader.array()?), reader.length()?);
        if pending.insert(id, delivery).is_some() {
            return Err(PENDING);
        }
    }
    for _ in 0..reader.length()? {
        let name = reader.string()?;
        let seen_ms = u64::from_le_bytes(reader.array()?);
        let active_ms = match kind {
            _ if kind.knows_active_time() => {
                u64::try_from(i64::from_le_bytes(reader.array()?)).ok()
            }
            _ => Some(seen_ms),
        };
        let consumer = if name.is_empty() && seen_ms == 0 {
            NOBODY
        } else {
            let consumer = group.join(&name, seen_ms);
            let consumer =
                consumer.ok_or(RdbError::Malformed("Duplicate stream consumer detected"))?;
            group.set_active(consumer, active_ms);
            consumer
        };
        for _ in 0..reader.length()? {
            let id = whole_id(reader)?;
            let (at_ms, count) = pending.remove(&id).ok_or(UNKNOWN_OR_TWICE)?;
            group.deliver(id, Delivery { at_ms, count, consumer });
        }
    }
    if kind == Kind::Stream5 {
        for _ in 0..reader.length()? {
            let id = whole_id(reader)?;
            let (_, count) = pending.remove(&id).ok_or(PENDING)?;
            let delivery = group.given_back(count);
            group.deliver(id, delivery);
        }
    }
    if pending.is_empty() { Ok(group) } else { Err(PENDING) }
}

impl Encoder {
    pub(super) fn stream(&self, out: &mut Vec<u8>, stream: &Stream) -> Kind {
        let kind = self.kind_of_stream(stream);
        length(out, stream.entries.node_count() as u64);
        for (first, node) in stream.entries.nodes() {
            self.stream_node(out, first, &node.to_listpack());
        }
        stream.for_each_part(|part| self.stream_part(out, kind, part));
        kind
    }

    /// What producers have marked goes only into what none of the older servers reads.
    pub(super) fn kind_of_stream(&self, stream: &Stream) -> Kind {
        match self.format {
            Format::Redis10 => Kind::Stream2,
            Format::Valkey80 if stream.producers().is_some() => Kind::Stream4,
            _ => Kind::Stream3,
        }
    }

    pub(super) fn stream_node(&self, out: &mut Vec<u8>, first: StreamId, node: &[u8]) {
        self.blob(out, &whole(first));
        self.listpack(out, node);
    }

    /// Something of what comes behind the nodes.
    pub(super) fn stream_part(&self, out: &mut Vec<u8>, kind: Kind, part: StreamPart<'_>) {
        match part {
            StreamPart::Summary(summary, groups) => {
                length(out, summary.len);
                for id in [summary.last_id, summary.first_id, summary.max_deleted_id] {
                    write_short_id(out, id);
                }
                length(out, summary.added);
                length(out, groups as u64);
            }
            StreamPart::Group { name, last_id, read, pending } => {
                self.string(out, name);
                write_short_id(out, last_id);
                length(out, read.unwrap_or(-1) as u64);
                length(out, pending as u64);
            }
            StreamPart::Pending(id, at_ms, count, _) => {
                out.extend_from_slice(&whole(id));
                out.extend_from_slice(&at_ms.to_le_bytes());
                length(out, count);
            }
            StreamPart::Consumers(count) => length(out, count as u64),
            StreamPart::Consumer { name, seen_ms, active_ms, pending } => {
                self.string(out, name);
                out.extend_from_slice(&seen_ms.to_le_bytes());
                if kind.knows_active_time() {
                    let active_ms = active_ms.map_or(-1, |at| at as i64);
                    out.extend_from_slice(&active_ms.to_le_bytes());
                }
                length(out, pending as u64);
            }
            StreamPart::PendingOf(id) => out.extend_from_slice(&whole(id)),
            StreamPart::Producers(_) | StreamPart::Producer(..) | StreamPart::ProducersEnd(_)
                if kind != Kind::Stream4 => {}
            StreamPart::Producers(producers) => {
                length(out, producers.limits.duration_s);
                length(out, producers.limits.marks);
                length(out, producers.len() as u64);
            }
            StreamPart::Producer(name, marks) => {
                self.string(out, name);
                length(out, marks.iter().len() as u64);
                for (mark, id) in marks.iter() {
                    self.string(out, mark);
                    write_short_id(out, id);
                }
            }
            StreamPart::ProducersEnd(producers) => {
                length(out, producers.added);
                length(out, producers.duplicates);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream of two nodes with a deleted entry, a group that has read it, and one whose name is a number: up to
    /// the times of its consumers.
    const STREAM: &str = "021000000000000003e800000000000000014044440000001800020101010201816e02846e616d65\
        050001020100010001010181780205010301c3e802010102018278780305010201c7d002020103018378787804\
        0501ff100000000000000fa00000000000000004404f4f0000001900030100010201816e02846e616d65050001\
        020100010001040184787878780505010201c3e802010105018578787878780605010001cbb802dffc02010185\
        6f746865720601010601ff055b580043e80147d0020602c00753880081ffffffffffffffff0000016747d00202\
        0200000000000003e800000000000000010068e5cf8b010000412c00000000000007d000000000000000020068\
        e5cf8b010000412c02";
    /// Its consumers, of whom one never got anything.
    const CONSUMERS: &str = "0163288a3486a2010000288a3486a20100000200000000000003e800000000000000010000\
        0000000007d000000000000000020164288a3486a2010000ffffffffffffffff00";

    fn bytes(hex: &str) -> Vec<u8> {
        let digit = |digit: u8| char::from(digit).to_digit(16).expect("a digit") as u8;
        hex.as_bytes().chunks(2).map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect()
    }

    /// Payloads of DUMP of Valkey 9.1 and of Redis 7.0, which knows no time active.
    #[test]
    fn streams_of_the_peers_are_read_and_written_as_they_are() {
        let of_redis = "01633b8a3486a20100000200000000000003e8000000000000000100000000000007d000000000\
            0000000201643b8a3486a201000000";
        for (kind, format, consumers) in [
            (Kind::Stream3, Format::Valkey80, CONSUMERS),
            (Kind::Stream2, Format::Redis10, of_redis),
        ] {
            let bytes = bytes(&[STREAM, consumers].concat());
            let mut reader = Reader::new(&bytes);
            let stream = decode(kind, &mut reader).expect("a peer has written it");
            assert_eq!(reader.at, bytes.len());
            assert_eq!(stream.entries.summary().len, 5);
            let mut out = Vec::new();
            assert_eq!(Encoder { format, compress: false }.stream(&mut out, &stream), kind);
            assert_eq!(out, bytes);
        }
    }

    /// Whatever byte is another one, the stream is refused or can be read and changed.
    #[test]
    fn a_damaged_stream_does_no_harm() {
        let whole = bytes(&[STREAM, CONSUMERS].concat());
        let mut accepted = 0;
        for at in 0..whole.len() {
            for bit in 0..8 {
                let mut bytes = whole.clone();
                bytes[at] ^= 1 << bit;
                let Ok(mut stream) = decode(Kind::Stream3, &mut Reader::new(&bytes)) else {
                    continue;
                };
                accepted += 1;
                let ids: Vec<StreamId> = stream.entries.iter().map(|entry| entry.id).collect();
                assert_eq!(ids.len() as u64, stream.entries.summary().len);
                assert!(
                    stream.entries.range_back(StreamId::ZERO, StreamId::MAX).count() == ids.len()
                );
                ids.iter().for_each(|id| assert!(stream.entries.remove(*id)));
            }
        }
        assert!(accepted > 0);
    }
}
