//! A password protects the cluster bus, and lets the members call each other.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use tsubame_cluster::bus::{AuthPolicy, PasswordKey};
use tsubame_cluster::state::Admission;

use crate::admin::http::{REMOTE_ADDRESS, in_network_namespace};
use crate::support::commands::call;
use crate::support::{Client, Reply, Server, TEST_TIMEOUT, program, redis, valkey, wait_until};
use crate::tools::cluster::{address, addresses};

const PASSWORD: &str = "--requirepass secret";
const WITH_PRIMARYAUTH: &str = "--requirepass secret --masterauth secret";
const REFUSAL: &str = "Refusing";

fn options(extra: &str) -> Vec<&str> {
    let common = "--cluster-enabled yes --cluster-node-timeout 15000 --repl-diskless-sync-delay 0";
    common.split(' ').chain(extra.split_whitespace()).collect()
}

fn start(extra: &str) -> Server {
    Server::start(&options(extra))
}

fn start_redis(extra: &str) -> Server {
    Server::start_binary(&redis(), &options(extra))
}

/// Tries each login that these tests use.
fn admin(node: &Server) -> Client {
    let mut client = node.client();
    let logins = ["AUTH secret", "AUTH next", "AUTH other", "AUTH admin secret"];
    _ = logins.iter().any(|login| call(&mut client, login) == "+OK");
    client
}

fn text(node: &Server, line: &str) -> String {
    match admin(node).call(&Vec::from_iter(line.split(' '))) {
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        other => other.to_string(),
    }
}

#[track_caller]
fn ok(node: &Server, line: &str) {
    assert_eq!(text(node, line), "+OK", "{line}");
}

#[track_caller]
fn wait_for(node: &Server, line: &str, part: &str) {
    wait_until(&format!("{line} has {part}"), || text(node, line).contains(part));
}

fn wait_for_protection(nodes: &[Server], level: &str) {
    let field = format!("cluster_bus_protection:{level}");
    nodes.iter().for_each(|node| wait_for(node, "CLUSTER INFO", &field));
}

