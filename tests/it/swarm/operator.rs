//! The operator: administrative commands under load, and one way to stop a server per phase.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use rustix::process::Signal;

use super::deployment::{Deployment, Router, call_once, eventually, info, limit_memory, text};
use super::plan::{Feature, Persistence, Plan, slot_of};
use super::workload::{TRANSFER_LOOP, transfer_script};
use super::{full_disk, key_migration, shared_config, site, tier};
use crate::support::Server;

/// Ends a phase whose features slow the clients down.
const PHASE_MAX: Duration = Duration::from_secs(2);

/// How a phase ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PhaseEnd {
    Nothing,
    Shutdown,
    Sigterm,
    /// SHUTDOWN NOSAVE while a script that has written runs forever.
    ShutdownDuringScript,
    Kill,
    /// A replica without files synchronizes, is promoted, and is killed.
    KillAfterPromotion,
}

pub(super) struct Operator<'a> {
    plan: &'a Plan,
    rng: StdRng,
    /// Chooses how phases end. It is separate because the number of draws from `rng` depends on
    /// timing.
    ending_rng: StdRng,
    /// The primary that the last phase stopped, and how.
    stopped: Option<(usize, PhaseEnd)>,
    /// The primary's snapshot file holds every write that was acknowledged before this time.
    saved_until: Instant,
    /// When the running BGSAVE of the primary was requested.
    saving_since: Option<Instant>,
    /// The next phase starts with a sick primary. That takes seconds, so it happens once per seed.
    sickens_primary: bool,
}

impl<'a> Operator<'a> {
    pub(super) fn new(plan: &'a Plan, seed: u64) -> Self {
        let [rng, ending_rng] = [seed, !seed].map(StdRng::seed_from_u64);
        Self {
            plan,
            rng,
            ending_rng,
            stopped: None,
            saved_until: Instant::now(),
            saving_since: None,
            sickens_primary: plan.has(Feature::Group),
        }
    }

    /// Operates until enough writes are `acknowledged`, then ends the phase under load.
    pub(super) fn run_phase(
        &mut self,
        deployment: &mut Deployment<'_>,
        acknowledged: &AtomicUsize,
    ) {
        let ending = self.choose_ending();
        if std::mem::take(&mut self.sickens_primary) {
            self.replace_sick_primary(deployment);
        }
        let (wanted, deadline) = (self.rng.random_range(500..4000), Instant::now() + PHASE_MAX);
        while acknowledged.load(Ordering::Relaxed) < wanted && Instant::now() < deadline {
            if self.plan.limits_memory() {
                deployment.raise_exhausted_limits();
            }
            self.operate(deployment);
            self.let_clients_run(8);
        }
        if self.plan.has(Feature::StandbySite)
            && (deployment.site_switches == 0 || self.rng.random())
        {
            site::switch(deployment);
        }
        for server in &mut deployment.servers {
            assert!(!server.has_exited(), "the server on port {} has crashed", server.port);
            if self.plan.is_tiered() {
                tier::print_counters(server.port);
            }
        }
        self.end_phase(deployment, ending);
    }

    /// Restarts the stopped server. Returns the time after which acknowledged writes may be lost.
    pub(super) fn recover(&mut self, deployment: &mut Deployment<'_>) -> Option<Instant> {
        let (node, ending) = self.stopped?;
        deployment.start_again(node);
        let has_only_snapshot =
            self.plan.persistence == Persistence::Rdb && !self.plan.has(Feature::Group);
        let is_nosave = ending == PhaseEnd::ShutdownDuringScript;
        if has_only_snapshot && !is_nosave && self.may_stop_during_script() {
            // A later SHUTDOWN NOSAVE must not undo the data that the checks are going to accept.
            eventually(|| match call_once(deployment.port(node), "SAVE").map(|it| text(&it)) {
                Some(reply) if reply == "OK" => Ok(()),
                reply => Err(format!("SAVE: {reply:?}")),
            });
        }
        (is_nosave && has_only_snapshot).then_some(self.saved_until)
    }

    fn may_stop_during_script(&self) -> bool {
        self.plan.has(Feature::Shutdown)
            && self.plan.has(Feature::Scripts)
            && self.plan.allows_nosave()
    }

    /// Records that the data was checked. After a restart, all of it came from the files.
    pub(super) fn mark_checked(&mut self) {
        if self.stopped.take().is_some() {
            (self.saved_until, self.saving_since) = (Instant::now(), None);
        }
    }

