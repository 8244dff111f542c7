//! Applies the configuration to the process: daemonizing, the PID file, supervisor notifications,
//! the open files limit and the process title.

mod daemon;
pub mod limits;
pub mod title;

pub use daemon::{
    PidFile, active_supervisor, daemonize, exit_with_parent, ignore_signals, notify_ready,
    notify_stopping, reexec, watch_oom_score_adj,
};
