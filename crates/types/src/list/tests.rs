use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::node_tiering::test_store::loader;

fn list_of(values: &[&str], limit: NodeLimit) -> List {
    let mut list = List::new();
    list.push(End::Tail, values.iter().map(|value| value.as_bytes()), limit);
    list
}

#[test]
fn list_is_two_words() {
    assert_eq!(size_of::<List>(), 16);
}

#[test]
fn converts_above_the_limit_and_back_at_half_of_it() {
    let limit = NodeLimit::new(4);
    let mut list = list_of(&["a", "b", "c", "d"], limit);
    assert_eq!(list.encoding(), "listpack");
    list.push(End::Tail, [&b"e"[..]], limit);
    assert_eq!(list.encoding(), "quicklist");
    for (len, encoding) in [(4, "quicklist"), (3, "quicklist"), (2, "listpack")] {
        assert!(list.remove_end(End::Tail, limit));
        assert_eq!((list.len(), list.encoding()), (len, encoding));
    }
    // All arguments of a command count towards the limit before the first one is pushed.
    let mut bulk = List::new();
    bulk.push(End::Tail, ["1", "2", "3", "4", "5"].map(str::as_bytes), limit);
    assert_eq!(bulk.encoding(), "quicklist");
}

#[test]
fn rotation_does_not_count_as_shrinking() {
    let limit = NodeLimit::new(4);
    let mut list = list_of(&["a", "b", "c", "d", "e"], limit);
    list.remove_range(3, 2, limit);
    assert_eq!((list.len(), list.encoding()), (3, "quicklist"));
    assert_eq!(list.rotate(End::Head, End::Tail, limit), Some(b"a".to_vec()));
    assert_eq!((list.len(), list.encoding()), (3, "quicklist"));
    assert_eq!(list.iter_copied().collect::<Vec<_>>(), [b"b", b"c", b"a"]);
    assert_eq!(List::new().rotate(End::Head, End::Tail, limit), None);
}

#[test]
fn failed_insert_may_still_convert() {
    let limit = NodeLimit::new(2);
    let mut list = list_of(&["a", "b"], limit);
    assert_eq!(list.insert(b"no such", b"x", true, limit, &mut loader()), Ok(false));
    assert_eq!((list.len(), list.encoding()), (2, "quicklist"));
}

#[test]
fn positions_follow_rank_count_and_maxlen() {
    for limit in [-2, 2] {
        let list = list_of(&["a", "b", "c", "1", "2", "3", "c", "c"], NodeLimit::new(limit));
        let check = |rank, count, maxlen, expected: &[usize]| {
            assert_eq!(
                list.positions(b"c", (rank, count, maxlen), &mut loader()),
                Ok(expected.to_vec())
            );
        };
        check(1, 1, 0, &[2]);
        check(2, 1, 0, &[6]);
        check(4, 1, 0, &[]);
        check(-1, 1, 0, &[7]);
        check(-3, 1, 0, &[2]);
        check(1, 0, 0, &[2, 6, 7]);
        check(-1, 2, 0, &[7, 6]);
        check(-1, 0, 2, &[7, 6]);
        check(1, 0, 2, &[]);
        check(i64::MIN, 0, 0, &[]);
    }
}

#[derive(Debug, Clone)]
enum Op {
    Push(bool, Vec<Vec<u8>>),
    Pop(bool),
    Insert(usize, Vec<u8>, bool),
    Set(i64, Vec<u8>),
    Remove(usize, usize, bool),
    RemoveRange(usize, usize),
    Trim(usize, usize),
    Rotate(bool, bool),
}

fn end(tail: bool) -> End {
    if tail { End::Tail } else { End::Head }
}

