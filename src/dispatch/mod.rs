//! From an argument vector to a reply: every gate a command passes, in order, and the locks under
//! which it runs.
//!
//! Two ways lead through. The *fast path* ([`fast`]) is for a command on one key of a client
//! in no special state; `net` runs whole windows of them under one set of locks. Everything else
//! takes [`process`]: lookup, arity, authentication, routing, MULTI queueing, then the locks that
//! the command's [`Run`](crate::commands::Run) asks for.
//!
//! Knows clients and commands; knows no sockets and no type of value.

mod access;
mod aside;
mod blocking;
mod call;
mod claims;
mod core;
mod cron;
mod departure;
mod exec;
mod fast;
mod flow;
mod gates;
mod hearing;
mod heavy;
mod heavy_part;
mod hot_keys;
mod listing;
mod memory;
mod monitor;
mod process;
mod redirect;
mod replay;
mod routing;
mod script;
mod slot_usage;
mod tracking;
mod turns;
mod unit;
mod watching;
mod work;

pub use self::core::{Busy, Core};
pub use blocking::{end_wait, serve_late};
pub use call::finish_wait;
pub use claims::Claims;
pub use cron::{drop_slots, ticks_per_second};
pub use departure::{Departure, end_departure};
pub use fast::{Fast, FastCommand, fast, run_fast};
pub use monitor::feed_monitors;
pub use process::{Next, process};
pub use redirect::ends_wait;
pub use replay::{Logged, ReplayFailure, SharedReplay, Steps};
pub use turns::{Pause, Resume, STACK_BYTES, Stacks, Stepper, Turn, TurnEnd};
pub use watching::end_watch;
pub use work::{Progress, TURN_US, Work};
