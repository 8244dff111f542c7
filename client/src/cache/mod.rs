//! The client-side cache, with server-assisted invalidation.
//!
//! The server tracks the keys that a connection reads after `CLIENT CACHING YES`, and sends an
//! `invalidate` message on that connection when one of them changes. An entry is valid until such a
//! message arrives, its connection closes, its slot moves or its TTL expires.
//!
//! # Invariants (I20)
//!
//! - A value is inserted only if its *token* still exists. The token is created before the request
//!   is sent, and any event that would invalidate the value also removes the token. An invalidation
//!   that is processed before the caller inserts the value is therefore never missed.
//! - When a connection closes, all entries read on it are removed. When a slot moves, all entries
//!   of that slot are removed.
//! - A token is created only if no slot has moved since its request was routed. The *epoch* detects
//!   this.
//! - A write of this client removes the entries and tokens of its keys before its caller continues.
//! - An entry expires no later than the keys, hash fields and set members that it was read from.
//! - Errors are never cached.

mod expiry;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::builder::FOREVER;
use crate::client::Client;
use crate::error::Result;
use crate::node::{Mux, SendOptions};
use crate::replicas::ReadFrom;
use crate::request::{Body, Command, Detached, Plain, Request, run_to_completion};
use crate::slot::Slot;
use crate::stats::Counters;
use crate::table::{CommandInfo, Flags, known};
use crate::value::{Arg, FromReply, Value};
use crate::view::{Core, Routed};

/// The approximate memory overhead of an entry.
const ENTRY_OVERHEAD_BYTES: usize = 200;

#[derive(Debug)]
struct Entry {
    value: Value,
    keys: Vec<Bytes>,
    slot: Slot,
    mux_id: u64,
    expires_at: Instant,
    bytes: usize,
    last_used: u64,
}

#[derive(Debug)]
struct Token {
    keys: Vec<Bytes>,
    slot: Slot,
    mux_id: u64,
}

#[derive(Debug, Default)]
struct Inner {
    /// Entries, keyed by the encoded command.
    entries: HashMap<Bytes, Entry>,
    /// For each key, the cached commands that read it.
    by_key: HashMap<Bytes, Vec<Bytes>>,
    /// The cached commands, ordered by last use.
    lru: BTreeMap<u64, Bytes>,
    tokens: HashMap<u64, Token>,
    clock: u64,
    bytes: usize,
    /// Incremented whenever slots move.
    epoch: u64,
}

/// The cache of a client, with LRU eviction.
#[derive(Debug)]
pub(crate) struct Cache {
    inner: Mutex<Inner>,
    bytes_max: usize,
    counters: Arc<Counters>,
    /// Whether the servers are too old to expire hash fields.
    lacks_field_ttls: AtomicBool,
}

impl Inner {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn remove(&mut self, frame: &Bytes) -> bool {
        let Some(entry) = self.entries.remove(frame) else { return false };
        self.bytes -= entry.bytes;
        self.lru.remove(&entry.last_used);
        for key in &entry.keys {
            if let Some(frames) = self.by_key.get_mut(key) {
                frames.retain(|other| other != frame);
                if frames.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }
        true
    }

    /// Removes the tokens and entries that read `key`, and returns the number of entries.
    fn remove_key(&mut self, key: &[u8]) -> u64 {
        self.tokens.retain(|_, token| !token.keys.iter().any(|it| it == key));
        let frames = self.by_key.remove(key).unwrap_or_default();
        frames.iter().filter(|frame| self.remove(frame)).count() as u64
    }

    fn remove_where(&mut self, should_remove: impl Fn(Slot, u64) -> bool) -> u64 {
        self.tokens.retain(|_, token| !should_remove(token.slot, token.mux_id));
        let frames: Vec<Bytes> = (self.entries.iter())
            .filter(|(_, entry)| should_remove(entry.slot, entry.mux_id))
            .map(|(frame, _)| frame.clone())
            .collect();
        frames.iter().filter(|frame| self.remove(frame)).count() as u64
    }
}

impl Cache {
    pub(crate) fn new(bytes_max: usize, counters: Arc<Counters>) -> Self {
        Self { inner: Mutex::default(), bytes_max, counters, lacks_field_ttls: false.into() }
    }

