//! Sentinel: finds the primary and the replicas of a named group, and follows its failovers.
//!
//! [`Group`] is the topology source of a Sentinel client, so the topology actor schedules and
//! rate-limits discovery. In addition, [`listener`] subscribes to the events of every sentinel and
//! applies a failover without waiting for the rate limiter.
//!
//! A sentinel receives only the handshake, `PING`, `SUBSCRIBE` and the `SENTINEL` subcommands
//! `MASTER`, `GET-MASTER-ADDR-BY-NAME`, `REPLICAS` and `SENTINELS`.

mod group;
pub(crate) mod listener;
mod report;
mod settings;

pub(crate) use group::Group;
pub(crate) use settings::{POLL_INTERVAL, SentinelSettings};
