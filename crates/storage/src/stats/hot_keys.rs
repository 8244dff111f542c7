//! Samples the cost of commands per key, for `HOTKEYS`. Each worker keeps its own sample, and
//! readers merge them.
//!
//! The sampling rate falls as the load rises, which keeps the overhead negligible. Each sample is
//! weighted by the number of commands that it represents. At low load, every command is sampled.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ahash::AHasher;
use parking_lot::Mutex;

use crate::key::Key;

/// A worker halves its sampling rate after this many samples in one millisecond. A sample costs
/// about as much as a `GET`.
const SAMPLES_MAX: u32 = 32;
/// With fewer samples than this in one millisecond, the sampling rate is raised.
const SAMPLES_MIN: u32 = 16;

/// Maximum number of keys that a worker tracks. At this limit, at least half of the keys are
/// dropped, cheapest first.
const KEYS_MAX: usize = 8192;
/// Above this many keys, only one new key in four is tracked, unless the sampling rate is high.
/// Most new keys are cold, and a hot key is soon sampled again.
const KEYS_SOFT_MAX: usize = 2048;

/// The options of `HOTKEYS START`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HotKeyOptions {
    pub by_time: bool,
    pub by_bytes: bool,
    /// Number of keys to report.
    pub count: usize,
    /// At most one in this many commands is sampled.
    pub ratio: u32,
    /// Length of the session, or `None` to run until it is stopped.
    pub duration_ms: Option<u64>,
    /// Sorted slots to which sampling is restricted, or `None` for all slots.
    pub slots: Option<Vec<u16>>,
}

/// CPU time in ticks of the worker's clock, and network bytes received and sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyCost {
    pub ticks: u64,
    pub bytes: u64,
}

impl KeyCost {
    fn add(&mut self, other: KeyCost) {
        self.ticks += other.ticks;
        self.bytes += other.bytes;
    }

    fn scaled(self, weight: u64) -> KeyCost {
        KeyCost { ticks: self.ticks * weight, bytes: self.bytes * weight }
    }
}

/// The sampled costs of keys.
#[derive(Debug, Clone, Default)]
pub struct HotKeySample {
    /// Indexed by the keyed hash of the name, whose collisions are negligible.
    keys: HashMap<u64, (Box<[u8]>, KeyCost), BuildHasherDefault<AHasher>>,
    /// Total cost of the sampled commands.
    pub sampled: KeyCost,
    /// Estimated total cost of all commands that the samples represent.
    pub estimated: KeyCost,
}

impl HotKeySample {
    fn add(&mut self, other: &HotKeySample) {
        for (hash, (name, cost)) in &other.keys {
            let entry = self.keys.entry(*hash);
            entry.or_insert_with(|| (name.clone(), KeyCost::default())).1.add(*cost);
        }
        self.sampled.add(other.sampled);
        self.estimated.add(other.estimated);
    }

    /// Returns the `count` most expensive keys by `metric`, with their costs.
    pub fn top(&self, count: usize, metric: impl Fn(&KeyCost) -> u64) -> Vec<(&[u8], u64)> {
        let mut keys: Vec<(&[u8], u64)> = self
            .keys
            .values()
            .map(|(name, cost)| (&**name, metric(cost)))
            .filter(|(_, n)| *n > 0)
            .collect();
        keys.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        keys.truncate(count);
        keys
    }

    /// Keeps only the keys in the top quarter by time or by bytes.
    fn evict_cold(&mut self) {
        let quarter = self.keys.len() / 4;
        let limit = |metric: fn(&KeyCost) -> u64| {
            let mut costs: Vec<u64> = self.keys.values().map(|(_, cost)| metric(cost)).collect();
            *costs.select_nth_unstable_by(quarter, |a, b| b.cmp(a)).1
        };
        let (ticks, bytes) = (limit(|cost| cost.ticks), limit(|cost| cost.bytes));
        self.keys.retain(|_, (_, cost)| cost.ticks > ticks || cost.bytes > bytes);
    }
}

