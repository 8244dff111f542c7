//! A document that is being edited at many nearby locations.
//!
//! Each change to a [`Document`] scans and copies a run of text. After a few accesses to one run, a
//! draft therefore holds its entries separately, and joins them once.

use crate::document::{Document, Repr};
use crate::value::Entry;
use crate::{Budget, Error};

/// A run is split at this access. A command with one match needs fewer.
const ACCESSES_MIN: u32 = if cfg!(test) { 2 } else { 6 };

/// A shorter document is cheap to change as a whole.
const TEXT_BYTES_MIN: usize = if cfg!(test) { 4 } else { 128 };

#[derive(Debug)]
pub(crate) struct Draft {
    /// It lacks the changes to `entries`.
    document: Document,
    /// The first position of the piece that was accessed last, and the number of those accesses.
    start: usize,
    accesses: u32,
    /// The entries of that piece, or none.
    entries: Vec<Draft>,
    is_changed: bool,
}

impl Draft {
    pub(crate) fn new(document: Document) -> Self {
        Self { document, start: 0, accesses: 0, entries: Vec::new(), is_changed: false }
    }

    pub(crate) fn finish(mut self) -> Document {
        self.join();
        self.document
    }

    /// Returns a document that contains the value at `location`, and its location there.
    pub(crate) fn descend<'l>(
        &mut self,
        location: &'l [u32],
        will_change: bool,
        budget: &mut Budget,
    ) -> Result<(&mut Document, &'l [u32]), Error> {
        let position = location.first().map(|position| *position as usize);
        if position.is_none_or(|it| !(self.start..self.start + self.entries.len()).contains(&it)) {
            self.join();
            position.map_or(Ok(()), |position| self.count_access(position, budget))?;
        }
        match position.and_then(|it| self.entries.get_mut(it.wrapping_sub(self.start))) {
            Some(entry) => {
                self.is_changed |= will_change;
                entry.descend(&location[1..], will_change, budget)
            }
            None => Ok((&mut self.document, location)),
        }
    }

    /// Splits the piece that contains `position` if it has been accessed often enough.
    fn count_access(&mut self, position: usize, budget: &mut Budget) -> Result<(), Error> {
        let piece = match &self.document.0 {
            Repr::Text(text) if text.len() < TEXT_BYTES_MIN => return Ok(()),
            Repr::Text(_) => 0..usize::MAX,
            Repr::Large(container) => container.piece_at(position),
        };
        self.accesses = if self.start == piece.start { self.accesses + 1 } else { 1 };
        self.start = piece.start;
        if self.accesses >= ACCESSES_MIN {
            let root = self.document.root();
            let entries = root.entries_from(piece.start).take(piece.len());
            self.entries = entries.map(|entry| Self::new(entry.value.to_document())).collect();
            self.accesses = 0;
            budget.charge_scan(root.scan_len())?;
            budget.charge(2 * self.entries.len())?;
        }
        Ok(())
    }

    /// Moves the entries back into the document.
    fn join(&mut self) {
        let entries = std::mem::take(&mut self.entries);
        if std::mem::take(&mut self.is_changed) {
            let values: Vec<_> = entries.into_iter().map(Self::finish).collect();
            let old = self.document.clone();
            let pairs = values.iter().zip(old.root().entries_from(self.start));
            let new: Vec<_> = pairs.map(|(new, old)| Entry { value: new.root(), ..old }).collect();
            self.document.splice(self.start..self.start + new.len(), &new);
        }
    }
}
