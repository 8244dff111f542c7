//! The state of the continuous backup, as `INFO backup` reports it.

use std::fmt::Display;

use tsubame_base::sys::unix_ms;

/// What the `backup` thread is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Disabled,
    /// This server is a replica. Its primary uploads the backup.
    Standby,
    /// The data set is loading, or the cluster is down.
    Waiting,
    Snapshotting,
    Streaming,
}

/// An operation whose failure delays the backup.
#[derive(Debug, Clone, Copy)]
pub(super) enum Upload {
    Log,
    Snapshot,
}

#[derive(Debug, Clone, Default)]
pub struct Status {
    pub(super) state: State,
    /// Whether the last attempt failed, for each [`Upload`].
    is_failing: [bool; 2],
    /// The last time that can be restored. Before there is one, the time since which this server
    /// has needed a backup. `None` if it needs none.
    pub(super) restorable_ms: Option<u64>,
    /// The cluster is down, or a slot of this node is moving key by key.
    pub(super) has_missing_slots: bool,
    /// The log bytes that have not been uploaded.
    pub lag_bytes: u64,
    /// Unix times, or 0 for never.
    pub last_snapshot_ms: u64,
    pub last_upload_ms: u64,
    pub uploaded_bytes: u64,
    pub errors: u64,
    pub last_error: String,
}

impl Status {
    /// Returns the value of `backup_status`.
    pub fn name(&self) -> &'static str {
        match self.state {
            _ if self.is_failing() => "failing",
            State::Disabled => "disabled",
            State::Standby => "standby",
            State::Waiting => "waiting",
            State::Snapshotting => "snapshotting",
            State::Streaming if self.has_missing_slots => "waiting",
            State::Streaming => "streaming",
        }
    }

    pub fn is_failing(&self) -> bool {
        self.is_failing.contains(&true)
    }

    /// Returns the age of the newest state that can be restored.
    pub fn lag_ms(&self) -> u64 {
        self.restorable_ms.map_or(0, |time_ms| unix_ms().saturating_sub(time_ms))
    }

    pub(super) fn set_state(&mut self, state: State) {
        self.state = state;
        if matches!(state, State::Disabled | State::Standby) {
            (self.restorable_ms, self.is_failing) = (None, [false; 2]);
        } else {
            self.restorable_ms.get_or_insert_with(unix_ms);
        }
    }

    pub(super) fn record_success(&mut self, upload: Upload, bytes: u64) {
        if std::mem::take(&mut self.is_failing[upload as usize]) && !self.is_failing() {
            tracing::info!("Backup uploads have resumed");
        }
        self.uploaded_bytes += bytes;
        self.last_upload_ms = unix_ms();
    }

    /// Logs only the first of consecutive failures.
    pub(super) fn record_failure(&mut self, upload: Upload, error: &dyn Display) {
        if !std::mem::replace(&mut self.is_failing[upload as usize], true) {
            tracing::warn!("Backup failed, will retry: {error}");
        }
        self.record_error(error);
    }

    pub(super) fn record_error(&mut self, error: &dyn Display) {
        self.errors += 1;
        self.last_error = error.to_string().replace(['\r', '\n'], " ");
    }
}
