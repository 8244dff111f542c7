//! A table of rows of equal width, whose copies share their pages until they change.

use std::iter;
use std::sync::Arc;

use crate::Id;

const PAGES_PER_GROUP: usize = 128;

/// The size of the reference counts that precede the contents of an `Arc`.
pub const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

/// Returns the memory of an `Arc` with contents of this size. The allocator has four size classes
/// for each doubling.
pub fn arc_bytes(contents: usize) -> usize {
    let bytes = ARC_HEADER_BYTES + contents;
    let mask = (usize::MAX >> 3 >> (bytes - 1).leading_zeros()) | 7;
    (bytes + mask) & !mask
}

/// Selects the allocations that a defragmentation moves.
pub trait Relocator {
    /// Returns `true` if the current step may continue.
    fn has_budget(&self) -> bool;

    fn should_move<T>(&mut self, allocation: &Arc<[T]>) -> bool;
}

/// Replaces `slice` with a copy if `relocator` selects it and it is not shared.
pub fn relocate<T: Clone>(slice: &mut Arc<[T]>, relocator: &mut impl Relocator) {
    if Arc::strong_count(slice) == 1 && relocator.should_move(slice) {
        *slice = Arc::from(&**slice);
    }
}

type Page<T> = Arc<[T]>;

/// The first page grows by doubling, so that a small table is small. The others have their full
/// size. Unused rows hold default values.
#[derive(Clone)]
pub struct Pages<T> {
    groups: Vec<Arc<[Page<T>]>>,
    width: usize,
    rows_per_page: u32,
    len: u32,
}

impl<T: Clone + Default> Pages<T> {
    /// Creates a table whose pages take at most `page_bytes`, unless one row is larger.
    pub fn new(width: usize, page_bytes: usize) -> Self {
        let rows = (page_bytes - ARC_HEADER_BYTES) / (width * size_of::<T>());
        Self { groups: Vec::new(), width, rows_per_page: rows.max(1) as u32, len: 0 }
    }

    pub fn len(&self) -> u32 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub fn row(&self, id: Id) -> &[T] {
        let (group, page, start) = self.locate(id);
        &self.groups[group][page][start..start + self.width]
    }

    pub fn row_mut(&mut self, id: Id) -> &mut [T] {
        let (group, page, start) = self.locate(id);
        let page = &mut Arc::make_mut(&mut self.groups[group])[page];
        &mut Arc::make_mut(page)[start..start + self.width]
    }

    /// Appends a row of default values and returns it.
    pub fn push(&mut self) -> &mut [T] {
        let (group, page, start) = self.locate(self.len);
        let full_len = self.rows_per_page as usize * self.width;
        if group == self.groups.len() {
            self.groups.push(Arc::default());
        }
        let pages = &mut self.groups[group];
        if page == pages.len() {
            let len = if self.len == 0 { self.width } else { full_len };
            let new = iter::repeat_n(T::default(), len).collect();
            *pages = pages.iter().cloned().chain([new]).collect();
        } else if start == pages[page].len() {
            let added = iter::repeat_n(T::default(), start.min(full_len - start));
            Arc::make_mut(pages)[page] = pages[page].iter().cloned().chain(added).collect();
        }
        self.len += 1;
        self.row_mut(self.len - 1)
    }

    /// Removes a row, and moves the last row to its place.
    pub fn swap_remove(&mut self, id: Id) {
        let last = self.len - 1;
        if id != last {
            let moved = self.row(last).to_vec();
            self.row_mut(id).clone_from_slice(&moved);
        }
        match self.locate(last) {
            (group, 0, 0) => self.groups.truncate(group),
            (group, page, 0) => self.groups[group] = self.groups[group][..page].into(),
            _ => self.row_mut(last).fill(T::default()),
        }
        self.len = last;
    }

    /// Returns the size of the pages, without the memory that their rows point to.
    pub fn heap_bytes(&self) -> usize {
        let page_bytes = self.groups.first().map_or(0, |pages| size_of_val(&*pages[0]));
        let pages = self.len.div_ceil(self.rows_per_page) as usize;
        pages * (arc_bytes(page_bytes) + size_of::<Page<T>>())
            + self.groups.len() * ARC_HEADER_BYTES
            + self.groups.capacity() * size_of::<Page<T>>()
    }

    /// Copies the pages that are shared.
    pub fn unshare(&mut self) {
        for page in self.groups.iter_mut().flat_map(Arc::make_mut) {
            Arc::make_mut(page);
        }
    }

    /// Offers the page and the group that start at row `id` to `relocator`. Returns the row, unless
    /// it is shared.
    pub fn relocate(&mut self, id: Id, relocator: &mut impl Relocator) -> Option<&mut [T]> {
        let (group, page, start) = self.locate(id);
        if (page, start) == (0, 0) {
            relocate(&mut self.groups[group], relocator);
        }
        let page = &mut Arc::get_mut(&mut self.groups[group])?[page];
        if start == 0 {
            relocate(page, relocator);
        }
        Some(&mut Arc::get_mut(page)?[start..start + self.width])
    }

    /// Returns the group of a row, its page in the group, and its offset in the page.
    #[inline]
    fn locate(&self, id: Id) -> (usize, usize, usize) {
        let (page, row) = ((id / self.rows_per_page) as usize, (id % self.rows_per_page) as usize);
        (page / PAGES_PER_GROUP, page % PAGES_PER_GROUP, row * self.width)
    }
}
