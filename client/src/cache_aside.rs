//! Cache-aside that loads a missing key once, across tasks and processes.
//!
//! Within a process, the callers that miss a key form a queue, and only the first one talks to the
//! server. Across processes, the loader holds a lease, which is stored in place of the value.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::builder::FOREVER;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::lease::{Attempt, Lease, OWNER_PREFIX, backoff};
use crate::replicas::ReadFrom;
use crate::script::Script;
use crate::value::{FromReply, Value};

/// A cache on the server that loads a missing key once, however many tasks and processes ask for
/// it. This prevents a cache stampede.
///
/// Create it once and clone it. Among all clones, only one caller per key polls the server while
/// another process loads, at an interval that grows to between 100 and 200 milliseconds.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// # async fn query_name(_: u64) -> tsubame_client::Result<String> { Ok("Ada".into()) }
/// let cache = tsubame_client::CacheAside::new(&client, std::time::Duration::from_secs(300));
/// let name: String = cache.get_or_load("user:7:name", || query_name(7)).await?;
/// // After a change to the database:
/// cache.invalidate("user:7:name").await?;
/// # Ok(()) });
/// ```
///
/// Values are ordinary strings, and their keys need no hash tag. During a load, the key holds a
/// placeholder that starts with `\xfftsubame-lease:`, so read these keys only through this type. A
/// value with that prefix is not cached. All requests go to the primary, regardless of
/// [`ReadFrom`].
///
/// If a failover or an eviction loses a placeholder, the key is loaded twice. If a failover loses
/// an invalidation, the old value remains until its TTL ends.
#[derive(Debug, Clone)]
pub struct CacheAside {
    client: Client,
    ttl: Duration,
    lease: Duration,
    queues: Arc<Queues>,
}

impl CacheAside {
    /// Creates a cache whose values expire after `ttl`, which must be at least one millisecond.
    /// Performs no I/O. See [`CacheAside`] for an example.
    pub fn new(client: &Client, ttl: Duration) -> Self {
        Self {
            client: client.clone(),
            ttl: ttl.min(FOREVER),
            lease: Duration::from_secs(10),
            queues: Arc::default(),
        }
    }