/// The current `HOTKEYS` session and the samples of all workers.
#[derive(Debug)]
pub struct HotKeys {
    /// ID of the active session, or 0 if there is none.
    active_session: AtomicU64,
    options: Mutex<Arc<HotKeyOptions>>,
    samples: Box<[Mutex<HotKeySample>]>,
}

impl HotKeys {
    pub fn new(workers: usize) -> Self {
        let options = HotKeyOptions {
            by_time: false,
            by_bytes: false,
            count: 0,
            ratio: 1,
            duration_ms: None,
            slots: None,
        };
        Self {
            active_session: AtomicU64::new(0),
            options: Mutex::new(Arc::new(options)),
            samples: (0..workers).map(|_| Mutex::default()).collect(),
        }
    }

    /// Starts a session. `session` must be unique and not zero.
    pub fn start(&self, session: u64, options: HotKeyOptions) {
        self.clear();
        *self.options.lock() = Arc::new(options);
        self.active_session.store(session, Ordering::Release);
    }

    pub fn stop(&self) {
        self.active_session.store(0, Ordering::Release);
    }

    pub fn clear(&self) {
        self.samples.iter().for_each(|sample| *sample.lock() = HotKeySample::default());
    }

    pub fn merged(&self) -> HotKeySample {
        let mut all = HotKeySample::default();
        self.samples.iter().for_each(|sample| all.add(&sample.lock()));
        all
    }
}

/// Chooses which commands a worker samples.
#[derive(Debug, Default)]
pub struct HotKeySampler {
    session: u64,
    options: Option<Arc<HotKeyOptions>>,
    /// Commands until the next sample.
    countdown: u32,
    /// Average number of commands per sample.
    stride: u32,
    /// Samples taken since the stride or the millisecond last changed.
    taken: u32,
    millisecond: u64,
}

impl HotKeySampler {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.session != 0
    }

    /// Picks up the start or end of a session.
    #[inline]
    pub fn refresh(&mut self, keys: &HotKeys) {
        let session = keys.active_session.load(Ordering::Relaxed);
        if session != self.session {
            self.switch_session(keys, session);
        }
    }

    #[cold]
    fn switch_session(&mut self, keys: &HotKeys, session: u64) {
        let options = (session != 0).then(|| keys.options.lock().clone());
        let stride = options.as_ref().map_or(1, |options| options.ratio);
        *self = Self { session, options, countdown: random_gap(stride), stride, ..Self::default() };
    }

    /// Counts a command and returns `true` if it should be sampled.
    #[inline]
    pub fn should_sample(&mut self) -> bool {
        self.countdown -= 1;
        self.countdown == 0
    }

    /// Records a sampled command and divides its cost among its keys, if any. Must be called
    /// whenever `should_sample` returned `true`.
    #[cold]
    pub fn record(
        &mut self,
        hot_keys: &HotKeys,
        worker: usize,
        now_ms: u64,
        cost: KeyCost,
        keys: &[Key<'_>],
    ) {
        let weight = self.schedule_next(now_ms);
        let slots = self.options.as_ref().and_then(|options| options.slots.as_ref());
        let is_in = |slot| slots.is_none_or(|slots| slots.binary_search(&slot).is_ok());
        let is_wanted = keys.first().is_some_and(|key| is_in(key.slot));
        let mut sample = hot_keys.samples[worker].lock();
        if !is_wanted || hot_keys.active_session.load(Ordering::Relaxed) != self.session {
            return;
        }
        let estimated = cost.scaled(weight);
        sample.sampled.add(cost);
        sample.estimated.add(estimated);
        let count = keys.len() as u64;
        let share = KeyCost { ticks: estimated.ticks / count, bytes: estimated.bytes / count };
        let is_over_soft_max = sample.keys.len() >= KEYS_SOFT_MAX;
        let skips_new_keys =
            is_over_soft_max && self.stride >= 4 && !self.countdown.is_multiple_of(4);
        for key in keys {
            match sample.keys.get_mut(&key.hash) {
                Some((_, entry)) => entry.add(share),
                None if skips_new_keys => {}
                None => {
                    if sample.keys.len() >= KEYS_MAX {
                        sample.evict_cold();
                    }
                    sample.keys.insert(key.hash, (key.bytes.into(), share));
                }
            }
        }
    }

    /// Adapts the stride and schedules the next sample. Returns the weight of the current sample.
    fn schedule_next(&mut self, now_ms: u64) -> u64 {
        let weight = u64::from(self.stride);
        let ratio = self.options.as_ref().map_or(1, |options| options.ratio);
        if now_ms != self.millisecond {
            if self.taken < SAMPLES_MIN {
                let elapsed_ms = now_ms.saturating_sub(self.millisecond).min(16) as u32;
                self.stride = (self.stride >> elapsed_ms).max(ratio);
            }
            (self.millisecond, self.taken) = (now_ms, 0);
        }
        self.taken += 1;
        if self.taken >= SAMPLES_MAX {
            self.stride = self.stride.saturating_mul(2).min(1 << 20).max(ratio);
            self.taken = SAMPLES_MIN;
        }
        self.countdown = random_gap(self.stride);
        weight
    }
}

