//! What all requests on an index have in common, on one server and in a cluster.

use std::collections::{BTreeSet, HashSet};

use crate::strings::hasher;
use crate::wire;
use crate::{Context, Definition, Error, Name, Query, View};

/// In a cluster, a page that ends beyond this row reads its documents after the keys are merged.
const EAGER_ROWS_MAX: usize = 1000;

/// Which [`Corpus`](crate::Corpus) the shards of a cluster need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CorpusNeed {
    None,
    /// Every corpus gives the same result, provided that all shards use the same one.
    Any,
    Measured,
}

/// A request that runs on one view, or on the view of each shard of a cluster.
///
/// A method fails with [`Error::Invalid`] at the memory limit or for malformed input, and with the
/// errors of the host. A plan runs at most once.
pub trait Plan {
    type Output;

    /// Returns the length of the shortest start of the schema that has all fields that are used.
    fn field_count(&self, definition: &Definition) -> usize;

    /// Returns the query whose scores need a [`Corpus`](crate::Corpus) in a cluster.
    fn scored_query(&self) -> Option<&Query> {
        None
    }

    fn corpus_need(&self) -> CorpusNeed {
        self.scored_query().map_or(CorpusNeed::None, |_| CorpusNeed::Measured)
    }

    /// Runs on a view that has all documents.
    fn run(&mut self, view: View, cx: &mut Context<'_>) -> Result<Self::Output, Error>;

    /// Runs on a view that has some of the documents, and returns an input for [`Plan::combine`].
    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error>;

    /// Returns what [`Plan::run_part`] has left out, for the matches in a view that has only the keys
    /// of [`Host::look_up`](crate::Host::look_up).
    fn read_part(&mut self, _: View, _: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        Err(wire::malformed())
    }

    /// Returns the result for all documents. Ties are in the order of `parts`.
    fn combine(&mut self, parts: &[&[u8]], cx: &mut Context<'_>) -> Result<Self::Output, Error>;
}

pub(crate) fn is_deep_page(offset: usize, count: usize) -> bool {
    offset > 0 && offset.saturating_add(count) > EAGER_ROWS_MAX
}

/// Returns the distinct tags of the field at this position of the schema.
#[derive(Debug)]
pub struct TagValues(pub usize);

impl Plan for TagValues {
    type Output = BTreeSet<Name>;

    fn field_count(&self, _: &Definition) -> usize {
        self.0 + 1
    }

    fn run(&mut self, view: View, cx: &mut Context<'_>) -> Result<Self::Output, Error> {
        let mut found = HashSet::with_hasher(hasher().clone());
        for part in &view.parts {
            let Some(tags) = part.segment.column(self.0).map(|it| &it.tags) else { continue };
            for term in 0..tags.len() {
                cx.charge(5)?;
                if found.contains(tags.name(term)) {
                    continue;
                }
                let mut is_used = part.live_count == part.segment.len();
                if !is_used {
                    cx.charge(tags.count(term) as usize)?;
                    tags.visit(term, |it| is_used = is_used || part.live.contains(it.doc));
                }
                if is_used && found.insert(tags.name(term)) {
                    cx.retain(tags.name(term).len() + 48)?;
                }
            }
        }
        Ok(found.into_iter().map(Name::from).collect())
    }

    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        self.run(view, cx).map(|tags| wire::encode(&tags))
    }

    fn combine(&mut self, parts: &[&[u8]], _: &mut Context<'_>) -> Result<Self::Output, Error> {
        Ok(wire::decode_all::<Vec<Name>>(parts)?.into_iter().flatten().collect())
    }
}
