//! Groups rows by some of their values.

use std::collections::HashMap;

use super::Row;
use super::reducer::{Accumulator, Reducer};
use crate::strings::hasher;
use crate::{Context, Error, Name, Value};

#[derive(Debug)]
pub(super) struct Grouping {
    keys: Vec<usize>,
    /// Each reducer, after the slots of its properties.
    reducers: Vec<(Vec<usize>, Reducer)>,
    /// The index of each group, by the identity of its key.
    by_key: HashMap<Name, usize, ahash::RandomState>,
    /// In the order of their first rows.
    groups: Vec<(Vec<Value>, Vec<Accumulator>)>,
    identity: Vec<u8>,
}

impl Grouping {
    pub(super) fn new(keys: Vec<usize>, reducers: Vec<(Vec<usize>, Reducer)>) -> Self {
        let by_key = HashMap::with_hasher(hasher().clone());
        Self { keys, reducers, by_key, groups: Vec::new(), identity: Vec::new() }
    }

    /// Adds a row to its group, or to one group per combination of the items of its lists.
    pub(super) fn add(&mut self, row: &Row, cx: &mut Context<'_>) -> Result<(), Error> {
        let choices = |slot: &usize| match row.get(*slot) {
            Value::List(items) if items.is_empty() => std::slice::from_ref(&Value::Null),
            Value::List(items) => &items[..],
            single => std::slice::from_ref(single),
        };
        let choices: smallvec::SmallVec<[&[Value]; 4]> = self.keys.iter().map(choices).collect();
        let count = choices.iter().fold(1usize, |count, it| count.saturating_mul(it.len()));
        for combination in 0..count {
            let key = choices.iter().scan(combination, |rest, items| {
                let item = &items[*rest % items.len()];
                *rest /= items.len();
                Some(item)
            });
            self.add_to_group(key, row, cx)?;
        }
        Ok(())
    }

    /// Returns one row per group: its key, and then the results of the reducers.
    pub(super) fn finish(&mut self) -> Vec<Row> {
        self.by_key = HashMap::with_hasher(hasher().clone());
        let rows = std::mem::take(&mut self.groups).into_iter().map(|(key, accumulators)| {
            let results =
                self.reducers.iter().zip(accumulators).map(|((_, it), state)| it.finish(state));
            Row { values: key.into_iter().chain(results).map(Some).collect(), ..Row::default() }
        });
        rows.collect()
    }

    fn add_to_group<'a>(
        &mut self,
        key: impl Iterator<Item = &'a Value> + Clone,
        row: &Row,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        self.identity.clear();
        key.clone().for_each(|value| value.append_identity(&mut self.identity));
        cx.charge(self.identity.len() / 8 + 2 * self.reducers.len() + 1)?;
        let index = match self.by_key.get(&self.identity[..]) {
            Some(index) => *index,
            None => {
                let state_bytes = self.reducers.len() * size_of::<Accumulator>();
                cx.retain(128 + 3 * self.identity.len() + state_bytes)?;
                let accumulators = self.reducers.iter().map(|it| it.1.start()).collect();
                self.groups.push((key.cloned().collect(), accumulators));
                self.by_key.insert(self.identity[..].into(), self.groups.len() - 1);
                self.groups.len() - 1
            }
        };
        for ((slots, reducer), state) in self.reducers.iter().zip(&mut self.groups[index].1) {
            let input = |index: usize| slots.get(index).map_or(&Value::Null, |slot| row.get(*slot));
            cx.retain(reducer.add(state, input(0), input(1)))?;
        }
        Ok(())
    }
}
