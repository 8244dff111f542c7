//! Turns the steps of a request into stages, and gives each property a slot in the rows.

use super::group::Grouping;
use super::{Indexed, Stage, Step};
use crate::error::{invalid, shown};
use crate::load::KEY_PROPERTY;
use crate::{Definition, Error, Expression, FieldKind, KeyType, Name, Query};

/// The number of rows that a sort keeps if neither it nor a later limit has one, as in Redis.
const SORTED_ROWS_DEFAULT: usize = 10;

const SCORE_PROPERTY: &[u8] = b"__score";

/// The most properties of a row or a hit.
pub const PROPERTIES_MAX: usize = 4096;

/// Each of these steps adds a level of recursion.
const SORTS_AND_GROUPS_MAX: usize = 32;

pub(super) struct Plan<'a> {
    definition: &'a Definition,
    pub stages: Vec<Stage>,
    /// The name of each slot.
    pub names: Vec<Name>,
    pub hidden: Vec<usize>,
    /// The number of leading slots that hold the scores of a hybrid query.
    score_slots: usize,
    pub field_count: usize,
    is_grouped: bool,
    /// Any name may be that of a field of the hash.
    loads_all: bool,
}

/// What the first rows come from.
pub(super) enum Input<'a> {
    /// A query, and whether rows have its score.
    Query(&'a Query, bool),
    /// See [`Hybrid::score_names`](super::Hybrid::score_names).
    Hybrid([Option<&'a [u8]>; 3]),
}

pub(super) fn plan<'a>(
    definition: &'a Definition,
    input: Input<'_>,
    mut steps: Vec<Step>,
) -> Result<Plan<'a>, Error> {
    let (stages, names, hidden, score_slots, field_count) = Default::default();
    let mut plan = Plan {
        definition,
        stages,
        names,
        hidden,
        score_slots,
        field_count,
        is_grouped: false,
        loads_all: false,
    };
    match input {
        Input::Query(query, has_scores) => {
            for (index, distance) in query.distances.iter().enumerate() {
                if let Some(name) = &distance.name {
                    plan.add_indexed(Indexed::Distance(index), name)?;
                }
            }
            if has_scores {
                plan.add_indexed(Indexed::Score, SCORE_PROPERTY)?;
            }
        }
        Input::Hybrid(names) => plan.start_hybrid(names, &mut steps)?,
    }
    let is_barrier = |step: &&Step| matches!(step, Step::Group(..) | Step::Sort { .. });
    if steps.iter().filter(is_barrier).count() > SORTS_AND_GROUPS_MAX
        || steps.len() > PROPERTIES_MAX
    {
        return Err(invalid!("The pipeline has too many steps"));
    }
    arrange_limits(&mut steps)?;
    steps.into_iter().try_for_each(|step| plan.add(step))?;
    Ok(plan)
}

/// Moves a limit behind the sort that directly follows it, and derives the size of each sort from
/// the next limit.
fn arrange_limits(steps: &mut [Step]) -> Result<(), Error> {
    let others = steps.iter().filter(|step| !matches!(step, Step::Limit { .. }));
    if others
        .clone()
        .zip(others.skip(1))
        .any(|it| matches!(it, (Step::Sort { .. }, Step::Sort { .. })))
    {
        return Err(invalid!(
            "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step"
        ));
    }
    for index in 1..steps.len() {
        match steps[index - 1..=index] {
            [Step::Limit { .. }, Step::Sort { .. }] => steps.swap(index - 1, index),
            // As in Redis, the limit replaces `MAX`.
            [Step::Sort { ref mut max, .. }, Step::Limit { .. }] => *max = None,
            _ => {}
        }
    }
    // The rows that the next limit needs.
    let mut needed = None;
    for step in steps.iter_mut().rev() {
        match step {
            Step::Limit { offset, count } => needed = Some(offset.saturating_add(*count)),
            // A filter can reject any number of the sorted rows.
            Step::Filter(_) => needed = needed.map(|_| usize::MAX),
            Step::Group(..) => needed = None,
            Step::Sort { max, .. } => *max = max.or(needed.take()),
            Step::Load(_) | Step::LoadAll | Step::Apply(..) => {}
        }
    }
    Ok(())
}

