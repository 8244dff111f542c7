//! Converts Rust values to command arguments.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZero;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::request::Body;

/// The destination to which [`ToArg`] writes one argument.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use tsubame_client::{ArgWriter, ToArg};
/// struct UserId(u32);
/// impl ToArg for UserId {
///     fn write_arg(&self, to: ArgWriter<'_>) {
///         to.bytes(format!("user:{}", self.0).as_bytes());
///     }
/// }
/// client.set(UserId(7), "Ada").await?;
/// assert_eq!(client.get("user:7").await?.unwrap(), "Ada");
/// # Ok(()) });
/// ```
pub struct ArgWriter<'a> {
    body: &'a mut Body,
    is_key: bool,
}

impl<'a> ArgWriter<'a> {
    pub(crate) fn new(body: &'a mut Body) -> Self {
        Self { body, is_key: false }
    }

    /// Creates a writer for a key, whose slot determines the route of the command.
    pub(crate) fn for_key(body: &'a mut Body) -> Self {
        Self { body, is_key: true }
    }

    /// Writes the argument. An implementation of [`ToArg`] must call this exactly once.
    ///
    /// ```
    /// use tsubame_client::{ArgWriter, ToArg};
    /// struct UserId(u32);
    /// impl ToArg for UserId {
    ///     fn write_arg(&self, to: ArgWriter<'_>) {
    ///         to.bytes(format!("user:{}", self.0).as_bytes());
    ///     }
    /// }
    /// ```
    pub fn bytes(self, bytes: &[u8]) {
        match self.is_key {
            true => self.body.push_key(bytes),
            false => self.body.push(bytes),
        }
    }
}

/// A type that can be used as a command argument. It is implemented for strings, byte strings,
/// numbers, IP addresses and `bool` (as 1 or 0), and you can implement it for your own types.
///
/// A `Duration` is accepted only where its unit is known. See [`Seconds`](super::Seconds) and
/// [`Milliseconds`](super::Milliseconds).
///
/// ```
/// use tsubame_client::{ArgWriter, ToArg};
/// struct UserKey(u64);
/// impl ToArg for UserKey {
///     fn write_arg(&self, out: ArgWriter<'_>) {
///         out.bytes(format!("user:{}", self.0).as_bytes());
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used as a command argument",
    note = "arguments are strings, byte strings, numbers and other types that implement `ToArg`",
    note = "a sequence of `u8` is one argument; to pass a list of numbers, map it with `u16::from`"
)]
pub trait ToArg {
    /// Writes `self` as one argument.
    fn write_arg(&self, out: ArgWriter<'_>);
}

/// A single command argument: any type that implements [`ToArg`], or `u8`.
///
/// A single `u8` is written as a number. A sequence of `u8` is a byte string, so `&[u8]` is one
/// argument and not a list of numbers.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// client.set("age", 7u8).await?;
/// assert_eq!(client.get(b"age").await?.unwrap(), "7");
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used as a command argument",
    note = "arguments are strings, byte strings, numbers and other types that implement `ToArg`",
    note = "a `Duration` is accepted only by parameters that take a relative time"
)]
pub trait Arg {
    #[doc(hidden)]
    fn write(&self, out: ArgWriter<'_>);
}

impl<T: ToArg + ?Sized> Arg for T {
    fn write(&self, out: ArgWriter<'_>) {
        self.write_arg(out);
    }
}

impl Arg for u8 {
    fn write(&self, out: ArgWriter<'_>) {
        u16::from(*self).write_arg(out);
    }
}

impl Arg for &u8 {
    fn write(&self, out: ArgWriter<'_>) {
        u16::from(**self).write_arg(out);
    }
}

macro_rules! pointers {
    ($($t:ty),*) => {$(
        impl<T: ToArg + ?Sized> ToArg for $t {
            fn write_arg(&self, out: ArgWriter<'_>) {
                (**self).write_arg(out);
            }
        }
    )*};
}
pointers!(&T, &mut T, Box<T>, Rc<T>, Arc<T>);

macro_rules! as_bytes {
    ($($t:ty),*) => {$(
        impl ToArg for $t {
            fn write_arg(&self, out: ArgWriter<'_>) {
                out.bytes(self.as_ref());
            }
        }
    )*};
}
as_bytes!([u8], Vec<u8>, Bytes, BytesMut);

impl ToArg for str {
    fn write_arg(&self, out: ArgWriter<'_>) {
        out.bytes(self.as_bytes());
    }
}

impl ToArg for String {
    fn write_arg(&self, out: ArgWriter<'_>) {
        out.bytes(self.as_bytes());
    }
}

impl<const N: usize> ToArg for [u8; N] {
    fn write_arg(&self, out: ArgWriter<'_>) {
        out.bytes(self);
    }
}

impl<T: ToArg + ToOwned + ?Sized> ToArg for Cow<'_, T> {
    fn write_arg(&self, out: ArgWriter<'_>) {
        (**self).write_arg(out);
    }
}

macro_rules! integers {
    ($($t:ty),*) => {$(
        impl ToArg for $t {
            fn write_arg(&self, out: ArgWriter<'_>) {
                out.bytes(itoa::Buffer::new().format(*self).as_bytes());
            }
        }
    )*};
}
integers!(i8, i16, i32, i64, isize, u16, u32, u64, usize, i128, u128);

macro_rules! non_zero {
    ($($t:ty),*) => {$(
        impl ToArg for NonZero<$t> {
            fn write_arg(&self, out: ArgWriter<'_>) {
                self.get().write(out);
            }
        }
    )*};
}
non_zero!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize, i128, u128);

macro_rules! as_text {
    ($($t:ty),*) => {$(
        impl ToArg for $t {
            fn write_arg(&self, out: ArgWriter<'_>) {
                out.bytes(self.to_string().as_bytes());
            }
        }
    )*};
}
as_text!(IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr);

impl ToArg for bool {
    fn write_arg(&self, out: ArgWriter<'_>) {
        out.bytes(if *self { b"1" } else { b"0" });
    }
}

impl ToArg for char {
    fn write_arg(&self, out: ArgWriter<'_>) {
        out.bytes(self.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

impl ToArg for f64 {
    fn write_arg(&self, out: ArgWriter<'_>) {
        // ryu formats infinities as `inf` and `-inf`, which servers accept. Only a time series
        // accepts `NaN`.
        let mut buffer = ryu::Buffer::new();
        out.bytes(buffer.format(*self).as_bytes());
    }
}

impl ToArg for f32 {
    fn write_arg(&self, out: ArgWriter<'_>) {
        let mut buffer = ryu::Buffer::new();
        out.bytes(buffer.format(*self).as_bytes());
    }
}
