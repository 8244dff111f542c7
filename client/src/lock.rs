//! A distributed lock with automatic renewal and a fencing token.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::Result;
use crate::lease::{Attempt, Lease, backoff};
use crate::script::Script;

impl Client {
    /// Returns the [`Lock`] that is stored at `key`. Performs no I/O.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let guard = client.lock("lock:report").acquire().await?;
    /// # Ok(()) });
    /// ```
    pub fn lock(&self, key: impl AsRef<[u8]>) -> Lock {
        let key = Bytes::copy_from_slice(key.as_ref());
        Lock { client: self.clone(), key, lease: Duration::from_secs(30) }
    }
}

/// A distributed lock with automatic renewal and a fencing token. Created by [`Client::lock`].
///
/// The server grants the lock for a limited time, the [lease](Self::lease). A background task
/// renews it until the [`LockGuard`] is dropped. The lock is neither fair nor reentrant.
///
/// A lock is one hash, so its key needs no hash tag. The key expires one minute after the last
/// lease. All requests go to the primary, regardless of [`ReadFrom`](crate::ReadFrom).
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// # async fn write_report(_token: u64) {}
/// let guard = client.lock("lock:report").acquire().await?;
/// tokio::select! {
///     () = write_report(guard.token()) => {}
///     () = guard.lost() => eprintln!("the lock was lost, so the report was cancelled"),
/// }
/// guard.release().await?;
/// # Ok(()) });
/// ```
///
/// # When the lock is safe
///
/// At most one guard reports [`is_held`](LockGuard::is_held) at a time if all of these are true:
///
/// * **The server loses no acknowledged write.** Tsubame's strong consistency guarantees this for a
///   failover. Redis, Valkey and, by default, Tsubame clusters replicate asynchronously, so a
///   promoted replica can grant a lock that is still held. `WAIT` only makes that less likely. To
///   survive a power loss of all nodes, the lock also needs an AOF with `appendfsync always`.
/// * **The key is not evicted or deleted.** It has a TTL, so every `maxmemory-policy` except
///   `noeviction` can evict it.
/// * **The server's clock gains less than 10% of a lease on the holder's monotonic clock.** This
///   includes a step of the server's clock, a move of the key to a node whose clock is ahead, and a
///   suspended machine whose monotonic clock stops. With strong consistency, a failover shifts the
///   clock by less than 1 second, so use a lease of more than 10 seconds.
///
/// Otherwise, two guards can overlap until the first one fails to renew its lease. That is
/// acceptable if the lock only avoids duplicate work.
///
/// # Fencing
///
/// No lock can stop a process that pauses after it has checked the lock, or a request that is
/// delayed in the network. If correctness depends on the lock, send the [token](LockGuard::token)
/// with each write. The protected resource must remember the highest token, and reject lower ones
/// atomically with the write.
///
/// A token is the server's Unix time in microseconds, or the previous token plus one if that is
/// greater. Tokens therefore always increase while the server has the previous one. After a lost
/// write, an eviction or the expiry of the key, they increase if the primary's clock is past the
/// previous token. Keep the clocks of the nodes closer together than a failover takes.
#[derive(Debug, Clone)]
#[must_use = "call acquire() or try_acquire() to take the lock"]
pub struct Lock {
    client: Client,
    key: Bytes,
    lease: Duration,
}

