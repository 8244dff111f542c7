//! A sample of what commands cost their keys, for HOTKEYS. Each core takes its own; who asks adds them up.
//!
//! The more commands there are, the fewer of them are looked at, so that it costs next to nothing; each of these stands
//! for all since the one before. On a quiet server every command is looked at.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ahash::AHasher;
use parking_lot::Mutex;

use crate::keyspace::Key;

/// Commands that a core looks at in a millisecond. One takes about as long as a GET.
const SAMPLES_MAX: u32 = 32;
/// With fewer than these, it looks closer in the next.
const SAMPLES_MIN: u32 = 16;

/// Keys that a core remembers. When there are as many, half of them go, which have cost the least.
const KEYS_MAX: usize = 8192;
/// With as many, only one in four that are met for the first time is remembered, unless most commands are looked at:
/// most of them are cold, and a hot one is soon met again.
const KEYS_CROWD: usize = 2048;

/// What HOTKEYS START asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HotKeyOptions {
    pub by_time: bool,
    pub by_bytes: bool,
    /// How many keys to name.
    pub count: usize,
    /// Only one in so many commands is looked at, even if there was time for more.
    pub ratio: u32,
    /// For how long; `None`: until somebody ends it.
    pub millis: Option<u64>,
    /// Only commands on these, in their order; `None`: on any.
    pub slots: Option<Vec<u16>>,
}

/// Ticks of a core's clock, and bytes received and sent.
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

    fn times(self, weight: u64) -> KeyCost {
        KeyCost { ticks: self.ticks * weight, bytes: self.bytes * weight }
    }
}

/// What was found.
#[derive(Debug, Clone, Default)]
pub struct HotKeySample {
    /// By the hashes of their names, which are keyed and tell keys apart.
    keys: HashMap<u64, (Box<[u8]>, KeyCost), BuildHasherDefault<AHasher>>,
    /// Of the commands that were looked at.
    pub seen: KeyCost,
    /// Of all commands that these stand for.
    pub all: KeyCost,
}

impl HotKeySample {
    fn add(&mut self, other: &HotKeySample) {
        for (hash, (name, cost)) in &other.keys {
            let known = self.keys.entry(*hash);
            known.or_insert_with(|| (name.clone(), KeyCost::default())).1.add(*cost);
        }
        self.seen.add(other.seen);
        self.all.add(other.all);
    }

    /// The keys that cost the most by some measure, and how much.
    pub fn top(&self, count: usize, by: impl Fn(&KeyCost) -> u64) -> Vec<(&[u8], u64)> {
        let mut keys: Vec<(&[u8], u64)> = self
            .keys
            .values()
            .map(|(name, cost)| (&**name, by(cost)))
            .filter(|(_, n)| *n > 0)
            .collect();
        keys.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        keys.truncate(count);
        keys
    }

    /// Keeps the keys that are among the upper quarter in time or in bytes.
    fn forget_cold(&mut self) {
        let quarter = self.keys.len() / 4;
        let limit = |of: fn(&KeyCost) -> u64| {
            let mut costs: Vec<u64> = self.keys.values().map(|(_, cost)| of(cost)).collect();
            *costs.select_nth_unstable_by(quarter, |a, b| b.cmp(a)).1
        };
        let (ticks, bytes) = (limit(|cost| cost.ticks), limit(|cost| cost.bytes));
        self.keys.retain(|_, (_, cost)| cost.ticks > ticks || cost.bytes > bytes);
    }
}

/// The one session that there may be, and what the cores have found in it.
#[derive(Debug)]
pub struct HotKeys {
    /// The number of the session that is on; 0: none.
    running: AtomicU64,
    options: Mutex<Arc<HotKeyOptions>>,
    samples: Box<[Mutex<HotKeySample>]>,
}

impl HotKeys {
    pub fn new(cores: usize) -> Self {
        let options = HotKeyOptions {
            by_time: false,
            by_bytes: false,
            count: 0,
            ratio: 1,
            millis: None,
            slots: None,
        };
        Self {
            running: AtomicU64::new(0),
            options: Mutex::new(Arc::new(options)),
            samples: (0..cores).map(|_| Mutex::default()).collect(),
        }
    }

    /// Begins the session of a number, which is like no other's.
    pub fn begin(&self, number: u64, options: HotKeyOptions) {
        self.clear();
        *self.options.lock() = Arc::new(options);
        self.running.store(number, Ordering::Release);
    }

    pub fn end(&self) {
        self.running.store(0, Ordering::Release);
    }

    pub fn clear(&self) {
        self.samples.iter().for_each(|sample| *sample.lock() = HotKeySample::default());
    }

    pub fn found(&self) -> HotKeySample {
        let mut all = HotKeySample::default();
        self.samples.iter().for_each(|sample| all.add(&sample.lock()));
        all
    }
}

/// How a core chooses the commands that it looks at.
#[derive(Debug, Default)]
pub struct HotKeySampler {
    session: u64,
    options: Option<Arc<HotKeyOptions>>,
    /// Commands until the next that is looked at.
    left: u32,
    /// One in so many, on average.
    stride: u32,
    /// Looked at since the stride or the millisecond changed.
    taken: u32,
    millisecond: u64,
}

