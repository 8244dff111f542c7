//! The 24 access bits of an entry: the flag of `BLESS`, and an LRU clock in seconds or an LFU
//! counter.
//!
//! ```text
//!   LRU:  blessed:1 │ seconds:23
//!   LFU:  blessed:1 │ epoch:14 │ reused:1 │ counter:8
//! ```
//!
//! The counter is logarithmic: an access increments it with a probability that falls as it grows.
//! It is decremented for every `lfu-decay-time` minutes without an access. The [`Admission`] knows
//! the minute of each epoch.
//!
//! The LRM (least recently modified) policies also use the clock, but only writes update it.

use rand::Rng;
use tsubame_config::Config;

use super::admission::{Admission, EPOCHS};
use crate::object::entry::BLESSED;
use crate::object::usage::Usage;

const CLOCK_MASK: u32 = BLESSED - 1;
/// The key has been used again after the burst of accesses that created it.
pub(crate) const REUSED: u32 = 1 << 8;
/// With the epoch on top, the bits are a usable clock after a switch to LRU.
const EPOCH_SHIFT: u32 = 9;
/// Initial LFU counter. It is above zero so that new keys are not evicted immediately.
const LFU_INIT_VAL: u32 = 5;

/// How far another worker's clock may be ahead. A worker's clock is frozen during a script, so an
/// access time can be later than its current time. Without this allowance such a key would seem the
/// oldest.
const CLOCK_SKEW_MAX_S: u32 = 3600;

impl Usage {
    /// Decodes access bits for serialization. Returns the metric that `maxmemory-policy` evicts by,
    /// or `None` if the policy uses neither idle time nor frequency.
    pub fn from_access_bits(
        bits: u32,
        now_ms: u64,
        config: &Config,
        admission: &Admission,
    ) -> Option<Self> {
        let (access, policy) =
            (AccessClock::new(now_ms, config, admission), config.maxmemory_policy.get());
        if bits & BLESSED != 0 {
            Some(Self::Blessed)
        } else if policy.is_lfu() {
            Some(Self::Frequency(access.frequency(bits) as u8))
        } else {
            // Under `noeviction`, the rule of a database evicts by idle time.
            (policy.is_lru() || policy.is_lrm() || config.database_limits.is_set())
                .then(|| Self::Idle(access.idle_s(bits).into()))
        }
    }

    /// Encodes the usage as access bits. Returns `None` if `maxmemory-policy` tracks the other
    /// metric.
    pub(crate) fn to_access_bits(self, access: AccessClock<'_>) -> Option<u32> {
        match (self, access.lfu) {
            (Self::Idle(seconds), None) => {
                let idle = seconds.min((CLOCK_MASK - CLOCK_SKEW_MAX_S).into());
                Some(access.now_s.wrapping_sub(idle) as u32 & CLOCK_MASK)
            }
            (Self::Frequency(counter), Some(lfu)) => {
                Some(lfu.encode(counter.into(), u32::from(counter) > LFU_INIT_VAL))
            }
            (Self::Blessed, _) => Some(access.initial() | BLESSED),
            _ => None,
        }
    }
}

/// The current time and eviction settings, used to read and update access bits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AccessClock<'a> {
    now_s: u64,
    lfu: Option<Lfu<'a>>,
    /// Lookups do not update the access bits.
    ignores_lookups: bool,
}

#[derive(Debug, Clone, Copy)]
struct Lfu<'a> {
    config: &'a Config,
    admission: &'a Admission,
}

impl<'a> AccessClock<'a> {
    #[inline]
    pub(crate) fn new(now_ms: u64, config: &'a Config, admission: &'a Admission) -> Self {
        let policy = config.maxmemory_policy.get();
        let lfu = policy.is_lfu().then_some(Lfu { config, admission });
        Self { now_s: now_ms / 1000, lfu, ignores_lookups: policy.is_lrm() }
    }

