//! Read access to the values in a document.

use std::borrow::Cow;
use std::ops::ControlFlow;

use crate::container::{Container, PieceEntries};
use crate::document::{Document, Repr, TEXT_BYTES_MAX};
use crate::text::{self, Name, RunCursor};
use crate::{Budget, Error, Number, scan};

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// Whether a comparison distinguishes `1` from `1.0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Numbers {
    ByValue,
    ByTypeAndValue,
}

/// A reference to a value in a [`Document`].
#[derive(Debug, Clone, Copy)]
pub struct Value<'a>(Inner<'a>);

#[derive(Debug, Clone, Copy)]
enum Inner<'a> {
    /// Text that starts with the value. The end is found only when it is needed, so that following
    /// a path scans the text once.
    Embedded(&'a [u8]),
    Whole(&'a Document),
}

/// An element of an array, or a member of an object.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    pub name: Option<Name<'a>>,
    pub value: Value<'a>,
}

/// An iterator over the entries of an array or object.
#[derive(Debug, Clone)]
pub struct Entries<'a> {
    piece: PieceEntries<'a>,
    /// A large container, and the position of the next entry.
    large: Option<(&'a Container, usize)>,
}

impl<'a> Value<'a> {
    #[inline]
    pub fn kind(self) -> Kind {
        match self.parts() {
            Ok([b'n', ..]) => Kind::Null,
            Ok([b't' | b'f', ..]) => Kind::Boolean,
            Ok([b'"', ..]) => Kind::String,
            Ok([b'[', ..]) | Err(Container { is_object: false, .. }) => Kind::Array,
            Ok([b'{', ..]) | Err(_) => Kind::Object,
            Ok(_) => Kind::Number,
        }
    }

    pub fn is_container(self) -> bool {
        matches!(self.kind(), Kind::Array | Kind::Object)
    }

