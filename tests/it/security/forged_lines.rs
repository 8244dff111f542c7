//! Text from a client adds neither a line nor an item to INFO, and no line to the log.

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Server, wait_until};

#[test]
fn info_escapes_text_from_clients() {
    let server = Server::start(&[]);
    let (client, replica) = (&mut server.client(), &mut server.client());
    call(client, "EVAL return{err='a,b=c:d\\t\\226\\128\\168\\32x'} 0");
    assert_eq!(info(client, "errorstats", "errorstat_a_b_c_d__"), "count=1");
    assert_replies(client, &[("CONFIG SET availability-zone a\u{2028}role:b", "+OK")]);
    assert_eq!(info(client, "server", "availability_zone"), r"a\u{2028}role:b");
    assert_replies(replica, &[("REPLCONF ip-address a,port=1", "+OK")]);
    replica.send(&["SYNC"]).expect("the request is sent");
    wait_until("the replica is listed", || {
        info(client, "replication", "slave0").starts_with("ip=a_port_1,port=0,")
    });
}

#[test]
fn log_escapes_text_from_clients() {
    let server = Server::start(&[]);
    let client = &mut server.client();
    call(client, "EVAL redis.log(redis.LOG_WARNING,ARGV[1]) 0 a\r\nforged\u{1b}");
    let log = server.log();
    assert!(log.contains("# a\\r\\nforged\\u{1b}\n"), "{log}");
}
