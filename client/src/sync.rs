//! A blocking API for programs that do not use async. Each call waits for its result.
//!
//! The client performs its I/O on its own background thread.
//!
//! ```
//! # tsubame_client_testing::with_url_blocking(|url| {
//! use tsubame_client::commands;
//! use tsubame_client::sync::Client;
//!
//! let client = Client::connect(&url)?;
//! client.run(commands::set("user:1", "Ada").ex(60))?;
//! let name: Option<String> = client.run(commands::get("user:1").as_())?;
//! assert_eq!(name.as_deref(), Some("Ada"));
//! # Ok(()) });
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::error::{Error, Result};
use crate::request::{Command, Detached, Replies, Ticket};
use crate::value::{Args, FromReply};
use crate::{ClientBuilder, Event};

/// A blocking client. Clones share the connections and the background thread.
///
/// ```
/// # tsubame_client_testing::with_url_blocking(|url| {
/// use tsubame_client::{commands, sync::Client};
/// let client = Client::connect(&url)?;
/// client.run(commands::set("user:1", "Ada"))?;
/// # Ok(()) });
/// ```
///
/// # Panics
///
/// Methods that wait for a result panic if they are called from an async context, because they
/// would block the Tokio runtime.
#[derive(Debug, Clone)]
pub struct Client {
    inner: crate::Client,
    runtime: Arc<Runtime>,
}

impl Client {
    /// Connects with the default settings. See [`ClientBuilder::url`] for the URL format.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// client.run(commands::ping())?;
    /// # Ok(()) });
    /// ```
    pub fn connect(url: &str) -> Result<Self> {
        Self::build(crate::Client::builder().url(url)?)
    }

    /// Connects with the settings of `builder`. See [`ClientBuilder::connect`] for the errors.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use std::time::Duration;
    /// let builder = tsubame_client::Client::builder().url(&url)?;
    /// let client = tsubame_client::sync::Client::build(builder.timeout(Duration::from_secs(1)))?;
    /// client.run(tsubame_client::commands::ping())?;
    /// # Ok(()) });
    /// ```
    pub fn build(builder: ClientBuilder) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("tsubame-client")
            .enable_all()
            .build()
            .map_err(|error| {
                Error::Config(format!("failed to start the background runtime: {error}"))
            })?;
        let inner = runtime.block_on(builder.connect())?;
        Ok(Self { inner, runtime: Arc::new(runtime) })
    }

    /// Executes a command and waits for its reply.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// assert_eq!(client.run(commands::incr("n"))?, 1);
    /// # Ok(()) });
    /// ```
    pub fn run<T: FromReply, K>(&self, command: Command<T, K, Detached>) -> Result<T> {
        self.runtime.block_on(command.with(&self.inner).into_future())
    }

    /// Executes a blocking command, such as `BLPOP`, on a dedicated connection.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// client.run(commands::rpush("jobs", ["one"]))?;
    /// let job = client.run_blocking(commands::blpop(["jobs"], 5))?;
    /// assert_eq!(job.unwrap().1, "one");
    /// # Ok(()) });
    /// ```
    pub fn run_blocking<T: FromReply, K>(&self, command: Command<T, K, Detached>) -> Result<T> {
        self.runtime.block_on(self.inner.blocking().run(command))
    }

    /// Creates an empty batch (pipeline). See [`Batch`](crate::Batch).
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// # let client = tsubame_client::sync::Client::connect(&url)?;
    /// use tsubame_client::commands;
    /// let mut batch = client.batch();
    /// let n = batch.push(commands::incr("n"));
    /// assert_eq!(batch.run().take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn batch(&self) -> Batch<'_> {
        Batch { client: self, inner: self.inner.batch() }
    }

    /// Creates an empty `MULTI`/`EXEC` transaction. See [`Atomic`](crate::Atomic).
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// let mut both = client.atomic();
    /// both.push(commands::incr("{x}a"));
    /// both.push(commands::incr("{x}b"));
    /// assert_eq!(both.run()?.all::<i64>()?, [1, 1]);
    /// # Ok(()) });
    /// ```
    pub fn atomic(&self) -> Atomic<'_> {
        Atomic { client: self, inner: self.inner.atomic() }
    }

    /// Subscribes to one or more channels, and waits until the server has confirmed all of them.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// let mut news = client.subscribe(["news"])?;
    /// client.run(commands::publish("news", "rain"))?;
    /// assert!(news.next(std::time::Duration::from_secs(5)).is_some());
    /// # Ok(()) });
    /// ```
    pub fn subscribe<M>(&self, channels: impl Args<M>) -> Result<Subscription> {
        let inner = self.runtime.block_on(self.inner.subscribe(channels))?;
        Ok(Subscription { inner, runtime: self.runtime.clone() })
    }

    /// Closes the client and all of its clones gracefully. See [`crate::Client::close`].
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// client.close();
    /// assert_eq!(client.run(commands::ping()).unwrap_err().kind(), "closed");
    /// # Ok(()) });
    /// ```
    pub fn close(&self) {
        self.runtime.block_on(self.inner.close());
    }

    /// Returns the underlying asynchronous client.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// println!("{:?}", client.inner().stats());
    /// # Ok(()) });
    /// ```
    pub fn inner(&self) -> &crate::Client {
        &self.inner
    }
}

