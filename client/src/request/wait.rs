//! `WAIT` and `WAITAOF`, as the end of a write, a batch or a transaction.
//!
//! These commands block their connection, and confirm the replication stream only up to its last
//! change. The writes and the wait therefore share a dedicated connection. A write that changes
//! nothing, such as a repeated `SADD`, would be confirmed at once, although its reply can reflect
//! data that no replica has. The client then sets and deletes a *marker* key before it waits.

use std::time::Duration;

use tokio::time::Instant;

use super::{Body, Command, Detached, Request, pipeline};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::node::{ExclusiveConnection, FailureReason, MultiOutcome, NodeHandle};
use crate::router::MISPLACED_WAIT;
use crate::slot::Slot;
use crate::table::{CommandInfo, known};
use crate::value::{Arg, FromReply, Milliseconds, Value};
use crate::view::Core;

/// `WAIT`: Ends a batch or transaction, and waits until `replicas` replicas have received its
/// writes, or until `timeout`. For a single write, use [`Command::wait`].
///
/// Returns the number of replicas that have, **which is less than `replicas` after a timeout**. For
/// a batch that writes to several shards, it is the smallest number. The result is an error if a
/// write failed, and [`Error::Unconfirmed`] if its connection was lost afterwards.
///
/// Anywhere else, and without a preceding write, the command is refused with [`Error::NoRoute`].
/// `timeout` extends the client's default timeout.
///
/// ```
/// # tsubame_client_testing::with_replica(async |client, _| {
/// use std::time::Duration;
/// use tsubame_client::commands;
/// let mut batch = client.batch();
/// batch.push(commands::set("order:1", "paid"));
/// let copies = batch.push(commands::wait(1, Duration::from_secs(30)));
/// assert_eq!(batch.run().await.take(copies)?, 1);
/// # Ok(()) });
/// ```
pub fn wait(replicas: impl Arg, timeout: impl Milliseconds) -> Command<u64> {
    let mut request = Request::new(&known::WAIT);
    request.arg(replicas);
    request.milliseconds(timeout);
    Command::new(request, Detached)
}

/// `WAITAOF`: Like [`wait`], but waits until the writes are fsynced to the AOF of the primary, if
/// `local` is 1, and of `replicas` replicas. Returns both counts.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::commands;
/// let mut transaction = client.atomic();
/// transaction.push(commands::set("order:1", "paid"));
/// let fsynced = transaction.push(commands::waitaof(0, 1, 10));
/// assert_eq!(transaction.run().await?.take(fsynced)?, (0, 0));
/// # Ok(()) });
/// ```
pub fn waitaof(
    local: impl Arg,
    replicas: impl Arg,
    timeout: impl Milliseconds,
) -> Command<(u64, u64)> {
    let mut request = Request::new(&known::WAITAOF);
    request.arg(local);
    request.arg(replicas);
    request.milliseconds(timeout);
    Command::new(request, Detached)
}

impl<T: FromReply, K> Command<T, K, &Client> {
    /// Executes this write, and waits until `replicas` replicas have received it (`WAIT`). It uses
    /// a dedicated connection, so it delays no other command. `timeout` extends the client's
    /// default timeout.
    ///
    /// Success also covers the data that the command found, so you can repeat an idempotent write
    /// until it is confirmed. See [Confirming a write](crate::guide::failures#confirming-a-write).
    ///
    /// ```
    /// # tsubame_client_testing::with_replica(async |client, _| {
    /// client.set("order:1", "paid").wait(1, std::time::Duration::from_secs(30)).await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unconfirmed`] if the write was executed, but too few replicas confirmed it
    /// within `timeout` or the connection was lost. Returns [`Error::NoRoute`] for a read.
    pub async fn wait(self, replicas: u64, timeout: impl Milliseconds) -> Result<T> {
        let (reply, count) = self.followed_by(wait(replicas, timeout)).await?;
        require(count, replicas, "replicas received it")?;
        T::from_reply(reply)
    }

    /// Like [`wait`](Self::wait), but waits until the write is fsynced to the AOF of the primary,
    /// if `local` is 1, and of `replicas` replicas (`WAITAOF`).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let result = client.set("order:1", "paid").waitaof(1, 0, 1000).await;
    /// assert_eq!(result.unwrap_err().kind(), "unconfirmed", "this server has no AOF");
    /// # Ok(()) });
    /// ```
    pub async fn waitaof(self, local: u64, replicas: u64, timeout: impl Milliseconds) -> Result<T> {
        let (reply, counts) = self.followed_by(waitaof(local, replicas, timeout)).await?;
        require(counts.0, local, "primaries fsynced it")?;
        require(counts.1, replicas, "replicas fsynced it")?;
        T::from_reply(reply)
    }

