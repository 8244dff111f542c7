//! The cluster bus thread, which runs the state machine and owns its sockets, timers and
//! `nodes.conf`.
//!
//! The thread has its own Tokio runtime. Each connection has a task that reads complete messages
//! and writes queued ones. One loop feeds events to the state machine and performs its outputs.
//!
//! No commands run here, so heartbeats are sent however busy the workers are. The loop waits only
//! for the disk, because a state change must be saved before it is announced.

mod auth;
mod channel;
mod keys;
mod link;
mod listen;
mod rpc;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;

pub use channel::PolicyWatch;
pub use keys::{AuthPolicy, PASSWORDS_MAX, PasswordKey, RETIRED_PASSWORDS_MAX, fingerprint};
pub use link::probe_port;
pub use listen::bind;
pub use rpc::RpcStream;

use self::auth::AuthError;
use self::channel::Channel;
use super::SlotSet;
use super::handle::ClusterHandle;
use super::message::Message;
use super::node::LinkId;
use super::settings::{ClusterSettings, Millis};
use super::state::{Applicant, Output, Proof, ReplState, ReplicaLink, SiteRole, TICK};
use tsubame_transport::stream::Stream;
use tsubame_transport::ticker::Ticker;
use tsubame_transport::tls::TlsContext;

/// Capacity of the event queue. Connection tasks wait when it is full.
const EVENTS_MAX: usize = 1024;
/// Maximum number of events that are handled before outputs are performed.
const EVENTS_PER_ROUND: usize = 256;
/// Inbound connections per listener that may be in their handshake. Beyond that the oldest is
/// closed.
const HANDSHAKES_MAX: usize = 256;
/// Minimum interval between warnings about a failed save.
const SAVE_WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The interface from the bus to the rest of the server.
pub trait BusHost: Send + Sync + 'static {
    /// Returns the current settings. Called at every tick.
    fn settings(&self) -> ClusterSettings;

    /// Returns the TLS context for new bus connections, or `None` if the bus does not use TLS.
    fn tls(&self) -> io::Result<Option<Arc<TlsContext>>>;

    /// Returns the authentication policy for bus connections.
    fn auth_policy(&self) -> PolicyWatch;

    /// Returns `true` if protected mode refuses a connection from this address.
    fn is_protected_from(&self, peer: SocketAddr) -> bool;

    /// Starts to check whether a node has the password of this one, and meets it if so.
    fn check_applicant(&self, applicant: Applicant);

    /// Returns `true` if a failure to write `nodes.conf` is not fatal
    /// (`cluster-config-save-behavior best-effort`).
    fn is_save_best_effort(&self) -> bool;

    /// Returns `true` if a worker has been stalled, rather than busy, for a node timeout.
    fn is_stalled(&self) -> bool;

    /// Returns the replication state of the server.
    fn repl_state(&self) -> ReplState;

    /// Returns the links on which replicas acknowledge what they receive, oldest first.
    fn replica_links(&self) -> Vec<ReplicaLink>;

    /// Makes replies wait for [`super::state::Cluster::awaited_replicas`] before it returns.
    fn awaited_replicas_changed(&self);

    /// Delivers a message that was published on another node to local subscribers.
    fn deliver_published(&self, sharded: bool, channel: &[u8], message: &[u8]);

    /// Disconnects the local subscribers, so that they know that they have missed messages.
    fn disconnect_subscribers(&self);

    /// Wakes the publishers that were waiting because of backpressure.
    fn resume_publishers(&self);

    /// Called when another shard has taken these slots. Their keys must be deleted.
    fn slots_lost(&self, slots: &SlotSet);

    /// Called when these slots have changed owner or become unassigned.
    fn slots_moved(&self, slots: &SlotSet);

    /// Called when the replication role may have changed. See [`super::state::Cluster::role`].
    fn role_changed(&self);

    /// Pauses writes for at most `timeout_ms`, and notifies the state machine once they are paused.
    fn pause_writes(&self, timeout_ms: Millis);

    fn resume_writes(&self);

    /// Sets `cluster-replica-no-failover` to match the role.
    fn site_role_changed(&self, role: SiteRole);

    /// Takes an inbound RPC connection. Must not access the cluster state before it returns.
    fn accept_rpc(&self, stream: RpcStream);
}

