//! Serializes a large value part by part during an incremental snapshot. The header is written
//! first, from the state at the snapshot point.

use tsubame_types::list::NodeRef;
use tsubame_types::listpack::Value;
use tsubame_types::snapshot::{CompressedNode, SnapshotPart};

use super::code::{NODE_COMPRESSED, NODE_PACKED, NODE_PLAIN, RdbType, item};
use super::encoder::{
    ENCODING_LZF, Encoder, REDIS_FIELD_EXPIRY_MAX, Unsupported, write_bytes, write_length,
    write_relative_expiry,
};
use super::module::{extension_type, write_module_id};
use super::stream::raw_id;
use crate::object::value::ModuleItem;
use crate::object::{Entry, Obj, Usage};

/// Longer elements are not compressed, because that would block other clients.
const COMPRESS_BYTES_MAX: usize = 64 * 1024;

/// Encodes the parts of one value.
#[derive(Debug, Clone, Copy)]
pub struct PartEncoder {
    encoder: Encoder,
    kind: RdbType,
    /// No element expires before this time.
    min_expiry_ms: u64,
    has_producers: bool,
}

impl PartEncoder {
    /// Writes the key and the header of its value, which must be an object. Only a native snapshot
    /// can have `compressed_nodes`.
    pub fn start(
        encoder: Encoder,
        out: &mut Vec<u8>,
        (entry, usage): (&Entry, Option<Usage>),
        compressed_nodes: bool,
    ) -> Result<Self, Unsupported> {
        let obj = entry.obj().expect("a large value is an object");
        let native = match obj {
            Obj::List(_) if compressed_nodes => Some(RdbType::NativeList),
            Obj::Stream(_) if compressed_nodes => Some(RdbType::NativeStream),
            _ => None,
        };
        let write_type = |out: &mut Vec<u8>, kind: RdbType| {
            encoder.key_metadata(out, entry, usage);
            out.push(native.unwrap_or(kind).code());
            encoder.string(out, entry.key_bytes());
        };
        Ok(match Self::start_value(encoder, out, obj, write_type)? {
            Some(this) => Self { kind: native.map_or(this.kind, RdbType::standard), ..this },
            None => {
                write_type(out, RdbType::String);
                Self { encoder, kind: RdbType::String, min_expiry_ms: 0, has_producers: false }
            }
        })
    }

    /// Writes the header of a value, or returns `None` for a string. `write_type` writes what precedes the value.
    pub(super) fn start_value(
        encoder: Encoder,
        out: &mut Vec<u8>,
        obj: &Obj,
        write_type: impl FnOnce(&mut Vec<u8>, RdbType),
    ) -> Result<Option<Self>, Unsupported> {
        let mut min_expiry_ms = 0;
        let kind = match obj {
            Obj::Int(_) | Obj::Raw(_) | Obj::Long(_) => return Ok(None),
            Obj::List(_) => RdbType::ListQuicklist2,
            Obj::Set(set) => encoder.set_type(set)?,
            Obj::Zset(_) => RdbType::Zset,
            Obj::Hash(hash) => encoder.hash_type(hash)?,
            Obj::Stream(stream) => encoder.stream_type(stream),
            Obj::Extension(value) => extension_type(&**value),
        };
        write_type(out, kind);
        match obj {
            Obj::List(list) => write_length(out, list.node_count() as u64),
            Obj::Set(set) => {
                if let Some(at) = set.min_expiry_ms() {
                    min_expiry_ms = at;
                    out.extend_from_slice(&at.to_le_bytes());
                }
                write_length(out, set.len() as u64);
            }
            Obj::Zset(zset) => write_length(out, zset.len() as u64),
            Obj::Hash(hash) => {
                min_expiry_ms = hash.min_expiry_ms().unwrap_or(0).min(REDIS_FIELD_EXPIRY_MAX);
                encoder.hash_header(out, kind, hash, min_expiry_ms);
            }
            Obj::Stream(stream) => write_length(out, stream.entries.node_count() as u64),
            Obj::Extension(value) => write_module_id(out, &**value),
            _ => unreachable!("strings have no parts"),
        }
        let has_producers = matches!(obj, Obj::Stream(stream) if stream.producers().is_some());
        Ok(Some(Self { encoder, kind, min_expiry_ms, has_producers }))
    }

