//! Integration tests. They talk to a real server over a socket, in RESP2 and RESP3.
#![allow(clippy::print_stdout, reason = "randomized tests print their seed")]

mod admin;
mod backup;
mod cluster;
mod compatibility;
mod differential;
mod docs;
mod exactness;
mod execution;
mod faults;
mod feed;
mod group;
mod memory;
mod migration;
mod persistence;
mod replication;
mod scripting;
mod search;
mod security;
mod strong;
mod support;
mod swarm;
mod tiered;
mod tools;
mod types;
