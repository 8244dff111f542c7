//! Reducers, which compute one value from the rows of a group.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::error::{invalid, shown};
use crate::search::reverse_if;
use crate::strings::SharedRandomState;
use crate::words::{self, bad_argument};
use crate::{Error, Name, Value, Words};

const SAMPLE_SIZE_MAX: usize = 1000;

/// A reducer with its arguments. All results are exact.
#[derive(Debug, Clone)]
pub struct Reducer {
    kind: Kind,
    /// The property to reduce, and the one that `FIRST_VALUE` sorts by.
    properties: Vec<Name>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Count,
    Sum,
    Min,
    Max,
    /// Divides by the number of all rows, as Redis does.
    Average,
    /// The deviation of a sample.
    Deviation,
    Quantile(f64),
    CountDistinct,
    ToList,
    First {
        is_descending: bool,
    },
    Sample(usize),
}

/// The state of a reducer for one group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Accumulator {
    /// `squares` sums the squared differences from `mean`, by Welford's method.
    Moments {
        rows: u64,
        count: u64,
        result: f64,
        mean: f64,
        squares: f64,
    },
    Numbers(Vec<f64>),
    /// The identities of the values, and for `TOLIST` the values.
    #[expect(clippy::box_collection, reason = "keeps the other accumulators small")]
    Distinct(Box<HashSet<Name, SharedRandomState>>, Vec<Value>),
    /// The value, and the one that it is sorted by.
    First(Option<(Value, Value)>),
    /// The number of values so far, and a uniform sample of them.
    Sample(u64, Vec<Value>),
}