/// Returns a random gap that averages `stride`. A fixed gap could alias with a repeating command
/// sequence.
fn random_gap(stride: u32) -> u32 {
    if stride == 1 { 1 } else { rand::random_range(1..stride.saturating_mul(2)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(ratio: u32, slots: Option<Vec<u16>>) -> HotKeyOptions {
        HotKeyOptions { by_time: true, by_bytes: true, count: 10, ratio, duration_ms: None, slots }
    }

    /// Simulates commands of one tick and ten bytes at `per_ms` per millisecond. Returns the number
    /// of samples.
    fn run(keys: &HotKeys, sampler: &mut HotKeySampler, commands: u64, per_ms: u64) -> u64 {
        let mut sampled = 0;
        for n in 0..commands {
            if sampler.should_sample() {
                sampled += 1;
                // Every other command is on the same key.
                let name = if n % 2 == 0 { b"hot".to_vec() } else { n.to_string().into_bytes() };
                let cost = KeyCost { ticks: 1, bytes: 10 };
                let key = Key { slot: (n % 2) as u16, ..Key::new(&name) };
                sampler.record(keys, 0, 1 + n / per_ms, cost, &[key]);
            }
        }
        sampled
    }

    #[test]
    fn every_command_is_sampled_at_low_load() {
        let (keys, mut sampler) = (HotKeys::new(1), HotKeySampler::default());
        sampler.refresh(&keys);
        assert!(!sampler.is_active());
        keys.start(1, options(1, Some(vec![0])));
        sampler.refresh(&keys);
        assert!(sampler.is_active());
        assert_eq!(run(&keys, &mut sampler, 1000, 10), 1000);
        let found = keys.merged();
        assert_eq!(found.top(10, |cost| cost.bytes), [(&b"hot"[..], 5000)]);
        assert_eq!(
            (found.sampled, found.estimated),
            (found.estimated, KeyCost { ticks: 500, bytes: 5000 })
        );
        keys.stop();
        sampler.refresh(&keys);
        assert!(!sampler.is_active());
        keys.clear();
        assert!(keys.merged().top(10, |cost| cost.bytes).is_empty());
    }

    #[test]
    fn weighted_samples_estimate_totals_at_high_load() {
        let (keys, mut sampler) = (HotKeys::new(1), HotKeySampler::default());
        keys.start(1, options(1, None));
        sampler.refresh(&keys);
        let sampled = run(&keys, &mut sampler, 4_000_000, 2000);
        assert!((20_000..100_000).contains(&sampled), "{sampled}");
        let found = keys.merged();
        assert!(found.keys.len() <= KEYS_MAX);
        let (name, bytes) = found.top(1, |cost| cost.bytes)[0];
        assert_eq!(name, b"hot");
        assert!((18_000_000..22_000_000).contains(&bytes), "{bytes}");
        assert!((38_000_000..42_000_000).contains(&found.estimated.bytes), "{:?}", found.estimated);
    }
}
