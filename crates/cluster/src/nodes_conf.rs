//! Reads and writes `nodes.conf`, the persistent cluster state, in Valkey's format.
//!
//! The file has one line per node, as in CLUSTER NODES but with additional fields, and one line of
//! variables:
//!
//! ```text
//! <id> <ip>:<port>@<bus port>,<hostname>[,<field>=<value>]… <flags> <primary|-> <ping sent>
//!     <pong received> <config epoch> <connected|disconnected> [<slot>|<first>-<last>]…
//!     [[<slot>->-<target id>]|[<slot>-<-<source id>]]…
//! vars currentEpoch <n> lastVoteEpoch <n>
//! ```
//!
//! The availability zone is free text, so its separators and quotes are percent-encoded. Unknown
//! fields and variables, which later versions of Valkey add, are skipped.
//!
//! The file is replaced atomically: write a temporary file, fsync it, rename it and fsync the
//! directory. A file lock prevents two processes from using the same node identity.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use percent_encoding::{percent_decode_str, percent_encode_byte};
use rustix::fs::{FlockOperation, flock};
use tsubame_base::sys::sync_parent_dir;
use tsubame_base::text;

use super::message::NodeFlags;
use super::node::Address;
use super::settings::{BUS_PORT_OFFSET, ClientAnnounce};
use super::state::SiteRole;
use super::{NodeId, SLOTS, SlotSet};

/// An error in opening or parsing the file. The messages match Valkey's log.
#[derive(Debug, thiserror::Error)]
pub enum NodesConfError {
    #[error("Can't open {path} in order to acquire a lock: {error}")]
    LockOpen { path: String, error: io::Error },
    #[error(
        "Sorry, the cluster configuration file {0} is already used by a different Cluster node. \
         Please make sure that different nodes use different cluster configuration files."
    )]
    Locked(String),
    #[error("Impossible to lock {path}: {error}")]
    Lock { path: String, error: io::Error },
    #[error("Loading the cluster node config from {path}: {error}")]
    Read { path: String, error: io::Error },
    #[error("Unrecoverable error: corrupted cluster config file \"{0}\".")]
    Corrupted(String),
}

/// The parsed contents of `nodes.conf`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodesConf {
    pub nodes: Vec<SavedNode>,
    pub current_epoch: u64,
    /// `None` if the file has no such variable, which is also how an unknown epoch is saved.
    pub last_vote_epoch: Option<u64>,
    /// A primary's replication offset at a clean shutdown. Redis and Valkey skip this variable.
    pub shutdown_offset: Option<u64>,
    /// The offset that a restarted primary loaded, until it has compared that with its replicas'.
    pub recovery_offset: Option<u64>,
    /// The slots that a replica's shard has lost. The replica deletes their keys if it is promoted.
    pub lost_slots: SlotSet,
    /// The nodes that were forgotten under strong consistency, oldest first.
    pub removed: Vec<NodeId>,
    /// The former addresses of the nodes at which other nodes have answered.
    pub lost_addresses: Vec<(NodeId, Address)>,
    pub site_role: Option<SiteRole>,
    /// The standby replicas of this shard that have been silent since a takeover in another zone.
    pub unheard_standbys: Vec<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedNode {
    pub id: NodeId,
    /// Missing in files written by versions before 7.2.
    pub shard: Option<NodeId>,
    pub address: Address,
    pub announce: ClientAnnounce,
    pub flags: NodeFlags,
    pub replica_of: Option<NodeId>,
    pub ping_sent: u64,
    pub pong_received: u64,
    pub config_epoch: u64,
    pub connected: bool,
    pub slots: SlotSet,
    /// The importing and migrating slots of this node, sorted by slot.
    pub open_slots: Vec<OpenSlot>,
}

/// A slot in the importing or migrating state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenSlot {
    pub slot: u16,
    /// The target of a migration, or the source of an import.
    pub peer: NodeId,
    pub importing: bool,
}

/// The persisted flags and their names, in output order.
pub const FLAG_NAMES: &[(NodeFlags, &str)] = &[
    (NodeFlags::MYSELF, "myself"),
    (NodeFlags::PRIMARY, "master"),
    (NodeFlags::REPLICA, "slave"),
    (NodeFlags::PFAIL, "fail?"),
    (NodeFlags::FAIL, "fail"),
    (NodeFlags::HANDSHAKE, "handshake"),
    (NodeFlags::NOADDR, "noaddr"),
    (NodeFlags::NOFAILOVER, "nofailover"),
];

