//! Commands that discover keys while they run: `SORT`, and time series with compaction rules.

use super::reads::{READS, send_and_stall};
use super::{
    OPTIONS, call, growth, info, pipeline, read, run_all, send_all, set_faults, start_demoting_all,
};
use crate::support::Server;

/// The cron would demote values between the attempts of a top-level command.
const PAUSE_CRON: &str = "DEBUG PAUSE-CRON 1";

#[test]
fn values_and_nodes_are_read_without_blocking_and_counted_once() {
    let (server, plain) = (&start_demoting_all(&[]), &Server::start(OPTIONS));
    let samples: String = (0..200).map(|time| format!(" s {time} {time}.1")).collect();
    let setup = [
        PAUSE_CRON,
        "FLUSHALL",
        "CONFIG SET list-max-listpack-size 2",
        "RPUSH short 1 2 3",
        "RPUSH long 1 2 3 4 5 6 7",
        "MSET w:1 5 w:2 4 name:1 a",
        "TS.CREATE s CHUNK_SIZE 48 DUPLICATE_POLICY LAST RETENTION 190",
        "TS.CREATE fine CHUNK_SIZE 48",
        "TS.CREATE coarse",
        "TS.CREATERULE s fine AGGREGATION sum 2",
        "TS.CREATERULE s coarse AGGREGATION sum 100",
        &format!("TS.MADD{samples}"),
        "TOUCH fine coarse",
    ];
    let lines = [
        "SORT short BY w:* GET name:*",
        "SORT long BY w:* GET name:* STORE sorted",
        "TS.ADD s 50 1",
        "TS.DEL s 110 140",
        "TS.RANGE fine - + LATEST",
        "TS.GET coarse LATEST",
        "RENAME fine renamed",
        "TS.DELETERULE s coarse",
    ];
    let contexts: [fn(&str) -> Vec<String>; 3] = [
        |line| vec![line.into()],
        |line| vec!["MULTI".into(), line.into(), "EXEC".into()],
        |line| vec![format!("EVAL 0 {line} | return redis.call(unpack(ARGV))")],
    ];
    for context in contexts {
        let [actual, expected] = [server, plain].map(|server| {
            let (client, mut replies) = (&mut server.client(), Vec::new());
            run_all(client, &setup);
            for line in lines {
                run_all(client, &["TOUCH w:1 w:2 name:1 s fine coarse"]);
                let run = || replies.extend(pipeline(client, &context(line)));
                let lookups = growth(server, ["keyspace_hits", "keyspace_misses"], run);
                replies.push(format!("{line}: {lookups:?}"));
            }
            (replies, pipeline(client, &["LRANGE sorted 0 -1", "TS.RANGE coarse - +"]))
        });
        assert_eq!(actual, expected);
        assert_eq!(info(server, "tiered_blocking_reads"), 0, "{:?}", context(""));
    }
}

#[test]
fn a_stalled_read_in_a_transaction_delays_only_clients_of_the_same_keys() {
    let server = &start_demoting_all(&[]);
    let (other, same_key) = (&mut server.client(), &mut server.client());
    run_all(other, &["SET name:1 a"]);
    let script =
        "EVAL 0 | redis.call('RPUSH', 'l', 1) return redis.call('SORT', 'l', 'GET', 'name:*')";
    let script = &mut send_and_stall(server, &[script], 1);
    send_all(same_key, &["DEL name:1"]);
    assert_eq!(call(other, "SET b 1"), "+OK");
    assert!(!same_key.has_reply());
    set_faults(server, "");
    assert_eq!([script, same_key].map(read), [r#"["a"]"#, ":1"]);
}

/// Each command used to discard the records of all later ones, which were then read again.
#[test]
fn a_pipeline_reads_each_value_once() {
    let server = &start_demoting_all(&[]);
    let client = &mut server.client();
    run_all(client, &[PAUSE_CRON]);
    for n in 0..20 {
        run_all(client, &[&format!("RPUSH list:{n} {n}"), &format!("SET name:{n} a")]);
    }
    let lines: Vec<_> = (0..20).map(|n| format!("SORT list:{n} GET name:*")).collect();
    let run = || assert_eq!(pipeline(client, &lines), [r#"["a"]"#; 20]);
    assert_eq!(growth(server, READS, run), [40, 0]);
}
