//! The sorted set type.
//!
//! Members are ordered by score, then by their bytes. A small set is one listpack. Beyond
//! `zset-max-listpack-entries` or `zset-max-listpack-value`, it becomes a hash table of members
//! plus a counted B+ tree, which `OBJECT ENCODING` reports as `skiplist` for compatibility. Finding
//! a score takes one lookup. Rank queries, range reads and range removals are O(log n) plus the
//! size of the result. A 16-byte member takes about 54 bytes: 32 for itself and its score, 10 in
//! the table and 12 in the tree.
//!
//! All positional operations use *ranks*. A score range or lexicographic range is converted to a
//! `Range` of ranks ([`Zset::score_range`], [`Zset::lex_range`]), which can be counted, narrowed,
//! iterated in both directions and removed. This module does not depend on keys, clients or RESP.
//!
//! # Invariants
//! - Scores are not NaN.
//! - The tree of a large set references exactly the members of its table. A member is not modified
//!   while it is in the tree.
#![expect(unsafe_code, reason = "the tree references members that the table owns")]

mod defrag;
mod leaf;
mod member;
mod packed;
mod score;
mod snapshot;
mod tree;

use std::ops::Range;

use rand::RngCore;

use self::leaf::Bound;
use self::member::{Member, MemberRef};
pub use self::score::{LexBound, ScoreBound, order_key};
use self::snapshot::ZsetSnapshot;
use self::tree::{Cursor, RemovedMembers, Tree};
use super::listpack::{self, Listpack, Value};
use super::table::{Table, hash_bytes, prefetch_all};
use super::undo_log::UndoLog;

/// `zset-max-listpack-entries` and `zset-max-listpack-value`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub entries: usize,
    pub value_bytes: usize,
}

/// The options of `ZADD`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AddFlags {
    /// Only add new members.
    pub nx: bool,
    /// Only update existing members.
    pub xx: bool,
    /// Only update if the new score is greater.
    pub gt: bool,
    /// Only update if the new score is less.
    pub lt: bool,
    /// The score is an increment.
    pub incr: bool,
}

/// The result of [`Zset::add`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum AddOutcome {
    Added(f64),
    Updated(f64),
    /// The member already had that score.
    Unchanged(f64),
    /// A condition in the flags was not met.
    Skipped,
}

impl AddOutcome {
    /// Returns the score after the operation, or `None` if it was skipped.
    pub fn score(self) -> Option<f64> {
        match self {
            Self::Added(score) | Self::Updated(score) | Self::Unchanged(score) => Some(score),
            Self::Skipped => None,
        }
    }
}

/// An increment would have made the score NaN, by adding infinities of opposite signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("resulting score is not a number (NaN)")]
pub struct ScoreIsNan;

enum Repr {
    Packed(Listpack),
    Tree(Box<LargeZset>),
}

struct LargeZset {
    members: Table<Member>,
    tree: Tree,
    /// Total allocated size of the members in bytes.
    member_bytes: usize,
    undo_log: UndoLog<UndoRecord, ZsetSnapshot>,
}

/// The information needed to revert one change to a large set. A removed member is kept alive here,
/// so earlier records that reference it stay valid.
enum UndoRecord {
    Added(MemberRef),
    /// The previous score of the member.
    ScoreChanged(MemberRef, f64),
    Removed(Member),
}

/// A sorted set value. The caller must delete the key when the set becomes empty.
pub struct Zset {
    repr: Repr,
}

impl Default for Zset {
    fn default() -> Self {
        Self::new()
    }
}

impl Clone for Zset {
    fn clone(&self) -> Self {
        match &self.repr {
            Repr::Packed(pack) => Self { repr: Repr::Packed(pack.clone()) },
            Repr::Tree(large) => {
                let mut copy = LargeZset::new();
                copy.members.reserve(large.tree.len());
                for (member, score) in self.iter(0..large.tree.len()) {
                    copy.insert(score, member.bytes(&mut itoa::Buffer::new()));
                }
                Self { repr: Repr::Tree(Box::new(copy)) }
            }
        }
    }
}

impl std::fmt::Debug for Zset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter(0..self.len())).finish()
    }
}

