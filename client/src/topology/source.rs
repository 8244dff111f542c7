//! Fetches the topology from one node over a temporary connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::AsyncWriteExt;

use super::{Candidate, parse_slots};
use crate::addr::NodeAddr;
use crate::builder::{Config, Mode};
use crate::net::{ConnectOptions, Connection, NodeError, dial};
use crate::protocol::{ServerMode, error_text, next_reply};
use crate::request::Body;
use crate::table::known;
use crate::value::Value;

pub(crate) type FetchResult = Result<Candidate, NodeError>;
pub(crate) type FetchFuture = Pin<Box<dyn Future<Output = FetchResult> + Send>>;

/// A source of topologies. Tests provide their own implementation.
pub(crate) trait TopologySource: Send + Sync + 'static {
    /// Sends one topology request to `addr`. The caller must apply a timeout.
    fn fetch(&self, addr: NodeAddr) -> FetchFuture;
}

/// Fetches the topology from a server with `CLUSTER SLOTS`.
pub(crate) struct ClusterSlotsSource {
    pub(crate) config: Arc<Config>,
}

impl TopologySource for ClusterSlotsSource {
    fn fetch(&self, addr: NodeAddr) -> FetchFuture {
        let config = self.config.clone();
        Box::pin(async move {
            let Connection { mut stream, mut reader, hello, metrics_guard: _metrics_guard } =
                dial(&addr, &config, ConnectOptions::default()).await?;
            match (config.mode, hello.mode) {
                (Mode::Standalone, _) | (Mode::Auto, ServerMode::Standalone) => {
                    // A sentinel may still report a server that has been demoted to a replica.
                    if hello.is_replica && config.seeds.source.is_some() {
                        return Err("the server is a replica".into());
                    }
                    return Ok(Candidate::standalone(addr));
                }
                (Mode::Cluster, _) | (Mode::Auto, ServerMode::Cluster) => {}
            }
            let mut out = bytes::BytesMut::new();
            Body::new(&known::CLUSTER_SLOTS).write_frame(&mut out);
            stream.write_all(&out).await.map_err(error_text)?;
            stream.flush().await.map_err(error_text)?;
            match next_reply(&mut stream, &mut reader).await? {
                Value::Error(error) => Err(NodeError::from_reply(&error)),
                reply => parse_slots(&reply, &addr).map_err(NodeError::from),
            }
        })
    }
}
