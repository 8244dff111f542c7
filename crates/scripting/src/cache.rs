//! The script cache, which maps a SHA-1 digest to source code.
//!
//! The cache is shared, and each worker compiles the scripts that it runs (see
//! [`super::interpreter`]). Scripts added by EVAL are evicted in LRU order when there are too many.
//! Scripts added by SCRIPT LOAD stay until SCRIPT FLUSH. Clients that use EVALSHA after EVAL must
//! therefore handle NOSCRIPT.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use sha1::{Digest, Sha1};

use super::callee::KeyspaceUse;
use super::context::Environment;
use super::libraries::cjson::SharedSettings;
use super::shebang::{self, ScriptFlags, ShebangError};

/// Maximum number of cached EVAL scripts, as in Valkey.
const EVAL_SCRIPTS_MAX: usize = 500;

/// The LRU stamp of a script is updated only if it is more than this many ticks old, so that hot
/// scripts do not write to shared memory on every call.
const LRU_UPDATE_INTERVAL: u64 = 16;

/// The SHA-1 digest of a script's source, as 40 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScriptDigest([u8; 40]);

impl ScriptDigest {
    pub fn from_source(source: &[u8]) -> ScriptDigest {
        let mut digits = [0; 40];
        hex::encode_to_slice(Sha1::digest(source), &mut digits).expect("the digest has 20 bytes");
        ScriptDigest(digits)
    }

    /// Parses 40 hexadecimal digits, ignoring case.
    #[inline]
    pub fn parse(text: &[u8]) -> Option<ScriptDigest> {
        let digits: &[u8; 40] = text.try_into().ok()?;
        // Every EVALSHA calls this. Without an early exit, the compiler uses vector instructions.
        let is_valid = digits.iter().fold(true, |all, digit| all & digit.is_ascii_hexdigit());
        is_valid.then(|| ScriptDigest(digits.map(|digit| digit | 0x20)))
    }

    /// Returns the digest as 40 lowercase hexadecimal digits.
    pub fn to_hex(self) -> String {
        self.0.into_iter().map(char::from).collect()
    }
}

impl Hash for ScriptDigest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(u128::from_le_bytes(*self.0.first_chunk().expect("40 digits")));
    }
}

/// The command that added a script to the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptOrigin {
    Eval,
    Load,
}

/// The source and metadata of a script.
#[derive(Debug)]
pub struct Script {
    pub digest: ScriptDigest,
    pub source: Box<[u8]>,
    pub flags: ScriptFlags,
    pub(crate) keyspace_use: KeyspaceUse,
    body_offset: usize,
    evictable: AtomicBool,
    last_use: AtomicU64,
    removed: AtomicBool,
}

/// A script as one worker refers to it. Cloning the `Arc` itself for every call would bounce its
/// cache line between CPUs.
pub type LocalScript = Rc<Arc<Script>>;

impl Script {
    fn new(source: &[u8], origin: ScriptOrigin) -> Result<Script, ShebangError> {
        let (flags, body) = shebang::parse(source)?;
        Ok(Script {
            digest: ScriptDigest::from_source(source),
            source: source.into(),
            flags,
            keyspace_use: KeyspaceUse::default(),
            body_offset: source.len() - body.len(),
            evictable: AtomicBool::new(origin == ScriptOrigin::Eval),
            last_use: AtomicU64::new(0),
            removed: AtomicBool::new(false),
        })
    }

    /// Returns the source without the shebang line.
    pub(super) fn body(&self) -> &[u8] {
        &self.source[self.body_offset..]
    }

    /// Returns `true` if the script has been evicted or flushed.
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    fn bytes(&self) -> usize {
        size_of::<Script>() + self.source.len()
    }
}

/// The scripts that are available to EVALSHA, shared by all workers.
#[derive(Debug, Default)]
pub struct ScriptCache {
    scripts: Mutex<CacheEntries>,
    /// The LRU clock. Advances whenever the stamp of an evictable script is set.
    clock: AtomicU64,
    /// Incremented by every flush. An interpreter from an earlier epoch is discarded before its
    /// next use.
    epoch: AtomicU64,
    /// The environment of the interpreters of this epoch.
    environment: Mutex<Environment>,
    pub(super) cjson: SharedSettings,
    evicted_count: AtomicU64,
}

