//! The task of one bus connection. It reads complete messages and writes queued ones.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpSocket;
use tokio::sync::mpsc::{Sender, UnboundedReceiver};
use tokio::time::timeout;
use tsubame_base::sys::os::limit_unsent_bytes;
use tsubame_transport::log_protocol_error;
use tsubame_transport::stream::Stream;
use tsubame_transport::tls::TlsContext;

use super::Event;
use super::auth::{self, AuthError};
use super::channel::{Channel, PolicyWatch, Reader, Writer, log_failure};
use super::rpc::{self, RpcStream};
use crate::handle::ClusterHandle;
use crate::message::{DecodeError, FrameError, LIGHT_HEADER_LEN, Message, frame_len, peek_type};
use crate::node::LinkId;
use crate::state::{Handshake, PUBLISH_OVERHEAD_BYTES, QUEUED_BYTES_MAX, QueueState};

/// Maximum message size on a link that is not yet associated with a node.
const UNKNOWN_PEER_MESSAGE_MAX: usize = 1 << 20;

/// The reason why a connection was closed.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("connection closed")]
    Closed,
    #[error(transparent)]
    Channel(#[from] AuthError),
    #[error("authentication is now required")]
    Unauthenticated,
    #[error("Bad message length or signature received on the Cluster bus: {0}")]
    Frame(#[from] FrameError),
    #[error("Invalid message received on the Cluster bus: {0}")]
    Decode(#[from] DecodeError),
    #[error("Message of {0} bytes from an unknown node on the Cluster bus")]
    UnknownPeerMessageTooLong(usize),
}

/// A batch is written once it reaches this size, even if more messages are queued.
const BATCH_BYTES: usize = 64 << 10;

/// For how long a link may fail to write [`BATCH_BYTES`], and the limit of its queue after that. The
/// first limit absorbs a short pause of a healthy node, such as two TCP retransmissions.
const STALL_LIMITS: [(Duration, usize); 2] =
    [(Duration::from_millis(50), 8 * QUEUED_BYTES_MAX), (Duration::from_secs(1), QUEUED_BYTES_MAX)];

/// The outgoing messages of a connection. Heartbeats and votes (`urgent`) have priority over
/// published messages (`bulk`), which may be produced faster than the peer reads them.
pub(super) struct SendQueue {
    pub(super) urgent: UnboundedReceiver<Arc<[u8]>>,
    pub(super) bulk: UnboundedReceiver<Arc<[u8]>>,
    /// Used to count the published messages that are dropped with the connection.
    pub(super) handle: Arc<ClusterHandle>,
}

impl Drop for SendQueue {
    fn drop(&mut self) {
        let count = self.bulk.len() as u64;
        if count > 0 {
            tracing::warn!(
                "Dropped {count} published messages because their cluster link was closed"
            );
            self.handle.with_deferred_save(|cluster, _| cluster.record_dropped_publishes(count));
        }
    }
}

impl SendQueue {
    /// Waits for messages and replaces the contents of `batch` with them. Returns how many are
    /// published messages, or `None` if the queue is closed.
    async fn next_batch(&mut self, batch: &mut Vec<u8>) -> Option<usize> {
        batch.clear();
        batch.shrink_to(4 * BATCH_BYTES);
        let (first, mut bulk_count) = tokio::select! {
            biased;
            message = self.urgent.recv() => (message?, 0),
            message = self.bulk.recv() => (message?, 1),
        };
        batch.extend_from_slice(&first);
        while batch.len() < BATCH_BYTES {
            let bulk = |_| self.bulk.try_recv().inspect(|_| bulk_count += 1);
            let Ok(message) = self.urgent.try_recv().or_else(bulk) else { break };
            batch.extend_from_slice(&message);
        }
        Some(bulk_count)
    }

    /// Writes the messages until the queue is closed, and reports the progress in `state`.
    async fn write_to(&mut self, writer: &mut Writer, state: &QueueState) -> io::Result<()> {
        let mut batch = Vec::new();
        while let Some(bulk_count) = self.next_batch(&mut batch).await {
            state.bytes.fetch_sub(bulk_count * PUBLISH_OVERHEAD_BYTES, Ordering::Relaxed);
            for chunk in batch.chunks(BATCH_BYTES) {
                let report_stall = async {
                    for (duration, bytes_max) in STALL_LIMITS {
                        tokio::time::sleep(duration).await;
                        state.stalled_bytes_max.store(bytes_max, Ordering::Relaxed);
                        self.handle.recheck_backpressure();
                    }
                    std::future::pending().await
                };
                tokio::select! {
                    biased;
                    written = writer.write_all(chunk) => written?,
                    () = report_stall => {}
                }
                state.stalled_bytes_max.store(0, Ordering::Relaxed);
                let queued_bytes = state.bytes.fetch_sub(chunk.len(), Ordering::Relaxed);
                self.handle.record_drained(queued_bytes - chunk.len());
            }
        }
        Ok(())
    }
}

pub(super) struct Target {
    pub(super) ip: String,
    pub(super) port: u16,
    pub(super) source: Option<IpAddr>,
    pub(super) timeout: Duration,
    /// The TLS context, or `None` if the bus does not use TLS.
    pub(super) tls: io::Result<Option<Arc<TlsContext>>>,
    pub(super) policy: PolicyWatch,
    pub(super) handshake: Handshake,
}

/// Opens an outbound connection and serves it.
pub(super) async fn connect(
    link: LinkId,
    target: Target,
    events: Sender<Event>,
    handle: Arc<ClusterHandle>,
    send_queue: SendQueue,
) {
    let opening = Channel::open(|| open_stream(&target), target.policy.clone(), target.handshake);
    let channel = match timeout(target.timeout, opening).await {
        Ok(channel) => channel,
        Err(elapsed) => Err(AuthError::Io(elapsed.into())),
    };
    let channel = match channel {
        Ok(channel) => channel,
        Err(error) => {
            let Target { ip, port, .. } = &target;
            if matches!(error, AuthError::Io(_)) {
                tracing::debug!("Unable to connect to Cluster Node [{ip}]:{port} -> {error}");
            } else {
                log_failure(Some(format!("{ip}:{port}")), &error);
            }
            // Sending fails only after the bus loop has ended.
            let _ = events.send(Event::Closed(link)).await;
            return;
        }
    };
    if events.send(Event::Connected(link, channel.proof())).await.is_ok() {
        serve(link, channel, events, handle, send_queue).await;
    }
}

pub(super) async fn open_stream(target: &Target) -> io::Result<Stream> {
    let tls = target.tls.as_ref().map_err(|error| io::Error::other(error.to_string()))?.clone();
    let socket = open_socket(target.source, &target.ip, target.port).await?;
    // Bus messages are small and latency-sensitive. A failure here is harmless.
    let _ = socket.set_nodelay(true);
    // Without the limit, a node that reads slowly looks like one that is stalled.
    let _ = limit_unsent_bytes(socket.as_fd(), 2 * BATCH_BYTES as u32);
    Stream::connect(socket, &target.ip, tls).await
}

/// Checks that a TCP port accepts connections from the address `source`. The caller sets the timeout.
pub async fn probe_port(source: Option<IpAddr>, (host, port): (String, u16)) -> io::Result<()> {
    open_socket(source, &host, port).await.map(drop)
}

async fn open_socket(
    source: Option<IpAddr>,
    host: &str,
    port: u16,
) -> io::Result<tokio::net::TcpStream> {
    let address = match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port),
        // An announced hostname. It is resolved on another thread.
        Err(_) => tokio::net::lookup_host((host, port))
            .await?
            .next()
            .ok_or_else(|| io::Error::from(io::ErrorKind::AddrNotAvailable))?,
    };
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(address).await
}

