//! Groups rows by some of their values.

use std::borrow::Borrow;
use std::collections::HashMap;

use super::reducer::{Accumulator, Reducer};
use super::{Indexed, Row};
use crate::segment::Column;
use crate::strings::hasher;
use crate::value::append_text_identity;
use crate::view::Address;
use crate::{Context, Error, Name, Query, Value, View, wire};

/// The number of matches that pass through one reducer at a time.
const CHUNK_MATCHES: usize = 256;

/// A key, and the state of each reducer.
pub(super) type Group = (Vec<Value>, Vec<Accumulator>);

#[derive(Debug)]
pub(super) struct Grouping {
    keys: Vec<usize>,
    /// Each reducer, after the slots of its properties.
    reducers: Vec<(Vec<usize>, Reducer)>,
    /// The index of each group, by the identity of its key.
    by_key: HashMap<Name, usize, ahash::RandomState>,
    /// In the order of their first rows.
    groups: Vec<Group>,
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
            let index = self.find_or_add(key, cx)?;
            for ((slots, reducer), state) in self.reducers.iter().zip(&mut self.groups[index].1) {
                reduce((slots, reducer), state, |slot| row.get(slot), cx)?;
            }
        }
        Ok(())
    }

    /// Adds matches of one part whose values all come from the index, without an allocation for each.
    /// `sources` is indexed by slot.
    pub(super) fn add_indexed(
        &mut self,
        (view, query): (&View, &Query),
        sources: &[Indexed],
        matches: &[(Address, f64)],
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let segment = view.segment(matches[0].0);
        let only_source = |slots: &[usize]| match slots {
            [slot] => sources.get(*slot),
            _ => None,
        };
        let value = |document, slot: usize| {
            sources.get(slot).and_then(|it| it.value(query, view, document)).unwrap_or_default()
        };
        let keys = match only_source(&self.keys) {
            Some(Indexed::SortKey(field)) => segment.column(*field),
            _ => None,
        };
        // With one sortable key, the group of each sort key.
        let mut known = vec![None::<u32>; keys.map_or(0, Column::sort_key_count)];
        cx.charge(known.len() / 16)?;
        let mut groups = [0; CHUNK_MATCHES];
        for chunk in matches.chunks(CHUNK_MATCHES) {
            cx.charge(chunk.len())?;
            for (document @ (address, _), group) in chunk.iter().zip(&mut groups) {
                let number = keys.and_then(|it| it.sort_numbers.get(address.doc as usize));
                match number.map(|number| &mut known[*number as usize]) {
                    Some(Some(cached)) => *group = *cached as usize,
                    cached => {
                        let text = |slot: usize| sources.get(slot)?.text(view, *address);
                        *group = self.find_indexed(text, |slot| value(*document, slot), cx)?;
                        cached.into_iter().for_each(|it| *it = Some(*group as u32));
                    }
                }
            }
            for (index, (slots, reducer)) in self.reducers.iter().enumerate() {
                cx.charge(2 * chunk.len())?;
                let numbers = match only_source(slots) {
                    Some(Indexed::Number(field)) => segment.column(*field),
                    _ => None,
                };
                for (document, group) in chunk.iter().zip(&groups) {
                    let state = &mut self.groups[*group].1[index];
                    match numbers {
                        Some(column) if matches!(state, Accumulator::Moments { .. }) => {
                            reducer.add_number(state, column.first_number(document.0.doc));
                        }
                        _ => reduce((slots, reducer), state, |it| value(*document, it), cx)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Like [`Grouping::find_or_add`], but copies the `text` of a slot only for a new group.
    fn find_indexed<'a>(
        &mut self,
        text: impl Fn(usize) -> Option<&'a [u8]>,
        value: impl Fn(usize) -> Value,
        cx: &mut Context<'_>,
    ) -> Result<usize, Error> {
        self.identity.clear();
        for slot in &self.keys {
            match text(*slot) {
                Some(text) => append_text_identity(text, &mut self.identity),
                None => value(*slot).append_identity(&mut self.identity),
            }
        }
        cx.charge(self.identity.len() / 8 + 4)?;
        match self.by_key.get(&self.identity[..]) {
            Some(index) => Ok(*index),
            None => {
                self.find_or_add(Vec::from_iter(self.keys.iter().copied().map(value)).iter(), cx)
            }
        }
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

    /// Returns the groups without finishing them.
    pub(super) fn take_groups(&mut self) -> Vec<Group> {
        self.by_key.clear();
        std::mem::take(&mut self.groups)
    }

    /// Adds a group of another shard.
    pub(super) fn merge(
        &mut self,
        (key, states): Group,
        cx: &mut Context<'_>,
    ) -> Result<(), Error> {
        let index = self.find_or_add(key.iter(), cx)?;
        for (((_, reducer), state), other) in
            self.reducers.iter().zip(&mut self.groups[index].1).zip(states)
        {
            cx.retain(reducer.merge(state, other).ok_or_else(wire::malformed)?)?;
        }
        Ok(())
    }

    /// Returns the index of the group with this key.
    fn find_or_add<'a>(
        &mut self,
        key: impl Iterator<Item = &'a Value> + Clone,
        cx: &mut Context<'_>,
    ) -> Result<usize, Error> {
        self.identity.clear();
        key.clone().for_each(|value| value.append_identity(&mut self.identity));
        cx.charge(self.identity.len() / 8 + 2 * self.reducers.len() + 1)?;
        if let Some(index) = self.by_key.get(&self.identity[..]) {
            return Ok(*index);
        }
        cx.retain(128 + 3 * self.identity.len() + self.reducers.len() * size_of::<Accumulator>())?;
        let accumulators = self.reducers.iter().map(|it| it.1.start()).collect();
        self.groups.push((key.cloned().collect(), accumulators));
        self.by_key.insert(self.identity[..].into(), self.groups.len() - 1);
        Ok(self.groups.len() - 1)
    }
}

/// Adds the `value` of each slot to the state of a reducer.
#[inline]
fn reduce<V: Borrow<Value>>(
    (slots, reducer): (&[usize], &Reducer),
    state: &mut Accumulator,
    value: impl Fn(usize) -> V,
    cx: &mut Context<'_>,
) -> Result<(), Error> {
    let bytes = match *slots {
        [] => reducer.add(state, &Value::Null, &Value::Null),
        [slot] => reducer.add(state, value(slot).borrow(), &Value::Null),
        [slot, order, ..] => reducer.add(state, value(slot).borrow(), value(order).borrow()),
    };
    if bytes > 0 { cx.retain(bytes) } else { Ok(()) }
}