/// Returns whether the program has succeeded, and its output.
fn run(program: PathBuf, line: &str) -> (bool, String) {
    let mut command = Command::new("timeout");
    command.arg(TEST_TIMEOUT.as_secs().to_string()).arg(program).args(line.split(' '));
    let output = command.env("REDISCLI_AUTH", "secret").output().expect("the program runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text)
}

#[track_caller]
fn tool(line: &str) -> String {
    let (is_ok, output) = run(Server::binary(), &format!("cluster {line}"));
    assert!(is_ok, "{line}: {output}");
    output
}

#[track_caller]
fn redis_cli(line: &str) {
    let (is_ok, output) = run(program("redis-cli"), &format!("--cluster {line} --cluster-yes"));
    assert!(is_ok, "{line}: {output}");
}

fn form<const N: usize>(extra: &str) -> [Server; N] {
    let nodes = [(); N].map(|()| start(extra));
    tool(&format!("create --replicas 0 {}", addresses(&nodes)));
    nodes
}

/// A cluster without replicas is degraded, so the tool fails.
fn status(seed: &Server) -> String {
    let (_, output) = run(Server::binary(), &format!("cluster status {}", address(seed)));
    assert!(output.contains("The cluster is "), "{output}");
    output
}

fn whole_log(node: &Server) -> String {
    std::fs::read_to_string(node.dir().join("server.log")).expect("the node has a log")
}

fn meet(from: &Server, to: &Server) {
    ok(from, &format!("CLUSTER MEET 127.0.0.1 {}", to.port));
}

fn knows(node: &Server, other: &Server) -> bool {
    text(node, "CLUSTER NODES").contains(&text(other, "CLUSTER MYID"))
}

#[track_caller]
fn assert_refused(stranger: &Server, member: &Server) {
    let start = whole_log(member).len();
    meet(stranger, member);
    wait_until("the node is refused", || whole_log(member)[start..].contains(REFUSAL));
    assert!(!knows(member, stranger) && !knows(stranger, member));
}

/// Waits until a message travels in both directions between the first node and each other one.
fn wait_for_messages(nodes: &[Server]) {
    for (from, to) in nodes[1..].iter().flat_map(|it| [(&nodes[0], it), (it, &nodes[0])]) {
        let subscribe = || {
            let mut subscriber = admin(to);
            call(&mut subscriber, "SUBSCRIBE news");
            subscriber
        };
        let (mut publisher, mut subscriber) = (admin(from), subscribe());
        wait_until("a message arrives", || {
            call(&mut publisher, "PUBLISH news hello");
            if !subscriber.has_reply() {
                return false;
            }
            // A message that was published before the link was up disconnects the subscriber.
            subscriber.read().inspect_err(|_| subscriber = subscribe()).is_ok()
        });
    }
}

#[test]
fn node_without_the_password_learns_nothing_and_takes_no_slots() {
    for extra in ["", "--requirepass other"] {
        let (members, stranger) = (form::<2>(PASSWORD), start(extra));
        ok(&members[0], "SET b kept");
        ok(&stranger, "CLUSTER SET-CONFIG-EPOCH 10");
        ok(&stranger, "CLUSTER ADDSLOTSRANGE 1 16383");
        assert_refused(&stranger, &members[0]);
        wait_until("its own log has the cause", || stranger.log().contains("the same password"));
        assert!(text(&stranger, "CLUSTER INFO").contains("cluster_stats_messages_received:0"));
        assert_eq!(text(&members[0], "GET b"), "kept");
        wait_for_protection(&members, "password");
        assert!(!status(&members[0]).contains("unprotected"));
    }
}

#[test]
fn password_of_an_administrator_counts_if_the_default_user_is_off() {
    let users = "--user default off --user admin on >secret +@all --user app on >other +@read";
    let nodes = [start(users), start(users)];
    assert_refused(&start("--requirepass other"), &nodes[0]);
    meet(&nodes[1], &nodes[0]);
    wait_until("the node joins", || knows(&nodes[0], &nodes[1]));
    wait_for_protection(&nodes, "password");
}

#[test]
fn member_can_introduce_a_node_without_the_password() {
    let ([member], guest) = (form(PASSWORD), start(""));
    meet(&member, &guest);
    wait_until("the node joins", || knows(&member, &guest) && knows(&guest, &member));
    assert!(status(&member).contains("the cluster bus is unprotected"));
}

#[test]
fn tool_refuses_a_node_without_a_password() {
    let ([member], open) = (form(PASSWORD), start(""));
    let (new, seed) = (start(PASSWORD), address(&member));
    for (line, other) in [
        (format!("add-node {seed} {}", address(&open)), &member),
        (format!("create --replicas 0 {} {}", address(&open), address(&new)), &new),
    ] {
        let (is_ok, output) = run(Server::binary(), &format!("cluster {line}"));
        let cause = format!("{} has no password, but {} has one", address(&open), address(other));
        assert!(!is_ok && output.contains(&cause), "{output}");
        assert!(!knows(other, &open));
    }
}

#[test]
fn status_names_a_member_without_a_password_or_with_another_one() {
    let [first, second] = &form(PASSWORD);
    wait_for(first, "CLUSTER INFO", "cluster_bus_protection:password");
    ok(second, "ACL SETUSER default nopass");
    let open = format!("Problem: {} has no password, but", address(second));
    wait_until("the password is missed", || status(first).contains(&open));
    let output = status(first);
    assert!(output.contains("the cluster bus is unprotected"), "{output}");

    ok(second, "ACL SETUSER default >other");
    let output = status(first);
    let cause = format!("{} is running, but does not accept the password.\n", address(second));
    assert!(output.contains(&cause) && output.contains("(no login)"), "{output}");
    assert!(!output.contains("unreachable") && !output.contains("WRONGPASS"), "{output}");
    ok(second, "ACL SETUSER default resetpass >secret");
    assert!(!status(first).contains("password"));
}

#[test]
fn status_reports_a_replica_that_waits_for_its_snapshot() {
    let ([primary], replica) = (form(PASSWORD), start(PASSWORD));
    ok(&primary, "CONFIG SET repl-diskless-sync-delay 600");
    meet(&primary, &replica);
    wait_for(&replica, &format!("CLUSTER REPLICATE {}", text(&primary, "CLUSTER MYID")), "+OK");
    wait_for(&primary, "INFO replication", "state=wait_bgsave");
    let output = status(&primary);
    let cause = format!("{} is waiting for the data of its primary", address(&replica));
    assert!(output.contains(&cause) && !output.contains("is not replicating"), "{output}");
}

#[test]
fn moving_many_slots_logs_one_deletion() {
    let (nodes, new) = (form::<1>(PASSWORD), start(PASSWORD));
    (0..100).for_each(|key| ok(&nodes[0], &format!("SET {key} value")));
    tool(&format!("add-node {} {}", address(&nodes[0]), address(&new)));
    let count = |node| text(node, "DBSIZE")[1..].parse::<u32>().expect("a number");
    wait_until("the keys are deleted", || count(&nodes[0]) + count(&new) == 100);
    assert!(count(&new) > 20);
    let lines = || whole_log(&nodes[0]).matches("This is logged once a minute").count();
    wait_until("the deletion is logged", || lines() > 0);
    assert_eq!(whole_log(&nodes[0]).matches("Deleting keys in dirty slot").count(), 1);
}

#[test]
fn id_of_a_member_is_not_enough_for_gossip_or_consensus() {
    let [mut first, mut second] = form(PASSWORD);
    wait_for(&first, "CLUSTER INFO", "cluster_bus_protection:password");
    let ids = [&first, &second].map(|node| text(node, "CLUSTER MYID"));
    second.kill();
    first.restart(&options(PASSWORD));
    second.start_again(&options(""));
    wait_until("the node is refused", || first.log().contains("claims to be node"));
    assert!(text(&second, "CLUSTER INFO").contains("cluster_stats_messages_received:0"));

    // A member would get an error for this version of the messages.
    for caller in &ids {
        let mut socket =
            TcpStream::connect(("127.0.0.1", first.port + 10_000)).expect("a listener");
        socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("an open socket");
        let request = format!("TSrp\0\0\0\x50{caller}{}\0\0\0\x01\x63", ids[0]);
        socket.write_all(request.as_bytes()).expect("the request should be sent");
        assert_eq!(socket.read(&mut [0]).unwrap_or(0), 0);
    }

    // The steps of a downgrade.
    ok(&first, "CONFIG SET cluster-bus-auth-required no");
    let nodes = [first, second];
    wait_for_messages(&nodes);
    ok(&nodes[0], "CONFIG SET cluster-bus-auth-required yes");
    wait_for_protection(&nodes[..1], "partial");
    wait_for_messages(&nodes);
}

#[test]
fn password_is_added_replaced_and_removed_one_node_at_a_time() {
    let nodes = form::<3>("");
    for password in ["secret", "next", ""] {
        let start = whole_log(&nodes[0]).len();
        for node in &nodes {
            ok(node, &format!("CONFIG SET requirepass {password}"));
            wait_for_messages(&nodes);
        }
        if password != "secret" {
            let has_ended =
                || whole_log(&nodes[0])[start..].contains("no longer accepts the removed");
            wait_until("the rotation ends", has_ended);
        }
        if password == "next" {
            assert_refused(&self::start(PASSWORD), &nodes[0]);
        }
        if !password.is_empty() {
            wait_for_protection(&nodes, "password");
        }
        wait_for_messages(&nodes);
    }
}

#[test]
fn consensus_works_while_only_some_nodes_have_the_password() {
    let nodes = [(); 3].map(|()| start("--cluster-consistency strong"));
    tool(&format!("create --replicas 2 {}", addresses(&nodes)));
    // The first node, which has no password yet, stays a valid primary for the others.
    for node in &nodes[1..] {
        ok(node, "CONFIG SET requirepass secret");
        wait_for_messages(&nodes);
        wait_for(&nodes[0], "SET key value", "+OK");
    }
    ok(&nodes[0], "CONFIG SET requirepass secret");
    wait_for_protection(&nodes, "password");
    promote(&nodes[1]);
    wait_for(&nodes[1], "SET key value", "+OK");
}

#[test]
fn nodes_can_restart_between_the_steps_of_a_rotation() {
    let mut nodes = form::<2>(PASSWORD);
    nodes.iter().for_each(|node| ok(node, "ACL SETUSER default >next"));
    for at in 0..2 {
        nodes[at].restart(&options("--requirepass next"));
        wait_for_messages(&nodes);
    }
    wait_for_protection(&nodes, "password");
}

#[test]
fn members_need_neither_the_permissions_of_primaryuser_nor_config() {
    let settings = "--user repl on >weak +psync +replconf +ping --primaryuser repl \
                    --primaryauth weak --rename-command CONFIG ops-config";
    for password in [PASSWORD, "--user default on nopass ~* &* +@all -flushall"] {
        let settings = format!("{settings} {password}");
        let (nodes, new) = (form::<2>(&settings), [start(&settings), start(&settings)]);
        let seed = address(&nodes[0]);
        ok(&nodes[0], "FT.CREATE index SCHEMA tag TAG");
        ok(&nodes[1], "TS.CREATE {a}series LABELS l 1");
        assert_eq!(text(&nodes[1], "HSET {a}hash tag x"), ":1");
        let check = || {
            wait_for(&nodes[0], "FT.SEARCH index @tag:{x} NOCONTENT", "{a}hash");
            wait_for(&nodes[0], "TS.MGET FILTER l=1", "{a}series");
        };
        tool(&format!("add-node {seed} {}", addresses(&new)));
        check();
        tool(&format!("remove-node {seed} {} --shard", address(&nodes[1])));
        check();
    }
}

#[test]
fn members_deliver_feeds_and_request_slots_without_primaryauth() {
    let [first, second] = &form(PASSWORD);
    for node in [first, second] {
        let reply = admin(node).call(&["CONFIG", "SET", "change-feed", "{b}feed"]);
        assert_eq!(reply.to_string(), "+OK");
    }
    ok(second, "SET {a}key value");
    wait_for(first, "XRANGE {b}feed - +", "{a}key");
    let slot = text(second, "CLUSTER KEYSLOT a").replace(':', "");
    assert!(!text(first, &format!("CLUSTER MIGRATION IMPORT {slot} {slot}")).starts_with('-'));
    wait_for(first, "GET {a}key", "value");
}

/// Logs in as a member, with the key for the first password in `ACL LIST` if `hash` is `None`.
fn log_in(node: &Server, client: &mut Client, hash: Option<&str>) -> bool {
    let (id, rules) = (text(node, "CLUSTER MYID"), text(node, "ACL LIST"));
    let key = PasswordKey::derive(hash.unwrap_or(&rules.split('#').nth(1).expect("a hash")[..64]));
    let keys = [key];
    let policy = AuthPolicy::default().with_passwords(keys.iter(), [].iter(), Admission::default());
    let mut auth = |text: &str| client.call(&["AUTH", "cluster member", text]).to_string();
    let message = format!("caller {id} {id} 7 {}", &auth("?")[1..]);
    auth(&format!("{id} 7 {}", hex::encode(policy.prove(message.as_bytes())))).starts_with('+')
}

#[test]
fn key_is_no_login_from_another_host_or_for_a_restricted_user() {
    for (extra, is_accepted) in [
        ("--cluster-announce-ip 127.0.0.1 --requirepass secret", true),
        ("--cluster-announce-ip 127.0.0.2 --requirepass secret", false),
        ("--cluster-announce-ip 127.0.0.1 --user default on >secret +@all -cluster|meet", false),
    ] {
        let node = start(extra);
        assert_eq!(log_in(&node, &mut node.client(), None), is_accepted, "{extra}");
    }
}

#[test]
fn login_of_a_member_allows_no_administration() {
    let [node, _other] = &form(PASSWORD);
    let client = &mut node.client();
    assert!(!log_in(node, client, Some("other")));
    assert!(log_in(node, client, None));
    assert_eq!(call(client, "PING"), "+PONG");
    for line in [
        "SET key value",
        "FLUSHALL",
        "CONFIG GET dir",
        "ACL SETUSER evil on",
        "CLUSTER MEET 127.0.0.1 1",
        "FT.CONFIG SET TIMEOUT 1",
        "FT.DROPINDEX index",
        "SHUTDOWN",
    ] {
        assert!(call(client, line).starts_with("-NOPERM"), "{line}");
    }
}

#[test]
fn status_reports_users_that_differ() {
    let nodes = form::<2>(PASSWORD);
    for rules in ["on >one", "+get"] {
        ok(&nodes[1], &format!("ACL SETUSER app {rules}"));
        assert!(status(&nodes[0]).contains("differ: app"));
        ok(&nodes[0], &format!("ACL SETUSER app {rules}"));
        assert!(!status(&nodes[0]).contains("differ"));
    }
}

#[test]
#[ignore = "needs unshare, ip and network namespaces"]
fn protected_mode_covers_the_bus_in_a_namespace() {
    if !in_network_namespace() {
        return;
    }
    let remote = |extra| start(&format!("--bind 127.0.0.1 {REMOTE_ADDRESS} {extra}"));
    for (extra, joins) in [("", false), ("--protected-mode no", true), (PASSWORD, true)] {
        let [first, second] = &[remote(extra), remote(extra)];
        ok(first, &format!("CLUSTER MEET {REMOTE_ADDRESS} {}", second.port));
        wait_until("the outcome", || match joins {
            true => knows(second, first),
            false => second.log().contains("protected mode accepts only nodes on this host"),
        });
        assert_eq!(knows(second, first), joins);
    }
}

#[test]
#[ignore = "needs redis-cli and redis-server-8.8"]
fn redis_cli_adds_any_node_that_has_the_password() {
    let nodes = [start(PASSWORD), start(PASSWORD), start(PASSWORD)];
    redis_cli(&format!("create {}", addresses(&nodes)));
    wait_for_protection(&nodes, "password");
    for (new, level) in [(start(PASSWORD), "password"), (start_redis(PASSWORD), "partial")] {
        wait_until("the nodes agree", || {
            run(program("redis-cli"), &format!("--cluster check {}", address(&nodes[0]))).0
        });
        redis_cli(&format!("add-node {} {}", address(&new), address(&nodes[0])));
        wait_until("all know the node", || nodes.iter().all(|node| knows(node, &new)));
        wait_for_protection(&nodes, level);
        assert!(!text(&nodes[0], "CLUSTER INFO").contains("cluster_bus_refused_nodes"));
        let id = text(&new, "CLUSTER MYID");
        redis_cli(&format!("del-node {} {id}", address(&nodes[0])));
    }
    wait_for_protection(&nodes, "password");
}

#[test]
#[ignore = "needs redis-server-8.8"]
fn redis_without_the_password_is_refused_until_a_member_introduces_it() {
    for extra in ["", "--requirepass other", "--cluster-announce-port PORT"] {
        let (member, bystander) = (start(PASSWORD), start(PASSWORD));
        let stranger = start_redis(&extra.replace("PORT", &bystander.port.to_string()));
        assert_refused(&stranger, &member);
        if extra.is_empty() {
            let port = stranger.port;
            let remedy = format!("CLUSTER MEET 127.0.0.1 {port} {}", port + 10_000);
            assert!(whole_log(&member).contains(&remedy));
            assert!(status(&member).contains(&format!("`{remedy}` to {}", address(&member))));
            ok(&member, &remedy);
            wait_until("the node has joined", || knows(&member, &stranger));
        }
    }
}

#[test]
#[ignore = "needs redis-server-8.8, and root"]
fn program_of_another_user_gets_no_password_and_is_not_met() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("skipped: only root can act as another user");
    }
    assert!(imitate("--cluster-announce-port").contains("PING"));
    assert_eq!(imitate("--cluster-announce-bus-port"), "");
}

