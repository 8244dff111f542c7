//! A model of the server around the consensus service. Its data is a log of unique numbers.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tsubame_cluster::bus::{AuthPolicy, BusHost, PolicyWatch, RpcStream};
use tsubame_cluster::role::{Effect, Role, transition};
use tsubame_cluster::settings::ClusterSettings;
use tsubame_cluster::state::ReplState;
use tsubame_cluster::{ClusterHandle, NodeId, SlotSet, TermStart};
use tsubame_transport::tls::TlsContext;

use super::deployment::{Setup, TIMEOUT_MS};
use super::process::{Address, Packet, Socket};
use crate::env::{self, DiskState, Port, now_ms};
use crate::{
    Admission, Blob, Consensus, ConsensusError, Fault, Fsync, Host, LoadedData, Observation,
    Origin, RoleRequest, Section,
};

const RECONNECT_MS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Persistence {
    None,
    EverySec,
    Always,
}

pub(super) struct Server {
    pub(super) cluster: Arc<ClusterHandle>,
    /// Never held during a call of the service.
    pub(super) data: Mutex<Data>,
    setup: Setup,
    address: Address,
    consensus: OnceLock<Weak<Consensus>>,
}

#[derive(Default)]
pub(super) struct Data {
    pub(super) log: Vec<u64>,
    pub(super) input: Vec<(Socket, Packet)>,
    pub(super) has_exited: bool,
    id: String,
    role: Role,
    has_new_role: bool,
    /// The commit offset, during a term.
    committed: Option<usize>,
    /// The offsets of the writes whose replies are held, and the times of their requests.
    held: Vec<(usize, u64)>,
    paused_until_ms: u64,
    /// The link to each replica, and the offset that it has been sent.
    replicas: Vec<(Socket, NodeId, usize)>,
    /// When each replica last sent something.
    input_ms: BTreeMap<NodeId, u64>,
    primary_link: Option<Socket>,
    is_streaming: bool,
    /// The replica has tried to connect, and the primary has not refused it.
    is_reading: bool,
    next_connect_ms: u64,
    wants_ack: bool,
    /// The end of the running fsync, and the offset that it covers.
    fsync: Option<(u64, usize)>,
    /// Since when a write of the append-only file has been hanging.
    hung_ms: Option<u64>,
    has_aof_error: bool,
    is_stopping: bool,
}

impl Data {
    pub(super) fn close_links(&mut self) {
        self.is_reading = false;
        self.replicas
            .drain(..)
            .map(|it| it.0)
            .chain(self.primary_link.take())
            .for_each(Socket::close);
        self.is_streaming = false;
    }

    fn relink(&mut self, role: Role) {
        self.close_links();
        self.role = role;
    }
}

impl Server {
    pub(super) fn new(setup: Setup, cluster: Arc<ClusterHandle>, address: Address) -> Self {
        Self { cluster, data: Mutex::default(), setup, address, consensus: OnceLock::new() }
    }

    pub(super) fn load(&self, consensus: &Arc<Consensus>) {
        self.consensus.get_or_init(|| Arc::downgrade(consensus));
        self.apply_cluster_role();
        let mut data = self.data.lock();
        (data.id, data.log) = env::disk(|it| (it.aof_id.clone(), it.aof.clone()));
        if data.id.is_empty() {
            data.id = format!("{:040x}", env::random());
        }
        let origin = Origin { has_data: !data.log.is_empty(), source: None };
        drop(data);
        let is_from_aof = self.setup.persistence != Persistence::None;
        consensus.data_loaded(&LoadedData { position: self.position(), is_from_aof, origin });
    }

    /// Starts or cancels a slow shutdown, during which the append-only file is synced promptly.
    /// Writes continue, so that safety does not depend on their pause.
    pub(super) fn set_stopping(&self, is_stopping: bool) {
        let mut data = self.data.lock();
        data.is_stopping = is_stopping;
        data.fsync.take_if(|_| is_stopping);
    }

    pub(super) fn shut_down(&self) {
        self.write_aof();
        env::disk(|it| it.aof_synced = it.aof.len());
        let syncs_always = self.setup.persistence == Persistence::Always;
        self.consensus().record_shutdown(self.position(), syncs_always);
    }

    /// Returns `true` if a client can read.
    pub(super) fn is_serving(&self) -> bool {
        self.repl_state().is_primary
            && !self.is_blocked()
            && self.consensus().admission() == Admission::Run
    }