enum Event {
    Accepted { channel: Box<Channel>, peer: SocketAddr, local: SocketAddr },
    Connected(LinkId, Proof),
    Message { link: LinkId, len: usize, message: Message, proof: Proof },
    Closed(LinkId),
    Rpc(Box<RpcStream>),
}

/// Starts the bus thread. `listeners` come from [`bind`], and `source` is `bind-source-addr`.
pub fn start(
    handle: Arc<ClusterHandle>,
    host: Arc<dyn BusHost>,
    listeners: Vec<std::net::TcpListener>,
    source: Option<IpAddr>,
) -> io::Result<JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("cluster-bus".into()).spawn(move || {
        let listening = {
            let _guard = runtime.enter();
            listeners.into_iter().map(tokio::net::TcpListener::from_std).collect()
        };
        match listening {
            Ok(listeners) => runtime.block_on(Bus::new(handle, host, source).run(listeners)),
            Err(error) => tracing::error!("Failed to listen on the cluster bus: {error}"),
        }
    })
}

struct Bus {
    handle: Arc<ClusterHandle>,
    host: Arc<dyn BusHost>,
    source: Option<IpAddr>,
    links: HashMap<LinkId, OpenLink>,
    event_tx: mpsc::Sender<Event>,
    event_rx: mpsc::Receiver<Event>,
    last_save_warning: Option<tokio::time::Instant>,
}

/// The send queues of a connection. Dropping this aborts the connection's task.
struct OpenLink {
    urgent: mpsc::UnboundedSender<Arc<[u8]>>,
    bulk: mpsc::UnboundedSender<Arc<[u8]>>,
    task: AbortHandle,
}

impl Drop for OpenLink {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Bus {
    fn new(handle: Arc<ClusterHandle>, host: Arc<dyn BusHost>, source: Option<IpAddr>) -> Bus {
        let (events, inbox) = mpsc::channel(EVENTS_MAX);
        let links = HashMap::new();
        Bus {
            handle,
            host,
            source,
            links,
            event_tx: events,
            event_rx: inbox,
            last_save_warning: None,
        }
    }

    async fn run(mut self, listeners: Vec<tokio::net::TcpListener>) {
        for listener in listeners {
            tokio::spawn(accept(listener, self.host.clone(), self.event_tx.clone()));
        }
        let mut ticks = Ticker::new(Duration::from_millis(TICK));
        let handle = self.handle.clone();
        while !handle.is_stopping() {
            let mut events = Vec::new();
            let mut ticked = false;
            tokio::select! {
                () = ticks.tick() => {
                    self.wait_while_stalled().await;
                    ticked = true;
                }
                _ = self.event_rx.recv_many(&mut events, EVENTS_PER_ROUND) => {}
                () = handle.wait_for_wakeup() => {}
            }
            self.run_round(events, ticked).await;
        }
        tracing::info!("Saving the cluster configuration file before exiting.");
        if let Err(error) = handle.save(true) {
            tracing::warn!("Failed to save the cluster configuration file: {error}");
        }
    }

    /// Suspends the bus while the workers are stalled, so that the other nodes detect the failure.
    async fn wait_while_stalled(&self) {
        if !self.host.is_stalled() {
            return;
        }
        tracing::warn!("A worker is stalled. Suspending the cluster bus until it recovers.");
        while self.host.is_stalled() && !self.handle.is_stopping() {
            tokio::time::sleep(Duration::from_millis(TICK)).await;
        }
        tracing::warn!("The workers have recovered. Resuming the cluster bus.");
    }

