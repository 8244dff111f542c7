//! Changes to a document.

use std::ops::Range;

use smallvec::SmallVec;

use crate::document::TEXT_BYTES_MAX;
use crate::draft::Draft;
use crate::value::{Entry, Kind, Value};
use crate::{BYTES_MAX, Budget, DEPTH_MAX, Document, Error, Name};

/// The place of a value in a document: for each level, a position in an array or object. Locations
/// sort in document order. A change invalidates only locations that sort after its own.
pub type Location = SmallVec<[u32; 8]>;

/// Sorts `locations` in document order, and removes those that repeat or lie inside another.
pub fn outermost(locations: &mut Vec<Location>) {
    locations.sort_unstable();
    locations.dedup_by(|later, earlier| later.starts_with(earlier));
}

/// Changes a copy of a document, and enforces the limits on its depth and length.
///
/// After an error the copy is unspecified and must be discarded. The original is never affected.
/// A location must exist and have a value of the stated kind. A new value may nest at most
/// [`INPUT_DEPTH_MAX`](crate::INPUT_DEPTH_MAX) levels.
#[derive(Debug)]
pub struct Editor<'b> {
    draft: Draft,
    text_len: usize,
    pub budget: &'b mut Budget,
    is_changed: bool,
}

impl<'b> Editor<'b> {
    pub fn new(original: &Document, budget: &'b mut Budget) -> Self {
        let (draft, text_len) = (Draft::new(original.clone()), original.text_len());
        Self { draft, text_len, budget, is_changed: false }
    }

    /// Returns the new document, or `None` if nothing was changed.
    pub fn finish(self) -> Option<Document> {
        self.is_changed.then(|| self.draft.finish())
    }

    /// Returns a copy of the current value at `location`.
    pub fn get(&mut self, location: &[u32]) -> Result<Document, Error> {
        self.budget.charge(location.len())?;
        let (document, location) = self.draft.descend(location, false, self.budget)?;
        let (value, rest) = charge_descent(document, location, self.budget)?;
        Ok(value.descend(rest).expect("the location exists").to_document())
    }

    /// Replaces the value at `location`.
    pub fn set(&mut self, location: &[u32], value: &Document) -> Result<(), Error> {
        self.check_depth(location.len(), value)?;
        let value = self.unshared(value)?;
        self.store(location, value)
    }

    /// Adds a member to the object at `location`, which must not have that name yet.
    pub fn add_member(
        &mut self,
        location: &[u32],
        name: Name<'_>,
        value: &Document,
    ) -> Result<(), Error> {
        self.check_depth(location.len() + 1, value)?;
        self.budget.charge_scan(name.0.len())?;
        let (value, mut object) = (self.unshared(value)?, self.get(location)?);
        let count = object.root().count();
        object.splice(count..count, &[Entry { name: Some(name), value: value.root() }]);
        self.store(location, object)
    }

    /// Inserts `values` before the element `position` of the array at `location`.
    pub fn insert(
        &mut self,
        location: &[u32],
        position: usize,
        values: &[Document],
    ) -> Result<(), Error> {
        for value in values {
            self.check_depth(location.len() + 1, value)?;
            self.budget.charge_scan(value.root().scan_len())?;
        }
        let values: SmallVec<[_; 4]> =
            values.iter().map(|value| self.unshared(value)).collect::<Result<_, _>>()?;
        let entries = values.iter().map(|value| Entry { name: None, value: value.root() });
        let mut array = self.get(location)?;
        array.splice(position..position, &entries.collect::<SmallVec<[_; 4]>>());
        self.store(location, array)
    }

    /// Removes the entries in `range` from the array or object at `location`.
    pub fn remove(&mut self, location: &[u32], range: Range<usize>) -> Result<(), Error> {
        let mut container = self.get(location)?;
        let count = container.root().count();
        if range.len() == count {
            let is_object = container.root().kind() == Kind::Object;
            return self
                .store(location, Document::from_text(if is_object { b"{}" } else { b"[]" }));
        }
        // Each piece that is removed rebuilds its branch of the tree.
        self.budget.charge_scan(container.text_len() / count * range.len())?;
        container.splice(range, &[]);
        self.store(location, container)
    }

