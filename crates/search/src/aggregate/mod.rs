//! Aggregation: a pipeline of steps that turns the matches of a query into rows.
//!
//! Each stage pulls batches of rows from the one before it. Only sorting and grouping keep more
//! than one batch, so a cursor over all documents needs 16 bytes for each.

mod group;
mod hybrid;
mod plan;
mod reducer;
mod shards;

use std::cmp::Ordering;
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use self::group::Grouping;
use self::hybrid::Fuser;
pub use self::hybrid::{Fusion, Hybrid};
pub use self::plan::PROPERTIES_MAX;
pub use self::reducer::Reducer;
use crate::load::{Loader, load_all, lookup_steps};
use crate::query::MatchedTerms;
use crate::search::reverse_if;
use crate::segment::{Bitmap, first_docs};
use crate::strings::Strings;
use crate::value::compare_numbers;
use crate::view::Address;
use crate::{
    Context, Definition, Error, Expression, Name, Projection, Query, Scorer, Selection, Value, View,
};

/// A step of a pipeline, as a request states it. Properties are named without `@`.
#[derive(Debug)]
pub enum Step {
    /// Reads properties from the document, each under a name.
    Load(Vec<(Name, Name)>),
    /// Reads the whole document.
    LoadAll,
    Apply(Expression, Name),
    Filter(Expression),
    /// Groups by these properties, and stores the result of each reducer under a name.
    Group(Vec<Name>, Vec<(Reducer, Name)>),
    /// Sorts by these properties, descending where the flag is set, and keeps at most `max` rows.
    Sort {
        keys: Vec<(Name, bool)>,
        max: Option<usize>,
    },
    Limit {
        offset: usize,
        count: usize,
    },
}

/// A running pipeline. It can be continued later, on another thread. Running it as a
/// [`Plan`](crate::Plan) evaluates the query, and must precede [`Aggregation::read`].
#[derive(Debug, Default)]
pub struct Aggregation {
    /// The rows are read in several calls, so the shards of a cluster first return only their keys.
    pub has_cursor: bool,
    /// One query, or the text and the vector side of a hybrid query.
    queries: Vec<Query>,
    fuser: Option<Fuser>,
    projection: Projection,
    /// Set if rows have the property `__score`.
    scorer: Option<Scorer>,
    stages: Vec<Stage>,
    /// The names of the values of a row that leaves the last stage.
    names: Vec<Name>,
    /// The slots that are not returned.
    hidden: Vec<usize>,
    field_count: usize,
    /// `None` if the shards of a cluster have read the documents.
    view: Option<View>,
    /// The input is either matches with their scores, or rows.
    matches: VecDeque<(Address, f64)>,
    rows: VecDeque<Row>,
    /// The number of stages that the shards have run.
    skipped_stages: usize,
    /// Set if the shards have returned keys instead of contents. An address is then an index here.
    remote_keys: Option<Strings>,
    /// The size of `rows`, and of the rows and terms that the stages keep.
    buffered_bytes: usize,
    /// Rows that have left the last stage.
    output: VecDeque<Row>,
    total: u64,
}

#[derive(Debug)]
enum Stage {
    /// Copies a value that the index has to a slot.
    Indexed(Indexed, usize),
    /// Stores the list of the terms by which the document matches in a slot.
    MatchedTerms(usize, Option<MatchedTerms>),
    /// Reads properties of the document into slots. The flag also reads all other fields.
    Load(Vec<(Name, usize)>, bool),
    /// An expression with the slots of its properties, and the slot of its result. Without that,
    /// it is a filter.
    Evaluate(Expression, Vec<usize>, Option<usize>),
    /// Copies the value of one slot to another.
    Copy(usize, usize),
    Group(Grouping, Buffer),
    /// The slots and directions to sort by, and the most rows to keep.
    Sort(Vec<(usize, bool)>, usize, Buffer),
    /// The numbers of rows that are still to be skipped and to be passed on.
    Limit {
        offset: usize,
        count: usize,
        is_count_only: bool,
    },
}

impl Stage {
    fn writes(&self, slot: usize) -> bool {
        match self {
            Self::Indexed(_, it)
            | Self::MatchedTerms(it, _)
            | Self::Copy(_, it)
            | Self::Evaluate(.., Some(it)) => *it == slot,
            Self::Load(properties, _) => properties.iter().any(|it| it.1 == slot),
            _ => false,
        }
    }

