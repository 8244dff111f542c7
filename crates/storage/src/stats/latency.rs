//! The latency monitor, which records slow events for the `LATENCY` command.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

/// Number of samples kept per event.
const SAMPLES_MAX: usize = 160;

/// The highest latency of an event within one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LatencySample {
    /// Unix seconds.
    pub time: u64,
    pub millis: u64,
}

/// The latency history of one event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LatencySeries {
    pub samples: VecDeque<LatencySample>,
    /// The all-time maximum, in milliseconds.
    pub max: u64,
    pub sum: u64,
    pub count: u64,
}

/// Latency histories by event name.
#[derive(Debug, Default)]
pub struct LatencyEvents(Mutex<BTreeMap<&'static str, LatencySeries>>);

impl LatencyEvents {
    /// Records that `event` took `millis`. The caller has already checked
    /// `latency-monitor-threshold`.
    pub fn add(&self, event: &'static str, millis: u64, time: u64) {
        let mut events = self.0.lock();
        let series = events.entry(event).or_default();
        series.max = series.max.max(millis);
        series.sum += millis;
        series.count += 1;
        match series.samples.back_mut() {
            Some(last) if last.time == time => last.millis = last.millis.max(millis),
            _ => {
                if series.samples.len() == SAMPLES_MAX {
                    series.samples.pop_front();
                }
                series.samples.push_back(LatencySample { time, millis });
            }
        }
    }

    /// Returns all events, sorted by name.
    pub fn list(&self) -> Vec<(&'static str, LatencySeries)> {
        self.0.lock().iter().map(|(name, series)| (*name, series.clone())).collect()
    }

    pub fn get(&self, event: &[u8]) -> Option<(&'static str, LatencySeries)> {
        let events = self.0.lock();
        let (name, series) = events.get_key_value(std::str::from_utf8(event).ok()?)?;
        Some((*name, series.clone()))
    }

    /// Clears one event, or all events if `event` is `None`. Returns the number of events cleared.
    pub fn reset(&self, event: Option<&[u8]>) -> usize {
        let mut events = self.0.lock();
        match event {
            None => std::mem::take(&mut *events).len(),
            Some(name) => {
                let name = std::str::from_utf8(name).unwrap_or_default();
                usize::from(events.remove(name).is_some())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_keeps_only_its_highest_sample() {
        let events = LatencyEvents::default();
        for (millis, time) in [(5, 1), (9, 1), (3, 1), (4, 2)] {
            events.add("command", millis, time);
        }
        let (_, series) = events.get(b"command").expect("the event was recorded");
        let samples: Vec<_> = series.samples.iter().map(|s| (s.time, s.millis)).collect();
        assert_eq!(samples, [(1, 9), (2, 4)]);
        assert_eq!((series.max, series.sum, series.count), (9, 21, 4));
        assert_eq!(events.reset(Some(b"other")), 0);
        assert_eq!(events.reset(None), 1);
    }
}
