//! The thread of the cluster bus: sockets, timers and `nodes.conf` around the state machine.
//!
//! One thread with a runtime of its own. Every connection has a task that reads whole messages and
//! writes what it is handed; one loop feeds the state machine and does what it asks for. No command
//! runs here and the loop waits for nothing but the disk, so heartbeats go out however busy the
//! cores are. The disk it must wait for: what was promised to others has to be safe first.

mod auth;
mod channel;
mod link;
mod listen;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

pub use auth::AuthPolicy;
pub use channel::PolicyWatch;
pub use listen::bind;

use self::auth::AuthError;
use self::channel::Channel;
use super::SlotSet;
use super::handle::ClusterHandle;
use super::message::Message;
use super::node::LinkId;
use super::settings::{ClusterSettings, Millis};
use super::state::{Engine, Output, TICK};
use crate::net::Stream;
use crate::tls::Context;

/// Messages and connections that may wait for the loop; then their tasks wait.
const EVENTS_MAX: usize = 1024;
/// At most so many are handled before something is sent.
const EVENTS_PER_ROUND: usize = 256;
/// Inbound connections per listener that may be in their handshake. Beyond that the oldest is closed.
const HANDSHAKES_MAX: usize = 256;
/// A disk that cannot be written is complained of this often.
const SAVE_COMPLAINT_INTERVAL: Duration = Duration::from_secs(30);

/// What the bus needs from the server, and tells it.
pub trait BusHost: Send + Sync + 'static {
    /// The settings as they are now; asked for at every tick.
    fn settings(&self) -> ClusterSettings;

    /// What new connections of the bus are encrypted with, if they are.
    fn tls(&self) -> io::Result<Option<Arc<Context>>>;

    /// How connections of the bus are authenticated.
    fn auth_policy(&self) -> PolicyWatch;

    /// `cluster-config-save-behavior best-effort`: go on when `nodes.conf` cannot be written.
    fn goes_on_without_saving(&self) -> bool;

    /// Whether clients have not been served for a node timeout, and that not for work.
    fn stands_still(&self) -> bool;

    /// The engine's part in replication.
    fn engine(&self) -> Engine;

    /// Another node published; deliver to our subscribers.
    fn published(&self, sharded: bool, channel: &[u8], message: &[u8]);

    /// There is room again for what clients publish.
    fn publishers_go_on(&self);

    /// These slots are served elsewhere now; drop their keys.
    fn slots_lost(&self, slots: &SlotSet);

    /// These slots have another owner, or none.
    fn slots_moved(&self, slots: &SlotSet);

    /// Whom the engine is to follow may have changed: see [`super::state::Cluster::role`].
    fn role_changed(&self);

    /// Hold writes back, for so long at the most, and say when that is so.
    fn hold_writes(&self, most: Millis);

    fn release_writes(&self);
}

enum Event {
    Accepted { channel: Box<Channel>, peer: SocketAddr, local: SocketAddr },
    Connected(LinkId),
    Message { link: LinkId, len: usize, message: Message },
    Closed(LinkId),
}

/// Starts the thread. `listeners` come from [`bind`]; `source` is `bind-source-addr`.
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
            Err(error) => tracing::error!("The cluster bus cannot listen: {error}"),
        }
    })
}

struct Bus {
    handle: Arc<ClusterHandle>,
    host: Arc<dyn BusHost>,
    source: Option<IpAddr>,
    links: HashMap<LinkId, OpenLink>,
    events: mpsc::Sender<Event>,
    inbox: mpsc::Receiver<Event>,
    save_complained: Option<tokio::time::Instant>,
}

