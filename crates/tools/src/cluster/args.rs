//! The command line of `tsubame cluster`.

use super::plan::Plan;
use super::{rebalance, resize};
use crate::common::CommonArgs;

const DETAILS: &str = "\
CLUSTER is the HOST:PORT of any node of a cluster or a replication group.
NODE is a HOST:PORT, a node ID, or at least eight characters of one.

Set the password in the environment variable REDISCLI_AUTH. If the cluster also has Redis or Valkey
nodes, set primaryauth on every node.

Every subcommand can be interrupted. Run the same command again to continue.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    #[command(subcommand)]
    pub(super) action: Action,
}

// The options that disable checks of a plan. A doc comment would replace that of each subcommand.
#[derive(Clone, Copy, clap::Args)]
pub(super) struct Overrides {
    /// Moves slots even if the target would exceed its maxmemory.
    #[arg(long)]
    allow_eviction: bool,
    /// Gives keys to a node even if it lacks their eviction rules or change feeds.
    #[arg(long)]
    force: bool,
}

impl Overrides {
    pub(super) fn apply(self, plan: &mut Plan) {
        (plan.allows_eviction, plan.is_forced) = (self.allow_eviction, self.force);
    }
}

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// Creates a cluster from running nodes. In an existing cluster, new nodes become replicas.
    Create {
        /// The number of replicas per primary.
        #[arg(long, value_name = "N", default_value_t = 1)]
        replicas: usize,
        /// Accepts a replica that lacks the eviction rules or change feeds of its primary.
        #[arg(long)]
        force: bool,
        /// The nodes. Among nodes at the same location, the first ones become primaries.
        #[arg(value_name = "HOST:PORT", required = true)]
        nodes: Vec<String>,
    },
    /// Shows the shards and nodes. Exits with status 1 if the cluster has a problem.
    Status { cluster: String },
    /// Restores service after nodes were lost for good. Shows what would be lost, and asks first.
    Recover {
        cluster: String,
        /// Makes the standby site in these zones take over. The lost site must be stopped, and
        /// becomes the standby if it returns.
        #[arg(long, value_name = "ZONE", num_args = 1..)]
        site: Vec<String>,
        /// Does not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Moves all primaries to these zones without loss, and makes the other nodes the standby site.
    SwitchSite {
        cluster: String,
        /// The values of availability-zone in the site that becomes active.
        #[arg(value_name = "ZONE", required = true)]
        zones: Vec<String>,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Adds shards or replicas, and moves an equal share of the slots to each new shard.
    AddNode {
        cluster: String,
        /// The new nodes. Those that do not become primaries become replicas.
        #[arg(value_name = "HOST:PORT", required = true)]
        nodes: Vec<String>,
        /// The number of new shards. With 0, all new nodes become replicas. The default is 1, or 0
        /// for a replication group and for the nodes of a standby site.
        #[arg(long, value_name = "N")]
        shards: Option<usize>,
        /// Moves no slots to the new shards.
        #[arg(long)]
        no_rebalance: bool,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Removes live or failed nodes. Their slots go to a replica, or else to the other shards.
    RemoveNode {
        cluster: String,
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
        /// Also removes the replicas of each NODE, which must be a primary.
        #[arg(long)]
        shard: bool,
        /// Assigns the slots of a failed shard to the other shards. Their keys are lost.
        #[arg(long)]
        discard_slots: bool,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Creates or changes a cluster so that it consists of exactly these nodes, in equal shards.
    Resize(resize::Args),
    /// Moves slots so that all primaries, including those without slots, have an equal share.
    ///
    /// If one zone has at least half of the primaries, also promotes replicas in other zones.
    Rebalance(rebalance::Args),
    /// Replaces a primary with one of its replicas.
    Failover {
        cluster: String,
        /// The primary to replace.
        #[arg(value_name = "NODE")]
        primary: String,
        /// The replica to promote. By default, the one with the most data among those that
        /// may fail over.
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        /// Does not contact the primary. Without strong consistency, this can lose writes. Also
        /// accepts a replica that lacks the eviction rules or change feeds of the primary.
        #[arg(long)]
        force: bool,
        /// Like --force, but also works without a majority of the primaries. Not available with
        /// strong consistency.
        #[arg(long, conflicts_with = "force")]
        takeover: bool,
    },
    /// Shows or changes the consistency mode.
    Consistency {
        cluster: String,
        /// The new mode.
        #[arg(value_parser = ["strong", "async"])]
        mode: Option<String>,
        /// The number of in-sync nodes that a shard needs to accept writes.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
        copies: Option<u8>,
    },
    /// Shows or replaces the voters of strong consistency and shared configuration.
    Voters {
        cluster: String,
        /// The three or five new voters.
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
    },
}
