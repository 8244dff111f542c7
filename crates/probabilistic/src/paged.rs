//! A byte array of fixed length whose copies share memory until they are written to.
//!
//! A long array is a list of groups of pages. Both levels are reference-counted, so a clone costs
//! one increment per 2 MiB, and the first write to a shared page copies that page and its group.
//! While writes are *deferred*, they copy only a short line instead.
//! New pages come from `calloc`: they count towards `used_memory` at once, but the operating system
//! provides them when they are first written to.

use std::collections::BTreeMap;
use std::{array, fmt, iter};

use triomphe::Arc;
use tsubame_storage::keyspace::value::{CorruptValue, Defrag, ItemReader, allocation_bytes};

use crate::Part;

pub(crate) const PAGE_BYTES: usize = 32 * 1024;
const GROUP_PAGES: usize = 64;
const LINE_BYTES: usize = 32;

/// Writes are no longer deferred once their lines cover 1/N of the array.
const DEFERRED_DIVISOR: usize = 16;

/// Unlike the `Arc` of the standard library, this one tests for uniqueness without an atomic write.
pub(crate) type Page = Arc<Box<[u8]>>;
type Group = Arc<[Option<Page>; GROUP_PAGES]>;

/// Replacements for parts of the pages, by their offset divided by [`LINE_BYTES`].
type Lines = BTreeMap<usize, [u8; LINE_BYTES]>;

const IN_BOUNDS: &str = "the offset is within the array";

#[derive(Clone)]
pub(crate) enum PagedBytes {
    /// At most one page, which a clone copies.
    Short(Box<[u8]>),
    /// Only the last page can be shorter than [`PAGE_BYTES`].
    Long { groups: Box<[Group]>, len: usize, deferred: Option<Box<Lines>> },
}

impl PagedBytes {
    pub(crate) fn zeroed(len: usize) -> Self {
        if len <= PAGE_BYTES {
            return Self::Short(vec![0; len].into());
        }
        let mut pages = (0..len)
            .step_by(PAGE_BYTES)
            .map(|start| Arc::new(vec![0; PAGE_BYTES.min(len - start)].into()));
        let groups = (0..len.div_ceil(PAGE_BYTES * GROUP_PAGES))
            .map(|_| Arc::new(array::from_fn(|_| pages.next())))
            .collect();
        Self::Long { groups, len, deferred: None }
    }

    /// Reads a string item.
    pub(crate) fn decode(input: &mut dyn ItemReader) -> Result<Self, CorruptValue> {
        let (mut array, mut offset) = (None, 0);
        input.bytes_in_parts(&mut |len, part| {
            array.get_or_insert_with(|| Self::zeroed(len)).write(offset, part);
            offset += part.len();
        })?;
        Ok(array.expect("a string has at least one part"))
    }

    /// Starts to defer writes, or applies the deferred writes and stops. If the clones have been
    /// dropped in between, no page is copied.
    pub(crate) fn defer_writes(&mut self, is_deferred: bool) {
        let Self::Long { len, deferred, .. } = self else { return };
        if is_deferred {
            deferred.get_or_insert_default();
        } else if let (Some(lines), len) = (deferred.take(), *len) {
            for (index, line) in *lines {
                let offset = index * LINE_BYTES;
                self.write(offset, &line[..LINE_BYTES.min(len - offset)]);
            }
        }
    }

