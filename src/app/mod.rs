//! Assembles the server from its parts, runs it and stops it. No other module depends on this one.

mod assemble;
mod banner;
mod hooks;
mod log_sink;
mod run;

pub use run::{RunError, run, run_with};