    /// Returns the cached reply to `frame` if it was read on the connection `mux_id` and has not
    /// expired.
    fn get(&self, frame: &Bytes, mux_id: u64, now: Instant) -> Option<Value> {
        let inner = &mut *self.inner.lock();
        let is_valid = |entry: &Entry| entry.mux_id == mux_id && entry.expires_at > now;
        if !inner.entries.get(frame).is_some_and(is_valid) {
            inner.remove(frame);
            return None;
        }
        let last_used = inner.tick();
        let entry = inner.entries.get_mut(frame)?;
        inner.lru.remove(&entry.last_used);
        entry.last_used = last_used;
        inner.lru.insert(last_used, frame.clone());
        Some(entry.value.clone())
    }

    /// Returns the current epoch. Call this before routing a request.
    fn epoch(&self) -> u64 {
        self.inner.lock().epoch
    }

    /// Creates a token for a request that was routed in `epoch`. Call this before sending the
    /// request.
    fn start_fill(&self, keys: Vec<Bytes>, slot: Slot, mux_id: u64, epoch: u64) -> u64 {
        let inner = &mut *self.inner.lock();
        let token = inner.tick();
        // If slots have moved, the request may go to a former owner. Its reply is then returned but
        // not cached.
        if inner.epoch == epoch {
            inner.tokens.insert(token, Token { keys, slot, mux_id });
        }
        token
    }

    /// Inserts `value`, unless `token` has been invalidated or the entry is larger than the cache.
    fn finish_fill(&self, token: u64, frame: Bytes, value: &Value, expires_at: Instant) {
        let inner = &mut *self.inner.lock();
        let Some(Token { keys, slot, mux_id }) = inner.tokens.remove(&token) else { return };
        let bytes = ENTRY_OVERHEAD_BYTES + 2 * frame.len() + estimate_size(value);
        if bytes > self.bytes_max {
            return;
        }
        inner.remove(&frame);
        while inner.bytes + bytes > self.bytes_max {
            let Some((_, oldest)) = inner.lru.pop_first() else { break };
            inner.remove(&oldest);
        }
        let last_used = inner.tick();
        keys.iter()
            .for_each(|key| inner.by_key.entry(key.clone()).or_default().push(frame.clone()));
        inner.lru.insert(last_used, frame.clone());
        inner.bytes += bytes;
        let entry =
            Entry { value: value.clone(), keys, slot, mux_id, expires_at, bytes, last_used };
        inner.entries.insert(frame, entry);
    }

    /// Handles a push message from the connection `mux_id`.
    pub(crate) fn handle_push(&self, mux_id: u64, items: &[Value]) {
        let [kind, keys, ..] = items else { return };
        if kind.as_str() != Some("invalidate") {
            return;
        }
        let inner = &mut *self.inner.lock();
        let removed = match keys.as_slice() {
            // A null key list invalidates everything, for example after `FLUSHALL`.
            None => inner.remove_where(|_, entry_mux_id| entry_mux_id == mux_id),
            Some(keys) => {
                keys.iter().filter_map(Value::as_bytes).map(|key| inner.remove_key(key)).sum()
            }
        };
        self.counters.cache_invalidations.add(removed);
    }

    /// Removes what `request` may have changed.
    fn handle_write(&self, request: &Request) {
        let removed = match request.info.map(|info| info.name) {
            Some("FLUSHALL" | "FLUSHDB" | "SWAPDB") => self.inner.lock().remove_where(|_, _| true),
            // The command table does not list all keys of these commands.
            None | Some("SORT" | "GEORADIUS" | "GEORADIUSBYMEMBER" | "MIGRATE") => {
                request.body.args().skip(1).map(|arg| self.inner.lock().remove_key(arg)).sum()
            }
            Some(_) => request.keys().iter().map(|key| self.inner.lock().remove_key(key)).sum(),
        };
        self.counters.cache_invalidations.add(removed);
    }

