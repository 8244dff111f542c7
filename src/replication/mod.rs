//! Replication with the PSYNC protocol, as a primary and as a replica.
//!
//! Every link is a Tokio task on the `replication` thread. On a primary, a replica is a reader of
//! the operation log with a socket ([`feed`]). Workers write to that socket directly while the
//! replica keeps up ([`direct_feed`]), and read its acknowledgements ([`direct_acks`]). A replica
//! that is too far behind first receives a snapshot.
//!
//! A replica applies its primary's stream and appends it unchanged to its own log
//! ([`primary_link`], [`direct_link`]). Offsets are therefore the same along a chain, and a replica can continue
//! with a different primary. The shared state is in [`crate::server::replication`].
//!
//! This module does not depend on files or event loops. An event loop hands over a replica's
//! connection after PSYNC or SYNC.

mod acks;
mod apply;
mod backoff;
mod data_guard;
mod direct_acks;
mod direct_feed;
mod direct_link;
mod failover;
mod feed;
mod filtered;
mod login;
mod peer;
mod primary_link;
mod primary_settings;
mod primary_users;
mod role;
mod service;
mod slow_replicas;
mod snapshots;
mod transfer;
mod type_check;

pub use data_guard::DataGuard;
pub use direct_acks::{DirectAcks, FIRST_ACK_TOKEN};
pub use direct_feed::{DirectFeeds, publish_log};
pub use direct_link::{DirectLink, LINK, poll_link};
pub use failover::{FailoverError, abort_failover, start_failover};
pub use login::{log_in, primary_credentials};
pub use peer::{ClientRegistration, connect};
pub use role::{record_repl_id_in_aof, request_role, set_backed_up, start_backlog};
pub use service::start;
pub(crate) use transfer::{Transfer, TransferError, TransferReader};