impl HotKeySampler {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.session != 0
    }

    /// Takes note of a session that has begun or ended.
    #[inline]
    pub fn follow(&mut self, keys: &HotKeys) {
        let running = keys.running.load(Ordering::Relaxed);
        if running != self.session {
            self.change(keys, running);
        }
    }

    #[cold]
    fn change(&mut self, keys: &HotKeys, running: u64) {
        let options = (running != 0).then(|| keys.options.lock().clone());
        let stride = options.as_ref().map_or(1, |options| options.ratio);
        *self = Self { session: running, options, left: gap(stride), stride, ..Self::default() };
    }

    /// Whether the next command is one to look at.
    #[inline]
    pub fn is_due(&mut self) -> bool {
        self.left -= 1;
        self.left == 0
    }

    /// Counts a command that took so much on its keys, if it has any. To be called whenever one was due.
    #[cold]
    pub fn note(
        &mut self,
        found: &HotKeys,
        core: usize,
        now_ms: u64,
        cost: KeyCost,
        keys: &[Key<'_>],
    ) {
        let weight = self.choose_next(now_ms);
        let slots = self.options.as_ref().and_then(|options| options.slots.as_ref());
        let is_in = |slot| slots.is_none_or(|slots| slots.binary_search(&slot).is_ok());
        let is_wanted = keys.first().is_some_and(|key| is_in(key.slot));
        let mut sample = found.samples[core].lock();
        if !is_wanted || found.running.load(Ordering::Relaxed) != self.session {
            return;
        }
        let whole = cost.times(weight);
        sample.seen.add(cost);
        sample.all.add(whole);
        let count = keys.len() as u64;
        let share = KeyCost { ticks: whole.ticks / count, bytes: whole.bytes / count };
        let is_crowded = sample.keys.len() >= KEYS_CROWD;
        let is_choosy = is_crowded && self.stride >= 4 && !self.left.is_multiple_of(4);
        for key in keys {
            match sample.keys.get_mut(&key.hash) {
                Some((_, known)) => known.add(share),
                None if is_choosy => {}
                None => {
                    if sample.keys.len() >= KEYS_MAX {
                        sample.forget_cold();
                    }
                    sample.keys.insert(key.hash, (key.bytes.into(), share));
                }
            }
        }
    }

    /// Sets which command is the next; answers for how many the present one stands.
    fn choose_next(&mut self, now_ms: u64) -> u64 {
        let weight = u64::from(self.stride);
        let ratio = self.options.as_ref().map_or(1, |options| options.ratio);
        if now_ms != self.millisecond {
            if self.taken < SAMPLES_MIN {
                let passed = now_ms.saturating_sub(self.millisecond).min(16) as u32;
                self.stride = (self.stride >> passed).max(ratio);
            }
            (self.millisecond, self.taken) = (now_ms, 0);
        }
        self.taken += 1;
        if self.taken >= SAMPLES_MAX {
            self.stride = self.stride.saturating_mul(2).min(1 << 20).max(ratio);
            self.taken = SAMPLES_MIN;
        }
        self.left = gap(self.stride);
        weight
    }
}

/// How far to go for one command in `stride`: by chance, as clients may send the same row of commands again and again.
fn gap(stride: u32) -> u32 {
    if stride == 1 { 1 } else { rand::random_range(1..stride.saturating_mul(2)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(ratio: u32, slots: Option<Vec<u16>>) -> HotKeyOptions {
        HotKeyOptions { by_time: true, by_bytes: true, count: 10, ratio, millis: None, slots }
    }

    /// Runs commands of one tick and ten bytes, `per_ms` in a millisecond; answers how many were looked at.
    fn run(keys: &HotKeys, sampler: &mut HotKeySampler, commands: u64, per_ms: u64) -> u64 {
        let mut looked_at = 0;
        for n in 0..commands {
            if sampler.is_due() {
                looked_at += 1;
                // Every other command is on the same key.
                let name = if n % 2 == 0 { b"hot".to_vec() } else { n.to_string().into_bytes() };
                let cost = KeyCost { ticks: 1, bytes: 10 };
                let key = Key { slot: (n % 2) as u16, ..Key::new(&name) };
                sampler.note(keys, 0, 1 + n / per_ms, cost, &[key]);
            }
        }
        looked_at
    }

    #[test]
    fn on_a_quiet_server_all_is_counted() {
        let (keys, mut sampler) = (HotKeys::new(1), HotKeySampler::default());
        sampler.follow(&keys);
        assert!(!sampler.is_on());
        keys.begin(1, options(1, Some(vec![0])));
        sampler.follow(&keys);
        assert!(sampler.is_on());
        assert_eq!(run(&keys, &mut sampler, 1000, 10), 1000);
        let found = keys.found();
        assert_eq!(found.top(10, |cost| cost.bytes), [(&b"hot"[..], 5000)]);
        assert_eq!((found.seen, found.all), (found.all, KeyCost { ticks: 500, bytes: 5000 }));
        keys.end();
        sampler.follow(&keys);
        assert!(!sampler.is_on());
        keys.clear();
        assert!(keys.found().top(10, |cost| cost.bytes).is_empty());
    }

    #[test]
    fn on_a_busy_one_few_commands_stand_for_all() {
        let (keys, mut sampler) = (HotKeys::new(1), HotKeySampler::default());
        keys.begin(1, options(1, None));
        sampler.follow(&keys);
        let looked_at = run(&keys, &mut sampler, 4_000_000, 2000);
        assert!((20_000..100_000).contains(&looked_at), "{looked_at}");
        let found = keys.found();
        assert!(found.keys.len() <= KEYS_MAX);
        let (name, bytes) = found.top(1, |cost| cost.bytes)[0];
        assert_eq!(name, b"hot");
        assert!((18_000_000..22_000_000).contains(&bytes), "{bytes}");
        assert!((38_000_000..42_000_000).contains(&found.all.bytes), "{:?}", found.all);
    }
}