    /// Returns `true` if the part has a [short backlen](super::Format::with_short_backlens).
    pub fn write(&self, out: &mut Vec<u8>, part: SnapshotPart<'_>) -> bool {
        let encoder = |len: usize| Encoder {
            compress: self.encoder.compress && len <= COMPRESS_BYTES_MAX,
            ..self.encoder
        };
        match part {
            SnapshotPart::Member(member) => {
                if self.kind == RdbType::SetTtls {
                    write_relative_expiry(out, None, self.min_expiry_ms);
                }
                encoder(member.len()).string(out, member);
            }
            SnapshotPart::ExpiringMember(member, at) => {
                write_relative_expiry(out, Some(at), self.min_expiry_ms);
                encoder(member.len()).string(out, member);
            }
            SnapshotPart::ScoredMember(member, score) => {
                encoder(member.len()).string(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
            SnapshotPart::Field { name, value, expires_at_ms } => {
                let fields = (self.kind, self.min_expiry_ms);
                let (name, value) = (Value::Str(name), Value::Str(value));
                encoder(name.len().max(value.len())).field(out, fields, name, value, expires_at_ms);
            }
            SnapshotPart::ListNode(NodeRef::Plain(element)) => {
                encoder(element.len()).list_node(out, NodeRef::Plain(element));
            }
            SnapshotPart::ListNode(node) => return self.encoder.list_node(out, node),
            SnapshotPart::StreamNode(first, node) => {
                return self.encoder.stream_node(out, first, node);
            }
            SnapshotPart::CompressedNode(CompressedNode::List { is_plain, payload }) => {
                out.push(NODE_COMPRESSED | if is_plain { NODE_PLAIN } else { NODE_PACKED });
                write_bytes(out, payload);
            }
            SnapshotPart::CompressedNode(CompressedNode::Stream {
                first,
                prefix,
                new_prefix,
                payload,
            }) => {
                self.encoder.raw_string(
                    out,
                    &[&raw_id(first)[..], &prefix.to_le_bytes(), new_prefix].concat(),
                );
                write_bytes(out, payload);
            }
            SnapshotPart::StringHeader { len, lzf_len } => {
                if let Some(lzf_len) = lzf_len {
                    out.push(ENCODING_LZF);
                    write_length(out, lzf_len as u64);
                }
                write_length(out, len as u64);
            }
            SnapshotPart::StringPiece(piece) => out.extend_from_slice(piece),
            SnapshotPart::ColdNode(_) => unreachable!("the sink reads a cold node first"),
            SnapshotPart::Stream(part) => self.encoder.stream_part(out, self.kind, part),
            SnapshotPart::Module(item @ ModuleItem::Bytes(bytes)) => {
                encoder(bytes.len()).module_item(out, self.kind, item);
            }
            SnapshotPart::Module(item) => self.encoder.module_item(out, self.kind, item),
        }
        false
    }

    /// Writes what follows the last part.
    pub fn finish(&self, out: &mut Vec<u8>) {
        if self.kind == RdbType::Module {
            out.push(item::END);
        }
        self.encoder.end_stream(out, self.kind, self.has_producers);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotSink};
    use tsubame_types::stream::{Group, PendingEntry, Stream, StreamId, StreamNodeLimits, UNOWNED};

    use super::*;
    use crate::rdb::Format;

    struct RecordingSink(PartEncoder, Mutex<Vec<u8>>);

    impl SnapshotSink for RecordingSink {
        fn write_part(&self, part: SnapshotPart<'_>) {
            self.0.write(&mut self.1.lock(), part);
        }

        fn on_rename(&self, _: &[u8]) {}

        fn take_ownership(&self, _: Box<dyn IncrementalSnapshot + Send>, _: usize) {}
    }

    fn random_name(rng: &mut StdRng) -> Vec<u8> {
        // This includes the empty name.
        "x".repeat(rng.random_range(0..4)).into_bytes()
    }

    fn mutate(stream: &mut Stream, rng: &mut StdRng) {
        match rng.random_range(0..60) {
            0 => _ = stream.groups.remove(&random_name(rng)),
            1 => _ = stream.groups.add(&random_name(rng), Group::new(StreamId::new(3, 4), Some(5))),
            2 => _ = stream.start_recording(),
            3 => stream.commit(),
            4 => stream.rollback(),
            5 => _ = stream.groups.remove_pending(StreamId::new(1, rng.random_range(0..500))),
            10..20 => {
                let (producer, mark) = (random_name(rng), rng.random_range(0..90u8));
                let id = StreamId::new(1, rng.random_range(0..500));
                stream.record_iid(&producer, &[mark], id, 1);
            }
            6..10 => {
                let id = stream.entries.next_id(0).expect("IDs are not exhausted");
                stream.entries.push(id, &[(b"a", b"b")], StreamNodeLimits { bytes: 0, entries: 5 });
            }
            _ => {}
        }
        let Some(group) = stream.groups.get_mut(&random_name(rng)) else { return };
        let consumer = random_name(rng);
        let consumer =
            group.create_consumer(&consumer, 7).or_else(|| group.find_consumer(&consumer));
        let consumer = consumer.expect("the consumer exists");
        match rng.random_range(0..40) {
            0 => {
                group.delete_consumer(consumer);
                return;
            }
            1 => group.last_id = StreamId::new(1, rng.random_range(0..500)),
            2 => group.record_seen(consumer, rng.random_range(0..500), true),
            _ => {}
        }
        for _ in 0..rng.random_range(0..40) {
            let id = StreamId::new(rng.random_range(1..3), rng.random_range(0..500));
            match rng.random_range(0..9) {
                0..4 => group.set_pending(
                    id,
                    PendingEntry { delivered_at_ms: 8, delivery_count: id.seq, consumer },
                ),
                4 => group.set_pending(
                    id,
                    PendingEntry { delivered_at_ms: 0, delivery_count: 1, consumer: UNOWNED },
                ),
                _ => _ = group.remove_pending(id),
            }
        }
    }

    /// The output is byte-identical to a one-shot dump, even if groups are changed, deleted and
    /// recreated during the copy.
    #[test]
    fn incremental_stream_copy_matches_the_snapshot_point() {
        let encoder = Encoder { format: Format::Valkey80, compress: false };
        for _ in 0..300 {
            let seed = rand::random();
            let mut rng = StdRng::seed_from_u64(seed);
            let mut stream = Stream::default();
            (0..rng.random_range(0..100)).for_each(|_| mutate(&mut stream, &mut rng));
            stream.commit();
            let mut entry = Entry::object(b"key", Obj::Stream(Box::new(stream)), None);
            let mut expected = Vec::new();
            encoder.entry(&mut expected, &entry, None).expect("every format supports streams");
            let mut header = Vec::new();
            let parts = PartEncoder::start(encoder, &mut header, (&entry, None), false);
            let parts = parts.expect("every format supports streams");
            let written = Arc::new(RecordingSink(parts, Mutex::new(header)));
            let Some(Obj::Stream(stream)) = entry.obj_mut() else { panic!("expected a stream") };
            stream.start_snapshot(written.clone());
            let mut changes_left = rng.random_range(0..100);
            loop {
                if changes_left > 0 && rng.random() {
                    changes_left -= 1;
                    mutate(stream, &mut rng);
                } else {
                    // A snapshot never advances in the middle of a script.
                    if rng.random() {
                        stream.commit()
                    } else {
                        stream.rollback()
                    }
                    if stream.snapshot_step(rng.random_range(1..90)) {
                        break;
                    }
                }
            }
            stream.end_snapshot();
            assert!(*written.1.lock() == expected, "seed {seed}");
        }
    }
}
