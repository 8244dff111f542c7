//! The expiry times of set members.

use std::iter::from_fn;

use rand::RngCore;
use rand::seq::{IndexedRandom, index};

use super::{Iter, Set, SetLimits, fits_listpack};
use crate::elements::{Item, Ttl, is_live, repeat_draws};
use crate::listpack::{self, Value};
use crate::table::hash_bytes;

/// The latest expiry time of a member, in Unix milliseconds. Redis has this limit for hash fields.
pub const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

impl Set {
    /// Returns the earliest expiry time of a member, or `None` if no member expires.
    #[inline]
    pub fn min_expiry_ms(&self) -> Option<u64> {
        match self {
            Self::Expiring(pack) => pack.min_expiry_ms(),
            Self::Table(members) => members.min_expiry_ms(),
            _ => None,
        }
    }

    /// Returns `true` if a member has an expiry time.
    #[inline]
    pub fn is_volatile(&self) -> bool {
        self.min_expiry_ms().is_some()
    }

    /// Returns the number of stored members that have expired at `now_ms`.
    #[inline]
    pub fn expired_len(&self, now_ms: u64) -> usize {
        match self {
            Self::Expiring(pack) => pack.expired_len(now_ms),
            Self::Table(members) => members.expired_len(now_ms),
            _ => 0,
        }
    }

    /// Returns `true` if a stored member has expired at `now_ms`.
    #[inline]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        !is_live(self.min_expiry_ms(), now_ms)
    }

    /// Returns the members that have not expired at `now_ms`.
    #[inline]
    pub fn live(&self, now_ms: u64) -> LiveSet<'_> {
        LiveSet { set: self, cutoff_ms: if self.has_expired(now_ms) { now_ms } else { 0 } }
    }

    /// Returns the expiry time of a member, or `None` if the member does not exist.
    pub fn expiry(&self, member: &[u8]) -> Option<Option<u64>> {
        match self {
            Self::Expiring(pack) => pack.get(member).map(|(.., expiry)| expiry),
            Self::Table(it) => Some(it.find(hash_bytes(member), member)?.expires_at_ms()),
            _ => self.contains(member).then_some(None),
        }
    }

    /// Sets or clears the expiry time of a member, which is added if necessary.
    pub fn put(&mut self, member: &[u8], expiry: Option<u64>, limits: &SetLimits) {
        debug_assert!(expiry.is_none_or(|at| (1..=EXPIRY_MS_MAX).contains(&at)));
        if matches!(self, Self::Intset(_) | Self::Listpack(_)) {
            if expiry.is_none() {
                self.add(member, limits);
                return;
            } else if self.len() <= limits.listpack_entries {
                self.convert_to_pack();
            }
        }
        let ttl = expiry.map_or(Ttl::Clear, Ttl::At);
        if let Self::Expiring(pack) = self
            && (fits_listpack(pack.len(), pack.as_listpack().bytes(), member.len(), limits)
                || pack.get(member).is_some())
        {
            pack.set(member, &[], ttl, 0);
        } else {
            self.convert_to_table().set(member, &[], ttl, 0);
        }
    }

    /// See [`Hash::packed_with_expiry`](crate::hash::Hash::packed_with_expiry).
    pub fn packed_with_expiry(members: &[Item<'_>], limits: &SetLimits) -> Option<Self> {
        let bytes: usize = members.iter().map(|it| it.0.len() + 32).sum();
        let fits = members.len() <= limits.listpack_entries
            && bytes < listpack::BYTES_MAX
            && members.iter().all(|it| it.0.len() <= limits.listpack_value);
        (fits && members.iter().any(|it| it.2.is_some()))
            .then(|| Self::Expiring(members.iter().copied().collect()))
    }

    /// See [`Hash::try_pack`](crate::hash::Hash::try_pack).
    pub fn try_pack(&mut self, limits: &SetLimits) {
        if matches!(self, Self::Table(members) if members.should_pack(limits.listpack_entries))
            && self.iter().all(|member| member.len() <= limits.listpack_value)
        {
            self.convert_to_pack();
        }
    }

    fn convert_to_pack(&mut self) {
        *self = Self::Expiring(self.entries().map(|(it, at)| (it, Value::Str(&[]), at)).collect());
    }

    /// Returns the members with their expiry times.
    pub fn entries(&self) -> impl Iterator<Item = (Value<'_>, Option<u64>)> {
        let mut members = self.iter();
        from_fn(move || members.next_entry())
    }

    /// Removes up to `limit` members that have expired at `now_ms`, the earliest first, and passes
    /// them to `visit`.
    pub fn remove_expired(&mut self, now_ms: u64, limit: usize, mut visit: impl FnMut(&[u8])) {
        match self {
            Self::Expiring(pack) => pack.remove_expired(now_ms, limit, |(member, ..)| {
                visit(member.bytes(&mut itoa::Buffer::new()));
            }),
            Self::Table(members) => {
                from_fn(|| members.pop_expired(now_ms))
                    .take(limit)
                    .for_each(|it| visit(it.bytes()));
            }
            _ => {}
        }
    }
}

