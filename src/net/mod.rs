//! Sockets and the event loop of a worker.
//!
//! Each worker waits for readiness, reads all ready connections into one input buffer, runs the
//! complete requests in windows, and sends each connection's replies with one system call. A
//! connection is plain data in a slab, not a task. This module does not know what commands do;
//! `dispatch` runs them. See `docs/internals/networking.md` for the design.

mod conn;
mod conns;
mod event_loop;
mod invalidation_fence;
mod output_queue;
mod round;
mod socket_batch;

pub use event_loop::EventLoop;