/// Reads and writes until the connection ends or the task is aborted. An RPC connection is passed
/// on instead.
pub(super) async fn serve(
    link: LinkId,
    channel: Channel,
    events: Sender<Event>,
    handle: Arc<ClusterHandle>,
    mut send_queue: SendQueue,
) {
    let (peer, mut forbidden) = (channel.peer(), Box::pin(channel.wait_until_forbidden()));
    let queue = handle.read(|cluster| Some(cluster.link(link)?.queue.clone())).unwrap_or_default();
    let (mut reader, mut writer) = channel.split();
    let write = async {
        send_queue.write_to(&mut writer, &queue).await.map_err(AuthError::Io)?;
        Err::<(), LinkError>(LinkError::Closed)
    };
    let read = async {
        if reader.strip_prefix(&rpc::MAGIC).await? {
            return Ok(());
        }
        let mut unyielded_bytes = 0;
        loop {
            // Reading alternates with delivering in short turns. Otherwise the sender would take a
            // long turn of delivering for a stall.
            if unyielded_bytes >= 4 * BATCH_BYTES {
                unyielded_bytes = 0;
                tokio::task::yield_now().await;
            }
            let (len, message) = read_message(link, &mut reader, &handle).await?;
            unyielded_bytes += len;
            let Some(message) = message else { continue };
            let proof = reader.proof();
            if events.send(Event::Message { link, len, message, proof }).await.is_err() {
                return Err::<(), LinkError>(LinkError::Closed);
            }
        }
    };
    let transfer = async {
        tokio::select! {
            result = read => result,
            result = write => result,
        }
    };
    let result = tokio::select! {
        biased;
        () = &mut forbidden => Err(LinkError::Unauthenticated),
        result = transfer => result,
    };
    if let Err(error) = result {
        match (&error, peer) {
            (LinkError::Channel(error), _) => log_failure(peer, error),
            (LinkError::Closed | LinkError::Unauthenticated, _) => {
                tracing::debug!(?link, "Cluster link closed: {error}");
            }
            (_, Some(peer)) => log_protocol_error(peer, &error),
            (_, None) => log_protocol_error("an unknown address", &error),
        }
    } else {
        let _ = events.send(Event::Rpc(Box::new(RpcStream { reader, writer, forbidden }))).await;
    }
    // Sending fails only after the bus loop has ended.
    let _ = events.send(Event::Closed(link)).await;
}