    /// Appends the string `suffix` to the string at `location`. Returns the new string.
    pub fn append_string(
        &mut self,
        location: &[u32],
        suffix: &Document,
    ) -> Result<Document, Error> {
        let old = self.get(location)?;
        self.budget.charge_scan(old.text_len() + suffix.text_len())?;
        let (old, suffix) = (old.root().to_text(), suffix.root().to_text());
        let new = Document::from_text(&[&old[..old.len() - 1], &suffix[1..]].concat());
        self.store(location, new.clone()).map(|()| new)
    }

    /// Applies an RFC 7396 merge patch to the value at `location`.
    pub fn merge(&mut self, location: &[u32], patch: &Document) -> Result<(), Error> {
        self.check_depth(location.len(), patch)?;
        let (patch, old) = (self.unshared(patch)?, self.get(location)?);
        let new = merged(Some(old.root()), patch.root(), self.budget)?;
        self.store(location, new)
    }

    /// Returns an argument for one match. Matches must not share it, because the document would then
    /// take more memory after a restart. A short value is copied when it is stored.
    fn unshared(&mut self, value: &Document) -> Result<Document, Error> {
        if !self.is_changed || value.text_len() < TEXT_BYTES_MAX / 2 {
            return Ok(value.clone());
        }
        self.budget.charge_scan(value.text_len()).map(|()| value.deep_copy())
    }

    fn store(&mut self, location: &[u32], value: Document) -> Result<(), Error> {
        self.budget.charge(location.len())?;
        let (document, location) = self.draft.descend(location, true, self.budget)?;
        charge_descent(document, location, self.budget)?;
        let (old_len, other_len) = (self.text_len, self.text_len - document.text_len());
        document.replace(location, value);
        let new_len = other_len + document.text_len();
        (self.text_len, self.is_changed) = (new_len, true);
        if new_len > old_len.max(BYTES_MAX) {
            return Err(Error::TooLong);
        }
        self.budget.charge_growth(new_len.saturating_sub(old_len))?;
        // The caller frees the removed text when it drops the original.
        self.budget.charge_copy(old_len.saturating_sub(new_len))
    }

    /// Checks that `value` may be stored inside `depth` containers. The value is an argument of a
    /// command, so it has to be examined only far from the root.
    fn check_depth(&mut self, depth: usize, value: &Document) -> Result<(), Error> {
        let levels = DEPTH_MAX - depth;
        if levels >= crate::INPUT_DEPTH_MAX {
            return Ok(());
        }
        self.budget.charge(value.text_len())?;
        if value.root().is_deeper_than(levels) { Err(Error::TooDeep) } else { Ok(()) }
    }
}

/// Charges for scanning and copying the way to `location`. Follows it until the rest is within one
/// text, and returns the value there and the rest of the location.
fn charge_descent<'d, 'l>(
    document: &'d Document,
    mut location: &'l [u32],
    budget: &mut Budget,
) -> Result<(Value<'d>, &'l [u32]), Error> {
    let mut value = document.root();
    while let (None, [position, rest @ ..]) = (value.text_from_start(), location) {
        let entry = value.entry(*position as usize).expect("the location exists");
        let name_len = entry.name.map_or(0, |name| name.0.len());
        budget.charge_scan(value.scan_len() + name_len)?;
        (value, location) = (entry.value, rest);
    }
    budget.charge_scan(if value.is_container() { value.scan_len() } else { 0 })?;
    Ok((value, location))
}

fn merged(
    target: Option<Value<'_>>,
    patch: Value<'_>,
    budget: &mut Budget,
) -> Result<Document, Error> {
    if patch.kind() != Kind::Object {
        return Ok(patch.to_document());
    }
    let target = target.filter(|target| target.kind() == Kind::Object);
    let mut object = target.map_or_else(|| Document::from_text(b"{}"), Value::to_document);
    for Entry { name, value } in patch.entries() {
        let (before, key) = (object.clone(), name.expect("a member has a name"));
        budget.charge_scan(3 * before.root().scan_len() + key.0.len())?;
        let old = before.root().member(key);
        let range = match old {
            Some((position, _)) => position..position + 1,
            None => before.root().count()..before.root().count(),
        };
        if value.kind() != Kind::Null {
            let new = merged(old.map(|(_, old)| old), value, budget)?;
            object.splice(range, &[Entry { name, value: new.root() }]);
        } else if old.is_some() {
            object.splice(range, &[]);
        }
    }
    Ok(object)
}