    /// Returns the time until the first of the hash fields or set members in `reply` expires.
    async fn field_lifetime(
        &self,
        connection: &Arc<Mux>,
        request: &Request,
        reply: &Value,
        members_expire: bool,
        deadline: Instant,
    ) -> Duration {
        if members_expire && request.info.is_some_and(expiry::has_unknown_members) {
            return Duration::ZERO;
        }
        let has_ttls = !self.lacks_field_ttls.load(Ordering::Relaxed);
        let query = has_ttls.then(|| expiry::field_query(request, reply, members_expire));
        let Some(query) = query.flatten() else {
            return Duration::MAX;
        };
        let pending = connection.submit_many([&query].into_iter(), SendOptions::new(deadline));
        match pending.replies().await.0.first() {
            Some(Value::Error(error)) if error.message().starts_with("unknown command") => {
                self.lacks_field_ttls.store(true, Ordering::Relaxed);
                Duration::MAX
            }
            ttls => ttls.map(expiry::field_lifetime).unwrap_or_default(),
        }
    }

    /// Removes the entries read on a closed connection, which can no longer receive invalidations.
    pub(crate) fn connection_lost(&self, mux_id: u64) {
        self.inner.lock().remove_where(|_, entry_mux_id| entry_mux_id == mux_id);
    }

    /// Removes the entries of the slots that have moved, and starts a new epoch.
    pub(crate) fn slots_moved(&self, moved: impl Fn(Slot) -> bool) {
        let inner = &mut *self.inner.lock();
        inner.epoch += 1;
        inner.remove_where(|slot, _| moved(slot));
    }
}

impl Core {
    /// Removes the cached values that `request` may have changed. Call this before its caller
    /// continues, because the server's invalidation may arrive later or on another connection.
    #[inline]
    pub(crate) fn forget_written(&self, request: &Request) {
        if let Some(cache) = self.cache.as_ref().filter(|_| request.may_write()) {
            cache.handle_write(request);
        }
    }
}

/// Removes a token when its request ends, even on error or cancellation.
struct TokenGuard<'a> {
    cache: &'a Cache,
    token: u64,
}

impl Drop for TokenGuard<'_> {
    fn drop(&mut self) {
        self.cache.inner.lock().tokens.remove(&self.token);
    }
}

fn estimate_size(value: &Value) -> usize {
    let all = |items: &[Value]| items.iter().map(estimate_size).sum::<usize>();
    std::mem::size_of::<Value>()
        + match value {
            Value::Array(items) | Value::Set(items) | Value::Push(items) => all(items),
            Value::Map(pairs) => {
                pairs.iter().map(|(key, value)| estimate_size(key) + estimate_size(value)).sum()
            }
            other => other.as_bytes().map_or(0, Bytes::len),
        }
}

/// Reads through the client-side cache. Created by [`Client::cached`].
///
/// ```
/// # tsubame_client_testing::with_url(async |url| {
/// use std::time::Duration;
/// let builder = tsubame_client::Client::builder().url(&url)?.client_side_cache(1 << 20);
/// let client = builder.connect().await?;
/// client.set("name", "Ada").await?;
/// let cached = client.cached(Duration::from_secs(60));
/// assert_eq!(cached.get("name").await?.unwrap(), "Ada");
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct Cached<'c> {
    client: &'c Client,
    ttl: Duration,
}

impl Client {
    /// Returns a handle for reads that are cached in this process for at most `ttl`. An entry is
    /// invalidated earlier if one of its keys changes or expires. A read sees all writes that this
    /// client has completed, provided that scripts declare their keys.
    ///
    /// The cache must be enabled with
    /// [`client_side_cache`](crate::ClientBuilder::client_side_cache). Otherwise all reads go to
    /// the servers.
    ///
    /// ```
    /// # tsubame_client_testing::with_url(async |url| {
    /// # use std::time::Duration;
    /// # use tsubame_client::{Client, commands};
    /// let builder = Client::builder().url(&url)?;
    /// let client = builder.client_side_cache(16 << 20).connect().await?;
    /// let cached = client.cached(Duration::from_secs(60));
    /// let name = cached.get("user:1:name").await?;
    /// let fields = cached.run(commands::hgetall("user:1")).await?;
    /// # Ok(()) });
    /// ```
    pub fn cached(&self, ttl: Duration) -> Cached<'_> {
        Cached { client: self, ttl }
    }
}

