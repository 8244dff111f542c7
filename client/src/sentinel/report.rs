//! Asks one sentinel for its view of a group.

use tokio::time::timeout;

use crate::addr::NodeAddr;
use crate::builder::Config;
use crate::net::{ConnectOptions, NodeError, dial};
use crate::protocol::next_reply;
use crate::request::Body;
use crate::topology::{SentinelEntry, parse_sentinel};
use crate::value::Value;

/// Maximum number of replicas, and of other sentinels, that are taken from a reply.
const ENTRIES_MAX: usize = 64;

/// One sentinel's view of a group.
#[derive(Debug, Clone)]
pub(super) struct Report {
    pub(super) primary: NodeAddr,
    /// The configuration epoch, which increases with each failover.
    pub(super) epoch: u64,
    /// The replicas that can serve reads, sorted by address.
    pub(super) replicas: Vec<NodeAddr>,
    /// The other sentinels.
    pub(super) peers: Vec<SentinelEntry>,
}

impl Report {
    /// Queries `sentinel` over a temporary connection, within the topology timeout.
    pub(super) async fn fetch(
        sentinel: &NodeAddr,
        group: &str,
        config: &Config,
    ) -> Result<Self, NodeError> {
        let result = timeout(config.topology_timeout, query(sentinel, group, config)).await;
        result.unwrap_or_else(|_| Err("request timed out".into())).map_err(|error| {
            match error.cause.starts_with("NOAUTH") {
                true => NodeError::refused(
                    "NOAUTH the sentinel requires authentication (supply sentinel_password in the \
                     URL, or use sentinel_credentials())",
                ),
                false => error,
            }
        })
    }

    /// Returns `true` if the sentinel can reach a majority of the sentinels, including itself.
    pub(super) fn has_majority(&self) -> bool {
        let reachable = 1 + self.peers.iter().filter(|peer| peer.is_up).count();
        2 * reachable > 1 + self.peers.len()
    }
}

async fn query(sentinel: &NodeAddr, group: &str, config: &Config) -> Result<Report, NodeError> {
    let mut connection = dial(sentinel, config, ConnectOptions::default()).await?;
    // During a failover, `MASTER` has the new epoch but the old address, so the address comes from
    // the second command. The epoch is read first, so that it is never newer than the address.
    let bodies = ["MASTER", "GET-MASTER-ADDR-BY-NAME", "REPLICAS", "SENTINELS"].map(|subcommand| {
        let mut body = Body::default();
        ["SENTINEL", subcommand, group].iter().for_each(|arg| body.push(arg.as_bytes()));
        body
    });
    connection.send(&bodies).await?;
    let mut next = async || match next_reply(&mut connection.stream, &mut connection.reader).await?
    {
        Value::Error(error) if error.message().starts_with("No such master") => {
            Err(NodeError::refused(format_args!("unknown group {group:?}")))
        }
        Value::Error(error) => Err(NodeError::from_reply(&error)),
        reply => Ok(reply),
    };
    let epoch = SentinelEntry::parse(&next().await?).ok_or("invalid reply to MASTER")?.config_epoch;
    let primary = parse_sentinel(&next().await?).ok_or("invalid address of the primary")?;
    let mut replicas: Vec<NodeAddr> = entries(&next().await?)
        .filter(|replica| replica.is_up && replica.is_link_up && replica.addr != primary)
        .map(|replica| replica.addr)
        .collect();
    replicas.sort();
    replicas.dedup();
    Ok(Report { primary, epoch, replicas, peers: entries(&next().await?).collect() })
}

fn entries(reply: &Value) -> impl Iterator<Item = SentinelEntry> {
    reply.as_slice().unwrap_or_default().iter().filter_map(SentinelEntry::parse).take(ENTRIES_MAX)
}