    fn reads_document(&self) -> bool {
        matches!(self, Self::Indexed(..) | Self::MatchedTerms(..) | Self::Load(..))
    }
}

#[derive(Debug, Clone, Copy)]
enum Indexed {
    Key,
    Score,
    /// An index into the distances of the query.
    Distance(usize),
    Number(usize),
    SortKey(usize),
}

/// The output of a stage that needs all its input first. `None` before it has that.
type Buffer = Option<VecDeque<Row>>;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Row {
    /// `None` after grouping.
    #[serde(skip)]
    document: Option<(Address, f64)>,
    /// By slot. `None`, or no item, for a missing property.
    values: Vec<Option<Value>>,
    /// The fields of `LOAD *`.
    others: Vec<(Name, Value)>,
    /// By slot, what a shard has read from the document for the stages that it did not run.
    prefetched: Vec<Option<Value>>,
}

/// A row that can still be displaced by a better one.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Candidate {
    row: Row,
    score: Option<f64>,
    distance: Option<f64>,
}

impl Row {
    fn get(&self, slot: usize) -> &Value {
        self.values.get(slot).and_then(Option::as_ref).unwrap_or(&Value::Null)
    }

    fn prefetched(&self, slot: usize) -> Option<Value> {
        self.prefetched.get(slot).cloned().flatten()
    }

    #[inline]
    fn set(&mut self, slot: usize, value: Option<Value>) {
        if slot >= self.values.len() {
            self.values.resize(slot + 1, None);
        }
        self.values[slot] = value;
    }

    fn bytes(&self) -> usize {
        // A slot that has been filled shares its prefetched value.
        let unused = self.prefetched.iter().enumerate().filter(|it| self.get(it.0).is_null());
        let values = self.values.iter().chain(unused.map(|it| it.1));
        let values = values.map(|it| it.as_ref().unwrap_or(&Value::Null).bytes());
        let others = self.others.iter().map(|(name, value)| name.len() + value.bytes());
        size_of::<Self>() + values.chain(others).sum::<usize>()
    }
}

impl Aggregation {
    /// Plans a pipeline. With a `scorer`, rows have the property `__score`.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if a step uses a property that its rows cannot have.
    pub fn new(
        definition: &Definition,
        query: Query,
        steps: Vec<Step>,
        (scorer, has_all_matches): (Option<Scorer>, bool),
    ) -> Result<Self, Error> {
        let plan = plan::plan(definition, plan::Input::Query(&query, scorer.is_some()), steps)?;
        Ok(Self { scorer, ..Self::with_plan(plan, vec![query], has_all_matches) })
    }

    /// Plans a pipeline whose input is the result of a hybrid query, best first. Without a `LOAD`
    /// step, rows have the properties `__key` and `__score`.
    ///
    /// # Errors
    ///
    /// Like [`Aggregation::new`]. Also for an invalid vector, field or option.
    pub fn hybrid(
        definition: &Definition,
        hybrid: Hybrid<'_>,
        steps: Vec<Step>,
    ) -> Result<Self, Error> {
        let plan = plan::plan(definition, plan::Input::Hybrid(hybrid.score_names), steps)?;
        let (queries, fuser) = hybrid.prepare(definition)?;
        Ok(Self { fuser: Some(fuser), ..Self::with_plan(plan, queries, false) })
    }

    fn with_plan(plan: plan::Plan<'_>, queries: Vec<Query>, has_all_matches: bool) -> Self {
        Self {
            field_count: queries.iter().map(Query::field_count).fold(plan.field_count, usize::max),
            queries,
            projection: Projection { has_numbers: true, has_all_matches },
            stages: plan.stages,
            names: plan.names,
            hidden: plan.hidden,
            ..Self::default()
        }
    }

