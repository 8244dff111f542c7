//! Compares a replication group with a standalone Redis 8.8, as clients and replicas see them.

use super::generate::Case;
use super::redis::{case_generator, command_docs, entries, field, items, run_redis_case};
use super::rewrites::{compare_streams, write_cases};
use super::{Mismatch, OPTIONS, ServerPair, run_generated_cases};
use crate::group::Group;
use crate::support::commands::{call, info};
use crate::support::{Reply, Server, redis, wait_until};

/// Enough for the derived cases of every command group.
const STEPS: usize = 8_000;

/// The subcommands of CLUSTER that `tsubame cluster` needs to manage a group.
const FOR_TOOLS: &[&str] =
    &["failover", "forget", "meet", "myid", "myshardid", "replicate", "reset"];

#[test]
#[ignore = "needs Redis 8.8"]
fn group_agrees_against_reference() {
    // A failover on a loaded machine would end the comparison.
    let options = format!("{} --hz 10 --cluster-node-timeout 120000", OPTIONS.join(" "));
    let mut group = Group::start(&options);
    let reference = Server::start_binary(&redis(), OPTIONS);
    for member in &group.nodes {
        compare_cluster_detection(member, &reference);
    }
    let pair = ServerPair {
        reference_binary: redis(),
        candidate_options: OPTIONS.to_vec(),
        reference_options: OPTIONS.to_vec(),
        candidate: group.nodes.remove(0),
        reference,
    };
    let port = pair.candidate.port.to_string();
    let options = ["--enable-debug-command", "yes", "--replicaof", "127.0.0.1", &port];
    let replica = Server::start_binary(&redis(), &options);
    wait_until("the replica is attached", || {
        info(&mut replica.client(), "replication", "master_link_status") == "up"
    });

    let mut cases = write_cases();
    // Strong consistency refuses the other forms of MIGRATE.
    cases.retain(|it| !it.commands.starts_with("MIGRATE") || it.commands.contains("COPY"));
    // Every case waits for commits, so most variants of a command are left to the standalone test.
    cases.dedup_by(|a, b| {
        a.commands.split(' ').next() == b.commands.split(' ').next()
            && !a.commands.contains("PUBLISH")
    });
    compare_streams(&pair, &cases);

    let generate = case_generator(&pair.reference);
    let run = &mut |pair: &mut ServerPair, case: &Case| {
        run_redis_case(pair, case).or_else(|| compare_replica(pair, &replica, case))
    };
    run_generated_cases(pair, STEPS, run, generate);
    assert_eq!(info(&mut replica.client(), "stats", "unexpected_error_replies"), "0");
}

/// Compares the replies by which a client could take a member for a cluster node.
fn compare_cluster_detection(member: &Server, reference: &Server) {
    let (ours, theirs) = (&mut member.client(), &mut reference.client());
    let others = "ASKING,READONLY,READWRITE,CONFIG GET cluster-enabled,CONFIG GET databases,\
        SELECT 15,MGET a b";
    let mut lines = Vec::from_iter(others.split(',').map(str::to_owned));
    let docs = command_docs(reference);
    for (name, _) in entries(field(&docs, "cluster").and_then(|it| field(it, "subcommands"))) {
        let reply = theirs.call(&["COMMAND", "INFO", &name]);
        let Reply::Int(arity) = items(items(Some(&reply)).first())[1] else { panic!("{reply}") };
        if !FOR_TOOLS.contains(&name.trim_start_matches("cluster|")) {
            lines.push(name.replace('|', " ") + &" 1".repeat(arity.unsigned_abs() as usize - 2));
        }
    }
    assert!(lines.iter().any(|line| line == "cluster info"));
    for line in lines {
        assert_eq!(call(ours, &line), call(theirs, &line), "{line}");
    }
    for name in ["redis_mode", "cluster_enabled", "cluster_connections"] {
        assert_eq!(info(ours, "default", name), info(theirs, "default", name), "{name}");
    }
    let all = call(ours, "INFO everything");
    assert!(!all.contains("cluster_state") && !all.contains("cluster_slots_"), "{all}");
    assert!(call(ours, "HELLO").contains(r#""mode", "standalone""#));
}

/// Compares the data of the reference with that of a Redis replica of the candidate.
fn compare_replica(pair: &ServerPair, replica: &Server, case: &Case) -> Option<Mismatch> {
    // This removes the keys whose expiry time has passed.
    let scan =
        "for db = 0, 15 do redis.call('SELECT', db) redis.call('SCAN', 0, 'COUNT', 9999) end";
    let end = rand::random::<u64>().to_string();
    for primary in [&pair.candidate, &pair.reference] {
        let client = &mut primary.client();
        assert_eq!(client.call(&["EVAL", scan, "0"]), Reply::NullBulk);
        client.call(&["SET", "end", &end]);
    }
    let client = &mut replica.client();
    wait_until("the replica has caught up", || call(client, "GET end").contains(&end));
    let [candidate, reference] =
        [replica, &pair.reference].map(|it| call(&mut it.client(), "DEBUG DIGEST"));
    let index = case.commands.len() - 1;
    (candidate != reference).then_some(Mismatch { index, candidate, reference })
}
