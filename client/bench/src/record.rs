//! Records latencies, errors and client activity.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use tsubame_client::{Error, Stats};

/// A histogram of latencies in nanoseconds, with three significant digits.
pub(crate) type Latencies = Histogram<u64>;

pub(crate) fn new_histogram() -> Latencies {
    // 100 ns is below any network latency. Values above one hour are clamped.
    Histogram::new_with_bounds(100, 3_600_000_000_000, 3).expect("the bounds are valid")
}

/// The results of a period of time. Recorders can be merged.
#[derive(Debug, Clone)]
pub(crate) struct Recorder {
    /// Latencies of successful commands, per template.
    pub(crate) commands: Vec<Latencies>,
    /// Delay between the scheduled time of a command and its sending, in an open loop.
    pub(crate) send_delay: Latencies,
    /// Number of failed commands, per template.
    pub(crate) failed: Vec<u64>,
    /// The count and the first message for each error code or kind.
    pub(crate) errors: BTreeMap<String, (u64, String)>,
    /// Number of successful commands per shard, by their first key.
    pub(crate) shards: Vec<u64>,
}

impl Recorder {
    pub(crate) fn new(commands: usize, shards: usize) -> Self {
        Self {
            commands: vec![new_histogram(); commands],
            send_delay: new_histogram(),
            failed: vec![0; commands],
            errors: BTreeMap::new(),
            shards: vec![0; shards],
        }
    }

    pub(crate) fn record_success(&mut self, template: usize, latency: Duration) {
        self.commands[template].saturating_record(nanos(latency));
    }

    pub(crate) fn record_failure(&mut self, template: usize, error: &Error) {
        self.failed[template] += 1;
        let first = || (0, error.to_string());
        self.errors.entry(error_kind(error)).or_insert_with(first).0 += 1;
    }

    pub(crate) fn record_send_delay(&mut self, delay: Duration) {
        self.send_delay.saturating_record(nanos(delay));
    }

    pub(crate) fn merge(&mut self, other: &Recorder) {
        for (sum, more) in self.commands.iter_mut().zip(&other.commands) {
            sum.add(more).expect("all histograms have the same bounds");
        }
        self.send_delay.add(&other.send_delay).expect("all histograms have the same bounds");
        add_all(&mut self.failed, &other.failed);
        add_all(&mut self.shards, &other.shards);
        for (kind, (count, first)) in &other.errors {
            self.errors.entry(kind.clone()).or_insert_with(|| (0, first.clone())).0 += count;
        }
    }

    /// Resets all values but keeps the allocations.
    pub(crate) fn clear(&mut self) {
        self.commands.iter_mut().for_each(|it| it.reset());
        self.send_delay.reset();
        self.failed.fill(0);
        self.shards.fill(0);
        self.errors.clear();
    }

    pub(crate) fn all_latencies(&self) -> Latencies {
        let mut all = new_histogram();
        for one in &self.commands {
            all.add(one).expect("all histograms have the same bounds");
        }
        all
    }

    pub(crate) fn count(&self) -> u64 {
        self.commands.iter().map(|one| one.len()).sum()
    }

    pub(crate) fn failures(&self) -> u64 {
        self.failed.iter().sum()
    }
}

fn add_all(sums: &mut [u64], more: &[u64]) {
    sums.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the server's error code, or the variant name of a client error.
fn error_kind(error: &Error) -> String {
    if let Some(code) = error.code() {
        return code.to_owned();
    }
    let name = format!("{error:?}");
    let end = name.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(name.len());
    name[..end].to_owned()
}

/// One interval of the time series.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    /// The end of the interval, relative to the start of the measurement.
    pub(crate) end: Duration,
    pub(crate) duration: Duration,
    pub(crate) count: u64,
    pub(crate) failures: u64,
    pub(crate) latencies: Latencies,
    pub(crate) shards: Vec<u64>,
    pub(crate) activity: ClientActivity,
}

macro_rules! client_activity {
    ($($name:ident: $label:literal = $($stat:ident)|+,)*) => {
        /// Counters of the client's work other than the commands themselves.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub(crate) struct ClientActivity { $($name: u64,)* }

        impl ClientActivity {
            /// Returns the increase of each counter from `before` to `after`.
            pub(crate) fn between(before: &Stats, after: &Stats) -> Self {
                Self { $($name: 0 $(+ after.$stat.saturating_sub(before.$stat))+,)* }
            }

            /// Returns the field name, the display label and the value of each counter.
            pub(crate) fn rows(&self) -> Vec<(&'static str, &'static str, u64)> {
                vec![$((stringify!($name), $label, self.$name),)*]
            }
        }
    };
}

client_activity! {
    topology_requests: "topology requests" = topology_requests,
    topology_published: "topology updates" = topology_published,
    moved: "MOVED" = moved,
    ask: "ASK" = ask,
    backoffs: "backoffs (TRYAGAIN, LOADING, ...)" = backoffs,
    retries: "retries" = retries,
    probes: "replica probes" = probes,
    dials: "connection attempts" = dials | exclusive_dials,
    disconnects: "connections lost" = disconnects,
    refused: "rejected (queue full, circuit open)" = overloaded | circuit_rejected,
    timeouts: "timeouts" = timeouts,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorders_can_be_merged() {
        let mut sum = Recorder::new(2, 1);
        let mut one = Recorder::new(2, 1);
        one.record_success(0, Duration::from_micros(10));
        one.record_success(1, Duration::from_millis(3));
        one.record_failure(1, &Error::CrossSlot);
        one.shards[0] = 3;
        sum.merge(&one);
        sum.merge(&one);
        assert_eq!((sum.count(), sum.failures(), sum.shards[0]), (4, 2, 6));
        assert_eq!(sum.errors["CrossSlot"].0, 2);
        let max = sum.all_latencies().max();
        assert!((2_990_000..3_010_000).contains(&max), "{max}");
        sum.clear();
        assert_eq!((sum.count(), sum.failures(), sum.errors.len()), (0, 0, 0));
    }

    #[test]
    fn errors_are_grouped_by_variant_name() {
        let node = "h:1".parse().unwrap();
        assert_eq!(error_kind(&Error::Overloaded { node }), "Overloaded");
        assert_eq!(error_kind(&Error::Timeout { sent: true }), "Timeout");
    }
}