    fn choose_ending(&mut self) -> PhaseEnd {
        let has = |feature| self.plan.has(feature);
        let may_promote = has(Feature::Replicas) && !self.plan.has_bus();
        let endings = [
            (PhaseEnd::Nothing, true),
            (PhaseEnd::Shutdown, has(Feature::Shutdown)),
            (PhaseEnd::Sigterm, has(Feature::Shutdown)),
            (PhaseEnd::ShutdownDuringScript, self.may_stop_during_script()),
            (PhaseEnd::Kill, has(Feature::Kill)),
            (PhaseEnd::KillAfterPromotion, has(Feature::Kill) && may_promote),
        ];
        let enabled: Vec<PhaseEnd> = endings.iter().filter(|it| it.1).map(|it| it.0).collect();
        *enabled.choose(&mut self.ending_rng).expect("one is always enabled")
    }

    /// Starts one random operation, if the plan enables it. A server may refuse it.
    fn operate(&mut self, deployment: &mut Deployment<'_>) {
        let node = self.rng.random_range(0..deployment.servers.len());
        let port = deployment.port(node);
        let has = |feature| self.plan.has(feature);
        if self.plan.shares_config() && self.rng.random_bool(0.2) {
            shared_config::change(port, self.rng.random());
        }
        match self.rng.random_range(0..127) {
            0..45 if has(Feature::Bgsave) => self.bgsave(port, deployment.primaries() == [node]),
            45..65 if has(Feature::AofRewrite) => _ = call_once(port, "BGREWRITEAOF"),
            65..75 if has(Feature::Pause) => {
                let mode = ["WRITE", "ALL"].choose(&mut self.rng).expect("some");
                call_once(port, &format!("CLIENT PAUSE {} {mode}", self.rng.random_range(1..5)));
            }
            75..77 if has(Feature::Replicas) => _ = call_once(port, "CLIENT KILL TYPE replica"),
            77..80 if has(Feature::Replicas) => {
                deployment.wait_for_copies();
                let (replica, _) = *deployment.replicas().choose(&mut self.rng).expect("some");
                match self.plan.is_cluster() && self.rng.random_bool(0.3) {
                    true => replace_replica(deployment),
                    false => restart_replica(deployment, replica, self.rng.random()),
                }
            }
            80..90 if has(Feature::KeyMigration) => {
                let group = self.rng.random_range(0..self.plan.groups);
                let crashes = has(Feature::MigrationCrash) && self.rng.random_bool(0.7);
                key_migration::move_group(deployment, group, crashes, &mut self.rng);
            }
            80..100 if has(Feature::SlotMigration) => self.migrate_slot(deployment),
            80..83 if has(Feature::Group) => self.fail_over(deployment),
            100..103 if has(Feature::FullDisk) => self.fill_disk(deployment, node),
            103..115 if has(Feature::ClientKill) => kill_busy_clients(port),
            115..119 if has(Feature::TierFaults) => self.fail_tier(deployment, port),
            119..127 if has(Feature::Demotion) => {
                tier::lower_limit(port, &mut self.rng);
                self.let_clients_run(30);
                limit_memory(port);
            }
            _ => {}
        }
    }

    fn fail_over(&mut self, deployment: &mut Deployment<'_>) {
        deployment.wait_for_copies();
        let (replica, _) = *deployment.replicas().choose(&mut self.rng).expect("some");
        let port = deployment.port(replica);
        println!("  failover (port {port})");
        eventually(|| match &*info(port, "role") {
            "master" => Ok(()),
            _ => Err(format!("{:?}", call_once(port, "CLUSTER FAILOVER").map(|it| text(&it)))),
        });
        deployment.wait_until_stable();
    }

    /// Keeps the disk of a group's primary full until another member has taken over.
    fn replace_sick_primary(&mut self, deployment: &mut Deployment<'_>) {
        deployment.wait_for_copies();
        let (node, replicas) = (deployment.primaries()[0], deployment.replicas());
        println!("  sick primary (port {})", deployment.port(node));
        self.let_clients_run(100);
        full_disk::limit_file_size(&deployment.servers[node], Some(0));
        eventually(|| {
            if self.plan.persistence == Persistence::Rdb {
                call_once(deployment.port(node), "BGSAVE");
            }
            let is_replaced =
                replicas.iter().any(|it| info(deployment.port(it.0), "role") == "master");
            is_replaced.then_some(()).ok_or("the sick primary is not replaced".to_owned())
        });
        full_disk::free(self.plan, deployment, node);
        deployment.wait_until_stable();
    }

