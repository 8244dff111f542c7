//! `change-feed`: which changes are appended to which streams.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use arc_swap::ArcSwap;
use tsubame_base::glob;

use super::directive::{Cell, Rewrite, Source};
use super::manual::Syntax;
use super::memory::{format_memory, parse_memory};
use super::table::Config;
use crate::key_event::KeyEvent;

/// Each write is compared with every feed, and each feed has an outbox.
const FEEDS_MAX: usize = 16;

const DEFAULT_LEN_MAX: u64 = 1_000_000;

/// Without `maxbytes`, all streams together reserve 1/N of the memory limit, or of tiered storage. A
/// server that is 80% full has room for that.
const DEFAULT_BYTES_DIVISOR: u64 = 8;
const DEFAULT_BYTES_MAX: u64 = 1 << 30;

/// With any `maxbytes`, they reserve at most 1/N of that limit. They could otherwise evict all keys.
const BYTES_DIVISOR_MIN: u64 = 2;

/// About the memory of an ID in a pending entries list.
const PENDING_ID_BYTES: u64 = 100;

/// A lower `maxbytes` is probably a number without its unit.
const BYTES_MIN: u64 = 64 << 10;

/// The definition of one feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeFeed {
    /// The key of the stream.
    pub stream: String,
    /// The database of the stream and of the keys.
    pub db: u16,
    /// Empty for all keys.
    patterns: Vec<String>,
    /// Empty for all events.
    events: Vec<&'static str>,
    pub values: FeedValues,
    len_max: u64,
    bytes_max: Option<u64>,
}

/// What the entries of a feed carry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedValues {
    /// Like `Whole` for a small hash, and otherwise like `Changed`.
    Auto,
    Whole,
    /// A change within a hash has only its fields. Other changes have the whole value.
    Changed,
    None,
}

impl FeedValues {
    const ALL: [Self; 4] = [Self::Auto, Self::Whole, Self::Changed, Self::None];

    fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Whole => "whole",
            Self::Changed => "changed",
            Self::None => "none",
        }
    }
}

/// The sizes to which the stream of a feed is trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamLimits {
    /// In entries.
    pub len: u64,
    /// The size that the entries can always have, in memory and in tiered storage.
    pub bytes: u64,
    /// The size up to which entries that a consumer group still needs can use free memory, or free
    /// space in tiered storage.
    pub bytes_max: u64,
    /// The number of IDs in all pending entries lists. These never move to tiered storage.
    pub pending: u64,
}

impl StreamLimits {
    /// The limits of a feed that is no longer defined.
    pub const NONE: Self = Self::fixed(i64::MAX as u64, i64::MAX as u64);

    /// Returns limits that do not depend on the free memory.
    pub const fn fixed(len: u64, bytes: u64) -> Self {
        Self { len, bytes, bytes_max: bytes, pending: u64::MAX }
    }
}

/// All feeds.
#[derive(Debug, Default)]
pub struct ChangeFeeds {
    feeds: ArcSwap<Vec<ChangeFeed>>,
    is_set: AtomicBool,
    prefixes: PrefixFilter,
}

/// Rejects most keys that no pattern matches, faster than the feeds can be loaded.
///
/// Bit `n` of the element for a byte is set if some pattern may match that byte at position `n`. Each
/// element changes atomically, so a pattern that a change keeps is never missed.
#[derive(Debug)]
struct PrefixFilter {
    positions: [AtomicU32; 256],
    /// No later position rejects a byte.
    len: AtomicU32,
}

impl Default for PrefixFilter {
    fn default() -> Self {
        Self { positions: [const { AtomicU32::new(0) }; 256], len: AtomicU32::new(0) }
    }
}

impl PrefixFilter {
    fn set(&self, feeds: &[ChangeFeed]) {
        let (mut positions, mut len) = ([0u32; 256], u32::BITS - 1);
        for pattern in feeds.iter().flat_map(|feed| &feed.patterns) {
            let literals = pattern.bytes().take_while(|byte| !b"*?[\\".contains(byte));
            let literals = (0..len).zip(literals);
            len = literals.map(|(at, byte)| positions[usize::from(byte)] |= 1 << at).count() as u32;
        }
        if feeds.iter().any(|feed| feed.patterns.is_empty()) {
            len = 0;
        }
        for (own, new) in self.positions.iter().zip(positions) {
            own.store(new | u32::MAX << len, Relaxed);
        }
        self.len.store(len, Relaxed);
    }

