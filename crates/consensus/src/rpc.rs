//! Sends requests to other nodes, and reads theirs.
//!
//! The first frame of a connection holds the node IDs of the caller and the callee. Requests and
//! responses then alternate. Each consists of a version byte and a JSON document.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};
use tsubame_cluster::bus::BusHost;
use tsubame_cluster::{ClusterHandle, NodeId};
use tsubame_config::SendUnknownExtension;
use tsubame_transport::log_protocol_error;

use crate::ConsensusError;
use crate::env::{RpcStream, probe_port};
use crate::message::{Payload, Request};

/// The version of the messages. See `docs/internals/private-formats.md`.
const VERSION: u8 = 1;

/// An unknown version is logged at most once in this time, because heartbeats repeat it.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

const FRAME_BYTES_MAX: usize = 64 << 20;

/// The callee closes an unused connection after this time, and the caller after half of it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of unused connections that are kept for each node.
const IDLE_CONNECTIONS_MAX: usize = 4;

pub(crate) struct Transport {
    cluster: Arc<ClusterHandle>,
    bus: Arc<dyn BusHost>,
    source: Option<IpAddr>,
    idle: Mutex<BTreeMap<NodeId, Vec<(RpcStream, Instant)>>>,
    has_logged_refusal: AtomicBool,
    version_logged_at: Mutex<Option<Instant>>,
    unknown_extension: SendUnknownExtension,
}

struct Response {
    bytes: Vec<u8>,
    is_authenticated: bool,
}

impl Transport {
    pub(crate) fn new(
        cluster: Arc<ClusterHandle>,
        bus: Arc<dyn BusHost>,
        source: Option<IpAddr>,
        unknown_extension: SendUnknownExtension,
    ) -> Self {
        Self {
            cluster,
            bus,
            source,
            idle: Mutex::default(),
            has_logged_refusal: false.into(),
            version_logged_at: Mutex::default(),
            unknown_extension,
        }
    }

    /// Sends a request and waits for its response. The node may receive the request twice.
    pub(crate) async fn call<T: Payload>(
        &self,
        node: NodeId,
        request: &Request,
        time_limit: Duration,
    ) -> Result<T, ConsensusError> {
        let request = self.add_version(&encode(request));
        let response = timeout(time_limit, self.round_trip(node, &request)).await;
        let response = response.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let Response { bytes, is_authenticated } =
            response.map_err(|error| match error.kind() {
                io::ErrorKind::ConnectionRefused => ConsensusError::NotRunning(node),
                _ => ConsensusError::Unreachable(node, error.to_string()),
            })?;
        self.admit(decode(self.strip_version(&bytes, node.as_bytes())?)?, is_authenticated)
    }

    /// Answers the requests of an inbound connection until it fails.
    pub(crate) async fn serve<F: Future<Output = Vec<u8>>>(
        &self,
        mut stream: RpcStream,
        handle: impl Fn(Request) -> F,
    ) -> io::Result<()> {
        let ids = timeout(IDLE_TIMEOUT, stream.receive(2 * NodeId::LEN)).await??;
        let (caller, callee) = ids.split_at(ids.len() / 2);
        // Checked for each request, because either node may be removed from the cluster.
        let is_authenticated = stream.is_authenticated();
        let is_allowed = || {
            self.cluster.read(|cluster| cluster.myself().id.as_bytes() == callee)
                && self.may_be_node(caller, is_authenticated)
        };
        while is_allowed() {
            let request = timeout(IDLE_TIMEOUT, stream.receive(FRAME_BYTES_MAX)).await??;
            if !is_allowed() {
                break;
            }
            let request = match self.strip_version(&request, caller) {
                Ok(json) => self.admit(parse(json)?, is_authenticated),
                Err(error) => Err(error),
            };
            let response = match request {
                Ok(request) => timeout(IDLE_TIMEOUT, handle(request)).await?,
                Err(error) => encode(&Err::<(), _>(error)),
            };
            timeout(IDLE_TIMEOUT, stream.send(&self.add_version(&response))).await??;
        }
        Ok(())
    }

    /// Returns `false` if a replica could not connect to the client port of the node.
    pub(crate) async fn probe(&self, node: NodeId, time_limit: Duration) -> bool {
        let Some(address) = self.client_address(node) else { return false };
        matches!(timeout(time_limit, probe_port(self.source, address)).await, Ok(Ok(())))
    }

    /// Returns the host and port to which the replicas of a node connect.
    pub(crate) fn client_address(&self, node: NodeId) -> Option<(String, u16)> {
        self.cluster.read(|cluster| {
            let address = &cluster.node(cluster.find(&node)?).address;
            Some((address.ip.clone(), address.data_port(cluster.settings().tls_replication)))
        })
    }

