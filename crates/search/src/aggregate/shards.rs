//! Divides a pipeline between the shards of a cluster and the node that combines their results.
//!
//! A shard runs the stages that look at one row at a time. Of the next stage it runs what it can: it
//! keeps its first rows for a sort or a limit, and partial results for groups. It also reads what the
//! later stages need from its documents. For a cursor or a deep page it returns keys instead, and reads
//! those documents when their rows are needed.

use std::collections::{HashMap, HashSet};
use std::mem::{swap, take};

use serde::{Deserialize, Serialize};

use super::group::Group;
use super::{Aggregation, Candidate, Row, Stage, indexed_fields};
use crate::plan::is_deep_page;
use crate::strings::Strings;
use crate::view::Address;
use crate::{Context, Definition, Error, Name, Plan, Query, Scorer, View, wire};

/// The result of one shard.
#[derive(Default, Serialize, Deserialize)]
struct Part {
    total: u64,
    candidates: Vec<Candidate>,
    groups: Vec<Group>,
    /// If reads are deferred, the keys and scores of the candidates, or of the matches.
    keys: Vec<(Name, f64)>,
}

impl Plan for Aggregation {
    type Output = ();

    fn field_count(&self, _: &Definition) -> usize {
        self.field_count
    }

    fn scored_query(&self) -> Option<&Query> {
        self.queries.first().filter(|_| self.scorer.is_some() || self.fuser.is_some())
    }

    fn run(&mut self, view: View, cx: &mut Context<'_>) -> Result<(), Error> {
        self.start(view, cx).map(|()| self.skip_unused_matches())
    }

    fn run_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        let (split, mut part) = (self.split(), Part::default());
        let is_reduced = !self.needs_all_matches();
        if let Some(split) = self.defer_reads() {
            self.start(view.clone(), cx)?;
            if matches!(self.stages.get(split), Some(Stage::Sort(..))) {
                self.collect(split, true, &mut part, cx)?;
                self.matches = part.candidates.iter().filter_map(|it| it.row.document).collect();
            } else {
                self.filter_matches(cx)?;
            }
            for (address, score) in &self.matches {
                cx.charge(5).and_then(|()| cx.retain(view.key(*address).len()))?;
                part.keys.push((view.key(*address).into(), *score));
            }
            return Ok(wire::encode(&Part { total: self.total, ..part }));
        } else if let Some(fuser) = &self.fuser {
            part.candidates = fuser.candidates(&self.queries, &view, cx)?;
            self.view = Some(view);
        } else {
            // Only the best score of all shards can normalize the others.
            self.scorer =
                self.scorer.map(|it| if it == Scorer::Bm25StdNorm { Scorer::Bm25Std } else { it });
            self.start(view, cx)?;
            self.collect(split, is_reduced, &mut part, cx)?;
        }
        part.candidates = self.prefetch(split, part.candidates, cx)?;
        Ok(wire::encode(&part))
    }

    fn read_part(&mut self, view: View, cx: &mut Context<'_>) -> Result<Vec<u8>, Error> {
        let (split, mut found) = (self.defer_reads().ok_or_else(wire::malformed)?, Vec::new());
        self.queries[0].visit(&view, None, cx, &mut |_, _| None, &mut |batch, _| {
            let row = |doc: &_| Row {
                document: Some((Address { part: batch.part, doc: *doc }, 0.0)),
                ..Row::default()
            };
            found.extend(
                batch.docs.iter().map(|doc| Candidate { row: row(doc), ..Candidate::default() }),
            );
            Ok(())
        })?;
        self.view = Some(view.clone());
        let rows = self.prefetch(split, found, cx)?.into_iter().map(|it| it.row);
        Ok(wire::encode(&Vec::from_iter(
            rows.filter_map(|row| Some((view.key(row.document?.0), row))),
        )))
    }

    fn combine(&mut self, parts: &[&[u8]], cx: &mut Context<'_>) -> Result<(), Error> {
        if let Some(split) = self.defer_reads() {
            self.skipped_stages = split;
            return self.combine_keys(parts, cx);
        }
        self.skipped_stages = self.split();
        let (mut total, mut candidates) = (0u64, Vec::new());
        for part in parts {
            let part: Part = wire::decode(part)?;
            total = total.saturating_add(part.total);
            candidates.extend(part.candidates);
            if let Some(Stage::Group(grouping, _)) = self.stages.get_mut(self.skipped_stages) {
                part.groups.into_iter().try_for_each(|group| grouping.merge(group, cx))?;
            }
        }
        self.start_with(candidates, cx)?;
        if !self.needs_all_matches() {
            self.total = total;
        }
        Ok(())
    }
}

