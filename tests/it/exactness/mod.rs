//! Concurrency tests: check what clients observe of each other on a loaded server with 1, 2 and 4
//! threads.
//!
//! Each test runs in rounds. In a round, clients send commands chosen by a seed and record their
//! requests and replies. The combined history is then checked. No check depends on speed. A round
//! is limited in commands and a test in time: `TSUBAME_EXACTNESS_SECONDS` (default 1) sets the
//! duration of each test. A failure reports the seed of its round, the number of violations and the
//! commands around the first one. `TSUBAME_EXACTNESS_SEED` repeats a seed.
//!
//! A server that executes one command at a time passes by construction. Set `TSUBAME_TEST_SERVER`
//! to run the tests against Valkey.

mod acl;
mod blocking;
mod client_caching;
mod expiry;
mod harness;
mod heavy;
mod keyspace_wide;
mod lost_updates;
mod oplog_replay;
mod pipelines;
mod pubsub_order;
mod transfers;
mod unsubscribe;