impl Op {
    fn apply(self, list: &mut List, model: &mut VecDeque<Vec<u8>>, limit: NodeLimit) {
        let len = model.len();
        match self {
            Op::Push(tail, values) => {
                list.push(end(tail), values.iter().map(Vec::as_slice), limit);
                for value in values {
                    if tail { model.push_back(value) } else { model.push_front(value) }
                }
            }
            Op::Pop(tail) => {
                let expected = if tail { model.pop_back() } else { model.pop_front() };
                assert_eq!(list.pop(end(tail), limit), expected);
            }
            Op::Insert(at, value, after) => {
                let pivot = model.get(at % len.max(1)).cloned().unwrap_or_default();
                let found = model.iter().position(|entry| *entry == pivot);
                assert_eq!(
                    list.insert(&pivot, &value, after, limit, &mut loader()),
                    Ok(found.is_some())
                );
                if let Some(found) = found {
                    model.insert(found + usize::from(after), value);
                }
            }
            Op::Set(index, value) => {
                let at = if index < 0 { index + len as i64 } else { index };
                let slot = usize::try_from(at).ok().and_then(|at| model.get_mut(at));
                assert_eq!(list.set(index, &value, limit), slot.is_some());
                if let Some(slot) = slot {
                    *slot = value;
                }
            }
            Op::Remove(at, max, tail) => {
                let value = model.get(at % len.max(1)).cloned().unwrap_or_default();
                let mut expected = 0;
                while expected < max {
                    let found = if tail {
                        model.iter().rposition(|entry| *entry == value)
                    } else {
                        model.iter().position(|entry| *entry == value)
                    };
                    let Some(found) = found else { break };
                    model.remove(found);
                    expected += 1;
                }
                assert_eq!(list.remove(&value, max, end(tail), limit, &mut loader()), Ok(expected));
            }
            Op::RemoveRange(start, count) => {
                list.remove_range(start, count, limit);
                let start = start.min(len);
                model.drain(start..(start + count).min(len));
            }
            Op::Trim(start, count) => {
                let start = start % (len + 1);
                list.trim(start, count, limit);
                model.truncate(start + count);
                model.drain(..start.min(model.len()));
            }
            Op::Rotate(from, to) => {
                let moved = if from { model.pop_back() } else { model.pop_front() };
                assert_eq!(list.rotate(end(from), end(to), limit), moved);
                if let Some(value) = moved {
                    if to { model.push_back(value) } else { model.push_front(value) }
                }
            }
        }
    }
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        6 => (0u8..12).prop_map(|int| int.to_string().into_bytes()),
        3 => proptest::collection::vec(any::<u8>(), 0..20),
        4 => (b'a'..b'd').prop_map(|byte| vec![byte; 70]),
        1 => (4080usize..4110).prop_map(|len| vec![b'x'; len]),
        1 => (8180usize..8200).prop_map(|len| vec![b'y'; len]),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    let at = 0usize..64;
    prop_oneof![
        5 => (any::<bool>(), proptest::collection::vec(value(), 1..5))
            .prop_map(|(tail, values)| Op::Push(tail, values)),
        3 => any::<bool>().prop_map(Op::Pop),
        4 => (at.clone(), value(), any::<bool>()).prop_map(|(a, v, b)| Op::Insert(a, v, b)),
        3 => (-20i64..20, value()).prop_map(|(index, value)| Op::Set(index, value)),
        1 => (at.clone(), 1usize..4, any::<bool>()).prop_map(|(a, n, b)| Op::Remove(a, n, b)),
        1 => (at.clone(), 0usize..9).prop_map(|(start, n)| Op::RemoveRange(start, n)),
        1 => (at, 0usize..30).prop_map(|(start, n)| Op::Trim(start, n)),
        1 => any::<(bool, bool)>().prop_map(|(from, to)| Op::Rotate(from, to)),
    ]
}

fn check_same(list: &List, other: &List) {
    list.check_invariants();
    assert!(list.iter_copied().eq(other.iter_copied()), "{list:?} is not {other:?}");
    assert_eq!((list.len(), list.encoding()), (other.len(), other.encoding()));
}

fn limit() -> impl Strategy<Value = NodeLimit> {
    (prop_oneof![Just(-1), Just(-2), 0i64..6], 0usize..4)
        .prop_map(|(size, depth)| NodeLimit::new(size).with_compress_depth(depth))
}

