//! Compares a stream with a plain list of its entries, and with its own earlier state after a
//! rollback.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::node_compression::CompressibleNodes;

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Debug, Clone)]
enum Op {
    Push { ms: u64, fields: Fields },
    Delete { at: usize, ref_policy: RefPolicy },
    Trim { max_len: Option<u64>, at: usize, is_approximate: bool, ref_policy: RefPolicy },
    AddGroup(u8),
    RemoveGroup(u8),
    SetGroup { group: u8, at: usize },
    Read { group: u8, consumer: u8, count: usize },
    Acknowledge { group: u8, at: usize },
    DeleteConsumer { group: u8, consumer: u8 },
    RecordIid { producer: u8, iid: u8 },
}

const LIMITS: StreamNodeLimits = StreamNodeLimits { bytes: 300, entries: 6 };

fn name(letter: u8) -> [u8; 1] {
    [b'a' + letter]
}

fn ids(stream: &Stream) -> Vec<StreamId> {
    stream.entries.iter().map(|entry| entry.id).collect()
}

impl Op {
    /// Applies the operation and returns the IDs of the deleted entries.
    fn apply(&self, stream: &mut Stream, now_ms: u64) -> Vec<StreamId> {
        let all = ids(stream);
        let id_at = |at: usize| all.get(at % all.len().max(1)).copied().unwrap_or(StreamId::MAX);
        let can_delete = |stream: &Stream, id: &StreamId, ref_policy| {
            ref_policy != RefPolicy::Acked || !stream.groups.is_referenced(*id)
        };
        match self {
            Self::Push { ms, fields } => {
                let last = stream.entries.metadata().last_id;
                let id = stream.entries.next_id(last.ms + ms).expect("IDs are not exhausted");
                let fields: Vec<Field<'_>> = fields.iter().map(|(n, v)| (&**n, &**v)).collect();
                stream.entries.push(id, &fields, LIMITS);
            }
            Self::Delete { at, ref_policy } => {
                let id = id_at(*at);
                let should_delete = all.contains(&id) && can_delete(stream, &id, *ref_policy);
                let done = stream.delete(id, *ref_policy) == DeleteOutcome::Deleted;
                assert_eq!(done, should_delete);
                return if should_delete { vec![id] } else { vec![] };
            }
            Self::Trim { max_len, at, is_approximate, ref_policy } => {
                let strategy =
                    max_len.map_or(TrimStrategy::MinId(id_at(*at)), TrimStrategy::MaxLen);
                let surplus = max_len
                    .map_or(usize::MAX, |strategy| all.len().saturating_sub(strategy as usize));
                let expected =
                    all.iter().filter(|id| strategy != TrimStrategy::MinId(**id)).copied();
                let expected = expected.take_while(|id| max_len.is_some() || *id < id_at(*at));
                let expected = expected.filter(|id| can_delete(stream, id, *ref_policy));
                let expected: Vec<StreamId> = expected.take(surplus).collect();
                let trim = TrimOptions { strategy, is_approximate: *is_approximate, limit: 0 };
                let deleted = stream.trim(&trim, *ref_policy);
                if *is_approximate && *ref_policy == RefPolicy::KeepRef {
                    assert!(deleted as usize <= expected.len());
                    return expected[..deleted as usize].to_vec();
                }
                assert_eq!(deleted as usize, expected.len());
                return expected;
            }
            Self::AddGroup(group) => {
                stream.groups.add(&name(*group), Group::new(StreamId::ZERO, None));
            }
            Self::RemoveGroup(group) => {
                stream.groups.remove(&name(*group));
            }
            Self::SetGroup { group, at } => {
                if let Some(group) = stream.groups.get_mut(&name(*group)) {
                    (group.last_id, group.entries_read) = (id_at(*at), Some(*at as i64));
                }
            }
            Self::Read { group, consumer, count } => {
                let Stream { entries, groups, .. } = stream;
                let Some(group) = groups.get_mut(&name(*group)) else { return vec![] };
                group.create_consumer(&name(*consumer), now_ms);
                let consumer =
                    group.find_consumer(&name(*consumer)).expect("the consumer was just created");
                let next = group.last_id.next().unwrap_or(StreamId::MAX);
                for entry in entries.range(next, StreamId::MAX).take(*count) {
                    group.advance(entries, entry.id);
                    group.set_pending(
                        entry.id,
                        PendingEntry { delivered_at_ms: now_ms, delivery_count: 1, consumer },
                    );
                }
                group.record_seen(consumer, now_ms, *count > 0);
            }
            Self::Acknowledge { group, at } => {
                let Some(group) = stream.groups.get_mut(&name(*group)) else { return vec![] };
                let index = at % group.pending().len().max(1);
                if let Some(id) = group.pending().keys().nth(index).copied() {
                    assert!(
                        group.remove_pending(id).is_some() && group.remove_pending(id).is_none()
                    );
                }
            }
            Self::RecordIid { producer, iid } => {
                let id = stream.entries.metadata().last_id;
                stream.record_iid(&name(*producer), &name(*iid), id, id.ms);
            }
            Self::DeleteConsumer { group, consumer } => {
                let Some(group) = stream.groups.get_mut(&name(*group)) else { return vec![] };
                if let Some(consumer) = group.find_consumer(&name(*consumer)) {
                    let pending = group.consumer(consumer).pending().len();
                    assert_eq!(group.delete_consumer(consumer), pending);
                }
            }
        }
        vec![]
    }
}

