//! An owned JSON value.

use std::fmt;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use crate::container::{Builder, Container};
use crate::relocate::{Relocator, Walk};
use crate::text::RunCursor;
use crate::tree::arc_bytes;
use crate::value::{Entry, Value};
use crate::{Error, Number, parse, scan};

/// The longest array, object or run that is stored as one text. It bounds the bytes that a lookup
/// scans and that a change copies. Unit tests use a small value to get many pieces.
pub(crate) const TEXT_BYTES_MAX: usize = if cfg!(test) { 24 } else { 2048 };

/// Receives the text of a document in parts. It returns `Break` to receive no more.
pub(crate) type Sink<'a> = dyn FnMut(&[u8]) -> ControlFlow<()> + 'a;

/// A JSON value. A clone costs O(1) and is not affected by changes to the original.
#[derive(Clone)]
pub struct Document(pub(crate) Repr);

#[derive(Debug, Clone)]
pub(crate) enum Repr {
    /// A scalar of any length, or an array or object of at most [`TEXT_BYTES_MAX`] bytes.
    Text(Arc<[u8]>),
    Large(Arc<Container>),
}

impl Document {
    /// Parses untrusted JSON that may nest `depth_max` levels, at most [`crate::DEPTH_MAX`].
    pub fn parse(input: &[u8], depth_max: usize) -> Result<Self, Error> {
        Self::parse_rounding(input, depth_max, None)
    }

    /// Like [`Document::parse`]. With a `float_type`, the elements of each array that contains only
    /// numbers become doubles of that precision.
    pub fn parse_rounding(
        input: &[u8],
        depth_max: usize,
        float_type: Option<crate::FloatType>,
    ) -> Result<Self, Error> {
        Ok(Self::from_canonical(&parse::canonicalize(input, depth_max, float_type)?))
    }