    #[inline]
    fn accepts(&self, key: &[u8]) -> bool {
        (0..self.len.load(Relaxed))
            .zip(key)
            .all(|(at, byte)| self.positions[usize::from(*byte)].load(Relaxed) >> at & 1 == 1)
    }
}

impl ChangeFeed {
    /// Returns `true` if the feed covers a key.
    #[inline]
    pub fn covers(&self, db: u16, key: &[u8]) -> bool {
        let matches = |pattern: &String| glob::matches(pattern.as_bytes(), key);
        self.db == db && (self.patterns.is_empty() || self.patterns.iter().any(matches))
    }

    /// Returns the glob patterns of the keys that the feed covers.
    pub fn patterns(&self) -> Vec<&[u8]> {
        let all = self.patterns.is_empty().then_some("*");
        self.patterns.iter().map(String::as_str).chain(all).map(str::as_bytes).collect()
    }

    /// Returns `true` if the feed reports an event.
    #[inline]
    pub fn selects(&self, event: KeyEvent) -> bool {
        self.events.is_empty() || self.events.contains(&event.name())
    }

    /// Returns `true` if a key is the stream of this feed.
    #[inline]
    pub fn has_stream(&self, db: u16, key: &[u8]) -> bool {
        self.db == db && self.stream.as_bytes() == key
    }

    /// Returns the definition without the limits of the stream. The nodes of a cluster must agree
    /// on it.
    pub fn selection(&self) -> String {
        let patterns = String::from_iter(self.patterns.iter().map(|it| format!(" match={it}")));
        let separator = if self.events.is_empty() { "" } else { " events=" };
        let values = match self.values {
            FeedValues::Auto => String::new(),
            values => format!(" values={}", values.name()),
        };
        let events = self.events.join(",");
        format!("{} db={}{patterns}{separator}{events}{values}", self.stream, self.db)
    }

    /// Returns the bytes that the stream reserves of a `limit` that applies to `all` these feeds.
    fn share_of<'a>(&self, limit: u64, all: impl Iterator<Item = &'a Self>) -> u64 {
        let Some(own) = self.bytes_max else {
            return (limit / DEFAULT_BYTES_DIVISOR / all.count() as u64).max(BYTES_MIN);
        };
        let room = (limit / BYTES_DIVISOR_MIN).max(BYTES_MIN);
        let wanted = all.filter_map(|it| it.bytes_max).map(|it| u128::from(it.min(room)));
        let part = u128::from(room) * u128::from(own.min(room)) / wanted.sum::<u128>();
        own.min(part as u64).max(BYTES_MIN)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace();
        let stream = words.next().filter(|word| !word.contains('='));
        let stream = stream.ok_or("a feed must start with the key of its stream")?.to_owned();
        let (patterns, events, len_max) = (Vec::new(), Vec::new(), DEFAULT_LEN_MAX);
        let values = FeedValues::Auto;
        let mut feed = Self { stream, db: 0, patterns, events, values, len_max, bytes_max: None };
        let mut seen = Vec::new();
        for word in words {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let name = name.to_ascii_lowercase();
            let result = match seen.contains(&name) && name != "match" {
                true => Err(format!("'{name}' is given twice")),
                false => feed.set_option(&name, value),
            };
            result.map_err(|error| format!("feed '{}': {error}", feed.stream))?;
            seen.push(name);
        }
        // Unlike a glob pattern, the default also covers the empty key.
        if feed.patterns.iter().any(|pattern| pattern == "*") {
            feed.patterns.clear();
        }
        Ok(feed)
    }

    fn set_option(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "db" => self.db = value.parse().map_err(|_| "'db' must be a database number")?,
            "match" if value.is_empty() => return Err("'match' needs a pattern".to_owned()),
            "match" if value.replace("[,]", "").contains(',') => {
                return Err("repeat 'match' for each pattern; [,] matches a comma".to_owned());
            }
            "match" => self.patterns.push(value.to_owned()),
            "events" => {
                for name in value.split(',') {
                    let event = KeyEvent::captured_names().find(|it| it.eq_ignore_ascii_case(name));
                    self.events.push(event.ok_or_else(|| {
                        format!("'{name}' is not an event such as set, hset, del or expired")
                    })?);
                }
            }
            "values" => {
                let found = FeedValues::ALL.iter().find(|it| it.name().eq_ignore_ascii_case(value));
                self.values = *found.ok_or("'values' must be auto, whole, changed or none")?;
            }
            "maxlen" => {
                let len = value.parse::<i64>().ok().filter(|len| *len > 0);
                self.len_max = len.ok_or("'maxlen' must be a positive number of entries")? as u64;
            }
            "maxbytes" => {
                let bytes =
                    parse_memory(value.as_bytes()).filter(|it| (BYTES_MIN..1 << 60).contains(it));
                self.bytes_max = Some(bytes.ok_or("'maxbytes' must be a size of at least 64kb")?);
            }
            _ => {
                return Err(format!(
                    "expected db=, match=, events=, values=, maxlen= or maxbytes= instead of \
                     '{name}'; semicolons separate feeds"
                ));
            }
        }
        Ok(())
    }
}