fn op() -> impl Strategy<Value = Op> {
    let text = || vec(any::<u8>(), 0..12);
    let field = prop_oneof![
        4 => text().prop_map(|value| vec![(b"temperature".to_vec(), value)]),
        2 => text().prop_map(|value| vec![(b"7".to_vec(), b"-129".to_vec()), (b"b".to_vec(), value)]),
        1 => vec((text(), text()), 1..5),
    ];
    let ref_policy = || {
        prop_oneof![
            2 => Just(RefPolicy::KeepRef),
            1 => Just(RefPolicy::DelRef),
            1 => Just(RefPolicy::Acked),
        ]
    };
    prop_oneof![
        2 => (0u8..3, 0u8..9).prop_map(|(producer, iid)| Op::RecordIid { producer, iid }),
        12 => (0u64..3, field).prop_map(|(ms, fields)| Op::Push { ms, fields }),
        4 => (0usize..99, ref_policy()).prop_map(|(at, ref_policy)| Op::Delete { at, ref_policy }),
        2 => (proptest::option::of(0u64..40), 0usize..99, any::<bool>(), ref_policy()).prop_map(
            |(max_len, at, is_approximate, ref_policy)| Op::Trim { max_len, at, is_approximate, ref_policy }
        ),
        2 => (0u8..3).prop_map(Op::AddGroup),
        1 => (0u8..3).prop_map(Op::RemoveGroup),
        1 => (0u8..3, 0usize..99).prop_map(|(group, at)| Op::SetGroup { group, at }),
        6 => (0u8..3, 0u8..4, 0usize..9)
            .prop_map(|(group, consumer, count)| Op::Read { group, consumer, count }),
        4 => (0u8..3, 0usize..99).prop_map(|(group, at)| Op::Acknowledge { group, at }),
        1 => (0u8..3, 0u8..4).prop_map(|(group, consumer)| Op::DeleteConsumer { group, consumer }),
    ]
}

