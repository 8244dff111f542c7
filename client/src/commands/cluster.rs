//! Cluster commands. They go to an arbitrary primary unless [`on`](crate::Command::on) selects a node.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::commands;
use crate::Value;

commands! {
    /// `CLUSTER INFO`: Returns a node's view of the cluster state.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert!(client.cluster_info().await?.contains("cluster_slots_assigned:16384"));
    /// # Ok(()) });
    /// ```
    CLUSTER_INFO cluster_info() -> String;
    /// `CLUSTER NODES`: Returns a node's view of all cluster nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert!(client.cluster_nodes().await?.contains("myself,master"));
    /// # Ok(()) });
    /// ```
    CLUSTER_NODES cluster_nodes() -> String;
    /// `CLUSTER SLOTS`: Returns the mapping of slots to nodes. The client tracks it automatically; see [`Client::topology`](crate::Client::topology).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert_eq!(client.cluster_slots().await?.len(), 1, "one node has them all");
    /// # Ok(()) });
    /// ```
    CLUSTER_SLOTS cluster_slots() -> Vec<Value>;
    /// `CLUSTER SHARDS`: Returns the shards and their nodes.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert_eq!(client.cluster_shards().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    CLUSTER_SHARDS cluster_shards() -> Vec<Value>;
    /// `CLUSTER MYID`: Returns the ID of a node.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert_eq!(client.cluster_myid().await?.len(), 40);
    /// # Ok(()) });
    /// ```
    CLUSTER_MYID cluster_myid() -> String;
    /// `CLUSTER MYSHARDID`: Returns the ID of a node's shard.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert_eq!(client.cluster_myshardid().await?.len(), 40);
    /// # Ok(()) });
    /// ```
    CLUSTER_MYSHARDID cluster_myshardid() -> String;
    /// `CLUSTER LINKS`: Returns a node's cluster bus links.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_nodes(async |client, other| {
    /// assert!(!client.cluster_links().await?.is_empty());
    /// # Ok(()) });
    /// ```
    CLUSTER_LINKS cluster_links() -> Vec<Value>;
    /// `CLUSTER KEYSLOT`: Returns the slot of a key. [`Slot::of`](crate::Slot::of) computes it locally.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// let slot = client.cluster_keyslot("k").await?;
    /// assert_eq!(slot, tsubame_client::Slot::of(b"k").get());
    /// # Ok(()) });
    /// ```
    CLUSTER_KEYSLOT cluster_keyslot(key: arg) -> u16;
    /// `CLUSTER COUNTKEYSINSLOT`: Returns the number of keys that a node has in a slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.set("k", "v").await?;
    /// let slot = tsubame_client::Slot::of(b"k").get();
    /// assert_eq!(client.cluster_countkeysinslot(slot).await?, 1);
    /// # Ok(()) });
    /// ```
    CLUSTER_COUNTKEYSINSLOT cluster_countkeysinslot(slot: arg) -> u64;
    /// `CLUSTER GETKEYSINSLOT`: Returns up to `count` keys that a node has in a slot.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.set("k", "v").await?;
    /// let slot = tsubame_client::Slot::of(b"k").get();
    /// assert_eq!(client.cluster_getkeysinslot(slot, 10).await?, ["k"]);
    /// # Ok(()) });
    /// ```
    CLUSTER_GETKEYSINSLOT cluster_getkeysinslot(slot: arg, count: arg) -> Vec<Bytes>;
    /// `CLUSTER COUNT-FAILURE-REPORTS`: Returns the number of active failure reports for a node.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// let id = client.cluster_myid().await?;
    /// assert_eq!(client.cluster_count_failure_reports(id).await?, 0);
    /// # Ok(()) });
    /// ```
    CLUSTER_COUNT_FAILURE_REPORTS cluster_count_failure_reports(id: arg) -> u64;
    /// `CLUSTER SLOT-STATS`: Returns per-slot statistics.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert_eq!(client.cluster_slot_stats(["SLOTSRANGE", "0", "100"]).await?.len(), 101);
    /// # Ok(()) });
    /// ```
    CLUSTER_SLOT_STATS cluster_slot_stats<M>(query: args<M>) -> Vec<Value>;
    /// `CLUSTER REPLICAS`: Returns the replicas of a primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// let id = client.cluster_myid().await?;
    /// assert!(client.cluster_replicas(id).await?.is_empty());
    /// # Ok(()) });
    /// ```
    CLUSTER_REPLICAS cluster_replicas(id: arg) -> Vec<String>;
    /// `CLUSTER SLAVES`: Works like CLUSTER REPLICAS, of which it is the old name.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// let id = client.cluster_myid().await?;
    /// assert!(client.cluster_slaves(id).await?.is_empty());
    /// # Ok(()) });
    /// ```
    CLUSTER_SLAVES cluster_slaves(id: arg) -> Vec<String>;
    /// `CLUSTER MEET`: Connects a node to another node, so that they join the same cluster.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_nodes(async |client, other| {
    /// client.cluster_meet("127.0.0.1", other.port).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_MEET cluster_meet(host: arg, port: arg) -> ();
    /// `CLUSTER FORGET`: Removes a node from the receiving node's table.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_nodes(async |client, other| {
    /// let id = other.client.cluster_myid().await?;
    /// client.cluster_forget(&id).await?;
    /// assert!(!client.cluster_nodes().await?.contains(&id));
    /// # Ok(()) });
    /// ```
    CLUSTER_FORGET cluster_forget(id: arg) -> ();
    /// `CLUSTER REPLICATE`: Makes a node a replica of the given primary.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_nodes(async |client, other| {
    /// let primary = client.cluster_myid().await?;
    /// other.client.cluster_replicate(primary).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_REPLICATE cluster_replicate(id: arg) -> ();
    /// `CLUSTER RESET`: Resets a node's cluster state, either `SOFT` or `HARD`.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_reset("SOFT").await?;
    /// assert!(client.cluster_info().await?.contains("cluster_slots_assigned:0"));
    /// # Ok(()) });
    /// ```
    CLUSTER_RESET cluster_reset(how: arg) -> ();
    /// `CLUSTER FAILOVER`: Starts a manual failover on a replica, optionally with `FORCE` or `TAKEOVER`.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_nodes(async |client, other| {
    /// let primary = client.cluster_myid().await?;
    /// other.client.cluster_replicate(primary).await?;
    /// other.client.cluster_failover("TAKEOVER").await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_FAILOVER cluster_failover<M>(how: args<M>) -> ();
    /// `CLUSTER ADDSLOTS`: Assigns slots to a node.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_delslots([1, 2]).await?;
    /// client.cluster_addslots([1, 2]).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_ADDSLOTS cluster_addslots<M>(slots: args<M>) -> ();
    /// `CLUSTER ADDSLOTSRANGE`: Assigns ranges of slots to a node.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_delslotsrange((0, 100)).await?;
    /// client.cluster_addslotsrange((0, 100)).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_ADDSLOTSRANGE cluster_addslotsrange<M>(ranges: pairs<M>) -> ();
    /// `CLUSTER DELSLOTS`: Marks slots as unassigned on a node.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_delslots([1, 2]).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_DELSLOTS cluster_delslots<M>(slots: args<M>) -> ();
    /// `CLUSTER DELSLOTSRANGE`: Marks ranges of slots as unassigned on a node.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_delslotsrange((0, 100)).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_DELSLOTSRANGE cluster_delslotsrange<M>(ranges: pairs<M>) -> ();
    /// `CLUSTER FLUSHSLOTS`: Marks all of a node's own slots as unassigned.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_flushslots().await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_FLUSHSLOTS cluster_flushslots() -> ();
    /// `CLUSTER FLUSHSLOT`: Deletes the keys of a slot (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_flushslot(5).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_FLUSHSLOT cluster_flushslot(slot: arg) -> ();
    /// `CLUSTER SETSLOT`: Sets the state of a slot: `MIGRATING id`, `IMPORTING id`, `NODE id` or `STABLE`.
    ///
    /// ```
    /// # tsubame_client_testing::with_two_nodes(async |client, other| {
    /// let to = other.client.cluster_myid().await?;
    /// client.cluster_setslot(5, ["MIGRATING", &to]).await?;
    /// client.cluster_setslot(5, "STABLE").await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_SETSLOT cluster_setslot<M>(slot: arg, state: args<M>) -> ();
    /// `CLUSTER MIGRATESLOTS`: Starts an atomic migration of slots to another node (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_two_nodes(async |client, other| {
    /// let to = other.client.cluster_myid().await?;
    /// client.cluster_migrateslots(["SLOTSRANGE", "0", "10", "NODE", &to]).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_MIGRATESLOTS cluster_migrateslots<M>(what: args<M>) -> ();
    /// `CLUSTER MIGRATION`: Imports slots from another node, or shows or cancels migrations: `IMPORT first last`, `STATUS` or `CANCEL` with `ALL` or `ID id` (Redis 8.4).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert_eq!(client.cluster_migration(["CANCEL", "ALL"]).await?.as_int(), Some(0));
    /// # Ok(()) });
    /// ```
    CLUSTER_MIGRATION cluster_migration<M>(what: args<M>) -> Value;
    /// `CLUSTER CONSISTENCY`: Configures strong consistency: `STRONG`, `ASYNC`, `COPIES count` or `VOTERS id ...` (Tsubame).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// // Fails in a cluster with fewer than three nodes.
    /// assert!(client.cluster_consistency("STRONG").await.is_err());
    /// # Ok(()) });
    /// ```
    CLUSTER_CONSISTENCY cluster_consistency<M>(what: args<M>) -> ();
    /// `CLUSTER MEMBERS`: Lists the nodes of a replication group, in the format of `CLUSTER NODES` (Tsubame).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert!(client.cluster_members().await?.contains("myself"));
    /// # Ok(()) });
    /// ```
    CLUSTER_MEMBERS cluster_members() -> String;
    /// `CLUSTER SHARE`: Gives all nodes the `USERS`, `FUNCTIONS` or `CONFIG name ...` of one node (Tsubame).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// // Fails in a cluster without `cluster-bus-secret`.
    /// assert!(client.cluster_share("USERS").await.is_err());
    /// # Ok(()) });
    /// ```
    CLUSTER_SHARE cluster_share<M>(what: args<M>) -> ();
    /// `CLUSTER UNSHARE`: Lets each node have its own `USERS`, `FUNCTIONS` or `CONFIG name ...` again (Tsubame).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_unshare(["CONFIG", "maxmemory"]).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_UNSHARE cluster_unshare<M>(what: args<M>) -> ();
    /// `CLUSTER GETSLOTMIGRATIONS`: Returns the slot migrations that a node takes part in (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert!(client.cluster_getslotmigrations().await?.is_empty());
    /// # Ok(()) });
    /// ```
    CLUSTER_GETSLOTMIGRATIONS cluster_getslotmigrations() -> Vec<Value>;
    /// `CLUSTER CANCELSLOTMIGRATIONS`: Cancels the slot migrations that a node has started (Valkey).
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// // Fails if no migration is in progress.
    /// match client.cluster_cancelslotmigrations().await {
    ///     Err(error) if error.to_string().contains("No migrations") => {}
    ///     other => other?,
    /// }
    /// # Ok(()) });
    /// ```
    CLUSTER_CANCELSLOTMIGRATIONS cluster_cancelslotmigrations() -> ();
    /// `CLUSTER SAVECONFIG`: Saves a node's cluster configuration file.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_saveconfig().await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_SAVECONFIG cluster_saveconfig() -> ();
    /// `CLUSTER BUMPEPOCH`: Advances a node's configuration epoch.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// assert!(client.cluster_bumpepoch().await?.starts_with("BUMPED"));
    /// # Ok(()) });
    /// ```
    CLUSTER_BUMPEPOCH cluster_bumpepoch() -> String;
    /// `CLUSTER SET-CONFIG-EPOCH`: Sets the configuration epoch of a new node.
    ///
    /// ```
    /// # tsubame_client_testing::with_cluster(async |client| {
    /// client.cluster_set_config_epoch(5).await?;
    /// # Ok(()) });
    /// ```
    CLUSTER_SET_CONFIG_EPOCH cluster_set_config_epoch(epoch: arg) -> ();
}
