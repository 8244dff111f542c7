//! The memory of feeds is bounded, and what they lose is counted.

use std::ops::RangeInclusive;

use super::{block_stream, consume, entries, run, summarize};
use crate::support::commands::{call, info, start};
use crate::support::feed::{stat, wait_for_delivery};
use crate::support::{Client, DEMOTE_ALL, Server, UNCOMPRESSED, wait_until};

fn number(client: &mut Client, name: &str) -> u64 {
    stat(client, name).parse().expect("a number")
}

#[test]
fn full_outbox_drops_changes_and_leaves_one_gap() {
    let server = start(&["--change-feed", "feed"]);
    let client = &mut server.client();
    block_stream(client);
    run(client, "SETRANGE k 60000 x");
    (0..1200).for_each(|n| run(client, &format!("SETRANGE k 0 {n}")));
    let (pending, dropped) = (number(client, "pending"), number(client, "dropped"));
    assert!(dropped > 0 && number(client, "pending_bytes") <= 64 << 20);
    assert_eq!(pending + dropped, 1201 + 1, "each change is kept or counted, and there is one gap");
    run(client, "DEL feed");
    wait_for_delivery(client);
    run(client, &format!("SET k later; XTRIM feed MAXLEN {}", 2));
    let entries = Vec::from_iter(entries(client).iter().rev().take(2).map(|it| it.describe()));
    assert_eq!(entries, ["set key=k type=string value=later", "gap reason=overflow"]);
    assert_eq!(number(client, "appended"), pending + 1);
}

/// Increments `n`, and delivers each change alone.
fn write(client: &mut Client, count: usize) {
    for _ in 0..count {
        run(client, "INCR n");
        wait_for_delivery(client);
    }
}

#[test]
fn trimming_counts_the_entries_that_a_group_has_not_read() {
    let server = start(&["--change-feed", "feed maxlen=4"]);
    let client = &mut server.client();
    run(client, "XGROUP CREATE feed g $ MKSTREAM");
    write(client, 2);
    consume(client, "g", 2);
    write(client, 4);
    assert_eq!(summarize(&entries(client)), ["3", "4", "5", "6"], "the group has lost nothing");
    write(client, 2);
    assert_eq!(summarize(&entries(client)), ["6", "7", "trimmed", "8"]);
    assert_eq!(["trimmed", "trimmed_unread", "gaps"].map(|it| number(client, it)), [5, 3, 1]);
    wait_until("the lag is measured", || number(client, "lag") == 4);
}

#[test]
fn lag_does_not_include_the_time_in_which_the_feed_was_idle() {
    let server = start(&["--change-feed", "feed"]);
    let client = &mut server.client();
    run(client, "XADD feed 1-0 a 1; XGROUP CREATE feed g $");
    write(client, 1);
    wait_until("the lag is measured", || number(client, "lag") == 1);
    assert!(number(client, "lag_ms") < 3_600_000, "the entry that was read is from 1970");
}

#[test]
fn each_loss_is_followed_by_a_gap_that_the_group_has_not_read() {
    let server = start(&["--change-feed", "feed maxlen=4"]);
    let client = &mut server.client();
    run(client, "XGROUP CREATE feed g $ MKSTREAM");
    write(client, 5);
    assert_eq!(summarize(&consume(client, "g", 9)), ["3", "4", "5", "trimmed"]);
    write(client, 5);
    assert_eq!(summarize(&entries(client)), ["8", "9", "10", "trimmed"], "it had read the first");
    write(client, 4);
    assert_eq!(summarize(&entries(client)), ["12", "13", "14", "trimmed"], "a gap was trimmed");
    run(client, "XTRIM feed MAXLEN 0");
    run(client, "XADD feed * a 1; XADD feed * a 2; XADD feed * a 3");
    super::define(client, "feed maxlen=2");
    wait_until("the cron applies a lower limit", || call(client, "XLEN feed") == ":2");
    assert_eq!(summarize(&entries(client)), ["trimmed"]);
}