impl Reducer {
    /// Parses a reducer such as `QUANTILE` with the arguments `@price 0.5`.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for an unknown name or wrong arguments.
    pub fn parse(name: &[u8], mut arguments: Words<'_>) -> Result<Self, Error> {
        let kinds = [
            ("COUNT", Kind::Count),
            ("SUM", Kind::Sum),
            ("MIN", Kind::Min),
            ("MAX", Kind::Max),
            ("AVG", Kind::Average),
            ("STDDEV", Kind::Deviation),
            ("QUANTILE", Kind::Quantile(0.0)),
            ("COUNT_DISTINCT", Kind::CountDistinct),
            ("COUNT_DISTINCTISH", Kind::CountDistinct),
            ("TOLIST", Kind::ToList),
            ("FIRST_VALUE", Kind::First { is_descending: false }),
            ("RANDOM_SAMPLE", Kind::Sample(0)),
        ];
        let label = &shown(name).to_ascii_uppercase();
        let mut kind =
            words::find(&kinds, name).ok_or_else(|| invalid!("No such reducer: {label}"))?;
        let property = |words: &mut Words<'_>| {
            words.value(label).map(|name| Name::from(name.strip_prefix(b"@").unwrap_or(name)))
        };
        let mut properties = Vec::new();
        if kind != Kind::Count {
            properties.push(property(&mut arguments)?);
        }
        match &mut kind {
            Kind::Quantile(quantile) => {
                *quantile = arguments.number(label)?;
                if !(0.0..=1.0).contains(quantile) {
                    return Err(invalid!("Percentage must be between 0.0 and 1.0"));
                } else if !arguments.is_empty() {
                    // Redis takes the resolution of its estimate here.
                    arguments.integer(label)?;
                }
            }
            Kind::Sample(size) => {
                *size = arguments.integer(label)?;
                if *size > SAMPLE_SIZE_MAX {
                    return Err(invalid!("Sample size too large"));
                }
            }
            Kind::First { is_descending } if arguments.eat("BY") => {
                properties.push(property(&mut arguments)?);
                *is_descending = !arguments.eat("ASC") && arguments.eat("DESC");
            }
            _ => {}
        }
        match arguments.is_empty() {
            true => Ok(Self { kind, properties }),
            false => Err(bad_argument(label, &arguments.unknown().to_string())),
        }
    }

    pub(super) fn properties(&self) -> impl Iterator<Item = &[u8]> {
        self.properties.iter().map(|name| &**name)
    }

    pub(super) fn start(&self) -> Accumulator {
        match self.kind {
            Kind::Quantile(_) => Accumulator::Numbers(Vec::new()),
            Kind::CountDistinct | Kind::ToList => Accumulator::Distinct(Box::default(), Vec::new()),
            Kind::First { .. } => Accumulator::First(None),
            Kind::Sample(_) => Accumulator::Sample(0, Vec::new()),
            _ => Accumulator::Moments { rows: 0, count: 0, result: 0.0, mean: 0.0, squares: 0.0 },
        }
    }

    /// Adds the values of the properties in one row. Returns the bytes by which `state` has grown.
    #[inline(always)]
    pub(super) fn add(&self, state: &mut Accumulator, value: &Value, order: &Value) -> usize {
        if !matches!(state, Accumulator::Moments { .. }) {
            return self.keep(state, value, order);
        }
        self.add_number(state, value.to_number());
        0
    }

    /// Like [`Reducer::add`], for [`Accumulator::Moments`].
    #[inline(always)]
    pub(super) fn add_number(&self, state: &mut Accumulator, number: Option<f64>) {
        let Accumulator::Moments { rows, count, result, mean, squares } = state else {
            unreachable!("the reducer keeps no values")
        };
        *rows += 1;
        let Some(number) = number else { return };
        *count += 1;
        *result = match self.kind {
            Kind::Min | Kind::Max if *count == 1 => number,
            Kind::Min => result.min(number),
            Kind::Max => result.max(number),
            _ => *result + number,
        };
        if matches!(self.kind, Kind::Deviation) {
            let difference = number - *mean;
            *mean += difference / *count as f64;
            *squares += difference * (number - *mean);
        }
    }

    /// Like [`Reducer::add`], for the reducers that keep values.
    fn keep(&self, state: &mut Accumulator, value: &Value, order: &Value) -> usize {
        match (state, self.kind) {
            (Accumulator::Numbers(numbers), _) => {
                numbers.extend(value.to_number());
                size_of::<f64>()
            }
            (Accumulator::First(best), Kind::First { is_descending }) => {
                let is_before = |old: &Value| reverse_if(is_descending, order.compare(old)).is_lt();
                let is_better = |old: &Value| !order.is_null() && (old.is_null() || is_before(old));
                if best.as_ref().is_some_and(|(_, old)| !is_better(old)) {
                    return 0;
                }
                let old = best.replace((value.clone(), order.clone()));
                let old_bytes = old.map_or(0, |old| old.0.bytes() + old.1.bytes());
                (value.bytes() + order.bytes()).saturating_sub(old_bytes)
            }
            _ if value.is_null() => 0,
            (Accumulator::Distinct(seen, list), kind) => {
                let items = match value {
                    Value::List(items) if kind == Kind::ToList => items,
                    single => std::slice::from_ref(single),
                };
                let mut bytes = 0;
                for item in items {
                    let mut identity = Vec::new();
                    item.append_identity(&mut identity);
                    if seen.insert(identity.into()) {
                        list.extend((kind == Kind::ToList).then(|| item.clone()));
                        bytes += 2 * item.bytes();
                    }
                }
                bytes
            }
            (Accumulator::Sample(count, sample), Kind::Sample(size)) => {
                *count += 1;
                if sample.len() < size {
                    sample.push(value.clone());
                    return value.bytes();
                }
                let Some(replaced) = sample.get_mut(random_below(*count) as usize) else {
                    return 0;
                };
                value.bytes().saturating_sub(std::mem::replace(replaced, value.clone()).bytes())
            }
            _ => unreachable!("the state belongs to this reducer"),
        }
    }

    /// Adds the state of another shard. Returns the bytes by which `state` has grown, or `None` if
    /// the other state is not one of this reducer.
    pub(super) fn merge(&self, state: &mut Accumulator, other: Accumulator) -> Option<usize> {
        Some(match (&mut *state, other) {
            (
                Accumulator::Moments { rows, count, result, mean, squares },
                Accumulator::Moments {
                    rows: more_rows,
                    count: more,
                    result: other,
                    mean: other_mean,
                    squares: other_squares,
                },
            ) => {
                *result = match self.kind {
                    _ if more == 0 => *result,
                    Kind::Min if *count > 0 => result.min(other),
                    Kind::Max if *count > 0 => result.max(other),
                    _ => *result + other,
                };
                let (before, difference) = (*count as f64, other_mean - *mean);
                (*rows, *count) = (rows.checked_add(more_rows)?, count.checked_add(more)?);
                let share = more as f64 / (*count).max(1) as f64;
                *mean += difference * share;
                *squares += other_squares + difference * difference * before * share;
                0
            }
            (Accumulator::Numbers(numbers), Accumulator::Numbers(more)) => {
                numbers.extend(&more);
                size_of_val(&more[..])
            }
            (Accumulator::First(_), Accumulator::First(best)) => {
                best.map_or(0, |(value, order)| self.add(state, &value, &order))
            }
            (Accumulator::Distinct(seen, _), Accumulator::Distinct(more, _))
                if self.kind == Kind::CountDistinct =>
            {
                let bytes = more.iter().map(|identity| 32 + identity.len()).sum();
                seen.extend(*more);
                bytes
            }
            (Accumulator::Distinct(..), Accumulator::Distinct(_, list)) => {
                self.add(state, &Value::List(list.into()), &Value::Null)
            }
            (Accumulator::Sample(count, sample), Accumulator::Sample(more, other)) => {
                let Kind::Sample(size) = self.kind else { return None };
                let bytes = other.iter().map(Value::bytes).sum();
                let mut sides = [(*count, std::mem::take(sample)), (more, other)];
                *count = count.checked_add(more)?;
                // Each draw takes from a side in proportion to the values that it has left.
                for left in (1..=*count).rev().take(size) {
                    let (side_count, side) =
                        &mut sides[usize::from(random_below(left) >= sides[0].0)];
                    *side_count -= 1;
                    let len = Some(side.len() as u64).filter(|len| *len > 0)?;
                    sample.push(side.swap_remove(random_below(len) as usize));
                }
                bytes
            }
            _ => return None,
        })
    }

    pub(super) fn finish(&self, state: Accumulator) -> Value {
        match (state, self.kind) {
            (Accumulator::Moments { rows, count, result, squares, .. }, kind) => match kind {
                Kind::Count => Value::Number(rows as f64),
                Kind::Average => Value::Number(result / rows as f64),
                Kind::Deviation if count < 2 => Value::Number(0.0),
                Kind::Deviation => Value::Number((squares / (count - 1) as f64).sqrt()),
                _ => Value::Number(result),
            },
            (Accumulator::Numbers(numbers), _) if numbers.is_empty() => Value::Number(0.0),
            (Accumulator::Numbers(mut numbers), Kind::Quantile(quantile)) => {
                let rank = ((quantile * numbers.len() as f64).ceil() as usize).max(1);
                Value::Number(*numbers.select_nth_unstable_by(rank - 1, f64::total_cmp).1)
            }
            (Accumulator::Distinct(seen, _), Kind::CountDistinct) => {
                Value::Number(seen.len() as f64)
            }
            (Accumulator::Distinct(_, list) | Accumulator::Sample(_, list), _) => {
                Value::List(list.into())
            }
            (Accumulator::First(best), _) => best.map(|best| best.0).unwrap_or_default(),
            (Accumulator::Numbers(_), _) => unreachable!("the state belongs to this reducer"),
        }
    }
}

fn random_below(bound: u64) -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), bound) % bound
}
