//! One connection of the bus: a task that reads whole messages and writes what it is handed.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpSocket;
use tokio::sync::mpsc::{Sender, UnboundedReceiver};
use tokio::time::timeout;

use super::Event;
use super::auth::AuthError;
use super::channel::{Channel, PolicyWatch, Reader, log_failure};
use crate::cluster::handle::ClusterHandle;
use crate::cluster::message::{
    DecodeError, FrameError, LIGHT_HEADER_LEN, Message, frame_len, kind_of,
};
use crate::cluster::node::LinkId;
use crate::net::Stream;
use crate::tls::Context;

/// Who has not told a known node's name sends nothing longer than this.
const STRANGER_MESSAGE_MAX: usize = 1 << 20;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("connection closed")]
    Closed,
    #[error(transparent)]
    Channel(#[from] AuthError),
    #[error("authentication is required now")]
    Unauthenticated,
    #[error("Bad message length or signature received on the Cluster bus: {0}")]
    Frame(#[from] FrameError),
    #[error("Message not understood on the Cluster bus: {0}")]
    Decode(#[from] DecodeError),
    #[error("Message of {0} bytes from an unknown node on the Cluster bus")]
    StrangerTooLong(usize),
}

/// At about this length messages are sent, though more of them wait.
const BATCH_BYTES: usize = 64 << 10;

/// What a connection is to send. Heartbeats and votes go before what clients publish, of which there may be more
/// than the other end can take.
pub(super) struct Inbox {
    pub(super) urgent: UnboundedReceiver<Arc<[u8]>>,
    pub(super) bulk: UnboundedReceiver<Arc<[u8]>>,
    /// Hears what becomes of the rest.
    pub(super) handle: Arc<ClusterHandle>,
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let count = self.bulk.len() as u64;
        if count > 0 {
            tracing::warn!("{count} published messages are lost with their connection");
            self.handle.note(|cluster, _| cluster.published_in_vain(count));
        }
    }
}

impl Inbox {
    /// Replaces `batch` by the next messages, once there are any. `false`: there will be none.
    async fn gather(&mut self, batch: &mut Vec<u8>) -> bool {
        batch.clear();
        let first = tokio::select! {
            biased;
            message = self.urgent.recv() => message,
            message = self.bulk.recv() => message,
        };
        let Some(first) = first else { return false };
        batch.extend_from_slice(&first);
        while batch.len() < BATCH_BYTES {
            let next = self.urgent.try_recv().or_else(|_| self.bulk.try_recv());
            let Ok(message) = next else { break };
            batch.extend_from_slice(&message);
        }
        true
    }
}

pub(super) struct Target {
    pub(super) ip: String,
    pub(super) port: u16,
    pub(super) source: Option<IpAddr>,
    pub(super) timeout: Duration,
    /// What the connection is encrypted with, if it is.
    pub(super) tls: io::Result<Option<Arc<Context>>>,
    pub(super) policy: PolicyWatch,
}

/// Connects, and then serves.
pub(super) async fn connect(
    link: LinkId,
    target: Target,
    events: Sender<Event>,
    handle: Arc<ClusterHandle>,
    inbox: Inbox,
) {
    let opening = Channel::open(|| open(&target), target.policy.clone());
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
            // The loop has ended if nobody listens.
            let _ = events.send(Event::Closed(link)).await;
            return;
        }
    };
    if events.send(Event::Connected(link)).await.is_ok() {
        serve(link, channel, events, handle, inbox).await;
    }
}

async fn open(target: &Target) -> io::Result<Stream> {
    let tls = target.tls.as_ref().map_err(|error| io::Error::other(error.to_string()))?.clone();
    let name = (target.ip.as_str(), target.port);
    let address = match target.ip.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, target.port),
        // An announced host name; the resolver has a thread of its own.
        Err(_) => tokio::net::lookup_host(name)
            .await?
            .next()
            .ok_or_else(|| io::Error::from(io::ErrorKind::AddrNotAvailable))?,
    };
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = target.source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let socket = socket.connect(address).await?;
    // Small messages that are waited for; nothing is lost if it cannot be set.
    let _ = socket.set_nodelay(true);
    Stream::calling(socket, &target.ip, tls).await
}

/// Reads and writes until the connection ends or the task is aborted.
pub(super) async fn serve(
    link: LinkId,
    channel: Channel,
    events: Sender<Event>,
    handle: Arc<ClusterHandle>,
    mut inbox: Inbox,
) {
    let (peer, forbidden) = (channel.peer(), channel.forbidden());
    let queued = handle.with(|cluster, _| cluster.queued(link)).unwrap_or_default();
    let (mut reader, mut writer) = channel.split();
    let write = async {
        let mut batch = Vec::new();
        while inbox.gather(&mut batch).await {
            let written = writer.write_all(&batch).await;
            handle.note_room(queued.fetch_sub(batch.len(), Ordering::Relaxed) - batch.len());
            written.map_err(AuthError::Io)?;
        }
        Err::<(), LinkError>(LinkError::Closed)
    };
    let read = async {
        loop {
            let (len, message) = read_message(link, &mut reader, &handle).await?;
            let Some(message) = message else { continue };
            if events.send(Event::Message { link, len, message }).await.is_err() {
                return Err::<(), LinkError>(LinkError::Closed);
            }
        }
    };
    let transfer = async {
        tokio::select! {
            ended = read => ended,
            ended = write => ended,
        }
    };
    let ended = tokio::select! {
        biased;
        () = forbidden => Err(LinkError::Unauthenticated),
        ended = transfer => ended,
    };
    if let Err(error) = ended {
        match (&error, peer) {
            (LinkError::Channel(error), _) => log_failure(peer, error),
            (LinkError::Closed | LinkError::Unauthenticated, _) => {
                tracing::debug!(?link, "Cluster link ended: {error}");
            }
            (_, Some(peer)) => tracing::warn!("{error} (from {peer}); the link is closed"),
            (_, None) => tracing::warn!("{error}; the link is closed"),
        }
    }
    // The loop has ended if nobody listens.
    let _ = events.send(Event::Closed(link)).await;
}

/// The next message and its length, `None` if it is to be passed over.
async fn read_message(
    link: LinkId,
    reader: &mut Reader,
    handle: &ClusterHandle,
) -> Result<(usize, Option<Message>), LinkError> {
    let mut bytes = Vec::new();
    reader.fill(&mut bytes, LIGHT_HEADER_LEN).await?;
    let start = *bytes.first_chunk().expect("the header was read");
    let len = frame_len(&start)?;
    let is_stranger =
        || handle.with(|cluster, _| cluster.link(link).is_none_or(|link| link.node.is_none()));
    if len > STRANGER_MESSAGE_MAX && is_stranger() {
        return Err(LinkError::StrangerTooLong(len));
    }
    reader.fill(&mut bytes, len).await?;
    match Message::decode(&bytes) {
        Ok(message) => Ok((len, Some(message))),
        Err(error) => {
            let kind = kind_of(&start);
            handle.with(|cluster, _| cluster.received_nonsense(kind, len));
            if is_stranger() {
                return Err(error.into());
            }
            // A later version may say more than we understand.
            tracing::warn!(?link, "Message not understood on the Cluster bus: {error}");
            Ok((len, None))
        }
    }
}
