//! The 24 access bits of an entry: an LRU clock in seconds, or an LFU counter.
//!
//! LFU: 16 bits of minutes at which the counter was last lowered, 8 bits of counter. The counter
//! grows by chance, the less likely the larger it is, and is lowered by one for every
//! `lfu-decay-time` minutes without use.
//!
//! The LRM policies use the clock too, but only a modification sets it.

use rand::Rng;

use super::usage::Usage;
use crate::config::Config;

const CLOCK_MASK: u32 = 0x00ff_ffff;
/// New keys start here, so that they are not evicted before they had a chance.
const LFU_START: u32 = 5;

/// How far another worker's clock may be ahead. A worker's clock stands still during a script, so
/// an access can lie in its future. Without this allowance such a key would seem the oldest.
const SKEW_S: u32 = 3600;

impl Usage {
    /// What is to be saved of an entry with these access bits: what `maxmemory-policy` evicts by, if anything.
    pub fn to_save(bits: u32, now_ms: u64, config: &Config) -> Option<Self> {
        let (access, policy) = (Access::at(now_ms, config), config.maxmemory_policy.get());
        if policy.is_lfu() {
            Some(Self::Frequency(access.frequency(bits) as u8))
        } else {
            (policy.is_lru() || policy.is_lrm()).then(|| Self::Idle(access.idle_s(bits).into()))
        }
    }

    /// The access bits of an entry that was used so; `None` if `maxmemory-policy` wants to know the other thing.
    pub fn access(self, now_ms: u64, config: &Config) -> Option<u32> {
        let access = Access::at(now_ms, config);
        match (self, access.lfu) {
            (Self::Idle(seconds), None) => {
                let idle = seconds.min((CLOCK_MASK - SKEW_S).into());
                Some(access.now_s.wrapping_sub(idle) as u32 & CLOCK_MASK)
            }
            (Self::Frequency(counter), Some(_)) => Some(access.minutes() << 8 | u32::from(counter)),
            _ => None,
        }
    }
}

/// How accesses are marked at a given time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Access {
    now_s: u64,
    lfu: Option<Lfu>,
    /// A lookup leaves the bits as they are.
    ignores_lookups: bool,
}

#[derive(Debug, Clone, Copy)]
struct Lfu {
    log_factor: i64,
    decay_minutes: i64,
}

impl Access {
    #[inline]
    pub(super) fn at(now_ms: u64, config: &Config) -> Self {
        let policy = config.maxmemory_policy.get();
        let lfu = policy.is_lfu().then(|| Lfu {
            log_factor: config.lfu_log_factor.get(),
            decay_minutes: config.lfu_decay_time.get(),
        });
        Self { now_s: now_ms / 1000, lfu, ignores_lookups: policy.is_lrm() }
    }

    /// The same for a client that may have sent CLIENT NO-TOUCH.
    #[inline]
    pub(super) fn with_no_touch(self, no_touch: bool) -> Self {
        Self { ignores_lookups: self.ignores_lookups || no_touch, ..self }
    }

    /// The time of the last use in Unix seconds. Unlike the idle time, it is constant.
    pub(super) fn last_used_s(self, bits: u32) -> u64 {
        self.now_s.saturating_sub(self.idle_s(bits).into())
    }

    /// The bits of a new entry.
    pub(super) fn initial(self) -> u32 {
        match self.lfu {
            None => self.now_s as u32 & CLOCK_MASK,
            Some(_) => self.minutes() << 8 | LFU_START,
        }
    }

    /// The bits after one more use.
    #[inline]
    pub(super) fn used(self, old: u32) -> u32 {
        if self.ignores_lookups {
            return old;
        }
        let Some(lfu) = self.lfu else { return self.now_s as u32 & CLOCK_MASK };
        let mut counter = self.decayed(old, lfu);
        let base = counter.saturating_sub(LFU_START) as f64;
        let chance = 1.0 / (base * lfu.log_factor as f64 + 1.0);
        if counter < 255 && rand::rng().random::<f64>() < chance {
            counter += 1;
        }
        self.minutes() << 8 | counter
    }

    /// Seconds since the last use; 0 where uses are counted instead.
    pub(super) fn idle_s(self, bits: u32) -> u32 {
        let idle = (self.now_s as u32).wrapping_sub(bits) & CLOCK_MASK;
        if self.lfu.is_some() || idle > CLOCK_MASK - SKEW_S { 0 } else { idle }
    }

    /// The counter as it is now.
    pub(super) fn frequency(self, bits: u32) -> u32 {
        self.lfu.map_or(0, |lfu| self.decayed(bits, lfu))
    }

    fn minutes(self) -> u32 {
        (self.now_s / 60) as u32 & 0xffff
    }

    fn decayed(self, bits: u32, lfu: Lfu) -> u32 {
        let elapsed = self.minutes().wrapping_sub(bits >> 8) & 0xffff;
        let elapsed = if elapsed > 0xffff - SKEW_S / 60 { 0 } else { elapsed };
        let periods = u32::try_from(lfu.decay_minutes).ok().and_then(|n| elapsed.checked_div(n));
        (bits & 0xff).saturating_sub(periods.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_access_by_a_worker_whose_clock_is_ahead_is_recent() {
        let at = |now_s, lfu| Access { now_s, lfu, ignores_lookups: false };
        assert_eq!(at(6000, None).idle_s(at(6001, None).initial()), 0);
        assert_eq!(at(6002, None).idle_s(at(6001, None).initial()), 1);
        let lfu = Some(Lfu { log_factor: 10, decay_minutes: 1 });
        assert_eq!(at(5999, lfu).frequency(at(6000, lfu).initial()), LFU_START);
        assert_eq!(at(6060, lfu).frequency(at(6000, lfu).initial()), LFU_START - 1);
    }
}
