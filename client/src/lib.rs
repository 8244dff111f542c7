//! A cluster-aware client for Redis, Valkey and Tsubame.
//!
//! ```
//! # tsubame_client_testing::with_url(async |url| {
//! use tsubame_client::Client;
//!
//! // For example, "redis://10.0.0.1:7000,10.0.0.2:7000".
//! let client = Client::connect(&url).await?;
//! client.set("user:1", "Ada").await?;
//! let name: Option<String> = client.get("user:1").as_().await?;
//! assert_eq!(name.as_deref(), Some("Ada"));
//! # Ok(()) });
//! ```
//!
//! * **One [`Client`] per application.** It is cheap to clone, all methods take `&self`, and there
//!   is no pool to manage. Concurrent commands share a connection to each node and are pipelined
//!   automatically.
//! * **Commands are values.** Build one with `client.set(k, v).ex(30).nx()` and await it to send
//!   it.
//! * **Metadata traffic is bounded.** Once connected, the client sends at most 15 topology requests
//!   in any minute, regardless of how the servers respond. It never sends `COMMAND`, because the
//!   command table is compiled in. [`Client::stats`] counts these requests.
//! * **Retries are safe.** A command that may have been executed is retried only if it is read-only
//!   or idempotent. Every [`Error`] reports whether the command [may have been
//!   executed](Error::executed).
//! * **Futures can be dropped safely.** The reply to a dropped command is read and discarded, so it
//!   never reaches another caller.
//!
//! The [cookbook](guide::cookbook) has example programs for cache-aside, a rate limiter, a
//! leaderboard, a job queue and Pub/Sub. The rest of the [`guide`] covers migrating from redis-rs
//! or fred, cluster operations, Sentinel, error handling, streams and serde.
//!
//! # Features
//!
//! All features are disabled by default.
//!
//! * `tls`: `rediss://` URLs and [`ClientBuilder::tls`], using rustls.
//! * `sync`: [`sync::Client`], a blocking API.
//! * `serde`: [`Json`] and [`Fields`], which store serde types in strings, hashes and streams.
//! * `compat-redis-rs`: [`Client::redis_rs`], an adapter for code written for redis-rs.
//! * `tracing`: log events, and a span for each operation that follows the OpenTelemetry
//!   conventions. Tsubame's slow log can [include the trace](ClientBuilder::traceparent).
//! * `metrics`: operation and connection measurements that follow the same conventions
//!   ([`Metrics`]).

#![deny(missing_docs)]
#![cfg_attr(
    not(all(
        feature = "compat-redis-rs",
        feature = "metrics",
        feature = "serde",
        feature = "sync",
        feature = "tls",
        feature = "tracing"
    )),
    allow(rustdoc::broken_intra_doc_links, reason = "some links refer to feature-gated items")
)]

mod addr;
mod blocking;
mod builder;
mod cache;
mod cache_aside;
mod client;
pub mod commands;
#[cfg(feature = "compat-redis-rs")]
mod compat;
mod credentials;
mod detector;
mod error;
mod events;
pub mod guide;
mod lease;
mod lifecycle;
mod lock;
#[cfg(feature = "serde")]
mod mapping;
mod net;
mod node;
mod observe;
mod protocol;
mod pubsub;
mod replicas;
mod request;
mod router;
mod scan;
mod script;
pub mod search;
mod seeds;
mod sentinel;
mod slot;
mod startup;
mod stats;
pub mod streams;
#[cfg(feature = "sync")]
pub mod sync;
mod table;
pub mod time_series;
mod topology;
mod url;
mod value;
mod view;
mod watch;

pub use addr::NodeAddr;
pub use blocking::Blocking;
pub use builder::{ClientBuilder, Mode};
pub use cache::Cached;
pub use cache_aside::{CacheAside, CacheValue};
pub use client::{Client, NodeStatus};
#[cfg(feature = "compat-redis-rs")]
pub use compat::RedisRsConnection;
pub use credentials::{Credentials, CredentialsProvider, Fetching, Issued};
pub use error::{Error, Executed, Result, ServerError};
pub use events::{TopologyEvent, TopologyEvents};
pub use lock::{Lock, LockGuard};
#[cfg(feature = "serde")]
pub use mapping::{Fields, Json};
pub use net::Resolver;
#[cfg(feature = "tls")]
pub use net::Tls;
pub use node::CircuitState;
#[cfg(feature = "metrics")]
pub use observe::{ConnectionEvent, Metrics, Operation};
pub use pubsub::{Event, Message, Subscription, SubscriptionHandle};
pub use replicas::ReadFrom;
pub use request::{
    Atomic, Batch, Command, Detached, Pending, Plain, RawKind, Replies, Route, Ticket,
};
pub use scan::{Scan, ScanOptions, ScanStream};
pub use script::{Script, ScriptCall};
pub use seeds::{DnsSeeds, FileSeeds, SeedSource};
pub use slot::{SLOT_COUNT, Slot};
pub use stats::Stats;
pub use table::{CommandInfo, Flags, KeySpec, RequestPolicy, ResponsePolicy, lookup};
pub use topology::{Kind, Node, Shard, Snapshot};
pub use value::{
    Arg, ArgWriter, Args, ExpiryOptions, FromReply, Many, Milliseconds, One, Seconds, Timestamp,
    ToArg, Tuple, Tuples, Value,
};
pub use watch::Watch;
