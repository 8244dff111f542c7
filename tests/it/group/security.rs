//! Passwords, the login of members, and the protections of the Sentinel port.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use tsubame_cluster::bus::AuthPolicy;

use super::{Group, SECRET, send};
use crate::admin::http::{REMOTE_ADDRESS, in_network_namespace};
use crate::support::commands::info;
use crate::support::{Client, TEST_TIMEOUT, encode, wait_until};

impl Group {
    fn log_in(&self, node: usize, password: &str) -> Client {
        let mut client = self.nodes[node].client();
        assert_eq!(send(&mut client, &format!("AUTH {password}")), "+OK");
        client
    }

    fn assert_refuses_to_start(&mut self, node: usize) {
        self.nodes[node].spawn_again(&Vec::from_iter(self.options[node].split_whitespace()));
        wait_until("the member has exited", || self.nodes[node].has_exited());
        assert!(self.nodes[node].log().contains("ACL SETUSER default >PASSWORD"));
    }
}

#[test]
#[ignore = "slow"]
fn member_with_a_password_starts_only_once_the_group_has_one() {
    let mut group = Group::start("");
    group.nodes[2].kill();
    group.options[2] += " --requirepass first";
    group.assert_refuses_to_start(2);
    assert_eq!(group.call(0, "ACL SETUSER default >first"), "+OK");
    group.start_again(2);
    assert!(group.call(2, "PING").starts_with("-NOAUTH "));
    assert_eq!(group.info(2, "overridden_settings"), "");
}

#[test]
#[ignore = "slow"]
fn empty_member_with_a_password_does_not_join_an_open_group() {
    let mut group = Group::start("");
    group.nodes[2].kill();
    std::fs::remove_file(group.nodes[2].dir().join("nodes.conf")).expect("the file exists");
    group.options[2] += " --requirepass first";
    group.assert_refuses_to_start(2);
}

#[test]
#[ignore = "slow"]
fn overridden_directives_are_reported_until_they_agree() {
    let mut group = Group::start("--requirepass old");
    let mut admin = group.log_in(0, "old");
    for line in ["ACL SETUSER default >new", "AUTH new", "CLUSTER SHARE CONFIG hz timeout"] {
        assert_eq!(send(&mut admin, line), "+OK", "{line}");
    }
    group.nodes[2].kill();
    let changes = "new --hz 20 --cluster-copies-min 1 --user app on";
    group.options[2] = group.options[2].replace("old", changes);
    group.start_again(2);
    assert_eq!(group.info(2, "overridden_settings"), "cluster-copies-min,hz,requirepass,user");
    assert!(group.nodes[2].log().contains("# The shared configuration overrides requirepass"));
    for line in [
        "ACL SETUSER default resetpass >new",
        "CONFIG SET hz 20",
        "CLUSTER CONSISTENCY COPIES 1",
        "ACL SETUSER app on",
    ] {
        assert_eq!(send(&mut admin, line), "+OK", "{line}");
    }
    wait_until("nothing differs", || group.info(2, "overridden_settings").is_empty());
    assert!(group.call(2, "AUTH old").starts_with("-WRONGPASS "));
}

