//! An adapter that runs code written for redis-rs on this client.
//!
//! With the `compat-redis-rs` feature, [`Client::redis_rs`] returns a `redis::aio::ConnectionLike`.
//! `AsyncCommands`, `redis::cmd`, `redis::pipe` and `redis::Script` work unchanged. Unlike with the
//! cluster connection of redis-rs, a pipeline may use keys in different slots. An atomic pipeline
//! must use a single slot.
//!
//! ```
//! # #[cfg(feature = "compat-redis-rs")]
//! # tsubame_client_testing::with_url(async |url| {
//! # let work = async {
//! use redis::AsyncCommands;
//!
//! let mut connection = tsubame_client::Client::connect(&url).await?.redis_rs();
//! let _: () = connection.set("user:1", "Ada").await?;
//! let name: String = connection.get("user:1").await?;
//! assert_eq!(name, "Ada");
//! # Ok::<(), Box<dyn std::error::Error>>(()) };
//! # work.await.unwrap();
//! # Ok(()) });
//! ```

use redis::aio::ConnectionLike;
use redis::{Cmd, ErrorKind, Pipeline, RedisError, RedisFuture};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::{Error, ServerError};
use crate::request::{Request, execute_transaction, pipeline};
use crate::value::Value;

/// A redis-rs connection backed by a [`Client`]. Created by [`Client::redis_rs`]. Clones share the
/// same client.
///
/// ```
/// # tsubame_client_testing::with_url(async |url| {
/// let mut connection = tsubame_client::Client::connect(&url).await?.redis_rs();
/// let answer: String = redis::cmd("PING").query_async(&mut connection).await.unwrap();
/// assert_eq!(answer, "PONG");
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct RedisRsConnection {
    client: Client,
}

impl Client {
    /// Returns a connection for code written for redis-rs. It supports `AsyncCommands`,
    /// `redis::cmd`, `redis::pipe` and `redis::Script`. Non-atomic pipelines may use keys in
    /// different slots.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use redis::AsyncCommands;
    /// let mut connection = client.redis_rs();
    /// let visits: redis::RedisResult<i64> = connection.incr("visits", 1).await;
    /// assert_eq!(visits.unwrap(), 1);
    /// # Ok(()) });
    /// ```
    pub fn redis_rs(&self) -> RedisRsConnection {
        RedisRsConnection { client: self.clone() }
    }
}

impl ConnectionLike for RedisRsConnection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, redis::Value> {
        let request = to_request(cmd);
        Box::pin(async move {
            let core = self.client.core();
            let deadline = Instant::now() + core.config.timeout;
            core.run(request, deadline).await.map(to_redis_value).map_err(to_redis_error)
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        cmd: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<redis::Value>> {
        let requests: Vec<Request> = cmd.cmd_iter().map(to_request).collect();
        let is_atomic = cmd.is_transaction();
        Box::pin(async move {
            let core = self.client.core();
            if is_atomic {
                let results =
                    execute_transaction(core, requests, None).await.map_err(to_redis_error)?;
                let values = results.into_iter().map(transaction_result).collect();
                return Ok(vec![redis::Value::Array(values)]);
            }
            let results = pipeline(core, requests, None).await;
            results.into_iter().skip(offset).take(count).map(pipeline_result).collect()
        })
    }

    fn get_db(&self) -> i64 {
        i64::from(self.client.core().config.database)
    }
}

fn to_request(cmd: &Cmd) -> Request {
    let mut request = Request::raw("");
    // redis-rs splits `MSET` by slot without being asked to.
    request.non_atomic = true;
    for arg in cmd.args_iter() {
        match arg {
            redis::Arg::Simple(bytes) => request.arg(bytes),
            // A cursor placeholder means the first page. redis-rs requests later pages itself.
            _ => request.arg(0),
        }
    }
    request
}

/// Converts one result of a pipeline. An error reply becomes a value, and any other error fails the
/// pipeline.
fn pipeline_result(result: crate::Result<Value>) -> Result<redis::Value, RedisError> {
    match result {
        Ok(reply) => Ok(to_redis_value(reply)),
        Err(Error::Server(error)) => Ok(server_error(&error)),
        Err(other) => Err(to_redis_error(other)),
    }
}

fn transaction_result(result: crate::Result<Value>) -> redis::Value {
    match result {
        Ok(reply) => to_redis_value(reply),
        Err(Error::Server(error)) => server_error(&error),
        Err(other) => server_error(&ServerError::new(format!("ERR {other}").as_bytes())),
    }
}

fn server_error(error: &ServerError) -> redis::Value {
    // Let redis-rs construct its error type by parsing the RESP error line.
    match redis::parse_redis_value(format!("-{}\r\n", error.text()).as_bytes()) {
        Ok(value) => value,
        Err(_) => redis::Value::Nil,
    }
}

fn to_redis_value(value: Value) -> redis::Value {
    use redis::Value as Theirs;
    let all = |items: Vec<Value>| items.into_iter().map(self::to_redis_value).collect();
    match value {
        Value::Null => Theirs::Nil,
        Value::Int(n) => Theirs::Int(n),
        Value::Double(n) => Theirs::Double(n),
        Value::Bool(flag) => Theirs::Boolean(flag),
        Value::Simple(text) if &text[..] == b"OK" => Theirs::Okay,
        Value::Simple(text) => Theirs::SimpleString(String::from_utf8_lossy(&text).into_owned()),
        Value::Bulk(bytes) | Value::BigNumber(bytes) => Theirs::BulkString(bytes.to_vec()),
        Value::Verbatim(_, text) => Theirs::BulkString(text.to_vec()),
        Value::Array(items) => Theirs::Array(all(items)),
        Value::Set(items) => Theirs::Set(all(items)),
        Value::Push(items) => Theirs::Array(all(items)),
        Value::Map(pairs) => {
            let pair =
                |(key, entry_value)| (self::to_redis_value(key), self::to_redis_value(entry_value));
            Theirs::Map(pairs.into_iter().map(pair).collect())
        }
        Value::Error(error) => server_error(&error),
    }
}

fn to_redis_error(error: Error) -> RedisError {
    match error {
        Error::Server(reply) => match server_error(&reply) {
            redis::Value::ServerError(server_error) => server_error.into(),
            _ => RedisError::from((ErrorKind::Client, "error reply", reply.text().to_owned())),
        },
        Error::CrossSlot | Error::NoRoute(_) | Error::Config(_) => {
            RedisError::from((ErrorKind::Client, "not sent", error.to_string()))
        }
        other => RedisError::from(std::io::Error::other(other.to_string())),
    }
}
