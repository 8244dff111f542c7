//! The expiry times of set members.

use std::collections::HashSet;
use std::iter::from_fn;

use rand::RngCore;
use rand::seq::IndexedRandom;

use super::{Iter, Set, SetLimits, UndoRecord};
use crate::blob::Member;
use crate::hash::is_live;
use crate::listpack::Value;
use crate::table::{SweepProgress, hash_bytes};

/// The latest expiry time of a member, in Unix milliseconds. Redis has this limit for hash fields.
pub const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// After this many random members in a row have expired, the others are collected instead.
const RANDOM_ATTEMPTS: usize = 32;

impl Set {
    /// Returns a lower bound for the expiry times of the members, or `None` if no member expires.
    #[inline]
    pub fn min_expiry_ms(&self) -> Option<u64> {
        match self {
            Self::Table(it) if it.totals.volatile_count() > 0 => it.table.min_expiry_ms(),
            _ => None,
        }
    }

    /// Returns `true` if a member has an expiry time.
    #[inline]
    pub fn is_volatile(&self) -> bool {
        self.min_expiry_ms().is_some()
    }

    /// Returns `false` if no member has expired at `now_ms`.
    #[inline]
    pub fn may_have_expired(&self, now_ms: u64) -> bool {
        !is_live(self.min_expiry_ms(), now_ms)
    }

    /// Returns the members that have not expired at `now_ms`.
    #[inline]
    pub fn live(&self, now_ms: u64) -> LiveSet<'_> {
        LiveSet { set: self, cutoff_ms: if self.may_have_expired(now_ms) { now_ms } else { 0 } }
    }

    /// Returns the expiry time of a member, or `None` if the member does not exist.
    pub fn expiry(&self, member: &[u8]) -> Option<Option<u64>> {
        match self {
            Self::Table(it) => Some(it.table.find(hash_bytes(member), member)?.expires_at_ms()),
            _ => self.contains(member).then_some(None),
        }
    }

    /// Sets or clears the expiry time of a member, which is added if necessary.
    pub fn put(&mut self, member: &[u8], expiry: Option<u64>, limits: &SetLimits) {
        debug_assert!(expiry.is_none_or(|at| (1..=EXPIRY_MS_MAX).contains(&at)));
        if expiry.is_none() && !self.is_volatile() {
            self.add(member, limits);
            return;
        }
        let (members, new) = (self.convert_to_table(), Member::with_expiry(member, expiry));
        members.totals.add(&new);
        if let Some(old) = members.table.replace(hash_bytes(member), new) {
            members.totals.remove(&old);
            members.undo_log.record(|| UndoRecord::Removed(old));
        }
        members.undo_log.record(|| UndoRecord::Added(Member::new(member)));
    }

    /// Returns the members with their expiry times.
    pub fn entries(&self) -> impl Iterator<Item = (Value<'_>, Option<u64>)> {
        let mut members = self.iter();
        from_fn(move || members.next_entry())
    }

    /// Removes the members that have expired at `now_ms`. See
    /// [`Table::sweep_expired`](crate::table::Table::sweep_expired).
    pub fn sweep_expired(
        &mut self,
        now_ms: u64,
        budget: usize,
        cursor: u64,
        mut expired: impl FnMut(&[u8]),
    ) -> SweepProgress {
        let Self::Table(members) = self else { return SweepProgress::default() };
        members.table.sweep_expired(now_ms, budget, cursor, |member| {
            expired(member.bytes());
            members.totals.remove(&member);
            members.undo_log.record(|| UndoRecord::Removed(member));
        })
    }
}

impl<'a> Iter<'a> {
    fn next_entry(&mut self) -> Option<(Value<'a>, Option<u64>)> {
        match self {
            Self::Table(it) => it.next().map(|it| (Value::Str(it.key()), it.expires_at_ms())),
            _ => self.next().map(|member| (member, None)),
        }
    }
}