/// Formats flags as a comma-separated list, such as `master,fail`.
pub fn flag_names(flags: NodeFlags) -> String {
    let set = FLAG_NAMES.iter().filter(|(flag, _)| flags.intersects(*flag)).map(|(_, name)| *name);
    let names: Vec<&str> = set.collect();
    if names.is_empty() { "noflags".to_owned() } else { names.join(",") }
}

impl SavedNode {
    /// Appends the auxiliary fields that follow the address. CLUSTER NODES omits them.
    fn push_aux_fields(&self, out: &mut String) {
        let announce = &self.announce;
        let mut field = |name: &str, value: &str| {
            if !value.is_empty() {
                out.push_str(&format!(",{name}={value}"));
            }
        };
        let port = |port: u16| if port == 0 { String::new() } else { port.to_string() };
        field("availability-zone", &escape_zone(&announce.availability_zone));
        field("client-tls-port", &port(announce.tls_port));
        field("client-tcp-port", &port(announce.port));
        field("client-ipv6", &announce.ipv6);
        field("client-ipv4", &announce.ipv4);
        field("tls-port", &self.address.tls_port.to_string());
        field("nodename", &announce.human_nodename);
        field("shard-id", self.shard.as_ref().map_or("", NodeId::as_str));
    }
}

impl NodesConf {
    pub fn to_text(&self) -> String {
        let mut out = String::new();
        for node in &self.nodes {
            let Address { ip, port, bus_port, .. } = &node.address;
            let hostname = &node.announce.hostname;
            out.push_str(&format!("{} {ip}:{port}@{bus_port},{hostname}", node.id));
            node.push_aux_fields(&mut out);
            let primary = node.replica_of.as_ref().map_or("-", NodeId::as_str);
            let link = if node.connected { "connected" } else { "disconnected" };
            out.push_str(&format!(
                " {} {primary} {} {} {} {link}",
                flag_names(node.flags),
                node.ping_sent,
                node.pong_received,
                node.config_epoch
            ));
            push_slots(&mut out, &node.slots);
            for OpenSlot { slot, peer, importing } in &node.open_slots {
                let arrow = if *importing { "-<-" } else { "->-" };
                out.push_str(&format!(" [{slot}{arrow}{peer}]"));
            }
            out.push('\n');
        }
        let NodesConf { current_epoch, last_vote_epoch, .. } = self;
        out.push_str(&format!("vars currentEpoch {current_epoch}"));
        if let Some(epoch) = last_vote_epoch {
            out.push_str(&format!(" lastVoteEpoch {epoch}"));
        }
        if let Some(offset) = self.shutdown_offset {
            out.push_str(&format!(" shutdownOffset {offset}"));
        }
        if let Some(offset) = self.recovery_offset {
            out.push_str(&format!(" recoveryOffset {offset}"));
        }
        if !self.lost_slots.is_empty() {
            let mut ranges = String::new();
            push_slots(&mut ranges, &self.lost_slots);
            out.push_str(&format!(" lostSlots {}", ranges.trim_start().replace(' ', ",")));
        }
        if !self.removed.is_empty() {
            let ids: Vec<_> = self.removed.iter().map(NodeId::as_str).collect();
            out.push_str(&format!(" removedNodes {}", ids.join(",")));
        }
        let proven = self.nodes.iter().filter(|node| node.flags.intersects(NodeFlags::PROVEN));
        let proven = Vec::from_iter(proven.map(|node| node.id.as_str()));
        if !proven.is_empty() {
            out.push_str(&format!(" provenNodes {}", proven.join(",")));
        }
        for (id, Address { ip, port, bus_port, .. }) in &self.lost_addresses {
            out.push_str(&format!(" lostAddress {id}={ip}:{port}@{bus_port}"));
        }
        if let Some(role) = self.site_role {
            out.push_str(&format!(" siteRole {}", role.name()));
        }
        for id in &self.unheard_standbys {
            out.push_str(&format!(" unheardStandby {id}"));
        }
        out.push('\n');
        out
    }

    /// Parses the contents of a file. The error includes the invalid line.
    pub fn parse(text: &str) -> Result<NodesConf, NodesConfError> {
        Self::parse_lines(text)
            .or_else(|error| Self::parse_lines(&escape_raw_zones(text)).map_err(|_| error))
    }