#[test]
fn group_that_stays_slower_than_the_writers_receives_gaps() {
    let server = start(&["--change-feed", "feed maxlen=20"]);
    let client = &mut server.client();
    run(client, "XGROUP CREATE feed g $ MKSTREAM");
    let mut read = Vec::new();
    for _ in 0..12 {
        // Each batch replaces the stream, so the group would only ever see the start of one.
        client.call(&["EVAL", "for n = 1, 30 do redis.call('INCR', 'n') end", "0"]);
        wait_for_delivery(client);
        read.extend(summarize(&consume(client, "g", 2)));
    }
    assert!(read.iter().filter(|it| *it == "trimmed").count() >= 10, "{read:?}");
    assert_eq!(call(client, "XPENDING feed g - + 9"), "[]");
    let rest = summarize(&consume(client, "g", 99));
    assert_eq!(rest[rest.len() - 2..], ["360", "trimmed"], "the group skips nothing");
}

#[test]
fn gap_names_the_groups_that_have_lost_entries() {
    let server = start(&["--change-feed", "feed maxlen=4"]);
    let client = &mut server.client();
    for group in ["absent", "late", "prompt"] {
        run(client, &format!("XGROUP CREATE feed {group} $ MKSTREAM"));
    }
    let mut gaps = Vec::new();
    for n in 1..=6 {
        write(client, 1);
        // This group loses only the entry that the first gap displaces.
        (n == 1).then(|| consume(client, "late", 1));
        let read = consume(client, "prompt", 9);
        gaps.extend(read.iter().map(|it| it.describe()).filter(|it| it.starts_with("gap")));
    }
    assert_eq!(gaps, ["gap reason=trimmed g:absent= g:late="]);
}

#[test]
fn every_limit_leaves_a_gap() {
    let tiered = [DEMOTE_ALL, &["--change-feed", "feed maxbytes=256kb"]].concat();
    for options in [
        &["--change-feed", "feed maxbytes=256kb"][..],
        &["--change-feed", "feed", "--database-limits", "0 maxmemory 2mb"],
        &tiered,
    ] {
        let server = start(&[options, UNCOMPRESSED].concat());
        let client = &mut server.client();
        run(client, "XGROUP CREATE feed g $ MKSTREAM");
        (0..100).for_each(|_| run(client, "SETRANGE k 40000 x"));
        let entries = entries(client);
        assert!(entries.len() < 100, "{options:?}");
        assert!(entries.iter().any(|it| it.text("reason") == "trimmed"), "{options:?}");
    }
}

#[test]
fn feed_of_evicted_keys_neither_empties_its_cache_nor_is_evicted() {
    let cache = ["--maxmemory", "12mb", "--maxmemory-policy", "allkeys-random", "--threads", "2"];
    let server = start(&[&cache, UNCOMPRESSED, &["--change-feed", "feed events=evicted"]].concat());
    let client = &mut server.client();
    run(client, "XGROUP CREATE feed g $ MKSTREAM");
    (0..4000).for_each(|n| run(client, &format!("SETRANGE k{n} 10000 x")));
    wait_for_delivery(client);
    let [keys, bytes] = ["DBSIZE", "MEMORY USAGE feed SAMPLES 0"]
        .map(|line| call(client, line)[1..].parse::<u64>().expect("a number"));
    assert!(keys > 300 && (1 << 20..2 << 20).contains(&bytes), "{keys} keys, {bytes} bytes");
    assert!(number(client, "trimmed_unread") > 2000);
    let (gaps, evictions): (Vec<_>, Vec<_>) =
        entries(client).into_iter().partition(|it| it.text("event") == "gap");
    assert!((1..=2).contains(&gaps.len()), "{} gaps", gaps.len());
    assert!(evictions.iter().all(|entry| entry.text("value").len() == 10001));
    let markers =
        number(client, "appended") - info(client, "stats", "evicted_keys").parse::<u64>().unwrap();
    assert!(markers < 100, "{markers} entries are not evictions");
}