impl LargeZset {
    fn new() -> Self {
        Self {
            members: Table::new(),
            tree: Tree::new(),
            member_bytes: 0,
            undo_log: UndoLog::default(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        self.members.find(hash_bytes(member), member).map(|member| member.score())
    }

    /// Adds a member that is not in the set.
    fn insert(&mut self, score: f64, bytes: &[u8]) {
        let handle = self.link_member(hash_bytes(bytes), Member::new(score, bytes));
        self.undo_log.record(|| UndoRecord::Added(handle));
    }

    fn link_member(&mut self, hash: u64, member: Member) -> MemberRef {
        self.member_bytes += member.heap_bytes();
        // SAFETY: the table owns the member from here on. `remove_ranks` removes it from the tree
        // first, and the undo log keeps it alive while any record references it.
        let handle = unsafe { member.handle() };
        self.members.insert_unique(hash, member);
        self.tree.insert(handle);
        handle
    }

    /// Returns the rank and the score of a member.
    fn rank(&self, bytes: &[u8]) -> Option<(usize, f64)> {
        let member = self.members.find(hash_bytes(bytes), bytes)?;
        // SAFETY: the handle is only used here, while the table is borrowed.
        Some((self.tree.rank(Bound::Member(unsafe { member.handle() })), member.score()))
    }

    /// Changes the score of an existing member.
    fn update(&mut self, new: f64, bytes: &[u8]) {
        let Some(mut member) = self.members.find_mut(hash_bytes(bytes), bytes) else { return };
        // SAFETY: as in `link_member`. The tree does not read the member while its score is being
        // set.
        let handle = unsafe { member.handle() };
        let old = handle.score();
        let rank = self.tree.rank(Bound::Member(handle));
        self.tree.remove_ranks(rank, 1, &mut RemovedMembers::new());
        member.set_score(new);
        self.tree.insert(handle);
        self.undo_log.record(|| UndoRecord::ScoreChanged(handle, old));
    }

    fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let (rank, score) = self.rank(member)?;
        self.remove_ranks(rank..rank + 1);
        Some(score)
    }

    fn remove_ranks(&mut self, ranks: Range<usize>) {
        let mut removed = RemovedMembers::with_capacity(ranks.len());
        self.tree.remove_ranks(ranks.start, ranks.len(), &mut removed);
        for handle in removed {
            let bytes: &[u8] = handle.bytes();
            if let Some(member) = self.members.remove(hash_bytes(bytes), bytes) {
                self.member_bytes -= member.heap_bytes();
                self.undo_log.record(|| UndoRecord::Removed(member));
            }
        }
    }

    fn rollback(&mut self) {
        for record in self.undo_log.take_records() {
            match record {
                UndoRecord::Added(member) => {
                    self.remove(member.bytes());
                }
                UndoRecord::ScoreChanged(member, old) => self.update(old, member.bytes()),
                UndoRecord::Removed(member) => {
                    self.link_member(hash_bytes(member.bytes()), member);
                }
            }
        }
    }
}

impl Zset {
    /// Prefetches the data that is `depth` pointers away from the set, on the path to `member`.
    /// Returns `true` if there is a further level.
    #[inline]
    pub fn prefetch(&self, depth: u32, member: Option<&[u8]>) -> bool {
        match &self.repr {
            Repr::Packed(pack) => pack.prefetch_search(depth, member),
            Repr::Tree(large) if depth == 0 => {
                prefetch_all(&**large);
                true
            }
            Repr::Tree(large) => large.members.prefetch_stage(depth - 1, member),
        }
    }

    pub fn new() -> Self {
        Self { repr: Repr::Packed(Listpack::new()) }
    }

    /// Creates a set for `entries` members of at most `value_bytes` each. It starts in the large
    /// encoding if they would not fit a listpack.
    pub fn with_size_hint(entries: usize, value_bytes: usize, limits: Limits) -> Self {
        let mut set = Self::new();
        set.convert_for_size_hint(entries, value_bytes, limits);
        set.reserve(entries);
        set
    }

    /// Creates a set from entries that are sorted and have unique members.
    pub fn from_sorted(entries: &[(Vec<u8>, f64)], limits: Limits) -> Self {
        let longest = entries.iter().map(|(member, _)| member.len()).max().unwrap_or(0);
        let mut set = Self::with_size_hint(entries.len(), longest, limits);
        if matches!(set.repr, Repr::Packed(_)) && entries.len() * longest <= listpack::BYTES_MAX / 2
        {
            let entries = entries.iter().map(|(member, score)| (Value::Str(member), *score));
            return Self::from_listpack(packed::pack(entries));
        }
        for (member, score) in entries {
            set.insert(*score, member, limits);
        }
        set
    }

    /// Wraps a sorted listpack of members and scores, as stored in RDB.
    pub fn from_listpack(pack: Listpack) -> Self {
        Self { repr: Repr::Packed(pack) }
    }

