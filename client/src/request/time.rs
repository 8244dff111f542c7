//! Appends times to a request, each in the unit of its parameter.

use std::time::Duration;

use super::Request;
use crate::table::known;
use crate::value::{ArgWriter, Milliseconds, Seconds, Timestamp};

impl Request {
    /// Appends a time in whole milliseconds.
    pub(crate) fn milliseconds(&mut self, time: impl Milliseconds) {
        time.write_milliseconds(ArgWriter::new(&mut self.body));
    }

    /// Appends a time in whole seconds.
    pub(crate) fn seconds(&mut self, time: impl Seconds) {
        time.write_seconds(ArgWriter::new(&mut self.body));
    }

    /// Appends a Unix timestamp in seconds.
    pub(crate) fn unix_s(&mut self, time: impl Timestamp) {
        time.write_timestamp(Duration::from_secs(1), ArgWriter::new(&mut self.body));
    }

    /// Appends a Unix timestamp in milliseconds.
    pub(crate) fn unix_ms(&mut self, time: impl Timestamp) {
        time.write_timestamp(Duration::from_millis(1), ArgWriter::new(&mut self.body));
    }

    /// Appends the timeout of a blocking command, in seconds with an optional fraction.
    pub(crate) fn decimal_seconds(&mut self, time: impl Seconds) {
        match time.fractional_ms() {
            // Older Redis versions truncate 0.001 seconds to 0 ms, which blocks forever.
            Some(ms) => self.arg(ms.max(2) as f64 / 1000.0),
            None => self.seconds(time),
        }
    }

    /// Appends `EX` and a time to live, or `PX` if the time has a fraction of a second.
    pub(crate) fn ex(&mut self, time: impl Seconds) {
        if let Some(ms) = time.fractional_ms() {
            self.arg("PX");
            self.arg(ms);
        } else {
            self.arg("EX");
            self.seconds(time);
        }
    }

    /// Appends a time to live to a new request whose only argument is its key. If the time has a
    /// fraction of a second, the command is replaced by its millisecond form.
    pub(crate) fn ttl(&mut self, time: impl Seconds) {
        let Some(ms) = time.fractional_ms() else { return self.seconds(time) };
        let mut precise = Self::new(match self.info.map(|info| info.name) {
            Some("EXPIRE") => &known::PEXPIRE,
            Some("HEXPIRE") => &known::HPEXPIRE,
            Some("SETEX") => &known::PSETEX,
            _ => return self.seconds(time),
        });
        precise.key(self.body.args().nth(1).expect("the key precedes the time to live"));
        precise.arg(ms);
        *self = precise;
    }
}