    /// Evaluates the queries.
    fn start(&mut self, view: View, cx: &mut Context<'_>) -> Result<(), Error> {
        if let Some(fuser) = &self.fuser {
            let candidates = fuser.candidates(&self.queries, &view, cx)?;
            self.view = Some(view);
            return self.start_with(candidates, cx);
        }
        let mut wanted = match self.leading_limit() {
            Some((offset, count)) => offset.saturating_add(count),
            None => usize::MAX,
        };
        let choose = &mut |_: &_, all: &Bitmap| {
            let first = (wanted < all.len() as usize).then(|| first_docs(all.iter(), wanted));
            wanted = wanted.saturating_sub(all.len() as usize);
            first
        };
        let matches = &mut self.matches;
        self.total = self.queries[0].visit(&view, self.scorer, cx, choose, &mut |batch, cx| {
            cx.retain(batch.docs.len() * size_of::<(Address, f64)>())?;
            let addresses = batch.docs.iter().map(|doc| Address { part: batch.part, doc: *doc });
            matches
                .extend(addresses.zip(batch.scores.iter().copied().chain(std::iter::repeat(0.0))));
            Ok(())
        })?;
        if let Some(scorer) = self.scorer {
            let divisor = scorer.divisor(matches.iter().map(|it| it.1).fold(0.0, f64::max));
            matches.iter_mut().for_each(|it| it.1 /= divisor);
        }
        self.view = Some(view);
        Ok(())
    }

    /// Returns the offset and the count of a limit that applies to the matches themselves, because
    /// the stages before it neither drop nor reorder rows.
    fn leading_limit(&mut self) -> Option<(&mut usize, usize)> {
        let keeps_rows =
            |it: &Stage| it.reads_document() || matches!(it, Stage::Evaluate(.., Some(_)));
        let is_local = !self.needs_all_matches();
        match self.stages.iter_mut().find(|it| !keeps_rows(it))? {
            Stage::Limit { offset, count, .. } if is_local => Some((offset, *count)),
            _ => None,
        }
    }

    /// Drops the matches outside the [leading limit](Self::leading_limit), before anything is read.
    fn skip_unused_matches(&mut self) {
        if let Some((offset, count)) = self.leading_limit() {
            let offset = std::mem::take(offset);
            self.matches.drain(..offset.min(self.matches.len()));
            self.matches.truncate(count);
        }
    }

    /// Makes the best of some candidates the input.
    fn start_with(
        &mut self,
        mut candidates: Vec<Candidate>,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        if let Some(fuser) = &self.fuser {
            candidates = fuser.fuse(&self.queries, candidates);
        } else if let Some((count, _)) = self.queries[0].nearest() {
            candidates.sort_by(|a, b| {
                compare_numbers(a.distance.unwrap_or(0.0), b.distance.unwrap_or(0.0))
            });
            candidates.truncate(count);
        }
        let best = candidates.iter().filter_map(|it| it.score).fold(0.0, f64::max);
        let divisor = self.scorer.map_or(1.0, |scorer| scorer.divisor(best));
        self.total = candidates.len() as u64;
        for Candidate { mut row, score, .. } in candidates {
            row.document =
                Some((row.document.unwrap_or_default().0, score.unwrap_or(0.0) / divisor));
            cx.retain(row.bytes())?;
            self.buffered_bytes += row.bytes();
            self.rows.push_back(row);
        }
        Ok(())
    }