    pub(crate) fn close_idle_connections(&self) {
        self.idle.lock().retain(|_, streams| {
            streams.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT / 2);
            !streams.is_empty()
        });
    }

    /// Fails unless this node accepts only authenticated connections on the cluster bus.
    pub(crate) fn check_authentication_is_required(&self) -> Result<(), ConsensusError> {
        let is_required = self.bus.auth_policy().borrow().is_required();
        if is_required { Ok(()) } else { Err(self.unauthenticated()) }
    }

    /// Returns `true` if a peer that claims this ID is believed to be a member.
    fn may_be_node(&self, id: &[u8], is_authenticated: bool) -> bool {
        self.cluster.read(|cluster| {
            let node = cluster.lookup_node(id).map(|key| cluster.node(key));
            node.is_ok_and(|node| is_authenticated || !cluster.must_prove(node))
        })
    }

    /// Refuses shared configuration from an unauthenticated peer. Also refuses it if this node
    /// could pass it on to such a peer.
    fn admit<T: Payload>(&self, payload: T, is_authenticated: bool) -> Result<T, ConsensusError> {
        if !payload.needs_authentication()
            || is_authenticated && self.check_authentication_is_required().is_ok()
        {
            return Ok(payload);
        }
        let error = self.unauthenticated();
        if !self.has_logged_refusal.swap(true, Ordering::Relaxed) {
            tracing::warn!("Refused a message from another node: {error}");
        }
        Err(error)
    }

    fn add_version(&self, json: &[u8]) -> Vec<u8> {
        match self.unknown_extension {
            SendUnknownExtension::No => [&[VERSION], json].concat(),
            SendUnknownExtension::Optional => {
                let json = String::from_utf8_lossy(json);
                let json = json.replace(r#""status":{"#, r#""status":{"test":[1],"#);
                [&[VERSION], json.as_bytes()].concat()
            }
            SendUnknownExtension::Required => [&[u8::MAX], json].concat(),
        }
    }

    /// Returns the JSON document of a frame from the node `sender`.
    fn strip_version<'a>(
        &self,
        frame: &'a [u8],
        sender: &[u8],
    ) -> Result<&'a [u8], ConsensusError> {
        let Some((&version, json)) = frame.split_first() else { return Ok(frame) };
        if version == VERSION {
            return Ok(json);
        }
        let error = ConsensusError::UnknownVersion(*self.cluster.map().my_id(), version);
        let mut logged_at = self.version_logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *logged_at = Some(Instant::now());
            log_protocol_error(format_args!("node {}", sender.escape_ascii()), &error);
        }
        Err(error)
    }

    fn unauthenticated(&self) -> ConsensusError {
        ConsensusError::Unauthenticated(*self.cluster.map().my_id())
    }

    async fn round_trip(&self, node: NodeId, request: &[u8]) -> io::Result<Response> {
        let reused = self.idle.lock().get_mut(&node).and_then(Vec::pop);
        // An old connection fails if the node has restarted.
        if let Some((stream, _)) = reused
            && let Ok(response) = self.exchange(node, stream, request).await
        {
            return Ok(response);
        }
        let ends = self.cluster.read(|cluster| {
            let address = &cluster.node(cluster.find(&node)?).address;
            let is_known = !address.ip.is_empty();
            is_known.then(|| (cluster.myself().id, (address.ip.clone(), address.bus_port)))
        });
        let (me, address) = ends.ok_or_else(|| io::Error::other("its address is unknown"))?;
        let mut stream = RpcStream::connect(&*self.bus, self.source, address).await?;
        stream.send(&[*me.as_bytes(), *node.as_bytes()].concat()).await?;
        self.exchange(node, stream, request).await
    }

    async fn exchange(
        &self,
        node: NodeId,
        mut stream: RpcStream,
        request: &[u8],
    ) -> io::Result<Response> {
        if !stream.is_authenticated() && !self.may_be_node(node.as_bytes(), false) {
            return Err(io::Error::other("it is no member, or has not proved the password"));
        }
        stream.send(request).await?;
        let bytes = stream.receive(FRAME_BYTES_MAX).await?;
        let response = Response { bytes, is_authenticated: stream.is_authenticated() };
        let mut idle = self.idle.lock();
        let streams = idle.entry(node).or_default();
        if streams.len() < IDLE_CONNECTIONS_MAX {
            streams.push((stream, Instant::now()));
        }
        Ok(response)
    }
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("the keys of all maps are strings")
}

pub(crate) fn decode<T: DeserializeOwned>(response: &[u8]) -> Result<T, ConsensusError> {
    let invalid = |error| ConsensusError::Refused(format!("Invalid response from a node: {error}"));
    parse(response).map_err(invalid)?
}

fn parse<T: DeserializeOwned>(message: &[u8]) -> serde_json::Result<T> {
    // The text of the error can quote the message, which may contain credentials.
    serde_json::from_slice(message).inspect_err(|error| {
        let cause = format_args!(
            "a consensus message is invalid at byte {}, or requires a newer version of Tsubame",
            error.column()
        );
        log_protocol_error("a cluster node", cause);
    })
}