    /// Applies the client's `CLIENT NO-TOUCH` setting.
    #[inline]
    pub(crate) fn with_no_touch(self, no_touch: bool) -> Self {
        Self { ignores_lookups: self.ignores_lookups || no_touch, ..self }
    }

    /// Returns a number below 2^63 that is higher for a key that should be evicted sooner. It does
    /// not fall as the clock advances.
    #[inline]
    pub(crate) fn coldness(self, bits: u32) -> u64 {
        match self.lfu {
            None => u64::MAX / 2 - self.now_s.saturating_sub(self.idle_s(bits).into()),
            Some(lfu) => lfu.coldness(bits),
        }
    }

    /// Returns the access bits for a new entry.
    pub(crate) fn initial(self) -> u32 {
        match self.lfu {
            None => self.now_s as u32 & CLOCK_MASK,
            Some(lfu) => lfu.encode(LFU_INIT_VAL, false),
        }
    }

    /// Returns the access bits after one more access.
    #[inline]
    pub(crate) fn after_access(self, old: u32) -> u32 {
        self.after(old, false)
    }

    /// Like [`AccessClock::after_access`], for a command that reads the value.
    #[inline]
    pub(crate) fn after_read(self, old: u32) -> u32 {
        self.after(old, true)
    }

    #[inline]
    fn after(self, old: u32, is_read: bool) -> u32 {
        if self.ignores_lookups {
            return old;
        }
        self.lfu.map_or(self.now_s as u32 & CLOCK_MASK, |lfu| lfu.after_access(old, is_read))
    }

    /// Returns the seconds since the last access, or 0 under an LFU policy.
    pub(crate) fn idle_s(self, bits: u32) -> u32 {
        let idle = (self.now_s as u32).wrapping_sub(bits) & CLOCK_MASK;
        if self.lfu.is_some() || idle > CLOCK_MASK - CLOCK_SKEW_MAX_S { 0 } else { idle }
    }

    /// Returns `false` under the LRM policies, whose access bits record only writes.
    pub(crate) fn sees_reads(self) -> bool {
        !self.ignores_lookups
    }

    /// Returns `true` if the last access was at least `seconds` ago. LFU records only minutes, so
    /// it needs a whole one. For a shorter time, a counter that shows no access is enough.
    pub(crate) fn is_idle_for(self, bits: u32, seconds: u32) -> bool {
        match self.lfu {
            None => self.idle_s(bits) >= seconds,
            Some(lfu) => seconds < 60 && bits & 0xff <= LFU_INIT_VAL || lfu.idle_minutes(bits) >= 2,
        }
    }

    /// Returns the LFU counter after decay, or 0 under other policies.
    pub(crate) fn frequency(self, bits: u32) -> u32 {
        self.lfu.map_or(0, |lfu| lfu.counter(bits))
    }
}