    /// Returns the next `count` rows as names and values, or fewer at the end.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if an expression fails or at the memory limit. Otherwise those of the
    /// host. The pipeline cannot continue after an error.
    pub fn read(
        &mut self,
        count: usize,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Vec<(Name, Value)>>, Error> {
        while self.output.len() < count
            && let Some(rows) = self.pull(self.stages.len(), cx)?
        {
            cx.retain(rows.iter().map(Row::bytes).sum())?;
            self.output.extend(rows);
        }
        // Each row gets a copy of the names.
        let count = count.min(self.output.len());
        cx.retain(count.saturating_mul(self.names.iter().map(|name| name.len()).sum()))?;
        let rows = self.output.drain(..count).map(|mut row| {
            self.hidden.iter().for_each(|slot| row.set(*slot, None));
            let named = self.names.iter().zip(row.values);
            let mut shown: Vec<_> =
                named.filter_map(|(name, it)| Some((name.clone(), it?))).collect();
            let slot_count = shown.len();
            for other in row.others {
                if shown[..slot_count].iter().all(|it| it.0 != other.0) {
                    shown.push(other);
                }
            }
            shown
        });
        Ok(rows.collect())
    }

    /// Frees what only the start of the pipeline needs.
    pub fn shrink(&mut self) {
        self.view = self.view.take().map(View::without_graphs);
    }

    /// Returns the number of matches or groups, without those that have been filtered so far.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the approximate size of the rows and matches that are still to be read.
    pub fn heap_bytes(&self) -> usize {
        let rows = self.buffered_bytes + self.output.iter().map(Row::bytes).sum::<usize>();
        rows + self.remote_keys.as_ref().map_or(0, Strings::heap_bytes)
            + self.matches.capacity() * size_of::<(Address, f64)>()
    }

    /// Returns the next batch that leaves the first `depth` stages. It can be empty before the end.
    fn pull(&mut self, depth: usize, cx: &mut Context<'_>) -> Result<Option<Vec<Row>>, Error> {
        let is_barrier = |it: &Stage| matches!(it, Stage::Group(..) | Stage::Sort(..));
        let barrier = self.stages[..depth].iter().rposition(is_barrier);
        let first = barrier.map_or(self.skipped_stages, |index| index + 1);
        let is_done =
            |it: &Stage| matches!(it, Stage::Limit { count: 0, is_count_only: false, .. });
        if self.stages[first..depth].iter().any(is_done) {
            return Ok(None);
        }
        let mut rows: Vec<Row> = if barrier.is_some() || self.matches.is_empty() {
            let buffer = match barrier {
                Some(barrier) => self.fill(barrier, cx)?,
                None => &mut self.rows,
            };
            let rows: Vec<Row> =
                buffer.drain(..buffer.len().min(Context::FETCH_KEYS_MAX)).collect();
            let bytes = rows.iter().map(Row::bytes).sum();
            self.buffered_bytes -= bytes;
            cx.release(bytes);
            rows
        } else {
            let batch = self.matches.drain(..self.matches.len().min(Context::FETCH_KEYS_MAX));
            batch.map(|document| Row { document: Some(document), ..Row::default() }).collect()
        };
        if rows.is_empty() {
            return Ok(None);
        }
        for index in first..depth {
            cx.charge(5 * rows.len())?;
            self.read_remote(index, &mut rows, cx)?;
            self.transform(index, &mut rows, cx)?;
        }
        Ok(Some(rows))
    }

    /// Returns the buffer of a stage that sorts or groups, after passing all input through it.
    fn fill(&mut self, index: usize, cx: &mut Context<'_>) -> Result<&mut VecDeque<Row>, Error> {
        if matches!(self.stages[index], Stage::Group(_, None) | Stage::Sort(_, _, None)) {
            self.group_matches(index, cx)?;
            let mut kept = Vec::new();
            while let Some(rows) = self.pull(index, cx)? {
                cx.charge(20 * rows.len())?;
                match &mut self.stages[index] {
                    Stage::Group(grouping, _) => {
                        rows.iter().try_for_each(|it| grouping.add(it, cx))?
                    }
                    Stage::Sort(keys, max, _) => {
                        cx.retain(rows.iter().map(Row::bytes).sum())?;
                        kept.extend(rows);
                        if kept.len() >= max.saturating_mul(2) {
                            sort(&mut kept, keys, *max, cx);
                        }
                    }
                    _ => unreachable!("the stage has a buffer"),
                }
            }
            let buffer = match &mut self.stages[index] {
                Stage::Group(grouping, buffer) => {
                    kept = grouping.finish();
                    self.total = kept.len() as u64;
                    buffer
                }
                Stage::Sort(keys, max, buffer) => {
                    sort(&mut kept, keys, *max, cx);
                    buffer
                }
                _ => unreachable!("the stage has a buffer"),
            };
            self.buffered_bytes += buffer.insert(kept.into()).iter().map(Row::bytes).sum::<usize>();
        }
        match &mut self.stages[index] {
            Stage::Group(_, Some(buffer)) | Stage::Sort(_, _, Some(buffer)) => Ok(buffer),
            _ => unreachable!("the buffer has been filled"),
        }
    }

    /// Moves all matches to the stage `index`, if that groups them by values of the index alone.
    fn group_matches(&mut self, index: usize, cx: &mut Context<'_>) -> Result<(), Error> {
        let (before, [Stage::Group(grouping, _), ..]) = self.stages.split_at_mut(index) else {
            return Ok(());
        };
        let source = |(position, stage): (usize, &Stage)| match stage {
            Stage::Indexed(indexed, slot) if *slot == position => Some(*indexed),
            _ => None,
        };
        let sources: Option<Vec<Indexed>> = before.iter().enumerate().map(source).collect();
        let (Some(sources), Some(view)) = (sources, &self.view) else { return Ok(()) };
        for matches in
            Vec::from(std::mem::take(&mut self.matches)).chunk_by(|a, b| a.0.part == b.0.part)
        {
            grouping.add_indexed((view, &self.queries[0]), &sources, matches, cx)?;
        }
        Ok(())
    }

    /// Passes a batch through a stage that keeps no rows.
    fn transform(
        &mut self,
        index: usize,
        rows: &mut Vec<Row>,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let len_before = rows.len();
        let (earlier, rest) = self.stages.split_at_mut(index);
        // With another load, a row could mix two versions of its document.
        if let ([Stage::Load(properties, false), later @ ..], Some(view)) = (&*rest, &self.view)
            && !earlier.iter().chain(later).any(|it| matches!(it, Stage::Load(..)))
            && let Some(bytes) = load_originals(view, properties, rows)
        {
            return cx.charge(bytes / 16).and_then(|()| cx.check_room(bytes));
        }
        match &mut rest[0] {
            Stage::Indexed(indexed, slot) => {
                for row in rows.iter_mut() {
                    let value = match (&self.view, *indexed) {
                        (_, Indexed::Score) => row.document.map(|it| Value::Number(it.1)),
                        (Some(view), _) => {
                            row.document.and_then(|it| indexed.value(&self.queries[0], view, it))
                        }
                        (None, _) => row.prefetched(*slot),
                    };
                    row.set(*slot, value);
                }
            }
            Stage::MatchedTerms(slot, terms) => match &self.view {
                Some(view) => {
                    if terms.is_none() {
                        let bytes = terms
                            .insert(MatchedTerms::new(&self.queries[0], view, cx)?)
                            .heap_bytes();
                        cx.retain(bytes)?;
                        self.buffered_bytes += bytes;
                    }
                    let mut bytes = 0;
                    for row in rows.iter_mut() {
                        row.set(
                            *slot,
                            terms.as_ref().zip(row.document).map(|(all, it)| all.of(view, it.0)),
                        );
                        bytes += row.bytes();
                        cx.check_room(bytes)?;
                    }
                }
                None => rows.iter_mut().for_each(|row| row.set(*slot, row.prefetched(*slot))),
            },
            Stage::Load(properties, false) if properties.is_empty() => {}
            Stage::Load(properties, loads_all) => match &self.view {
                Some(view) => load(
                    view,
                    (&self.queries, earlier),
                    (properties, *loads_all, self.projection),
                    rows,
                    cx,
                )?,
                None => {
                    for row in rows.iter_mut() {
                        properties.iter().for_each(|it| row.set(it.1, row.prefetched(it.1)));
                    }
                }
            },
            Stage::Copy(from, to) => {
                rows.iter_mut()
                    .for_each(|row| row.set(*to, row.values.get(*from).cloned().flatten()));
            }
            Stage::Evaluate(expression, inputs, output) => {
                let (mut kept, mut bytes) = (Vec::with_capacity(rows.len()), 0);
                for mut row in rows.drain(..) {
                    cx.charge(expression.text().len() / 8)?;
                    let mut peak = bytes;
                    let value =
                        expression.evaluate(&|index| row.get(inputs[index]), &mut |more| {
                            peak += more;
                            cx.charge(more / 8).and_then(|()| cx.check_room(peak))
                        })?;
                    bytes += row.bytes() + value.bytes();
                    cx.check_room(bytes)?;
                    match output {
                        Some(slot) => row.set(*slot, Some(value)),
                        None if !value.is_true() => continue,
                        None => {}
                    }
                    kept.push(row);
                }
                *rows = kept;
            }
            Stage::Limit { offset, count, .. } => {
                *offset -= rows.drain(..rows.len().min(*offset)).count();
                rows.truncate(*count);
                *count -= rows.len();
                return Ok(());
            }
            Stage::Group(..) | Stage::Sort(..) => unreachable!("the stage keeps rows"),
        }
        self.total = self.total.saturating_sub((len_before - rows.len()) as u64);
        Ok(())
    }
}

impl Indexed {
    #[inline]
    fn text(self, view: &View, address: Address) -> Option<&[u8]> {
        match self {
            Self::Key => Some(view.key(address)),
            Self::SortKey(field) => view.segment(address).column(field)?.sort_key(address.doc),
            _ => None,
        }
    }

