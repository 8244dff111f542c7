//! Compares copies of a shard's data by their history.
//!
//! The offset alone is not enough: a deposed primary can have a longer log than its successor, with
//! writes that were never acknowledged and without those that were.

use std::cmp::Ordering;

use tsubame_cluster::TermStart;

use crate::common::Info;

/// The position of a copy, from `INFO replication`.
#[derive(Debug, Clone)]
pub(super) struct History {
    id: String,
    /// The previous replication ID, and the offset up to which the copy has followed it.
    previous: (String, u64),
    pub(super) start: Option<TermStart>,
    pub(super) offset: u64,
}

impl History {
    pub(super) fn new(info: &Info) -> Self {
        let id = info.text("master_replid");
        let previous_end = info.number("second_repl_offset").saturating_sub(1);
        Self {
            id: id.to_owned(),
            previous: (info.text("master_replid2").to_owned(), previous_end),
            start: TermStart::from_id(id),
            offset: info.number("master_repl_offset"),
        }
    }

    /// The greater copy is the one to keep.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let has_later_writes =
            |a: &Self, b: &Self| a.branch_from(b).is_some_and(|offset| a.offset > offset);
        let by_history = has_later_writes(self, other).cmp(&has_later_writes(other, self));
        by_history.then(self.offset.cmp(&other.offset))
    }

    /// Returns a lower bound for the bytes of this log that `kept` does not have.
    pub(super) fn bytes_beyond(&self, kept: &Self) -> u64 {
        self.offset.saturating_sub(kept.branch_from(self).unwrap_or(u64::MAX).min(kept.offset))
    }

    /// If this history began after that of `other`, returns the offset at which it began.
    fn branch_from(&self, other: &Self) -> Option<u64> {
        match self.start {
            Some(start) => {
                other.start.is_none_or(|it| it.term < start.term).then_some(start.offset)
            }
            None => (self.previous.0 == other.id).then_some(self.previous.1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(term: u64, start: u64, offset: u64) -> History {
        let id = TermStart { term, offset: start }.to_id(1);
        History::new(&Info::parse(&format!("master_replid:{id}\nmaster_repl_offset:{offset}")))
    }

    #[test]
    fn later_term_wins_over_a_longer_log_once_it_has_writes() {
        let deposed = copy(5, 0, 1000);
        assert_eq!(copy(7, 600, 700).compare(&deposed), Ordering::Greater);
        assert_eq!(deposed.compare(&copy(7, 600, 700)), Ordering::Less);
        assert_eq!(deposed.bytes_beyond(&copy(7, 600, 700)), 400);
        // This replica was still catching up with the writes of term 5.
        assert_eq!(copy(7, 600, 300).compare(&deposed), Ordering::Less);
        assert_eq!(copy(7, 600, 300).bytes_beyond(&deposed), 0);
        assert_eq!(copy(5, 0, 999).compare(&deposed), Ordering::Less);
    }

    #[test]
    fn without_terms_a_descendant_wins() {
        let parse = |text| History::new(&Info::parse(text));
        let old = parse("master_replid:a\nmaster_repl_offset:900");
        let new = parse(
            "master_replid:b\nmaster_replid2:a\nsecond_repl_offset:501\nmaster_repl_offset:600",
        );
        assert_eq!((new.compare(&old), old.bytes_beyond(&new)), (Ordering::Greater, 400));
    }
}
