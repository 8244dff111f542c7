//! Aggregation: a pipeline of steps that turns the matches of a query into rows.
//!
//! Each stage pulls batches of rows from the one before it. Only sorting and grouping keep more
//! than one batch, so a cursor over all documents needs 16 bytes for each.

mod group;
mod plan;
mod reducer;

use std::cmp::Ordering;
use std::collections::VecDeque;

use self::group::Grouping;
pub use self::plan::PROPERTIES_MAX;
pub use self::reducer::Reducer;
use crate::load::{Loader, load_all, lookup_steps};
use crate::search::reverse_if;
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

/// A running pipeline. It can be continued later, on another thread.
#[derive(Debug)]
pub struct Aggregation {
    query: Query,
    projection: Projection,
    /// Set if rows have the property `__score`.
    scorer: Option<Scorer>,
    stages: Vec<Stage>,
    /// The names of the values of a row that leaves the last stage.
    names: Vec<Name>,
    field_count: usize,
    /// Set by [`Aggregation::start`], with the matches and their scores.
    input: Option<(View, VecDeque<(Address, f64)>)>,
    /// The size of the rows in the buffers of the stages.
    buffered_bytes: usize,
    /// Rows that have left the last stage.
    output: VecDeque<Row>,
    total: u64,
}

#[derive(Debug)]
enum Stage {
    /// Copies a value that the index has to a slot.
    Indexed(Indexed, usize),
    /// Reads properties of the document into slots. The flag also reads all other fields.
    Load(Vec<(Name, usize)>, bool),
    /// An expression with the slots of its properties, and the slot of its result. Without that,
    /// it is a filter.
    Evaluate(Expression, Vec<usize>, Option<usize>),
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

#[derive(Debug, Clone, Copy)]
enum Indexed {
    Key,
    Score,
    /// An index into [`Query::distances`].
    Distance(usize),
    Number(usize),
    SortKey(usize),
}

/// The output of a stage that needs all its input first. `None` before it has that.
type Buffer = Option<VecDeque<Row>>;

#[derive(Debug, Default)]
struct Row {
    /// `None` after grouping.
    document: Option<(Address, f64)>,
    /// By slot. `None`, or no item, for a missing property.
    values: Vec<Option<Value>>,
    /// The fields of `LOAD *`.
    others: Vec<(Name, Value)>,
}

impl Row {
    fn get(&self, slot: usize) -> &Value {
        self.values.get(slot).and_then(Option::as_ref).unwrap_or(&Value::Null)
    }

    fn set(&mut self, slot: usize, value: Option<Value>) {
        if slot >= self.values.len() {
            self.values.resize(slot + 1, None);
        }
        self.values[slot] = value;
    }

    fn bytes(&self) -> usize {
        let values = self.values.iter().map(|it| it.as_ref().unwrap_or(&Value::Null).bytes());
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
        let plan = plan::plan(definition, &query, steps, scorer.is_some())?;
        Ok(Self {
            field_count: plan.field_count.max(query.field_count()),
            query,
            projection: Projection { has_numbers: true, has_all_matches },
            scorer,
            stages: plan.stages,
            names: plan.names,
            input: None,
            buffered_bytes: 0,
            output: VecDeque::new(),
            total: 0,
        })
    }

    /// Returns the length of the shortest start of the schema that has all fields that are used.
    pub fn field_count(&self) -> usize {
        self.field_count
    }

    /// Evaluates the query. Must precede [`Aggregation::read`], and has the same errors.
    pub fn start(&mut self, view: View, cx: &mut Context<'_>) -> Result<(), Error> {
        let (mut matches, mut best) = (VecDeque::new(), 0.0f64);
        self.query.visit(&view, self.scorer, cx, &mut |batch, cx| {
            cx.retain(batch.docs.len() * size_of::<(Address, f64)>())?;
            best = batch.scores.iter().copied().fold(best, f64::max);
            let addresses = batch.docs.iter().map(|doc| Address { part: batch.part, doc: *doc });
            matches
                .extend(addresses.zip(batch.scores.iter().copied().chain(std::iter::repeat(0.0))));
            Ok(())
        })?;
        if let Some(scorer) = self.scorer {
            matches.iter_mut().for_each(|it| it.1 /= scorer.divisor(best));
        }
        (self.total, self.input) = (matches.len() as u64, Some((view, matches)));
        Ok(())
    }

