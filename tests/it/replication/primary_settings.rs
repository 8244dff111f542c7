//! A replica of Redis needs the settings that Redis applies to commands without propagating them.

use crate::replication::full_sync::{crash_and_restart, expect_ok, info_field, start};
use crate::replication::links::{replicaof, wait_for};
use crate::support::commands::{assert_replies, call};
use crate::support::{Server, redis, wait_until};

fn wait_for_refusal(replica: &Server, settings: &str) {
    wait_until("the replica names the settings", || replica.log().contains(settings));
    assert_eq!(info_field(replica, "master_link_status"), "down");
}

/// `DEBUG REPLICATE` sends what Redis Stack propagates.
#[test]
fn replicated_samples_of_redis_get_the_own_compaction_policy() {
    let options = "--appendonly yes --ts-compaction-policy sum:10m:0";
    let (primary, mut replica) = (start(""), start(options));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    for line in ["TS.ADD own 1 1", "DEBUG REPLICATE TS.ADD a 1 7", "DEBUG REPLICATE TS.ADD a 10 1"]
    {
        call(&mut primary.client(), line);
    }
    wait_for(&replica, &primary);
    let expected = [("TS.RANGE a_SUM_10 - +", "[[:0, +7]]"), ("DBSIZE", ":3")];
    assert_replies(&mut replica.client(), &expected);
    crash_and_restart(&mut replica, options);
    assert_replies(&mut replica.client(), &expected);
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn a_chain_behind_redis_8_8_follows_only_with_its_settings() {
    let options = ["--stream-idmp-maxsize", "500", "--repl-diskless-sync-delay", "0"];
    let primary = Server::start_binary(&redis(), &options);
    let (replica, chained) = (start(""), start(""));
    for (server, upstream) in [(&replica, &primary), (&chained, &replica)] {
        replicaof(server, upstream);
        wait_for_refusal(server, "stream-idmp-maxsize \"500\"");
        expect_ok(server, "CONFIG SET stream-idmp-maxsize 500");
        wait_for(server, upstream);
    }
    call(&mut primary.client(), "XADD s IDMP p i * a 1");
    wait_for(&chained, &primary);
    let info = call(&mut chained.client(), "XINFO STREAM s");
    assert!(info.contains("\"idmp-maxsize\", :500"), "{info}");
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn a_replica_warns_if_redis_8_8_hides_its_settings() {
    let options = ["--rename-command", "CONFIG", "", "--repl-diskless-sync-delay", "0"];
    let (primary, replica) = (Server::start_binary(&redis(), &options), start(""));
    replicaof(&replica, &primary);
    wait_for(&replica, &primary);
    assert!(replica.log().contains("Cannot compare"), "{}", replica.log());
}
