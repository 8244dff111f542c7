//! Finds the series of a label query under the global barrier, and evaluates it without the
//! barrier.

use tsubame_storage::keyspace::{Entry, Key, Keyspace, Labels, Store, Typed};
use tsubame_storage::tier::ColdReadError;
use tsubame_timeseries::{Row, Sample, Series, View};
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use super::budget::ResultBudget;
use super::label_args::{Kind, LabelQuery};
use super::links;
use crate::commands::CommandError;
use crate::commands::cost::{OFFLOAD_THRESHOLD, STEPS_PER_UPDATE};

/// The number of cold values that are read at once, and are in memory at the same time.
const LOAD_BATCH_KEYS: usize = 32;

/// The matching series of this node at one point in time.
#[derive(Default)]
pub(super) struct Matches {
    /// Ordered by key. The samples of a row are missing while `views` or `stubs` refers to it.
    rows: Vec<Row>,
    views: Vec<(usize, View<'static>)>,
    /// Copies of the entries of cold values. They keep their records readable.
    stubs: Vec<(usize, Entry)>,
}

impl Matches {
    /// Searches the slots for which `is_served` returns `true`. The barrier must be held.
    pub(super) fn find(
        ks: &mut Keyspace<'_>,
        request: &LabelQuery<'_>,
        is_served: impl Fn(u16) -> bool,
    ) -> Result<Self, ColdReadError> {
        let (filter, mut matches) = (&request.filter, Self::default());
        let mut found = ks.find_by_labels(filter.required(), |labels| filter.matches(labels))?;
        found.retain(|(name, _)| is_served(Key::new(name).slot));
        if request.has_latest && ks.store.is_tiered() {
            load_with_sources(ks, &found)?;
        }
        let loader = &mut NodeLoader::unlimited(ReadMode::OnWorker);
        for (name, labels) in found {
            let (key, index, mut samples) = (Key::new(&name), matches.rows.len(), Vec::new());
            if matches!(request.kind, Kind::Get | Kind::Range { .. }) {
                let latest =
                    if request.has_latest { links::latest(ks, &key, loader)? } else { None };
                let found = ks.read_entry(&key).expect("the search returns only visible keys");
                match (found.obj().and_then(Series::of), &request.query) {
                    (None, _) => matches.stubs.extend(found.copy_of_stub().map(|it| (index, it))),
                    (Some(series), None) => samples.extend(latest.or(series.last())),
                    (Some(series), Some(query)) => {
                        matches.views.push((index, series.view(latest).detach(query)));
                    }
                }
            }
            matches.rows.push(Row { key: name, labels, samples });
        }
        Ok(matches)
    }

    /// Returns `true` if a worker should not evaluate the query.
    pub(super) fn is_expensive(&self, request: &LabelQuery<'_>) -> bool {
        let costs = request.query.iter().flat_map(|query| {
            // Even one sample requires the decoding of its chunk.
            self.views.iter().map(|(_, view)| view.cost(query).saturating_add(64))
        });
        let cost = costs.fold(self.rows.len() * STEPS_PER_UPDATE, usize::saturating_add);
        !self.stubs.is_empty() || cost >= OFFLOAD_THRESHOLD || self.may_read_cold_chunks(request)
    }

    pub(super) fn may_read_cold_chunks(&self, request: &LabelQuery<'_>) -> bool {
        let needs_reads =
            |query| self.views.iter().any(|(_, view)| view.may_read_cold_chunks(query));
        request.query.as_ref().is_some_and(needs_reads)
    }

    /// Computes the samples of all rows. Cold values and chunks are read with blocking calls, and
    /// do not enter the keyspace.
    pub(super) fn evaluate(
        self,
        request: &LabelQuery<'_>,
        store: &Store,
        mode: ReadMode,
    ) -> Result<Vec<Row>, CommandError> {
        let (Self { mut rows, views, mut stubs }, mut budget) = (self, ResultBudget::new());
        let mut run = |view: View<'_>| -> Result<Vec<Sample>, CommandError> {
            let query = request.query.as_ref().expect("only a range query has views");
            budget.run(&view, query, &mut NodeLoader::unlimited(mode))
        };
        for (index, view) in views {
            rows[index].samples = run(view)?;
        }
        while !stubs.is_empty() {
            let batch = stubs.drain(stubs.len().saturating_sub(LOAD_BATCH_KEYS)..);
            let (indexes, mut entries): (Vec<usize>, Vec<Entry>) = batch.unzip();
            store.load_stubs(&mut entries)?;
            for (index, entry) in indexes.into_iter().zip(&entries) {
                let series = entry.obj().and_then(Series::of).ok_or(super::WRONG_TYPE)?;
                rows[index].samples = match request.query {
                    Some(_) => run(series.view(None))?,
                    None => series.last().into_iter().collect(),
                };
            }
        }
        Ok(rows)
    }
}

/// Loads the cold values that `LATEST` needs. Only a value names its source.
fn load_with_sources(
    ks: &mut Keyspace<'_>,
    found: &[(Box<[u8]>, Labels)],
) -> Result<(), ColdReadError> {
    ks.load_values(true, |load| found.iter().for_each(|(name, _)| load(name)))?;
    let sources = found.iter().filter_map(|(name, _)| links::source_name(ks, &Key::new(name)));
    let sources: Vec<_> = sources.collect();
    ks.load_values(true, |load| sources.iter().for_each(|name| load(name)))
}
