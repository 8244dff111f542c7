//! Commands as values that can be configured, awaited or added to a batch.

use std::future::IntoFuture;
use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use super::{Pending, Request};
use crate::addr::NodeAddr;
use crate::blocking::Blocking;
use crate::builder::FOREVER;
use crate::cache::Cached;
use crate::client::Client;
use crate::error::Result;
use crate::replicas::ReadFrom;
use crate::slot::Slot;
use crate::value::{Arg, Args, FromReply};

/// Marks a command that is not bound to a client. See [`crate::commands`] and [`crate::Batch`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{Command, Detached, Plain, commands};
/// let command: Command<i64, Plain, Detached> = commands::incr("n");
/// assert_eq!(command.with(&client).await?, 1);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Detached;

/// Marks a command that has no command-specific options.
///
/// ```
/// use tsubame_client::{Command, Plain, commands};
/// let command: Command<i64, Plain> = commands::incr("n");
/// ```
#[derive(Debug)]
pub enum Plain {}

/// Marks a raw command, whose arguments are appended one by one. See [`Client::cmd`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{Client, Command, RawKind, Value};
/// let command: Command<Value, RawKind, &Client> = client.cmd("ECHO").arg("hi");
/// assert_eq!(command.await?.as_str(), Some("hi"));
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub enum RawKind {}

/// An explicit destination for a command, which overrides routing by key. See [`Command::on`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{Route, Slot};
/// let somewhere = Route::Slot(Slot::of(b"user:1"));
/// client.cmd("ECHO").arg("hi").on(somewhere).await?;
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// The primary that serves this slot.
    Slot(Slot),
    /// The node with this address.
    Node(NodeAddr),
    /// Any one primary.
    AnyPrimary,
    /// All primaries. The replies are merged according to the command's
    /// [`ResponsePolicy`](crate::ResponsePolicy).
    AllPrimaries,
    /// All primaries and replicas. The replies are merged according to the command's
    /// [`ResponsePolicy`](crate::ResponsePolicy).
    AllNodes,
}

/// A command whose reply is converted to `T`. It is not sent until it is awaited.
///
/// `K` determines the available options. `E` is the executor: `&Client` for commands created by a
/// client, [`Blocking`] for blocking commands, [`Cached`] for cached reads, or [`Detached`] for
/// those from [`crate::commands`].
///
/// Dropping the future does not cancel the command, unless it is a blocking command. Once queued,
/// it may still be executed, and its reply is discarded.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let command = client.set("k", "v").ex(60).nx(); // not sent yet
/// command.await?;
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a command does nothing until it is awaited"]
pub struct Command<T, K = Plain, E = Detached> {
    pub(crate) request: Request,
    pub(super) executor: E,
    kind: PhantomData<fn() -> (T, K)>,
}

impl<T, K, E> Command<T, K, E> {
    pub(crate) fn new(request: Request, executor: E) -> Self {
        Self { request, executor, kind: PhantomData }
    }

    /// Converts the reply to `U` instead of `T`. If the reply does not fit `U`, the command returns
    /// [`Error::Convert`](crate::Error::Convert).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let visits = client.get("visits").as_::<Option<u64>>().await?;
    /// # Ok(()) });
    /// ```
    pub fn as_<U: FromReply>(self) -> Command<U, K, E> {
        Command::new(self.request, self.executor)
    }

