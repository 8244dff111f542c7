//! Batches (pipelines) and their results. [`super::pipeline`](mod@super::pipeline) executes them.

use std::marker::PhantomData;
use std::time::Duration;

use super::{Command, Request, pipeline};
use crate::builder::FOREVER;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::value::{FromReply, Value};

/// A pipeline of commands that are sent together, created by [`Client::batch`].
///
/// A batch is not a transaction. Commands of other clients may run between its commands, and each
/// command has its own result. Different commands may use different slots, and those for the same
/// slot execute in order. The reads of a slot that the batch writes therefore go to its primary,
/// regardless of [`ReadFrom`](crate::ReadFrom).
///
/// A batch can end with [`wait`](crate::commands::wait) to confirm its writes.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::commands;
/// let mut batch = client.batch();
/// batch.push(commands::set("a", 1));
/// let b = batch.push(commands::incr("b"));
/// let mut replies = batch.run().await;
/// let b: i64 = replies.take(b)?;
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a batch does nothing until it is run"]
pub struct Batch<'c> {
    client: &'c Client,
    requests: Vec<Request>,
    timeout: Option<Duration>,
}

/// A typed handle for retrieving a command's result from [`Replies`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{Ticket, commands};
/// let mut batch = client.batch();
/// let n: Ticket<i64> = batch.push(commands::incr("n"));
/// assert_eq!(batch.run().await.take(n)?, 1);
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Ticket<T> {
    index: usize,
    reply: PhantomData<fn() -> T>,
}

/// The results of a batch or transaction, in command order.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let mut batch = client.batch();
/// let good = batch.push(client.incr("n"));
/// let bad = batch.push(client.lpush("n", ["x"]));
/// let mut replies = batch.run().await;
/// assert_eq!(replies.take(good)?, 1);
/// assert_eq!(replies.take(bad).unwrap_err().code(), Some("WRONGTYPE"));
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Replies {
    results: Vec<Result<Value>>,
}

impl<'c> Batch<'c> {
    pub(crate) fn new(client: &'c Client) -> Self {
        Self { client, requests: Vec::new(), timeout: None }
    }

    /// Appends a command and returns the ticket for its reply.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// let mut batch = client.batch();
    /// let n = batch.push(commands::incr("n"));
    /// let mut replies = batch.run().await;
    /// assert_eq!(replies.take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn push<T, K, E>(&mut self, command: impl Into<Command<T, K, E>>) -> Ticket<T> {
        self.requests.push(command.into().detach());
        Ticket::new(self.requests.len() - 1)
    }

    /// Returns the number of commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// batch.push(client.ping());
    /// assert_eq!(batch.len(), 1);
    /// # Ok(()) });
    /// ```
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns `true` if the batch has no commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.batch().is_empty());
    /// # Ok(()) });
    /// ```
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Sets the timeout for the whole batch, overriding the client's default.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use std::time::Duration;
    /// let mut batch = client.batch().timeout(Duration::from_secs(1));
    /// batch.push(client.incr("n"));
    /// batch.run().await;
    /// # Ok(()) });
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout.min(FOREVER));
        self
    }

    /// Sends all commands and waits for all replies. Errors are reported per command.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// (0..3).for_each(|_| drop(batch.push(client.incr("n"))));
    /// assert_eq!(batch.run().await.all::<i64>()?, [1, 2, 3]);
    /// # Ok(()) });
    /// ```
    pub async fn run(self) -> Replies {
        Replies { results: pipeline(self.client.core(), self.requests, self.timeout).await }
    }
}

impl<T> Ticket<T> {
    pub(crate) fn new(index: usize) -> Self {
        Self { index, reply: PhantomData }
    }
}

impl Replies {
    pub(crate) fn new(results: Vec<Result<Value>>) -> Self {
        Self { results }
    }

    /// Removes the result of one command and converts it to `T`. Returns [`Error::Closed`] if that
    /// result was already taken or does not exist.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// let n = batch.push(client.incr("n"));
    /// assert_eq!(batch.run().await.take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn take<T: FromReply>(&mut self, ticket: Ticket<T>) -> Result<T> {
        let result = self.results.get_mut(ticket.index);
        let result = result.map(|result| std::mem::replace(result, Err(Error::Closed)));
        result.unwrap_or(Err(Error::Closed)).and_then(T::from_reply)
    }

    /// Returns all results without converting them.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// batch.push(client.incr("n"));
    /// for result in batch.run().await.into_results() {
    ///     println!("{:?}", result?);
    /// }
    /// # Ok(()) });
    /// ```
    pub fn into_results(self) -> Vec<Result<Value>> {
        self.results
    }

    /// Converts all replies to `T`, or returns the first error.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let mut batch = client.batch();
    /// (0..2).for_each(|_| drop(batch.push(client.incr("n"))));
    /// assert_eq!(batch.run().await.all::<u8>()?, [1, 2]);
    /// # Ok(()) });
    /// ```
    pub fn all<T: FromReply>(self) -> Result<Vec<T>> {
        self.results.into_iter().map(|result| result.and_then(T::from_reply)).collect()
    }
}