/// Checks that the pending entries of each group match those of its consumers.
fn check_groups(stream: &Stream) {
    for (_, group) in stream.groups.iter() {
        for (id, pending_entry) in group.pending() {
            assert!(group.consumer(pending_entry.consumer).pending().contains(id));
        }
        let pending: usize = group.consumers().map(|consumer| consumer.pending().len()).sum();
        assert_eq!(pending, group.pending().len());
        assert!(group.consumers().map(|consumer| &consumer.name).is_sorted());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// Regardless of node boundaries, a stream holds the same entries as a plain list, in both
    /// directions and for any range.
    #[test]
    fn stream_matches_a_vec_model(ops in vec(op(), 0..90)) {
        let (mut stream, mut model) = (Stream::default(), Vec::<(StreamId, Fields)>::new());
        let mut added = 0;
        for op in &ops {
            let deleted = op.apply(&mut stream, 5);
            model.retain(|(id, _)| !deleted.contains(id));
            let metadata = stream.entries.metadata();
            if let Op::Push { fields, .. } = op {
                model.push((metadata.last_id, fields.clone()));
                added += 1;
            }
            prop_assert_eq!((metadata.len, metadata.entries_added), (model.len() as u64, added));
            let first = model.first().map_or(StreamId::ZERO, |(id, _)| *id);
            prop_assert_eq!(metadata.first_id, first);
            check_groups(&stream);
        }
        let to_owned = |entry: Entry<'_>| {
            let fields = entry.fields().map(|(name, value)| (name.to_vec(), value.to_vec()));
            (entry.id, fields.collect::<Fields>())
        };
        prop_assert_eq!(stream.entries.iter().map(to_owned).collect::<Vec<_>>(), model.clone());
        for (from, to) in [(0, 1), (3, 9), (0, 99)] {
            let part = model.get(from..to.min(model.len())).unwrap_or_default();
            let (Some(first), Some(last)) = (part.first(), part.last()) else { continue };
            let range: Vec<_> = stream.entries.range(first.0, last.0).map(to_owned).collect();
            prop_assert_eq!(&*range, part);
            let back: Vec<_> = stream.entries.range_rev(first.0, last.0).map(to_owned).collect();
            prop_assert!(back.iter().eq(part.iter().rev()));
            prop_assert_eq!(stream.entries.get(last.0).map(to_owned), Some(last.clone()));
        }
        prop_assert_eq!(stream.entries.last_entry_id(), model.last().map(|(id, _)| *id));
    }

}

proptest! {
    // Few cases, because each one scans the whole stream many times.
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Compression is invisible, with and without a prefix, and also to a rollback.
    #[test]
    fn compressed_stream_matches_an_uncompressed_one(
        len in 90..400usize,
        ops in vec((op(), 0..3), 0..30),
    ) {
        let mut stream = Stream::default();
        for n in 1..=len {
            let value = format!("{n:e>60}");
            stream.entries.push(StreamId::new(n as u64, 0), &[(b"e", value.as_bytes())], LIMITS);
        }
        let (mut plain, old, pending) = (stream.clone(), stream.debug_dump(), stream.entries.pending_bytes());
        stream.entries.compress_all();
        let is_compressed = |slot: &&slot::NodeSlot| matches!(slot, slot::NodeSlot::Compressed(_));
        let compressed = stream.entries.nodes.values().filter(is_compressed);
        prop_assert_eq!(compressed.clone().count(), stream.entries.node_count() - 9);
        prop_assert!(compressed.map(slot::NodeSlot::listpack_bytes).sum::<usize>() <= pending);
        prop_assert!(stream.start_recording());
        for (op, steps) in &ops {
            prop_assert_eq!(op.apply(&mut stream, 5), op.apply(&mut plain, 5));
            (0..*steps).for_each(|_| stream.entries.compress_step());
        }
        let backwards = stream.entries.range_rev(StreamId::ZERO, StreamId::MAX).map(|it| it.id);
        prop_assert!(backwards.eq(ids(&plain).into_iter().rev()));
        prop_assert_eq!(stream.debug_dump(), plain.debug_dump());
        stream.rollback();
        prop_assert_eq!(stream.debug_dump(), old);
    }

    /// Recording and committing do not change the behavior of a stream. A rollback restores it byte
    /// for byte, and it remains usable.
    #[test]
    fn commit_keeps_and_rollback_reverts_changes(
        before in vec(op(), 10..90),
        after in vec(op(), 0..60),
    ) {
        let mut stream = Stream::default();
        before.iter().for_each(|op| drop(op.apply(&mut stream, 5)));
        prop_assume!(stream.start_recording());
        let old = stream.debug_dump();
        let mut plain = stream.clone();
        prop_assert!(!plain.is_recording());
        for op in &after {
            op.apply(&mut stream, 9);
            op.apply(&mut plain, 9);
            prop_assert!(stream.is_recording() && stream.start_recording());
        }
        prop_assert_eq!(stream.debug_dump(), plain.debug_dump());
        stream.rollback();
        prop_assert!(!stream.is_recording());
        prop_assert_eq!(stream.debug_dump(), old);
        check_groups(&stream);
        stream.start_recording();
        after.iter().for_each(|op| drop(op.apply(&mut stream, 9)));
        stream.commit();
        prop_assert!(!stream.is_recording());
        prop_assert_eq!(stream.debug_dump(), plain.debug_dump());
    }
}