    async fn followed_by<W: FromReply>(self, wait: Command<W>) -> Result<(Value, W)> {
        let (core, timeout) = (self.executor.core(), self.request.timeout);
        let mut results = pipeline(core, vec![self.request, wait.request], timeout).await;
        let counts = results.remove(1);
        Ok((results.remove(0)?, W::from_reply(counts?)?))
    }
}

fn require(count: u64, required: u64, what: &str) -> Result<()> {
    match count >= required {
        true => Ok(()),
        false => Err(unconfirmed(format_args!("{count} of {required} {what} in time"))),
    }
}

fn unconfirmed(cause: impl std::fmt::Display) -> Error {
    Error::Unconfirmed { cause: cause.to_string().into() }
}

/// The `WAIT` and `WAITAOF` commands at the end of a batch or transaction.
#[derive(Default)]
pub(crate) struct Waits {
    /// Each command, with the worst of its results so far.
    commands: Vec<(Request, Option<Result<Value>>)>,
    /// The positions of the writes before them.
    writes: Vec<usize>,
}

impl Waits {
    /// Resolves `requests` and removes the waits from their end. Fails if a wait is elsewhere, has
    /// a route or follows no write.
    pub(crate) fn split_off(requests: &mut Vec<Request>) -> Result<Self> {
        requests.iter_mut().for_each(Request::resolve);
        let is_wait = |request: &Request| request.info.is_some_and(CommandInfo::is_wait);
        let Some(first) = requests.iter().position(is_wait) else { return Ok(Self::default()) };
        let waits = requests.split_off(first);
        let is_valid = waits.iter().all(|request| is_wait(request) && request.route.is_none());
        let writes: Vec<_> = (0..first).filter(|at| requests[*at].may_write()).collect();
        if !is_valid || writes.is_empty() {
            return Err(Error::NoRoute(MISPLACED_WAIT));
        }
        requests.iter_mut().for_each(|request| request.no_retry = true);
        Ok(Self { commands: waits.into_iter().map(|request| (request, None)).collect(), writes })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    fn bodies(&self) -> impl Iterator<Item = &Body> {
        self.commands.iter().map(|(request, _)| &request.body)
    }

    /// Returns the sum of the timeout arguments.
    pub(crate) fn duration(&self) -> Duration {
        let parse =
            |body: &Body| std::str::from_utf8(body.args().last()?).ok()?.parse::<u32>().ok();
        Duration::from_millis(self.bodies().filter_map(parse).map(u64::from).sum())
    }

    /// Returns the deadline of the operation. Only the default timeout is extended.
    pub(crate) fn deadline(&self, core: &Core, timeout: Option<Duration>) -> Instant {
        Instant::now() + timeout.unwrap_or_else(|| core.config.timeout + self.duration())
    }

    /// Returns what must follow `requests`, to which `node` has sent `replies`. That is nothing if
    /// no write has succeeded.
    pub(crate) fn after<'a>(
        &self,
        core: &Core,
        node: &NodeHandle,
        requests: impl Iterator<Item = &'a Request>,
        replies: &[Value],
        asking: bool,
    ) -> Confirmation {
        // An earlier change does not cover what other clients wrote in between.
        let writes = requests
            .zip(replies)
            .filter(|(request, reply)| request.may_write() && !matches!(reply, Value::Error(_)));
        let mut confirmation = Confirmation::default();
        let Some((write, reply)) = writes.last().filter(|_| !self.is_empty()) else {
            return confirmation;
        };
        if !proves_change(write, reply) {
            let key = marker_key(core, node, write);
            let (mut set, mut delete) = (Body::new(&known::SET), Body::new(&known::DEL));
            // The TTL removes the marker if `DEL` is lost or denied.
            [&key[..], b"", b"PX", b"10000"].iter().for_each(|arg| set.push(arg));
            delete.push(&key);
            for body in [set, delete] {
                confirmation.marker.extend(asking.then(|| Body::new(&known::ASKING)));
                confirmation.marker.push(body);
            }
        }
        confirmation.waits.extend(self.bodies().cloned());
        confirmation
    }

    /// Records the replies to the waits on a connection that has executed a write.
    pub(crate) fn record(&mut self, node: &NodeHandle, (values, failure): MultiOutcome) {
        let mut values = values.into_iter();
        for (_, worst) in &mut self.commands {
            let result = match values.next() {
                Some(Value::Error(error)) => Err(unconfirmed(error)),
                Some(value) => Ok(value),
                None => Err(match failure.as_ref().map(|it| &it.reason) {
                    Some(FailureReason::Timeout) => unconfirmed("timed out waiting for a reply"),
                    _ => unconfirmed(format_args!("the connection to {} was lost", node.addr())),
                }),
            };
            *worst = Some(match worst.take() {
                Some(earlier) => earlier.and_then(|earlier| Ok(minimum(earlier, result?))),
                None => result,
            });
        }
    }

