//! A list of byte strings in one allocation.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::LazyLock;

use hashbrown::HashTable;
use memchr::memmem::Finder;
use tsubame_base::sys::size_class;

/// Holds less than 4 GiB. A string takes four bytes besides its contents.
#[derive(Debug, Default, Clone)]
pub(crate) struct Strings {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl Strings {
    pub(crate) fn with_capacity(count: usize, bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(count) }
    }

    pub(crate) fn len(&self) -> u32 {
        self.ends.len() as u32
    }

    #[inline]
    pub(crate) fn get(&self, index: u32) -> &[u8] {
        &self.bytes[self.start(index)..self.ends[index as usize] as usize]
    }

    /// Returns a string followed by all later ones.
    #[inline]
    pub(crate) fn get_with_rest(&self, index: u32) -> &[u8] {
        &self.bytes[self.start(index)..]
    }

    #[inline]
    fn start(&self, index: u32) -> usize {
        index.checked_sub(1).map_or(0, |before| self.ends[before as usize] as usize)
    }

    /// Appends a string and returns its index.
    pub(crate) fn push(&mut self, string: &[u8]) -> u32 {
        self.push_with(|out| out.extend_from_slice(string))
    }

    /// Like [`Strings::push`], but returns `None` if the list is full.
    pub(crate) fn try_push(&mut self, string: &[u8]) -> Option<u32> {
        u32::try_from(self.bytes.len() + string.len()).is_ok().then(|| self.push(string))
    }

    /// Like [`Strings::push`], for the bytes that `append` adds.
    #[inline]
    pub(crate) fn push_with(&mut self, append: impl FnOnce(&mut Vec<u8>)) -> u32 {
        append(&mut self.bytes);
        self.ends.push(self.bytes.len().try_into().expect("the size of a segment is limited"));
        self.len() - 1
    }

    /// Returns the index of the first string for which `is_before` returns `false`.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> u32 {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low + (high - low) / 2;
            if is_before(self.get(middle)) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Returns the size of some adjacent strings.
    pub(crate) fn bytes_in(&self, range: &Range<u32>) -> usize {
        self.start(range.end) - self.start(range.start)
    }

    /// Appends the indexes in `range` of the strings that contain a text, which must not be empty.
    pub(crate) fn find_all(&self, mut range: Range<u32>, text: &Finder<'_>, out: &mut Vec<u32>) {
        let end = self.start(range.end);
        while let Some(offset) = text.find(&self.bytes[self.start(range.start)..end]) {
            let at = self.start(range.start) + offset;
            let ends = &self.ends[range.start as usize..range.end as usize];
            let index = range.start + ends.partition_point(|end| *end as usize <= at) as u32;
            out.extend((at + text.needle().len() <= self.start(index + 1)).then_some(index));
            range.start = index + 1;
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        allocated_bytes(&self.bytes) + allocated_bytes(&self.ends)
    }
}

/// Returns what the allocator has reserved for a list. That is up to a quarter more than its capacity.
pub(crate) fn allocated_bytes<T>(list: &Vec<T>) -> usize {
    match list.capacity() * size_of::<T>() {
        0 => 0,
        bytes => size_class(bytes),
    }
}

/// Numbers distinct strings in the order in which they are added.
#[derive(Debug, Default)]
pub(crate) struct Interner {
    pub strings: Strings,
    numbers: HashTable<u32>,
}

impl Interner {
    /// Returns the number of a string, which is added if necessary.
    #[inline]
    pub(crate) fn intern(&mut self, string: &[u8]) -> u32 {
        let (Self { strings, numbers }, hash) = (self, hasher().hash_one(string));
        if let Some(number) = numbers.find(hash, |it| strings.get(*it) == string) {
            return *number;
        }
        let number = strings.push(string);
        numbers.insert_unique(hash, number, |it| hasher().hash_one(strings.get(*it)));
        number
    }

    /// Frees what only [`Interner::intern`] needs. That must not be called again.
    pub(crate) fn seal(&mut self) {
        self.numbers = HashTable::new();
        self.strings.shrink_to_fit();
    }
}

/// Returns a hasher whose keys are secret, and the same throughout the process.
#[inline]
pub(crate) fn hasher() -> &'static ahash::RandomState {
    static STATE: LazyLock<ahash::RandomState> = LazyLock::new(|| {
        let [a, b, c, d] = [0, 1, 2, 3].map(|it| RandomState::new().hash_one(it));
        ahash::RandomState::with_seeds(a, b, c, d)
    });
    &STATE
}

/// Gives a collection the [`hasher`] by default.
#[derive(Debug, Default)]
pub(crate) struct SharedRandomState;

impl BuildHasher for SharedRandomState {
    type Hasher = ahash::AHasher;

    #[inline]
    fn build_hasher(&self) -> Self::Hasher {
        hasher().build_hasher()
    }
}