    /// Runs a write on a server that is serving, unless it refuses writes.
    pub(super) fn write(&self) {
        let (consensus, mut data) = (self.consensus(), self.data.lock());
        if !consensus.lacks_copies() && !data.has_aof_error && data.paused_until_ms <= now_ms() {
            data.log.push(env::random());
            let offset = data.log.len();
            data.held.push((offset, now_ms()));
            drop(data);
            consensus.log_advanced();
        }
    }

    /// Returns the log up to the last write that can be acknowledged now, and the time of that write.
    pub(super) fn release_replies(&self) -> Option<(Vec<u64>, u64)> {
        let mut data = (!self.is_blocked()).then(|| self.data.lock())?;
        let committed = data.committed?;
        let (offset, time_ms) = data.held.extract_if(.., |it| it.0 <= committed).last()?;
        Some((data.log[..offset].to_vec(), time_ms))
    }

    pub(super) fn step(&self) {
        if !self.is_blocked() {
            if std::mem::take(&mut self.data.lock().has_new_role) {
                self.apply_cluster_role();
            }
            let input = std::mem::take(&mut self.data.lock().input);
            input.into_iter().for_each(|(socket, packet)| self.receive(socket, packet));
        }
        self.write_aof();
        self.follow_primary();
        let Data { replicas, log, id, .. } = &mut *self.data.lock();
        for (socket, _, sent) in replicas.iter_mut().filter(|it| it.2 < log.len()) {
            socket.send(Packet::Writes(
                id.clone(),
                log[std::mem::replace(sent, log.len())..].to_vec(),
            ));
        }
    }

    fn consensus(&self) -> Arc<Consensus> {
        self.consensus.get().unwrap().upgrade().unwrap()
    }

    fn position(&self) -> (String, u64) {
        (self.replication_id(), self.log_end())
    }

    /// With `everysec`, the workers write the file themselves.
    fn is_blocked(&self) -> bool {
        self.setup.persistence == Persistence::EverySec && self.data.lock().hung_ms.is_some()
    }

    fn has_hung(&self) -> bool {
        self.data.lock().hung_ms.is_some_and(|since_ms| now_ms() - since_ms > TIMEOUT_MS)
    }

    fn write_aof(&self) {
        let (mut data, now_ms) = (self.data.lock(), now_ms());
        let is_always = self.setup.persistence == Persistence::Always;
        let synced = env::disk(|disk| {
            match disk.state {
                _ if self.setup.persistence == Persistence::None
                    || disk.aof_synced == data.log.len() => {}
                DiskState::Hung => _ = data.hung_ms.get_or_insert(now_ms),
                DiskState::Full if is_always => data.has_exited = true,
                DiskState::Full => data.has_aof_error = true,
                DiskState::Healthy | DiskState::Slow(_) => {
                    (data.hung_ms, data.has_aof_error) = (None, false);
                    disk.aof.extend(&data.log[disk.aof.len()..]);
                    disk.aof_id.clone_from(&data.id);
                    let is_prompt = is_always || data.is_stopping;
                    let end_ms = now_ms + if is_prompt { disk.latency_ms() } else { 1000 };
                    data.fsync.get_or_insert((end_ms, disk.aof.len()));
                    return data.fsync.take_if(|it| it.0 <= now_ms);
                }
            }
            None
        });
        data.wants_ack |= synced.is_some();
        drop(data);
        if let Some((_, offset)) = synced {
            self.consensus().record_fsync(offset as u64);
            env::disk(|disk| disk.aof_synced = offset);
            self.consensus().log_advanced();
        }
    }

    fn follow_primary(&self) {
        let mut data = self.data.lock();
        if data.is_streaming && std::mem::take(&mut data.wants_ack) && !data.has_aof_error {
            let socket = data.primary_link.clone().unwrap();
            drop(data);
            self.consensus().ack().inspect(|ack| socket.send(Packet::Ack(*ack)));
        } else if data.primary_link.is_none()
            && data.next_connect_ms <= now_ms()
            && let Role::Replica(upstream) = data.role.clone()
        {
            data.next_connect_ms = now_ms() + RECONNECT_MS;
            let log = data.log.clone();
            drop(data);
            let Ok(term) = self.consensus().required_term() else { return };
            let request = Packet::Psync(*self.cluster.map().my_id(), term, log);
            self.data.lock().is_reading = true;
            self.data.lock().primary_link =
                Some(self.address.connect(&upstream.host, Port::Client, request));
        }
    }