impl Cached<'_> {
    /// Executes `GET` through the cache. Returns `None` if the key does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let cached = client.cached(std::time::Duration::from_secs(60));
    /// assert_eq!(cached.get("missing").await?, None);
    /// # Ok(()) });
    /// ```
    pub fn get(&self, key: impl Arg) -> Command<Option<Bytes>, Plain, Self> {
        Command::new(crate::commands::get(key).detach(), self.clone())
    }

    /// Executes a command through the cache.
    ///
    /// Only read-only commands whose keys are in one slot are cached. All other commands go to the
    /// server. So do commands with an [explicit route](Command::on), and commands whose reply can
    /// change without a write, such as `TTL`, `SRANDMEMBER`, `HLEN` and `HVALS`. A reply is cached
    /// only if the user may send `PTTL`, and for a hash also `HPTTL`. On Tsubame, set members can
    /// expire, so a set needs `SPTTL`, and combinations such as `SINTER` are not cached.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// client.hset("user:1", [("name", "Ada")]).await?;
    /// let cached = client.cached(std::time::Duration::from_secs(60));
    /// assert_eq!(cached.run(commands::hget("user:1", "name")).await?.unwrap(), "Ada");
    /// # Ok(()) });
    /// ```
    pub async fn run<T: FromReply, K>(&self, command: Command<T, K, Detached>) -> Result<T> {
        self.read_through(command.detach()).await.and_then(T::from_reply)
    }

    async fn read_through(&self, mut request: Request) -> Result<Value> {
        let core = self.client.core();
        // A read that bypasses the cache must not be older than a cached one.
        request.read_from.get_or_insert(ReadFrom::Primary);
        let query = request.query();
        let is_stable_read = |info: &CommandInfo| {
            info.flags.has(Flags::READONLY)
                && !info.flags.has(Flags::CHANGING)
                && !expiry::is_unknown(info)
        };
        let is_cacheable = request.route.is_none() && query.info.is_some_and(is_stable_read);
        let deadline = Instant::now() + request.timeout.unwrap_or(core.config.timeout);
        let _admission = core.admit(deadline).await?;
        let epoch = core.cache.as_ref().map_or(0, |cache| cache.epoch());
        let endpoint = match core.route(&query)? {
            Routed::Node(endpoint) if !endpoint.is_replica_read => endpoint,
            _ => return core.run(request, deadline).await,
        };
        let (Some(cache), Some(slot), true) = (&core.cache, request.slot(), is_cacheable) else {
            return core.run(request, deadline).await;
        };
        let connection = endpoint.mux(Some(slot)).clone();
        let frame = Bytes::copy_from_slice(request.body.bytes());
        if let Some(value) = cache.get(&frame, connection.id(), Instant::now()) {
            core.counters.cache_hits.add(1);
            return Ok(value);
        }
        core.counters.cache_misses.add(1);
        request.start_operation(core);
        request.operation.record_node(endpoint.node.addr());
        let keys = request.keys();
        let ttl_queries: Vec<_> = keys.iter().map(expiry::key_query).collect();
        let guard =
            TokenGuard { cache, token: cache.start_fill(keys, slot, connection.id(), epoch) };
        let mut opt_in = Body::new(&known::CLIENT_CACHING);
        opt_in.push(b"YES");
        // Send them contiguously, because `CLIENT CACHING YES` applies only to the next command.
        let bodies: Vec<_> = [&opt_in, &request.body].into_iter().chain(&ttl_queries).collect();
        let options = SendOptions::new(deadline);
        let (mut values, failure) =
            connection.submit_many(bodies.into_iter(), options).replies().await;
        let result = match failure.map_or_else(|| Ok(values.remove(1)), Err) {
            Ok(value) if !matches!(value, Value::Error(_)) => {
                let is_tsubame = endpoint.node.info.is_tsubame();
                let fields =
                    cache.field_lifetime(&connection, &request, &value, is_tsubame, deadline).await;
                let keys = values[1..].iter().map(expiry::key_lifetime);
                let lifetime = keys.fold(self.ttl.min(fields).min(FOREVER), Duration::min);
                let is_tracked = !matches!(values[0], Value::Error(_));
                if is_tracked && !lifetime.is_zero() {
                    cache.finish_fill(guard.token, frame, &value, options.queued_at + lifetime);
                }
                Ok(value)
            }
            outcome => {
                drop(guard);
                run_to_completion(core, &request, endpoint, outcome, deadline).await
            }
        };
        request.operation.end(result.as_ref().err());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(bytes_max: usize) -> Cache {
        Cache::new(bytes_max, Arc::default())
    }

    fn b(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    fn fill(cache: &Cache, key: &str, mux_id: u64) {
        let token = cache.start_fill(vec![b(key)], Slot::of(key.as_bytes()), mux_id, cache.epoch());
        let expires_at = Instant::now() + Duration::from_secs(10);
        cache.finish_fill(token, b(key), &Value::Bulk(b(key)), expires_at);
    }

    fn has(cache: &Cache, key: &str, mux_id: u64) -> bool {
        cache.get(&b(key), mux_id, Instant::now()).is_some()
    }

    fn invalidate(keys: Value) -> [Value; 2] {
        [Value::Bulk(b("invalidate")), keys]
    }

    #[tokio::test(start_paused = true)]
    async fn entries_are_removed_on_invalidation_disconnect_move_or_expiry() {
        let cache = cache(1 << 20);
        let reset = || ["a", "b"].iter().for_each(|key| fill(&cache, key, 1));
        let cached = || (has(&cache, "a", 1), has(&cache, "b", 1));
        reset();
        assert_eq!(cached(), (true, true));
        assert!(!has(&cache, "a", 2), "entries are per connection");
        reset();
        cache.handle_push(1, &invalidate(Value::Array(vec![Value::Bulk(b("a"))])));
        assert_eq!(cached(), (false, true));
        reset();
        cache.handle_push(1, &invalidate(Value::Null));
        assert_eq!(cached(), (false, false));
        reset();
        cache.connection_lost(2);
        assert_eq!(cached(), (true, true));
        cache.connection_lost(1);
        assert_eq!(cached(), (false, false));
        reset();
        cache.slots_moved(|slot| slot == Slot::of(b"b"));
        assert_eq!(cached(), (true, false));
        tokio::time::advance(Duration::from_secs(11)).await;
        assert_eq!(cached(), (false, false));
        assert_eq!(cache.inner.lock().bytes, 0, "removed entries must release their bytes");
        assert!(cache.inner.lock().by_key.is_empty());
    }

    /// Invariant I20: an invalidation arrives after the request is sent and before the caller
    /// inserts the reply.
    #[tokio::test]
    async fn invalidation_during_a_fill_prevents_caching() {
        let cache = cache(1 << 20);
        let events: [&dyn Fn(); 3] = [
            &|| cache.handle_push(1, &invalidate(Value::Array(vec![Value::Bulk(b("a"))]))),
            &|| cache.connection_lost(1),
            &|| cache.slots_moved(|_| true),
        ];
        for event in events {
            let token = cache.start_fill(vec![b("a")], Slot::of(b"a"), 1, cache.epoch());
            event();
            let expires_at = Instant::now() + Duration::from_secs(10);
            cache.finish_fill(token, b("a"), &Value::Int(1), expires_at);
            assert!(!has(&cache, "a", 1));
        }
        // The slot moves after the request is routed and before its token is created.
        let epoch = cache.epoch();
        cache.slots_moved(|slot| slot == Slot::of(b"a"));
        let token = cache.start_fill(vec![b("a")], Slot::of(b"a"), 1, epoch);
        let expires_at = Instant::now() + Duration::from_secs(10);
        cache.finish_fill(token, b("a"), &Value::Int(1), expires_at);
        assert!(!has(&cache, "a", 1));
    }

    #[tokio::test]
    async fn size_limit_evicts_the_least_recently_used_entry() {
        let cache = cache(10 * (ENTRY_OVERHEAD_BYTES + 100));
        for n in 0..1000 {
            fill(&cache, &format!("key{n}"), 1);
            assert!(has(&cache, "key0", 1), "the hot key was evicted after {n} inserts");
            assert!(cache.inner.lock().bytes <= cache.bytes_max);
        }
        assert!(!has(&cache, "key500", 1) && has(&cache, "key999", 1));
    }
}
