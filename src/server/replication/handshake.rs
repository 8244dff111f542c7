//! What a replica announces before it synchronizes, and the snapshot formats that follow from it.

use std::sync::Arc;

use tsubame_cluster::NodeId;
use tsubame_storage::rdb::Format;
use tsubame_transport::socket::Socket;

use crate::session::ClientInfo;

/// The capability by which Tsubame identifies itself to a primary or to the target of a slot
/// migration. A Tsubame primary replies with the same word. Redis and Valkey ignore it.
pub const TSUBAME_CAPA: &str = "tsubame";

/// The capability of a replica with `rdb-format native`. It names the version that the replica reads.
pub const NATIVE_CAPA: &str = "tsubame-native-1";

/// The options that a replica announced with REPLCONF before it requested a sync.
#[derive(Debug, Clone, Default)]
pub struct ReplicaHandshake {
    pub port: u16,
    pub ip: Option<String>,
    /// `capa eof`: the replica accepts a snapshot that ends with a marker instead of having a
    /// length.
    pub supports_eof: bool,
    /// `capa psync2`: the replica accepts a new replication ID in `+CONTINUE`.
    pub supports_psync2: bool,
    /// The challenge that another member has yet to answer.
    pub challenge: Option<String>,
    /// The replica's cluster node ID.
    pub node: Option<NodeId>,
    /// The replica's Valkey version: major and minor.
    pub version: Option<(u32, u32)>,
    /// The replica has announced [`TSUBAME_CAPA`].
    pub is_tsubame: bool,
    /// The replica has announced [`NATIVE_CAPA`].
    pub wants_native: bool,
    /// Redis 8 and later offer a second connection for the snapshot.
    pub offers_rdb_channel: bool,
    /// The replica wants only the snapshot, without the replication stream.
    pub rdb_only: bool,
    /// The replica wants a snapshot without keys.
    pub filter: Option<RdbFilter>,
}

/// The contents of a filtered snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RdbFilter {
    pub has_libraries: bool,
}

/// The RDB formats in which a replica is sent its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RdbFormats {
    pub(crate) default: Format,
    /// The format if the data has hash field TTLs. `None` if the replica cannot read them.
    pub(crate) with_field_ttls: Option<Format>,
    /// The format of the header and the values if the data has set member TTLs. `None` unless the
    /// replica is known to read them.
    pub(crate) with_member_ttls: Option<Format>,
    /// The complete format in which the values are written, whatever the header declares. A reader
    /// that is too old for a value then fails at its type, and does not miss a part of it.
    pub(crate) values: Option<Format>,
}

impl ReplicaHandshake {
    /// Returns `true` for a server other than Tsubame. Tools announce no port.
    pub(crate) fn is_foreign(&self) -> bool {
        self.port != 0 && !self.is_tsubame && !self.rdb_only
    }

    /// Returns the newest RDB format that the replica is known to read.
    pub fn format(&self) -> Format {
        match self.version {
            _ if self.is_tsubame => Format::Valkey80,
            Some(version) if version >= (9, 0) => Format::Valkey80Plain,
            Some(_) => Format::Redis11,
            None if self.offers_rdb_channel => Format::Redis12,
            // The tools of Valkey and Redis announce no version, and can read this format.
            None if self.rdb_only => Format::Redis11,
            None => Format::Redis10,
        }
    }

    /// Returns the formats for this replica. `configured` is `rdb-format`, which decides if the
    /// handshake does not identify the peer.
    pub(crate) fn formats(&self, configured: Format) -> RdbFormats {
        let default = self.format();
        let values = Some(configured).filter(|it| it.is_complete());
        let with_member_ttls = match configured.has_member_ttls() {
            true if self.is_tsubame || self.rdb_only => Some(configured),
            _ => self.is_tsubame.then_some(Format::Redis17),
        };
        // These keep the snapshot as a file, which should be like those of this server.
        if values.is_some() && (self.is_tsubame || self.rdb_only && self.version.is_none()) {
            let with_field_ttls = if configured.is_valkey() { configured } else { Format::Redis12 };
            let (default, with_field_ttls) = (Format::Redis11, Some(with_field_ttls));
            return RdbFormats { default, with_field_ttls, with_member_ttls, values };
        }
        // Redis 8.8 has the same handshake as Redis 8.0, which refuses a later version.
        let is_redis_8_8 = default == Format::Redis12 && configured >= Format::Redis14;
        let with_field_ttls = match (default, configured) {
            _ if default >= Format::Redis12 => Some(default),
            // Valkey before 9 has no field TTLs.
            _ if self.version.is_some() => None,
            (_, Format::Redis11 | Format::Redis10) => None,
            // `redis-cli --rdb` gets the format of the server's own RDB file.
            _ if self.rdb_only => Some(configured),
            // Redis 7.4 has the same handshake as older versions, which would delete their data and
            // then fail to load this. Only `rdb-format` can tell.
            (_, Format::Redis17 | Format::Valkey80 | Format::Valkey80Plain)
                if self.is_foreign() =>
            {
                None
            }
            _ => Some(Format::Redis12),
        };
        RdbFormats {
            default,
            with_field_ttls,
            with_member_ttls,
            values: is_redis_8_8.then_some(Format::Redis14),
        }
    }
}

/// The command with which a replica requested the replication stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncRequest {
    /// PSYNC: continue from an offset, if possible. With `is_failover`, the sender is this server's
    /// primary and asks it to take over.
    Psync { id: Vec<u8>, offset: i64, is_failover: bool },
    /// SYNC: a snapshot without a `+FULLRESYNC` line.
    Sync,
}

/// A replica's connection, as it is handed from a worker to the replication thread.
#[derive(Debug)]
pub struct NewReplica {
    pub socket: Socket,
    pub info: Arc<ClientInfo>,
    pub handshake: ReplicaHandshake,
    pub request: SyncRequest,
}
