//! The positions of the words that a query matches: phrases, slop, and the distance for scores.

use tsubame_base::CompactSort;

use super::evaluate::Matched;
use super::{Kind, Node, Proximity, Scope};
use crate::segment::{Bitmap, Doc, Occurrence, Segment, to_bitmap, to_list};
use crate::{Context, Error};

/// The number of documents whose positions are in memory at a time.
const CHUNK_DOCS: usize = 1024;

/// An occurrence, after the index of its document in a list.
type Located = (u32, Occurrence);

impl Node {
    /// Returns `true` if every match has an occurrence of a word.
    fn has_positions(&self) -> bool {
        match &self.kind {
            Kind::Terms(scope, _) => matches!(scope, Scope::Text(_)),
            Kind::And(operands, _) => operands.iter().any(Self::has_positions),
            Kind::Or(operands) => !operands.is_empty() && operands.iter().all(Self::has_positions),
            _ => false,
        }
    }
}

/// Returns the documents of an intersection in which its words are close enough.
pub(super) fn filter(
    segment: &Segment,
    matched: &Matched<'_>,
    proximity: Proximity,
    cx: &mut Context<'_>,
) -> Result<Bitmap, Error> {
    let operands: Vec<_> = matched.operands.iter().filter(|it| it.node.has_positions()).collect();
    if operands.len() < 2 {
        return Ok(matched.docs.clone());
    }
    let (docs, mut kept) = (to_list(&matched.docs), Vec::new());
    visit_positions(segment, &operands, &docs, cx, |index, lists, cx| {
        let is_close = match proximity.is_in_order {
            true => is_close_in_order(lists, proximity),
            false => is_close_in_any_order(lists, proximity, cx)?,
        };
        kept.extend(is_close.then_some(docs[index]));
        Ok(())
    })?;
    Ok(to_bitmap(kept, segment.len()))
}

/// Returns for each document the root of the summed squares of the least distances between the
/// words of successive operands, rounded down. It is at least 1.
pub(super) fn distances(
    segment: &Segment,
    operands: &[&Matched<'_>],
    docs: &[Doc],
    cx: &mut Context<'_>,
) -> Result<Vec<f64>, Error> {
    let mut distances = vec![1.0; docs.len()];
    visit_positions(segment, operands, docs, cx, |index, lists, _| {
        let present = lists.iter().filter(|list| !list.is_empty());
        let squares =
            present.clone().zip(present.skip(1)).map(|(a, b)| least_distance(a, b).powi(2));
        distances[index] = squares.sum::<f64>().sqrt().floor().max(1.0);
        Ok(())
    })?;
    Ok(distances)
}

/// Calls `visit` with the index of each document and the sorted occurrences of each operand in it.
fn visit_positions(
    segment: &Segment,
    operands: &[&Matched<'_>],
    docs: &[Doc],
    cx: &mut Context<'_>,
    mut visit: impl FnMut(usize, &mut [&[Located]], &mut Context<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    for (number, chunk) in docs.chunks(CHUNK_DOCS).enumerate() {
        let (mut all, mut count) = (Vec::with_capacity(operands.len()), 0);
        for operand in operands {
            let mut list = Vec::new();
            collect(segment, operand, chunk, &mut list, cx)?;
            count += list.len();
            cx.charge(list.len())?;
            cx.check_room(count * size_of::<Located>())?;
            list.sort();
            list.dedup();
            all.push(list);
        }
        let (mut rests, mut lists) = (Vec::from_iter(all.iter().map(|it| &it[..])), Vec::new());
        for index in 0..chunk.len() {
            lists.clear();
            for rest in &mut rests {
                let len = rest.iter().take_while(|it| it.0 as usize == index).count();
                lists.extend(rest.split_off(..len));
            }
            cx.charge(lists.len() * (1 + lists.iter().map(|it| it.len()).max().unwrap_or(0)))?;
            visit(number * CHUNK_DOCS + index, &mut lists, cx)?;
        }
    }
    Ok(())
}

fn collect(
    segment: &Segment,
    matched: &Matched<'_>,
    docs: &[Doc],
    list: &mut Vec<Located>,
    cx: &mut Context<'_>,
) -> Result<(), Error> {
    let start = list.len();
    if let Kind::Terms(Scope::Text(fields), _) = matched.node.kind {
        for term in &matched.terms {
            cx.charge(segment.text.visit_cost(*term, docs.len() as u64))?;
            segment.text.visit_list(*term, docs, |index, posting| {
                let occurrences = posting.occurrences().filter(|it| fields >> it.field & 1 != 0);
                list.extend(occurrences.map(|it| (index as u32, it)));
            });
        }
    }
    for operand in &matched.operands {
        collect(segment, operand, docs, list, cx)?;
    }
    if matches!(matched.node.kind, Kind::And(..)) {
        // In a union, an intersection may have only some of its words in a document.
        let own = list.split_off(start);
        list.extend(own.into_iter().filter(|it| matched.docs.contains(docs[it.0 as usize])));
    }
    cx.check_room(size_of_val(&list[..]))
}

/// Returns `true` if `first` and `last` are close enough, with `count` words of the query from the
/// one to the other.
fn is_within(first: Occurrence, last: Occurrence, count: usize, proximity: Proximity) -> bool {
    let others = (u64::from(last.position - first.position) + 1).saturating_sub(count as u64);
    proximity.slop.is_none_or(|slop| others <= slop.into())
        && (!proximity.is_phrase || first.field == last.field)
}

fn is_close_in_order(lists: &mut [&[Located]], proximity: Proximity) -> bool {
    let (count, (starts, rest)) = (lists.len(), lists.split_first_mut().expect("two lists"));
    for (_, first) in starts.iter() {
        let mut last = *first;
        for list in rest.iter_mut() {
            *list = &list[list.iter().take_while(|it| it.1.position <= last.position).count()..];
            let Some((_, next)) = list.first() else { return false };
            last = *next;
        }
        if is_within(*first, last, count, proximity) {
            return true;
        }
    }
    false
}

/// Moves a window over the occurrences. Two operands cannot use the same position.
fn is_close_in_any_order(
    lists: &mut [&[Located]],
    proximity: Proximity,
    cx: &mut Context<'_>,
) -> Result<bool, Error> {
    loop {
        if lists.iter().any(|list| list.is_empty()) {
            return Ok(false);
        }
        cx.charge(lists.len())?;
        // Of two lists at the same position, the one that continues sooner moves on.
        lists.compact_sort_by_key(|list| {
            (list[0].1, list.get(1).map_or(u32::MAX, |it| it.1.position))
        });
        let shared = lists.windows(2).position(|pair| pair[0][0].1 == pair[1][0].1);
        let (first, last) = (lists[0][0].1, lists[lists.len() - 1][0].1);
        if shared.is_none() && is_within(first, last, lists.len(), proximity) {
            return Ok(true);
        }
        let moved = &mut lists[shared.unwrap_or(0)];
        *moved = &moved[1..];
    }
}

fn least_distance(mut a: &[Located], mut b: &[Located]) -> f64 {
    let mut least = u32::MAX;
    while let ([(_, x), a_rest @ ..], [(_, y), b_rest @ ..]) = (a, b) {
        least = least.min(x.position.abs_diff(y.position));
        if x < y { a = a_rest } else { b = b_rest }
    }
    least.into()
}