/// A pipeline of commands that are sent together. Created by [`Client::batch`].
///
/// ```
/// # tsubame_client_testing::with_url_blocking(|url| {
/// use tsubame_client::{commands, sync::Client};
/// let client = Client::connect(&url)?;
/// let mut batch = client.batch();
/// batch.push(commands::incr("n"));
/// batch.run();
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a batch does nothing until it is run"]
pub struct Batch<'c> {
    client: &'c Client,
    inner: crate::Batch<'c>,
}

impl Batch<'_> {
    /// Appends a command and returns the ticket for its reply.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// let mut batch = client.batch();
    /// let n = batch.push(commands::incr("n"));
    /// assert_eq!(batch.run().take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn push<T, K, E>(&mut self, command: impl Into<Command<T, K, E>>) -> Ticket<T> {
        self.inner.push(command)
    }

    /// Sends all commands and waits for all replies. Errors are reported per command.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// let mut batch = client.batch();
    /// batch.push(commands::incr("n"));
    /// assert_eq!(batch.run().all::<i64>()?, [1]);
    /// # Ok(()) });
    /// ```
    pub fn run(self) -> Replies {
        self.client.runtime.block_on(self.inner.run())
    }
}

/// A `MULTI`/`EXEC` transaction. Created by [`Client::atomic`].
///
/// ```
/// # tsubame_client_testing::with_url_blocking(|url| {
/// use tsubame_client::{commands, sync::Client};
/// let client = Client::connect(&url)?;
/// let mut atomic = client.atomic();
/// atomic.push(commands::incr("n"));
/// atomic.run()?;
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a transaction does nothing until it is run"]
pub struct Atomic<'c> {
    client: &'c Client,
    inner: crate::Atomic<'c>,
}

impl Atomic<'_> {
    /// Appends a command and returns the ticket for its reply.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// let mut atomic = client.atomic();
    /// let n = atomic.push(commands::incr("n"));
    /// assert_eq!(atomic.run()?.take(n)?, 1);
    /// # Ok(()) });
    /// ```
    pub fn push<T, K, E>(&mut self, command: impl Into<Command<T, K, E>>) -> Ticket<T> {
        self.inner.push(command)
    }

    /// Executes the transaction. See [`Atomic::run`](crate::Atomic::run) for the errors.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// let mut atomic = client.atomic();
    /// atomic.push(commands::incr("n"));
    /// assert_eq!(atomic.run()?.all::<i64>()?, [1]);
    /// # Ok(()) });
    /// ```
    pub fn run(self) -> Result<Replies> {
        self.client.runtime.block_on(self.inner.run())
    }
}

/// A Pub/Sub subscription that yields messages and gap events. Created by [`Client::subscribe`].
/// Dropping it unsubscribes.
///
/// ```
/// # tsubame_client_testing::with_url_blocking(|url| {
/// use tsubame_client::{commands, sync::Client};
/// let client = Client::connect(&url)?;
/// let news = client.subscribe(["news"])?;
/// drop(news); // unsubscribes
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Subscription {
    inner: crate::Subscription,
    runtime: Arc<Runtime>,
}

impl Subscription {
    /// Waits up to `timeout` for the next event. Returns `None` on timeout, or after the client has
    /// been closed or dropped.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// use tsubame_client::{commands, sync::Client};
    /// let client = Client::connect(&url)?;
    /// let mut news = client.subscribe(["news"])?;
    /// assert_eq!(news.next(std::time::Duration::from_millis(10)), None);
    /// # Ok(()) });
    /// ```
    pub fn next(&mut self, timeout: Duration) -> Option<Event> {
        let next = async { tokio::time::timeout(timeout, self.inner.next()).await };
        self.runtime.block_on(next).ok().flatten()
    }

    /// Adds channels, and waits until the server has confirmed all of them. See
    /// [`SubscriptionHandle::subscribe`](crate::SubscriptionHandle::subscribe) for the errors.
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// let client = tsubame_client::sync::Client::connect(&url)?;
    /// let news = client.subscribe(["news"])?;
    /// news.subscribe(["sport"])?;
    /// # Ok(()) });
    /// ```
    pub fn subscribe<M>(&self, channels: impl Args<M>) -> Result<()> {
        self.runtime.block_on(self.inner.handle().subscribe(channels))
    }

    /// Removes channels. See
    /// [`SubscriptionHandle::unsubscribe`](crate::SubscriptionHandle::unsubscribe).
    ///
    /// ```
    /// # tsubame_client_testing::with_url_blocking(|url| {
    /// let client = tsubame_client::sync::Client::connect(&url)?;
    /// let news = client.subscribe(["news"])?;
    /// news.unsubscribe(["news"])?;
    /// # Ok(()) });
    /// ```
    pub fn unsubscribe<M>(&self, channels: impl Args<M>) -> Result<()> {
        self.runtime.block_on(self.inner.handle().unsubscribe(channels))
    }
}
