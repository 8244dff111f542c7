//! Server-wide diagnostics: command logs, error counts, latency events, rates and peak memory.

use std::sync::atomic::{AtomicU64, Ordering};

use super::commandlog::{CommandLog, CommandLogEntry, CommandLogKind, truncate_args};
use super::errors::ErrorStats;
use super::latency::LatencyEvents;
use super::rates::Rates;
use crate::commands::{Command, Flags};
use crate::config::Config;
use crate::protocol::Args;
use crate::session::ClientInfo;

/// Diagnostics shared by all threads. Each part has its own lock, and an ordinary command takes
/// none of them.
#[derive(Debug, Default)]
pub struct Diagnostics {
    pub commands: CommandLog,
    pub errors: ErrorStats,
    pub events: LatencyEvents,
    pub rates: Rates,
    /// The highest memory usage observed.
    memory_peak: AtomicU64,
    memory_at_start: AtomicU64,
}

/// The measured cost of a command.
#[derive(Debug, Clone, Copy)]
pub struct CommandCost {
    pub micros: u64,
    pub reply_bytes: u64,
}

impl Diagnostics {
    /// Updates the peak with the current memory usage, and returns the peak.
    pub fn update_memory_peak(&self, used: u64) -> u64 {
        self.memory_peak.fetch_max(used, Ordering::Relaxed).max(used)
    }

    /// Records the memory usage before any data is loaded.
    pub fn record_startup_memory(&self, used: u64) {
        self.memory_at_start.store(used, Ordering::Relaxed);
        self.update_memory_peak(used);
    }

    pub fn memory_at_start(&self) -> u64 {
        self.memory_at_start.load(Ordering::Relaxed)
    }

    /// Resets the statistics for `CONFIG RESETSTAT`.
    pub fn reset(&self, memory_used: u64) {
        self.errors.reset();
        self.rates.reset();
        self.memory_peak.store(memory_used, Ordering::Relaxed);
    }

    /// Adds a sample to the latency monitor if `millis` reaches `latency-monitor-threshold`.
    /// Returns `true` if it did.
    #[inline]
    pub fn record_latency(
        &self,
        config: &Config,
        event: &'static str,
        millis: u64,
        now_ms: u64,
    ) -> bool {
        let threshold = config.latency_monitor_threshold.get();
        let is_slow = threshold > 0 && millis as i64 >= threshold;
        if is_slow {
            self.events.add(event, millis, now_ms / 1000);
        }
        is_slow
    }

    /// Adds a finished command to the latency monitor and the command logs whose thresholds it
    /// reaches.
    #[inline]
    pub fn record_command(
        &self,
        config: &Config,
        command: &Command,
        args: &Args<'_>,
        client: &ClientInfo,
        cost: CommandCost,
        now_ms: u64,
    ) {
        let event = if command.flags.has(Flags::FAST) { "fast-command" } else { "command" };
        self.record_latency(config, event, cost.micros / 1000, now_ms);
        let is_over = |kind, value: u64| {
            let threshold = CommandLog::threshold(config, kind);
            threshold >= 0 && value as i64 >= threshold
        };
        let request_bytes = args.total_bytes() as u64;
        for (kind, value) in [
            (CommandLogKind::Slow, cost.micros),
            (CommandLogKind::LargeRequest, request_bytes),
            (CommandLogKind::LargeReply, cost.reply_bytes),
        ] {
            if is_over(kind, value) {
                self.log(config, kind, value, command, args, client, now_ms);
            }
        }
    }

    #[cold]
    #[expect(clippy::too_many_arguments, reason = "the cold half of record_command")]
    fn log(
        &self,
        config: &Config,
        kind: CommandLogKind,
        value: u64,
        command: &Command,
        args: &Args<'_>,
        client: &ClientInfo,
        now_ms: u64,
    ) {
        if command.flags.has(Flags::SKIP_COMMANDLOG) {
            return;
        }
        let names = client.names.lock();
        let mut args = truncate_args(config, args, |index| is_secret(command, args, index));
        // Append the trace as an argument, like other annotations, because clients expect a fixed
        // number of fields per entry.
        if let Some(trace) = &names.trace {
            args.push([&b"(trace "[..], &trace.parent, b")"].concat());
        }
        let (time, addr, name) = (now_ms / 1000, client.addr.clone(), names.name.clone());
        drop(names);
        let entry = CommandLogEntry { id: 0, time, value, args, addr, name };
        self.commands.add(config, kind, entry);
    }
}

/// Returns `true` if the argument at `index` must be redacted.
pub(crate) fn is_secret(command: &Command, args: &Args<'_>, index: usize) -> bool {
    match command.full_name.as_str() {
        "auth" => index > 0,
        "hello" => (2..index).rev().take(2).any(|at| args.is(at, "auth")),
        "config|set" => {
            index >= 3 && !index.is_multiple_of(2) && Config::is_sensitive(args.at(index - 1))
        }
        "acl|setuser" | "acl|getuser" | "acl|deluser" => index >= 2,
        "migrate" => {
            // Skip over the credentials, because a user name may look like an option.
            let mut option = 6;
            while option < index && !args.is(option, "keys") {
                let credentials = match () {
                    () if args.is(option, "auth") => 1,
                    () if args.is(option, "auth2") => 2,
                    () => 0,
                };
                if index <= option + credentials {
                    return true;
                }
                option += 1 + credentials;
            }
            false
        }
        _ => false,
    }
}