    #[inline(always)]
    fn value(self, query: &Query, view: &View, (address, score): (Address, f64)) -> Option<Value> {
        let column = |field| view.segment(address).column(field);
        match self {
            Self::Key | Self::SortKey(_) => self.text(view, address).map(Value::text),
            Self::Score => Some(Value::Number(score)),
            Self::Distance(index) => query.distances[index].of(view, address).map(Value::Number),
            Self::Number(field) => column(field)?.first_number(address.doc).map(Value::Exact),
        }
    }
}

/// Iterates over the slots that hold the value of a field from the index after these stages.
fn indexed_fields(stages: &[Stage]) -> impl Iterator<Item = (Indexed, usize)> {
    stages.iter().enumerate().filter_map(|(at, stage)| match *stage {
        Stage::Indexed(it @ (Indexed::Number(_) | Indexed::SortKey(_)), slot) => {
            stages[at + 1..].iter().all(|later| !later.writes(slot)).then_some((it, slot))
        }
        _ => None,
    })
}

/// Like [`load`], if the index has all the values. Returns their size.
fn load_originals(view: &View, properties: &[(Name, usize)], rows: &mut [Row]) -> Option<usize> {
    let mut bytes = 0;
    for (name, slot) in properties {
        let (field, _) = view.definition().field(name)?;
        for row in rows.iter_mut() {
            let (address, _) = row.document?;
            let originals = view.segment(address).column(field)?.originals.as_ref()?;
            row.set(*slot, originals.get(address.doc).map(Value::text));
            bytes += row.get(*slot).bytes();
        }
    }
    Some(bytes)
}

/// Reads properties of the documents of `rows`, and removes those that no longer match.
fn load(
    view: &View,
    (queries, earlier): (&[Query], &[Stage]),
    (properties, loads_all, projection): (&[(Name, usize)], bool, Projection),
    rows: &mut Vec<Row>,
    cx: &mut Context<'_>,
) -> Result<(), Error> {
    let definition = view.definition();
    let loaders = properties.iter().map(|it| (Loader::new(definition, &it.0, projection), it.1));
    let loaders: Vec<_> = loaders.collect();
    let selection = match loads_all {
        true => Selection::All,
        false => Selection::only(loaders.iter().map(|it| it.0.identifier)),
    };
    let addresses: Vec<Address> = rows.iter().filter_map(|row| Some(row.document?.0)).collect();
    // A row must not mix two versions of its document.
    let refresh = &mut |at: usize, alone: &View| {
        for (indexed, slot) in indexed_fields(earlier) {
            rows[at].set(slot, indexed.value(&queries[0], alone, Default::default()));
        }
    };
    let (sources, mut bytes) = (view.fetch(queries, &addresses, &selection, refresh, cx)?, 0);
    for ((mut row, source), address) in std::mem::take(rows).into_iter().zip(sources).zip(addresses)
    {
        let Some(source) = source else { continue };
        cx.charge(lookup_steps(loaders.len()))?;
        for (loader, slot) in &loaders {
            let value = loader.load(view.key(address), &source);
            bytes += value.as_ref().map_or(0, Value::bytes);
            cx.check_room(bytes)?;
            row.set(*slot, value);
        }
        if loads_all {
            row.others = load_all(definition, &source, projection);
        }
        rows.push(row);
    }
    cx.charge(bytes / 16)
}

/// Keeps the first `max` rows. Missing values come last, and ties keep their order.
fn sort(rows: &mut Vec<Row>, keys: &[(usize, bool)], max: usize, cx: &mut Context<'_>) {
    rows.sort_by(|a, b| {
        let mut orders = keys.iter().map(|(slot, is_descending)| {
            match [a, b].map(|row| row.values.get(*slot).and_then(Option::as_ref)) {
                [Some(a), Some(b)] => reverse_if(*is_descending, a.compare(b)),
                [a, b] => a.is_none().cmp(&b.is_none()),
            }
        });
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    });
    cx.release(rows.drain(max.min(rows.len())..).map(|row| row.bytes()).sum());
}