    /// Feeds events to the state machine and performs its outputs.
    async fn run_round(&mut self, events: Vec<Event>, ticked: bool) {
        let handle = self.handle.clone();
        let host = &self.host;
        let (repl_state, replica_links) = (host.repl_state(), host.replica_links());
        let admission = host.auth_policy().borrow().admission();
        let (mut accepted, mut closed) = (Vec::new(), Vec::new());
        let outputs = handle.with_outputs(|cluster, now| {
            cluster.set_admission(admission);
            cluster.set_repl_state(repl_state);
            cluster.set_replica_links(&replica_links);
            for event in events {
                match event {
                    Event::Accepted { channel, peer, local } => {
                        let link = cluster.on_accepted(
                            now,
                            canonical_ip(peer.ip()),
                            canonical_ip(local.ip()),
                        );
                        accepted.push((link, *channel));
                    }
                    Event::Connected(link, proof) => {
                        cluster.set_proof(link, proof);
                        cluster.on_connected(now, link);
                    }
                    Event::Message { link, len, message, proof } => {
                        cluster.set_proof(link, proof);
                        cluster.on_message(now, link, len, &message);
                    }
                    Event::Closed(link) => {
                        cluster.on_closed(now, link);
                        closed.push(link);
                    }
                    Event::Rpc(stream) => host.accept_rpc(*stream),
                }
            }
            if ticked {
                // Read the settings under the lock, so that stale values cannot overwrite a CONFIG
                // SET.
                cluster.set_settings(Arc::new(host.settings()));
                cluster.tick(now);
            }
        });
        closed.iter().for_each(|link| drop(self.links.remove(link)));
        for (link, channel) in accepted {
            self.open_link(link, |events, handle, send_queue| {
                tokio::spawn(link::serve(link, channel, events, handle, send_queue)).abort_handle()
            });
        }
        for output in outputs {
            self.perform(output).await;
        }
        if handle.try_clear_backpressure() {
            self.host.resume_publishers();
        }
    }

    async fn perform(&mut self, output: Output) {
        match output {
            Output::Save { fsync } => self.save(fsync).await,
            Output::Connect { link, ip, port } => {
                let (source, timeout) = (self.source, connect_timeout(&*self.host));
                let (tls, policy) = (self.host.tls(), self.host.auth_policy());
                let handshake = self.handle.read(|cluster| cluster.handshake_for(link));
                self.open_link(link, |events, handle, send_queue| {
                    let target = link::Target { ip, port, source, timeout, tls, policy, handshake };
                    tokio::spawn(link::connect(link, target, events, handle, send_queue))
                        .abort_handle()
                });
            }
            Output::CheckApplicant(applicant) => self.host.check_applicant(applicant),
            Output::Close { link } => {
                self.links.remove(&link);
            }
            Output::Send { link, is_bulk, bytes } => {
                if let Some(link) = self.links.get(&link) {
                    let queue = if is_bulk { &link.bulk } else { &link.urgent };
                    // Sending fails if the task has just ended. The task reports that itself.
                    let _ = queue.send(bytes);
                }
            }
            Output::Publish { sharded, channel, message } => {
                self.host.deliver_published(sharded, &channel, &message);
            }
            Output::PublishesMissed => self.host.disconnect_subscribers(),
            Output::SlotsLost(slots) => self.host.slots_lost(&slots),
            Output::SlotsMoved(slots) => self.host.slots_moved(&slots),
            Output::RoleChanged => self.host.role_changed(),
            Output::AwaitedReplicasChanged => {
                self.host.awaited_replicas_changed();
                // The next step of a replica that is joining needs no further event.
                self.handle.report_replication_change();
            }
            Output::PauseWrites { timeout_ms } => self.host.pause_writes(timeout_ms),
            Output::ResumeWrites => self.host.resume_writes(),
            Output::SiteRoleChanged(role) => self.host.site_role_changed(role),
        }
    }

