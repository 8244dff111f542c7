//! The 24 access bits of an entry: the flag of `BLESS`, and an LRU clock in seconds or an LFU counter.
//!
//! With LFU, 15 bits hold the time of the last decay in minutes, and the lower 8 bits
//! hold a logarithmic counter. An access increments the counter with a probability that falls as
//! the counter grows. The counter is decremented for every `lfu-decay-time` minutes without an
//! access.
//!
//! The LRM (least recently modified) policies also use the clock, but only writes update it.

use rand::Rng;
use tsubame_config::Config;

use super::usage::Usage;

/// The key is never evicted. An [`AccessClock`] ignores this bit.
pub(super) const BLESSED: u32 = 1 << 23;
const CLOCK_MASK: u32 = BLESSED - 1;
const MINUTES_MASK: u32 = CLOCK_MASK >> 8;
/// Initial LFU counter. It is above zero so that new keys are not evicted immediately.
const LFU_INIT_VAL: u32 = 5;

/// How far another worker's clock may be ahead. A worker's clock is frozen during a script, so an
/// access time can be later than its current time. Without this allowance such a key would seem the
/// oldest.
const CLOCK_SKEW_MAX_S: u32 = 3600;

impl Usage {
    /// Decodes access bits for serialization. Returns the metric that `maxmemory-policy` evicts by,
    /// or `None` if the policy uses neither idle time nor frequency.
    pub fn from_access_bits(bits: u32, now_ms: u64, config: &Config) -> Option<Self> {
        let (access, policy) = (AccessClock::new(now_ms, config), config.maxmemory_policy.get());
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
    pub fn to_access_bits(self, now_ms: u64, config: &Config) -> Option<u32> {
        let access = AccessClock::new(now_ms, config);
        match (self, access.lfu) {
            (Self::Idle(seconds), None) => {
                let idle = seconds.min((CLOCK_MASK - CLOCK_SKEW_MAX_S).into());
                Some(access.now_s.wrapping_sub(idle) as u32 & CLOCK_MASK)
            }
            (Self::Frequency(counter), Some(_)) => Some(access.minutes() << 8 | u32::from(counter)),
            (Self::Blessed, _) => Some(access.initial() | BLESSED),
            _ => None,
        }
    }
}

/// The current time and eviction settings, used to read and update access bits.
#[derive(Debug, Clone, Copy)]
pub(super) struct AccessClock {
    now_s: u64,
    lfu: Option<LfuConfig>,
    /// Lookups do not update the access bits.
    ignores_lookups: bool,
}

#[derive(Debug, Clone, Copy)]
struct LfuConfig {
    log_factor: i64,
    decay_minutes: i64,
}

impl AccessClock {
    #[inline]
    pub(super) fn new(now_ms: u64, config: &Config) -> Self {
        let policy = config.maxmemory_policy.get();
        let lfu = policy.is_lfu().then(|| LfuConfig {
            log_factor: config.lfu_log_factor.get(),
            decay_minutes: config.lfu_decay_time.get(),
        });
        Self { now_s: now_ms / 1000, lfu, ignores_lookups: policy.is_lrm() }
    }

    /// Applies the client's `CLIENT NO-TOUCH` setting.
    #[inline]
    pub(super) fn with_no_touch(self, no_touch: bool) -> Self {
        Self { ignores_lookups: self.ignores_lookups || no_touch, ..self }
    }

    /// Returns the time of the last access in Unix seconds. Unlike the idle time, it does not
    /// change as the clock advances.
    pub(super) fn last_used_s(self, bits: u32) -> u64 {
        self.now_s.saturating_sub(self.idle_s(bits).into())
    }

    /// Returns the access bits for a new entry.
    pub(super) fn initial(self) -> u32 {
        match self.lfu {
            None => self.now_s as u32 & CLOCK_MASK,
            Some(_) => self.minutes() << 8 | LFU_INIT_VAL,
        }
    }

    /// Returns the access bits after one more access.
    #[inline]
    pub(super) fn after_access(self, old: u32) -> u32 {
        if self.ignores_lookups {
            return old;
        }
        let Some(lfu) = self.lfu else { return self.now_s as u32 & CLOCK_MASK };
        let mut counter = self.decayed(old, lfu);
        let base = counter.saturating_sub(LFU_INIT_VAL) as f64;
        let probability = 1.0 / (base * lfu.log_factor as f64 + 1.0);
        if counter < 255 && rand::rng().random::<f64>() < probability {
            counter += 1;
        }
        self.minutes() << 8 | counter
    }

    /// Returns the seconds since the last access, or 0 under an LFU policy.
    pub(super) fn idle_s(self, bits: u32) -> u32 {
        let idle = (self.now_s as u32).wrapping_sub(bits) & CLOCK_MASK;
        if self.lfu.is_some() || idle > CLOCK_MASK - CLOCK_SKEW_MAX_S { 0 } else { idle }
    }

    /// Returns `false` under the LRM policies, whose access bits record only writes.
    pub(super) fn sees_reads(self) -> bool {
        !self.ignores_lookups
    }

    /// Returns `true` if the last access was at least `seconds` ago. LFU records only minutes, so
    /// it needs a whole one, or a counter that shows no access.
    pub(super) fn is_idle_for(self, bits: u32, seconds: u32) -> bool {
        match self.lfu {
            None => self.idle_s(bits) >= seconds,
            Some(_) => {
                bits & 0xff <= LFU_INIT_VAL
                    || (2..MINUTES_MASK / 2).contains(&self.minutes_since(bits))
            }
        }
    }

    /// Returns the LFU counter after decay, or 0 under other policies.
    pub(super) fn frequency(self, bits: u32) -> u32 {
        self.lfu.map_or(0, |lfu| self.decayed(bits, lfu))
    }

    fn minutes(self) -> u32 {
        (self.now_s / 60) as u32 & MINUTES_MASK
    }

    fn minutes_since(self, bits: u32) -> u32 {
        self.minutes().wrapping_sub(bits >> 8) & MINUTES_MASK
    }

    fn decayed(self, bits: u32, lfu: LfuConfig) -> u32 {
        let elapsed = self.minutes_since(bits);
        let elapsed = if elapsed > MINUTES_MASK - CLOCK_SKEW_MAX_S / 60 { 0 } else { elapsed };
        let periods = u32::try_from(lfu.decay_minutes).ok().and_then(|n| elapsed.checked_div(n));
        (bits & 0xff).saturating_sub(periods.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_from_a_worker_with_a_later_clock_counts_as_recent() {
        let at = |now_s, lfu| AccessClock { now_s, lfu, ignores_lookups: false };
        assert_eq!(at(6000, None).idle_s(at(6001, None).initial()), 0);
        assert_eq!(at(6002, None).idle_s(at(6001, None).initial()), 1);
        let lfu = Some(LfuConfig { log_factor: 10, decay_minutes: 1 });
        assert_eq!(at(5999, lfu).frequency(at(6000, lfu).initial()), LFU_INIT_VAL);
        assert_eq!(at(6060, lfu).frequency(at(6000, lfu).initial()), LFU_INIT_VAL - 1);
    }
}
