//! When a writer has its reply, the invalidations are on the sockets of the caching clients.

use crate::support::commands::{assert_replies, call};
use crate::support::lock_holder::{SPIN, fill_set};
use crate::support::{Client, Server};

const WRITES: [&[&str]; 4] = [
    &["SET price 1"],
    &["MSET price 1 other 1"],
    &["MULTI", "SET price 1", "EXEC"],
    &["EVAL redis.call('SET',KEYS[1],1) 1 price"],
];

fn tracking_client(server: &Server, options: &str) -> Client {
    let mut client = server.client();
    call(&mut client, "HELLO 3");
    assert_replies(&mut client, &[(format!("CLIENT TRACKING ON {options}").trim_end(), "+OK")]);
    client
}

fn check_order(options: &[&str], rounds: usize) {
    let server = Server::start(&[&["--threads", "3"], options].concat());
    let mut writer = server.client();
    let mut readers = ["", "", "", "BCAST"].map(|options| tracking_client(&server, options));
    for lines in WRITES.iter().cycle().take(rounds) {
        readers.iter_mut().for_each(|reader| _ = call(reader, "GET price"));
        lines.iter().for_each(|line| _ = call(&mut writer, line));
        assert_eq!(readers.each_ref().map(Client::has_reply), [true; 4], "{lines:?}");
        for reader in &mut readers {
            assert!(reader.read().expect("a message").to_string().contains("price"));
        }
    }
}

#[test]
fn reply_to_a_write_follows_its_invalidations() {
    check_order(&[], 200);
}

#[test]
fn reply_that_waits_for_the_disk_follows_its_invalidations() {
    check_order(&["--appendonly", "yes", "--appendfsync", "always"], 40);
}

#[test]
fn reply_to_a_long_write_follows_its_invalidations() {
    let server = Server::start(&["--threads", "3"]);
    let writer = &mut server.client();
    fill_set(writer, "large", 25_000);
    let script = format!("redis.call('SET', KEYS[1], 1) {SPIN}");
    let offloaded: &[&str] = &["SUNIONSTORE", "price", "large"];
    let writes: [&[&[&str]]; 3] =
        [&[offloaded], &[&["EVAL", &script, "1", "price"]], &[&["MULTI"], offloaded, &["EXEC"]]];
    let mut readers = ["", "", "", "BCAST"].map(|options| tracking_client(&server, options));
    for requests in writes.iter().cycle().take(30) {
        readers.iter_mut().for_each(|reader| _ = call(reader, "EXISTS price"));
        for request in *requests {
            assert!(!writer.call(request).to_string().starts_with('-'));
        }
        assert_eq!(readers.each_ref().map(Client::has_reply), [true; 4], "{requests:?}");
        for reader in &mut readers {
            assert!(reader.read().expect("a message").to_string().contains("price"));
        }
    }
}

#[test]
fn client_that_does_not_read_delays_no_writer() {
    let server = Server::start(&["--threads", "2"]);
    let _readers = [(); 2].map(|()| tracking_client(&server, "BCAST"));
    let (writer, key) = (&mut server.client(), "k".repeat(1 << 20));
    for _ in 0..24 {
        assert_eq!(writer.call(&["SET", &key, "1"]).to_string(), "+OK");
    }
    let clients = call(writer, "CLIENT LIST");
    assert_eq!(clients.matches(" omem=0 ").count(), 1, "the sockets are full: {clients}");
}

#[test]
fn writer_that_has_closed_its_end_gets_the_reply() {
    let server = Server::start(&["--threads", "2"]);
    let _readers = [(); 2].map(|()| tracking_client(&server, "BCAST"));
    let writer = &mut server.client();
    writer.send(&["SET", "price", "1"]).expect("the request is sent");
    writer.shutdown_write().expect("the connection is open");
    assert_eq!(writer.read().expect("a reply").to_string(), "+OK");
}