    pub fn as_bool(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| matches!(self.parts(), Ok([b't', ..])))
    }

    pub fn as_number(self) -> Option<Number> {
        Number::from_canonical(self.text_of(Kind::Number)?)
    }

    /// Returns a string as UTF-8.
    pub fn as_string(self) -> Option<Cow<'a, [u8]>> {
        self.text_of(Kind::String).map(|text| text::unescape(&text[1..text.len() - 1]))
    }

    /// Returns the number of entries, which is 0 for a scalar.
    pub fn count(self) -> usize {
        self.parts().map_or_else(Container::count, |text| RunCursor::inside(text).count())
    }

    /// Returns the entries in order. A scalar has none.
    #[inline]
    pub fn entries(self) -> Entries<'a> {
        self.entries_from(0)
    }

    /// Returns the entries from `position` on.
    #[inline]
    pub fn entries_from(self, position: usize) -> Entries<'a> {
        let run = RunCursor::inside(self.parts().unwrap_or_default()).after(position);
        let large = self.parts().err().map(|container| (container, position));
        Entries { piece: PieceEntries { run, long: None }, large }
    }

    pub fn entry(self, position: usize) -> Option<Entry<'a>> {
        match self.parts() {
            Ok(text) => {
                let (name, value) = RunCursor::inside(text).after(position).peek()?;
                Some(Entry { name, value: Self::starting(value) })
            }
            Err(container) => container.entries_from(position)?.next(),
        }
    }

    /// Returns the position and the value of a member of an object.
    #[inline]
    pub fn member(self, name: Name<'_>) -> Option<(usize, Self)> {
        match self.parts() {
            Ok(text) => RunCursor::inside(text)
                .find_member(name)
                .map(|(at, text)| (at, Self::starting(text))),
            Err(container) => container.find_member(name),
        }
    }

    /// Returns the length of the canonical text.
    #[inline]
    pub fn text_len(self) -> usize {
        match self.0 {
            Inner::Embedded(text) => scan::value_len(text),
            Inner::Whole(document) => document.text_len(),
        }
    }

    /// Returns the bytes that the value occupies in its document.
    pub fn heap_bytes(self) -> usize {
        match self.0 {
            Inner::Embedded(text) => scan::value_len(text),
            Inner::Whole(document) => document.heap_bytes(),
        }
    }

    /// Appends the canonical text.
    pub fn write(self, out: &mut Vec<u8>) {
        match self.0 {
            Inner::Embedded(text) => out.extend_from_slice(&text[..scan::value_len(text)]),
            Inner::Whole(document) => {
                out.reserve(document.text_len() + 1);
                let _: ControlFlow<()> = document.write_from(0, &mut |part| {
                    out.extend_from_slice(part);
                    ControlFlow::Continue(())
                });
            }
        }
    }

    /// Returns the canonical text, which is borrowed if it is contiguous.
    pub fn to_text(self) -> Cow<'a, [u8]> {
        self.text_of(self.kind()).map(Cow::Borrowed).unwrap_or_else(|| {
            let mut text = Vec::new();
            self.write(&mut text);
            Cow::Owned(text)
        })
    }

    /// Returns a copy. It shares the memory of a long value.
    pub fn to_document(self) -> Document {
        match self.0 {
            Inner::Embedded(text) => Document::from_text(&text[..scan::value_len(text)]),
            Inner::Whole(document) => document.clone(),
        }
    }

    /// Returns the most bytes that an access to one entry, or to the contents of a scalar, scans.
    #[inline]
    pub fn scan_len(self) -> usize {
        match self.parts() {
            Ok([b'"' | b'[' | b'{', ..]) => self.parts().map_or(0, <[u8]>::len),
            Ok(_) => 0,
            Err(_) => TEXT_BYTES_MAX / 2,
        }
    }

    /// Compares two values. The order of members does not matter.
    pub fn equals(
        self,
        other: Value<'_>,
        numbers: Numbers,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        let kind = self.kind();
        if kind != other.kind() {
            return budget.charge(1).map(|()| false);
        }
        if !self.is_container() {
            budget.charge_scan(self.scan_len().min(other.scan_len()))?;
            let (ours, theirs) = (self.text_of(kind), other.text_of(kind));
            // Only a double can equal a value that has another canonical text.
            let is_double = |text: &[u8]| text.iter().any(|byte| matches!(byte, b'.' | b'e'));
            if kind != Kind::Number
                || !ours.is_some_and(is_double) && !theirs.is_some_and(is_double)
            {
                return Ok(ours == theirs);
            }
            return Ok(match (self.as_number(), other.as_number(), numbers) {
                (Some(a), Some(b), Numbers::ByValue) => a.compare(b).is_eq(),
                (Some(a), Some(b), Numbers::ByTypeAndValue) => a == b,
                _ => ours == theirs,
            });
        }
        budget.charge_scan(self.scan_len() + other.scan_len())?;
        if self.count() != other.count() {
            return Ok(false);
        }
        for (ours, theirs) in self.entries().zip(other.entries()) {
            let mut counterpart = Some(theirs.value);
            if let Some(name) = ours.name {
                budget.charge_scan(name.0.len())?;
                if ours.name != theirs.name {
                    budget.charge_scan(other.scan_len())?;
                    counterpart = other.member(name).map(|(_, value)| value);
                }
            }
            if !counterpart.map_or(Ok(false), |it| ours.value.equals(it, numbers, budget))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Refers to the value at the start of canonical text.
    #[inline]
    pub(crate) fn starting(text: &'a [u8]) -> Self {
        Self(Inner::Embedded(text))
    }

    #[inline]
    pub(crate) fn whole(document: &'a Document) -> Self {
        Self(Inner::Whole(document))
    }

    /// Returns the text that starts with the value, unless it is a large container.
    pub(crate) fn text_from_start(self) -> Option<&'a [u8]> {
        self.parts().ok()
    }

    /// Follows a location, in which each item is a position in an array or object.
    pub(crate) fn descend(self, location: &[u32]) -> Option<Self> {
        location.iter().try_fold(self, |value, at| Some(value.entry(*at as usize)?.value))
    }

    /// Returns `true` if arrays and objects nest more than `levels` levels.
    pub(crate) fn is_deeper_than(self, levels: usize) -> bool {
        self.is_container()
            && (levels == 0 || self.entries().any(|entry| entry.value.is_deeper_than(levels - 1)))
    }

    /// Returns the exact text, if the value has this kind and is not a large container.
    fn text_of(self, kind: Kind) -> Option<&'a [u8]> {
        let text = self.parts().ok().filter(|_| self.kind() == kind)?;
        Some(&text[..self.text_len()])
    }

    /// Returns the text that starts with the value, or else the large container.
    #[inline]
    fn parts(self) -> Result<&'a [u8], &'a Container> {
        match self.0 {
            Inner::Embedded(text) => Ok(text),
            Inner::Whole(Document(Repr::Text(text))) => Ok(text),
            Inner::Whole(Document(Repr::Large(container))) => Err(container),
        }
    }
}

impl Entry<'_> {
    pub(crate) fn text_len(self) -> usize {
        self.name.map_or(0, |name| name.0.len() + br#""":"#.len()) + self.value.text_len()
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        if let Some(name) = self.name {
            out.push(b'"');
            out.extend_from_slice(name.0);
            out.extend_from_slice(b"\":");
        }
        self.value.write(out);
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let entry = self.piece.next();
        let Some((container, position)) = &mut self.large else { return entry };
        *position += 1;
        entry.or_else(|| {
            self.piece = container.entries_from(*position - 1)?;
            self.piece.next()
        })
    }
}
