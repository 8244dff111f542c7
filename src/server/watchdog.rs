//! Detects stalled workers, for health probes and so that the cluster can replace an unresponsive
//! node.
//!
//! A long command is not a stall, because it keeps using the CPU. A worker is stalled if it stays
//! in one loop iteration without using the CPU, for example on a hung disk.

use parking_lot::Mutex;
use tsubame_base::sys::{monotonic_ms, os, thread_cpu_seconds};

use super::Server;

/// A worker's loop iteration when it was first seen, or when it last used the CPU.
#[derive(Debug, Clone, Copy, Default)]
struct Observation {
    /// The tick at which the iteration started.
    busy_since: u64,
    cpu_seconds: f64,
    seen_ms: u64,
}

/// The last observation of each worker. Each caller has its own instance.
#[derive(Debug, Default)]
pub struct Watchdog {
    observations: Mutex<Vec<Observation>>,
}

impl Watchdog {
    /// Returns `true` if a busy worker has made no progress for more than `timeout_ms`. Must be
    /// called several times within that period.
    pub fn is_stalled(&self, server: &Server, timeout_ms: u64) -> bool {
        if !os::HAS_THREAD_CPU_TIME {
            return false;
        }
        let (mut observations, now_ms) = (self.observations.lock(), monotonic_ms());
        observations.resize_with(server.workers.stats.len(), Observation::default);
        let mut is_stalled = false;
        for (observation, stats) in observations.iter_mut().zip(&server.workers.stats) {
            let busy_since = stats.busy_since.get();
            if busy_since == 0 || busy_since != observation.busy_since {
                *observation = Observation { busy_since, cpu_seconds: -1.0, seen_ms: now_ms };
                continue;
            }
            let (user, system) = thread_cpu_seconds(stats.thread.get() as u32);
            if user + system != observation.cpu_seconds {
                *observation =
                    Observation { busy_since, cpu_seconds: user + system, seen_ms: now_ms };
            }
            is_stalled |= now_ms.saturating_sub(observation.seen_ms) > timeout_ms;
        }
        is_stalled
    }
}
