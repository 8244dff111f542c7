//! Tests the client against a mock cluster that sends wrong or truncated replies, stalls, rejects
//! requests and redirects.
//!
//! Scenarios H1 and H2 are in `replies`; H3 to H6, H9 to H11, H14 and H15 in `topology`; H7, H12
//! and H13 in `redirects`; H8 and failover in `failures`. `INVARIANTS.md` maps invariants to tests.
//! Tests with time limits use virtual time: everything runs in this process, so the clock only
//! advances when all tasks are idle.

#![allow(clippy::unwrap_used, reason = "tests panic on failure")]
#![allow(unreachable_pub, reason = "the mock server is written like a library")]

mod credentials;
mod deadlines;
mod detector;
mod failures;
mod malformed_replies;
mod redirects;
mod replies;
mod server;
mod slot_moves;
mod topology;