    fn parse_lines(text: &str) -> Result<NodesConf, NodesConfError> {
        let mut conf = NodesConf::default();
        for line in text.lines() {
            if line.trim_ascii().is_empty() {
                continue;
            }
            let corrupted = || NodesConfError::Corrupted(line.to_owned());
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            match fields.first() {
                Some(first) if first.eq_ignore_ascii_case("vars") => {
                    conf.parse_vars(&fields[1..]).ok_or_else(corrupted)?;
                }
                _ => {
                    let node = parse_node(&fields).ok_or_else(corrupted)?;
                    if conf.nodes.iter().any(|known| known.id == node.id) {
                        return Err(corrupted());
                    }
                    conf.nodes.push(node);
                }
            }
        }
        let myself = |node: &&SavedNode| node.flags.intersects(NodeFlags::MYSELF);
        if conf.nodes.iter().filter(myself).count() != 1 {
            let last = text.lines().last().unwrap_or_default();
            return Err(NodesConfError::Corrupted(last.to_owned()));
        }
        Ok(conf)
    }

    fn parse_vars(&mut self, fields: &[&str]) -> Option<()> {
        if !fields.len().is_multiple_of(2) {
            return None;
        }
        for pair in fields.chunks_exact(2) {
            if pair[0].eq_ignore_ascii_case("currentEpoch") {
                self.current_epoch = pair[1].parse().ok()?;
            } else if pair[0].eq_ignore_ascii_case("lastVoteEpoch") {
                self.last_vote_epoch = Some(pair[1].parse().ok()?);
            } else if pair[0].eq_ignore_ascii_case("shutdownOffset") {
                self.shutdown_offset = Some(pair[1].parse().ok()?);
            } else if pair[0].eq_ignore_ascii_case("recoveryOffset") {
                self.recovery_offset = Some(pair[1].parse().ok()?);
            } else if pair[0].eq_ignore_ascii_case("lostSlots") {
                pair[1]
                    .split(',')
                    .try_for_each(|range| insert_range(&mut self.lost_slots, range))?;
            } else if pair[0].eq_ignore_ascii_case("removedNodes") {
                let ids = pair[1].split(',').map(|id| NodeId::parse(id.as_bytes()));
                self.removed = ids.collect::<Option<_>>()?;
            } else if pair[0].eq_ignore_ascii_case("provenNodes") {
                let proven = self.nodes.iter_mut().filter(|it| pair[1].contains(it.id.as_str()));
                proven.for_each(|node| node.flags.insert(NodeFlags::PROVEN));
            } else if pair[0].eq_ignore_ascii_case("lostAddress") {
                let (id, address) = pair[1].split_once('=').filter(|it| !it.1.contains(','))?;
                self.lost_addresses
                    .push((NodeId::parse(id.as_bytes())?, parse_address(address)?.0));
            } else if pair[0].eq_ignore_ascii_case("unheardStandby") {
                self.unheard_standbys.push(NodeId::parse(pair[1].as_bytes())?);
            } else if pair[0].eq_ignore_ascii_case("siteRole") {
                self.site_role = Some(SiteRole::parse(pair[1].as_bytes())?);
            } else {
                tracing::info!("Skipping unknown cluster config variable '{}'", pair[0]);
            }
        }
        Some(())
    }
}

/// Leaves a name unchanged if Valkey can load it.
fn escape_zone(zone: &str) -> String {
    let mut escaped = String::new();
    for char in zone.chars() {
        match char.is_ascii_control() || " ,=%\"'\\".contains(char) {
            true => escaped.push_str(percent_encode_byte(char as u8)),
            false => escaped.push(char),
        }
    }
    escaped
}

/// Repairs a file of Valkey or of an earlier version, which wrote any zone name without escapes.
/// Such a name ends at the next field.
fn escape_raw_zones(text: &str) -> String {
    const START: &str = ",availability-zone=";
    const NEXT: [&str; 6] = [
        ",client-tls-port=",
        ",client-tcp-port=",
        ",client-ipv6=",
        ",client-ipv4=",
        ",tls-port=",
        ",tcp-port=",
    ];
    let is_node_line = |line: &str| {
        line.split_once(' ').is_some_and(|(id, _)| NodeId::parse(id.as_bytes()).is_some())
    };
    let escape = |(index, part): (usize, &str)| {
        let end = NEXT.iter().filter_map(|field| part.find(field)).min().filter(|_| index > 0);
        match part.split_at(end.unwrap_or(0)) {
            // The line is damaged, and the field belongs to another node.
            (zone, _) if zone.lines().skip(1).any(is_node_line) => part.to_owned(),
            (zone, rest) => escape_zone(zone) + rest,
        }
    };
    Vec::from_iter(text.split(START).enumerate().map(escape)).join(START)
}

