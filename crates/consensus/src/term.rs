//! The state of a primary during one term: the commit offset, the leases and the in-sync set.
//!
//! # Invariant
//! `awaited` contains every member of every set that can be in the shard's record: the known one,
//! and those that were proposed for its version.

use std::collections::{BTreeMap, BTreeSet};

use tsubame_cluster::NodeId;

use crate::metadata::{Member, Shard};
use crate::stalls::{STALL_MS, Stalls};

/// The length of a lease from the voters. It is a constant, so that no change of the settings can
/// make a successor wait for less.
pub(crate) const VOTER_LEASE_MS: u64 = 2000;

/// The time in which a healthy replica answers the next heartbeat.
const HEARTBEAT_MS: u64 = 300;

/// A member whose replication link has closed is removed after this time.
const RECONNECT_MS: u64 = 300;

/// For this long, a new primary with too few members delays commands instead of refusing them.
const START_GRACE_MS: u64 = 1000;

#[derive(Debug)]
pub(crate) struct Term {
    record: Shard,
    copies_min: usize,
    /// The replicas that commits and leases wait for, unless the mode is asynchronous.
    awaited: BTreeSet<Member>,
    replicas: BTreeMap<Member, Progress>,
    /// The end of the log at the election. Any part of that log may have been committed.
    start_offset: u64,
    started_ms: u64,
    /// `None` until the log up to `start_offset` has committed.
    committed: Option<u64>,
    voter_lease_until_ms: u64,
    stalls: BTreeMap<NodeId, Stalls>,
    reviewed_ms: u64,
}

/// What the primary knows about one replica. Times are monotonic.
#[derive(Debug, Default)]
struct Progress {
    acked: Option<u64>,
    /// When `acked` last increased.
    advanced_ms: u64,
    lease_until_ms: u64,
    promised_ms: u64,
    connected_ms: u64,
    /// The end of the log at `goal_ms`. It is replaced when the replica has reached it.
    goal: Option<u64>,
    goal_ms: u64,
    /// How long the replica took to reach the previous goal.
    lag_ms: Option<u64>,
}

/// The state of the connection to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    Online,
    /// Online, and the node runs a long command.
    Busy,
    /// Online, but the node could not take over.
    Sick,
    /// Online, and the node is in the standby site.
    Standby,
    Offline,
    /// The node has reported another incarnation.
    Gone,
}

impl Link {
    fn is_online(self) -> bool {
        !matches!(self, Self::Offline | Self::Gone)
    }
}

impl Term {
    /// Creates a term in which nothing commits before [`Term::start`].
    pub(crate) fn new(record: &Shard, copies_min: usize, now_ms: u64) -> Self {
        Self {
            record: record.clone(),
            copies_min,
            awaited: replicas_of(record),
            replicas: BTreeMap::new(),
            start_offset: u64::MAX,
            started_ms: now_ms,
            committed: None,
            voter_lease_until_ms: 0,
            stalls: BTreeMap::new(),
            reviewed_ms: now_ms,
        }
    }

    /// Records the end of the log, once the server has become the primary.
    pub(crate) fn start(&mut self, offset: u64) {
        // No other node can be elected before it has received this log.
        let is_only_copy = self.record.members.len() == 1 && self.record.eligible.is_empty();
        let is_committed = is_only_copy || self.is_async();
        (self.start_offset, self.committed) = (offset, is_committed.then_some(offset));
    }

    pub(crate) fn record(&self) -> &Shard {
        &self.record
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed.unwrap_or(0)
    }

    /// Returns `true` if the log of the election has committed.
    pub(crate) fn has_committed(&self) -> bool {
        self.committed.is_some()
    }

    /// Adopts a newer record of the same term, which decides all earlier proposals.
    pub(crate) fn update(&mut self, record: &Shard, copies_min: usize) {
        if record.term == self.record.term && record.version > self.record.version {
            for removed in self.record.members.difference(&record.members) {
                self.stalls.entry(removed.node).and_modify(Stalls::record_removal);
            }
            if self.is_async() && copies_min > 0 {
                self.voter_lease_until_ms = 0;
            }
            (self.record, self.copies_min) = (record.clone(), copies_min);
            self.awaited = replicas_of(record);
        }
    }

    pub(crate) fn has_enough_copies(&self) -> bool {
        self.record.members.len() >= self.record.copies_needed(self.copies_min)
    }

    pub(crate) fn record_ack(&mut self, member: Member, offset: u64, now_ms: u64) {
        let progress = self.progress(member, now_ms);
        if progress.acked < Some(offset) {
            (progress.acked, progress.advanced_ms) = (Some(offset), now_ms);
        }
    }