    /// Lets the clients, and possibly a snapshot, run into a full disk on one server.
    fn fill_disk(&mut self, deployment: &mut Deployment<'_>, node: usize) {
        let port = deployment.port(node);
        println!("  full disk (port {port})");
        deployment.wait_for_copies();
        full_disk::fill(self.plan, &deployment.servers[node], &mut self.rng);
        self.operate_during_outage(port);
        full_disk::free(self.plan, deployment, node);
    }

    /// Lets the clients, and possibly a snapshot or a migration, run into a failing tier.
    fn fail_tier(&mut self, deployment: &mut Deployment<'_>, port: u16) {
        tier::start_outage(port, &mut self.rng);
        if self.plan.has(Feature::SlotMigration) {
            self.migrate_slot(deployment);
        }
        self.operate_during_outage(port);
        tier::end_faults(self.plan, port);
        tier::inject_steady_faults(self.plan, port);
    }

    fn operate_during_outage(&mut self, port: u16) {
        let operations = [
            (Feature::Bgsave, "BGSAVE"),
            (Feature::AofRewrite, "BGREWRITEAOF"),
            (Feature::Replicas, "CLIENT KILL TYPE replica"),
        ];
        for (feature, line) in operations {
            if self.plan.has(feature) && self.rng.random() {
                call_once(port, line);
            }
            self.let_clients_run(30);
        }
    }

    fn bgsave(&mut self, port: u16, is_only_primary: bool) {
        let is_saved = || {
            info(port, "rdb_bgsave_in_progress") == "0"
                && info(port, "rdb_last_bgsave_status") == "ok"
        };
        if is_only_primary && let Some(since) = self.saving_since.take_if(|_| is_saved()) {
            self.saved_until = since;
        }
        let now = Instant::now();
        let reply = call_once(port, "BGSAVE").map(|reply| text(&reply));
        if is_only_primary && reply.is_some_and(|reply| reply.starts_with("Background saving")) {
            self.saving_since = Some(now);
        }
    }

