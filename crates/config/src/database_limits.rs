//! `database-limits`: the eviction rule, memory quota and request rate of each database.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;

use super::directive::{Cell, Rewrite, Source};
use super::enums::{Choice, EvictionRule, MaxmemoryPolicy};
use super::manual::Syntax;
use super::memory::{format_memory, parse_memory};
use super::table::Config;

/// A lower quota is probably a number without its unit, and would evict the whole database.
const QUOTA_BYTES_MIN: u64 = 64 << 10;
const RATE_MAX: u32 = 10_000_000;

type LimitMap = BTreeMap<u16, DatabaseLimit>;

/// The limits of one database. The default has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DatabaseLimit {
    /// `None` follows `maxmemory-policy`.
    pub evict: Option<EvictionRule>,
    /// The memory for keys and values in bytes, or 0 for no limit.
    pub quota: u64,
    /// Commands per second, or 0 for no limit.
    pub rate: u32,
}

/// The limits of the databases that the configuration names.
#[derive(Debug, Default)]
pub struct DatabaseLimits {
    limits: ArcSwap<LimitMap>,
    is_set: AtomicBool,
    has_quotas: AtomicBool,
}

impl DatabaseLimits {
    /// Returns `true` if any database is named.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    /// Returns `true` if any database has a quota.
    #[inline]
    pub fn has_quotas(&self) -> bool {
        self.has_quotas.load(Relaxed)
    }

    /// Returns the limits of a database.
    pub fn get(&self, db: u16) -> DatabaseLimit {
        self.limits.load().get(&db).copied().unwrap_or_default()
    }

    /// Returns `true` if a database has `evict all`. Its evictions do not count as a loss of data.
    pub fn is_cache(&self, db: u16) -> bool {
        self.get(db).evict == Some(EvictionRule::All)
    }

    /// Returns the limits by database number.
    pub fn all(&self) -> Arc<LimitMap> {
        self.limits.load_full()
    }

    /// Returns why a server with the configuration `server` cannot enforce these limits.
    pub fn problem_for(&self, server: &Config) -> Option<String> {
        let limits = self.all();
        if let Some(problem) = limits.keys().find_map(|db| server.missing_database(*db)) {
            return Some(problem);
        }
        let (db, _) = limits.iter().find(|(_, limit)| limit.quota > 0)?;
        (!server.tiered_storage_path.is_empty()).then(|| {
            format!("database {db} has a 'maxmemory', which tiered storage does not support")
        })
    }

    fn lines(&self) -> Vec<String> {
        let line = |(db, limit): (&u16, &DatabaseLimit)| {
            let has_quota = limit.quota > 0 || *limit == DatabaseLimit::default();
            let options = [
                limit.evict.map(|rule| format!(" evict {}", rule.word())),
                has_quota.then(|| format!(" maxmemory {}", format_memory(limit.quota))),
                (limit.rate > 0).then(|| format!(" rate {}", limit.rate)),
            ];
            format!("{db}{}", String::from_iter(options.into_iter().flatten()))
        };
        self.all().iter().map(line).collect()
    }
}

impl Config {
    /// Returns the number of databases.
    pub fn database_count(&self) -> u16 {
        let count =
            if self.cluster_enabled.get() { &self.cluster_databases } else { &self.databases };
        u16::try_from(count.get()).unwrap_or(u16::MAX)
    }

    /// Returns an error text if a database does not exist.
    pub(super) fn missing_database(&self, db: u16) -> Option<String> {
        let name = if self.cluster_enabled.get() { "cluster-databases" } else { "databases" };
        let count = self.database_count();
        (db >= count).then(|| format!("database {db} does not exist, because '{name}' is {count}"))
    }

    /// Checks a client's new value for `database-limits`. The value replaces all limits, so it must
    /// not expose the keys of a database to eviction merely by leaving out its rule.
    ///
    /// # Errors
    /// Returns the reason, also if the value is invalid or this server cannot enforce it.
    pub fn check_database_limits(&self, value: &[u8]) -> Result<(), String> {
        let new = DatabaseLimits::default();
        new.set(&(), &[value], Source::ConfigSet)?;
        new.problem_for(self).map_or(Ok(()), Err)?;
        for (db, old) in &*self.database_limits.all() {
            if let Some(rule) = old.evict.filter(|rule| *rule < self.maxmemory_policy.get().rule())
                && new.get(*db).evict.is_none()
            {
                let rule = rule.word();
                return Err(format!(
                    "database {db} would lose 'evict {rule}'; list it with a rule"
                ));
            }
        }
        Ok(())
    }

    /// Returns which keys of a database may be evicted.
    #[inline]
    pub fn eviction_rule(&self, db: u16) -> EvictionRule {
        let own = self.database_limits.is_set().then(|| self.database_limits.get(db).evict);
        own.flatten().unwrap_or_else(|| self.maxmemory_policy.get().rule())
    }

