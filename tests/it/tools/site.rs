//! A standby site that is 50 ms away: `add-node`, `status`, `switch-site` and `recover --site`.

use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use serde_json::{Value, json};

use super::cluster::{actions, fail, finish, spawn, succeed, terminate, with_client};
use crate::cluster::nodes::{call_node, node_text};
use crate::faults::network::{DISTANT_DELAY, LinkState, Network};
use crate::support::commands::info;
use crate::support::{Server, wait_until};

const STRONG: &str = "--cluster-consistency strong";

/// The keys `{b}…` and `{a}…` are in the first and in the last shard.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

/// A cluster that starts with its active site in the zone `east`, and its standby in `west`.
struct Sites {
    nodes: Vec<Server>,
    options: Vec<String>,
    network: Network,
    east: Range<usize>,
    west: Range<usize>,
}

impl Sites {
    /// Starts `shards` shards with this many nodes in each site. Only those in the east are joined.
    fn start(shards: usize, [east, west]: [usize; 2], extra: &str) -> Self {
        let (east, west) = (0..shards * east, shards * east..shards * (east + west));
        let network = Network::with_nodes(west.end);
        let options = Vec::from_iter((0..west.end).map(|node| {
            let site = if east.contains(&node) {
                "east"
            } else {
                "west --cluster-replica-no-failover yes"
            };
            let (port, source) = (network.ports[node], Network::source_addr(node));
            format!(
                "--cluster-enabled yes --threads 1 --appendonly yes \
                 --cluster-manual-failover-timeout 60000 --repl-diskless-sync-delay 0 \
                 --enable-debug-command yes --cluster-announce-ip 127.0.0.1 \
                 --cluster-announce-port {port} --cluster-announce-bus-port {} \
                 --bind-source-addr {source} --availability-zone {site} {extra}",
                port + 10_000
            )
        }));
        let nodes = Vec::from_iter(options.iter().map(|it| Server::start(&words(it))));
        nodes.iter().enumerate().for_each(|(at, node)| network.set_node_port(at, node.port));
        let this = Self { nodes, options, network, east, west };
        this.set_link(LinkState::Distant);
        let replicas = this.east.len() / shards - 1;
        succeed(&format!("create {} --replicas {replicas}", this.addresses(this.east.clone())));
        this
    }

    fn with_standby(self) -> Self {
        succeed(&format!("add-node {} {}", self.address(0), self.addresses(self.west.clone())));
        self
    }

    fn set_link(&self, state: LinkState) {
        let crosses = |a, b| self.east.contains(&a) && self.west.contains(&b);
        self.network.set(state, |from, to| crosses(from, to) || crosses(to, from));
    }