impl<'a> Iter<'a> {
    fn next_entry(&mut self) -> Option<(Value<'a>, Option<u64>)> {
        match self {
            Self::Expiring(items) => items.next().map(|(member, _, expiry)| (member, expiry)),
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

    /// Returns the number of members.
    #[inline]
    pub fn count(self) -> usize {
        self.set.len() - if self.cutoff_ms == 0 { 0 } else { self.set.expired_len(self.cutoff_ms) }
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
        match self.cutoff_ms {
            0 => self.set.contains_value(member),
            _ => self.contains(member.bytes(&mut itoa::Buffer::new())),
        }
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

    /// Calls `visit` with up to about `count` members and returns the next cursor. A scan starts
    /// with cursor 0 and is complete when 0 is returned. A member that is present throughout is
    /// visited at least once.
    pub fn scan(self, cursor: u64, count: usize, mut visit: impl FnMut(Value<'_>)) -> u64 {
        let Set::Table(members) = self.set else {
            // A compact set is visited in one call, so it cannot change during the scan.
            self.iter().for_each(visit);
            return 0;
        };
        members.scan(cursor, count, self.cutoff_ms, |member| visit(Value::Str(member.bytes())))
    }

    /// See [`ElementTable::draw_cost`](crate::elements::ElementTable::draw_cost).
    #[inline]
    pub fn draw_cost(self) -> usize {
        if let Set::Table(members) = self.set { members.draw_cost(self.cutoff_ms) } else { 0 }
    }

    /// Returns `count` uniformly random members with repetition, if there are any.
    #[inline]
    pub fn random_members(
        self,
        count: usize,
        rng: &mut impl RngCore,
    ) -> impl Iterator<Item = Value<'a>> {
        let is_packed = matches!(self.set, Set::Listpack(_) | Set::Expiring(_));
        let list = move || is_packed.then(|| self.iter().collect());
        repeat_draws(count, rng, move |rng| self.set.random(self.cutoff_ms, rng), list)
    }

    /// Returns a uniformly random sample of `count` distinct members, or all of them if there are
    /// fewer.
    pub fn sample(self, count: usize, rng: &mut impl RngCore) -> Vec<Value<'a>> {
        match self.set {
            Set::Table(members) => {
                members.sample(count, self.cutoff_ms, rng).map(|it| Value::Str(it.key())).collect()
            }
            _ if count >= self.len_max() => self.iter().collect(),
            _ if count == 1 => self.set.random(self.cutoff_ms, rng).into_iter().collect(),
            Set::Intset(ints) => {
                let indexes = index::sample(rng, ints.len(), count).into_iter();
                indexes.filter_map(|at| ints.get(at).map(Value::Int)).collect()
            }
            _ => self.iter().collect::<Vec<_>>().choose_multiple(rng, count).copied().collect(),
        }
    }
}