    /// Returns `false` if neither `maxmemory-policy` nor the rule of a database allows eviction.
    #[inline]
    pub fn allows_eviction(&self) -> bool {
        let evicts = |it: &DatabaseLimit| it.evict.is_some_and(|rule| rule != EvictionRule::None);
        self.maxmemory_policy.get() != MaxmemoryPolicy::NoEviction
            || self.database_limits.is_set()
                && self.database_limits.limits.load().values().any(evicts)
    }

    /// Returns the `maxmemory-policy` that would treat all keys like those of a database.
    pub fn eviction_policy(&self, db: u16) -> MaxmemoryPolicy {
        use MaxmemoryPolicy as P;
        let (volatile, all) = match self.maxmemory_policy.get() {
            P::VolatileLru | P::AllkeysLru | P::NoEviction => (P::VolatileLru, P::AllkeysLru),
            P::VolatileLfu | P::AllkeysLfu => (P::VolatileLfu, P::AllkeysLfu),
            P::VolatileLrm | P::AllkeysLrm => (P::VolatileLrm, P::AllkeysLrm),
            P::VolatileRandom | P::AllkeysRandom => (P::VolatileRandom, P::AllkeysRandom),
            P::VolatileTtl => (P::VolatileTtl, P::AllkeysLru),
        };
        match self.eviction_rule(db) {
            EvictionRule::None => P::NoEviction,
            EvictionRule::Volatile => volatile,
            EvictionRule::All => all,
        }
    }
}

impl Cell for DatabaseLimits {
    type Spec = ();

    fn new((): &()) -> Self {
        Self::default()
    }

    /// A line of a file adds to the earlier ones. `CONFIG SET` replaces all limits.
    fn set(&self, (): &(), words: &[&[u8]], source: Source) -> Result<bool, String> {
        let (text, old) = (words.join(&b' '), self.all());
        let adds = source == Source::File && !text.is_empty();
        let new = parse(&text, if adds { (*old).clone() } else { BTreeMap::new() })?;
        let (has_changed, is_set) = (new != *old, !new.is_empty());
        self.has_quotas.store(new.values().any(|it| it.quota > 0), Relaxed);
        self.limits.store(Arc::new(new));
        self.is_set.store(is_set, Relaxed);
        Ok(has_changed)
    }

    fn show(&self, (): &()) -> Vec<u8> {
        self.lines().join(", ").into_bytes()
    }

    fn rewrite(&self, (): &()) -> Rewrite {
        Rewrite::forced_lines(self.lines())
    }

    fn syntax((): &()) -> Syntax {
        Syntax::form("database option value ...")
    }
}

/// Adds the options of databases, which commas separate, to `limits`.
fn parse(text: &[u8], mut limits: LimitMap) -> Result<LimitMap, String> {
    for part in String::from_utf8_lossy(text).to_ascii_lowercase().split(',') {
        let words: Vec<&str> = part.split_whitespace().collect();
        let Some((db, options)) = words.split_first() else { continue };
        let db: u16 = db.parse().map_err(|_| format!("'{db}' is not a database number"))?;
        parse_options(options, limits.entry(db).or_default())
            .map_err(|error| format!("database {db}: {error}"))?;
    }
    Ok(limits)
}

fn parse_options(words: &[&str], limit: &mut DatabaseLimit) -> Result<(), String> {
    const EXPECTED: &str = "expected 'evict', 'maxmemory' or 'rate'";
    let mut seen = Vec::new();
    for pair in words.chunks(2) {
        let (name, value) = (pair[0], pair.get(1).copied().unwrap_or_default());
        match name {
            _ if seen.contains(&name) => return Err(format!("'{name}' is given twice")),
            "evict" => {
                let rules = [EvictionRule::None, EvictionRule::Volatile, EvictionRule::All];
                let rule = rules.into_iter().find(|rule| rule.word() == value);
                limit.evict = Some(rule.ok_or("'evict' must be none, volatile or all")?);
            }
            "maxmemory" => {
                let is_valid = |it: &u64| *it == 0 || (QUOTA_BYTES_MIN..1 << 60).contains(it);
                let bytes = parse_memory(value.as_bytes())
                    .filter(|_| value.starts_with(|it: char| it.is_ascii_digit()));
                limit.quota = bytes
                    .filter(is_valid)
                    .ok_or("'maxmemory' must be a size of at least 64kb, or 0 for no limit")?;
            }
            "rate" => {
                let error = || format!("'rate' must be 0 to {RATE_MAX} commands per second");
                limit.rate = value.parse().ok().filter(|it| *it <= RATE_MAX).ok_or_else(error)?;
            }
            _ => return Err(format!("{EXPECTED} instead of '{name}'; commas separate databases")),
        }
        seen.push(name);
    }
    if seen.is_empty() { Err(EXPECTED.to_owned()) } else { Ok(()) }
}
