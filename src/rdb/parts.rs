//! Writing a large value part by part, while it is shown: what comes before the first part is known from the beginning.

use super::code::Kind;
use super::encoder::{Encoder, REDIS_DEADLINE_MAX, Unsupported, length};
use crate::keyspace::{Entry, Obj, Usage};
use crate::types::list::NodeRef;
use crate::types::listpack::Value;
use crate::types::showing::Part;

/// Longer elements are not compressed: others wait meanwhile.
const PACKED_BYTES_MAX: usize = 64 * 1024;

/// How the parts of a value are written.
#[derive(Debug)]
pub struct Parts {
    encoder: Encoder,
    kind: Kind,
    /// No field of the hash has a deadline before this.
    first_deadline: u64,
}

impl Parts {
    /// Writes what comes before the parts of an entry's value. `None` for strings.
    pub fn begin(
        encoder: Encoder,
        out: &mut Vec<u8>,
        entry: &Entry,
        usage: Option<Usage>,
    ) -> Result<Option<Self>, Unsupported> {
        let mut first_deadline = 0;
        let kind = match entry.obj() {
            None | Some(Obj::Int(_) | Obj::Raw(_) | Obj::Long(_)) => return Ok(None),
            Some(Obj::List(_)) => Kind::ListNodes,
            Some(Obj::Set(_)) => Kind::Set,
            Some(Obj::Zset(_)) => Kind::Zset,
            Some(Obj::Hash(hash)) => encoder.kind_of_fields(hash)?,
            Some(Obj::Stream(stream)) => encoder.kind_of_stream(stream),
        };
        encoder.key_head(out, entry, usage);
        out.push(kind.number());
        encoder.string(out, entry.key_bytes());
        match entry.obj() {
            Some(Obj::List(list)) => length(out, list.node_count() as u64),
            Some(Obj::Set(set)) => length(out, set.len() as u64),
            Some(Obj::Zset(zset)) => length(out, zset.len() as u64),
            Some(Obj::Hash(hash)) => {
                first_deadline = hash.min_deadline().unwrap_or(0).min(REDIS_DEADLINE_MAX);
                encoder.fields_head(out, kind, hash, first_deadline);
            }
            Some(Obj::Stream(stream)) => length(out, stream.entries.node_count() as u64),
            _ => unreachable!("strings have no parts"),
        }
        Ok(Some(Self { encoder, kind, first_deadline }))
    }

    pub fn write(&self, out: &mut Vec<u8>, part: Part<'_>) {
        let encoder = |len: usize| Encoder {
            compress: self.encoder.compress && len <= PACKED_BYTES_MAX,
            ..self.encoder
        };
        match part {
            Part::Member(member) => encoder(member.len()).string(out, member),
            Part::Scored(member, score) => {
                encoder(member.len()).string(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
            Part::Field { name, value, deadline } => {
                let fields = (self.kind, self.first_deadline);
                let (name, value) = (Value::Str(name), Value::Str(value));
                encoder(name.len().max(value.len())).field(out, fields, name, value, deadline);
            }
            Part::ListNode(NodeRef::Plain(element)) => {
                encoder(element.len()).list_node(out, NodeRef::Plain(element));
            }
            Part::ListNode(node) => self.encoder.list_node(out, node),
            Part::StreamNode(first, node) => self.encoder.stream_node(out, first, node),
            Part::Stream(part) => self.encoder.stream_part(out, self.kind, part),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::rdb::Format;
    use crate::types::showing::{Show, Viewer};
    use crate::types::stream::{Delivery, Group, NOBODY, NodeLimits, Stream, StreamId};

    struct Written(Parts, Mutex<Vec<u8>>);

    impl Viewer for Written {
        fn see(&self, part: Part<'_>) {
            self.0.write(&mut self.1.lock(), part);
        }

        fn follow(&self, _: &[u8]) {}

        fn inherit(&self, _: Box<dyn Show + Send>, _: usize) {}
    }

    fn name(rng: &mut StdRng) -> Vec<u8> {
        // One of them is empty.
        "x".repeat(rng.random_range(0..4)).into_bytes()
    }

    fn change(stream: &mut Stream, rng: &mut StdRng) {
        match rng.random_range(0..60) {
            0 => _ = stream.groups.remove(&name(rng)),
            1 => _ = stream.groups.add(&name(rng), Group::new(StreamId::new(3, 4), Some(5))),
            2 => _ = stream.record(),
            3 => stream.keep(),
            4 => stream.undo(),
            5 => _ = stream.groups.release(StreamId::new(1, rng.random_range(0..500))),
            10..20 => {
                let (producer, mark) = (name(rng), rng.random_range(0..90u8));
                let id = StreamId::new(1, rng.random_range(0..500));
                stream.producers_mut().mark(&producer, &[mark], id, 1);
            }
            6..10 => {
                let id = stream.entries.next_id(0).expect("there are more");
                stream.entries.push(id, &[(b"a", b"b")], NodeLimits { bytes: 0, entries: 5 });
            }
            _ => {}
        }
        let Some(group) = stream.groups.get_mut(&name(rng)) else { return };
        let consumer = name(rng);
        let consumer = group.join(&consumer, 7).or_else(|| group.find(&consumer));
        let consumer = consumer.expect("it has joined");
        match rng.random_range(0..40) {
            0 => {
                group.leave(consumer);
                return;
            }
            1 => group.last_id = StreamId::new(1, rng.random_range(0..500)),
            2 => group.note_seen(consumer, rng.random_range(0..500), true),
            _ => {}
        }
        for _ in 0..rng.random_range(0..40) {
            let id = StreamId::new(rng.random_range(1..3), rng.random_range(0..500));
            match rng.random_range(0..9) {
                0..4 => group.deliver(id, Delivery { at_ms: 8, count: id.seq, consumer }),
                4 => group.deliver(id, Delivery { at_ms: 0, count: 1, consumer: NOBODY }),
                _ => _ = group.release(id),
            }
        }
    }

    /// While its groups change, come, go and come back, a stream is written as it was, to the byte.
    #[test]
    fn a_stream_is_written_part_by_part_as_it_was() {
        let encoder = Encoder { format: Format::Valkey80, compress: false };
        for _ in 0..300 {
            let seed = rand::random();
            let mut rng = StdRng::seed_from_u64(seed);
            let mut stream = Stream::default();
            (0..rng.random_range(0..100)).for_each(|_| change(&mut stream, &mut rng));
            stream.keep();
            let mut entry = Entry::object(b"key", Obj::Stream(Box::new(stream)), None);
            let mut expected = Vec::new();
            encoder.entry(&mut expected, &entry, None).expect("a stream fits every format");
            let mut begin = Vec::new();
            let parts = Parts::begin(encoder, &mut begin, &entry, None);
            let parts = parts.expect("it fits").expect("no string");
            let written = Arc::new(Written(parts, Mutex::new(begin)));
            let Some(Obj::Stream(stream)) = entry.obj_mut() else { panic!("it is a stream") };
            stream.show_to(written.clone());
            let mut changes_left = rng.random_range(0..100);
            loop {
                if changes_left > 0 && rng.random() {
                    changes_left -= 1;
                    change(stream, &mut rng);
                } else {
                    // Nobody is shown a value in the middle of a script.
                    if rng.random() {
                        stream.keep()
                    } else {
                        stream.undo()
                    }
                    if stream.show_on(rng.random_range(1..90)) {
                        break;
                    }
                }
            }
            stream.end_showing();
            assert!(*written.1.lock() == expected, "seed {seed}");
        }
    }
}