    /// Returns the memory of the pages, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.len() / PAGE_BYTES * PAGE_BYTES + allocation_bytes(self.len() % PAGE_BYTES)
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Short(bytes) => bytes.len(),
            Self::Long { len, .. } => *len,
        }
    }

    /// Returns the bytes from `offset` to the end of its page, or of its line while writes are
    /// deferred.
    #[inline]
    pub(crate) fn at(&self, offset: usize) -> &[u8] {
        match self {
            Self::Short(bytes) => &bytes[offset..],
            Self::Long { groups, deferred: None, .. } => rest_of_page(groups, offset),
            Self::Long { groups, deferred: Some(lines), .. } => {
                let (original, start) = (rest_of_line(groups, offset), offset % LINE_BYTES);
                let line = lines.get(&(offset / LINE_BYTES));
                line.map_or(original, |line| &line[start..start + original.len()])
            }
        }
    }

    /// Like [`PagedBytes::at`]. Copies the line, or the page if it is shared.
    #[inline]
    pub(crate) fn at_mut(&mut self, offset: usize) -> &mut [u8] {
        if let Self::Long { len, deferred: Some(lines), .. } = self
            && lines.len() * LINE_BYTES > *len / DEFERRED_DIVISOR
        {
            self.defer_writes(false);
        }
        match self {
            Self::Short(bytes) => &mut bytes[offset..],
            Self::Long { groups, deferred: Some(lines), .. } => copy_line(groups, lines, offset),
            Self::Long { groups, deferred: None, .. } => {
                let index = offset / PAGE_BYTES;
                let group = Arc::make_mut(&mut groups[index / GROUP_PAGES]);
                let page = group[index % GROUP_PAGES].as_mut().expect(IN_BOUNDS);
                &mut Arc::make_mut(page)[offset % PAGE_BYTES..]
            }
        }
    }

    /// Returns an element of an array of little-endian 32-bit integers.
    #[inline]
    pub(crate) fn u32_at(&self, index: usize) -> u32 {
        u32::from_le_bytes(*self.at(index * 4).first_chunk().expect(IN_BOUNDS))
    }

    #[inline]
    pub(crate) fn set_u32(&mut self, index: usize, value: u32) {
        self.at_mut(index * 4)[..4].copy_from_slice(&value.to_le_bytes());
    }

    /// Copies at most `len_max` bytes from `offset` on.
    pub(crate) fn read(&self, offset: usize, len_max: usize) -> Vec<u8> {
        let len = len_max.min(self.len() - offset);
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let page = self.at(offset + bytes.len());
            bytes.extend_from_slice(&page[..page.len().min(len - bytes.len())]);
        }
        bytes
    }

    pub(crate) fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let page = self.at_mut(offset);
            let (head, rest) = bytes.split_at(page.len().min(bytes.len()));
            page[..head.len()].copy_from_slice(head);
            (offset, bytes) = (offset + head.len(), rest);
        }
    }

    /// Replaces every shared page by a copy.
    pub(crate) fn unshare(&mut self) {
        self.defer_writes(false);
        for offset in (0..self.len()).step_by(PAGE_BYTES) {
            self.at_mut(offset);
        }
    }

    /// Full pages are large allocations, which do not fragment.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        if let Self::Short(bytes) = self {
            defrag.slice(bytes);
        }
    }

    /// Serializes the array as one string. The iterator releases each page that it has passed.
    pub(crate) fn into_parts(mut self) -> impl Iterator<Item = Part> {
        self.defer_writes(false);
        let (first, groups) = match self {
            Self::Short(bytes) => (Part::Bytes(bytes), Box::default()),
            Self::Long { groups, len, .. } => (Part::BytesHeader(len as u64), groups),
        };
        let pages = groups.into_iter().flat_map(Arc::unwrap_or_clone).flatten();
        iter::once(first).chain(pages.map(Part::BytesChunk))
    }
}

#[inline]
fn rest_of_page(groups: &[Group], offset: usize) -> &[u8] {
    let index = offset / PAGE_BYTES;
    let page = groups[index / GROUP_PAGES][index % GROUP_PAGES].as_ref();
    &page.expect(IN_BOUNDS)[offset % PAGE_BYTES..]
}

fn rest_of_line(groups: &[Group], offset: usize) -> &[u8] {
    let rest = rest_of_page(groups, offset);
    &rest[..rest.len().min(LINE_BYTES - offset % LINE_BYTES)]
}

/// Returns the bytes from `offset` on in the copy of their line.
fn copy_line<'a>(groups: &[Group], lines: &'a mut Lines, offset: usize) -> &'a mut [u8] {
    let start = offset % LINE_BYTES;
    let original = rest_of_line(groups, offset - start);
    let line = lines.entry(offset / LINE_BYTES).or_insert_with(|| {
        let mut line = [0; LINE_BYTES];
        line[..original.len()].copy_from_slice(original);
        line
    });
    &mut line[start..original.len()]
}

impl fmt::Debug for PagedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} bytes]", self.len())
    }
}
