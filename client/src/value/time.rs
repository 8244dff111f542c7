//! Traits for parameters that take a time.
//!
//! `Duration` does not implement [`ToArg`](super::ToArg), because parameters differ in unit.

use std::time::{Duration, SystemTime};

use super::{Arg, ArgWriter, Args, One};

/// A relative time: a number of seconds or a [`Duration`].
///
/// A `Duration` is rounded up to whole milliseconds, so it is never shortened. A time to live with
/// a fraction of a second uses the millisecond form of the command, such as `PX` or `PEXPIRE`.
///
/// `Duration::ZERO` is sent as 0, which deletes the key in `EXPIRE` and disables the timeout of a
/// blocking command. The server returns an error for a time that is out of range.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use std::time::Duration;
/// client.set("k", "v").ex(60).await?;
/// client.expire("k", Duration::from_millis(1500)).await?; // PEXPIRE k 1500
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a number of seconds nor a `Duration`"
)]
pub trait Seconds {
    /// Writes the time in seconds. A `Duration` is rounded up.
    #[doc(hidden)]
    fn write_seconds(&self, out: ArgWriter<'_>);

    /// Returns the time in milliseconds if it is a `Duration` with a fraction of a second.
    #[doc(hidden)]
    fn fractional_ms(&self) -> Option<u128> {
        None
    }
}

/// A relative time: a number of milliseconds or a [`Duration`].
///
/// A `Duration` is rounded up to whole milliseconds. Only `Duration::ZERO` is sent as 0, which
/// deletes the key in `PEXPIRE` and disables the timeout of a blocking command. The server returns
/// an error for a time that is out of range.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// client.set("k", "v").px(1500).await?;
/// client.pexpire("k", std::time::Duration::from_secs(60)).await?;
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is neither a number of milliseconds nor a `Duration`"
)]
pub trait Milliseconds {
    #[doc(hidden)]
    fn write_milliseconds(&self, out: ArgWriter<'_>);
}

/// The options of `HGETEX` and `HSETEX`: either [`Args`], or a [`Duration`] that sets the time to
/// live. A `Duration` is rounded up to whole milliseconds.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// client.hsetex("h", std::time::Duration::from_secs(60), ("a", 1)).await?;
/// client.hgetex("h", "PERSIST", "a").await?;
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(message = "`{Self}` is neither a list of options nor a `Duration`")]
pub trait ExpiryOptions<M> {
    #[doc(hidden)]
    fn for_each_option(self, write: impl FnMut(&dyn Arg));
}

/// An absolute time: a Unix timestamp in the unit of the parameter, or a [`SystemTime`], which is
/// rounded up to that unit.
///
/// ```
/// use std::time::{Duration, SystemTime};
/// let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
/// let command = tsubame_client::commands::expireat("k", tomorrow);
/// ```
#[diagnostic::on_unimplemented(message = "`{Self}` is neither a Unix timestamp nor a `SystemTime`")]
pub trait Timestamp {
    #[doc(hidden)]
    fn write_timestamp(&self, unit: Duration, out: ArgWriter<'_>);
}

impl<T: Arg> Timestamp for T {
    fn write_timestamp(&self, _: Duration, out: ArgWriter<'_>) {
        self.write(out);
    }
}

impl Timestamp for SystemTime {
    fn write_timestamp(&self, unit: Duration, out: ArgWriter<'_>) {
        let time = self.duration_since(Self::UNIX_EPOCH).unwrap_or_default();
        // `EXAT` and `PXAT` reject 0.
        time.as_nanos().div_ceil(unit.as_nanos()).max(1).write(out);
    }
}

impl Timestamp for &SystemTime {
    fn write_timestamp(&self, unit: Duration, out: ArgWriter<'_>) {
        (**self).write_timestamp(unit, out);
    }
}

impl<T: Arg> Seconds for T {
    fn write_seconds(&self, out: ArgWriter<'_>) {
        self.write(out);
    }
}

impl<T: Arg> Milliseconds for T {
    fn write_milliseconds(&self, out: ArgWriter<'_>) {
        self.write(out);
    }
}

impl<T: Args<M>, M> ExpiryOptions<M> for T {
    fn for_each_option(self, mut write: impl FnMut(&dyn Arg)) {
        self.each().for_each(|option| write(&option));
    }
}

macro_rules! durations {
    ($($t:ty),*) => {$(
        impl Seconds for $t {
            fn write_seconds(&self, out: ArgWriter<'_>) {
                ceil_ms(self).div_ceil(1000).write(out);
            }

            fn fractional_ms(&self) -> Option<u128> {
                (self.subsec_nanos() != 0).then(|| ceil_ms(self))
            }
        }

        impl Milliseconds for $t {
            fn write_milliseconds(&self, out: ArgWriter<'_>) {
                ceil_ms(self).write(out);
            }
        }

        impl ExpiryOptions<One> for $t {
            fn for_each_option(self, mut write: impl FnMut(&dyn Arg)) {
                write(&"PX");
                write(&ceil_ms(&self));
            }
        }
    )*};
}
durations!(Duration, &Duration);

fn ceil_ms(duration: &Duration) -> u128 {
    duration.as_nanos().div_ceil(1_000_000)
}
