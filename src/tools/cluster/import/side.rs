//! The primaries of the source or the target of an import, and their state.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;

use crate::tools::cluster::topology::{Cluster, SlotOwners, View, slot_owners};
use crate::tools::cluster::{Connector, Error, Info, Node, Result, plan};

/// The source or the target: a standalone server or a cluster.
pub(super) struct Side {
    pub(super) connector: Connector,
    pub(super) address: String,
    pub(super) primaries: Vec<Node>,
    /// Empty for a standalone server.
    pub(super) owners: SlotOwners,
    /// The `run_id` of each primary.
    run_ids: Vec<String>,
}

impl Side {
    pub(super) async fn connect(connector: Connector, address: &str) -> Result<Self> {
        let node = connector.connect(address).await?;
        let (mut primaries, mut owners) = (vec![node.clone()], SlotOwners::new());
        if node.info("cluster").await?.number("cluster_enabled") == 1 {
            let members = Cluster::load(&connector, address).await?.members;
            plan::check_can_migrate(&members)?;
            owners = slot_owners(&members);
            let serving = members.iter().filter(|member| !member.slots.is_empty());
            primaries = serving.map(|member| member.node().cloned()).collect::<Result<_>>()?;
        }
        let mut run_ids = Vec::new();
        for node in &primaries {
            run_ids.push(node.info("server").await?.text("run_id").to_owned());
        }
        let side = Self { connector, address: address.to_owned(), primaries, owners, run_ids };
        side.check_unchanged().await?;
        Ok(side)
    }

    /// Returns the sum over all primaries of a figure in one section of `INFO`.
    pub(super) async fn sum(&self, section: &str, figure: impl Fn(&Info) -> u64) -> Result<u64> {
        let mut total = 0;
        for node in &self.primaries {
            total += figure(&node.info(section).await?);
        }
        Ok(total)
    }

    pub(super) async fn key_count(&self) -> Result<u64> {
        self.sum("keyspace", Info::key_count).await
    }

    pub(super) async fn calls(&self, commands: &[&str]) -> Result<u64> {
        self.sum("commandstats", |info| {
            commands.iter().map(|name| info.part(&format!("cmdstat_{name}"), "calls")).sum()
        })
        .await
    }

    pub(super) async fn databases(&self) -> Result<BTreeSet<u32>> {
        let mut databases = BTreeSet::new();
        for node in &self.primaries {
            databases.extend(node.info("keyspace").await?.databases());
        }
        Ok(databases)
    }

    /// Returns the replication IDs, which a primary shares with its replicas.
    pub(super) async fn replication_ids(&self) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for node in &self.primaries {
            ids.insert(node.info("replication").await?.text("master_replid").to_owned());
        }
        Ok(ids)
    }

    /// Fails if a primary may have lost keys or received some without a notification.
    pub(super) async fn check_unchanged(&self) -> Result<()> {
        self.check_primaries().await?;
        for node in self.primaries.iter().filter(|_| !self.owners.is_empty()) {
            if slot_owners(&View::read(node).await?.members) != self.owners {
                return Err(changed(node, "reports a failover or moved slots"));
            }
        }
        Ok(())
    }

    /// Fails if a primary has restarted or is a replica. Otherwise, all earlier replies came from
    /// the processes that were running when the import started.
    pub(super) async fn check_primaries(&self) -> Result<()> {
        let check = async |(node, run_id): (&Node, &String)| {
            let (server, replication) =
                tokio::try_join!(node.info("server"), node.info("replication"))?;
            if server.text("run_id") != run_id {
                Err(changed(node, "has restarted"))
            } else if replication.text("role") != "master" {
                Err(changed(node, "is not a primary"))
            } else {
                Ok(())
            }
        };
        try_join_all(self.primaries.iter().zip(&self.run_ids).map(check)).await.map(drop)
    }
}

fn changed(node: &Node, problem: &str) -> Error {
    let address = &node.address;
    Error::Other(format!(
        "{address} {problem}. Check the data on both sides before you import again"
    ))
}