/// Appends slot ranges, each preceded by a space: ` 0-5 7`.
pub fn push_slots(out: &mut String, slots: &SlotSet) {
    let mut digits = itoa::Buffer::new();
    for (first, last) in slots.ranges() {
        out.push(' ');
        out.push_str(digits.format(first));
        if first != last {
            out.push('-');
            out.push_str(digits.format(last));
        }
    }
}

/// Parses the output of [`push_slots`], and skips invalid ranges.
pub fn parse_slots(text: &str) -> SlotSet {
    let mut slots = SlotSet::new();
    text.split(' ').for_each(|range| _ = insert_range(&mut slots, range));
    slots
}

fn parse_node(fields: &[&str]) -> Option<SavedNode> {
    let [id, address_field, flags, primary, ping, pong, epoch, link, slots @ ..] = fields else {
        return None;
    };
    let (address, announce, shard) = parse_address(address_field)?;
    let replica_of = match primary {
        p if p.starts_with('-') => None,
        p => Some(NodeId::parse(p.as_bytes())?),
    };
    let mut node = SavedNode {
        id: NodeId::parse(id.as_bytes())?,
        shard,
        address,
        announce,
        flags: parse_flags(flags)?,
        replica_of,
        ping_sent: ping.parse().ok()?,
        pong_received: pong.parse().ok()?,
        config_epoch: epoch.parse().ok()?,
        connected: *link == "connected",
        slots: SlotSet::new(),
        open_slots: Vec::new(),
    };
    for field in slots {
        if let Some(open) = field.strip_prefix('[') {
            node.open_slots.push(parse_open_slot(open)?);
            continue;
        }
        insert_range(&mut node.slots, field)?;
    }
    Some(node)
}

/// Parses `<slot>` or `<first>-<last>`.
fn insert_range(slots: &mut SlotSet, text: &str) -> Option<()> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first < SLOTS && last < SLOTS).then(|| (first..=last).for_each(|slot| _ = slots.insert(slot)))
}

/// Parses `<slot>->-<id>]` or `<slot>-<-<id>]`.
fn parse_open_slot(text: &str) -> Option<OpenSlot> {
    let (slot, rest) = text.strip_suffix(']')?.split_once('-')?;
    let slot = slot.parse().ok().filter(|slot| *slot < SLOTS)?;
    let (direction, peer) = rest.split_once('-')?;
    let importing = match direction {
        ">" => false,
        "<" => true,
        _ => return None,
    };
    Some(OpenSlot { slot, peer: NodeId::parse(peer.as_bytes())?, importing })
}

/// The RDB auxiliary field that carries the open slots to a replica.
pub const OPEN_SLOTS_AUX_FIELD: &str = "cluster-slot-states";

/// Encodes open slots for a replication snapshot, in Valkey's format: `<slot>><target id>,` or
/// `<slot><<source id>,`.
pub fn encode_open_slots(open: &[OpenSlot]) -> String {
    let encode = |OpenSlot { slot, peer, importing }: &OpenSlot| {
        format!("{slot}{}{peer},", if *importing { '<' } else { '>' })
    };
    open.iter().map(encode).collect()
}

/// Decodes the output of [`encode_open_slots`], stopping at the first invalid entry.
pub fn decode_open_slots(text: &str) -> Vec<OpenSlot> {
    let read = |text: &str| {
        let (slot, peer) = text.split_once(['<', '>'])?;
        let importing = text[slot.len()..].starts_with('<');
        let slot = slot.parse().ok().filter(|slot| *slot < SLOTS)?;
        Some(OpenSlot { slot, peer: NodeId::parse(peer.as_bytes())?, importing })
    };
    text.split(',').map_while(read).collect()
}

