//! A byte array of fixed length whose copies share memory until they are written to.
//!
//! A long array is a list of groups of pages. Both levels are reference-counted, so a clone costs
//! one increment per 2 MiB, and the first write to a shared page copies that page and its group.
//! New pages come from `calloc`: they count towards `used_memory` at once, but the operating system
//! provides them when they are first written to.

use std::{array, fmt, iter};

use triomphe::Arc;
use tsubame_storage::keyspace::value::Defrag;

use crate::Part;

pub(crate) const PAGE_BYTES: usize = 32 * 1024;
const GROUP_PAGES: usize = 64;

/// Unlike the `Arc` of the standard library, this one tests for uniqueness without an atomic write.
pub(crate) type Page = Arc<Box<[u8]>>;
type Group = Arc<[Option<Page>; GROUP_PAGES]>;

const IN_BOUNDS: &str = "the offset is within the array";

#[derive(Clone)]
pub(crate) enum PagedBytes {
    /// At most one page, which a clone copies.
    Short(Box<[u8]>),
    /// Only the last page can be shorter than [`PAGE_BYTES`].
    Long { groups: Box<[Group]>, len: usize },
}

impl PagedBytes {
    pub(crate) fn zeroed(len: usize) -> Self {
        Self::from_pages(len, |_, page_len| vec![0; page_len].into())
    }

    pub(crate) fn from_slice(bytes: &[u8]) -> Self {
        Self::from_pages(bytes.len(), |start, len| bytes[start..start + len].into())
    }

    /// Calls `build` with the offset and the length of each page.
    fn from_pages(len: usize, mut build: impl FnMut(usize, usize) -> Box<[u8]>) -> Self {
        if len <= PAGE_BYTES {
            return Self::Short(build(0, len));
        }
        let mut pages = (0..len)
            .step_by(PAGE_BYTES)
            .map(|start| Arc::new(build(start, PAGE_BYTES.min(len - start))));
        let groups = (0..len.div_ceil(PAGE_BYTES * GROUP_PAGES))
            .map(|_| Arc::new(array::from_fn(|_| pages.next())))
            .collect();
        Self::Long { groups, len }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Short(bytes) => bytes.len(),
            Self::Long { len, .. } => *len,
        }
    }

    /// Returns the bytes from `offset` to the end of its page.
    #[inline]
    pub(crate) fn at(&self, offset: usize) -> &[u8] {
        match self {
            Self::Short(bytes) => &bytes[offset..],
            Self::Long { groups, .. } => {
                let index = offset / PAGE_BYTES;
                let page = groups[index / GROUP_PAGES][index % GROUP_PAGES].as_ref();
                &page.expect(IN_BOUNDS)[offset % PAGE_BYTES..]
            }
        }
    }

    /// Like [`PagedBytes::at`]. Copies the page if it is shared.
    #[inline]
    pub(crate) fn at_mut(&mut self, offset: usize) -> &mut [u8] {
        match self {
            Self::Short(bytes) => &mut bytes[offset..],
            Self::Long { groups, .. } => {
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
    pub(crate) fn into_parts(self) -> impl Iterator<Item = Part> {
        let (first, groups) = match self {
            Self::Short(bytes) => (Part::Bytes(bytes), Box::default()),
            Self::Long { groups, len } => (Part::BytesHeader(len as u64), groups),
        };
        let pages = groups.into_iter().flat_map(Arc::unwrap_or_clone).flatten();
        iter::once(first).chain(pages.map(Part::BytesChunk))
    }
}

impl fmt::Debug for PagedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} bytes]", self.len())
    }
}
