//! Evaluation of segments and selectors.
//!
//! Each segment maps a list of values to the next list. Only filters recurse, so the depth of the
//! stack does not depend on the document.

use smallvec::{SmallVec, smallvec};

use super::pattern::Patterns;
use super::{Segment, Selector, Test};
use crate::document::TEXT_BYTES_MAX;
use crate::{Budget, Error, Kind, Location, Name, Value};

/// The values that a path selected, in the order of RFC 9535.
#[derive(Debug)]
pub struct Matches<'d> {
    found: List<'d>,
    links: Links,
}

impl<'d> Matches<'d> {
    pub fn values(&self) -> impl ExactSizeIterator<Item = Value<'d>> + Clone {
        self.found.iter().map(|found| found.value)
    }

    /// Returns the location of each value. The matches must come from `Path::locate`.
    pub fn locations(&self, budget: &mut Budget) -> Result<Vec<Location>, Error> {
        let location = |found: &Found<'_>| {
            let link = |at: u32| self.links.get(at as usize);
            let chain = std::iter::successors(link(found.link), |child| link(child.parent));
            let mut location: Location = chain.map(|link| link.position).collect();
            location.reverse();
            budget.charge(location.len()).map(|()| location)
        };
        self.found.iter().map(location).collect()
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Found<'d> {
    pub(super) value: Value<'d>,
    /// The index of the last step to the value, or [`NO_LINK`].
    link: u32,
}

/// One step from a container to an entry.
#[derive(Debug, Clone, Copy)]
struct Link {
    parent: u32,
    position: u32,
}

/// Stands for the root, and for any value whose location is not recorded.
const NO_LINK: u32 = u32::MAX;

type List<'d> = SmallVec<[Found<'d>; 2]>;
type Links = SmallVec<[Link; 8]>;

pub(super) struct Evaluator<'d, 'b> {
    pub(super) root: Value<'d>,
    pub(super) budget: &'b mut Budget,
    pub(super) patterns: Patterns,
    /// `None` while locations are not recorded.
    links: Option<Links>,
    /// The number of values in the lists of the enclosing queries.
    held: usize,
}

pub(super) fn select<'d>(
    segments: &[Segment<'_>],
    root: Value<'d>,
    budget: &mut Budget,
    records_locations: bool,
) -> Result<Matches<'d>, Error> {
    let (links, patterns) = (records_locations.then(Links::new), Patterns::default());
    let mut evaluator = Evaluator { root, budget, patterns, links, held: 0 };
    let found = evaluator.run(segments, root)?;
    Ok(Matches { found, links: evaluator.links.unwrap_or_default() })
}

