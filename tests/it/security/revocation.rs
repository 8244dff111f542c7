//! Once a change of a user has been answered, no connection receives what the user may not read.

use super::acl::login_as_new_user;
use crate::memory::limits::is_closed;
use crate::support::commands::{assert_replies, call, info};
use crate::support::{Client, Reply, Server, wait_until};

const ALL: &str = "+@all ~* &*";
const STREAMS: [&str; 5] = ["MONITOR", "SYNC", "SUBSCRIBE a", "PSUBSCRIBE a*", "SSUBSCRIBE a"];

/// Starts a stream as the user `app`.
fn start_stream(server: &Server, line: &str) -> Client {
    let mut client = server.client();
    assert_replies(&mut client, &[("AUTH app x", "+OK")]);
    if line == "SYNC" {
        client.send(&[line]).expect("the request is sent");
        let admin = &mut server.client();
        wait_until("the replica is connected", || call(admin, "CLIENT LIST").contains("flags=S"));
    } else {
        assert!(!call(&mut client, line).starts_with('-'));
    }
    client
}

fn connections_of_app(admin: &mut Client) -> usize {
    call(admin, "CLIENT LIST").matches("user=app").count()
}

#[test]
fn stream_ends_with_its_permission() {
    let server = Server::start(&["--threads", "2"]);
    let admin = &mut server.client();
    for line in STREAMS {
        for change in ["off", "-@all", "-@admin -@pubsub"] {
            call(admin, &format!("ACL SETUSER app reset on nopass {ALL}"));
            let _client = start_stream(&server, line);
            // The final result counts, and streams of all keys are granted whole.
            for harmless in ["resetpass >new", "off on", "-@all +@all", "resetkeys -get"] {
                assert_replies(admin, &[(&format!("ACL SETUSER app {harmless}"), "+OK")]);
                assert_eq!(connections_of_app(admin), 1, "{line}, then {harmless}");
            }
            assert_replies(admin, &[(&format!("ACL SETUSER app {change}"), "+OK")]);
            assert_eq!(connections_of_app(admin), 0, "{line}, then {change}");
            wait_until("no replica is left", || {
                info(admin, "replication", "connected_slaves") == "0"
            });
        }
    }
}

#[test]
fn stream_ends_with_the_permission_of_a_role() {
    let server = Server::start(&[]);
    let admin = &mut server.client();
    call(admin, "ACL SETROLE watcher +monitor");
    call(admin, "ACL SETUSER app on nopass role=watcher");
    let mut monitor = start_stream(&server, "MONITOR");
    assert_replies(admin, &[("ACL SETROLE watcher -monitor", "+OK"), ("SET card 1", "+OK")]);
    let lines = String::from_iter(std::iter::from_fn(|| Some(monitor.read().ok()?.to_string())));
    assert!(!lines.contains("card"), "{lines}");
}

#[test]
fn stream_does_not_pass_to_a_user_without_its_permission() {
    let server = Server::start(&[]);
    call(&mut server.client(), "ACL SETUSER app on nopass +@all -@admin");
    for line in ["MONITOR", "SUBSCRIBE a"] {
        let mut client = server.client();
        call(&mut client, "HELLO 3");
        call(&mut client, line);
        assert_eq!(client.call(&["AUTH", "app", "x"]), Reply::Simple(b"OK".to_vec()));
        assert!(is_closed(&client.read()), "{line}");
    }
}

#[test]
fn disabling_a_user_spares_only_the_connection_that_does_it() {
    let server = Server::start(&["--threads", "2"]);
    let [mut first, mut second] = [(); 2].map(|()| login_as_new_user(&server, "app", ALL));
    assert_replies(&mut first, &[("ACL SETUSER app off", "+OK"), ("PING", "+PONG")]);
    assert!(is_closed(&second.read()));
    assert_replies(&mut server.client(), &[("ACL SETUSER app off", "+OK")]);
    assert!(is_closed(&first.read()));
}

#[test]
fn connection_that_has_yet_to_log_in_outlives_the_default_user() {
    let server = Server::start(&["--requirepass", "x"]);
    let (admin, waiting) = (&mut server.client(), &mut server.client());
    assert!(call(waiting, "GET a").starts_with("-NOAUTH"));
    for line in ["AUTH x", "ACL SETUSER app on nopass", "ACL SETUSER default off"] {
        assert_replies(admin, &[(line, "+OK")]);
    }
    assert_replies(waiting, &[("AUTH app x", "+OK")]);
}

#[test]
fn acl_load_closes_the_connections_of_a_disabled_user() {
    let mut server = Server::start(&[]);
    let path = server.dir().join("users.acl");
    std::fs::write(&path, "user app on nopass +@all\n").expect("the directory exists");
    server.restart(&["--aclfile", "users.acl"]);
    let mut client = start_stream(&server, "PING");
    std::fs::write(&path, "user app off nopass +@all\n").expect("the directory exists");
    assert_replies(&mut server.client(), &[("ACL LOAD", "+OK")]);
    assert!(is_closed(&client.read()));
}