#[test]
fn removing_a_value_everywhere_decompresses_no_backlog() {
    let (mut list, limit) = (List::new(), NodeLimit::new(8));
    let jobs = (0..800).map(|n| format!("{:j>200}", n % 8).into_bytes()).collect();
    Op::Push(true, jobs).apply(&mut list, &mut VecDeque::new(), limit);
    let Repr::Quicklist(nodes) = &mut list.repr else { panic!("the list is long") };
    nodes.compress_all();
    let (before, job) = (nodes.heap_bytes(0), format!("{:j>200}", 3));
    assert_eq!(
        nodes.remove_value(job.as_bytes(), usize::MAX, End::Head, &mut loader()).ok(),
        Some(100)
    );
    assert!(nodes.heap_bytes(0) <= before);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// A list holds the same entries as a plain deque, for any node limit and compression
    /// depth.
    #[test]
    fn list_matches_a_deque(limit in limit(), ops in proptest::collection::vec(op(), 0..80)) {
        let (mut list, mut model) = (List::new(), VecDeque::new());
        for op in ops {
            op.apply(&mut list, &mut model, limit);
            list.check_invariants();
            let entries: Vec<_> = list.iter_copied().collect();
            prop_assert!(entries.iter().eq(&model), "{entries:?} is not {model:?}");
            prop_assert_eq!(list.len(), model.len());
        }
        for (index, value) in model.iter().enumerate() {
            let read = list.read(index as i64, |entry| entry.to_vec());
            prop_assert_eq!(read.as_ref(), Some(value));
            let (mut from, mut back) = (Vec::new(), Vec::new());
            list.for_each(index, usize::MAX, |entry| from.push(entry.to_vec()));
            prop_assert!(from.iter().eq(model.range(index..)));
            let (range, mut copies) = (index / 2..index, NodeCopies::default());
            let part = list.values(range.clone(), &mut copies).into_iter().map(Value::to_vec);
            prop_assert!(part.eq(model.range(range).cloned()));
            list.for_each_towards(End::Head, index, usize::MAX, |it| back.push(it.to_vec()));
            prop_assert!(back.iter().eq(model.range(..=index).rev()));
            let positions = list.positions(value, (1, 0, 0), &mut loader()).expect("no node is cold");
            prop_assert!(positions.iter().all(|&at| model[at] == *value));
            prop_assert!(positions.contains(&index));
        }
        prop_assert_eq!(list.read(model.len() as i64, |_| ()), None);
    }

    /// The same for a list whose interior nodes are compressed because they hold only integers.
    #[test]
    fn list_of_integers_matches_a_deque(ops in proptest::collection::vec(op(), 0..20)) {
        let (mut list, mut model, limit) = (List::new(), VecDeque::new(), NodeLimit::new(4));
        let ids = (0..84).map(|n| (1_700_000_000_000i64 + n).to_string().into_bytes()).collect();
        Op::Push(true, ids).apply(&mut list, &mut model, limit);
        prop_assert_eq!(list.compressed_nodes_max(), 5);
        for (index, expected) in model.iter().enumerate() {
            prop_assert_eq!(&list.read(index as i64, |it| it.to_vec()).expect("an entry"), expected);
            let mut range = Vec::new();
            list.for_each(index, 6, |entry| range.push(entry.to_vec()));
            prop_assert!(range.iter().eq(model.iter().skip(index).take(6)));
        }
        let old = list.clone();
        list.start_recording();
        for op in ops {
            op.apply(&mut list, &mut model, limit);
            list.check_invariants();
            prop_assert!(list.iter_copied().eq(model.iter().cloned()));
        }
        list.rollback();
        check_same(&list, &old);
    }

    /// The same while nodes are compressed in the background. Every node that could shrink is pending.
    #[test]
    fn list_with_pending_nodes_matches_a_deque(
        ops in proptest::collection::vec((op(), any::<bool>(), 0..9usize, 0..6), 0..12),
    ) {
        let (mut list, mut model, limit) = (List::new(), VecDeque::new(), NodeLimit::new(2));
        let jobs = |count| Vec::from_iter((0..count).map(|n| format!("{n:j>120}").into_bytes()));
        fn nodes(list: &mut List) -> Option<&mut dyn CompressibleNodes> {
            list.tiered_nodes_mut()?.as_compressible()
        }
        let check_pending = |mut list: List| {
            let (before, pending) = (list.heap_bytes(0), list.pending_bytes());
            let sizes = [false, true].map(|retries| {
                if let Some(nodes) = nodes(&mut list) {
                    retries.then(|| nodes.set_pending(true));
                    nodes.compress_all();
                }
                list.heap_bytes(0)
            });
            assert!(sizes[0] == sizes[1] && before <= sizes[0] + 2 * pending, "{before} {sizes:?}");
            before - sizes[0]
        };
        Op::Push(true, jobs(50)).apply(&mut list, &mut model, limit);
        prop_assert!(check_pending(list.clone()) > 9 * 150);
        let old = list.clone();
        list.start_recording();
        for (op, end, pushes, steps) in ops {
            (0..steps).for_each(|_| _ = nodes(&mut list).map(|nodes| nodes.compress_step()));
            op.apply(&mut list, &mut model, limit);
            Op::Push(end, jobs(pushes)).apply(&mut list, &mut model, limit);
            list.check_invariants();
            prop_assert!(list.iter_copied().eq(model.iter().cloned()));
        }
        check_pending(list.clone());
        list.rollback();
        check_same(&list, &old);
        check_pending(list);
    }

    /// Recording and committing do not change the behavior of a list. A rollback restores it,
    /// and it remains usable. The limit may have changed since the list was created.
    #[test]
    fn commit_keeps_and_rollback_reverts_changes(
        limits in (limit(), limit()),
        start in proptest::collection::vec(value(), 1..60),
        before in proptest::collection::vec(op(), 0..10),
        after in proptest::collection::vec(op(), 0..40),
    ) {
        let (mut list, mut model) = (List::new(), VecDeque::new());
        Op::Push(true, start).apply(&mut list, &mut model, limits.0);
        before.into_iter().for_each(|op| op.apply(&mut list, &mut model, limits.0));
        let (old, mut plain) = (list.clone(), list.clone());
        prop_assume!(list.start_recording());
        for round in 0..2 {
            let mut model = model.clone();
            for op in &after {
                op.clone().apply(&mut list, &mut model.clone(), limits.1);
                op.clone().apply(&mut plain, &mut model, limits.1);
                prop_assert!(list.is_recording() && list.start_recording());
                check_same(&list, &plain);
                check_same(&list.clone(), &plain);
            }
            if round == 0 {
                list.rollback();
                prop_assert!(!list.is_recording());
                check_same(&list, &old);
                list.start_recording();
                plain = old.clone();
            }
        }
        list.commit();
        prop_assert!(!list.is_recording());
        check_same(&list, &plain);
        prop_assert_eq!(list.encoding() == "listpack", matches!(list.repr, Repr::Packed(_)));
    }
}