proptest! {
    /// With this many groups, `Groups` keeps a set of those that have pending entries.
    #[test]
    fn delref_reaches_every_one_of_many_groups(
        steps in vec((0..8, 0u8..12, 0u64..4, any::<bool>()), 0..200),
    ) {
        let mut groups = Groups::default();
        (4..100).for_each(|it| _ = groups.add(&name(it), Group::new(StreamId::ZERO, None)));
        for (op, group_name, ms, is_kept) in steps {
            let (group_name, id) = (name(group_name), StreamId { ms, seq: 1 });
            let deliver = |group: &mut Group| group.set_pending(id, group.nacked_entry(1));
            let is_pending = |all: &Groups| all.iter().any(|it| it.1.pending().contains_key(&id));
            groups.start_recording();
            match op {
                0..3 => groups.get_mut(&group_name).into_iter().for_each(deliver),
                3 => _ = groups.remove(&group_name),
                4 => {
                    let mut group = Group::new(StreamId::ZERO, None);
                    deliver(&mut group);
                    groups.add(&group_name, group);
                }
                _ => {
                    prop_assert_eq!(is_pending(&groups), groups.remove_pending(id));
                    prop_assert!(!is_pending(&groups));
                }
            }
            if is_kept { groups.commit() } else { groups.rollback() }
        }
    }
}

/// Checks the lag at different read positions, including those where it is unknown.
#[test]
fn lag_is_known_unless_unread_entries_were_deleted() {
    let mut stream = Stream::default();
    for ms in 1..=9 {
        stream.entries.push(StreamId::new(ms, 0), &[(b"name", b"value")], LIMITS);
    }
    let lag =
        |stream: &Stream, last, read| Group::new(StreamId::new(last, 0), read).lag(&stream.entries);
    assert_eq!(lag(&stream, 0, None), Some(9), "before the first entry");
    assert_eq!(lag(&stream, 1, None), Some(8), "at the first entry");
    assert_eq!(lag(&stream, 4, None), None, "somewhere");
    assert_eq!(lag(&stream, 4, Some(4)), Some(5), "counted");
    assert_eq!(lag(&stream, 9, None), Some(0), "at the last entry");
    stream.entries.remove(StreamId::new(6, 0));
    assert_eq!(lag(&stream, 4, Some(4)), None, "before a deleted entry");
    assert_eq!(lag(&stream, 6, Some(6)), None, "at a deleted entry");
    assert_eq!(lag(&stream, 7, Some(7)), Some(2), "after a deleted entry");
    assert_eq!(lag(&stream, 0, None), None);
    for ms in 1..=6 {
        stream.entries.remove(StreamId::new(ms, 0));
    }
    assert_eq!(lag(&stream, 0, None), Some(3), "before all entries ever added");
    assert_eq!(lag(&stream, 4, None), None, "among the deleted entries");
    assert_eq!(lag(&stream, 6, None), Some(3), "at the last deleted entry");
}
