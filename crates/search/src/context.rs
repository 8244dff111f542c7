//! What a running query needs from its caller: documents, and permission to continue.

use std::sync::Arc;

use crate::error::invalid;
use crate::{Corpus, Error, Name, Selection, Source};

/// The granularity of [`Host::reserve`].
const RESERVATION_BYTES: usize = 16 << 10;

/// The environment of a query. A method stops the query by returning [`Error::Interrupted`].
pub trait Host {
    /// Called after about [`Context::STEPS_PER_POLL`] steps, and before any longer piece of work.
    fn poll(&mut self) -> Result<(), Error>;

    /// Copies the values of at most [`Context::FETCH_KEYS_MAX`] keys. If some are newer than the view,
    /// all copies also need the fields of [`Definition::selection`](crate::Definition::selection).
    fn fetch(&mut self, keys: &[&[u8]], selection: &Selection) -> Result<Fetched, Error>;

    /// Returns the result of [`Plan::read_part`](crate::Plan::read_part) on each shard of a cluster, for
    /// the documents with these keys.
    fn look_up(&mut self, _keys: Vec<Name>) -> Result<Vec<Name>, Error> {
        Err(invalid!("There are no shards"))
    }

    /// Reports an upper bound for the size of the rows of the query, whenever that has grown.
    fn reserve(&mut self, _bytes: usize) {}
}

/// The result of [`Host::fetch`].
#[derive(Debug)]
pub struct Fetched {
    /// One item per key. `None` if the key is missing, has expired or has another type.
    pub sources: Vec<Option<Source>>,
    /// All documents are as they were in the view. Otherwise each is returned only if it still matches.
    pub is_view_current: bool,
}

/// The state of one attempt of a query.
pub struct Context<'a> {
    pub(crate) host: &'a mut dyn Host,
    /// Replaces the statistics of the view in scores.
    pub corpus: Option<Arc<Corpus>>,
    pub(crate) steps_left: usize,
    bytes: usize,
    /// The last argument of [`Host::reserve`].
    reserved: usize,
    bytes_max: usize,
}

impl<'a> Context<'a> {
    /// A step is about the work of scoring one posting.
    pub const STEPS_PER_POLL: usize = 50_000;
    pub const FETCH_KEYS_MAX: usize = 256;

    /// `bytes_max` limits the size of the rows that the query holds at a time.
    pub fn new(host: &'a mut dyn Host, bytes_max: usize) -> Self {
        let steps_left = Self::STEPS_PER_POLL;
        Self { host, corpus: None, steps_left, bytes: 0, reserved: 0, bytes_max }
    }

    /// Counts work, if possible before it is done.
    #[inline]
    pub(crate) fn charge(&mut self, steps: usize) -> Result<(), Error> {
        match self.steps_left.checked_sub(steps) {
            Some(left) => self.steps_left = left,
            None => {
                self.steps_left = Self::STEPS_PER_POLL;
                self.host.poll()?;
            }
        }
        Ok(())
    }

    /// Polls now if work that began with `steps_before` left, and is done to this `share`, is likely to
    /// need a poll later. A host that moves long queries to another thread then repeats less of it.
    pub(crate) fn forecast(&mut self, steps_before: usize, share: f64) -> Result<(), Error> {
        let used = steps_before.saturating_sub(self.steps_left);
        let is_long = used > Self::STEPS_PER_POLL / 10 && used as f64 > share * steps_before as f64;
        self.charge(if is_long { usize::MAX } else { 0 })
    }

    /// Like [`Context::forecast`], for work that has not begun.
    pub(crate) fn expect(&mut self, steps: f64) -> Result<(), Error> {
        self.charge(if steps > self.steps_left as f64 { usize::MAX } else { 0 })
    }

    /// Counts memory that the query keeps until it ends, or until [`Context::release`].
    pub(crate) fn retain(&mut self, bytes: usize) -> Result<(), Error> {
        self.check_room(bytes).map(|()| self.bytes += bytes)
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Fails unless this much more memory is within the limit.
    pub(crate) fn check_room(&mut self, bytes: usize) -> Result<(), Error> {
        let total = self.bytes.saturating_add(bytes);
        if total <= self.bytes_max {
            if total > self.reserved {
                self.reserved = total.next_multiple_of(RESERVATION_BYTES);
                self.host.reserve(self.reserved);
            }
            return Ok(());
        }
        Err(invalid!(
            "The query needs more than {} bytes of memory. Request fewer rows or fields",
            self.bytes_max
        ))
    }
}