#[test]
fn login_of_a_member_is_valid_once_with_one_node_and_only_for_replication() {
    let group = Group::start("--requirepass data");
    let ids =
        [0, 1, 2].map(|it| send(&mut group.log_in(it, "data"), "CLUSTER MYID").replace('"', ""));
    let log_in = |client: &mut Client, password: &str| {
        client.call(&["AUTH", "group member", password]).to_string()
    };
    let prove = |client: &mut Client, secret: &str, side: &str, primary: usize| {
        let message = format!("{side} {} {} 7 {}", ids[primary], ids[2], &log_in(client, "?")[1..]);
        let proof = AuthPolicy::new([secret.as_bytes(), b""], true).prove(message.as_bytes());
        format!("{} 7 {}", ids[2], hex::encode(proof))
    };
    let (member, stranger) = (&mut group.nodes[0].client(), &mut group.nodes[0].client());
    for (secret, side, primary) in
        [("other", "replica", 0), (SECRET, "primary", 0), (SECRET, "replica", 1)]
    {
        let wrong = prove(stranger, secret, side, primary);
        assert!(log_in(stranger, &wrong).starts_with("-WRONGPASS "));
    }
    let proof = prove(member, SECRET, "replica", 0);
    log_in(stranger, "?");
    assert!(log_in(stranger, &proof).starts_with("-WRONGPASS "));
    assert!(send(stranger, "REPLCONF capa eof").starts_with("-NOAUTH "));
    assert!(log_in(member, &proof).starts_with('+'));
    assert_eq!(send(member, "REPLCONF capa eof"), "+OK");
    assert!(send(member, "GET key").starts_with("-NOPERM "));
    assert!(log_in(member, &proof).starts_with("-WRONGPASS "));
}

#[test]
#[ignore = "slow"]
fn replica_neither_follows_a_stranger_nor_tells_it_a_password() {
    let mut group = Group::start("--primaryauth confidential");
    [2, 0].into_iter().for_each(|node| group.nodes[node].kill());
    let listener = TcpListener::bind(("127.0.0.1", group.nodes[0].port)).expect("the port is free");
    for replies in ["+OK\r\n-ERR no\r\n", "+OK\r\n+OK\r\n+OK\r\n"] {
        let mut requests = String::new();
        // The other connections are probes.
        while !requests.contains("AUTH") {
            let (mut socket, _) = listener.accept().expect("the replica connects");
            socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("a valid timeout");
            _ = socket
                .write_all(replies.as_bytes())
                .and_then(|()| socket.read_to_string(&mut requests));
        }
        assert!(
            !requests.contains("confidential") && !requests.contains("listening-port"),
            "{requests}"
        );
    }
}

#[test]
fn sentinel_port_drops_http_logs_failed_logins_and_limits_its_memory() {
    let group = Group::start("--requirepass data --maxmemory-clients 1mb");
    let (mut admin, mut browser) = (group.log_in(0, "data"), group.sentinel(0));
    browser.send_raw(b"POST / HTTP/1.1\r\n\r\nPING\r\n").expect("sent");
    assert!(browser.read().is_err());
    assert!(group.ask(0, "AUTH wrong").starts_with("-WRONGPASS "));
    assert!(send(&mut admin, "ACL LOG").contains("name=sentinel-port"));
    let mut request = Vec::new();
    encode(&mut request, &["CLIENT", "SETNAME", &"n".repeat(16_000)]);
    let connect = |_| {
        let mut client = group.sentinel(0);
        client.send_raw(&request).and_then(|()| client.read()).ok().map(|_| client)
    };
    let strangers: Vec<Client> = (0..100).filter_map(connect).collect();
    assert!((5..33).contains(&strangers.len()), "{}", strangers.len());
    let counted: usize =
        info(&mut admin, "memory", "mem_clients_normal").parse().expect("a number");
    assert!(counted > strangers.len() * 16_000, "{counted}");
    assert_eq!(group.ask(0, "PING"), "+PONG");
}

#[test]
#[ignore = "needs unshare, ip and network namespaces"]
fn sentinel_port_follows_protected_mode_in_a_namespace() {
    if !in_network_namespace() {
        return;
    }
    let group = Group::start(&format!("--bind 127.0.0.1 {REMOTE_ADDRESS}"));
    let ping = || {
        let mut socket =
            TcpStream::connect((REMOTE_ADDRESS, group.sentinel_ports[0])).expect("it accepts");
        let mut reply = [0; 5];
        socket
            .write_all(b"PING\r\n")
            .and_then(|()| socket.read_exact(&mut reply))
            .expect("a reply");
        reply
    };
    assert_eq!(&ping(), b"-DENI");
    assert_eq!(group.call(0, "ACL SETUSER default >data"), "+OK");
    assert_eq!(&ping(), b"+PONG");
}