    fn receive(&self, socket: Socket, packet: Packet) {
        let (consensus, active_term) = (self.consensus(), self.consensus().active_term());
        let mut data = self.data.lock();
        let is_from_primary = data.primary_link.as_ref().is_some_and(|it| it.id == socket.id);
        match packet {
            Packet::Psync(_, term, _)
                if data.role.is_replica() || term.is_some() && term != active_term =>
            {
                socket.close();
            }
            Packet::Psync(node, _, log) => {
                let (id, offset) = (data.id.clone(), data.log.len());
                socket.send(match data.log.strip_prefix(&log[..]).filter(|_| !log.is_empty()) {
                    Some(rest) => Packet::Writes(id, rest.to_vec()),
                    None => Packet::Snapshot(id, data.log.clone()),
                });
                data.replicas.push((socket, node, offset));
                data.input_ms.insert(node, now_ms());
            }
            Packet::Ack(ack) => {
                let node = data.replicas.iter().find(|it| it.0.id == socket.id).map(|it| it.1);
                data.input_ms.extend(node.map(|node| (node, now_ms())));
                drop(data);
                node.inspect(|node| consensus.record_ack(*node, ack));
            }
            Packet::Closed if is_from_primary => {
                data.close_links();
                data.is_reading = env::is_closed_by_proxy(socket.route);
            }
            Packet::Closed => data.replicas.retain(|it| it.0.id != socket.id),
            Packet::Writes(id, writes) if is_from_primary => {
                data.log.extend(writes);
                (data.id, data.is_streaming, data.wants_ack) = (id, true, true);
            }
            Packet::Snapshot(id, log) if is_from_primary => {
                drop(data);
                self.load_snapshot(id, log);
            }
            _ => {}
        }
    }

    fn load_snapshot(&self, id: String, log: Vec<u64>) {
        self.consensus().withdraw_candidacy();
        let is_writable =
            env::disk(|it| matches!(it.state, DiskState::Healthy | DiskState::Slow(_)));
        if !is_writable || self.consensus().prepare_full_sync().is_err() {
            return self.data.lock().close_links();
        }
        if self.setup.persistence != Persistence::None {
            env::disk(|it| {
                (it.aof_id, it.aof, it.aof_synced) = (id.clone(), log.clone(), log.len())
            });
        }
        let mut data = self.data.lock();
        (data.id, data.log, data.is_streaming, data.wants_ack) = (id, log, true, true);
        (data.fsync, data.hung_ms, data.has_aof_error) = (None, None, false);
    }

    fn apply_cluster_role(&self) {
        let term = self.data.lock().role.term();
        self.take_role(RoleRequest::FromCluster { term });
    }

    fn take_role(&self, request: RoleRequest) -> Role {
        let old = self.data.lock().role.clone();
        let new = match request {
            RoleRequest::Exactly(role) => Some(role),
            RoleRequest::FromCluster { term } => self.cluster.read(|cluster| cluster.role(term)),
        };
        let Some(new) = new else { return old };
        transition(&old, &new).into_iter().for_each(|effect| self.perform(effect, &new));
        self.data.lock().role.clone()
    }

    fn perform(&self, effect: Effect, new: &Role) {
        match effect {
            Effect::EndTerm { .. } => {
                self.consensus().end_term();
                let mut data = self.data.lock();
                data.role = Role::Primary(None);
                data.committed = None;
                data.held.clear();
            }
            Effect::Follow { .. } => self.data.lock().relink(new.clone()),
            Effect::Promote { .. } => self.data.lock().relink(Role::Primary(None)),
            // The only replies that wait here are those of a term.
            Effect::ReleaseClients => {}
            Effect::ClaimSlots => self.cluster.with_deferred_save(|it, now| it.on_promoted(now)),
            Effect::StartTerm(term) => {
                let mut data = self.data.lock();
                let start = TermStart { term, offset: data.log.len() as u64 };
                data.role = Role::Primary(Some(term));
                data.id = start.to_id(env::random() as u32);
                data.committed = Some(0);
                data.log.push(env::random());
            }
        }
    }
}

impl Host for Server {
    fn log_end(&self) -> u64 {
        self.data.lock().log.len() as u64
    }

    fn replication_id(&self) -> String {
        self.data.lock().id.clone()
    }