impl Aggregation {
    /// Returns `true` if the input or its scores depend on the matches of the other shards.
    pub(super) fn needs_all_matches(&self) -> bool {
        self.queries.iter().any(|query| query.nearest().is_some())
            || self.scorer == Some(Scorer::Bm25StdNorm)
    }

    /// Returns the number of stages that a shard runs completely.
    fn split(&self) -> usize {
        let is_local =
            |it: &&Stage| !matches!(it, Stage::Group(..) | Stage::Sort(..) | Stage::Limit { .. });
        if self.needs_all_matches() { 0 } else { self.stages.iter().take_while(is_local).count() }
    }

    /// Decides whether the shards read documents only on request. If so, it rearranges the stages, and
    /// returns the first one that the coordinator runs.
    fn defer_reads(&mut self) -> Option<usize> {
        let split = self.split();
        let (later, is_deep) = (
            &self.stages[split..],
            |it: &Stage| matches!(it, Stage::Limit { offset, count, .. } if is_deep_page(*offset, *count)),
        );
        if self.needs_all_matches()
            || !self.has_cursor && !later.iter().any(is_deep)
            || later.iter().any(|it| matches!(it, Stage::Group(..)))
        {
            return None;
        }
        if !matches!(later.first(), Some(Stage::Sort(..))) {
            return Some(0);
        }
        self.read_again_after(split);
        Some(split)
    }

    /// Lets the stages before a sort load only what they need. What the rows show is read after it.
    fn read_again_after(&mut self, sort: usize) {
        let mut used = HashSet::new();
        for stage in &self.stages[..=sort] {
            match stage {
                Stage::Evaluate(_, inputs, _) => used.extend(inputs),
                Stage::Sort(keys, ..) => used.extend(keys.iter().map(|key| key.0)),
                _ => {}
            }
        }
        let (mut shown, mut shows_all) = (Vec::new(), false);
        let mut added = Vec::from_iter(
            indexed_fields(&self.stages[..sort]).map(|it| Stage::Indexed(it.0, it.1)),
        );
        for at in 0..sort {
            let [Stage::Load(properties, loads_all), later @ ..] = &mut self.stages[at..sort]
            else {
                continue;
            };
            shown.extend(
                properties
                    .iter()
                    .filter(|it| !later.iter().any(|stage| stage.writes(it.1)))
                    .cloned(),
            );
            properties.retain(|it| used.contains(&it.1));
            shows_all |= take(loads_all);
        }
        added.extend((shows_all || !shown.is_empty()).then_some(Stage::Load(shown, shows_all)));
        if self.stages.iter().any(|it| matches!(it, Stage::Load(..))) {
            let at = sort
                + 1
                + usize::from(matches!(self.stages.get(sort + 1), Some(Stage::Limit { .. })));
            self.stages.splice(at..at, added);
        }
    }

    /// Removes the matches that the filters before the first limit reject.
    fn filter_matches(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        let is_filter = |it: &Stage| matches!(it, Stage::Evaluate(.., None));
        if let Some(last) = self.stages[..self.split()].iter().rposition(is_filter) {
            let mut kept = Vec::new();
            while let Some(rows) = self.pull(last + 1, cx)? {
                kept.extend(rows.iter().filter_map(|row| row.document));
            }
            self.matches = kept.into();
        }
        Ok(())
    }

    fn combine_keys(&mut self, parts: &[&[u8]], cx: &mut Context<'_>) -> Result<(), Error> {
        let (mut total, mut candidates, mut keys) = (0u64, Vec::new(), Strings::default());
        for part in parts {
            let part: Part = wire::decode(part)?;
            total = total.saturating_add(part.total);
            let mut sorted = part.candidates.into_iter();
            for (key, score) in part.keys {
                cx.charge(5).and_then(|()| cx.retain(key.len() + size_of::<(Address, f64)>()))?;
                let doc = keys.try_push(&key).ok_or_else(wire::malformed)?;
                let document = (Address { part: 0, doc }, score);
                match sorted.next() {
                    Some(it) => candidates
                        .push(Candidate { row: Row { document: Some(document), ..it.row }, ..it }),
                    None => self.matches.push_back(document),
                }
            }
        }
        self.start_with(candidates, cx)?;
        self.skip_unused_matches();
        keys.shrink_to_fit();
        self.matches.shrink_to_fit();
        (self.total, self.remote_keys) = (total, Some(keys));
        Ok(())
    }