    /// Returns the listpack if the set uses that encoding.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match &self.repr {
            Repr::Packed(pack) => Some(pack),
            Repr::Tree(_) => None,
        }
    }

    pub fn len(&self) -> usize {
        match &self.repr {
            Repr::Packed(pack) => pack.len() / 2,
            Repr::Tree(large) => large.tree.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the name that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> &'static str {
        match &self.repr {
            Repr::Packed(_) => "listpack",
            Repr::Tree(_) => "skiplist",
        }
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        match &self.repr {
            Repr::Packed(pack) => pack.heap_bytes(),
            Repr::Tree(large) => {
                size_of::<LargeZset>()
                    + large.members.estimated_bytes()
                    + large.tree.heap_bytes()
                    + large.member_bytes
            }
        }
    }

    // --- encoding -------------------------------------------------------------------------------

    /// Converts to the large encoding up front if the number or length of the members to be added
    /// exceeds the limits.
    pub fn convert_for_size_hint(&mut self, entries: usize, value_bytes: usize, limits: Limits) {
        if entries > limits.entries || value_bytes > limits.value_bytes {
            self.convert_to_tree();
        }
    }

    /// Reserves capacity for `count` members. Only affects a large set whose table has not
    /// allocated yet.
    pub fn reserve(&mut self, count: usize) {
        if let Repr::Tree(large) = &mut self.repr {
            large.members.reserve(count);
        }
    }

    /// Converts back to a listpack if the members fit. Intended for a newly built set; does nothing
    /// while the undo log is active.
    pub fn pack_if_small(&mut self, limits: Limits) {
        let Repr::Tree(large) = &self.repr else { return };
        let len = large.tree.len();
        let too_long = |(member, _): (Value<'_>, f64)| member.len() > limits.value_bytes;
        if large.undo_log.is_active() || len > limits.entries || self.iter(0..len).any(too_long) {
            return;
        }
        self.repr = Repr::Packed(packed::pack(self.iter(0..len)));
    }

    fn convert_to_tree(&mut self) {
        if let Repr::Packed(pack) = &self.repr {
            let mut large = LargeZset::new();
            for (member, score) in pack.pairs() {
                let mut digits = itoa::Buffer::new();
                large.insert(packed::decode_score(score), member.bytes(&mut digits));
            }
            self.repr = Repr::Tree(Box::new(large));
        }
    }

    // --- by member ------------------------------------------------------------------------------

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.repr {
            Repr::Packed(pack) => packed::find(pack, member).map(|(_, score)| score),
            Repr::Tree(large) => large.score(member),
        }
    }

    /// Returns the ascending rank and the score of a member.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match &self.repr {
            Repr::Packed(pack) => {
                packed::find(pack, member).map(|(pos, score)| (packed::rank_at(pack, pos), score))
            }
            Repr::Tree(large) => large.rank(member),
        }
    }

    /// Adds a member or updates its score. `score` must not be NaN.
    pub fn add(
        &mut self,
        score: f64,
        member: &[u8],
        flags: AddFlags,
        limits: Limits,
    ) -> Result<AddOutcome, ScoreIsNan> {
        if let Repr::Packed(pack) = &mut self.repr {
            match packed::find(pack, member) {
                Some((pos, old)) => {
                    let outcome = resolve_update(old, score, flags)?;
                    if let AddOutcome::Updated(new) = outcome {
                        packed::remove(pack, pos);
                        packed::insert(pack, new, member);
                    }
                    return Ok(outcome);
                }
                None if flags.xx => return Ok(AddOutcome::Skipped),
                None => {
                    let exceeds_limits = pack.len() / 2 + 1 > limits.entries
                        || member.len() > limits.value_bytes
                        || pack.bytes() + member.len() > listpack::BYTES_MAX;
                    if !exceeds_limits {
                        packed::insert(pack, score, member);
                        return Ok(AddOutcome::Added(score));
                    }
                    self.convert_to_tree();
                }
            }
        }
        let Repr::Tree(large) = &mut self.repr else {
            unreachable!("a listpack was handled or converted above")
        };
        match large.score(member) {
            Some(old) => {
                let outcome = resolve_update(old, score, flags)?;
                if let AddOutcome::Updated(new) = outcome {
                    large.update(new, member);
                }
                Ok(outcome)
            }
            None if flags.xx => Ok(AddOutcome::Skipped),
            None => {
                large.insert(score, member);
                Ok(AddOutcome::Added(score))
            }
        }
    }

    /// Adds a member or sets its score unconditionally.
    pub fn insert(&mut self, score: f64, member: &[u8], limits: Limits) -> AddOutcome {
        debug_assert!(!score.is_nan());
        self.add(score, member, AddFlags::default(), limits).unwrap_or(AddOutcome::Skipped)
    }

    /// Removes a member and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.repr {
            Repr::Packed(pack) => {
                let (pos, score) = packed::find(pack, member)?;
                packed::remove(pack, pos);
                Some(score)
            }
            Repr::Tree(large) => large.remove(member),
        }
    }

    // --- by rank --------------------------------------------------------------------------------

    /// Returns the ranks of the members with scores from `min` to `max`.
    pub fn score_range(&self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        let (first, end) = (min.first_key(), max.end_key());
        match &self.repr {
            Repr::Packed(pack) => {
                let mut start = 0;
                let end = packed::rank_by(pack, |score, _| {
                    start += usize::from(order_key(score) < first);
                    order_key(score) < end.max(first)
                });
                start..end
            }
            Repr::Tree(large) => {
                let start = large.tree.rank(Bound::Key(first));
                start..if end > first { large.tree.rank(Bound::Key(end)) } else { start }
            }
        }
    }

    /// Returns the ranks of the members in the lexicographic range from `min` to `max`.
    ///
    /// The result is only meaningful if all scores are equal. Otherwise, as in Valkey, it is empty
    /// if the last member is below the range or the first member is above it.
    pub fn lex_range(&self, min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
        let member_is = |rank, predicate: &dyn Fn(&[u8]) -> bool| {
            self.by_rank(rank)
                .is_some_and(|(member, _)| predicate(member.bytes(&mut itoa::Buffer::new())))
        };
        let is_below = member_is(self.len().wrapping_sub(1), &|last| min.is_above_member(last));
        if is_below || !member_is(0, &|first| max.is_upper_bound_of(first)) {
            return 0..0;
        }
        let rank = |is_before: &dyn Fn(&[u8]) -> bool| match &self.repr {
            Repr::Packed(pack) => {
                packed::rank_by(pack, |_, member| is_before(member.bytes(&mut itoa::Buffer::new())))
            }
            Repr::Tree(large) => large.tree.rank_by(|member| is_before(member.bytes())),
        };
        let start = rank(&|member| min.is_above_member(member));
        let end = rank(&|member| max.is_upper_bound_of(member));
        start..end.max(start)
    }

    /// Returns the member and score at a rank.
    pub fn by_rank(&self, rank: usize) -> Option<(Value<'_>, f64)> {
        (rank < self.len()).then(|| self.iter(rank..rank + 1).next()).flatten()
    }

    /// Returns the members and scores at these ranks in ascending order. Ranks past the end are
    /// ignored.
    pub fn iter(&self, ranks: Range<usize>) -> Iter<'_> {
        let ranks = self.clamp_ranks(ranks);
        let source = match &self.repr {
            Repr::Packed(pack) => {
                let entries = match pack.seek(2 * ranks.start as isize) {
                    Some(pos) => pack.iter_from(pos),
                    None => pack.iter_until(0),
                };
                IterSource::Packed(entries)
            }
            Repr::Tree(large) => IterSource::Tree(large.tree.cursor(ranks.start)),
        };
        Iter { source, remaining: ranks.len(), is_forward: true }
    }

    /// Like [`Zset::iter`], but in descending order.
    pub fn iter_rev(&self, ranks: Range<usize>) -> Iter<'_> {
        let ranks = self.clamp_ranks(ranks);
        let source = match &self.repr {
            Repr::Packed(pack) => {
                let entries = match pack.seek(2 * ranks.end as isize) {
                    Some(pos) => pack.iter_until(pos),
                    None => pack.iter(),
                };
                IterSource::Packed(entries)
            }
            Repr::Tree(large) => IterSource::Tree(large.tree.cursor(ranks.end)),
        };
        Iter { source, remaining: ranks.len(), is_forward: false }
    }

    fn clamp_ranks(&self, ranks: Range<usize>) -> Range<usize> {
        let len = self.len();
        let end = ranks.end.min(len);
        ranks.start.min(end)..end
    }

    /// Removes the members at these ranks and returns their number.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) -> usize {
        let ranks = self.clamp_ranks(ranks);
        let count = ranks.len();
        if count > 0 {
            match &mut self.repr {
                Repr::Packed(pack) => packed::remove_ranks(pack, ranks),
                Repr::Tree(large) => large.remove_ranks(ranks),
            }
        }
        count
    }

    /// Returns a uniformly random member with its score.
    pub fn random<R: RngCore + ?Sized>(&self, rng: &mut R) -> Option<(Value<'_>, f64)> {
        use rand::Rng;
        match self.len() {
            0 => None,
            len => self.by_rank(rng.random_range(0..len)),
        }
    }

    /// Calls `visit` with about `count` members and returns the next cursor. A scan starts with
    /// cursor 0 and is complete when 0 is returned. A member that is present throughout is visited
    /// at least once.
    pub fn scan(&self, mut cursor: u64, count: usize, mut visit: impl FnMut(&[u8], f64)) -> u64 {
        let large = match &self.repr {
            // A small set is visited in one call, so it cannot change during the scan.
            Repr::Packed(pack) => {
                for (member, score) in pack.pairs() {
                    let mut digits = itoa::Buffer::new();
                    visit(member.bytes(&mut digits), packed::decode_score(score));
                }
                return 0;
            }
            Repr::Tree(large) => large,
        };
        let mut seen = 0;
        // Most buckets have members. The bound limits the work in a nearly empty table.
        for _ in 0..count.saturating_mul(10) {
            cursor = large.members.scan_page(cursor, |member| {
                seen += 1;
                visit(member.bytes(), member.score());
            });
            if cursor == 0 || seen >= count {
                break;
            }
        }
        cursor
    }

    // --- rollback -------------------------------------------------------------------------------

    /// Starts recording undo information. Returns `false` for a small set, which the caller must
    /// copy instead. If the set is already recording, does nothing and returns `true`.
    pub fn start_recording(&mut self) -> bool {
        let Repr::Tree(large) = &mut self.repr else { return false };
        large.undo_log.start_recording();
        true
    }

    /// Returns `true` if changes are being recorded.
    pub fn is_recording(&self) -> bool {
        matches!(&self.repr, Repr::Tree(large) if large.undo_log.is_recording())
    }

    /// Keeps the changes and discards the undo log.
    pub fn commit(&mut self) {
        if let Repr::Tree(large) = &mut self.repr {
            large.undo_log.commit();
        }
    }

    /// Reverts all changes since [`Zset::start_recording`].
    pub fn rollback(&mut self) {
        if let Repr::Tree(large) = &mut self.repr {
            large.rollback();
        }
    }

    #[cfg(test)]
    fn check_invariants(&self) {
        if let Repr::Tree(large) = &self.repr {
            large.tree.check_invariants();
            assert_eq!(large.members.len(), large.tree.len());
            let bytes: usize = large.members.iter().map(|member| member.heap_bytes()).sum();
            assert_eq!(bytes, large.member_bytes);
        }
    }
}