    /// Sets the timeout for this command, overriding the client's default. When it expires, the
    /// command returns [`Error::Timeout`](crate::Error::Timeout).
    ///
    /// It has no effect in a batch or transaction, which has a single timeout for all its commands.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.get("k").timeout(std::time::Duration::from_millis(200)).await?;
    /// # Ok(()) });
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.request.timeout = Some(timeout.min(FOREVER));
        self
    }

    /// Declares that the command is safe to execute twice, so that the client retries it if the
    /// connection is lost before the reply arrives.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.set("state", "done").idempotent().await?;
    /// # Ok(()) });
    /// ```
    pub fn idempotent(mut self) -> Self {
        self.request.idempotent = true;
        self
    }

    /// Prevents a retry if the command may already have been executed, even if it is read-only.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.get("k").no_retry().await?;
    /// # Ok(()) });
    /// ```
    pub fn no_retry(mut self) -> Self {
        self.request.no_retry = true;
        self
    }

    /// Sets the destination of the command.
    ///
    /// In a batch, the route must select a single node. A transaction is always routed by its keys,
    /// and returns [`Error::NoRoute`](crate::Error::NoRoute) if any of its commands has a route.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::Route;
    /// client.cmd("CONFIG SET").arg("maxmemory-samples").arg(10).on(Route::AllNodes).await?;
    /// # Ok(()) });
    /// ```
    pub fn on(mut self, route: Route) -> Self {
        self.request.route = Some(route);
        self
    }

    /// Selects the nodes that may serve this command if it is read-only, overriding the client's
    /// [`read_from`](crate::ClientBuilder::read_from).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::ReadFrom;
    /// client.get("k").read_from(ReadFrom::Any).await?;
    /// # Ok(()) });
    /// ```
    pub fn read_from(mut self, from: ReadFrom) -> Self {
        self.request.read_from = Some(from);
        self
    }

    pub(crate) fn detach(self) -> Request {
        self.request
    }
}

impl<T, K> Command<T, K, Detached> {
    /// Binds the command to a client, so that it can be awaited.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let command = tsubame_client::commands::incr("n");
    /// let n = command.with(&client).await?;
    /// # Ok(()) });
    /// ```
    pub fn with(self, client: &Client) -> Command<T, K, &Client> {
        Command::new(self.request, client)
    }
}

impl<T, E> Command<T, RawKind, E> {
    /// Appends a key. The keys determine the node that receives the command.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cmd("SET").key("k").arg("v").await?;
    /// # Ok(()) });
    /// ```
    pub fn key(mut self, key: impl Arg) -> Self {
        self.request.key(key);
        self
    }

    /// Appends an argument.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let text: String = client.cmd("ECHO").arg(7).as_().await?;
    /// assert_eq!(text, "7");
    /// # Ok(()) });
    /// ```
    pub fn arg(mut self, arg: impl Arg) -> Self {
        self.request.arg(arg);
        self
    }

    /// Appends each key of a list. The keys determine the node that receives the command.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cmd("DEL").keys(["a", "b"]).await?;
    /// # Ok(()) });
    /// ```
    pub fn keys<M>(mut self, keys: impl Args<M>) -> Self {
        keys.each().for_each(|key| self.request.key(key));
        self
    }

    /// Appends each argument of a list.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.cmd("RPUSH").key("l").args(["a", "b"]).await?;
    /// # Ok(()) });
    /// ```
    pub fn args<M>(mut self, args: impl Args<M>) -> Self {
        args.each().for_each(|arg| self.request.arg(arg));
        self
    }
}

impl<'c, T: FromReply, K> IntoFuture for Command<T, K, &'c Client> {
    type Output = Result<T>;
    type IntoFuture = Pending<'c, T>;

    fn into_future(self) -> Pending<'c, T> {
        Pending::new(self.executor.core(), self.request)
    }
}

impl<'c, T: FromReply + 'c, K> IntoFuture for Command<T, K, Blocking<'c>> {
    type Output = Result<T>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<T>> + Send + 'c>>;

    fn into_future(self) -> Self::IntoFuture {
        let (blocking, command) = (self.executor, Command::<T>::new(self.request, Detached));
        Box::pin(async move { blocking.run(command).await })
    }
}

impl<'c, T: FromReply + 'c, K> IntoFuture for Command<T, K, Cached<'c>> {
    type Output = Result<T>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<T>> + Send + 'c>>;

    fn into_future(self) -> Self::IntoFuture {
        let (cached, command) = (self.executor, Command::<T>::new(self.request, Detached));
        Box::pin(async move { cached.run(command).await })
    }
}
