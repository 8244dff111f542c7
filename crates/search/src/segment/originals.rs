//! The values of a tag field as they are written, if there are few. An aggregation can then load the
//! field without its documents.

use super::Doc;
use crate::strings::{Interner, allocated_bytes};

const VALUES_MAX: u32 = 1024;
const VALUE_BYTES_MAX: usize = 64;
const MISSING: u16 = u16::MAX;

#[derive(Debug, Default)]
pub(crate) struct Originals {
    /// One item per document.
    numbers: Vec<u16>,
    values: Interner,
}

impl Originals {
    /// Returns `None` if the document lacks the field.
    pub(crate) fn get(&self, doc: Doc) -> Option<&[u8]> {
        let number = self.numbers[doc as usize];
        (number != MISSING).then(|| self.values.strings.get(number.into()))
    }

    /// Adds the value of the next document. Returns `None` if that exceeds a limit.
    pub(super) fn with(mut self: Box<Self>, value: Option<&[u8]>) -> Option<Box<Self>> {
        if value.is_some_and(|it| it.len() > VALUE_BYTES_MAX) {
            return None;
        }
        let number = value.map_or(MISSING, |it| self.values.intern(it) as u16);
        self.numbers.push(number);
        (self.values.strings.len() <= VALUES_MAX).then_some(self)
    }

    pub(super) fn seal(&mut self) {
        self.numbers.shrink_to_fit();
        self.values.seal();
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + allocated_bytes(&self.numbers) + self.values.strings.heap_bytes()
    }
}