    /// Returns the replicas that commits wait for, and that have made no progress for a third of
    /// the node timeout. The rest of that time is enough to replace a Raft leader.
    pub(crate) fn stuck_replicas(&self, timeout_ms: u64) -> Vec<NodeId> {
        let is_stuck =
            |it: &Progress| it.goal_ms.max(it.advanced_ms) + timeout_ms / 3 < self.reviewed_ms;
        let stuck = self.blocking().filter(|it| self.replicas.get(it).is_some_and(is_stuck));
        stuck.map(|member| member.node).collect()
    }

    /// Records the promise with which a replica has answered a heartbeat sent at `sent_ms`.
    pub(crate) fn record_promise(&mut self, member: Member, sent_ms: u64, lease_ms: u64) {
        let progress = self.progress(member, sent_ms);
        progress.promised_ms = progress.promised_ms.max(sent_ms);
        progress.lease_until_ms = lease_end(sent_ms, lease_ms);
    }

    /// Returns `true` if a node can be elected that has given this primary no promise.
    pub(crate) fn needs_voter_lease(&self) -> bool {
        !self.record.eligible.is_empty() || self.is_async()
    }

    /// Records that the voters knew of no later term at some time after `sent_ms`. In the
    /// asynchronous mode, the lease only limits the writes that a deposed primary accepts.
    pub(crate) fn record_voter_lease(&mut self, sent_ms: u64, timeout_ms: u64) {
        let lease_ms =
            if self.is_async() { VOTER_LEASE_MS.max(timeout_ms) } else { VOTER_LEASE_MS };
        self.voter_lease_until_ms = lease_end(sent_ms, lease_ms);
    }

    /// Advances the commit offset, given the offset that the primary itself can acknowledge.
    pub(crate) fn commit(&mut self, own_offset: Option<u64>) {
        let acked = self.blocking().map(|member| self.replicas.get(member)?.acked);
        let lowest = acked.fold(own_offset, Option::min);
        if self.has_enough_copies() && lowest >= Some(self.start_offset) {
            self.committed = self.committed.max(lowest);
        }
    }

    /// Returns the time until which the primary may run commands, or 0 if it may not yet.
    pub(crate) fn lease_until_ms(&self, now_ms: u64) -> u64 {
        if self.committed.is_none() || self.is_new(now_ms) && !self.has_enough_copies() {
            return 0;
        }
        let lease = |member| self.replicas.get(member).map_or(0, |it| it.lease_until_ms);
        let of_voters = self.needs_voter_lease().then_some(self.voter_lease_until_ms);
        self.blocking().map(lease).chain(of_voters).min().unwrap_or(u64::MAX)
    }

    /// Returns `true` if no command can run before a replica has been synchronized.
    pub(crate) fn needs_replica(&self, now_ms: u64) -> bool {
        self.committed.is_none() && !self.has_enough_copies() && !self.is_new(now_ms)
    }

    /// Restarts the timeouts after this process was suspended. Leases are not extended.
    pub(crate) fn restart_timeouts(&mut self, now_ms: u64) {
        self.reviewed_ms = now_ms;
        for it in self.replicas.values_mut() {
            (it.promised_ms, it.connected_ms, it.goal_ms) = (now_ms, now_ms, now_ms);
        }
    }

    /// Lets a replica return at once although it has stalled repeatedly.
    pub(crate) fn end_probation(&mut self, node: &NodeId) {
        self.stalls.remove(node);
    }

    /// Returns the in-sync set to propose, if any. Commits wait for its members from now on.
    pub(crate) fn review_members(
        &mut self,
        (now_ms, timeout_ms): (u64, u64),
        log_end: u64,
        link_of: impl Fn(&Member) -> Link,
    ) -> Option<BTreeSet<Member>> {
        self.awaited.clone().into_iter().for_each(|member| _ = self.progress(member, now_ms));
        self.replicas.retain(|it, _| self.awaited.contains(it) || link_of(it).is_online());
        let committed = if self.is_async() { 0 } else { self.committed() };
        let required = Some(committed.max(self.start_offset));
        let mut failed = BTreeSet::new();
        for (member, progress) in &mut self.replicas {
            if !progress.check(now_ms, timeout_ms, log_end, link_of(member)) {
                failed.insert(*member);
            }
        }
        self.review_stalls((now_ms, timeout_ms), &mut failed, &link_of);
        let mut has_failure = !failed.is_disjoint(&self.awaited);
        let (mut members, needs_copies) =
            (BTreeSet::from([self.record.primary.member]), !self.has_enough_copies());
        let mut working = Vec::from_iter(self.replicas.iter().filter(|it| !failed.contains(it.0)));
        // The standby site supplies only the copies that are missing without it.
        let is_standby = |member| link_of(member) == Link::Standby;
        working.sort_by_key(|it| (is_standby(it.0), !self.record.members.contains(it.0)));
        for (member, progress) in working {
            if is_standby(member) && members.len() >= self.copies_min {
                has_failure |= self.awaited.contains(member);
                continue;
            }
            let stalls = self.stalls.get(&member.node);
            let is_fit = |lag_ms| {
                lag_ms <= timeout_ms / 2
                    && !stalls.is_some_and(|it| it.is_on_probation(now_ms, timeout_ms))
            };
            // Commits wait for a joining replica first. Under load it would never catch up otherwise.
            if progress.lag_ms.is_some_and(|lag_ms| needs_copies || is_fit(lag_ms))
                && progress.lease_until_ms > now_ms
            {
                self.awaited.insert(*member);
            }
            if self.record.members.contains(member)
                || self.awaited.contains(member) && progress.acked >= required
            {
                members.insert(*member);
            }
        }
        // Proposing an unchanged set cancels the addition of a replica that has failed since.
        (has_failure || members != self.record.members).then_some(members)
    }

