//! Lua scripts, invoked by hash. The source is sent only if the server does not have the script.

use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use sha1::{Digest, Sha1};
use tokio::time::Instant;

use crate::builder::FOREVER;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::observe::OperationHandle;
use crate::request::{Command, Plain, Request, send_with_retries};
use crate::table::known;
use crate::value::{Arg, Args, FromReply, Milliseconds, Value};
use crate::view::Routed;

/// A Lua script and its SHA-1 digest.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::Script;
/// let add = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
/// assert_eq!(add.call(&client).key("n").arg(5).run::<i64>().await?, 5);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct Script {
    source: String,
    sha1: String,
}

impl Script {
    /// Creates a script from its source. Performs no I/O.
    ///
    /// ```
    /// let script = tsubame_client::Script::new("return 1");
    /// assert_eq!(script.sha1(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    /// ```
    pub fn new(source: &str) -> Self {
        let sha1 = Sha1::digest(source).iter().map(|byte| format!("{byte:02x}")).collect();
        Self { source: source.to_owned(), sha1 }
    }

    /// Returns the SHA-1 digest of the source in hexadecimal, as used by `EVALSHA`.
    ///
    /// ```
    /// assert_eq!(tsubame_client::Script::new("return 1").sha1().len(), 40);
    /// ```
    pub fn sha1(&self) -> &str {
        &self.sha1
    }

    /// Returns the source code.
    ///
    /// ```
    /// assert_eq!(tsubame_client::Script::new("return 1").source(), "return 1");
    /// ```
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Starts building a call. Add the keys and arguments, then call [`run`](ScriptCall::run).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let script = tsubame_client::Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
    /// let n: i64 = script.call(&client).key("counter").arg(5).run().await?;
    /// # Ok(()) });
    /// ```
    pub fn call<'a>(&'a self, client: &'a Client) -> ScriptCall<'a> {
        ScriptCall {
            script: self,
            client,
            keys: Vec::new(),
            args: Vec::new(),
            is_read_only: false,
            timeout: None,
            reply: PhantomData,
        }
    }
}

/// A builder for one call of a [`Script`]. Created by [`Script::call`].
///
/// Await it, or push it into a batch or transaction. There it is sent as `EVAL` with its source,
/// because a second attempt after `NOSCRIPT` would change the order of the commands.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let script = tsubame_client::Script::new("return ARGV[1]");
/// let call = script.call(&client).key("k").arg("hi");
/// assert_eq!(call.run::<String>().await?, "hi");
/// # Ok(()) });
/// ```
#[derive(Debug)]
#[must_use = "a call does nothing until it is run"]
pub struct ScriptCall<'a, T = Value> {
    script: &'a Script,
    client: &'a Client,
    keys: Vec<Vec<u8>>,
    args: Vec<Vec<u8>>,
    is_read_only: bool,
    timeout: Option<Duration>,
    reply: PhantomData<fn() -> T>,
}

fn encode_arg(arg: impl Arg) -> Vec<u8> {
    let mut body = crate::request::Body::default();
    arg.write(crate::value::ArgWriter::new(&mut body));
    body.args().next().unwrap_or_default().to_vec()
}

impl<'a, T> ScriptCall<'a, T> {
    /// Appends a key to `KEYS`. In a cluster, all keys must be in the same slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let script = tsubame_client::Script::new("return KEYS[1]");
    /// assert_eq!(script.call(&client).key("k").run::<String>().await?, "k");
    /// # Ok(()) });
    /// ```
    pub fn key(mut self, key: impl Arg) -> Self {
        self.keys.push(encode_arg(key));
        self
    }

    /// Appends an argument to `ARGV`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let script = tsubame_client::Script::new("return ARGV[1] + ARGV[2]");
    /// assert_eq!(script.call(&client).key("k").arg(1).arg(2).run::<i64>().await?, 3);
    /// # Ok(()) });
    /// ```
    pub fn arg(mut self, arg: impl Arg) -> Self {
        self.args.push(encode_arg(arg));
        self
    }

    /// Appends one key or a list of keys to `KEYS`.
    pub fn keys<M>(self, keys: impl Args<M>) -> Self {
        keys.each().fold(self, Self::key)
    }

    /// Appends one argument or a list of arguments to `ARGV`.
    pub fn args<M>(self, args: impl Args<M>) -> Self {
        args.each().fold(self, Self::arg)
    }

