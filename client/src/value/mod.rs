//! Reply values, and conversions to and from Rust types.

mod arg;
mod args;
mod convert;
mod time;

pub use arg::{Arg, ArgWriter, ToArg};
pub use args::{Args, Many, One, Tuple, Tuples};
pub use convert::FromReply;
pub use time::{ExpiryOptions, Milliseconds, Seconds, Timestamp};

use bytes::Bytes;

use crate::error::ServerError;

/// A RESP3 reply.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::Value;
/// assert_eq!(client.cmd("INCR").arg("n").await?, Value::Int(1));
/// # Ok(()) });
/// ```
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// A null reply, such as for a missing key.
    Null,
    /// A signed 64-bit integer.
    Int(i64),
    /// A floating-point number.
    Double(f64),
    /// A boolean.
    Bool(bool),
    /// A simple string, such as `OK`.
    Simple(Bytes),
    /// A binary-safe string.
    Bulk(Bytes),
    /// An integer of arbitrary size, as decimal digits.
    BigNumber(Bytes),
    /// A verbatim string with its three-letter format, such as `txt`.
    Verbatim([u8; 3], Bytes),
    /// An ordered list of values.
    Array(Vec<Value>),
    /// Key-value pairs, in the order that the server sent them.
    Map(Vec<(Value, Value)>),
    /// A collection of distinct values.
    Set(Vec<Value>),
    /// An out-of-band push message.
    Push(Vec<Value>),
    /// An error nested in another reply. A top-level error is returned as
    /// [`Error::Server`](crate::Error::Server) instead.
    Error(ServerError),
}

impl Value {
    /// Returns the bytes of a simple, bulk or verbatim string or of a big number, and otherwise
    /// `None`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cmd("ECHO").arg("hi").await?.as_bytes().unwrap(), "hi");
    /// # Ok(()) });
    /// ```
    pub fn as_bytes(&self) -> Option<&Bytes> {
        match self {
            Value::Simple(bytes)
            | Value::Bulk(bytes)
            | Value::BigNumber(bytes)
            | Value::Verbatim(_, bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Like [`Value::as_bytes`], but returns `None` if the bytes are not valid UTF-8.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cmd("ECHO").arg("hi").await?.as_str(), Some("hi"));
    /// # Ok(()) });
    /// ```
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(self.as_bytes()?).ok()
    }

    /// Returns the elements of an array, set or push message, and otherwise `None`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cmd("TIME").await?.as_slice().unwrap().len(), 2);
    /// # Ok(()) });
    /// ```
    pub fn as_slice(&self) -> Option<&[Value]> {
        match self {
            Value::Array(items) | Value::Set(items) | Value::Push(items) => Some(items),
            _ => None,
        }
    }

    /// Returns the value of an integer, or of a string that parses as an `i64`, and otherwise
    /// `None`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.cmd("INCR").arg("n").await?.as_int(), Some(1));
    /// # Ok(()) });
    /// ```
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Value::Int(n) => Some(*n),
            _ => self.as_str()?.parse().ok(),
        }
    }

    /// Describes the type of the value for error messages, without its contents.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Int(_) => "an integer",
            Value::Double(_) => "a double",
            Value::Bool(_) => "a boolean",
            Value::Simple(_) => "a simple string",
            Value::Bulk(_) => "a string",
            Value::BigNumber(_) => "a big number",
            Value::Verbatim(..) => "a verbatim string",
            Value::Array(_) => "an array",
            Value::Map(_) => "a map",
            Value::Set(_) => "a set",
            Value::Push(_) => "a push message",
            Value::Error(_) => "an error",
        }
    }
}