    /// Sets how long a crashed loader can delay the others, from 100 milliseconds to 24 hours. A
    /// running loader renews its lease, so a load can take longer. Default: 10 seconds.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use std::time::Duration;
    /// use tsubame_client::CacheAside;
    /// let cache = CacheAside::new(&client, Duration::from_secs(60)).lease(Duration::from_secs(2));
    /// # Ok(()) });
    /// ```
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Returns the value of `key`, converted to `T`. If it is missing, either calls `load` and
    /// stores the result, or waits for the caller that does. A hit costs one `GET`. See
    /// [`CacheAside`] for an example.
    ///
    /// The wait has no limit, so use a timeout if `load` can hang. `load` must not ask for the same
    /// key.
    ///
    /// # Errors
    ///
    /// An error of `load` is returned only to its own caller, and the next waiter loads instead.
    /// Errors of the client are converted to `E`, including [`Error::Config`] for an invalid TTL or
    /// lease. `load` is not called while the server is unavailable. A loaded value is returned even
    /// if it could not be stored.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the loader is dropped or panics, the next waiter takes over.
    pub async fn get_or_load<T, V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        load: impl FnOnce() -> F,
    ) -> Result<T, E>
    where
        T: FromReply,
        V: CacheValue,
        E: From<Error>,
        F: Future<Output = Result<V, E>>,
    {
        if self.ttl.as_millis() == 0 {
            return Err(Error::Config("the TTL of a cache must be at least 1 ms".into()).into());
        }
        let (key, called_at) = (key.as_ref(), Instant::now());
        let cached = self.client.get(key).read_from(ReadFrom::Primary).await?;
        let value = match cached.filter(|value| !value.starts_with(OWNER_PREFIX)) {
            Some(value) => value,
            None => {
                let waiter = Waiter::join(&self.queues, Bytes::copy_from_slice(key));
                let mut last = waiter.queue.lock().await;
                // An outcome from before this call could predate an invalidation.
                let outcome = match last.as_ref().filter(|last| last.current_at > called_at) {
                    Some(outcome) => outcome,
                    None => last.insert(self.fetch(waiter.key.clone(), load).await?),
                };
                outcome.value.clone()?
            }
        };
        Ok(T::from_reply(Value::Bulk(value))?)
    }

    /// Deletes `key`. Call it after the source of the value has changed. Fails like any command.
    /// See [`CacheAside`] for an example.
    ///
    /// The result of a load in progress is then neither stored nor returned to later callers. A
    /// `DEL` from any other client has the same effect.
    pub async fn invalidate(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.client.del(key.as_ref()).idempotent().await.map(drop)
    }

    /// Loads the value, or waits for another process. Errors of the server are part of the outcome,
    /// so that the waiters do not time out one after another.
    async fn fetch<V, E, F>(&self, key: Bytes, load: impl FnOnce() -> F) -> Result<Outcome, E>
    where
        V: CacheValue,
        E: From<Error>,
        F: Future<Output = Result<V, E>>,
    {
        let mut lease = Lease::new(&self.client, &SCRIPT, key, self.lease)?;
        let mut backoff = backoff();
        loop {
            let current_at = Instant::now();
            match lease.acquire().await {
                Ok(Attempt::Granted(_)) => break,
                Ok(Attempt::Refused(value)) if value.starts_with(OWNER_PREFIX) => {}
                Ok(Attempt::Refused(value)) => return Ok(Outcome { value: Ok(value), current_at }),
                Err(error) => return Ok(Outcome { value: Err(error), current_at: Instant::now() }),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let started_at = Instant::now();
        let value = load().await?.into_cached()?;
        let (loaded_at, ttl_ms) = (Instant::now(), self.ttl.as_millis().to_string());
        let is_stored = !value.starts_with(OWNER_PREFIX)
            && lease.finish("store", &[&value, ttl_ms.as_bytes()]).await.unwrap_or(false);
        Ok(Outcome { value: Ok(value), current_at: if is_stored { loaded_at } else { started_at } })
    }
}

/// A value that the loader of [`CacheAside::get_or_load`] can return: anything that converts into
/// [`Bytes`], or `Json<T>` with the `serde` feature.
pub trait CacheValue {
    /// Returns the bytes to store, or [`Error::Encode`].
    fn into_cached(self) -> Result<Bytes>;
}

impl<T: Into<Bytes>> CacheValue for T {
    fn into_cached(self) -> Result<Bytes> {
        Ok(self.into())
    }
}

#[cfg(feature = "serde")]
impl<T: serde::Serialize> CacheValue for crate::Json<T> {
    fn into_cached(self) -> Result<Bytes> {
        self.encode()
    }
}

/// The queue and its length for each key that has a waiter.
type Queues = Mutex<HashMap<Bytes, (Queue, usize)>>;
type Queue = Arc<tokio::sync::Mutex<Option<Outcome>>>;

/// The result that a caller leaves for the rest of its queue.
#[derive(Debug)]
struct Outcome {
    value: Result<Bytes>,
    /// The value reflects all invalidations that had completed by this time.
    current_at: Instant,
}

/// A place in the queue of a key. The last waiter removes the queue.
struct Waiter<'a> {
    queues: &'a Queues,
    key: Bytes,
    queue: Queue,
}

impl<'a> Waiter<'a> {
    fn join(queues: &'a Queues, key: Bytes) -> Self {
        let mut by_key = queues.lock();
        let (queue, len) = by_key.entry(key.clone()).or_default();
        *len += 1;
        Self { queues, key, queue: queue.clone() }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut by_key = self.queues.lock();
        let (_, len) = by_key.get_mut(&self.key).expect("a queue outlives its waiters");
        *len -= 1;
        if *len == 0 {
            by_key.remove(&self.key);
        }
    }
}

/// The placeholder is the ID of the lease's owner. Deleting the key therefore revokes the lease.
static SCRIPT: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local key, operation, caller = KEYS[1], ARGV[1], ARGV[2]
        local value = redis.call('GET', key)
        if operation == 'acquire' then
            if value and value ~= caller then return value end
            redis.call('SET', key, caller, 'PX', ARGV[3])
        elseif value ~= caller then return 0
        elseif operation == 'renew' then redis.call('PEXPIRE', key, ARGV[3])
        elseif operation == 'store' then redis.call('SET', key, ARGV[4], 'PX', ARGV[5])
        else redis.call('DEL', key) end
        return 1",
    )
});