    #[inline]
    pub fn root(&self) -> Value<'_> {
        Value::whole(self)
    }

    /// Returns a copy that shares no memory with the original.
    pub fn deep_copy(&self) -> Self {
        match &self.0 {
            Repr::Text(text) => Self::from_text(text),
            Repr::Large(_) => Self::from_canonical(&self.root().to_text()),
        }
    }

    fn from_canonical(text: &[u8]) -> Self {
        if text.len() <= TEXT_BYTES_MAX { Self::from_text(text) } else { Self::split(text) }
    }

    /// Returns the length of the canonical text.
    #[inline]
    pub fn text_len(&self) -> usize {
        match &self.0 {
            Repr::Text(text) => text.len(),
            Repr::Large(container) => container.text_len(),
        }
    }

    /// Returns the allocated bytes, including those that are shared with copies.
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Repr::Text(text) => arc_bytes(text.len()),
            Repr::Large(container) => container.heap_bytes(),
        }
    }

    /// Passes the canonical text from `offset` on to `sink`, in parts. Finding the offset costs
    /// O(log n) per level of nesting.
    pub fn write_from(&self, mut offset: usize, sink: &mut Sink<'_>) -> ControlFlow<()> {
        match &self.0 {
            Repr::Text(text) => emit(text, &mut offset, sink),
            Repr::Large(container) => container.write_from(offset, sink),
        }
    }

    /// Moves the allocations that `relocator` selects, until its budget runs out. `cursor` starts
    /// at 0 and keeps the position between calls. Returns `true` if the pass is complete.
    pub fn defragment(&mut self, relocator: &mut impl Relocator, cursor: &mut usize) -> bool {
        let mut walk = Walk { relocator, position: 0, resume_at: *cursor };
        let is_complete = self.relocate(&mut walk).is_some();
        *cursor = walk.position;
        is_complete
    }

    pub(crate) fn relocate(&mut self, walk: &mut Walk<'_, impl Relocator>) -> Option<()> {
        match &mut self.0 {
            Repr::Text(text) => walk.slice(text),
            Repr::Large(container) => walk.arc(container, Container::relocate),
        }
    }

    /// Wraps canonical text that is a scalar or at most [`TEXT_BYTES_MAX`] long.
    pub(crate) fn from_text(text: &[u8]) -> Self {
        Self(Repr::Text(text.into()))
    }

    /// Replaces the entries in `range` of an array or object. See [`Container::splice`].
    pub(crate) fn splice(&mut self, range: Range<usize>, entries: &[Entry<'_>]) {
        let mut container = match &self.0 {
            Repr::Large(container) => Container::clone(container),
            Repr::Text(text) => {
                let (run, added) =
                    (RunCursor::inside(text), entries.iter().map(|it| it.text_len() + 1));
                let added_bytes: usize = added.sum();
                if added_bytes <= TEXT_BYTES_MAX {
                    let mut new = Vec::with_capacity(text.len() + added_bytes);
                    new.push(text[0]);
                    run.clone().write_spliced(&mut new, range.clone(), entries);
                    if new.len() <= TEXT_BYTES_MAX {
                        return *self = Self::from_text(&new);
                    }
                }
                let mut builder = Builder::new(run.is_object);
                run.for_each(|entry| builder.push(entry));
                builder.finish()
            }
        };
        container.splice(range, entries);
        *self = Self(Repr::Large(Arc::new(container)));
        if self.text_len() <= TEXT_BYTES_MAX / 2 {
            *self = Self::from_text(&self.root().to_text());
        }
    }

    /// Replaces the value that `location` leads to. Each item is a position in an array or object.
    pub(crate) fn replace(&mut self, location: &[u32], new: Self) {
        let Some((&position, rest)) = location.split_first() else { return *self = new };
        if let (Repr::Text(text), Repr::Text(new)) = (&self.0, &new.0) {
            let old = self.root().descend(location).and_then(Value::text_from_start);
            let old = old.expect("the location exists");
            let (before, after) = (&text[..text.len() - old.len()], &old[scan::value_len(old)..]);
            if before.len() + new.len() + after.len() <= TEXT_BYTES_MAX {
                return *self = Self::from_text(&[before, new, after].concat());
            }
        }
        let (old, position) = (self.clone(), position as usize);
        let entry = old.root().entry(position).expect("the location exists");
        let mut child = new;
        if !rest.is_empty() {
            let new = std::mem::replace(&mut child, entry.value.to_document());
            child.replace(rest, new);
        }
        self.splice(position..position + 1, &[Entry { name: entry.name, value: child.root() }]);
    }

    /// Builds the value at the start of canonical text, in one pass.
    fn split(text: &[u8]) -> Self {
        if !matches!(text[0], b'[' | b'{') {
            return Self::from_text(&text[..scan::value_len(text)]);
        }
        let mut run = RunCursor::inside(text);
        let mut builder = Builder::new(run.is_object);
        while let Some((name, value)) = run.peek() {
            let long;
            let entry = match scan::try_value_len(&value[..value.len().min(TEXT_BYTES_MAX + 1)]) {
                Some(len @ ..=TEXT_BYTES_MAX) => {
                    Entry { name, value: Value::starting(&value[..len]) }
                }
                _ => {
                    long = Self::split(value);
                    Entry { name, value: long.root() }
                }
            };
            builder.push(entry);
            run.resume(&value[entry.value.text_len()..]);
        }
        Self(Repr::Large(Arc::new(builder.finish())))
    }
}

impl From<Number> for Document {
    fn from(number: Number) -> Self {
        let mut text = Vec::with_capacity(32);
        number.write(&mut text);
        Self::from_text(&text)
    }
}

impl From<bool> for Document {
    fn from(value: bool) -> Self {
        Self::from_text(if value { b"true" } else { b"false" })
    }
}

impl fmt::Debug for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Document({} bytes)", self.text_len())
    }
}

/// Passes `part` to `sink` without its first `skipped` bytes, and deducts those from `skipped`.
pub(crate) fn emit(part: &[u8], skipped: &mut usize, sink: &mut Sink<'_>) -> ControlFlow<()> {
    let (before, rest) = part.split_at(part.len().min(*skipped));
    *skipped -= before.len();
    if rest.is_empty() { ControlFlow::Continue(()) } else { sink(rest) }
}