/// Lets a Redis node with the password announce a port of another user. Returns what that receives.
fn imitate(directive: &str) -> String {
    let (port_sender, port) = std::sync::mpsc::channel();
    let imitation = std::thread::spawn(move || {
        rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(65534)).expect("root");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        port_sender.send(listener.local_addr().expect("an address").port()).expect("a receiver");
        let (mut socket, mut received) =
            (listener.accept().expect("a connection").0, String::new());
        let mut buffer = [0; 1024];
        while let Ok(len @ 1..) = socket.read(&mut buffer) {
            received += &String::from_utf8_lossy(&buffer[..len]);
            socket.write_all(b"-NOAUTH Authentication required.\r\n").expect("an open connection");
        }
        received
    });
    let (member, port) = (start(WITH_PRIMARYAUTH), port.recv().expect("a port"));
    let stranger = start_redis(&format!("{PASSWORD} {directive} {port}"));
    assert_refused(&stranger, &member);
    assert!(whole_log(&member).contains("belongs to another user"));
    let received = imitation.join().expect("no panic");
    assert!(!received.contains("secret"), "{received}");
    received
}

#[test]
#[ignore = "needs redis-cli and redis-server-8.8"]
fn cluster_migrates_from_redis_and_is_then_protected() {
    let old = [(); 3].map(|()| start_redis(WITH_PRIMARYAUTH));
    let new = [(); 3].map(|()| start(WITH_PRIMARYAUTH));
    redis_cli(&format!("create {}", addresses(&old)));
    wait_for(&old[0], "SET b kept", "+OK");
    let ids = old.each_ref().map(|node| text(node, "CLUSTER MYID"));
    let (first, seed) = (address(&new[0]), address(&old[0]));
    redis_cli(&format!("add-node {first} {seed} --cluster-slave --cluster-master-id {}", ids[0]));
    wait_until("all know the node", || {
        old.iter().all(|it| knows(it, &new[0]) && knows(&new[0], it))
    });
    tool(&format!("add-node {seed} {} --shards 0", addresses(&new[1..])));
    assert!(tool(&format!("status {seed}")).contains("the cluster bus is unprotected"));
    for node in &new {
        promote(node);
    }
    tool(&format!("remove-node {first} {}", addresses(&old)));
    wait_for_protection(&new, "password");
    assert_eq!(text(&new[0], "GET b"), "kept");
}