    fn fsync(&self) -> Fsync {
        match self.setup.persistence {
            Persistence::None => Fsync::Off,
            Persistence::EverySec if !self.data.lock().is_stopping => Fsync::Off,
            _ => Fsync::UpTo(env::disk(|it| it.aof_synced as u64)),
        }
    }

    fn observe(&self) -> Observation {
        let (has_hung, is_blocked) = (self.has_hung(), self.is_blocked());
        let data = self.data.lock();
        let replicas = || data.replicas.iter().map(|it| it.1);
        let is_silent = |node: &NodeId| data.input_ms[node] + TIMEOUT_MS / 2 < now_ms();
        let is_reading = data.is_reading && !data.has_aof_error && !is_blocked;
        let offset = if data.is_streaming { data.log.len() as u64 } else { 0 };
        Observation {
            disk_fault: (has_hung || data.has_aof_error).then_some(Fault::Disk),
            is_persistent: self.setup.persistence != Persistence::None,
            online_replicas: replicas().collect(),
            silent_replicas: replicas().filter(is_silent).collect(),
            awaited_offset: is_reading.then_some(offset),
            ..Observation::default()
        }
    }

    fn greet(&self, (ip, _): (String, u16)) -> BoxFuture<'_, bool> {
        Box::pin(async move { env::greet(&ip).await })
    }

    fn entry_names(&self, _: Section) -> Result<Vec<Blob>, ConsensusError> {
        Ok(Vec::new())
    }

    fn committed(&self, offset: u64) {
        self.data.lock().committed = Some(offset as usize);
    }

    fn wake_clients(&self) {}

    fn send_ack(&self) {
        self.data.lock().wants_ack = true;
    }

    fn apply_exclusively(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(env::below(30))).await;
            while self.is_blocked() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            self.consensus().apply(&mut |request| self.take_role(request));
        })
    }
}

impl BusHost for Server {
    fn is_stalled(&self) -> bool {
        self.is_blocked() && self.has_hung()
    }

    fn repl_state(&self) -> ReplState {
        let data = self.data.lock();
        let (offset, is_primary) = (data.log.len() as u64, !data.role.is_replica());
        ReplState {
            offset,
            branch_offset: None,
            last_change: offset,
            is_primary,
            term: data.role.term(),
            data_age: data.is_streaming.then_some(0),
            is_streaming: data.is_streaming,
            is_loading: false,
            is_promotable: is_primary || !data.has_aof_error,
            is_indexing: false,
            is_importing: false,
            is_stopping: false,
            stored_offset: None,
            has_aof: self.setup.persistence != Persistence::None,
        }
    }

    fn replica_links(&self) -> Vec<tsubame_cluster::state::ReplicaLink> {
        Vec::new()
    }

    fn awaited_replicas_changed(&self) {}

    fn role_changed(&self) {
        self.data.lock().has_new_role = true;
    }

    fn pause_writes(&self, timeout_ms: u64) {
        self.data.lock().paused_until_ms = now_ms() + timeout_ms;
        self.cluster
            .with_deferred_save(|cluster, now| cluster.on_writes_paused(now, self.log_end()));
    }

    fn site_role_changed(&self, _: tsubame_cluster::state::SiteRole) {
        unreachable!("the simulated nodes have no zones");
    }

    fn resume_writes(&self) {
        self.data.lock().paused_until_ms = 0;
    }

    fn settings(&self) -> ClusterSettings {
        self.cluster.read(|cluster| ClusterSettings::clone(cluster.settings()))
    }

    fn tls(&self) -> io::Result<Option<Arc<TlsContext>>> {
        Ok(None)
    }

    fn auth_policy(&self) -> PolicyWatch {
        tokio::sync::watch::channel(Arc::new(AuthPolicy::new([b"secret", b""], true))).1
    }

    fn is_protected_from(&self, _: std::net::SocketAddr) -> bool {
        false
    }

    fn check_applicant(&self, _: tsubame_cluster::state::Applicant) {
        unreachable!("the simulated nodes have no passwords");
    }

    fn is_save_best_effort(&self) -> bool {
        self.setup.is_group
    }

    fn deliver_published(&self, _: bool, _: &[u8], _: &[u8]) {}

    fn disconnect_subscribers(&self) {}

    fn resume_publishers(&self) {}

    fn slots_lost(&self, _: &SlotSet) {}

    fn slots_moved(&self, _: &SlotSet) {}

    fn accept_rpc(&self, _: RpcStream) {}
}