#[derive(Debug, Default)]
struct CacheEntries {
    by_digest: HashMap<ScriptDigest, Arc<Script>>,
    /// The evictable scripts, by their LRU stamps at the time of insertion here. Eviction corrects
    /// stale stamps, and drops scripts that have been pinned since.
    by_last_use: BinaryHeap<Reverse<(u64, ScriptDigest)>>,
    evictable_count: usize,
    bytes: usize,
}

impl CacheEntries {
    fn remove(&mut self, digest: ScriptDigest) {
        let Some(script) = self.by_digest.remove(&digest) else { return };
        script.removed.store(true, Ordering::Relaxed);
        self.bytes -= script.bytes();
        if script.evictable.load(Ordering::Relaxed) {
            self.evictable_count -= 1;
        }
    }
}

/// Cache statistics for INFO.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScriptCacheStats {
    pub script_count: usize,
    pub bytes: usize,
    pub evicted_count: u64,
}

impl ScriptCache {
    pub fn get(&self, digest: ScriptDigest) -> Option<Arc<Script>> {
        self.scripts.lock().by_digest.get(&digest).cloned()
    }

    /// Creates a script and parses its shebang line. Pass it to [`ScriptCache::insert`] once it has
    /// compiled.
    pub fn prepare(
        &self,
        source: &[u8],
        origin: ScriptOrigin,
    ) -> Result<Arc<Script>, ShebangError> {
        Script::new(source, origin).map(Arc::new)
    }

    /// Adds a script to the cache. If it is already cached, returns the existing entry.
    pub fn insert(&self, script: Arc<Script>) -> Arc<Script> {
        let mut scripts = self.scripts.lock();
        if let Some(cached) = scripts.by_digest.get(&script.digest).cloned() {
            if !script.evictable.load(Ordering::Relaxed) {
                self.pin_locked(&mut scripts, &cached);
            }
            return cached;
        }
        if script.evictable.load(Ordering::Relaxed) {
            if scripts.evictable_count >= EVAL_SCRIPTS_MAX {
                self.evict_one(&mut scripts);
            }
            scripts.evictable_count += 1;
            let now = self.clock.fetch_add(1, Ordering::Relaxed);
            script.last_use.store(now, Ordering::Relaxed);
            scripts.by_last_use.push(Reverse((now, script.digest)));
        }
        scripts.bytes += script.bytes();
        scripts.by_digest.insert(script.digest, Arc::clone(&script));
        script
    }

    /// Exempts a cached script from eviction, for SCRIPT LOAD.
    pub fn pin(&self, script: &Script) {
        self.pin_locked(&mut self.scripts.lock(), script);
    }

    fn pin_locked(&self, scripts: &mut CacheEntries, script: &Script) {
        if script.evictable.swap(false, Ordering::Relaxed) && !script.is_removed() {
            scripts.evictable_count -= 1;
        }
    }

    /// Evicts the least recently used script. The cost does not depend on the loaded scripts.
    fn evict_one(&self, scripts: &mut CacheEntries) {
        while let Some(Reverse((stamp, digest))) = scripts.by_last_use.pop() {
            let script = &scripts.by_digest[&digest];
            match script.last_use.load(Ordering::Relaxed) {
                _ if !script.evictable.load(Ordering::Relaxed) => {}
                last_use if last_use > stamp => {
                    scripts.by_last_use.push(Reverse((last_use, digest)))
                }
                _ => {
                    scripts.remove(digest);
                    self.evicted_count.fetch_add(1, Ordering::Relaxed);
                    return;
                }
            }
        }
    }

    /// Marks a script as recently used.
    pub fn touch(&self, script: &Script) {
        if !script.evictable.load(Ordering::Relaxed) {
            return;
        }
        let now = self.clock.load(Ordering::Relaxed);
        if now.saturating_sub(script.last_use.load(Ordering::Relaxed)) > LRU_UPDATE_INTERVAL {
            let now = self.clock.fetch_add(1, Ordering::Relaxed);
            script.last_use.store(now, Ordering::Relaxed);
        }
    }

