//! Cluster-wide key scans.
//!
//! `SCAN` returns every key that exists throughout the scan at least once, but only within one
//! node. To extend this guarantee to a cluster whose slots move, the client tracks each slot. A
//! slot is complete once a node that owned it for its whole scan has been scanned.
//!
//! At the end, the client refreshes the topology and rescans any moved slots on their new owners.
//! If slots keep moving or no node responds, the scan returns an error instead of ending normally.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use tokio::time::{Instant, sleep};

use crate::addr::NodeAddr;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::request::Route;
use crate::slot::{SLOT_COUNT, Slot};
use crate::topology::hints::Hint;
use crate::topology::rate_limiter::REFILL_INTERVAL;
use crate::topology::{Kind, Snapshot};

/// Maximum number of topology checks before the scan reports that it is incomplete.
const CHECKS_MAX: u32 = 5;
/// The interval for polling whether a topology refresh has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Options for [`Client::scan_with`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::ScanOptions;
/// client.set("user:1", "Ada").await?;
/// let users = client.scan_with(ScanOptions::new().matching("user:*").count(1000));
/// assert_eq!(users.all().await?, ["user:1"]);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, Default)]
pub struct ScanOptions {
    pattern: Option<String>,
    count: Option<u64>,
    kind: Option<String>,
}

/// A scan in progress. Created by [`Client::scan`] or [`Client::scan_with`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::ScanOptions;
/// let mut scan = client.scan_with(ScanOptions::new().matching("user:*").count(500));
/// while let Some(key) = scan.next().await {
///     println!("{:?}", key?);
/// }
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a scan does nothing until next() is awaited"]
pub struct Scan<'c> {
    client: &'c Client,
    options: ScanOptions,
    /// For each slot, the node on which it was completely scanned.
    scanned_on: Vec<Option<NodeAddr>>,
    current: Option<NodeScan>,
    keys: VecDeque<Bytes>,
    checks: u32,
    is_finished: bool,
}

/// The scan of one node.
#[derive(Debug)]
struct NodeScan {
    addr: NodeAddr,
    cursor: u64,
    /// The incomplete slots that the node owned when its scan started.
    slots: Vec<Slot>,
}

impl ScanOptions {
    /// Creates options that match all keys.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let all = client.scan_with(tsubame_client::ScanOptions::new()).all().await?;
    /// assert!(all.is_empty());
    /// # Ok(()) });
    /// ```
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns only keys that match a glob-style pattern (`MATCH`).
    ///
    /// ```
    /// let options = tsubame_client::ScanOptions::new().matching("user:*");
    /// ```
    pub fn matching(mut self, pattern: &str) -> Self {
        self.pattern = Some(pattern.to_owned());
        self
    }

    /// Sets the approximate number of keys that a server examines per request (`COUNT`).
    ///
    /// ```
    /// let options = tsubame_client::ScanOptions::new().count(1000);
    /// ```
    pub fn count(mut self, count: u64) -> Self {
        self.count = Some(count);
        self
    }

    /// Returns only keys of one type, such as `hash` (`TYPE`).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("list", ["x"]).await?;
    /// client.set("text", "x").await?;
    /// let lists = tsubame_client::ScanOptions::new().of_type("list");
    /// assert_eq!(client.scan_with(lists).all().await?, ["list"]);
    /// # Ok(()) });
    /// ```
    pub fn of_type(mut self, kind: &str) -> Self {
        self.kind = Some(kind.to_owned());
        self
    }
}

impl Client {
    /// Scans the keys of all primaries.
    ///
    /// A key that exists throughout the scan is returned at least once, even if its slot moves. A
    /// key may be returned more than once. If the client cannot confirm that the scan is complete,
    /// it yields [`Error::ScanIncomplete`].
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("a", 1).await?;
    /// let mut scan = client.scan();
    /// while let Some(key) = scan.next().await {
    ///     assert_eq!(key?, "a");
    /// }
    /// # Ok(()) });
    /// ```
    pub fn scan(&self) -> Scan<'_> {
        self.scan_with(ScanOptions::default())
    }

    /// Like [`Client::scan`], but with a pattern, type filter or page size.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let options = tsubame_client::ScanOptions::new().matching("user:*");
    /// assert!(client.scan_with(options).all().await?.is_empty());
    /// # Ok(()) });
    /// ```
    pub fn scan_with(&self, options: ScanOptions) -> Scan<'_> {
        Scan {
            client: self,
            options,
            scanned_on: vec![None; SLOT_COUNT],
            current: None,
            keys: VecDeque::new(),
            checks: 0,
            is_finished: false,
        }
    }
}