    /// If reads were deferred and the stage `index` is the first to need them, fills
    /// [`Row::prefetched`] from the shards. Drops the rows whose documents no longer match.
    pub(super) fn read_remote(
        &mut self,
        index: usize,
        rows: &mut Vec<Row>,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let is_first = || {
            (self.skipped_stages..=index).find(|it| self.stages[*it].reads_document())
                == Some(index)
        };
        let Some(keys) = self.remote_keys.as_ref().filter(|_| !rows.is_empty() && is_first())
        else {
            return Ok(());
        };
        let key = |row: &Row| keys.get(row.document.unwrap_or_default().0.doc);
        let (mut found, len_before) = (HashMap::new(), rows.len());
        for part in cx.host.look_up(rows.iter().map(|row| key(row).into()).collect())? {
            found.extend(wire::decode::<Vec<(Name, Row)>>(&part)?);
        }
        rows.retain_mut(|row| {
            let Some(read) = found.remove(key(row)) else { return false };
            row.prefetched = read.prefetched;
            if !read.others.is_empty() {
                row.others = read.others;
            }
            true
        });
        self.total = self.total.saturating_sub((len_before - rows.len()) as u64);
        Ok(())
    }

    /// Passes the input through the first `split` stages, and if `is_reduced` through the next one.
    fn collect(
        &mut self,
        split: usize,
        is_reduced: bool,
        part: &mut Part,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let depth = match self.stages.get_mut(split).filter(|_| is_reduced) {
            Some(Stage::Sort(..)) => split + 1,
            Some(Stage::Limit { offset, count, .. }) => {
                *count = count.saturating_add(take(offset));
                split + 1
            }
            _ => split,
        };
        if is_reduced {
            self.group_matches(split, cx)?;
        }
        while let Some(rows) = self.pull(depth, cx)? {
            cx.charge(20 * rows.len())?;
            if let Some(Stage::Group(grouping, _)) =
                self.stages.get_mut(split).filter(|_| is_reduced)
            {
                rows.iter().try_for_each(|row| grouping.add(row, cx))?;
                continue;
            }
            cx.retain(rows.iter().map(Row::bytes).sum())?;
            let nearest = self.queries[0].nearest().zip(self.view.as_ref());
            part.candidates.extend(rows.into_iter().map(|row| {
                let (address, score) = row.document.unwrap_or_default();
                let distance = nearest.and_then(|((_, distance), view)| distance.of(view, address));
                Candidate { row, score: Some(score), distance }
            }));
        }
        if let Some(Stage::Group(grouping, _)) = self.stages.get_mut(split) {
            part.groups = grouping.take_groups();
        }
        part.total = self.total;
        Ok(())
    }

    /// Fills [`Row::prefetched`] for the stages from `split` on. Drops the candidates whose documents
    /// no longer match.
    fn prefetch(
        &mut self,
        split: usize,
        candidates: Vec<Candidate>,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Candidate>, Error> {
        let later = self.stages.iter().enumerate().skip(split);
        let later = later.take_while(|it| !matches!(it.1, Stage::Group(..)));
        let readers = Vec::from_iter(later.filter(|it| it.1.reads_document()).map(|it| it.0));
        let (mut rest, mut kept) = (candidates.into_iter().peekable(), Vec::new());
        while rest.peek().is_some() {
            let batch = Vec::from_iter(rest.by_ref().take(Context::FETCH_KEYS_MAX));
            let mut rows = Vec::from_iter(
                batch.iter().map(|it| Row { document: it.row.document, ..Row::default() }),
            );
            readers.iter().try_for_each(|index| self.transform(*index, &mut rows, cx))?;
            cx.retain(rows.iter().map(Row::bytes).sum())?;
            let address = |row: &Row| row.document.map(|it| it.0);
            let mut rows = rows.into_iter().peekable();
            for mut candidate in batch {
                let Some(mut read) = rows.next_if(|it| address(it) == address(&candidate.row))
                else {
                    continue;
                };
                swap(&mut candidate.row.prefetched, &mut read.values);
                if !read.others.is_empty() {
                    candidate.row.others = read.others;
                }
                kept.push(candidate);
            }
        }
        Ok(kept)
    }
}
