//! The trimming arguments of `XADD` and `XTRIM`.

use super::StreamId;
use crate::request::Request;

/// Selects the entries that [`xtrim`](crate::Client::xtrim) or the `trim` option of
/// [`xadd`](crate::Client::xadd) removes. Trimming also removes entries that are still pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "pass this value to xtrim or xadd"]
pub struct Trim {
    threshold: Threshold,
    is_approximate: bool,
    limit: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

impl Trim {
    /// `MAXLEN`: Keeps the newest `count` entries.
    pub fn max_len(count: u64) -> Self {
        Self { threshold: Threshold::MaxLen(count), is_approximate: false, limit: None }
    }

    /// `MINID`: Keeps the entries whose ID is at least `id`.
    pub fn min_id(id: StreamId) -> Self {
        Self { threshold: Threshold::MinId(id), is_approximate: false, limit: None }
    }

    /// `~`: Allows the server to keep more entries than requested, which makes trimming cheaper.
    pub fn approximate(self) -> Self {
        Self { is_approximate: true, ..self }
    }

    /// `LIMIT`: Removes at most `count` entries, or any number if `count` is 0. Implies
    /// [`approximate`](Self::approximate), because servers accept a limit only with `~`.
    pub fn limit(self, count: u64) -> Self {
        Self { limit: Some(count), ..self.approximate() }
    }

    pub(crate) fn write(self, request: &mut Request) {
        let operator = if self.is_approximate { "~" } else { "=" };
        match self.threshold {
            Threshold::MaxLen(count) => request.parts([&"MAXLEN", &operator, &count]),
            Threshold::MinId(id) => request.parts([&"MINID", &operator, &id]),
        }
        if let Some(count) = self.limit {
            request.parts([&"LIMIT", &count]);
        }
    }
}
