//! The logs behind `COMMANDLOG` and `SLOWLOG`: slow commands, large requests and large replies.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tsubame_base::protocol::Args;
use tsubame_config::Config;

/// Selects one of the command logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandLogKind {
    /// Slow commands. The value is in microseconds.
    Slow,
    /// Commands with large arguments. The value is in bytes.
    LargeRequest,
    /// Commands with a large reply. The value is in bytes.
    LargeReply,
}

/// A logged command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLogEntry {
    pub id: u64,
    /// Execution time as a Unix timestamp in seconds.
    pub time: u64,
    /// Microseconds or bytes, depending on the log.
    pub value: u64,
    pub args: Vec<Vec<u8>>,
    pub addr: String,
    pub name: Vec<u8>,
}

#[derive(Debug, Default)]
struct Log {
    entries: Mutex<VecDeque<CommandLogEntry>>,
    next_id: AtomicU64,
}

/// The three logs, newest entries first.
#[derive(Debug, Default)]
pub struct CommandLog([Log; 3]);

impl CommandLog {
    /// Returns the threshold at or above which a command is logged. A negative value disables the
    /// log.
    #[inline]
    pub fn threshold(config: &Config, kind: CommandLogKind) -> i64 {
        match kind {
            CommandLogKind::Slow => config.commandlog_execution_slower_than.get(),
            CommandLogKind::LargeRequest => config.commandlog_request_larger_than.get(),
            CommandLogKind::LargeReply => config.commandlog_reply_larger_than.get(),
        }
    }

    fn len_max(config: &Config, kind: CommandLogKind) -> usize {
        match kind {
            CommandLogKind::Slow => config.commandlog_slow_execution_max_len.get(),
            CommandLogKind::LargeRequest => config.commandlog_large_request_max_len.get(),
            CommandLogKind::LargeReply => config.commandlog_large_reply_max_len.get(),
        }
    }

    /// Adds an entry and drops the oldest ones beyond the maximum length.
    pub fn add(&self, config: &Config, kind: CommandLogKind, mut entry: CommandLogEntry) {
        let len_max = Self::len_max(config, kind);
        if len_max == 0 {
            // A disabled log does not consume IDs.
            return;
        }
        let log = &self.0[kind as usize];
        let mut entries = log.entries.lock();
        entry.id = log.next_id.fetch_add(1, Ordering::Relaxed);
        entries.push_front(entry);
        entries.truncate(len_max);
    }

    /// Returns the newest `count` entries.
    pub fn newest(&self, kind: CommandLogKind, count: usize) -> Vec<CommandLogEntry> {
        self.0[kind as usize].entries.lock().iter().take(count).cloned().collect()
    }

    pub fn len(&self, kind: CommandLogKind) -> usize {
        self.0[kind as usize].entries.lock().len()
    }

    pub fn reset(&self, kind: CommandLogKind) {
        self.0[kind as usize].entries.lock().clear();
    }
}

/// Copies the arguments for a log entry, limiting their number and length. `redacted` returns
/// `true` for the index of a secret.
pub fn truncate_args(
    config: &Config,
    args: &Args<'_>,
    redacted: impl Fn(usize) -> bool,
) -> Vec<Vec<u8>> {
    let args_max = config.slowlog_entry_max_argc.get();
    let arg_bytes_max = config.slowlog_entry_max_string_len.get();
    let kept = if args.len() > args_max { args_max - 1 } else { args.len() };
    let mut truncated: Vec<Vec<u8>> = (0..kept)
        .map(|index| match args.at(index) {
            _ if redacted(index) => b"(redacted)".to_vec(),
            arg if arg.len() > arg_bytes_max => {
                let more = format!("... ({} more bytes)", arg.len() - arg_bytes_max);
                [&arg[..arg_bytes_max], more.as_bytes()].concat()
            }
            arg => arg.to_vec(),
        })
        .collect();
    if kept < args.len() {
        truncated.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    truncated
}

#[cfg(test)]
mod tests {
    use tsubame_base::protocol::OwnedArgs;

    use super::*;

    fn entry(value: u64) -> CommandLogEntry {
        CommandLogEntry { id: 0, time: 0, value, args: vec![], addr: String::new(), name: vec![] }
    }

    #[test]
    fn newest_entries_come_first_and_oldest_are_dropped() {
        let (config, log) = (Config::default(), CommandLog::default());
        config.commandlog_slow_execution_max_len.store(2);
        for value in 0..3 {
            log.add(&config, CommandLogKind::Slow, entry(value));
        }
        let ids: Vec<u64> = log.newest(CommandLogKind::Slow, 10).iter().map(|e| e.id).collect();
        assert_eq!(ids, [2, 1]);
        assert_eq!(log.len(CommandLogKind::LargeReply), 0);
        log.reset(CommandLogKind::Slow);
        log.add(&config, CommandLogKind::Slow, entry(9));
        assert_eq!(log.newest(CommandLogKind::Slow, 1)[0].id, 3);
    }

    #[test]
    fn disabled_log_does_not_consume_ids() {
        let (config, log) = (Config::default(), CommandLog::default());
        config.commandlog_slow_execution_max_len.store(0);
        log.add(&config, CommandLogKind::Slow, entry(1));
        config.commandlog_slow_execution_max_len.store(2);
        log.add(&config, CommandLogKind::Slow, entry(2));
        let ids: Vec<u64> = log.newest(CommandLogKind::Slow, 10).iter().map(|e| e.id).collect();
        assert_eq!(ids, [0]);
    }

    #[test]
    fn long_commands_are_truncated() {
        let args: Vec<Vec<u8>> = (0..40).map(|n| vec![b'x'; 100 + n]).collect();
        let owned = OwnedArgs::from_slices(args.iter().map(Vec::as_slice));
        let truncated = truncate_args(&Config::default(), &owned.view(), |index| index == 1);
        assert_eq!(truncated.len(), 32);
        assert_eq!(truncated[1], b"(redacted)");
        assert!(truncated[30].ends_with(b"... (2 more bytes)"));
        assert_eq!(truncated[31], b"... (9 more arguments)");
    }
}
