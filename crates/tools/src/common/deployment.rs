//! The primaries that a tool copies data from or to, and their state.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use tsubame_cluster::{SLOTS, SlotSet};

use super::topology::{Cluster, SlotOwners, View, check_can_migrate, slot_owners};
use super::{Connector, Error, Info, Node, Result};

/// A standalone server, the primary of a replication group, or a cluster in which every slot has a reachable owner.
pub(crate) struct Deployment {
    pub(crate) connector: Connector,
    pub(crate) address: String,
    pub(crate) primaries: Vec<Node>,
    /// The slots of each primary. A standalone server has all.
    pub(crate) slots: Vec<SlotSet>,
    /// Empty for a standalone server.
    pub(crate) owners: SlotOwners,
    /// The `run_id` of each primary.
    run_ids: Vec<String>,
}

impl Deployment {
    pub(crate) async fn connect(connector: Connector, address: &str) -> Result<Self> {
        let (node, mut address) = (connector.connect(address).await?, address.to_owned());
        let (mut primaries, mut owners) = (vec![node.clone()], SlotOwners::new());
        let (mut slots, info) = (vec![(0..SLOTS).collect()], node.info("cluster").await?);
        if !info.text("group_name").is_empty()
            && node.info("replication").await?.text("role") != "master"
        {
            let members = Cluster::load(&connector, &address).await?.members;
            if let Some(primary) = members.iter().find(|member| !member.slots.is_empty()) {
                (primaries, address) = (vec![primary.node()?.clone()], primary.address.clone());
            }
        } else if info.number("cluster_enabled") == 1 {
            let members = Cluster::load(&connector, &address).await?.members;
            check_can_migrate(&members)?;
            owners = slot_owners(&members);
            let serving = members.iter().filter(|member| !member.slots.is_empty());
            slots = serving.clone().map(|member| member.slots.clone()).collect();
            primaries = serving.map(|member| member.node().cloned()).collect::<Result<_>>()?;
        }
        let mut run_ids = Vec::new();
        for node in &primaries {
            run_ids.push(node.info("server").await?.text("run_id").to_owned());
        }
        let this = Self { connector, address, primaries, slots, owners, run_ids };
        this.check_unchanged().await?;
        Ok(this)
    }

    /// Returns the sum over all primaries of a figure in one section of `INFO`.
    pub(crate) async fn sum(&self, section: &str, figure: impl Fn(&Info) -> u64) -> Result<u64> {
        let mut total = 0;
        for node in &self.primaries {
            total += figure(&node.info(section).await?);
        }
        Ok(total)
    }

    pub(crate) async fn key_count(&self) -> Result<u64> {
        self.sum("keyspace", Info::key_count).await
    }

    /// Returns how often the primaries have run each command, by its lowercase name.
    pub(crate) async fn calls(&self) -> Result<BTreeMap<String, u64>> {
        let mut calls = BTreeMap::new();
        for node in &self.primaries {
            for (name, count) in node.info("commandstats").await?.calls() {
                *calls.entry(name).or_default() += count;
            }
        }
        Ok(calls)
    }

    pub(crate) async fn databases(&self) -> Result<BTreeSet<u32>> {
        let mut databases = BTreeSet::new();
        for node in &self.primaries {
            databases.extend(node.info("keyspace").await?.databases());
        }
        Ok(databases)
    }

    /// Returns the replication IDs, which a primary shares with its replicas.
    pub(crate) async fn replication_ids(&self) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for node in &self.primaries {
            ids.insert(node.info("replication").await?.text("master_replid").to_owned());
        }
        Ok(ids)
    }

    /// Fails if a primary may have lost keys or received some without a notification.
    pub(crate) async fn check_unchanged(&self) -> Result<()> {
        self.check_primaries().await?;
        for node in self.primaries.iter().filter(|_| !self.owners.is_empty()) {
            let members = View::read(node).await?.members;
            if slot_owners(&members) != self.owners {
                return Err(changed(node, "reports a failover or moved slots"));
            }
            if members.iter().any(|member| member.has_open_slots) {
                return Err(changed(node, "has importing or migrating slots"));
            }
        }
        Ok(())
    }

    /// Fails if a primary has restarted or is a replica. Otherwise, all earlier replies came from
    /// the processes that were running when the tool connected.
    pub(crate) async fn check_primaries(&self) -> Result<()> {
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
    Error::Other(format!("{address} {problem}. Check the data before you run the command again"))
}