impl fmt::Display for ChangeFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} maxlen={}", self.selection(), self.len_max)?;
        self.bytes_max.map_or(Ok(()), |bytes| write!(f, " maxbytes={}", format_memory(bytes)))
    }
}

impl ChangeFeeds {
    /// Returns `true` if any feed is defined.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    /// Returns `false` if no feed covers the key, in any database.
    #[inline(always)]
    pub fn may_cover(&self, key: &[u8]) -> bool {
        #[inline(never)]
        fn accepts(prefixes: &PrefixFilter, key: &[u8]) -> bool {
            prefixes.accepts(key)
        }
        self.is_set() && accepts(&self.prefixes, key)
    }

    /// Returns `true` if a key is the stream of a feed.
    #[inline]
    pub fn has_stream(&self, db: u16, key: &[u8]) -> bool {
        self.is_set() && self.all().iter().any(|feed| feed.has_stream(db, key))
    }

    /// Returns the feeds in the order of their definition.
    #[inline]
    pub fn all(&self) -> impl Deref<Target = Arc<Vec<ChangeFeed>>> + use<> {
        self.feeds.load()
    }

    /// Returns why a server with the configuration `server` cannot have these feeds.
    pub fn problem_for(&self, server: &Config) -> Option<String> {
        let missing = |feed: &ChangeFeed| {
            Some(format!("feed '{}': {}", feed.stream, server.missing_database(feed.db)?))
        };
        self.all().iter().find_map(missing)
    }

    fn lines(&self) -> Vec<String> {
        self.all().iter().map(ChangeFeed::to_string).collect()
    }
}

impl Config {
    /// Checks a client's new value for `change-feed`.
    ///
    /// # Errors
    /// Returns the reason if the value is invalid, or names a database that does not exist.
    pub fn check_change_feeds(&self, value: &[u8]) -> Result<(), String> {
        let new = ChangeFeeds::default();
        new.set(&(), &[value], Source::ConfigSet)?;
        new.problem_for(self).map_or(Ok(()), Err)
    }

