//! The commands and events of the Sentinel port.

use super::{Group, send};
use crate::cluster::nodes::call_node;
use crate::support::{Client, Reply, Server, valkey, wait_until};

/// Returns the start of an entry, with the fields that clients read by position.
fn entry(name: &str, port: u16, id: &str, flags: &str) -> String {
    format!(
        r#"["name", "{name}", "ip", "127.0.0.1", "port", "{port}", "runid", "{id}", "flags", "{flags}""#
    )
}

#[test]
#[ignore = "slow"]
fn every_node_describes_the_group_and_announces_a_failover() {
    let mut group = Group::start("");
    let ports = [0, 1, 2].map(|node| group.nodes[node].port);
    let ids = [0, 1, 2].map(|node| group.id(node));
    let replica = |node: usize, flags| {
        entry(&format!("127.0.0.1:{}", ports[node]), ports[node], &ids[node], flags)
    };
    for node in 0..3 {
        let has =
            |line, text: String| group.wait_until(&text, || group.ask(node, line).contains(&text));
        has(
            "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster",
            format!(r#"["127.0.0.1", "{}"]"#, ports[0]),
        );
        has("SENTINEL MASTERS", entry("mymaster", ports[0], &ids[0], "master"));
        has("SENTINEL SLAVES mymaster", replica(2, "slave"));
        let other = (node + 1) % 3;
        let port = group.sentinel_ports[other];
        has("SENTINEL SENTINELS mymaster", entry(&ids[other], port, &ids[other], "sentinel"));
        assert!(!group.ask(node, "SENTINEL SENTINELS mymaster").contains(&ids[node]));
    }
    let mut subscribers = [1, 2].map(|node| group.sentinel(node));
    for subscriber in &mut subscribers {
        send(subscriber, "SUBSCRIBE +switch-master");
        send(subscriber, "PSUBSCRIBE +sl?ve");
    }
    group.nodes[0].kill();
    let new = ports[group.wait_for_primary(&[1, 2])];
    for (node, subscriber) in (1..).zip(&mut subscribers) {
        let mut next = || subscriber.read().expect("an event").to_string();
        let switch = format!("mymaster 127.0.0.1 {} 127.0.0.1 {new}", ports[0]);
        assert_eq!(next(), format!(r#"["message", "+switch-master", "{switch}"]"#));
        assert!(next().ends_with(&format!(r#" @ mymaster 127.0.0.1 {new}"]"#)));
        let address = group.ask(node, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        assert_eq!(address, format!(r#"["127.0.0.1", "{new}"]"#));
        let down = replica(0, "s_down,slave,disconnected");
        group.wait_until(&down, || group.ask(node, "SENTINEL REPLICAS mymaster").contains(&down));
    }
}

#[test]
#[ignore = "slow"]
fn discovery_is_open_but_a_failover_needs_an_administrator() {
    let group = Group::start("--requirepass data");
    let mut admin = group.nodes[1].client();
    assert_eq!(send(&mut admin, "AUTH data"), "+OK");
    for line in [
        "ACL SETUSER reader on >reads ~* +@read",
        "ACL SETUSER admin on >rules +@all",
        "AUTH admin rules",
    ] {
        assert_eq!(send(&mut admin, line), "+OK");
    }
    let check = |lines: &[(&str, &str)]| {
        let mut client = group.sentinel(1);
        for (line, start) in lines {
            let reply = send(&mut client, line);
            assert!(reply.starts_with(start), "{line}: {reply}");
        }
    };
    let failover = "SENTINEL FAILOVER mymaster";
    check(&[
        ("SENTINEL CKQUORUM mymaster", "+OK"),
        ("GET key", "-ERR unknown command"),
        ("PUBLISH +switch-master forged", "-ERR unknown command"),
        ("SENTINEL MONITOR other 127.0.0.1 1 2", "-ERR SENTINEL MONITOR is not supported"),
        (failover, "-NOPERM"),
        ("AUTH reader reads", "+OK"),
        (failover, "-NOPERM"),
    ]);
    assert_eq!(send(&mut admin, "CONFIG SET sentinel-password discover"), "+OK");
    check(&[
        ("SENTINEL MASTERS", "-NOAUTH"),
        ("SUBSCRIBE +switch-master", "-NOAUTH"),
        ("HELLO 3", "-NOAUTH"),
        ("AUTH wrong", "-WRONGPASS"),
        ("AUTH discover", "+OK"),
        ("ROLE", r#"["sentinel", ["mymaster"]]"#),
        (failover, "-NOPERM"),
        ("AUTH data", "+OK"),
        (failover, "+OK"),
    ]);
    let mut client = group.sentinel(1);
    client.send_raw(&[b'x'; 20_000]).expect("sent");
    assert!(client.read().map_or(true, |it| it.to_string().contains("request too large")));
}

/// Returns the RESP types of a reply, without the names of the fields that may differ.
fn shape(reply: &Reply) -> String {
    let text = reply.to_string();
    match text.chars().next() {
        Some('-' | '+') => text.split(' ').next().unwrap_or_default().to_owned(),
        _ if text.contains("runid") => text.chars().take_while(|it| *it != ',').collect(),
        _ => text.replace(char::is_numeric, ""),
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn replies_have_the_shapes_of_valkey_sentinel() {
    let (group, primary) = (Group::start(""), Server::start(&[]));
    let file = primary.dir().join("sentinel.conf");
    let lines = format!("sentinel monitor mymaster 127.0.0.1 {} 1\n", primary.port);
    std::fs::write(&file, lines).expect("the directory is writable");
    let port = crate::support::free_port();
    let mut command = std::process::Command::new(valkey());
    command.arg(&file).args(["--sentinel", "--bind", "127.0.0.1", "--port", &port.to_string()]);
    let _peer =
        KillOnDrop(command.stdout(std::process::Stdio::null()).spawn().expect("Valkey starts"));
    wait_until("Sentinel is connected", || {
        Client::connect(port).is_ok() && call_node(&primary, "CLIENT LIST").contains("sentinel")
    });
    for version in ["2", "3"] {
        let mut clients = [group.sentinel(1), Client::connect(port).expect("Sentinel accepts")];
        clients.iter_mut().for_each(|client| _ = client.call(&["HELLO", version]));
        for line in [
            "PING",
            "PING text",
            "ROLE",
            "CLIENT GETNAME",
            "CLIENT SETINFO lib-name test",
            "CLIENT TRACKING ON OPTIN",
            "SELECT 0",
            "SENTINEL",
            "SENTINEL MASTERS",
            "SENTINEL MASTER mymaster",
            "SENTINEL MASTER other",
            "SENTINEL REPLICAS other",
            "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster",
            "SENTINEL GET-MASTER-ADDR-BY-NAME other",
            "SENTINEL CKQUORUM mymaster",
            "SENTINEL FAILOVER other",
            "UNSUBSCRIBE",
            "SUBSCRIBE +sdown",
            "PSUBSCRIBE +odo*",
            "PING",
            "PUNSUBSCRIBE",
            "UNSUBSCRIBE +sdown",
        ] {
            let args: Vec<&str> = line.split(' ').collect();
            let [own, peer] = clients.each_mut().map(|client| shape(&client.call(&args)));
            assert_eq!(own, peer, "RESP{version}: {line}");
        }
    }
}

struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