#[test]
fn stream_with_a_large_maxbytes_leaves_half_of_the_cache() {
    let feed = ["--change-feed", "feed events=evicted maxbytes=1gb", "--threads", "2"];
    let policy = ["--maxmemory-policy", "allkeys-random"];
    for limit in [["--maxmemory", "16mb"], ["--database-limits", "0 evict all maxmemory 16mb"]] {
        let server = start(&[&limit, &policy, UNCOMPRESSED, &feed].concat());
        let client = &mut server.client();
        run(client, "XGROUP CREATE feed g $ MKSTREAM");
        (0..4000).for_each(|n| run(client, &format!("SETRANGE k{n} 10000 x")));
        let keys: u64 = call(client, "DBSIZE")[1..].parse().expect("a number");
        assert!(keys > 200 && (600..900).contains(&entries(client).len()), "{keys} keys");
    }
}

#[test]
fn feeds_of_other_databases_take_no_part_of_a_quota() {
    let feeds = ["--change-feed", "feed maxbytes=4mb; other db=1 maxbytes=1gb"];
    let server =
        start(&[&feeds, UNCOMPRESSED, &["--database-limits", "0 maxmemory 10mb"]].concat());
    let client = &mut server.client();
    (0..350).for_each(|_| run(client, "SETRANGE k 10000 x"));
    assert_eq!(entries(client).len(), 350);
}

#[test]
fn stream_with_a_large_maxbytes_leaves_half_of_the_device() {
    let server = start(&[DEMOTE_ALL, &["--change-feed", "feed maxbytes=1gb"]].concat());
    let client = &mut server.client();
    let value = Vec::from_iter(std::iter::repeat_with(rand::random::<u8>).take(40_000));
    (0..1100).for_each(|_| _ = client.call(&[&b"SET"[..], b"k", &value]));
    wait_for_length(client, 600..=860);
}

#[test]
fn pending_entries_of_a_tiered_stream_fit_in_memory() {
    let server = start(&[DEMOTE_ALL, &["--maxmemory", "16mb", "--change-feed", "feed"]].concat());
    let client = &mut server.client();
    (0..10).for_each(|n| run(client, &format!("XGROUP CREATE feed g{n} $ MKSTREAM")));
    client.call(&["EVAL", "for _ = 1, 3000 do redis.call('INCR', 'n') end", "0"]);
    wait_for_delivery(client);
    let read = call(client, "XREADGROUP GROUP g0 c STREAMS feed >").matches("incrby").count();
    assert_eq!(read, 20_971 / 8, "one reply leaves room in the lists");
    (0..10)
        .for_each(|n| run(client, &format!("XREADGROUP GROUP g{n} c COUNT 3000 STREAMS feed >")));
    // An eighth of the memory holds 20,971 IDs.
    wait_until("the oldest IDs are released", || {
        let count = |n| call(client, &format!("XPENDING feed g{n}"))[2..6].parse::<u64>();
        (0..10).map(count).sum::<Result<u64, _>>().expect("four digits") <= 20_971
    });
    assert!(number(client, "trimmed_pending") >= 903);
    let entries = entries(client);
    assert_eq!(entries[0].text("value"), "1", "other groups may need the entries");
    assert_eq!(entries[3000].text("reason"), "trimmed");
}

