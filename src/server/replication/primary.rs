//! The primary of this replica, and the state of the link to it.

use std::sync::atomic::Ordering;

use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::NodeId;

use super::Replication;

/// The host of the primary while a cluster node is a replica without one.
pub const NO_PRIMARY_HOST: &str = "?";

/// The state of the link to the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// Not connected. A connection attempt will follow.
    Connect,
    Connecting,
    Handshake,
    /// Receiving a snapshot. `total` is 0 if the primary does not announce the length.
    Sync {
        received: u64,
        total: u64,
    },
    Connected,
}

impl LinkState {
    /// Returns the name that ROLE reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Connecting => "connecting",
            Self::Handshake => "handshake",
            Self::Sync { .. } => "sync",
            Self::Connected => "connected",
        }
    }
}

/// The primary that this server replicates.
#[derive(Debug, Clone)]
pub struct Primary {
    /// Its ID in a cluster or group.
    pub id: Option<NodeId>,
    pub host: String,
    pub port: u16,
    pub link: LinkState,
    /// When data last arrived, and when the link went down, by [`monotonic_ms`].
    pub last_io_ms: u64,
    pub down_since_ms: u64,
    /// This server has been in sync with the primary at least once.
    pub was_in_sync: bool,
}

impl Replication {
    pub fn primary(&self) -> Option<Primary> {
        self.role.lock().primary.clone()
    }

    /// Returns `true` if the link to the primary is connected and in sync.
    #[inline]
    pub fn is_link_up(&self) -> bool {
        self.is_link_up.load(Ordering::Relaxed)
    }

    /// Returns the milliseconds since the last contact with the primary. Returns `None` if there is
    /// no primary or this server was never in sync with it.
    pub fn data_age_ms(&self) -> Option<u64> {
        let role = self.role.lock();
        let primary = role.primary.as_ref().filter(|primary| primary.was_in_sync)?;
        let is_up = primary.link == LinkState::Connected;
        let since = if is_up { primary.last_io_ms } else { primary.down_since_ms };
        Some(monotonic_ms().saturating_sub(since))
    }

    /// Returns `true` if this is a replica whose stream depends on the setting `name`.
    pub fn depends_on_setting(&self, name: &str) -> bool {
        self.is_replica() && self.stream_settings.lock().contains(&name)
    }

    /// Returns the current generation and the address of the primary to connect to, if any.
    pub(crate) fn primary_address(&self) -> (u64, Option<(String, u16)>) {
        let role = self.role.lock();
        let primary =
            role.primary.as_ref().filter(|it| self.is_enabled() && it.host != NO_PRIMARY_HOST);
        let target = primary.map(|primary| (primary.host.clone(), primary.port));
        (role.generation, target)
    }

    /// Returns `true` if the primary has not changed since the link of `generation` started.
    pub fn is_current(&self, generation: u64) -> bool {
        self.role.lock().generation == generation
    }

    /// Sets the link state, unless `generation` is out of date.
    pub(crate) fn set_link_state(&self, generation: u64, state: LinkState) {
        let mut role = self.role.lock();
        if role.generation != generation {
            return;
        }
        let Some(primary) = &mut role.primary else { return };
        if primary.link == LinkState::Connected && state != LinkState::Connected {
            primary.down_since_ms = monotonic_ms();
        }
        if state == LinkState::Connected {
            // The PSYNC reply counts as contact. The primary may fail before it sends anything
            // else.
            primary.last_io_ms = monotonic_ms();
            primary.was_in_sync = true;
        }
        primary.link = state;
        self.is_link_up.store(state == LinkState::Connected, Ordering::Relaxed);
    }

    pub(crate) fn record_primary_io(&self, generation: u64) {
        let mut role = self.role.lock();
        if role.generation == generation
            && let Some(primary) = &mut role.primary
        {
            primary.last_io_ms = monotonic_ms();
        }
    }
}