fn parse_flags(text: &str) -> Option<NodeFlags> {
    let mut flags = NodeFlags::empty();
    for name in text.split(',') {
        let flag = match name.to_ascii_lowercase().as_str() {
            "primary" => NodeFlags::PRIMARY,
            "replica" => NodeFlags::REPLICA,
            "noflags" => NodeFlags::empty(),
            name => FLAG_NAMES.iter().find(|(_, known)| *known == name)?.0,
        };
        flags.set(flag, true);
    }
    if flags.intersects(NodeFlags::NOADDR) {
        flags.set(NodeFlags::FAIL, true);
    }
    Some(flags)
}

/// Parses `ip:port[@bus port][,hostname[,field=value]…]`.
fn parse_address(text: &str) -> Option<(Address, ClientAnnounce, Option<NodeId>)> {
    let mut parts = text.split(',');
    let (ip, ports) = parts.next()?.rsplit_once(':')?;
    let (port, bus_port) = match ports.split_once('@') {
        Some((port, bus)) => (port.parse().ok()?, bus.parse().ok()?),
        None => {
            let port: u16 = ports.parse().ok()?;
            (port, port.saturating_add(BUS_PORT_OFFSET))
        }
    };
    let mut address = Address { ip: ip.to_owned(), port, tls_port: 0, bus_port };
    let hostname = parts.next().unwrap_or_default().to_owned();
    let mut announce = ClientAnnounce { hostname, ..ClientAnnounce::default() };
    let mut shard = None;
    for field in parts {
        let (name, value) = field.split_once('=')?;
        match name {
            "shard-id" => shard = Some(NodeId::parse(value.as_bytes())?),
            "nodename" => announce.human_nodename = value.to_owned(),
            "tcp-port" => address.port = value.parse().ok()?,
            "tls-port" => address.tls_port = value.parse().ok()?,
            "client-ipv4" => announce.ipv4 = value.to_owned(),
            "client-ipv6" => announce.ipv6 = value.to_owned(),
            "client-tcp-port" => announce.port = value.parse().ok()?,
            "client-tls-port" => announce.tls_port = value.parse().ok()?,
            "availability-zone" => {
                announce.availability_zone = percent_decode_str(value).decode_utf8_lossy().into();
            }
            _ => tracing::info!("Skipping unknown cluster config field '{name}'"),
        }
    }
    Some((address, announce, shard))
}

/// The locked `nodes.conf` file. While it exists, no other process can run as the same node.
#[derive(Debug)]
pub struct NodesFile {
    path: PathBuf,
    lock: File,
}

impl NodesFile {
    /// Locks and parses the file, creating it if necessary. Returns `None` as the configuration if
    /// the file is empty, which means that the node is new.
    pub fn open(path: &Path) -> Result<(NodesFile, Option<NodesConf>), NodesConfError> {
        let name = path.display().to_string();
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(|error| NodesConfError::LockOpen { path: name.clone(), error })?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => return Err(NodesConfError::Locked(name)),
            Err(error) => {
                return Err(NodesConfError::Lock { path: name, error: error.into() });
            }
        }
        let text = fs::read(path)
            .and_then(|content| text::normalize_to_string(&content))
            .map_err(|error| NodesConfError::Read { path: name.clone(), error })?;
        let conf = if text.is_empty() { None } else { Some(NodesConf::parse(&text)?) };
        Ok((NodesFile { path: path.to_owned(), lock }, conf))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Atomically replaces the contents. With `fsync`, they survive a crash of the machine.
    ///
    /// The new file is locked before it is renamed, so the path never refers to an unlocked file.
    pub fn save(&mut self, text: &str, fsync: bool) -> io::Result<()> {
        let temp_path =
            PathBuf::from(format!("{}.tmp-{}", self.path.display(), std::process::id()));
        let saved = self.write_and_rename(&temp_path, text, fsync);
        if saved.is_err() {
            // Best-effort cleanup.
            let _ = fs::remove_file(&temp_path);
        }
        self.lock = saved?;
        if fsync { sync_parent_dir(&self.path) } else { Ok(()) }
    }

    fn write_and_rename(&self, temp_path: &Path, text: &str, fsync: bool) -> io::Result<File> {
        let mut file = File::create(temp_path)?;
        tsubame_base::sys::inherit_mode(temp_path, &self.path)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        file.write_all(text.as_bytes())?;
        if fsync {
            file.sync_all()?;
        }
        fs::rename(temp_path, &self.path)?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests;