/// Returns a server whose stream has 400 unread entries, which take 60% of its memory.
fn start_with_a_backlog() -> (Server, Client) {
    let server = start(&[BACKLOG_OPTIONS, UNCOMPRESSED].concat());
    let mut client = server.client();
    run(&mut client, "XGROUP CREATE feed g $ MKSTREAM; DEBUG SET-ACTIVE-EXPIRE 0");
    (0..400).for_each(|n| run(&mut client, &format!("SETRANGE k{n} 48000 x; PEXPIRE k{n} 1")));
    run(&mut client, "DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("all have expired", || call(&mut client, "DBSIZE") == ":1");
    wait_for_length(&mut client, 400..=400);
    (server, client)
}

const BACKLOG_OPTIONS: &[&str] =
    &["--maxmemory", "32mb", "--save", "3600 1", "--change-feed", "feed match=k* events=expired"];

/// Waits until the cron has seen such a length, and has left it so.
fn wait_for_length(client: &mut Client, range: RangeInclusive<u64>) {
    wait_until("the stream has its length", || {
        let seen = number(client, "length");
        range.contains(&seen) && call(client, "XLEN feed") == format!(":{seen}")
    });
}

#[test]
fn unread_entries_use_free_memory_until_other_keys_need_it() {
    let (mut server, _) = start_with_a_backlog();
    server.restart(&[BACKLOG_OPTIONS, UNCOMPRESSED].concat());
    let client = &mut server.client();
    wait_for_length(client, 400..=400);
    // Under `noeviction`, these writes would fail if the stream stayed.
    (0..480).for_each(|n| run(client, &format!("SETRANGE other{n} 48000 x")));
    wait_for_length(client, 60..=200);
    assert!(number(client, "trimmed_unread") >= 200);
    assert!(entries(client).iter().any(|entry| entry.describe() == "gap reason=trimmed g:g="));
}

#[test]
fn stream_without_a_group_keeps_its_share_of_a_full_cache() {
    let cache = ["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru"];
    let server = start(&[&cache, UNCOMPRESSED, &["--change-feed", "feed match=k"]].concat());
    let client = &mut server.client();
    (0..20).for_each(|_| run(client, "SETRANGE k 10000 x"));
    (0..600).for_each(|n| run(client, &format!("SETRANGE data{n} 48000 x")));
    assert_ne!(info(client, "stats", "evicted_keys"), "0");
    assert!(entries(client).len() >= 20);
}

#[test]
fn acknowledged_entries_go_before_a_write_is_refused_or_a_key_is_evicted() {
    for limit in [
        ["--maxmemory", "24mb", "--maxmemory-policy", "noeviction"],
        ["--maxmemory", "24mb", "--maxmemory-policy", "allkeys-lru"],
        ["--database-limits", "0 maxmemory 24mb", "--maxmemory-policy", "noeviction"],
    ] {
        let feed = ["--change-feed", "feed match=k maxbytes=12mb", "--threads", "2"];
        let server = start(&[&limit[..], UNCOMPRESSED, &feed].concat());
        let client = &mut server.client();
        run(client, "XGROUP CREATE feed g $ MKSTREAM");
        (0..300).for_each(|n| run(client, &format!("SETRANGE data{n} 48000 x")));
        for _ in 0..400 {
            run(client, "SETRANGE k 48000 x; XREADGROUP GROUP g c NOACK STREAMS feed >");
        }
        wait_for_delivery(client);
        assert_eq!(call(client, "DBSIZE"), ":302", "{limit:?}");
        assert_eq!([number(client, "appended"), number(client, "trimmed_unread")], [400, 0]);
    }
}

#[test]
fn entries_use_free_memory_until_they_are_acknowledged() {
    let (_server, mut client) = start_with_a_backlog();
    let client = &mut client;
    run(client, "XREADGROUP GROUP g fast COUNT 50 NOACK STREAMS feed >");
    run(client, "XREADGROUP GROUP g slow COUNT 1 STREAMS feed >");
    run(client, "XREADGROUP GROUP g fast COUNT 400 NOACK STREAMS feed >");
    wait_for_length(client, 350..=350);
    run(client, "XGROUP DELCONSUMER feed g slow");
    // An eighth of the memory holds 87 values.
    wait_for_length(client, 80..=87);
}

#[test]
fn consumer_without_a_count_gets_a_backlog_in_parts() {
    let (_server, mut client) = start_with_a_backlog();
    let mut read =
        || call(&mut client, "XREADGROUP GROUP g c STREAMS feed >").matches("expired").count();
    let first = read();
    assert!((300..400).contains(&first) && first + read() == 400, "{first}");
}

#[test]
fn trimmed_entries_leave_the_pending_entries_lists_and_are_counted() {
    let mut server = start(&["--change-feed", "feed maxlen=3", "--appendonly", "yes"]);
    let client = &mut server.client();
    run(client, "XGROUP CREATE feed g $ MKSTREAM");
    let read = "XREADGROUP GROUP g c STREAMS feed >";
    for _ in 0..4 {
        write(client, 1);
        run(client, read);
    }
    assert_eq!(summarize(&entries(client)), ["3", "4", "trimmed"]);
    assert_eq!([number(client, "trimmed_pending"), number(client, "trimmed_unread")], [2, 0]);
    let pending = call(client, "XPENDING feed g");
    assert!(pending.starts_with("[:3, "), "{pending}");
    server.restart(&["--appendonly", "yes"]);
    assert_eq!(call(&mut server.client(), "XPENDING feed g"), pending);
}

/// Regression test: the size was estimated from samples that were spread over the time.
#[test]
fn burst_after_many_small_entries_is_trimmed() {
    let options = ["--stream-node-max-entries", "1", "--change-feed", "feed maxbytes=24mb"];
    let server = start(&[&options, UNCOMPRESSED].concat());
    let client = &mut server.client();
    let script = "for n = 1, 70000 do redis.call('XADD', KEYS[1], n * 1000, 'f', 'v') end";
    client.call(&["EVAL", script, "1", "feed"]);
    (0..600).for_each(|_| run(client, "SETRANGE k 60000 x"));
    wait_for_delivery(client);
    assert!(number(client, "trimmed") > 0);
}

#[test]
fn other_nodes_cannot_exceed_maxmemory_with_a_stream_of_no_feed() {
    let server = start(&["--maxmemory", "1", "--change-feed", "feed"]);
    let client = &mut server.client();
    assert!(call(client, "XADD-RECORDS other 1 1 x").starts_with("-OOM"));
    assert_eq!(call(client, "XADD-RECORDS feed 1 1 x"), "-ERR invalid records");
}

#[test]
fn paused_delivery_is_reported() {
    let server = start(&["--change-feed", "feed"]);
    let client = &mut server.client();
    run(client, "MULTI; SET k v; CLIENT PAUSE 60000 WRITE; EXEC");
    wait_until("the status changes", || stat(client, "status") == "stalled");
    run(client, "CLIENT UNPAUSE");
    wait_for_delivery(client);
    assert_eq!(stat(client, "status"), "ok");
}

/// Regression test: only the entries in memory counted, so the stream filled the device.
#[test]
fn entries_in_tiered_storage_count_towards_maxbytes() {
    let server = start(&[DEMOTE_ALL, &["--change-feed", "feed"]].concat());
    let client = &mut server.client();
    let value = Vec::from_iter(std::iter::repeat_with(rand::random::<u8>).take(40_000));
    let write = |client: &mut Client, count: usize| {
        (0..count).for_each(|_| _ = client.call(&[&b"SET"[..], b"k", &value]));
        wait_for_delivery(client);
    };
    write(client, 400);
    // An eighth of the device holds 210 values.
    assert!((100..230).contains(&entries(client).len()), "{}", call(client, "XLEN feed"));
    // Unread entries also use the free space.
    run(client, "XGROUP CREATE feed g $");
    write(client, 600);
    assert_eq!(number(client, "trimmed_unread"), 0);
    write(client, 800);
    wait_for_length(client, 700..=1200);
    run(client, "XGROUP SETID feed g $");
    wait_for_length(client, 100..=230);
}
