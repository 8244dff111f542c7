//! Runs the real consensus service, Raft and gossip on simulated machines. A seed fixes a whole run.
//! See `docs/internals/testing.md`.

mod deployment;
mod gossip;
mod process;
mod scenarios;
mod server;
