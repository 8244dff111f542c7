//! Time-limited ownership of a key, which `lock` and `cache_aside` share.
//!
//! This module does not know how the key is stored. A script implements the operations, and gets
//! the operation, the owner and the duration in milliseconds as its first arguments. Each operation
//! must be safe to repeat. The script is never read-only, so it always runs on the primary.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::client::Client;
use crate::error::{Error, Executed, Result};
use crate::node::Backoff;
use crate::script::Script;
use crate::value::{FromReply, Value};

/// The start of every owner ID. No UTF-8 text starts like this.
pub(crate) const OWNER_PREFIX: &[u8] = b"\xfftsubame-lease:";

const DURATION_MIN: Duration = Duration::from_millis(100);
const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// How often an operation is sent again after its reply was lost.
const RESENDS_MAX: u32 = 2;

/// One owner's claim to a key. Dropping it releases the key in the background.
#[derive(Debug)]
pub(crate) struct Lease {
    owner: Arc<Owner>,
    runtime: Handle,
    /// Set before a request is sent, so that a cancelled request is also undone.
    needs_release: bool,
    /// The time until which the key is known to be owned. A lost lease is never extended.
    valid_until: watch::Sender<Instant>,
    renewal: Option<JoinHandle<()>>,
}

/// The result of [`Lease::acquire`].
pub(crate) enum Attempt {
    /// The script returned this integer.
    Granted(u64),
    /// The script returned this string.
    Refused(Bytes),
}

/// Returns the delays between two attempts.
pub(crate) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(10), Duration::from_millis(200))
}

impl Lease {
    pub(crate) fn new(
        client: &Client,
        script: &'static Script,
        key: Bytes,
        duration: Duration,
    ) -> Result<Self> {
        if !(DURATION_MIN..=DURATION_MAX).contains(&duration) {
            return Err(Error::Config("a lease must be between 100 ms and 24 hours".into()));
        }
        let id = [OWNER_PREFIX, format!("{:032x}", rand::random::<u128>()).as_bytes()].concat();
        Ok(Self {
            owner: Arc::new(Owner { client: client.clone(), script, key, id, duration }),
            runtime: Handle::current(),
            needs_release: false,
            valid_until: watch::Sender::new(Instant::now()),
            renewal: None,
        })
    }

    /// Makes one attempt. A granted lease is renewed until it is lost, finished or dropped.
    pub(crate) async fn acquire(&mut self) -> Result<Attempt> {
        let sent_at = Instant::now();
        let needed_release = std::mem::replace(&mut self.needs_release, true);
        let reply = self.owner.call("acquire", &[]).await.inspect_err(|error| {
            self.needs_release = needed_release || error.executed() != Executed::No;
        })?;
        if !matches!(reply, Value::Int(_)) {
            self.needs_release = false;
            return Bytes::from_reply(reply).map(Attempt::Refused);
        }
        self.valid_until.send_replace(sent_at + self.owner.validity());
        if !self.is_held() {
            return Err(Error::Timeout { sent: true });
        }
        let renewal = self.owner.clone().keep_alive(sent_at, self.valid_until.clone());
        self.renewal = Some(self.runtime.spawn(renewal));
        u64::from_reply(reply).map(Attempt::Granted)
    }

    pub(crate) fn is_held(&self) -> bool {
        // Read the clock during the borrow, so that no renewal can follow a result of `false`.
        let valid_until = self.valid_until.borrow();
        Instant::now() < *valid_until
    }

    /// Waits until the lease is lost. Does not depend on the progress of the renewal task.
    pub(crate) async fn lost(&self) {
        let mut changes = self.valid_until.subscribe();
        while self.is_held() {
            let valid_until = *changes.borrow_and_update();
            let _ = timeout_at(valid_until, changes.changed()).await;
        }
    }

    /// Runs an operation that ends the lease. Returns whether the server still knew the owner.
    pub(crate) async fn finish(mut self, operation: &str, args: &[&[u8]]) -> Result<bool> {
        let was_owner = self.owner.call(operation, args).await?;
        self.needs_release = false;
        Ok(was_owner)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(renewal) = &self.renewal {
            renewal.abort();
        }
        if self.needs_release {
            let owner = self.owner.clone();
            self.runtime.spawn(async move { timeout(owner.duration, owner.release()).await });
        }
    }
}

#[derive(Debug)]
struct Owner {
    client: Client,
    script: &'static Script,
    key: Bytes,
    id: Vec<u8>,
    duration: Duration,
}

impl Owner {
    /// Returns how long a grant is trusted. The rest allows for clock drift and late timers.
    fn validity(&self) -> Duration {
        self.duration * 9 / 10
    }

    async fn call<T: FromReply>(&self, operation: &str, args: &[&[u8]]) -> Result<T> {
        let mut lost_reply = None;
        for _ in 0..=RESENDS_MAX {
            let call = self.script.call(&self.client).key(&self.key);
            let call = call.arg(operation).arg(&self.id).arg(self.duration.as_millis());
            match args.iter().fold(call, |call, arg| call.arg(arg)).run().await {
                Err(error @ Error::MaybeExecuted { .. }) => lost_reply = Some(error),
                // A later error must not hide that an earlier attempt may have been executed.
                result => return result.map_err(|error| lost_reply.unwrap_or(error)),
            }
        }
        Err(lost_reply.expect("every attempt lost its reply"))
    }

    async fn keep_alive(self: Arc<Self>, mut sent_at: Instant, until: watch::Sender<Instant>) {
        loop {
            sleep_until(sent_at + self.duration / 3).await;
            match timeout_at(sent_at + self.validity(), self.renew()).await {
                Ok(Some(renewed_at)) => sent_at = renewed_at,
                Ok(None) | Err(_) => break,
            }
            let is_extended = until.send_if_modified(|until| {
                let is_in_time = Instant::now() < *until;
                if is_in_time {
                    *until = sent_at + self.validity();
                }
                is_in_time
            });
            if !is_extended {
                break;
            }
        }
        until.send_replace(Instant::now());
    }

    /// Returns when the successful request was sent, or `None` if the lease cannot be renewed.
    async fn renew(&self) -> Option<Instant> {
        let mut backoff = backoff();
        loop {
            let sent_at = Instant::now();
            match self.call("renew", &[]).await {
                Ok(true) => return Some(sent_at),
                Ok(false) | Err(Error::Closed) => return None,
                Err(_) => {}
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn release(&self) {
        let mut backoff = backoff();
        while self.call::<()>("release", &[]).await.is_err_and(|error| error.is_retryable()) {
            sleep(backoff.next_delay()).await;
        }
    }
}