/// `TSUBAME_PREVIOUS_SERVER` names a build from before password keys. Valkey has the same bus.
#[test]
#[ignore = "needs valkey-server"]
fn rolling_upgrade_keeps_the_cluster_together_and_then_protects_it() {
    let previous = std::env::var_os("TSUBAME_PREVIOUS_SERVER").map_or_else(valkey, PathBuf::from);
    check_rolling_upgrade(&previous, "");
}

#[test]
#[ignore = "needs TSUBAME_PREVIOUS_SERVER"]
fn rolling_upgrade_keeps_strong_consistency() {
    let Some(previous) = std::env::var_os("TSUBAME_PREVIOUS_SERVER") else { return };
    let nodes =
        check_rolling_upgrade(previous.as_ref(), "--cluster-consistency strong --appendonly yes");
    nodes.iter().for_each(|node| wait_for(node, "CLUSTER INFO", "cluster_consistency:strong"));
}

fn check_rolling_upgrade(previous: &Path, extra: &str) -> [Server; 6] {
    let extra = format!("{WITH_PRIMARYAUTH} {extra}");
    let options = options(&extra);
    let mut nodes = [(); 6].map(|()| Server::start_binary(previous, &options));
    tool(&format!("create {}", addresses(&nodes)));
    ok(&nodes[0], "SET b kept");
    for at in [3, 4, 5, 0, 1, 2] {
        nodes[at].kill();
        nodes[at].start_again_as(Server::binary(), &options);
        wait_for(&nodes[at], "INFO replication", "master_link_status:up");
        wait_for_messages(&nodes);
        if at >= 3 {
            wait_for_protection(&nodes[at..=at], "partial");
            promote(&nodes[at]);
            wait_for(&nodes[at - 3], "INFO replication", "master_link_status:up");
        }
    }
    wait_for_protection(&nodes, "password");
    wait_for(&nodes[3], "GET b", "kept");
    wait_for(&nodes[3], "SET b changed", "+OK");
    assert_refused(&start(""), &nodes[0]);
    nodes
}

fn promote(replica: &Server) {
    wait_for(replica, "INFO replication", "master_link_status:up");
    ok(replica, "CONFIG SET cluster-manual-failover-timeout 60000");
    ok(replica, "CLUSTER FAILOVER");
    wait_for(replica, "CLUSTER NODES", "myself,master");
}