/// A set without the members that have expired at some time.
#[derive(Debug, Clone, Copy)]
pub struct LiveSet<'a> {
    set: &'a Set,
    /// That time in Unix milliseconds, or 0 if no member has expired.
    cutoff_ms: u64,
}

impl<'a> LiveSet<'a> {
    /// Returns the set with its expired members.
    #[inline]
    pub fn stored(self) -> &'a Set {
        self.set
    }

    /// Returns an upper bound for [`LiveSet::count`] in constant time.
    #[inline]
    pub fn len_max(self) -> usize {
        self.set.len()
    }

    /// Returns the number of members. Iterates only if a member may have expired.
    #[inline]
    pub fn count(self) -> usize {
        if self.cutoff_ms == 0 { self.set.len() } else { self.iter().count() }
    }

    /// See [`Set::expiry`].
    pub fn expiry(self, member: &[u8]) -> Option<Option<u64>> {
        self.set.expiry(member).filter(|expiry| is_live(*expiry, self.cutoff_ms))
    }

    #[inline]
    pub fn contains(self, member: &[u8]) -> bool {
        if self.cutoff_ms == 0 { self.set.contains(member) } else { self.expiry(member).is_some() }
    }

    /// See [`Set::contains_value`].
    #[inline]
    pub fn contains_value(self, member: Value<'_>) -> bool {
        if self.cutoff_ms == 0 { self.set.contains_value(member) } else { self.shows(member) }
    }

    /// Returns `true` if a member of the stored set has not expired.
    #[inline]
    pub fn shows(self, member: Value<'_>) -> bool {
        self.cutoff_ms == 0 || self.expiry(member.bytes(&mut itoa::Buffer::new())).is_some()
    }

    #[inline]
    pub fn iter(self) -> impl Iterator<Item = Value<'a>> {
        let mut members = self.set.iter();
        from_fn(move || match self.cutoff_ms {
            0 => members.next(),
            now_ms => Some(from_fn(|| members.next_entry()).find(|it| is_live(it.1, now_ms))?.0),
        })
    }

    /// See [`Set::entries`].
    pub fn entries(self) -> impl Iterator<Item = (Value<'a>, Option<u64>)> {
        self.set.entries().filter(move |(_, expiry)| is_live(*expiry, self.cutoff_ms))
    }

    /// Estimates the members that a random draw visits: all of them if most have expired.
    #[inline]
    pub fn draw_cost(self, rng: &mut impl RngCore) -> usize {
        let mut probes = (0..RANDOM_ATTEMPTS / 2).filter_map(|_| self.set.random(rng));
        if self.cutoff_ms == 0 || probes.any(|it| self.shows(it)) { 0 } else { self.len_max() }
    }

    /// Returns uniformly random members with repetition. The iterator is endless or empty.
    #[inline]
    pub fn random_members(self, rng: &mut impl RngCore) -> impl Iterator<Item = Value<'a>> {
        let mut all: Option<Vec<_>> = None;
        from_fn(move || {
            let attempts = if all.is_none() { RANDOM_ATTEMPTS } else { 0 };
            let found =
                (0..attempts).find_map(|_| self.set.random(rng).filter(|it| self.shows(*it)));
            found.or_else(|| all.get_or_insert_with(|| self.iter().collect()).choose(rng).copied())
        })
    }

    /// See [`Set::sample`].
    pub fn sample(self, count: usize, rng: &mut impl RngCore) -> Vec<Value<'a>> {
        if self.cutoff_ms == 0 {
            return self.set.sample(count, rng);
        }
        if count <= self.len_max() / 3 {
            // The draws are limited, because fewer than `count` members may be left.
            let (draws, mut seen) = (2 * count + RANDOM_ATTEMPTS, HashSet::new());
            let members = self.random_members(rng).take(draws).filter(|it| seen.insert(*it));
            let sample: Vec<_> = members.take(count).collect();
            if sample.len() == count {
                return sample;
            }
        }
        self.iter().collect::<Vec<_>>().choose_multiple(rng, count).copied().collect()
    }
}
