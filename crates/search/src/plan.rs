//! What all requests on an index have in common, on one server and in a cluster.

use std::collections::BTreeSet;

use crate::wire;
use crate::{Context, Definition, Error, Name, Query, View};

/// A request that runs on one view, or on the view of each shard of a cluster.
///
/// A method fails with [`Error::Invalid`] at the memory limit or for malformed input, with the
/// errors of the host, and with [`Error::Changed`]. A plan runs at most once.
pub trait Plan {
    type Output;

    /// Returns the length of the shortest start of the schema that has all fields that are used.
    fn field_count(&self, definition: &Definition) -> usize;

    /// Returns the query whose scores need a [`Corpus`](crate::Corpus) in a cluster.
    fn scored_query(&self) -> Option<&Query> {
        None
    }

    /// Runs on a view that has all documents.
    fn run(&mut self, view: View, cx: &mut Context<'_>) -> Result<Self::Output, Error>;

    /// Runs on a view that has some of the documents, and returns an input for [`Plan::combine`].
    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error>;

    /// Returns the result for all documents. Ties are in the order of `parts`.
    fn combine(&mut self, parts: &[&[u8]], cx: &mut Context<'_>) -> Result<Self::Output, Error>;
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
        let mut found = BTreeSet::new();
        for part in &view.parts {
            let Some(tags) = part.segment.column(self.0).map(|it| &it.tags) else { continue };
            for term in 0..tags.len() {
                cx.charge(20)?;
                let mut is_used = part.live_count == part.segment.len();
                if !is_used {
                    cx.charge(tags.count(term) as usize)?;
                    tags.visit(term, |it| is_used = is_used || part.live.contains(it.doc));
                }
                if is_used && found.insert(tags.name(term).into()) {
                    cx.retain(tags.name(term).len() + 48)?;
                }
            }
        }
        Ok(found)
    }

    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        self.run(view, cx).map(|tags| wire::encode(&tags))
    }

    fn combine(&mut self, parts: &[&[u8]], _: &mut Context<'_>) -> Result<Self::Output, Error> {
        Ok(wire::decode_all::<Vec<Name>>(parts)?.into_iter().flatten().collect())
    }
}