    fn open_link(
        &mut self,
        link: LinkId,
        spawn: impl FnOnce(mpsc::Sender<Event>, Arc<ClusterHandle>, link::SendQueue) -> AbortHandle,
    ) {
        let (urgent, urgent_rx) = mpsc::unbounded_channel();
        let (bulk, bulk_rx) = mpsc::unbounded_channel();
        let handle = self.handle.clone();
        let node = handle.read(|cluster| cluster.link(link)?.node);
        let send_queue = link::SendQueue { urgent: urgent_rx, bulk: bulk_rx, handle, node };
        let task = spawn(self.event_tx.clone(), self.handle.clone(), send_queue);
        self.links.insert(link, OpenLink { urgent, bulk, task });
    }

    async fn save(&mut self, fsync: bool) {
        let handle = self.handle.clone();
        let saved = tokio::task::spawn_blocking(move || handle.save_pending(fsync)).await;
        let error = match saved {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(error) => io::Error::other(error),
        };
        if !self.host.is_save_best_effort() {
            tracing::error!("Fatal: can't update cluster config file: {error}");
            std::process::exit(1);
        }
        let now = tokio::time::Instant::now();
        if self.last_save_warning.is_none_or(|last| now - last > SAVE_WARNING_INTERVAL) {
            tracing::warn!(
                "Cluster config updated even though writing the cluster config file to disk \
                 failed: {error}"
            );
            self.last_save_warning = Some(now);
        }
    }
}

/// Formats an IP address, converting an IPv4-mapped IPv6 address to IPv4.
fn canonical_ip(ip: IpAddr) -> String {
    ip.to_canonical().to_string()
}

fn connect_timeout(host: &dyn BusHost) -> Duration {
    Duration::from_millis(host.settings().node_timeout.max(1000))
}

/// Accepts connections. The state machine learns of one only after its handshakes have succeeded.
async fn accept(
    listener: tokio::net::TcpListener,
    host: Arc<dyn BusHost>,
    events: mpsc::Sender<Event>,
) {
    let mut handshakes = VecDeque::<AbortHandle>::new();
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                let Ok(local) = socket.local_addr() else { continue };
                tracing::debug!("Accepting cluster node connection from {peer}");
                handshakes.retain(|task| !task.is_finished());
                if handshakes.len() == HANDSHAKES_MAX
                    && let Some(oldest) = handshakes.pop_front()
                {
                    oldest.abort();
                }
                let (host, events) = (host.clone(), events.clone());
                let task = tokio::spawn(async move {
                    match handshake(socket, peer, &*host).await.map(Box::new) {
                        // Sending fails only after the loop has ended.
                        Ok(channel) => {
                            drop(events.send(Event::Accepted { channel, peer, local }).await);
                        }
                        Err(error) => channel::log_failure(Some(peer), &error),
                    }
                });
                handshakes.push_back(task.abort_handle());
                // Lets pending handshakes advance before a flood of connections displaces them.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                // Probably out of file descriptors. An immediate retry would fail again.
                tracing::warn!("Error accepting cluster node: {error}");
                tokio::time::sleep(Duration::from_millis(TICK)).await;
            }
        }
    }
}

async fn handshake(
    socket: tokio::net::TcpStream,
    peer: SocketAddr,
    host: &dyn BusHost,
) -> Result<Channel, AuthError> {
    // A failure only affects latency.
    let _ = socket.set_nodelay(true);
    let handshakes = async {
        let tls = host.tls()?;
        let has_certificate = tls.is_some();
        let stream = Stream::accept_node(socket, tls).await?;
        let channel = Channel::accept(stream, host.auth_policy()).await?;
        let is_anonymous = !has_certificate && channel.proof() == Proof::None;
        if is_anonymous && host.is_protected_from(peer) {
            return Err(AuthError::Protected);
        }
        Ok(channel)
    };
    timeout(connect_timeout(host), handshakes).await.map_err(io::Error::from)?
}