    /// Appends the results of the waits. They fail if any write among the earlier `results` failed.
    pub(crate) fn append_to(self, results: &mut Vec<Result<Value>>) {
        if self.is_empty() {
            return;
        }
        let errors = self.writes.iter().filter_map(|at| results.get(*at)?.as_ref().err());
        let error = errors.clone().next().cloned().map(|first| match self.writes.len() {
            1 => first,
            total => Error::Partial { failed: errors.count(), total, first: Box::new(first) },
        });
        results.extend(self.commands.into_iter().map(|(_, worst)| {
            error.clone().map(Err).or(worst).unwrap_or(Err(Error::NoRoute(MISPLACED_WAIT)))
        }));
    }
}

/// The commands that confirm the writes of one connection.
#[derive(Default)]
pub(crate) struct Confirmation {
    /// Empty, or two halves that set and delete the marker.
    marker: Vec<Body>,
    waits: Vec<Body>,
}

impl Confirmation {
    /// Sends the commands, and extends the `outcome` of the writes by that of the waits.
    pub(crate) async fn send(
        self,
        connection: &mut ExclusiveConnection,
        outcome: &mut MultiOutcome,
        deadline: Instant,
    ) {
        if self.waits.is_empty() || outcome.1.is_some() {
            return;
        }
        let bodies: Vec<_> = self.marker.iter().chain(&self.waits).collect();
        let replies = connection.call(&bodies, Some(deadline)).await;
        let ((marker, _), (mut counts, failure)) = split_outcome(replies, self.marker.len());
        let mut set = marker.iter().take(self.marker.len() / 2);
        if let Some(refusal) = set.find(|reply| matches!(reply, Value::Error(_))) {
            counts.fill(refusal.clone());
        }
        outcome.0.extend(counts);
        outcome.1 = failure;
    }
}

/// Returns `true` if the successful `reply` shows that the server has replicated `write`.
fn proves_change(write: &Request, reply: &Value) -> bool {
    let lacks = |options: [&str; 2]| {
        let is_option = |arg| options.iter().any(|it| it.as_bytes().eq_ignore_ascii_case(arg));
        !write.body.args().any(is_option)
    };
    match write.info.map_or("", |info| info.name) {
        "DECR" | "DECRBY" | "GETSET" | "HINCRBY" | "HINCRBYFLOAT" | "HMSET" | "HSET" | "INCR"
        | "INCRBY" | "INCRBYFLOAT" | "LPUSH" | "LSET" | "MSET" | "PSETEX" | "RPUSH" | "SETEX" => {
            true
        }
        "DEL" | "EXPIRE" | "HDEL" | "HSETNX" | "LREM" | "PEXPIRE" | "SADD" | "SETNX" | "SREM"
        | "UNLINK" | "XACK" | "ZADD" | "ZREM" => matches!(reply, Value::Int(1..)),
        "GETDEL" | "LMOVE" | "LPOP" | "RPOP" => matches!(reply, Value::Bulk(_)),
        // With these options, the expiry may be in the past, or the entry may be a duplicate.
        "SET" => matches!(reply, Value::Simple(_)) && lacks(["EXAT", "PXAT"]),
        "XADD" => matches!(reply, Value::Bulk(_)) && lacks(["IDMP", "IDMPAUTO"]),
        _ => false,
    }
}

/// Returns a key in the slot of `write`. It starts with the written key, so that the same key
/// pattern of an ACL allows it.
fn marker_key(core: &Core, node: &NodeHandle, write: &Request) -> Vec<u8> {
    const INFIX: &[u8] = b":tsubame-wait:";
    let keys = write.keys();
    let marked = || write.body.args().skip(1).find(|arg| Some(Slot::of(arg)) == write.slot());
    let Some(key) = keys.first().map(|key| &key[..]).or_else(marked) else {
        let view = core.view.load();
        let slot = Slot::all().find(|slot| view.owner(*slot) == Some(node.addr()));
        return slot.unwrap_or_default().key_with_prefix(INFIX);
    };
    match key.iter().any(|byte| b"{}".contains(byte)) || key.is_empty() {
        true => Slot::of(key).key_with_prefix(&[key, INFIX].concat()),
        false => [key, INFIX, b"{", key, b"}"].concat(),
    }
}

/// Splits the outcome of `count` commands and the waits after them into the outcomes of both.
pub(crate) fn split_outcome(
    (mut values, failure): MultiOutcome,
    count: usize,
) -> (MultiOutcome, MultiOutcome) {
    let waits = values.split_off(count.min(values.len()));
    let earlier_failure = failure.clone().filter(|_| values.len() < count);
    ((values, earlier_failure), (waits, failure))
}

/// Returns the smaller count, or the element-wise smaller counts.
fn minimum(one: Value, other: Value) -> Value {
    match (one, other) {
        (Value::Int(one), Value::Int(other)) => Value::Int(one.min(other)),
        (Value::Array(one), Value::Array(other)) => {
            Value::Array(one.into_iter().zip(other).map(|(a, b)| minimum(a, b)).collect())
        }
        _ => Value::Null,
    }
}
