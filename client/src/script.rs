//! Lua scripts, invoked by hash. The source is sent only if the server does not have the script.

use sha1::{Digest, Sha1};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::observe::OperationHandle;
use crate::request::{Request, send_with_retries};
use crate::table::known;
use crate::value::{Arg, FromReply, Value};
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
        ScriptCall { script: self, client, keys: Vec::new(), args: Vec::new(), is_read_only: false }
    }
}

/// A builder for one call of a [`Script`]. Created by [`Script::call`].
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
pub struct ScriptCall<'a> {
    script: &'a Script,
    client: &'a Client,
    keys: Vec<Vec<u8>>,
    args: Vec<Vec<u8>>,
    is_read_only: bool,
}

fn encode_arg(arg: impl Arg) -> Vec<u8> {
    let mut body = crate::request::Body::default();
    arg.write(crate::value::ArgWriter::new(&mut body));
    body.args().next().unwrap_or_default().to_vec()
}

impl ScriptCall<'_> {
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

    /// Runs the script with `EVALSHA` and converts the reply to `T`. If the node replies with
    /// `NOSCRIPT`, falls back to `EVAL`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let script = tsubame_client::Script::new("return 1");
    /// assert_eq!(script.call(&client).key("k").run::<i64>().await?, 1);
    /// # Ok(()) });
    /// ```
    pub async fn run<T: FromReply>(self) -> Result<T> {
        let name = if self.is_read_only { "EVALSHA_RO" } else { "EVALSHA" };
        let operation = OperationHandle::start(self.client.core(), || name.into(), 1);
        let result = self.call(&operation).await.and_then(T::from_reply);
        operation.end(result.as_ref().err());
        result
    }

    async fn call(&self, operation: &OperationHandle) -> Result<Value> {
        let core = self.client.core();
        let deadline = Instant::now() + core.config.timeout;
        let _admission = core.lifecycle.admit(deadline)?;
        let (by_hash, by_source) = match self.is_read_only {
            false => (&known::EVALSHA, &known::EVAL),
            true => (&known::EVALSHA_RO, &known::EVAL_RO),
        };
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
        let mut request = self.request(Request::new(by_source), &self.script.source);
        request.operation = operation.clone();
        if let Routed::Node(current) = core.route(&request.query())?
            && request.slot().is_some()
        {
            endpoint = current;
        }
        send_with_retries(core, &request, endpoint, deadline).await
    }

    fn request(&self, mut request: Request, script: &str) -> Request {
        request.arg(script);
        request.arg(self.keys.len());
        self.keys.iter().for_each(|key| request.key(key));
        self.args.iter().for_each(|arg| request.arg(arg));
        request
    }
}
