//! Tests of `tsubame check-config`. Each refusal is followed by its remedy.

use std::process::Command;

use crate::group::Group;
use crate::support::commands::{assert_replies, call, info, start};
use crate::support::{Server, free_port, wait_until};

/// Asserts the exit code, and returns output that must contain `text`. The current password is `old`.
#[track_caller]
fn check(line: &str, code: i32, text: &str) -> String {
    let mut command = Command::new(Server::binary());
    command.arg("check-config").args(line.split(' ')).env("REDISCLI_AUTH", "old");
    let done = command.output().expect("failed to run the tool");
    let output = String::from_utf8_lossy(&[done.stderr, done.stdout].concat()).into_owned();
    assert!(done.status.code() == Some(code) && output.contains(text), "{line}: {output}");
    output
}

#[track_caller]
fn accepts(line: &str) {
    assert_eq!(check(line, 0, ""), "The configuration is valid.\n");
}

fn node(server: &Server) -> String {
    format!("--node=127.0.0.1:{}", server.port)
}

#[test]
fn settings_that_prevent_a_start_are_refused() {
    for (options, text) in [
        ("--maxmemory-policy allkeys_lru", "must be one of"),
        ("--maxmemroy 1gb", "Did you mean '--maxmemory'"),
        ("/missing.conf", "can't open config file"),
        ("--aclfile /missing.acl", "ACL errors"),
        ("--user app on +nothing", "Unknown command"),
        ("--loadmodule other.so", "Can't load module"),
        ("--tls-port 6380", "Failed to configure TLS"),
        ("--tiered-storage-size 1gb", "must be set together"),
        ("--ts-archive-url /archive", "requires tiered-storage-path"),
        ("--cluster-enabled yes --port 60000", "port number too high"),
        ("--cluster-enabled yes --cluster-port 6379", "two purposes"),
        ("--port 0", "not listen anywhere"),
        ("--bind 192.0.2.77", "Cannot listen on 192.0.2.77"),
        ("--unixsocket /missing/socket", "Cannot create /missing/socket"),
    ] {
        check(&format!("-- {options}"), 1, text);
    }
}

#[test]
fn check_creates_no_files_and_needs_no_free_port() {
    let server = Server::start(&[]);
    let (dir, port) = (server.dir().join("empty"), server.port);
    std::fs::create_dir(&dir).expect("the directory should be created");
    let options = "--cluster-enabled yes --cluster-port 1 --appendonly yes --daemonize yes";
    accepts(&format!("-- --port {port} --dir {} {options}", dir.display()));
    std::fs::remove_dir(&dir).expect("the directory should be empty");
}

#[test]
fn node_that_is_down_does_not_block_its_repair() {
    let line = format!("--node=127.0.0.1:{} -- --requirepass new", free_port());
    check(&line, 0, "cannot be checked");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port should be free");
    let address = silent.local_addr().expect("the socket is bound");
    check(&format!("--node={address} -- --requirepass new"), 0, "cannot be checked: timeout");
}

#[test]
fn lower_limit_needs_eviction_and_then_a_rewrite() {
    let options = "--appendonly yes --auto-aof-rewrite-percentage 0 --string-compression no \
                   --threads 1 --maxmemory-policy allkeys-lru";
    let options = Vec::from_iter(options.split(' '));
    let mut server = start(&options);
    let mut client = server.client();
    for key in 0..500 {
        client.call(&["SET", &key.to_string(), &"x".repeat(100_000)]);
    }
    let line =
        format!("{} --memory-limit=80mb -- --appendonly yes --maxmemory 20mb", node(&server));
    check(&line, 1, "would refuse writes");
    let volatile = format!("{line} --maxmemory-policy volatile-lru");
    check(&volatile, 1, "would refuse writes");
    for (keys, is_refused) in [(0..1, true), (1..500, false)] {
        keys.for_each(|key| _ = call(&mut client, &format!("EXPIRE {key} 10000")));
        assert_eq!(check(&volatile, 1, "").contains("would refuse writes"), is_refused);
    }
    let line = format!("{line} --maxmemory-policy allkeys-lru");
    check(&line, 1, "First run `CONFIG SET maxmemory 20mb`");
    assert_eq!(call(&mut client, "CONFIG SET maxmemory 20mb"), "+OK");
    wait_until("the keys are evicted", || {
        info(&mut client, "memory", "used_memory").parse().is_ok_and(|it: u64| it < 24 << 20)
    });
    assert_eq!(call(&mut client, "CONFIG RESETSTAT"), "+OK");
    check(&line, 1, "First run BGREWRITEAOF");
    server.restart(&options);
    check(&line, 1, "First run BGREWRITEAOF");
    let mut client = server.client();
    call(&mut client, "BGREWRITEAOF");
    wait_until("the rewrite ends", || {
        info(&mut client, "persistence", "aof_last_rewrite_time_sec") != "-1"
    });
    accepts(&line);
}

