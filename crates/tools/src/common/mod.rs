//! What the tools that connect to servers share: options, connections, output, and reading the
//! state of a cluster. This module changes no server.

mod args;
pub(crate) mod commands;
mod compression;
mod connection;
mod deployment;
mod error;
pub(super) mod protection;
mod report;
mod session;
pub(super) mod topology;

pub(super) use self::args::{CommonArgs, ConnectionArgs};
pub(super) use self::compression::{CompressionEstimate, compresses};
pub(super) use self::connection::{
    Connector, FeedStats, Info, NOT_ANSWERING, Node, RawStream, TlsFiles, password_from_env,
    tls_settings,
};
pub(super) use self::deployment::Deployment;
pub(super) use self::error::{Error, Result, is_refusal, unless_refused};
pub(super) use self::report::{Report, describe_slots};
pub(super) use self::session::{Interrupt, POLL_INTERVAL, Session, block_on, wait_for};
