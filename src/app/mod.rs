//! Assembles the server from its parts, runs it and stops it. No other module depends on this one.

mod assemble;
mod banner;
mod check;
mod hooks;
mod log_sink;
mod run;

pub use check::check;
pub use run::{RunError, run, run_with};