    /// Sets the timeout for this call. See [`Command::timeout`].
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout.min(FOREVER));
        self
    }

    /// Converts the reply to `U` when the call is awaited or is part of a batch or transaction.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let script = tsubame_client::Script::new("return #KEYS + #ARGV");
    /// let mut batch = client.batch();
    /// let count = batch.push(script.call(&client).keys(["a", "b"]).args([1, 2]).as_::<i64>());
    /// assert_eq!(batch.run().await.take(count)?, 4);
    /// # Ok(()) });
    /// ```
    pub fn as_<U: FromReply>(self) -> ScriptCall<'a, U> {
        let Self { script, client, keys, args, is_read_only, timeout, .. } = self;
        ScriptCall { script, client, keys, args, is_read_only, timeout, reply: PhantomData }
    }

    /// Declares that the script is read-only. The call then uses `EVALSHA_RO` and is retried if its
    /// reply is lost.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let script = tsubame_client::Script::new("return redis.call('GET', KEYS[1])");
    /// assert_eq!(script.call(&client).key("k").read_only().run::<Option<String>>().await?, None);
    /// # Ok(()) });
    /// ```
    pub fn read_only(mut self) -> Self {
        self.is_read_only = true;
        self
    }

    /// Runs the script with `EVALSHA` and converts the reply to `U`. If the node replies with
    /// `NOSCRIPT`, falls back to `EVAL`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let script = tsubame_client::Script::new("return 1");
    /// assert_eq!(script.call(&client).key("k").run::<i64>().await?, 1);
    /// # Ok(()) });
    /// ```
    pub async fn run<U: FromReply>(self) -> Result<U> {
        let name = if self.is_read_only { "EVALSHA_RO" } else { "EVALSHA" };
        let operation = OperationHandle::start(self.client.core(), || name.into(), 1);
        let result = self.call(&operation).await.and_then(U::from_reply);
        operation.end(result.as_ref().err());
        result
    }

    async fn call(&self, operation: &OperationHandle) -> Result<Value> {
        let core = self.client.core();
        let deadline = Instant::now() + self.timeout.unwrap_or(core.config.timeout);
        let _admission = core.admit(deadline).await?;
        let by_hash = if self.is_read_only { &known::EVALSHA_RO } else { &known::EVALSHA };
        let mut request = self.request(Request::new(by_hash), &self.script.sha1);
        request.operation = operation.clone();
        let mut endpoint = match core.route(&request.query())? {
            Routed::Node(endpoint) => endpoint,
            Routed::FanOut | Routed::Split => return Err(Error::CrossSlot),
        };
        match send_with_retries(core, &request, endpoint.clone(), deadline).await {
            Err(error) if error.code() == Some("NOSCRIPT") => {}
            result => return result,
        }
        let mut request = self.by_source();
        request.operation = operation.clone();
        if let Routed::Node(current) = core.route(&request.query())?
            && request.slot().is_some()
        {
            endpoint = current;
        }
        send_with_retries(core, &request, endpoint, deadline).await
    }

    fn by_source(&self) -> Request {
        let info = if self.is_read_only { &known::EVAL_RO } else { &known::EVAL };
        self.request(Request::new(info), &self.script.source)
    }

    fn request(&self, mut request: Request, script: &str) -> Request {
        request.timeout = self.timeout;
        request.arg(script);
        request.arg(self.keys.len());
        self.keys.iter().for_each(|key| request.key(key));
        self.args.iter().for_each(|arg| request.arg(arg));
        request
    }
}

impl<T: FromReply> ScriptCall<'_, T> {
    /// Runs the script, and waits until replicas have received its writes. See [`Command::wait`].
    pub async fn wait(self, replicas: u64, timeout: impl Milliseconds) -> Result<T> {
        Command::from(self).wait(replicas, timeout).await
    }

    /// Runs the script, and waits until its writes are fsynced. See [`Command::waitaof`].
    pub async fn waitaof(self, local: u64, replicas: u64, timeout: impl Milliseconds) -> Result<T> {
        Command::from(self).waitaof(local, replicas, timeout).await
    }
}

impl<'a, T> From<ScriptCall<'a, T>> for Command<T, Plain, &'a Client> {
    fn from(call: ScriptCall<'a, T>) -> Self {
        Command::new(call.by_source(), call.client)
    }
}

impl<'a, T: FromReply + 'a> IntoFuture for ScriptCall<'a, T> {
    type Output = Result<T>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