/// The task of a connection ends when this goes.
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
        Bus { handle, host, source, links, events, inbox, save_complained: None }
    }

    async fn run(mut self, listeners: Vec<tokio::net::TcpListener>) {
        for listener in listeners {
            tokio::spawn(accept(listener, self.host.clone(), self.events.clone()));
        }
        let mut ticks = interval(Duration::from_millis(TICK));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let handle = self.handle.clone();
        while !handle.is_stopping() {
            let mut events = Vec::new();
            let mut ticked = false;
            tokio::select! {
                _ = ticks.tick() => {
                    self.await_cores().await;
                    ticked = true;
                }
                _ = self.inbox.recv_many(&mut events, EVENTS_PER_ROUND) => {}
                () = handle.woken() => {}
            }
            self.round(events, ticked).await;
        }
        tracing::info!("Saving the cluster configuration file before exiting.");
        if let Err(error) = handle.save(true) {
            tracing::warn!("The cluster configuration file could not be saved: {error}");
        }
    }

    /// While nobody is served here nothing is said either, so that the others see it.
    async fn await_cores(&self) {
        if !self.host.stands_still() {
            return;
        }
        tracing::warn!("The event loops stand still. So does the cluster bus, until they go on.");
        while self.host.stands_still() && !self.handle.is_stopping() {
            tokio::time::sleep(Duration::from_millis(TICK)).await;
        }
        tracing::warn!("The event loops go on.");
    }

    /// Feeds the state machine and does what it wants.
    async fn round(&mut self, events: Vec<Event>, ticked: bool) {
        let handle = self.handle.clone();
        let host = &self.host;
        let engine = self.host.engine();
        let mut accepted = Vec::new();
        let outputs = handle.with_outputs(|cluster, now| {
            cluster.set_engine(engine);
            for event in events {
                match event {
                    Event::Accepted { channel, peer, local } => {
                        let link = cluster.accepted(now, plain_ip(peer.ip()), plain_ip(local.ip()));
                        accepted.push((link, *channel));
                    }
                    Event::Connected(link) => cluster.connected(now, link),
                    Event::Message { link, len, message } => {
                        cluster.received(now, link, len, &message);
                    }
                    Event::Closed(link) => cluster.closed(now, link),
                }
            }
            if ticked {
                // Read here, so that nothing older comes after what CONFIG SET has set.
                cluster.set_settings(Arc::new(host.settings()));
                cluster.tick(now);
            }
        });
        for (link, channel) in accepted {
            self.open(link, |events, handle, inbox| {
                tokio::spawn(link::serve(link, channel, events, handle, inbox)).abort_handle()
            });
        }
        for output in outputs {
            self.perform(output).await;
        }
        self.links.retain(|_, link| !link.task.is_finished());
        if handle.end_crowd() {
            self.host.publishers_go_on();
        }
    }

    async fn perform(&mut self, output: Output) {
        match output {
            Output::Save { fsync } => self.save(fsync).await,
            Output::Connect { link, ip, port } => {
                let (source, timeout) = (self.source, connect_timeout(&*self.host));
                let (tls, policy) = (self.host.tls(), self.host.auth_policy());
                self.open(link, |events, handle, inbox| {
                    let target = link::Target { ip, port, source, timeout, tls, policy };
                    tokio::spawn(link::connect(link, target, events, handle, inbox)).abort_handle()
                });
            }
            Output::Close { link } => {
                self.links.remove(&link);
            }
            Output::Send { link, is_bulk, bytes } => {
                if let Some(link) = self.links.get(&link) {
                    let queue = if is_bulk { &link.bulk } else { &link.urgent };
                    // A task that has just ended tells so itself.
                    let _ = queue.send(bytes);
                }
            }
            Output::Publish { sharded, channel, message } => {
                self.host.published(sharded, &channel, &message);
            }
            Output::SlotsLost(slots) => self.host.slots_lost(&slots),
            Output::SlotsMoved(slots) => self.host.slots_moved(&slots),
            Output::Role => self.host.role_changed(),
            Output::HoldWrites { most } => self.host.hold_writes(most),
            Output::ReleaseWrites => self.host.release_writes(),
        }
    }

    fn open(
        &mut self,
        link: LinkId,
        spawn: impl FnOnce(mpsc::Sender<Event>, Arc<ClusterHandle>, link::Inbox) -> AbortHandle,
    ) {
        let (urgent, from_urgent) = mpsc::unbounded_channel();
        let (bulk, from_bulk) = mpsc::unbounded_channel();
        let handle = self.handle.clone();
        let inbox = link::Inbox { urgent: from_urgent, bulk: from_bulk, handle };
        let task = spawn(self.events.clone(), self.handle.clone(), inbox);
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
        if !self.host.goes_on_without_saving() {
            tracing::error!("Fatal: can't update cluster config file: {error}");
            std::process::exit(1);
        }
        let now = tokio::time::Instant::now();
        if self.save_complained.is_none_or(|last| now - last > SAVE_COMPLAINT_INTERVAL) {
            tracing::warn!(
                "Cluster config updated even though writing the cluster config file to disk \
                 failed: {error}"
            );
            self.save_complained = Some(now);
        }
    }
}

/// IPv4 addresses that come in over an IPv6 socket are written as IPv4.
fn plain_ip(ip: IpAddr) -> String {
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
                    match handshake(socket, &*host).await.map(Box::new) {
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
                // Most likely no descriptor is free; the next try would fail at once again.
                tracing::warn!("Error accepting cluster node: {error}");
                tokio::time::sleep(Duration::from_millis(TICK)).await;
            }
        }
    }
}

async fn handshake(
    socket: tokio::net::TcpStream,
    host: &dyn BusHost,
) -> Result<Channel, AuthError> {
    // Only latency depends on it.
    let _ = socket.set_nodelay(true);
    let handshakes = async {
        let stream = Stream::called_by_node(socket, host.tls()?).await?;
        Channel::accept(stream, host.auth_policy()).await
    };
    timeout(connect_timeout(host), handshakes).await.map_err(io::Error::from)?
}
