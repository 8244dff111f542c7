//! Finds the words and tags by which documents match a query.

use tsubame_base::CompactSort;

use super::evaluate::{Evaluator, Matched};
use super::{Kind, Query};
use crate::segment::{Bitmap, Doc, Segment, to_bitmap};
use crate::view::Address;
use crate::{Context, Error, Value, View};

/// The most terms of one document.
const TERMS_MAX: usize = 100;

impl Query {
    /// Returns a list of terms for each of some distinct documents, in the order of the query. A stem
    /// starts with `+`.
    pub(crate) fn matched_terms(
        &self,
        view: &View,
        addresses: &[Address],
        cx: &mut Context<'_>,
    ) -> Result<Vec<Value>, Error> {
        let (mut sorted, ranges) = (addresses.to_vec(), vec![None; self.distances.len()]);
        sorted.compact_sort();
        let mut lists = Vec::new();
        for group in sorted.chunk_by(|a, b| a.part == b.part) {
            let (segment, docs) =
                (view.segment(group[0]), Vec::from_iter(group.iter().map(|it| it.doc)));
            let within = to_bitmap(docs.clone(), segment.len());
            let matched = Evaluator::new(self, view, group[0].part, &ranges)
                .evaluate(&self.root, &within, cx)?;
            let mut found = vec![Vec::new(); docs.len()];
            collect(segment, &matched, &within, (&docs, &mut found), cx)?;
            lists.extend(found);
        }
        cx.check_room(lists.iter().flatten().map(|it| size_of::<Value>() + it.len()).sum())?;
        let list = |address| &lists[sorted.partition_point(|it| it < address)];
        let value =
            |terms: &Vec<&[u8]>| Value::List(terms.iter().map(|it| Value::text(it)).collect());
        Ok(addresses.iter().map(list).map(value).collect())
    }
}

/// Adds the terms of a node to the lists of those `docs` that are in `within` and match it.
fn collect<'a>(
    segment: &'a Segment,
    matched: &Matched<'_>,
    within: &Bitmap,
    (docs, lists): (&[Doc], &mut [Vec<&'a [u8]>]),
    cx: &mut Context<'_>,
) -> Result<(), Error> {
    let within = within & &matched.docs;
    if let Kind::Terms(scope, _) = matched.node.kind
        && let Some(terms) = scope.terms(segment)
    {
        for term in &matched.terms {
            cx.charge(4 * terms.visit_cost(*term, docs.len() as u64))?;
            terms.visit_list(*term, docs, |index, posting| {
                let (list, name) = (&mut lists[index], terms.name(*term));
                let is_match = within.contains(posting.doc) && scope.accepts(posting);
                if is_match && list.len() < TERMS_MAX && !list.contains(&name) {
                    list.push(name);
                }
            });
        }
    }
    matched.operands.iter().try_for_each(|it| collect(segment, it, &within, (docs, lists), cx))
}
