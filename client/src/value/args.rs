//! Traits for parameters that accept either one value or a list.
//!
//! The compiler infers which of the two a type is. A byte string would be ambiguous, because it is
//! also a list of `u8`. For that reason `u8` does not implement [`ToArg`], and byte strings are
//! single values.

use super::{Arg, ToArg};

/// Marks an argument as a single value. The compiler infers this type. See [`Args`].
///
/// ```
/// use tsubame_client::{Args, One};
/// fn is_one(_: impl Args<One>) {}
/// is_one("a");
/// ```
#[derive(Debug)]
pub enum One {}

/// Marks an argument as a list of values. The compiler infers this type. See [`Args`].
///
/// ```
/// use tsubame_client::{Args, Many};
/// fn is_many(_: impl Args<Many>) {}
/// is_many(["a", "b"]);
/// ```
#[derive(Debug)]
pub enum Many {}

/// One argument or a list of arguments, such as an array, `Vec`, set or iterator. The compiler
/// infers `M` as [`One`] or [`Many`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// client.del("a").await?;
/// client.del(["a", "b"]).await?;
/// client.del((0..10).map(|n| format!("user:{n}"))).await?;
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a command argument nor a list of arguments",
    note = "arguments are strings, byte strings, numbers and other types that implement `ToArg`",
    note = "a sequence of `u8` is one argument; to pass a list of numbers, map it with `u16::from`"
)]
pub trait Args<M> {
    #[doc(hidden)]
    fn each(self) -> impl Iterator<Item = impl Arg>;
}

impl<T: Arg> Args<One> for T {
    fn each(self) -> impl Iterator<Item = impl Arg> {
        std::iter::once(self)
    }
}

impl<I: IntoIterator<Item: ToArg>> Args<Many> for I {
    fn each(self) -> impl Iterator<Item = impl Arg> {
        self.into_iter()
    }
}

/// A tuple of `N` related arguments, such as a score and a member.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let ada = (100, "ada"); // a score and its member
/// client.zadd("board", ada).await?;
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(message = "`{Self}` is not a tuple of {N} arguments")]
pub trait Tuple<const N: usize> {
    #[doc(hidden)]
    fn parts(&self) -> [&dyn Arg; N];
}

impl<A: Arg, B: Arg> Tuple<2> for (A, B) {
    fn parts(&self) -> [&dyn Arg; 2] {
        [&self.0, &self.1]
    }
}

impl<A: Arg, B: Arg, C: Arg> Tuple<3> for (A, B, C) {
    fn parts(&self) -> [&dyn Arg; 3] {
        [&self.0, &self.1, &self.2]
    }
}

impl<T: Tuple<N>, const N: usize> Tuple<N> for &T {
    fn parts(&self) -> [&dyn Arg; N] {
        (**self).parts()
    }
}

/// One tuple of `N` arguments or a list of such tuples, such as an array, `Vec`, map or iterator.
/// The compiler infers `M` as [`One`] or [`Many`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// client.hset("user:1", ("name", "Ada")).await?;
/// client.hset("user:1", [("name", "Ada"), ("city", "London")]).await?;
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a tuple of {N} arguments nor a list of such tuples"
)]
pub trait Tuples<const N: usize, M> {
    #[doc(hidden)]
    fn each(self) -> impl Iterator<Item = impl Tuple<N>>;
}

impl<T: Tuple<N>, const N: usize> Tuples<N, One> for T {
    fn each(self) -> impl Iterator<Item = impl Tuple<N>> {
        std::iter::once(self)
    }
}

impl<I: IntoIterator<Item: Tuple<N>>, const N: usize> Tuples<N, Many> for I {
    fn each(self) -> impl Iterator<Item = impl Tuple<N>> {
        self.into_iter()
    }
}
