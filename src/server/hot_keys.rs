//! `HOTKEYS` sessions: when they start and stop, and the server's resource usage during them.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tsubame_base::sys::{cpu_seconds, unix_ms};
use tsubame_storage::stats::{HotKeyOptions, HotKeySample, HotKeySampler, HotKeys};

use super::Server;

/// Cumulative resource usage of the server.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResourceUsage {
    /// Time spent executing commands.
    pub command_us: u64,
    pub net_bytes: u64,
    pub cpu_user_ms: u64,
    pub cpu_system_ms: u64,
}

impl ResourceUsage {
    fn since(self, earlier: ResourceUsage) -> ResourceUsage {
        let ResourceUsage { command_us, net_bytes, cpu_user_ms, cpu_system_ms } = earlier;
        // Saturate, because `CONFIG RESETSTAT` may have reset the counters.
        ResourceUsage {
            command_us: self.command_us.saturating_sub(command_us),
            net_bytes: self.net_bytes.saturating_sub(net_bytes),
            cpu_user_ms: self.cpu_user_ms.saturating_sub(cpu_user_ms),
            cpu_system_ms: self.cpu_system_ms.saturating_sub(cpu_system_ms),
        }
    }
}

#[derive(Debug)]
struct Session {
    options: HotKeyOptions,
    started_ms: u64,
    at_start: ResourceUsage,
    /// The Unix time in milliseconds and the resource usage at which the session stopped.
    ended: Option<(u64, ResourceUsage)>,
}

/// The current or last `HOTKEYS` session and its samples.
#[derive(Debug)]
pub struct HotKeyTracker {
    keys: HotKeys,
    session: Mutex<Option<Session>>,
    /// Number of sessions started so far.
    session_count: AtomicU64,
}

/// The data that `HOTKEYS GET` returns.
#[derive(Debug)]
pub struct HotKeyReport {
    pub options: HotKeyOptions,
    pub is_running: bool,
    pub started_ms: u64,
    pub duration_ms: u64,
    pub usage: ResourceUsage,
    pub sample: HotKeySample,
}

impl HotKeyTracker {
    pub(crate) fn new(worker_count: usize) -> Self {
        Self {
            keys: HotKeys::new(worker_count),
            session: Mutex::new(None),
            session_count: AtomicU64::new(0),
        }
    }

    /// Updates a worker's sampler if a session has started or stopped.
    #[inline]
    pub fn sync_sampler(&self, sampler: &mut HotKeySampler) {
        sampler.refresh(&self.keys);
    }

    pub fn keys(&self) -> &HotKeys {
        &self.keys
    }
}

impl Server {
    /// Starts a session. Returns `false` if one is already running.
    pub fn start_hot_keys(&self, options: HotKeyOptions) -> bool {
        self.stop_hot_keys_if_expired();
        let tracker = &self.hot_keys;
        let mut session = tracker.session.lock();
        if session.as_ref().is_some_and(|session| session.ended.is_none()) {
            return false;
        }
        let number = tracker.session_count.fetch_add(1, Ordering::Relaxed) + 1;
        tracker.keys.start(number, options.clone());
        *session = Some(Session {
            options,
            started_ms: unix_ms(),
            at_start: self.resource_usage(),
            ended: None,
        });
        true
    }

    /// Stops the session. Returns `false` if none was running.
    pub fn stop_hot_keys(&self) -> bool {
        self.stop_hot_keys_if(|_, _| true)
    }

    /// Stops the session if its duration has elapsed. Called on every cron tick.
    pub fn stop_hot_keys_if_expired(&self) {
        self.stop_hot_keys_if(|session, now| {
            session.options.duration_ms.is_some_and(|millis| now >= session.started_ms + millis)
        });
    }

    fn stop_hot_keys_if(&self, is_over: impl FnOnce(&Session, u64) -> bool) -> bool {
        let (mut session, now) = (self.hot_keys.session.lock(), unix_ms());
        let running = session.as_mut().filter(|session| session.ended.is_none());
        let Some(session) = running.filter(|session| is_over(session, now)) else { return false };
        self.hot_keys.keys.stop();
        session.ended = Some((now, self.resource_usage()));
        true
    }

    /// Discards the last session. Returns `false` if it is still running.
    pub fn reset_hot_keys(&self) -> bool {
        let mut session = self.hot_keys.session.lock();
        let is_over = session.as_ref().is_none_or(|session| session.ended.is_some());
        if is_over {
            *session = None;
            self.hot_keys.keys.clear();
        }
        is_over
    }

    /// Returns whether the last session is still running, or `None` if there was none or it was
    /// reset.
    pub fn is_hot_keys_running(&self) -> Option<bool> {
        self.stop_hot_keys_if_expired();
        self.hot_keys.session.lock().as_ref().map(|session| session.ended.is_none())
    }

    pub fn hot_key_report(&self) -> Option<HotKeyReport> {
        self.stop_hot_keys_if_expired();
        let session = self.hot_keys.session.lock();
        let session = session.as_ref()?;
        let (end_ms, usage) = session.ended.unwrap_or_else(|| (unix_ms(), self.resource_usage()));
        Some(HotKeyReport {
            options: session.options.clone(),
            is_running: session.ended.is_none(),
            started_ms: session.started_ms,
            duration_ms: end_ms.saturating_sub(session.started_ms),
            usage: usage.since(session.at_start),
            sample: self.hot_keys.keys.merged(),
        })
    }

    fn resource_usage(&self) -> ResourceUsage {
        let (user, system) = cpu_seconds();
        let ticks = self.total(|stats| stats.busy_ticks.get());
        ResourceUsage {
            command_us: self.clock.delta_as_nanos(0, ticks) / 1000,
            net_bytes: self
                .total(|stats| stats.net_input_bytes.get() + stats.net_output_bytes.get()),
            cpu_user_ms: (user * 1000.0) as u64,
            cpu_system_ms: (system * 1000.0) as u64,
        }
    }
}