impl Lock {
    /// Sets how long the lock stays taken without a renewal, from 100 milliseconds to 24 hours.
    /// Default: 30 seconds.
    ///
    /// Renewal starts after a third of the lease, so a holder survives an outage of about half of
    /// it. A crashed holder blocks the others for up to one lease.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let lock = client.lock("lock:report").lease(std::time::Duration::from_secs(60));
    /// # Ok(()) });
    /// ```
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Waits until the lock is free, and takes it. Each waiter polls the server, at an interval
    /// that grows to between 100 and 200 milliseconds.
    ///
    /// Transient errors are retried until they have lasted for one lease. Otherwise, errors and
    /// cancellation are as for [`try_acquire`](Self::try_acquire). Use a timeout to limit the wait:
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let lock = client.lock("lock:report");
    /// match tokio::time::timeout(std::time::Duration::from_secs(5), lock.acquire()).await {
    ///     Ok(guard) => println!("token {}", guard?.token()),
    ///     Err(_) => println!("the lock is still taken"),
    /// }
    /// # Ok(()) });
    /// ```
    pub async fn acquire(&self) -> Result<LockGuard> {
        let mut lease = self.new_lease()?;
        let (mut backoff, mut answered_at) = (backoff(), Instant::now());
        loop {
            match lease.acquire().await {
                Ok(Attempt::Granted(token)) => return Ok(LockGuard { lease, token }),
                Ok(Attempt::Refused(_)) => answered_at = Instant::now(),
                Err(error) if error.is_retryable() && answered_at.elapsed() < self.lease => {}
                Err(error) => return Err(error),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Takes the lock if it is free, or returns `None`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let lock = client.lock("lock:report");
    /// let guard = lock.try_acquire().await?;
    /// assert!(guard.is_some() && lock.try_acquire().await?.is_none());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`](crate::Error::Config) for an invalid lease, and
    /// [`Error::Timeout`](crate::Error::Timeout) if the reply arrives too late to use the lease.
    /// Otherwise, it fails like any command. A request whose reply was lost is repeated safely.
    ///
    /// # Cancel safety
    ///
    /// If the future fails or is dropped, a lock that it may have taken is released in the
    /// background. At worst, that lock expires after one lease.
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>> {
        let mut lease = self.new_lease()?;
        Ok(match lease.acquire().await? {
            Attempt::Granted(token) => Some(LockGuard { lease, token }),
            Attempt::Refused(_) => None,
        })
    }

    fn new_lease(&self) -> Result<Lease> {
        Lease::new(&self.client, &SCRIPT, self.key.clone(), self.lease)
    }
}

/// An acquired [`Lock`]. Dropping it releases the lock in the background. Before you close the
/// client or exit, call [`release`](Self::release) instead.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let guard = client.lock("lock:report").acquire().await?;
/// drop(guard);
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    lease: Lease,
    token: u64,
}

impl LockGuard {
    /// Returns the [fencing token](Lock#fencing). Tokens increase, but are not consecutive.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let lock = client.lock("lock:report");
    /// let first = lock.acquire().await?.token();
    /// assert!(lock.acquire().await?.token() > first);
    /// # Ok(()) });
    /// ```
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns `false` once the lock is [lost](Self::lost). Performs no I/O.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let guard = client.lock("lock:report").acquire().await?;
    /// assert!(guard.is_held());
    /// # Ok(()) });
    /// ```
    pub fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// Waits until the lock is lost, which is final. This method is cancel safe. See [`Lock`] for
    /// an example.
    ///
    /// The lock is lost when a renewal is refused, or 90% of a lease after the last successful
    /// request was *sent*. The holder therefore learns of it before the lease expires, even if the
    /// server does not answer.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Releases the lock, unless it has another owner by now. Returns `false` if the lock may have
    /// been lost before this call.
    ///
    /// Fails like any command. The release then continues in the background.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let guard = client.lock("lock:report").acquire().await?;
    /// assert!(guard.release().await?);
    /// # Ok(()) });
    /// ```
    pub async fn release(self) -> Result<bool> {
        let was_held = self.is_held();
        Ok(self.lease.finish("release", &[]).await? && was_held)
    }
}

/// The lease ends at the field `expires` instead of the TTL, so that the token outlives it. Times
/// are Unix microseconds, which Lua's numbers represent exactly until the year 2255.
static SCRIPT: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local key, operation, caller = KEYS[1], ARGV[1], ARGV[2]
        local owner, token, expires = unpack(redis.call('HMGET', key, 'owner', 'token', 'expires'))
        if operation == 'release' then
            if owner ~= caller then return 0 end
            redis.call('HDEL', key, 'expires')
            return 1
        end
        local time = redis.call('TIME')
        local now = time[1] * 1000000 + time[2]
        local is_taken = now < (tonumber(expires) or 0)
        token = tonumber(token) or 0
        if not (is_taken and owner == caller) then
            if operation == 'renew' then return 0 end
            if is_taken then return owner end
            token = math.max(token + 1, now)
        end
        expires = now + ARGV[3] * 1000
        local function digits(number) return string.format('%.0f', number) end
        redis.call('HSET', key, 'owner', caller, 'token', digits(token), 'expires', digits(expires))
        redis.call('PEXPIREAT', key, digits(math.max(expires, token) / 1000 + 60000))
        return operation == 'renew' and 1 or token",
    )
});