    /// Returns the limits for the stream of a feed, if that is defined.
    pub fn feed_stream_limits(&self, db: u16, stream: &[u8]) -> Option<StreamLimits> {
        let feeds = self.change_feed.all();
        let feed = feeds.iter().find(|feed| feed.has_stream(db, stream))?;
        let is_tiered = !self.tiered_storage_path.is_empty();
        let (maxmemory, quota) = (self.maxmemory.get(), self.database_limits.get(db).quota);
        let limit = if is_tiered { self.tiered_storage_size.get() } else { maxmemory };
        let shares = [
            (limit > 0).then(|| feed.share_of(limit, feeds.iter())),
            (quota > 0).then(|| feed.share_of(quota, feeds.iter().filter(|it| it.db == db))),
            (is_tiered || limit == 0 && quota == 0)
                .then(|| feed.bytes_max.unwrap_or(DEFAULT_BYTES_MAX)),
        ];
        let bytes = shares.into_iter().flatten().min().expect("the last one applies otherwise");
        let can_borrow = limit > 0 || quota > 0;
        Some(StreamLimits {
            len: feed.len_max,
            bytes,
            bytes_max: if can_borrow { feed.bytes_max.unwrap_or(u64::MAX) } else { bytes },
            pending: match is_tiered && maxmemory > 0 {
                true => maxmemory / DEFAULT_BYTES_DIVISOR / feeds.len() as u64 / PENDING_ID_BYTES,
                false => u64::MAX,
            },
        })
    }
}

impl Cell for ChangeFeeds {
    type Spec = ();

    fn new((): &()) -> Self {
        Self::default()
    }

    /// A line of a file or an option replaces only the earlier feed with the same stream. `CONFIG SET`
    /// replaces all feeds.
    fn set(&self, (): &(), words: &[&[u8]], source: Source) -> Result<bool, String> {
        let (text, old) = (words.join(&b' '), self.feeds.load_full());
        let is_plain = |it: char| !matches!(it, '"' | '\'') && !it.is_control();
        let text = str::from_utf8(&text).ok().filter(|text| text.chars().all(is_plain));
        let text = text.ok_or("a feed must be UTF-8 text without quotes and control characters")?;
        let adds = source == Source::File && !text.is_empty();
        let mut new = Vec::<ChangeFeed>::new();
        for part in text.split(';').filter(|part| !part.trim().is_empty()) {
            let feed = ChangeFeed::parse(part)?;
            if new.iter().any(|other| other.has_stream(feed.db, feed.stream.as_bytes())) {
                return Err(format!("feed '{}' is defined twice", feed.stream));
            }
            new.push(feed);
        }
        let is_kept = |old: &&ChangeFeed| {
            adds && !new.iter().any(|feed| feed.has_stream(old.db, old.stream.as_bytes()))
        };
        let new = [old.iter().filter(is_kept).cloned().collect(), new].concat();
        if new.len() > FEEDS_MAX {
            return Err(format!("at most {FEEDS_MAX} feeds can be defined"));
        }
        let (has_changed, is_set) = (new != *old, !new.is_empty());
        self.prefixes.set(&new);
        self.feeds.store(Arc::new(new));
        self.is_set.store(is_set, Relaxed);
        Ok(has_changed)
    }

    fn show(&self, (): &()) -> Vec<u8> {
        self.lines().join("; ").into_bytes()
    }

    fn rewrite(&self, (): &()) -> Rewrite {
        Rewrite::forced_lines(self.lines())
    }

    fn syntax((): &()) -> Syntax {
        Syntax::form("stream option=value ...")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_accepts_every_covered_key_and_rejects_other_prefixes() {
        let long = "a-prefix-of-more-than-32-characters:";
        let keys = ["", "c", "cart:1", "card:1", "cars", "hold", "hold:", "x*", "xy", long];
        for (text, rejected) in [
            ("a match=cart:*", "card:1"),
            ("a match=cart:* match=hold; b match=ca[r]s", "xy"),
            ("a match=x\\*", "hold"),
            (&format!("a match={long}*"), "cars"),
            ("a match=?ars; b match=hold*", ""),
            ("a match=hold*; b", ""),
        ] {
            let feeds = ChangeFeeds::default();
            feeds.set(&(), &[text.as_bytes()], Source::ConfigSet).expect("valid feeds");
            for key in keys.map(str::as_bytes) {
                let is_covered = feeds.all().iter().any(|feed| feed.covers(0, key));
                assert!(feeds.may_cover(key) || !is_covered, "{text}: {}", key.escape_ascii());
            }
            assert_eq!(feeds.may_cover(rejected.as_bytes()), rejected.is_empty(), "{text}");
        }
    }
}
