//! Fetches the topology from one node over a temporary connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use super::{Candidate, parse_slots};
use crate::addr::NodeAddr;
use crate::builder::{Config, Mode};
use crate::net::{ConnectOptions, NodeError, dial};
use crate::protocol::{ServerMode, next_reply};
use crate::request::Body;
use crate::table::known;
use crate::value::Value;

pub(crate) type FetchResult = Result<Candidate, NodeError>;
pub(crate) type FetchFuture = Pin<Box<dyn Future<Output = FetchResult> + Send>>;

/// A source of topologies. Tests provide their own implementation.
pub(crate) trait TopologySource: Send + Sync + 'static {
    /// Sends one topology request to `addr`. The caller must apply a timeout.
    fn fetch(&self, addr: NodeAddr) -> FetchFuture;

    /// Returns `true` if the source selects and compares its own servers, as Sentinel discovery
    /// does. It then ignores `addr`, and its results need no confirmation.
    fn is_authoritative(&self) -> bool {
        false
    }
}

/// Fetches the topology from a server with `CLUSTER SLOTS`.
pub(crate) struct ClusterSlotsSource {
    pub(crate) config: Arc<Config>,
}

impl TopologySource for ClusterSlotsSource {
    fn fetch(&self, addr: NodeAddr) -> FetchFuture {
        let config = self.config.clone();
        Box::pin(async move {
            let mut connection = dial(&addr, &config, ConnectOptions::default()).await?;
            let hello = &connection.hello;
            match (config.mode, hello.mode) {
                (Mode::Standalone, _) | (Mode::Auto, ServerMode::Standalone) => {
                    // A seed source may still report a server that has been demoted to a replica.
                    if hello.is_replica && config.seeds.source.is_some() {
                        return Err("the server is a replica".into());
                    }
                    return Ok(Candidate::standalone(addr));
                }
                (Mode::Cluster, _) | (Mode::Auto, ServerMode::Cluster) => {}
            }
            connection.send(&[Body::new(&known::CLUSTER_SLOTS)]).await?;
            match next_reply(&mut connection.stream, &mut connection.reader).await? {
                Value::Error(error) => Err(NodeError::from_reply(&error)),
                reply => parse_slots(&reply, &addr).map_err(NodeError::from),
            }
        })
    }
}