/// Reads the next message and returns it with its length. The message is `None` if it could not be
/// decoded and should be skipped.
async fn read_message(
    link: LinkId,
    reader: &mut Reader,
    handle: &ClusterHandle,
) -> Result<(usize, Option<Message>), LinkError> {
    let mut bytes = Vec::new();
    reader.fill(&mut bytes, LIGHT_HEADER_LEN).await?;
    if bytes.starts_with(&auth::MAGIC) {
        return Err(AuthError::NotConfigured.into());
    }
    let start = *bytes.first_chunk().expect("the header was read");
    let len = frame_len(&start)?;
    let is_unknown_peer =
        || handle.with(|cluster, _| cluster.link(link).is_none_or(|link| link.node.is_none()));
    if len > UNKNOWN_PEER_MESSAGE_MAX && is_unknown_peer() {
        return Err(LinkError::UnknownPeerMessageTooLong(len));
    }
    reader.fill(&mut bytes, len).await?;
    match Message::decode(&bytes) {
        Ok(message) => Ok((len, Some(message))),
        Err(error) => {
            let kind = peek_type(&start);
            handle.with(|cluster, _| cluster.on_invalid_message(kind, len));
            if is_unknown_peer() {
                return Err(error.into());
            }
            // A known node may run a newer version with messages that this one cannot decode.
            log_protocol_error("a cluster node", LinkError::Decode(error));
            Ok((len, None))
        }
    }
}