/// Returns the outcome of `ZADD` for an existing member whose score is `old`.
fn resolve_update(old: f64, score: f64, flags: AddFlags) -> Result<AddOutcome, ScoreIsNan> {
    if flags.nx {
        return Ok(AddOutcome::Skipped);
    }
    let new = if flags.incr { old + score } else { score };
    if new.is_nan() {
        return Err(ScoreIsNan);
    }
    if (flags.lt && new >= old) || (flags.gt && new <= old) {
        return Ok(AddOutcome::Skipped);
    }
    Ok(if new == old { AddOutcome::Unchanged(new) } else { AddOutcome::Updated(new) })
}

#[derive(Clone)]
enum IterSource<'a> {
    Packed(listpack::Iter<'a>),
    Tree(Cursor<'a>),
}

/// An iterator over members and scores, in either direction.
#[derive(Clone)]
pub struct Iter<'a> {
    source: IterSource<'a>,
    remaining: usize,
    is_forward: bool,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (Value<'a>, f64);

    fn next(&mut self) -> Option<(Value<'a>, f64)> {
        self.remaining = self.remaining.checked_sub(1)?;
        match &mut self.source {
            IterSource::Packed(entries) => {
                let (member, score) = if self.is_forward {
                    let member = entries.next()?;
                    (member, entries.next()?)
                } else {
                    let score = entries.next_back()?;
                    (entries.next_back()?, score)
                };
                Some((member, packed::decode_score(score)))
            }
            IterSource::Tree(cursor) => {
                let member = if self.is_forward { cursor.next() } else { cursor.prev() }?;
                Some((Value::Str(member.bytes()), member.score()))
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl std::iter::FusedIterator for Iter<'_> {}

#[cfg(test)]
mod tests;