    /// Adds the replicas to `failed` that are sick, stall for a long command or have stalled too
    /// often, if the shard can spare them. A replica is compared with the other members, so that a
    /// slow network or slow disks on all nodes remove none.
    fn review_stalls(
        &mut self,
        (now_ms, timeout_ms): (u64, u64),
        failed: &mut BTreeSet<Member>,
        link_of: impl Fn(&Member) -> Link,
    ) {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.reviewed_ms, now_ms));
        let copies_needed = self.record.copies_needed(self.copies_min);
        for (member, progress) in &self.replicas {
            let is_other = |it: &Member| {
                it != member && self.record.members.contains(it) && !failed.contains(it)
            };
            let others = self.replicas.iter().filter(|(other, _)| is_other(other));
            let lags = others.map(|(_, it)| it.delay_ms(now_ms).max(it.lag_ms.unwrap_or(0)));
            let (count, best_ms) = (lags.clone().count(), lags.min().unwrap_or(0));
            let (link, is_spare) = (link_of(member), count + 1 >= copies_needed.max(2));
            if link == Link::Sick && is_spare {
                failed.insert(*member);
            }
            if !link.is_online() || progress.delay_ms(now_ms) <= STALL_MS.max(2 * best_ms) {
                let stalls = self.stalls.get_mut(&member.node);
                if stalls.is_some_and(|it| {
                    !it.is_on_probation(now_ms, timeout_ms) && !it.decay(elapsed_ms)
                }) {
                    self.stalls.remove(&member.node);
                }
                continue;
            }
            let stalls = self.stalls.entry(member.node).or_default();
            let waited_ms =
                if self.copies_min > 0 && self.awaited.contains(member) { elapsed_ms } else { 0 };
            stalls.record(now_ms, waited_ms, timeout_ms);
            if is_spare
                && (stalls.are_excessive(timeout_ms) || link == Link::Busy && self.copies_min > 0)
            {
                failed.insert(*member);
            }
        }
    }

    fn is_async(&self) -> bool {
        self.copies_min == 0
    }

    /// Iterates over the replicas that commits and leases wait for.
    fn blocking(&self) -> impl Iterator<Item = &Member> {
        self.awaited.iter().filter(|_| !self.is_async())
    }

    fn is_new(&self, now_ms: u64) -> bool {
        now_ms < self.started_ms + START_GRACE_MS
    }

    fn progress(&mut self, member: Member, now_ms: u64) -> &mut Progress {
        let (promised_ms, connected_ms, goal_ms) = (now_ms, now_ms, now_ms);
        let new = || Progress { promised_ms, connected_ms, goal_ms, ..Progress::default() };
        self.replicas.entry(member).or_insert_with(new)
    }
}

impl Progress {
    /// Returns for how long an acknowledgement or a promise has been overdue.
    fn delay_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.goal_ms.min(self.promised_ms + HEARTBEAT_MS))
    }

    /// Updates the timers. Returns `false` if the replica has failed or is too slow.
    fn check(&mut self, now_ms: u64, timeout_ms: u64, log_end: u64, link: Link) -> bool {
        let age = |time_ms| now_ms.saturating_sub(time_ms);
        if self.acked >= Some(*self.goal.get_or_insert(log_end)) {
            (self.lag_ms, self.goal, self.goal_ms) =
                (Some(age(self.goal_ms)), Some(log_end), now_ms);
        }
        if link.is_online() || self.acked.is_none() {
            self.connected_ms = now_ms;
        }
        link != Link::Gone
            && age(self.connected_ms) <= RECONNECT_MS
            && age(self.promised_ms.min(self.goal_ms)) <= timeout_ms
    }
}

/// The clock of the node that waits out the lease may be 10% faster.
fn lease_end(sent_ms: u64, lease_ms: u64) -> u64 {
    sent_ms.saturating_add(lease_ms / 10 * 9)
}

fn replicas_of(record: &Shard) -> BTreeSet<Member> {
    record.members.iter().copied().filter(|member| *member != record.primary.member).collect()
}
