//! Finds the words and tags by which documents match a query.

use tsubame_base::CompactSort;

use super::evaluate::{Evaluator, Matched};
use super::{Kind, Query, Scope};
use crate::segment::{Bitmap, to_list};
use crate::view::Address;
use crate::{Context, Error, Value, View};

/// The most terms of one document.
const TERMS_MAX: usize = 100;

/// The terms of all matches in a view. They are found together, so that a pattern is expanded once.
#[derive(Debug, Default)]
pub(crate) struct MatchedTerms {
    /// The scope of each leaf that has matches in a part, in the order of the query.
    scopes: Vec<Scope>,
    /// A document, an index into `scopes`, and the number of a term. Sorted.
    items: Vec<(Address, u32, u32)>,
}

impl MatchedTerms {
    pub(crate) fn new(query: &Query, view: &View, cx: &mut Context<'_>) -> Result<Self, Error> {
        let (mut this, ranges) = (Self::default(), query.find_ranges(view, cx)?);
        for (part, index) in view.parts.iter().zip(0..) {
            let evaluator = Evaluator::new(query, view, index, &ranges);
            let (matched, start) =
                (evaluator.evaluate(&query.root, &part.live, cx)?, this.items.len());
            this.add((view, index), &matched, &matched.docs, cx)?;
            this.items[start..].compact_sort();
        }
        Ok(this)
    }

    /// Returns the list of the terms of a document. A stem starts with `+`.
    pub(crate) fn of(&self, view: &View, address: Address) -> Value {
        let rest = &self.items[self.items.partition_point(|it| it.0 < address)..];
        let mut names = Vec::new();
        for (_, scope, term) in rest.iter().take_while(|it| it.0 == address).take(TERMS_MAX) {
            let terms = self.scopes[*scope as usize].terms(view.segment(address));
            let name = terms.map(|it| it.name(*term)).filter(|name| !names.contains(name));
            names.extend(name);
        }
        Value::List(names.into_iter().map(Value::text).collect())
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of_val(&self.scopes[..]) + size_of_val(&self.items[..])
    }

    /// Adds the terms of a node for those of its matches that are in `within`.
    fn add(
        &mut self,
        (view, part): (&View, u32),
        matched: &Matched<'_>,
        within: &Bitmap,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let within = within & &matched.docs;
        if let Kind::Terms(scope, _) = matched.node.kind
            && let Some(terms) = scope.terms(&view.parts[part as usize].segment)
        {
            let (docs, leaf) = (to_list(&within), self.scopes.len() as u32);
            self.scopes.push(scope);
            for term in &matched.terms {
                cx.charge(4 * terms.visit_cost(*term, docs.len() as u64))?;
                terms.visit_list(*term, &docs, |_, posting| {
                    let item = (Address { part, doc: posting.doc }, leaf, *term);
                    self.items.extend(scope.accepts(posting).then_some(item));
                });
                cx.check_room(self.heap_bytes())?;
            }
        }
        matched.operands.iter().try_for_each(|it| self.add((view, part), it, &within, cx))
    }
}