#[test]
fn standalone_server_is_checked_with_its_current_password() {
    let server = Server::start(&["--requirepass", "old"]);
    let script = [("AUTH old", "+OK"), ("SELECT 5", "+OK"), ("SET key 1", "+OK")];
    assert_replies(&mut server.client(), &script);
    let line = format!("{} -- --requirepass new --databases", node(&server));
    check(&format!("{line} 5"), 1, "at least 6 databases");
    accepts(&format!("{line} 6"));
}

#[test]
fn cluster_node_must_already_accept_the_new_secrets() {
    let options = |it| {
        format!(
            "--cluster-enabled yes --requirepass {it} --primaryauth {it} --cluster-bus-secret {it}"
        )
    };
    let server = Server::start(&Vec::from_iter(options("old").split(' ')));
    accepts(&format!("{} -- {}", node(&server), options("old")));
    let line = format!("{} -- {}", node(&server), options("new"));
    for remedy in ["ACL SETUSER default >NEW", "CONFIG SET primaryauth NEW"] {
        check(&line, 1, remedy);
        let remedy = remedy.replace("NEW", "new");
        assert_replies(&mut server.client(), &[("AUTH old", "+OK"), (&remedy, "+OK")]);
    }
    check(&line, 1, "cluster-bus-previous-secret");
    accepts(&format!("{line} --cluster-bus-previous-secret old"));
}

#[test]
fn shared_values_of_a_group_must_be_changed_first() {
    let group = Group::start("--requirepass old --maxmemory 1gb");
    let mut client = group.nodes[0].client();
    assert_replies(&mut client, &[("AUTH old", "+OK"), ("CLUSTER SHARE CONFIG maxmemory", "+OK")]);
    let line = format!(
        "{} --memory-limit=224mb -- --group-name mymaster --cluster-bus-secret {} \
         --requirepass new --primaryauth new --maxmemory 64mb",
        node(&group.nodes[0]),
        crate::group::SECRET
    );
    for remedy in ["ACL SETUSER default >NEW", "CONFIG SET maxmemory 64mb"] {
        check(&line, 1, remedy);
        assert_eq!(call(&mut client, &remedy.replace("NEW", "new")), "+OK");
    }
    accepts(&line);
}

#[test]
fn running_node_that_cannot_be_asked_is_not_skipped() {
    let server = Server::start(&["--requirepass", "other"]);
    let (mut client, line) = (server.client(), format!("{} -- --requirepass new", node(&server)));
    check(&line, 1, "ACL SETUSER default >NEW");
    assert_replies(&mut client, &[("AUTH other", "+OK"), ("ACL SETUSER default >new", "+OK")]);
    accepts(&line);
    check(&format!("--tls {line}"), 1, "Use the TLS options");
    for command in ["config", "info"] {
        assert_eq!(call(&mut client, &format!("ACL SETUSER default -{command}")), "+OK");
        check(&line, 1, "Select a --user");
    }
    assert_eq!(call(&mut client, "ACL SETUSER checker on >old +info +config|get"), "+OK");
    accepts(&format!("--user checker {line}"));
}

#[test]
fn node_must_already_write_the_files_that_it_will_load() {
    let server = Server::start(&[]);
    for value in ["yes", "no"] {
        let line = format!("{} -- --appendonly {value}", node(&server));
        let remedy = format!("CONFIG SET appendonly {value}");
        check(&line, 1, &remedy);
        assert_eq!(call(&mut server.client(), &remedy), "+OK");
        accepts(&line);
    }
    for name in ["dbfilename", "appenddirname", "appendfilename"] {
        check(&format!("{} -- --{name} other", node(&server)), 1, &format!("Keep `{name} "));
    }
}

#[test]
fn bus_secret_is_added_and_removed_while_it_is_optional() {
    let server = Server::start(&["--cluster-enabled", "yes"]);
    let without = format!("{} -- --cluster-enabled yes", node(&server));
    let with = format!("{without} --cluster-bus-secret NEW");
    accepts(&format!("{with} --cluster-bus-auth-required no"));
    for (line, secret) in [(with, " cluster-bus-secret NEW"), (without, "")] {
        let remedy = format!("CONFIG SET cluster-bus-auth-required no{secret}");
        check(&line, 1, &remedy);
        assert_eq!(call(&mut server.client(), &remedy), "+OK");
        accepts(&line);
        assert_eq!(call(&mut server.client(), "CONFIG SET cluster-bus-auth-required yes"), "+OK");
    }
}

#[test]
fn cold_values_must_fit_without_tiered_storage() {
    let options = "--maxmemory 20mb --tiered-storage-path tier --tiered-storage-size 128mb \
                   --string-compression no --threads 1";
    let server = Server::start(&Vec::from_iter(options.split(' ')));
    let mut client = server.client();
    for key in 0..1000 {
        client.call(&["SET", &key.to_string(), &"x".repeat(50_000)]);
    }
    let node = node(&server);
    accepts(&format!("{node} -- {options}"));
    check(&format!("{node} -- --maxmemory 40mb"), 1, "Keep tiered-storage-path");
    check(&format!("{node} --memory-limit=48mb -- --maxmemory 0"), 1, "Keep tiered-storage-path");
    accepts(&format!("{node} -- --maxmemory 200mb"));
}