    fn migrate_slot(&mut self, deployment: &Deployment<'_>) {
        let group = self.rng.random_range(0..self.plan.groups);
        let slot = slot_of(group);
        let primaries = deployment.primaries();
        let [source, target] = primaries.choose_multiple_array(&mut self.rng).expect("two");
        if self.rng.random_bool(0.3) {
            call_once(deployment.port(target), &format!("CLUSTER MIGRATION IMPORT {slot} {slot}"));
            if self.rng.random() {
                self.let_clients_run(10);
                let port = deployment.port(if self.rng.random() { source } else { target });
                let reply = call_once(port, "CLUSTER MIGRATION CANCEL ALL").map(|it| text(&it));
                println!("  CLUSTER MIGRATION CANCEL (port {port}): {reply:?}");
            }
            return;
        }
        let target = deployment.cluster_id(target);
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}");
        call_once(deployment.port(source), &line);
    }

    fn end_phase(&mut self, deployment: &mut Deployment<'_>, ending: PhaseEnd) {
        deployment.wait_for_copies();
        let mut node = *deployment.primaries().choose(&mut self.rng).expect("some");
        println!("  {ending:?} (port {})", deployment.port(node));
        match ending {
            PhaseEnd::Nothing => return,
            PhaseEnd::Shutdown => shut_down(&mut deployment.servers[node], Some("SHUTDOWN")),
            PhaseEnd::Sigterm => shut_down(&mut deployment.servers[node], None),
            PhaseEnd::ShutdownDuringScript => node = self.shut_down_during_script(deployment),
            PhaseEnd::Kill => deployment.servers[node].kill(),
            PhaseEnd::KillAfterPromotion => {
                node = self.promote_new_replica(deployment);
                self.let_clients_run(30);
                deployment.servers[node].kill();
            }
        }
        self.stopped = Some((node, ending));
    }

    /// Returns the node that was stopped.
    fn shut_down_during_script(&mut self, deployment: &mut Deployment<'_>) -> usize {
        // The id is in no history, so the checks reject any trace of this script.
        let (id, mut script) = transfer_script(self.plan, 0, 0, &mut self.rng);
        let marker = format!("script {id} is stuck");
        let endless = format!("redis.log(redis.LOG_WARNING, '{marker}') while true do end");
        script[1] =
            format!("#!lua flags=allow-oom\n{}", script[1].replace(TRANSFER_LOOP, &endless));
        let (mut router, script) = (Router::new(&deployment.addresses()), [script]);
        // Any reply is a refusal. The thread ends when the server closes the connection.
        std::thread::spawn(move || {
            while router.send(router.owner(0), 0, &script).is_some() {
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let node = eventually(|| {
            let has_marker = |server: &Server| {
                let log = std::fs::read_to_string(server.dir().join("server.log"));
                log.is_ok_and(|log| log.contains(&marker))
            };
            deployment.servers.iter().position(has_marker).ok_or("the script did not start".into())
        });
        let lines = ["SHUTDOWN NOSAVE", "SHUTDOWN NOSAVE NOW"];
        shut_down(&mut deployment.servers[node], lines.choose(&mut self.rng).copied());
        node
    }

    /// Returns the new primary. FAILOVER loses no write.
    fn promote_new_replica(&mut self, deployment: &mut Deployment<'_>) -> usize {
        let (replica, primary) = deployment.replicas()[0];
        (self.saved_until, self.saving_since) = (Instant::now(), None);
        restart_replica(deployment, replica, true);
        deployment.wait_for_link(replica);
        eventually(|| {
            if info(deployment.port(replica), "role") == "master" {
                return Ok(());
            }
            Err(format!(
                "FAILOVER: {:?}",
                call_once(deployment.port(primary), "FAILOVER").map(|it| text(&it))
            ))
        });
        // If the new primary died before its reply to PSYNC, the old one would remain a primary.
        eventually(|| match &*info(deployment.port(primary), "master_failover_state") {
            "no-failover" => Ok(()),
            state => Err(format!("the failover is stuck in state {state:?}")),
        });
        deployment.record_promotion(replica, primary);
        replica
    }

    /// Varies the timing of operations. No check depends on it.
    fn let_clients_run(&mut self, millis_max: u64) {
        std::thread::sleep(Duration::from_millis(self.rng.random_range(0..millis_max)));
    }
}

/// Stops a server with a command or with SIGTERM, and retries if the server refuses.
pub(super) fn shut_down(server: &mut Server, line: Option<&str>) {
    eventually(|| {
        if server.has_exited() {
            return Ok(());
        }
        match line {
            Some(line) => _ = call_once(server.port, line),
            None => server.signal(Signal::TERM),
        }
        Err(format!("the server on port {} does not stop", server.port))
    });
}

/// Kills the clients that are running a script or a transaction, or have just finished one.
fn kill_busy_clients(port: u16) {
    let clients = call_once(port, "CLIENT LIST TYPE normal").map(|reply| text(&reply));
    let is_busy = |line: &&str| line.contains(" cmd=eval ") || line.contains(" cmd=exec ");
    for line in clients.unwrap_or_default().lines().filter(is_busy) {
        let id = line.split(' ').find_map(|field| field.strip_prefix("id=")).expect("an ID");
        call_once(port, &format!("CLIENT KILL ID {id}"));
    }
}

fn restart_replica(deployment: &mut Deployment<'_>, replica: usize, loses_files: bool) {
    let server = &mut deployment.servers[replica];
    assert!(!server.has_exited(), "the replica on port {} has crashed", server.port);
    server.kill();
    if loses_files {
        // Any of them may be missing.
        _ = std::fs::remove_file(server.dir().join("dump.rdb.journal"));
        _ = std::fs::remove_file(server.dir().join("dump.rdb"));
        _ = std::fs::remove_dir_all(server.dir().join("appendonlydir"));
    }
    deployment.start_again(replica);
}

/// Restarts a replica of a cluster without any of its files. It must find its shard by itself.
fn replace_replica(deployment: &mut Deployment<'_>) {
    deployment.wait_until_stable();
    let (replica, primary) = deployment.replicas()[0];
    let (port, old) = (deployment.port(replica), deployment.cluster_id(replica));
    println!("  lost directory (port {port})");
    deployment.servers[replica].kill();
    for entry in std::fs::read_dir(deployment.servers[replica].dir()).expect("a directory") {
        let path = entry.expect("an entry").path();
        if !path.ends_with("server.log") {
            let removed = std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path));
            removed.expect("the directory is writable");
        }
    }
    deployment.start_again(replica);
    call_once(port, &format!("CLUSTER MEET 127.0.0.1 {}", deployment.port(primary)));
    for server in &deployment.servers {
        eventually(|| {
            let nodes = text(&call_once(server.port, "CLUSTER NODES").expect("the server runs"));
            if nodes.contains(&old) { Err(format!("{old} remains:\n{nodes}")) } else { Ok(()) }
        });
    }
    deployment.wait_until_stable();
}