impl Plan<'_> {
    /// The scores have the first slots: those of the two sides, and the fused one under both names.
    fn start_hybrid(
        &mut self,
        names: [Option<&[u8]>; 3],
        steps: &mut Vec<Step>,
    ) -> Result<(), Error> {
        let has_loads = steps.iter().any(|step| matches!(step, Step::Load(_) | Step::LoadAll));
        let shows_score = !has_loads && names[2].is_none_or(|it| it == SCORE_PROPERTY);
        for name in names {
            if let Some(name) = name.filter(|it| self.names.iter().any(|other| **other == **it)) {
                return Err(invalid!("Property `{}` specified more than once", shown(name)));
            }
            self.hidden.extend(name.is_none().then_some(self.names.len()));
            self.names.push(name.unwrap_or_default().into());
        }
        self.hidden.extend((!shows_score || names[2].is_some()).then_some(self.names.len()));
        self.names.push(SCORE_PROPERTY.into());
        self.score_slots = self.names.len();
        if !has_loads {
            self.add_indexed(Indexed::Key, KEY_PROPERTY)?;
        }
        if !steps.iter().any(|step| matches!(step, Step::Limit { .. })) {
            steps.push(Step::Limit { offset: 0, count: SORTED_ROWS_DEFAULT });
        }
        Ok(())
    }

    fn add(&mut self, step: Step) -> Result<(), Error> {
        match step {
            Step::Load(_) | Step::LoadAll if self.is_grouped => {
                return Err(invalid!("LOAD cannot be applied after projectors or reducers"));
            }
            Step::Load(properties) => {
                for (property, name) in properties {
                    self.add_load(&property, &name)?;
                }
            }
            Step::LoadAll => {
                self.loads_all = true;
                self.stages.push(Stage::Load(Vec::new(), true));
            }
            Step::Apply(expression, name) => self.add_expression(expression, Some(&name))?,
            Step::Filter(expression) => self.add_expression(expression, None)?,
            Step::Group(keys, reducers) => {
                let (mut names, mut inputs) = (keys.clone(), Vec::new());
                let keys = keys.iter().map(|key| self.resolve(key)).collect::<Result<_, _>>()?;
                for (reducer, name) in reducers {
                    if names.contains(&name) || names.len() > PROPERTIES_MAX {
                        return Err(invalid!(
                            "Property `{}` specified more than once",
                            shown(&name)
                        ));
                    }
                    let slots = reducer.properties().map(|it| self.resolve(it));
                    inputs.push((slots.collect::<Result<_, _>>()?, reducer));
                    names.push(name);
                }
                self.stages.push(Stage::Group(Grouping::new(keys, inputs), None));
                (self.names, self.hidden, self.is_grouped) = (names, Vec::new(), true);
            }
            Step::Sort { keys, max } => {
                let keys = keys.iter().map(|(name, flag)| Ok((self.resolve(name)?, *flag)));
                let keys = keys.collect::<Result<_, Error>>()?;
                self.stages.push(Stage::Sort(keys, max.unwrap_or(SORTED_ROWS_DEFAULT), None));
            }
            Step::Limit { offset, count } => {
                self.stages.push(Stage::Limit { offset, count, is_count_only: count == 0 });
            }
        }
        Ok(())
    }

    fn add_expression(&mut self, expression: Expression, name: Option<&[u8]>) -> Result<(), Error> {
        let inputs = expression.properties().iter().map(|name| match &**name {
            Expression::MATCHED_TERMS => self.add_matched_terms(),
            name => self.resolve(name),
        });
        let inputs = inputs.collect::<Result<_, _>>()?;
        let output = name.map(|name| self.slot(name)).transpose()?;
        self.stages.push(Stage::Evaluate(expression, inputs, output));
        Ok(())
    }

    /// Returns the slot of a property that a step uses. A field of the schema is loaded on demand.
    fn resolve(&mut self, name: &[u8]) -> Result<usize, Error> {
        if let Some(slot) = self.names.iter().position(|it| **it == *name) {
            return Ok(slot);
        }
        let is_hash = self.definition.key_type == KeyType::Hash;
        match (self.definition.field(name), self.loads_all) {
            _ if self.is_grouped => {}
            (Some((index, field)), false)
                if field.is_sortable && field.kind != FieldKind::Numeric =>
            {
                self.field_count = self.field_count.max(index + 1);
                return self.add_indexed(Indexed::SortKey(index), name);
            }
            // A JSON field may be an array, of which a column has only the first number.
            (Some((index, field)), false)
                if field.kind == FieldKind::Numeric && (is_hash || field.is_sortable) =>
            {
                self.field_count = self.field_count.max(index + 1);
                return self.add_indexed(Indexed::Number(index), name);
            }
            (Some(_), _) | (_, true) => return self.add_load(name, name),
            (None, false) if name == KEY_PROPERTY => return self.add_load(name, name),
            (None, false) => {}
        }
        Err(invalid!("Property `{}` not loaded nor in pipeline", shown(name)))
    }

    fn add_matched_terms(&mut self) -> Result<usize, Error> {
        let slot = self.slot(Expression::MATCHED_TERMS)?;
        if !self.hidden.contains(&slot) {
            self.hidden.push(slot);
            self.stages.extend((!self.is_grouped).then_some(Stage::MatchedTerms(slot, None)));
        }
        Ok(slot)
    }

    fn add_indexed(&mut self, indexed: Indexed, name: &[u8]) -> Result<usize, Error> {
        let slot = self.slot(name)?;
        // Adjacent loads share one read of the document.
        let is_independent = |loads: &[(Name, usize)]| loads.iter().all(|load| load.1 != slot);
        let follows_load =
            matches!(self.stages.last(), Some(Stage::Load(it, _)) if is_independent(it));
        // A load replaces the value of a field if its document has changed. Such a slot is new.
        let is_field = matches!(indexed, Indexed::Number(_) | Indexed::SortKey(_));
        let first_load =
            self.stages.iter().position(|it| is_field && matches!(it, Stage::Load(..)));
        let at = first_load.unwrap_or(self.stages.len() - usize::from(follows_load));
        self.stages.insert(at, Stage::Indexed(indexed, slot));
        Ok(slot)
    }

    fn add_load(&mut self, property: &[u8], name: &[u8]) -> Result<usize, Error> {
        if property == KEY_PROPERTY {
            return self.add_indexed(Indexed::Key, name);
        }
        // A distance or a score is not in the document.
        if let Some(from) = self.names[..self.score_slots].iter().position(|it| **it == *property) {
            let to = self.slot(name)?;
            self.hidden.retain(|slot| *slot != to);
            self.stages.push(Stage::Copy(from, to));
            return Ok(to);
        }
        let is_computed = |stage: &Stage| match stage {
            Stage::Indexed(Indexed::Distance(_) | Indexed::Score, slot) => {
                *self.names[*slot] == *name
            }
            _ => false,
        };
        if let Some((index, _)) =
            self.definition.field(property).filter(|it| self.definition.keeps_originals(it.1))
        {
            self.field_count = self.field_count.max(index + 1);
        }
        let is_known = property == name && self.stages.iter().any(is_computed);
        let slot = self.slot(name)?;
        match self.stages.last_mut() {
            _ if is_known => {}
            Some(Stage::Load(properties, _)) => properties.push((property.into(), slot)),
            _ => self.stages.push(Stage::Load(vec![(property.into(), slot)], false)),
        }
        Ok(slot)
    }

    /// Returns the slot with this name, which is added if necessary.
    fn slot(&mut self, name: &[u8]) -> Result<usize, Error> {
        if let Some(slot) = self.names.iter().position(|it| **it == *name) {
            return Ok(slot);
        } else if self.names.len() >= PROPERTIES_MAX {
            return Err(invalid!("A row is limited to {PROPERTIES_MAX} properties"));
        }
        self.names.push(name.into());
        Ok(self.names.len() - 1)
    }
}