    fn address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.network.ports[node])
    }

    fn addresses(&self, nodes: Range<usize>) -> String {
        Vec::from_iter(nodes.map(|node| self.address(node))).join(" ")
    }

    fn start_again(&mut self, nodes: Range<usize>) {
        nodes.for_each(|node| self.nodes[node].start_again(&words(&self.options[node])));
    }

    fn kill(&mut self, nodes: Range<usize>) {
        nodes.for_each(|node| self.nodes[node].kill());
    }

    fn status(&self, node: usize) -> Value {
        finish(spawn(&format!("status {}", self.address(node))))
    }

    fn info(&self, node: usize, name: &str) -> String {
        let text = node_text(&self.nodes[node], "INFO replication cluster_info");
        let field = |line: &str| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned());
        text.lines().find_map(field).unwrap_or_default()
    }

    /// Adds `member` to a set in every shard. Waits until a node of the site acknowledges that.
    fn write(&self, site: &Range<usize>, member: &str) {
        for tag in TAGS {
            let line = format!("SADD {tag}set {member}");
            wait_until("a primary accepts the write", || {
                site.clone().any(|node| call_node(&self.nodes[node], &line).starts_with(':'))
            });
        }
    }

    /// Checks that each node has its share of the sets, with exactly these members.
    fn wait_for_members(&self, nodes: Range<usize>, members: &str) {
        for node in nodes {
            wait_until(&format!("node {node} has the members {members}"), || {
                let client = &mut self.nodes[node].client();
                client.call(&["READONLY"]);
                let sets = TAGS.map(|tag| {
                    client.call(&["SORT_RO", &format!("{tag}set"), "ALPHA"]).to_string()
                });
                let mut own = sets.iter().filter(|it| !it.starts_with("-MOVED")).peekable();
                own.peek().is_some() && own.all(|it| it == members)
            });
        }
    }

    /// Waits until `active` has all primaries and votes, and all other nodes are its standby.
    fn wait_for_active(&self, active: &Range<usize>) {
        for (at, node) in self.nodes.iter().enumerate() {
            let flag = if active.contains(&at) { "\"no\"" } else { "\"yes\"" };
            wait_until(&format!("node {at} has no-failover {flag}"), || {
                call_node(node, "CONFIG GET cluster-replica-no-failover").contains(flag)
            });
        }
        for standby in (0..self.nodes.len()).filter(|at| !active.contains(at)) {
            let id = node_text(&self.nodes[standby], "CLUSTER MYID");
            wait_until(&format!("node {standby} replicates, and counts for nothing"), || {
                let lists = ["in_sync_replicas", "cluster_shard_members", "cluster_voters"];
                self.info(standby, "master_link_status") == "up"
                    && active
                        .clone()
                        .all(|at| lists.iter().all(|it| !self.info(at, it).contains(&id)))
            });
        }
    }

    /// A write that waited for the other site would take a round trip.
    fn assert_writes_do_not_wait(&self, active: &Range<usize>) {
        wait_until("a write is faster than the link", || {
            active.clone().any(|node| {
                let (client, started) = (&mut self.nodes[node].client(), Instant::now());
                client.call(&["INCR", "{b}timed"]).to_string().starts_with(':')
                    && started.elapsed() < 2 * DISTANT_DELAY
            })
        });
    }

    /// Runs `action` while a client increments counters in all shards. No request may fail, and no
    /// increment may be lost.
    fn under_load(&self, action: impl FnOnce()) {
        let (is_done, rounds) = (&AtomicBool::new(false), &AtomicU64::new(0));
        let (seed, run) = (&self.nodes[0], rand::random::<u32>());
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                with_client(seed, async |client| {
                    while !is_done.load(Ordering::Relaxed) {
                        let round = rounds.load(Ordering::Relaxed) + 1;
                        for tag in TAGS {
                            let count = client.incr(format!("{tag}{run}")).await;
                            assert_eq!(count.expect("a reply") as u64, round);
                        }
                        rounds.store(round, Ordering::Relaxed);
                        tokio::time::sleep(DISTANT_DELAY / 10).await;
                    }
                });
            });
            let advance = || {
                let goal = rounds.load(Ordering::Relaxed) + 2;
                wait_until("the client writes", || {
                    rounds.load(Ordering::Relaxed) >= goal || writer.is_finished()
                });
            };
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                advance();
                action();
                advance();
            }));
            is_done.store(true, Ordering::Relaxed);
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        });
    }

    fn check_switch(&mut self) {
        let switch = format!("switch-site {} west", self.address(0));
        self.wait_for_active(&self.east);
        self.assert_writes_do_not_wait(&self.east);
        self.write(&self.east, "before");
        self.under_load(|| assert!(actions(&succeed(&switch)).contains(&"promote")));
        self.wait_for_active(&self.west);
        self.assert_writes_do_not_wait(&self.west);
        assert!(actions(&succeed(&switch)).is_empty());
        assert_eq!(self.status(0)["standby_site"]["zones"], json!(["east"]));
        // The command lines still have the original flags.
        for node in [self.east.start, self.west.end - 1] {
            self.nodes[node].restart(&words(&self.options[node]));
        }
        self.wait_for_active(&self.west);
        self.write(&self.west, "later");
        self.wait_for_members(0..self.nodes.len(), r#"["before", "later"]"#);
    }

    fn check_takeover(&mut self) {
        let (east, west) = (self.east.clone(), self.west.clone());
        let (all, recover) =
            (0..west.end, format!("recover {} --site west", self.address(west.start)));
        self.wait_for_active(&east);
        self.write(&east, "before");
        self.wait_for_members(all.clone(), r#"["before"]"#);
        fail(&format!("{recover} --yes"), "Use `tsubame cluster switch-site`");
        self.set_link(LinkState::Cut);
        self.write(&east, "missing");
        self.kill(east.clone());
        assert!(self.status(west.start)["remedies"].to_string().contains("--site west"));
        let mut unconfirmed = Command::new(Server::binary());
        let output = unconfirmed.arg("cluster").args(words(&recover)).stdin(Stdio::null()).output();
        let output = output.expect("the tool runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let parts = ["Any acknowledged writes after", "nothing for at least", "Is it stopped?"];
        assert!(!output.status.success() && parts.iter().all(|it| text.contains(it)), "{text}");

        // The tool may be interrupted at any node of its first step.
        for node in west.clone() {
            assert_eq!(call_node(&self.nodes[node], "CLUSTER SITE ACTIVE"), "+OK");
            let remedies = self.status(west.start)["remedies"].to_string();
            let (all, with_site) = (remedies.matches("recover"), remedies.matches("--site west"));
            assert!(remedies.contains("recover") && all.count() == with_site.count(), "{remedies}");
        }
        let interrupted = spawn(&format!("{recover} --yes"));
        wait_until("a replica is promoted", || {
            west.clone().any(|at| self.info(at, "role") == "master")
        });
        terminate(interrupted);
        assert!(!actions(&succeed(&format!("{recover} --yes"))).contains(&"remove"));
        self.write(&west, "later");

        // The lost site returns before its link does, and holds elections of its own.
        self.start_again(east.clone());
        for _ in 0..2 {
            self.write(&east, "split");
            let replicas =
                Vec::from_iter(east.clone().filter(|at| self.info(*at, "role") == "slave"));
            for replica in replicas {
                wait_until("the replica is promoted", || {
                    call_node(&self.nodes[replica], "CLUSTER FAILOVER FORCE");
                    std::thread::sleep(4 * DISTANT_DELAY);
                    self.info(replica, "role") == "master"
                });
            }
        }
        self.set_link(LinkState::Distant);
        self.wait_for_active(&west);
        for node in east.clone() {
            assert!(call_node(&self.nodes[node], "SADD {b}set refused").starts_with('-'));
        }
        self.wait_for_members(all.clone(), r#"["before", "later"]"#);
        self.nodes[0].restart(&words(&self.options[0]));
        self.wait_for_active(&west);
        self.under_load(|| _ = succeed(&format!("switch-site {} east", self.address(0))));
        self.wait_for_active(&east);
        self.wait_for_members(all, r#"["before", "later"]"#);
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn switch_loses_no_write_and_survives_a_restart() {
    Sites::start(3, [1, 1], "").with_standby().check_switch();
}

#[test]
#[ignore = "slow"]
fn switch_moves_the_votes_with_strong_consistency() {
    let mut sites = Sites::start(2, [2, 2], STRONG).with_standby();
    let voters = format!("voters {0} {0} {1}", sites.address(0), sites.addresses(3..5));
    fail(&voters, "is in the standby site");
    sites.check_switch();
    wait_until("the cluster is healthy", || sites.status(0)["problems"] == json!([]));
}

#[test]
#[ignore = "slow"]
fn interrupted_switch_continues() {
    for (shards, copies, extra) in [(3, [1, 1], ""), (2, [2, 2], STRONG)] {
        let sites = Sites::start(shards, copies, extra).with_standby();
        let switch = format!("switch-site {} west", sites.address(0));
        sites.under_load(|| {
            let tool = spawn(&switch);
            wait_until("a replica is promoted", || {
                sites.west.clone().any(|at| sites.info(at, "role") == "master")
            });
            terminate(tool);
            succeed(&switch);
        });
        sites.wait_for_active(&sites.west);
    }
}

#[test]
#[ignore = "slow"]
fn status_shows_the_lag_and_the_shards_that_the_site_lacks() {
    let mut sites = Sites::start(3, [1, 1], "--cluster-node-timeout 600000");
    let (seed, site) = (sites.address(0), || sites.status(0)["standby_site"].clone());
    assert!(site().is_null());
    succeed(&format!("add-node {seed} {}", sites.addresses(3..5)));
    assert_eq!(site()["missing_shards"].as_array().map(Vec::len), Some(1));
    assert!(sites.status(0)["problems"].to_string().contains("the standby site lacks the shard"));
    fail(&format!("switch-site {seed} west"), "no node in west is replicating");
    succeed(&format!("add-node {seed} {}", sites.address(5)));
    assert_eq!(site()["missing_shards"], json!([]));
    assert!(
        sites.status(0)["problems"].to_string().contains("no running replica in the active site")
    );

    let lag = || site()["lag_seconds"].as_f64().expect("a lag");
    wait_until("the site has caught up", || lag() == 0.0);
    let started = Instant::now();
    sites.set_link(LinkState::Held);
    sites.write(&sites.east, "held");
    wait_until("the lag grows", || lag() >= 2.0);
    assert!(lag() <= 1.1 * started.elapsed().as_secs_f64() + 1.0);
    sites.set_link(LinkState::Distant);
    wait_until("the site has caught up", || lag() == 0.0);
    assert_eq!(info(&mut sites.nodes[0].client(), "replication", "last_slow_replica"), "");

    sites.kill(sites.west.clone());
    let missing = &sites.status(0)["standby_site"]["missing_shards"];
    assert_eq!(missing.as_array().map(Vec::len), Some(3));
}

#[test]
#[ignore = "slow"]
fn standby_takes_over_and_the_lost_site_returns_as_its_standby() {
    Sites::start(3, [2, 1], "").with_standby().check_takeover();
}

#[test]
#[ignore = "slow"]
fn standby_takes_over_with_strong_consistency() {
    // Without `always`, the killed site could not hold elections when it returns.
    let options = format!("{STRONG} --appendfsync always");
    Sites::start(2, [2, 2], &options).with_standby().check_takeover();
}

#[test]
#[ignore = "slow"]
fn standby_supplies_a_missing_copy_with_strong_consistency() {
    let mut sites = Sites::start(1, [3, 1], STRONG).with_standby();
    sites.wait_for_active(&sites.east);
    succeed(&format!("consistency {} --copies 3", sites.address(0)));
    let replica = (0..3).find(|at| sites.info(*at, "role") == "slave").expect("a replica");
    sites.kill(replica..replica + 1);
    wait_until("the standby is in sync", || sites.info(3, "cluster_shard_state") == "in-sync");
    let primary = (0..3).find(|at| *at != replica && sites.info(*at, "role") == "master");
    sites.write(&primary.map(|at| at..at + 1).expect("a primary"), "waited");
    assert!(!sites.info(3, "cluster_voters").contains(&node_text(&sites.nodes[3], "CLUSTER MYID")));
    sites.start_again(replica..replica + 1);
    sites.wait_for_active(&sites.east);
    wait_until("the standby has left", || sites.info(3, "cluster_shard_state") == "standby");
    sites.assert_writes_do_not_wait(&sites.east);
    let primary = (0..3).find(|at| sites.info(*at, "role") == "master").expect("a primary");
    succeed(&format!("failover {0} {0} --to {1}", sites.address(primary), sites.address(3)));
    sites.wait_for_members(0..4, r#"["waited"]"#);
}

#[test]
#[ignore = "slow"]
fn failover_at_shutdown_does_not_wait_for_the_standby() {
    let options = "--shutdown-timeout 600 --repl-timeout 600 --shutdown-on-sigterm failover";
    let mut sites = Sites::start(3, [2, 1], options).with_standby();
    sites.set_link(LinkState::Held);
    sites.write(&sites.east, "held");
    sites.nodes[0].restart(&words(&sites.options[0]));
    sites.set_link(LinkState::Distant);
    sites.wait_for_members(0..9, r#"["held"]"#);
}

#[test]
#[ignore = "slow"]
fn shutdown_without_a_successor_waits_for_the_standby() {
    let options = "--shutdown-timeout 600 --repl-timeout 600 --shutdown-on-sigterm failover";
    let sites = Sites::start(3, [1, 1], options).with_standby();
    sites.set_link(LinkState::Held);
    sites.write(&sites.east, "held");
    sites.nodes[0].signal(rustix::process::Signal::TERM);
    wait_until("the shutdown waits", || sites.nodes[0].log().contains("Waiting for replicas"));
    sites.set_link(LinkState::Distant);
    sites.wait_for_members(3..6, r#"["held"]"#);
}