impl<'d> Evaluator<'d, '_> {
    /// Evaluates a query in a filter.
    pub(super) fn subquery(
        &mut self,
        segments: &[Segment<'_>],
        start: Value<'d>,
    ) -> Result<List<'d>, Error> {
        let links = self.links.take();
        let found = self.run(segments, start);
        self.links = links;
        found
    }

    fn run(&mut self, segments: &[Segment<'_>], start: Value<'d>) -> Result<List<'d>, Error> {
        let mut input: List<'d> = smallvec![Found { value: start, link: NO_LINK }];
        for segment in segments {
            let mut output = List::new();
            self.held += input.len();
            for found in &input {
                if segment.is_descendant {
                    self.descendants(&segment.selectors, *found, &mut output)?;
                } else {
                    self.children(&segment.selectors, *found, &mut output)?;
                }
            }
            // A filter of Redis selects a scalar descendant twice.
            self.budget.differs_from_redis |= segment.is_descendant
                && matches!(segment.selectors[..], [Selector::Filter(_)])
                && output.iter().any(|found| !found.value.is_container());
            self.held -= input.len();
            input = output;
            if input.is_empty() {
                break;
            }
        }
        Ok(input)
    }

    /// Applies `selectors` to `top` and to every container inside it, in document order.
    fn descendants(
        &mut self,
        selectors: &[Selector<'_>],
        top: Found<'d>,
        out: &mut List<'d>,
    ) -> Result<(), Error> {
        self.budget.charge(1)?;
        if !top.value.is_container() {
            // Redis applies a filter to this scalar.
            self.budget.differs_from_redis |= matches!(selectors, [Selector::Filter(_)]);
            return Ok(());
        }
        self.children(selectors, top, out)?;
        let mut open = vec![(top, top.value.entries().enumerate())];
        while let Some((parent, entries)) = open.last_mut() {
            let Some((position, entry)) = entries.next() else {
                open.pop();
                continue;
            };
            self.charge_visit(entry.value)?;
            if entry.value.is_container() {
                let child = self.child(*parent, position, entry.value)?;
                self.children(selectors, child, out)?;
                open.push((child, entry.value.entries().enumerate()));
            }
        }
        Ok(())
    }

    fn children(
        &mut self,
        selectors: &[Selector<'_>],
        parent: Found<'d>,
        out: &mut List<'d>,
    ) -> Result<(), Error> {
        let value = parent.value;
        for selector in selectors {
            self.charge_visit(value)?;
            match selector {
                Selector::Name(name) => {
                    self.budget.charge_scan(name.len())?;
                    if let Some((position, member)) = value.member(Name(name)) {
                        self.push(parent, position, member, out)?;
                    }
                }
                // Redis applies a filter to a scalar itself.
                Selector::Filter(test) if !value.is_container() => {
                    if self.is_true(test, value, out.len())? {
                        out.push(parent);
                    }
                }
                Selector::Filter(_) | Selector::Wildcard => {
                    for (position, entry) in value.entries().enumerate() {
                        self.charge_visit(entry.value)?;
                        if let Selector::Filter(test) = selector
                            && !self.is_true(test, entry.value, out.len())?
                        {
                            continue;
                        }
                        // A write of Redis ignores the members that a filter selects.
                        self.budget.differs_from_redis |= matches!(selector, Selector::Filter(_))
                            && entry.name.is_some()
                            && self.links.is_some();
                        self.push(parent, position, entry.value, out)?;
                    }
                }
                _ if value.kind() != Kind::Array => {}
                Selector::Index(index) => {
                    let position = if *index < 0 { index + value.count() as i64 } else { *index };
                    // Redis selects the first element for an index before the start.
                    self.budget.differs_from_redis |= position < 0 && value.entry(0).is_some();
                    if let Ok(position) = usize::try_from(position)
                        && let Some(entry) = value.entry(position)
                    {
                        self.push(parent, position, entry.value, out)?;
                    }
                }
                Selector::Slice { start, end, step } => {
                    self.slice(parent, (*start, *end, *step), out)?
                }
            }
            self.budget.check_matches(self.held + out.len())?;
        }
        Ok(())
    }

    fn slice(
        &mut self,
        parent: Found<'d>,
        (start, end, step): (Option<i64>, Option<i64>, i64),
        out: &mut List<'d>,
    ) -> Result<(), Error> {
        let len = parent.value.count() as i64;
        let normalize = |index: i64| if index < 0 { index + len } else { index };
        let (start, end) = (start.map(normalize), end.map(normalize));
        // The selected positions lie in `low..high`, and one of them is `anchor`.
        let (low, high, anchor) = match step {
            0 => return Ok(()),
            1.. => {
                let low = start.unwrap_or(0).clamp(0, len);
                (low, end.unwrap_or(len).clamp(0, len), low)
            }
            _ => {
                let high = start.map_or(len, |start| start + 1).clamp(0, len);
                (end.map_or(0, |end| end + 1).clamp(0, len), high, high - 1)
            }
        };
        let first = out.len();
        for (position, entry) in (low..high).zip(parent.value.entries_from(low as usize)) {
            self.charge_visit(entry.value)?;
            if (position - anchor) % step == 0 {
                self.push(parent, position as usize, entry.value, out)?;
            }
        }
        if step < 0 {
            out[first..].reverse();
        }
        Ok(())
    }

    /// Evaluates a filter while the enclosing query holds `selected` values.
    fn is_true(
        &mut self,
        test: &Test<'_>,
        current: Value<'d>,
        selected: usize,
    ) -> Result<bool, Error> {
        self.held += selected;
        let is_true = self.test(test, current);
        self.held -= selected;
        is_true
    }

    /// Charges for skipping over `value` or looking up one of its entries. A long string is stored
    /// by itself, so it is never scanned for either.
    fn charge_visit(&mut self, value: Value<'_>) -> Result<(), Error> {
        self.budget.charge_scan(value.scan_len().min(TEXT_BYTES_MAX))
    }

    fn push(
        &mut self,
        parent: Found<'d>,
        position: usize,
        value: Value<'d>,
        out: &mut List<'d>,
    ) -> Result<(), Error> {
        out.push(self.child(parent, position, value)?);
        self.budget.check_matches(self.held + out.len())
    }

    fn child(
        &mut self,
        parent: Found<'d>,
        position: usize,
        value: Value<'d>,
    ) -> Result<Found<'d>, Error> {
        let Some(links) = &mut self.links else { return Ok(Found { value, link: NO_LINK }) };
        // A link takes a third of the memory of a match.
        self.budget.check_matches(links.len() / 3)?;
        let link = u32::try_from(links.len()).ok().filter(|link| *link != NO_LINK);
        let (link, position) = link.zip(position.try_into().ok()).ok_or(Error::TooExpensive)?;
        links.push(Link { parent: parent.link, position });
        Ok(Found { value, link })
    }
}