impl<'c> Scan<'c> {
    /// Converts the scan into a [`Stream`](futures_core::Stream).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// # client.set("a", 1).await?;
    /// let mut keys = client.scan().into_stream();
    /// // `keys.next().await` with the `StreamExt` of futures or tokio-stream; in plain Rust:
    /// use futures_core::Stream;
    /// use std::{future::poll_fn, pin::Pin};
    /// let first = poll_fn(|cx| Pin::new(&mut keys).poll_next(cx)).await;
    /// assert_eq!(first.unwrap()?, "a");
    /// # Ok(()) });
    /// ```
    pub fn into_stream(self) -> ScanStream<'c> {
        ScanStream { future: Some(next_future(self)) }
    }

    /// Returns the next key, or `None` when the scan is complete.
    ///
    /// The scan can continue after an error. It then scans the slots of the failed node again from
    /// the start.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("user:1", "Ada").await?;
    /// let mut scan = client.scan_with(tsubame_client::ScanOptions::new().matching("user:*"));
    /// assert_eq!(scan.next().await.unwrap()?, "user:1");
    /// assert!(scan.next().await.is_none());
    /// # Ok(()) });
    /// ```
    pub async fn next(&mut self) -> Option<Result<Bytes>> {
        loop {
            if let Some(key) = self.keys.pop_front() {
                return Some(Ok(key));
            }
            if self.is_finished {
                return None;
            }
            if let Err(error) = self.advance().await {
                self.current = None;
                return Some(Err(error));
            }
        }
    }

    /// Collects all remaining keys, or returns the first error.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("a", 1).await?;
    /// assert_eq!(client.scan().all().await?, ["a"]);
    /// # Ok(()) });
    /// ```
    pub async fn all(mut self) -> Result<Vec<Bytes>> {
        let mut keys = Vec::new();
        while let Some(key) = self.next().await {
            keys.push(key?);
        }
        Ok(keys)
    }

    /// Fetches one page from the current node, or verifies the topology if no slots remain.
    async fn advance(&mut self) -> Result<()> {
        let core = self.client.core();
        drop(core.admit(Instant::now() + core.config.timeout).await?);
        let snapshot = self.client.topology();
        if self.current.is_none() {
            self.current = self.next_node(&snapshot);
        }
        let Some(current) = &mut self.current else { return self.verify_topology().await };
        let mut command = self.client.cmd("SCAN").arg(current.cursor);
        if let Some(pattern) = &self.options.pattern {
            command = command.arg("MATCH").arg(pattern);
        }
        if let Some(count) = self.options.count {
            command = command.arg("COUNT").arg(count);
        }
        if let Some(kind) = &self.options.kind {
            command = command.arg("TYPE").arg(kind);
        }
        let route = Route::Node(current.addr.clone());
        let (cursor, keys) = command.on(route).idempotent().as_::<(u64, Vec<Bytes>)>().await?;
        // The keys of completed slots have already been returned.
        let scanned_on = &self.scanned_on;
        self.keys
            .extend(keys.into_iter().filter(|key| scanned_on[Slot::of(key).index()].is_none()));
        current.cursor = cursor;
        if cursor == 0 {
            let snapshot = self.client.topology();
            for slot in std::mem::take(&mut current.slots) {
                if snapshot.primary_addr(slot) == Some(&current.addr) {
                    self.scanned_on[slot.index()] = Some(current.addr.clone());
                }
            }
            self.current = None;
        }
        Ok(())
    }

    /// Returns a scan of the next node that owns incomplete slots.
    fn next_node(&self, snapshot: &Snapshot) -> Option<NodeScan> {
        let mut slots = Slot::all().filter(|slot| self.scanned_on[slot.index()].is_none());
        let addr = slots.find_map(|slot| snapshot.primary_addr(slot))?.clone();
        let slots = Slot::all()
            .filter(|slot| self.scanned_on[slot.index()].is_none())
            .filter(|slot| snapshot.primary_addr(*slot) == Some(&addr))
            .collect();
        Some(NodeScan { addr, cursor: 0, slots })
    }

    /// Refreshes the topology after all slots have been scanned, and marks moved slots as
    /// incomplete.
    async fn verify_topology(&mut self) -> Result<()> {
        if self.client.topology().kind() == Kind::Standalone {
            self.is_finished = true;
            return Ok(());
        }
        if self.checks == CHECKS_MAX {
            // A caller that continues after the error gets a new set of attempts.
            self.checks = 0;
            return Err(Error::ScanIncomplete { cause: "slots kept moving" });
        }
        self.checks += 1;
        // Wait for a new request, because the reply to an earlier one may predate the last page.
        let requests_before = self.client.stats().topology_requests;
        let is_settled = || self.client.stats().topology_settled > requests_before;
        self.client.core().hints.raise(Hint::User);
        // Allow one refill interval for the rate limiter, plus the timeout for the reply.
        let deadline = Instant::now() + self.client.core().config.timeout + REFILL_INTERVAL;
        while !is_settled() {
            if Instant::now() >= deadline {
                return Err(Error::ScanIncomplete { cause: "no node confirmed the topology" });
            }
            sleep(POLL_INTERVAL).await;
        }
        let snapshot = self.client.topology();
        self.is_finished = true;
        for slot in Slot::all() {
            let scanned_on = &mut self.scanned_on[slot.index()];
            let owner = snapshot.primary_addr(slot);
            if owner.is_some() && scanned_on.as_ref() != owner {
                *scanned_on = None;
                self.is_finished = false;
            }
        }
        Ok(())
    }
}

type NextKey = Option<Result<Bytes>>;
type NextFuture<'c> = Pin<Box<dyn Future<Output = (Scan<'c>, NextKey)> + Send + 'c>>;

/// A [`Scan`] as a stream. Created by [`Scan::into_stream`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let stream: tsubame_client::ScanStream<'_> = client.scan().into_stream();
/// # Ok(()) });
/// ```
pub struct ScanStream<'c> {
    /// The future of the next item, or `None` after the end.
    future: Option<NextFuture<'c>>,
}

impl fmt::Debug for ScanStream<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScanStream").field("ended", &self.future.is_none()).finish()
    }
}

fn next_future(mut scan: Scan<'_>) -> NextFuture<'_> {
    Box::pin(async move {
        let item = scan.next().await;
        (scan, item)
    })
}

impl Stream for ScanStream<'_> {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextKey> {
        let Some(next) = &mut self.future else { return Poll::Ready(None) };
        let (scan, item) = ready!(next.as_mut().poll(cx));
        self.future = item.is_some().then(|| next_future(scan));
        Poll::Ready(item)
    }
}