impl Lfu<'_> {
    fn encode(self, counter: u32, is_reused: bool) -> u32 {
        self.admission.epoch() << EPOCH_SHIFT | counter | if is_reused { REUSED } else { 0 }
    }

    fn after_access(self, old: u32, is_read: bool) -> u32 {
        let mut counter = self.counter(old);
        let base = counter.saturating_sub(LFU_INIT_VAL) as f64;
        let probability = 1.0 / (base * self.config.lfu_log_factor.get() as f64 + 1.0);
        if counter < 255 && rand::rng().random::<f64>() < probability {
            counter += 1;
        }
        // A few accesses in a row, such as `HSET` and `EXPIRE`, do not predict later ones. Without
        // evictions, an epoch is too long to say that of reads.
        let is_burst = self.age(old) == 0
            && counter <= LFU_INIT_VAL + 1
            && (!is_read || self.admission.is_evicting());
        self.encode(counter, old & REUSED != 0 || !is_burst)
    }

    /// Returns the age in relation to the time that such a key may stay. The counter breaks ties.
    #[inline]
    fn coldness(self, bits: u32) -> u64 {
        let counter = self.counter(bits);
        let weight = if bits & REUSED == 0 { 1.0 } else { self.admission.weight() };
        let uses = counter.saturating_sub(LFU_INIT_VAL).max(1);
        // At any weight, a counter of 8, 9 or 10 gives at least 4, 16 or 64.
        let lifetime = (weight * uses as f32).max(4u32.pow(uses.clamp(2, 5) - 2) as f32);
        // Positive floats have the order of their bits.
        u64::from(((self.age(bits) + 1) as f32 / lifetime).to_bits()) << 8
            | u64::from(255 - counter)
    }

    /// Returns the epochs since the last access.
    #[inline]
    fn age(self, bits: u32) -> u32 {
        self.admission.epoch().wrapping_sub(bits >> EPOCH_SHIFT) % EPOCHS
    }

    #[inline]
    fn idle_minutes(self, bits: u32) -> u32 {
        self.admission.minutes_since((bits >> EPOCH_SHIFT) % EPOCHS)
    }

    /// Returns the counter after decay.
    #[inline]
    fn counter(self, bits: u32) -> u32 {
        let period = u32::try_from(self.config.lfu_decay_time.get()).unwrap_or(0);
        (bits & 0xff).saturating_sub(self.idle_minutes(bits).checked_div(period).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::memory::admission::{Feedback, Ghosts};

    /// Ends an epoch by evictions.
    fn evict(admission: &Admission) {
        let mut feedback = Feedback::default();
        (0..100).for_each(|hash| feedback.add(Ghosts::default().insert((0, hash), false, 1)));
        admission.learn(&mut feedback, 1000, || 1000);
    }

    #[test]
    fn access_from_a_worker_with_a_later_clock_counts_as_recent() {
        let at = |now_s| AccessClock { now_s, lfu: None, ignores_lookups: false };
        assert_eq!(at(6000).idle_s(at(6001).initial()), 0);
        assert_eq!(at(6002).idle_s(at(6001).initial()), 1);
    }

    #[test]
    fn counter_decays_with_minutes_and_not_with_evictions() {
        let lfu = Lfu { config: &Config::default(), admission: &Admission::new(600_000) };
        let bits = lfu.encode(20, true) | BLESSED;
        (0..100).for_each(|_| evict(lfu.admission));
        assert_eq!((lfu.age(bits), lfu.counter(bits)), (100, 20));
        lfu.admission.tick(780_000, true);
        assert_eq!((lfu.age(bits), lfu.counter(bits)), (101, 17));
    }

    #[test]
    fn access_right_after_the_creation_is_no_reuse_in_a_full_cache() {
        let lfu = Lfu { config: &Config::default(), admission: &Admission::new(0) };
        let create_and_read = || lfu.after_access(lfu.encode(LFU_INIT_VAL, false), true);
        assert_eq!(lfu.after_access(lfu.encode(LFU_INIT_VAL, false), false) & REUSED, 0);
        assert_eq!(create_and_read() & REUSED, REUSED);
        evict(lfu.admission);
        let bits = create_and_read();
        evict(lfu.admission);
        assert_eq!((bits & REUSED, lfu.after_access(bits, false) & REUSED), (0, REUSED));
    }

    #[test]
    fn reused_and_frequent_keys_outlive_new_ones_but_not_forever() {
        let lfu = Lfu { config: &Config::default(), admission: &Admission::new(0) };
        let old = [lfu.encode(5, false), lfu.encode(6, true), lfu.encode(15, true)];
        let outlive_after = |epochs| {
            (0..epochs).for_each(|_| evict(lfu.admission));
            old.map(|bits| lfu.coldness(bits) < lfu.coldness(lfu.encode(5, false)))
        };
        assert_eq!(
            [2, 20, 200].map(outlive_after),
            [[false, true, true], [false, false, true], [false; 3]]
        );
    }
}
