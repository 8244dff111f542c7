//! A time for each document of a segment, such as that of its expiry. Unlike the segment, it can change.

use std::sync::Arc;

use crate::segment::Doc;

const PAGE_DOCS: usize = 256;
const NEVER: u64 = u64::MAX;

/// Times in Unix milliseconds. A clone shares the pages that neither side changes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Deadlines {
    pages: Arc<Vec<Page>>,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct Page {
    earliest: u64,
    times: Arc<[u64]>,
}

impl Deadlines {
    pub(crate) fn get(&self, doc: Doc) -> Option<u64> {
        let page = self.pages.get(doc as usize / PAGE_DOCS)?;
        page.times.get(doc as usize % PAGE_DOCS).copied().filter(|time| *time != NEVER)
    }

    pub(crate) fn set(&mut self, doc: Doc, time: Option<u64>) {
        if self.get(doc) == time {
            return;
        }
        let (pages, time) = (Arc::make_mut(&mut self.pages), time.unwrap_or(NEVER));
        let (number, offset) = (doc as usize / PAGE_DOCS, doc as usize % PAGE_DOCS);
        pages.resize_with(pages.len().max(number + 1), || Page {
            earliest: NEVER,
            times: Arc::default(),
        });
        let Page { earliest, times } = &mut pages[number];
        if offset >= times.len() {
            let added = (offset + 1).next_power_of_two() - times.len();
            self.bytes += added * size_of::<u64>();
            *times = times.iter().copied().chain(std::iter::repeat_n(NEVER, added)).collect();
        }
        let old = std::mem::replace(&mut Arc::make_mut(times)[offset], time);
        *earliest = match old == *earliest && time > old {
            true => times.iter().copied().fold(NEVER, u64::min),
            false => time.min(*earliest),
        };
    }

    /// Iterates over the documents whose time is `now_ms` or earlier.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = Doc> {
        let pages = self.pages.iter().enumerate().filter(move |it| it.1.earliest <= now_ms);
        pages.flat_map(docs_of).filter(move |it| it.1 <= now_ms).map(|it| it.0)
    }

    /// Iterates over the documents whose time differs from that in an earlier clone.
    pub(crate) fn changed_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = Doc> {
        let is_changed = |(number, page): &(usize, &Page)| {
            old.pages.get(*number).is_none_or(|old| !Arc::ptr_eq(&old.times, &page.times))
        };
        let docs = self.pages.iter().enumerate().filter(is_changed).flat_map(docs_of);
        docs.map(|it| it.0).filter(|doc| self.get(*doc) != old.get(*doc))
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes + self.pages.capacity() * size_of::<Page>()
    }
}

fn docs_of((number, page): (usize, &Page)) -> impl Iterator<Item = (Doc, u64)> {
    ((number * PAGE_DOCS) as Doc..).zip(page.times.iter().copied())
}
