//! The primary of this replica, and the state of the link to it.

use std::sync::atomic::Ordering;

use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::role::Role;

use super::Replication;

/// The host that a standby reports as that of its primary.
const NO_PRIMARY_HOST: &str = "?";

/// The state of the link to the primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LinkState {
    /// Not connected. A connection attempt will follow.
    #[default]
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

/// The link to the primary.
#[derive(Debug, Clone, Copy, Default)]
pub struct Link {
    pub state: LinkState,
    /// When data last arrived, and when the link went down, by [`monotonic_ms`].
    pub last_io_ms: u64,
    pub down_since_ms: u64,
    /// This server has been in sync with the primary at least once.
    pub was_in_sync: bool,
}

impl Link {
    pub(super) fn new() -> Self {
        Self { down_since_ms: monotonic_ms(), ..Self::default() }
    }

    /// Returns the link to the same primary at a new address.
    pub(super) fn moved(self) -> Self {
        let was_up = self.state == LinkState::Connected;
        let down_since_ms = if was_up { monotonic_ms() } else { self.down_since_ms };
        Self { down_since_ms, was_in_sync: self.was_in_sync, ..Self::default() }
    }
}

/// The primary that this server replicates, as clients see it.
#[derive(Debug, Clone)]
pub struct Primary {
    pub host: String,
    pub port: u16,
    pub link: Link,
}

impl Replication {
    pub fn primary(&self) -> Option<Primary> {
        let role = self.role.lock();
        reported_address(role.current()).map(|(host, port)| Primary { host, port, link: role.link })
    }

    /// Returns `true` if the link to the primary is connected and in sync.
    #[inline]
    pub fn is_link_up(&self) -> bool {
        self.is_link_up.load(Ordering::Relaxed)
    }

    /// Returns the milliseconds since the last contact with the primary. Returns `None` if there is
    /// no primary or this server was never in sync with it.
    pub fn data_age_ms(&self) -> Option<u64> {
        let link = Some(self.role.lock().link).filter(|link| link.was_in_sync)?;
        let is_up = link.state == LinkState::Connected;
        let since = if is_up { link.last_io_ms } else { link.down_since_ms };
        Some(monotonic_ms().saturating_sub(since))
    }

    /// Returns `true` if this is a replica whose stream depends on the setting `name`.
    pub fn depends_on_setting(&self, name: &str) -> bool {
        self.is_replica() && self.stream_settings.lock().contains(&name)
    }

    /// Returns the current generation and the address of the primary to connect to, if any.
    pub(crate) fn primary_address(&self) -> (u64, Option<(String, u16)>) {
        let role = self.role.lock();
        let target = reported_address(role.current())
            .filter(|(host, _)| self.is_enabled() && host != NO_PRIMARY_HOST);
        (role.generation, target)
    }

    /// Returns `true` if the primary has not changed since the link of `generation` started.
    pub fn is_current(&self, generation: u64) -> bool {
        self.role.lock().generation == generation
    }

    /// Sets the link state, unless `generation` is out of date.
    pub(crate) fn set_link_state(&self, generation: u64, state: LinkState) {
        let mut role = self.role.lock();
        if role.generation != generation || !role.current().is_replica() {
            return;
        }
        let link = &mut role.link;
        if link.state == LinkState::Connected && state != LinkState::Connected {
            link.down_since_ms = monotonic_ms();
        }
        if state == LinkState::Connected {
            // The PSYNC reply counts as contact. The primary may fail before it sends anything
            // else.
            link.last_io_ms = monotonic_ms();
            link.was_in_sync = true;
        }
        link.state = state;
        self.is_link_up.store(state == LinkState::Connected, Ordering::Relaxed);
    }

    pub(crate) fn record_primary_io(&self, generation: u64) {
        let mut role = self.role.lock();
        if role.generation == generation {
            role.link.last_io_ms = monotonic_ms();
        }
    }
}

/// Returns the address that a server in `role` reports as that of its primary.
pub(super) fn reported_address(role: &Role) -> Option<(String, u16)> {
    match role {
        Role::Primary(_) | Role::Deposed => None,
        Role::Replica(upstream) => Some((upstream.host.clone(), upstream.port)),
        Role::Standby => Some((NO_PRIMARY_HOST.to_owned(), 0)),
    }
}