    /// Returns the next `count` rows as names and values, or fewer at the end.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if an expression fails or at the memory limit. Otherwise those of the
    /// host, and [`Error::Changed`]. The pipeline cannot continue after an error.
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
        let rows = self.output.drain(..count).map(|row| {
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

    /// Returns the number of matches or groups, without those that have been filtered so far.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the approximate size of the rows and matches that are still to be read.
    pub fn heap_bytes(&self) -> usize {
        let rows = self.buffered_bytes + self.output.iter().map(Row::bytes).sum::<usize>();
        let matches = self.input.as_ref().map_or(0, |input| input.1.capacity());
        rows + matches * size_of::<(Address, f64)>()
    }

    /// Returns the next batch that leaves the first `depth` stages. It can be empty before the end.
    fn pull(&mut self, depth: usize, cx: &mut Context<'_>) -> Result<Option<Vec<Row>>, Error> {
        let is_barrier = |it: &Stage| matches!(it, Stage::Group(..) | Stage::Sort(..));
        let first = self.stages[..depth].iter().rposition(is_barrier).map_or(0, |index| index + 1);
        let is_done =
            |it: &Stage| matches!(it, Stage::Limit { count: 0, is_count_only: false, .. });
        if self.stages[first..depth].iter().any(is_done) {
            return Ok(None);
        }
        let mut rows: Vec<Row> = if let Some(barrier) = first.checked_sub(1) {
            let buffer = self.fill(barrier, cx)?;
            let rows: Vec<Row> =
                buffer.drain(..buffer.len().min(Context::FETCH_KEYS_MAX)).collect();
            let bytes = rows.iter().map(Row::bytes).sum();
            self.buffered_bytes -= bytes;
            cx.release(bytes);
            rows
        } else {
            let matches = &mut self.input.as_mut().expect("the pipeline has started").1;
            let batch = matches.drain(..matches.len().min(Context::FETCH_KEYS_MAX));
            batch.map(|document| Row { document: Some(document), ..Row::default() }).collect()
        };
        if rows.is_empty() {
            return Ok(None);
        }
        for index in first..depth {
            cx.charge(5 * rows.len())?;
            self.transform(index, &mut rows, cx)?;
        }
        Ok(Some(rows))
    }

    /// Returns the buffer of a stage that sorts or groups, after passing all input through it.
    fn fill(&mut self, index: usize, cx: &mut Context<'_>) -> Result<&mut VecDeque<Row>, Error> {
        if matches!(self.stages[index], Stage::Group(_, None) | Stage::Sort(_, _, None)) {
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

    /// Passes a batch through a stage that keeps no rows.
    fn transform(
        &mut self,
        index: usize,
        rows: &mut Vec<Row>,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let (view, len_before) =
            (&self.input.as_ref().expect("the pipeline has started").0, rows.len());
        match &mut self.stages[index] {
            Stage::Indexed(indexed, slot) => {
                for row in rows.iter_mut() {
                    row.set(
                        *slot,
                        row.document.and_then(|it| indexed.value(&self.query, view, it)),
                    );
                }
            }
            Stage::Load(properties, loads_all) => {
                load(view, &self.query, (properties, *loads_all, self.projection), rows, cx)?;
            }
            Stage::Evaluate(expression, inputs, output) => {
                let (mut kept, mut bytes) = (Vec::with_capacity(rows.len()), 0);
                for mut row in rows.drain(..) {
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
    fn value(self, query: &Query, view: &View, (address, score): (Address, f64)) -> Option<Value> {
        let column = |field| view.segment(address).column(field);
        match self {
            Self::Key => Some(Value::text(view.key(address))),
            Self::Score => Some(Value::Number(score)),
            Self::Distance(index) => query.distances[index].of(view, address).map(Value::Number),
            Self::Number(field) => column(field)?.first_number(address.doc).map(Value::Exact),
            Self::SortKey(field) => column(field)?.sort_key(address.doc).map(Value::text),
        }
    }
}

/// Reads properties of the documents of `rows`, and removes those that no longer match.
fn load(
    view: &View,
    query: &Query,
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
    let (sources, mut bytes) = (view.fetch(query, &addresses, &selection, cx)?, 0);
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
