//! `SORT` with patterns, whose keys are known only while it runs.

use super::{
    call, fill, growth, info, pipeline, read, run_all, set_faults, start_demoting_all,
    start_limited, value,
};
use crate::support::{Server, wait_until};

#[test]
fn read_error_of_a_pattern_key_rolls_back_the_transaction() {
    let server = start_demoting_all(&[]);
    let client = &mut server.client();
    set_faults(&server, "lost-write 100");
    run_all(client, &["SET weight:1 5"]);
    set_faults(&server, "");
    run_all(client, &["RPUSH list 1"]);
    assert!(call(client, "SORT list BY weight:*").starts_with("-IOERR"));
    let replies = pipeline(client, &["MULTI", "SET a 1", "SORT list BY weight:*", "EXEC"]);
    assert!(replies[3].starts_with("-EXECABORT"), "{replies:?}");
    let script = "EVAL 0 | redis.call('SET', 'a', 1) redis.call('SORT', 'list', 'BY', 'weight:*')";
    assert!(call(client, script).starts_with("-IOERR"));
    assert_eq!(call(client, "EXISTS a"), ":0");
}

#[test]
fn reads_of_pattern_keys_do_not_block_the_worker() {
    let server = start_limited("64mb", &[]);
    let client = &mut server.client();
    fill(&server, "weight", 0..10, 0);
    fill(&server, "name", 0..10, 1);
    fill(&server, "other", 0..2000, 0);
    run_all(client, &["SADD set 3 1 2"]);
    let sort = || {
        let reply = call(client, "SORT set BY weight:* ALPHA DESC LIMIT 0 1 GET name:*");
        assert!(reply.contains(&value(3, 1)), "{reply:.80}");
    };
    let [reads, blocking_reads] = growth(&server, ["tiered_reads", "tiered_blocking_reads"], sort);
    assert!(reads >= 2, "{reads}");
    assert_eq!(blocking_reads, 0);
}

#[test]
fn restart_for_cold_pattern_keys_counts_each_lookup_once() {
    let observe = |server: Server| {
        let (client, subscriber) = (&mut server.client(), &mut server.client());
        run_all(client, &["RPUSH list 1 2 3", "MSET w:1 5 w:2 4 name:1 a"]);
        run_all(client, &["CONFIG SET notify-keyspace-events Em"]);
        run_all(subscriber, &["SUBSCRIBE __keyevent@0__:keymiss"]);
        let sort = || run_all(client, &["SORT list BY w:* GET name:*", "GET end"]);
        let counts = growth(&server, ["keyspace_hits", "keyspace_misses"], sort);
        let events = std::iter::repeat_with(|| read(subscriber));
        (counts, events.take_while(|event| !event.contains("end")).collect::<Vec<_>>())
    };
    assert_eq!(observe(start_demoting_all(&[])), observe(Server::start(&[])));
}

#[test]
fn size_limit_applies_to_clients_but_not_to_a_primary() {
    const KEYS: usize = 3000;
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    let replica = start_limited("64mb", &["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    fill(&primary, "key", 0..KEYS, 0);
    let numbers: Vec<_> = (0..KEYS).map(|number| number.to_string()).collect();
    let sort = "SORT list BY key:* ALPHA STORE sorted";
    let client = &mut primary.client();
    run_all(client, &[&format!("RPUSH list {}", numbers.join(" ")), "WAIT 1 0", sort, "WAIT 1 0"]);
    let client = &mut replica.client();
    assert_eq!(call(client, "LLEN sorted"), format!(":{KEYS}"));
    wait_until("the values are cold again", || {
        info(&replica, "tiered_cold_keys") > KEYS as u64 * 3 / 4
    });
    assert!(call(client, "SORT_RO list BY key:* ALPHA").starts_with("-OOM"));
    let script = "EVAL 0 | local keys = {} for n = 0, 2999 do keys[n + 1] = 'key:' .. n end \
                  return #redis.call('MGET', unpack(keys))";
    assert!(call(client, script).starts_with("-OOM"));
}