    /// SCRIPT FLUSH. Returns the removed scripts, so that the caller can choose where to free them.
    pub fn flush(&self) -> Vec<Arc<Script>> {
        self.cjson.store(Arc::default());
        let mut scripts = self.scripts.lock();
        self.epoch.fetch_add(1, Ordering::Release);
        let flushed = std::mem::take(&mut *scripts);
        let flushed: Vec<_> = flushed.by_digest.into_values().collect();
        for script in &flushed {
            script.removed.store(true, Ordering::Relaxed);
        }
        flushed
    }

    pub(super) fn set_environment(&self, environment: Environment) -> Vec<Arc<Script>> {
        let has_insecure_api = environment.has_insecure_api;
        let previous = std::mem::replace(&mut *self.environment.lock(), environment);
        if previous.has_insecure_api != has_insecure_api {
            return self.flush();
        }
        self.epoch.fetch_add(1, Ordering::Release);
        Vec::new()
    }

    pub(super) fn environment(&self) -> Environment {
        self.environment.lock().clone()
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub fn stats(&self) -> ScriptCacheStats {
        let scripts = self.scripts.lock();
        ScriptCacheStats {
            script_count: scripts.by_digest.len(),
            bytes: scripts.bytes,
            evicted_count: self.evicted_count.load(Ordering::Relaxed),
        }
    }

    /// CONFIG RESETSTAT.
    pub fn reset_stats(&self) {
        self.evicted_count.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(cache: &ScriptCache, source: &str, origin: ScriptOrigin) -> Arc<Script> {
        cache.insert(cache.prepare(source.as_bytes(), origin).unwrap())
    }

    #[test]
    fn digest_parsing_ignores_case() {
        let digest = ScriptDigest::from_source(b"return 1");
        let text = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
        assert_eq!(digest.to_hex(), text);
        assert_eq!(ScriptDigest::parse(text.to_uppercase().as_bytes()), Some(digest));
        assert_eq!(ScriptDigest::parse(&text.as_bytes()[1..]), None);
        assert_eq!(ScriptDigest::parse("z".repeat(40).as_bytes()), None);
    }

    #[test]
    fn eval_scripts_beyond_the_limit_evict_the_least_recently_used() {
        let cache = ScriptCache::default();
        let loaded = add(&cache, "return 'loaded'", ScriptOrigin::Load);
        let scripts: Vec<_> = (0..EVAL_SCRIPTS_MAX)
            .map(|n| add(&cache, &format!("return {n}"), ScriptOrigin::Eval))
            .collect();
        cache.touch(&scripts[0]);
        assert_eq!(cache.stats().script_count, EVAL_SCRIPTS_MAX + 1);
        add(&cache, "return 'one more'", ScriptOrigin::Eval);
        assert_eq!(cache.stats().evicted_count, 1);
        assert!(scripts[1].is_removed() && cache.get(scripts[1].digest).is_none());
        assert!(!scripts[0].is_removed() && !loaded.is_removed());
    }

    #[test]
    fn script_load_pins_an_eval_script() {
        let cache = ScriptCache::default();
        let script = add(&cache, "return 1", ScriptOrigin::Eval);
        add(&cache, "return 1", ScriptOrigin::Load);
        for n in 0..=EVAL_SCRIPTS_MAX {
            add(&cache, &format!("return -{n}"), ScriptOrigin::Eval);
        }
        assert!(!script.is_removed());
        assert_eq!(cache.stats().evicted_count, 1);
    }

    #[test]
    fn flush_removes_all_scripts_and_bumps_the_epoch() {
        let cache = ScriptCache::default();
        let script = add(&cache, "return 1", ScriptOrigin::Load);
        let epoch = cache.epoch();
        assert_eq!(cache.flush().len(), 1);
        assert!(script.is_removed() && cache.get(script.digest).is_none());
        assert!(cache.epoch() > epoch);
        assert_eq!(cache.stats(), ScriptCacheStats { script_count: 0, bytes: 0, evicted_count: 0 });
    }
}
