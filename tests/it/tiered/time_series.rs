//! The chunks of time series move to the device and to the archive. See
//! `docs/internals/time-series-tiering.md`.
//!
//! Most tests send the same commands to a server without tiered storage, and compare the replies.

use std::ops::Range;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tsubame_base::sys::unix_ms;

use super::restart::{AOF, starts_from_checkpoint, stop};
use super::{
    MAXMEMORY, OPTIONS, assert_bounded, assert_peak_below, call, growth, info, limited_options,
    read, run_all, send_all, set_faults, start_demoting_all, start_limited, wait_for_info,
};
use crate::backup::Storage;
use crate::backup::seaweedfs::SeaweedFs;
use crate::cluster::nodes::{form_cluster, node_text};
use crate::migration::slots::{self, SLOT, await_state, ok};
use crate::replication::links::{replicaof, wait_for};
use crate::support::{Client, Reply, Server, wait_until};
use crate::tools::cluster::{address, succeed};

const HOUR_MS: u64 = 3_600_000;

/// `CHUNK_SIZE 512` holds this many samples, which take about 1 KiB.
const CHUNK_SAMPLES: u64 = 128;

/// Samples leave memory after an hour, and the device after a day.
fn options<'a>(storage: &'a Storage, more: &[&'a str]) -> Vec<&'a str> {
    let device = ["--tiered-storage-path", "tier", "--tiered-storage-size", "16mb"];
    let ages = ["--ts-tier-after", "3600", "--ts-archive-after", "86400"];
    let speed = ["--ts-tier-interval", "20", "--hz", "100"];
    [OPTIONS, &device, &ages, &speed, &["--ts-archive-url", &storage.url], more].concat()
}

fn start(storage: &Storage, more: &[&str]) -> Server {
    Server::start_with_env(&options(storage, more), &storage.env)
}

fn start_plain() -> Server {
    Server::start(OPTIONS)
}

/// Adds incompressible samples, 1 ms apart. A value depends only on its timestamp.
fn append(servers: &[&Server], key: &str, timestamps: Range<u64>) {
    for server in servers {
        let client = &mut server.client();
        call(client, &format!("TS.CREATE {key} CHUNK_SIZE 512 DUPLICATE_POLICY LAST LABELS a b"));
        for batch in Vec::from_iter(timestamps.clone()).chunks(1000) {
            let value = |time: u64| (time.wrapping_mul(0x9e37_79b9_7f4a_7c15) as f64).sin();
            let samples = batch.iter().map(|time| format!(" {key} {time} {}", value(*time)));
            let reply = call(client, &format!("TS.MADD{}", samples.collect::<String>()));
            assert!(!reply.contains('-'), "{reply:.200}");
        }
    }
}

/// Creates a series with `chunks` sealed chunks, and waits until the first server has archived them.
fn append_archived(servers: &[&Server], key: &str, chunks: u64) {
    let before = info(servers[0], "tiered_archive_chunks");
    append(servers, key, 0..chunks * CHUNK_SAMPLES + 1);
    wait_for_info(servers[0], "tiered_archive_chunks", &(before + chunks).to_string());
}

#[track_caller]
fn assert_same(server: &Server, plain: &Server, lines: &[&str]) {
    for line in lines {
        let [actual, expected] = [server, plain].map(|it| call(&mut it.client(), line));
        assert!(actual == expected, "{line}: {actual:.300} is not {expected:.300}");
    }
}

/// Returns the segments of all nodes in a directory storage.
fn segments(storage: &Storage) -> Vec<PathBuf> {
    let list = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let files = list(storage.dir.join("store")).flat_map(|node| list(node.path()));
    files.filter(|file| file.file_name().len() == 16).map(|file| file.path()).collect()
}

fn wait_until_freed(server: &Server, key: &str) {
    wait_until("the chunks are freed", || {
        let reply = call(&mut server.client(), &format!("MEMORY USAGE {key}"));
        reply[1..].parse::<u64>().is_ok_and(|bytes| bytes < 2000)
    });
}

/// Waits for more writes of `owner` than a sole owner needs before it deletes segments.
fn wait_for_storage_tests(owner: &Path) {
    let (mut writes, mut last) = (0, None);
    wait_until("both servers have tested the storage often", || {
        let modified = owner.metadata().and_then(|it| it.modified()).ok();
        writes += u32::from(std::mem::replace(&mut last, modified) != modified);
        writes > 150
    });
}

/// Reads until the loaded copies of the chunks have been freed, and returns the error.
fn wait_for_error(server: &Server, line: &str) -> String {
    let mut reply = String::new();
    wait_until("the read fails", || {
        reply = call(&mut server.client(), line);
        reply.starts_with('-')
    });
    reply
}

#[test]
fn chunks_move_by_age_and_one_range_reads_all_three_tiers() {
    let storage = Storage::directory();
    let (server, plain, now_ms) = (&start(&storage, &[]), &start_plain(), unix_ms());
    for start in [now_ms - 48 * HOUR_MS, now_ms - 2 * HOUR_MS, now_ms] {
        append(&[server, plain], "s", start..start + 10 * CHUNK_SAMPLES);
    }
    wait_for_info(server, "tiered_archive_chunks", "10");
    wait_for_info(server, "tiered_stored_nodes", "10");
    wait_for_info(server, "tiered_pending_bytes", "0");
    let memory = |it: &Server| -> u64 {
        call(&mut it.client(), "MEMORY USAGE s SAMPLES 0")[1..].parse().expect("a number")
    };
    wait_until("the stored chunks are freed", || memory(server) < memory(plain) * 6 / 10);
    let fields = ["tiered_archive_reads", "tiered_reads", "tiered_blocking_reads"];
    let without_reads =
        ["TS.GET s", "TS.REVRANGE s - + COUNT 5", "TS.RANGE s - + AGGREGATION count 9999999999999"];
    assert_eq!(growth(server, fields, || assert_same(server, plain, &without_reads)), [0; 3]);
    let [archive, device, blocking] =
        growth(server, fields, || assert_same(server, plain, &["TS.RANGE s - +"]));
    assert!((1..=10).contains(&archive) && device == 10 && blocking == 0, "{archive} {device}");
    assert_same(server, plain, &["TS.MRANGE - + FILTER a=b", "DEBUG DIGEST", "DUMP s"]);
    run_all(&mut server.client(), &["DEL s"]);
    wait_until("the segments are deleted", || segments(&storage).is_empty());
    wait_for_info(server, "tiered_archive_bytes", "0");
    wait_for_info(server, "tiered_used_bytes", "0");
}

#[test]
#[ignore = "slow"]
fn random_commands_on_stored_chunks_match_a_server_without_tiers() {
    let seed = std::env::var("TSUBAME_DIFF_SEED");
    let seed = seed.map_or_else(|_| rand::random(), |it| it.parse().expect("a number"));
    println!("seed {seed}");
    let (rng, storage) = (&mut StdRng::seed_from_u64(seed), Storage::directory());
    let (server, plain) =
        (&start(&storage, &["--tiered-storage-demote-all", "yes"]), &start_plain());
    for (name, aggregation) in [("twa", "twa 7"), ("var", "var.p 300"), ("max", "max 3")] {
        append(&[server, plain], "s", 0..0);
        let create = format!("TS.CREATE {name} CHUNK_SIZE 48 RETENTION 1500");
        assert_same(
            server,
            plain,
            &[&create, &format!("TS.CREATERULE s {name} AGGREGATION {aggregation}")],
        );
    }
    append(&[server, plain], "alone", 0..1000);
    append(&[server, plain], "s", 0..1000);
    for step in 0..300 {
        let key = ["s", "s", "alone", "max"][rng.random_range(0..4)];
        let [a, b] = [(); 2].map(|()| rng.random_range(0..1000 + 3 * step));
        let line = match rng.random_range(0..12) {
            0 => format!("TS.ADD {key} {a} {b}"),
            1 => format!("TS.MADD {key} {a} NaN {key} {b} NaN"),
            2 => format!("TS.MADD {key} {} 1 s {a} 2 alone {b} 3", 1000 + 3 * step),
            3 => format!("TS.DEL {key} {a} {}", a + b / 8),
            4 => format!("TS.ALTER {key} RETENTION {}", 900 + a),
            5 => format!("TS.RANGE {key} {a} + COUNT 9 AGGREGATION twa 50"),
            6 => format!("TS.REVRANGE {key} - {a} COUNT 200"),
            7 => "TS.RANGE var - + LATEST".to_owned(),
            8 => "TS.MRANGE - + AGGREGATION max,countNaN 100 FILTER a=b".to_owned(),
            9 => {
                "EVAL 0 | redis.call('RENAME', 'max', 'x') return redis.call('RENAME', 'x', 'max')"
                    .to_owned()
            }
            10 => format!(
                "EVAL 0 | return redis.call('TS.INFO', '{key}')[2] + redis.call('TS.DEL', 'alone', {a}, {a})"
            ),
            _ => format!("TS.INCRBY {key} 1 TIMESTAMP {}", 1000 + 3 * step),
        };
        assert_same(server, plain, &[&line]);
    }
    assert_same(server, plain, &["DEBUG DIGEST", "DEBUG RELOAD", "DEBUG DIGEST"]);
    assert!(info(server, "tiered_archive_reads") > 0);
}

/// The NaN sample closes the bucket. The number completes its line, which reads the bucket again.
#[test]
fn a_number_after_nan_in_one_command_loads_the_previous_bucket_of_twa() {
    let storage = Storage::directory();
    let (server, plain) = (&start(&storage, &[]), &start_plain());
    append(&[server, plain], "s", 0..0);
    assert_same(server, plain, &["TS.CREATE twa", "TS.CREATERULE s twa AGGREGATION twa 10000"]);
    append_archived(&[server, plain], "s", 4);
    wait_until_freed(server, "s");
    assert_same(server, plain, &["TS.MADD s 10000 NaN s 20000 1", "TS.RANGE twa - + LATEST"]);
}

#[test]
fn damaged_archive_gives_errors_and_a_restart_repairs_it() {
    let storage = Storage::directory();
    let (mut server, plain) = (start(&storage, AOF), &start_plain());
    append_archived(&[&server, plain], "s", 4);
    for path in segments(&storage) {
        let mut bytes = std::fs::read(&path).expect("the segment exists");
        bytes.iter_mut().step_by(300).for_each(|byte| *byte ^= 1);
        std::fs::write(path, bytes).expect("the segment is writable");
    }
    wait_until_freed(&server, "s");
    let client = &mut server.client();
    for line in [
        "TS.RANGE s - +",
        "TS.MRANGE - + FILTER a=b",
        "TS.MADD s 900 1 s 5 1",
        "TS.DEL s 5 9",
        "DUMP s",
    ] {
        let reply = call(client, line);
        assert!(reply.starts_with("-IOERR") && reply.contains("checksum"), "{line}: {reply:.200}");
    }
    assert!(call(client, "SAVE").starts_with('-'));
    segments(&storage).iter().for_each(|path| _ = std::fs::remove_file(path));
    assert!(call(client, "TS.RANGE s 5 5").contains("missing"));
    assert_same(&server, plain, &["TS.GET s", "TS.ADD s 1000 1", "TS.RANGE s 512 +"]);
    stop(&mut server, "SHUTDOWN NOSAVE");
    assert!(!starts_from_checkpoint(&mut server, &options(&storage, AOF)));
    assert_same(&server, plain, &["TS.RANGE s - +"]);
}

#[test]
fn checkpoint_keeps_the_segments_and_a_crash_leaves_none_behind() {
    let storage = Storage::directory();
    let (options, mut server, plain) =
        (options(&storage, AOF), start(&storage, AOF), &start_plain());
    append_archived(&[&server, plain], "s", 8);
    let recent = unix_ms() - 2 * HOUR_MS;
    append(&[&server, plain], "s", recent..recent + 300);
    assert_same(
        &server,
        plain,
        &["COPY s copy", "TS.CREATE sums", "TS.CREATERULE s sums AGGREGATION sum 9"],
    );
    append(&[&server, plain], "s", recent + 300..recent + 305);
    let uploaded = segments(&storage);
    stop(&mut server, "SHUTDOWN");
    assert!(starts_from_checkpoint(&mut server, &options));
    assert_same(
        &server,
        plain,
        &["DEBUG DIGEST", "TS.MRANGE - + FILTER a=b", "TS.GET sums LATEST"],
    );
    assert_eq!(segments(&storage), uploaded);

    server.kill();
    assert!(!starts_from_checkpoint(&mut server, &options));
    wait_until("the old segments are deleted", || uploaded.iter().all(|path| !path.exists()));
    wait_until("the chunks are archived again", || info(&server, "tiered_archive_chunks") >= 8);
    assert_same(&server, plain, &["DEBUG DIGEST"]);

    stop(&mut server, "SHUTDOWN");
    std::fs::remove_file(&segments(&storage)[0]).expect("the segment exists");
    assert!(!starts_from_checkpoint(&mut server, &options));
    assert_same(&server, plain, &["DEBUG DIGEST"]);
}

#[test]
fn server_with_a_copied_directory_uses_its_own_part_of_the_archive() {
    let storage = Storage::directory();
    let (mut original, mut copy) = (start(&storage, &[]), start_plain());
    let id = |server: &Server| std::fs::read(server.dir().join("dump.rdb.archive-id")).ok();
    let original_id = id(&original);
    copy.kill();
    for name in ["dump.rdb.archive-id", "dump.rdb.archive-origin"] {
        std::fs::copy(original.dir().join(name), copy.dir().join(name)).expect("the file exists");
    }
    copy.start_again(&options(&storage, &[]));
    let copy_id = id(&copy);
    assert_ne!(copy_id, original_id);
    for server in [&mut original, &mut copy] {
        server.kill();
        server.start_again(&options(&storage, &[]));
    }
    assert_eq!([id(&original), id(&copy)], [original_id, copy_id]);
}

/// The ID looks like the original, as after a copy of the whole disk.
#[test]
fn server_with_a_copied_directory_keeps_the_segments_of_the_original() {
    let storage = Storage::directory();
    let (original, plain, mut copy) = (&start(&storage, &[]), &start_plain(), start_plain());
    append_archived(&[original, plain], "s", 4);
    copy.kill();
    let name = "dump.rdb.archive-id";
    std::fs::copy(original.dir().join(name), copy.dir().join(name)).expect("the file exists");
    copy.start_again(&options(&storage, &[]));
    wait_until("the copy warns", || copy.log().contains("Another server also uses"));
    wait_for_storage_tests(&segments(&storage)[0].with_file_name("owner"));
    assert_same(original, plain, &["TS.RANGE s - +"]);
}

/// Both servers start from the same checkpoint, as after a copy of the whole disk.
#[test]
fn server_with_a_copied_checkpoint_keeps_the_segments_of_the_original() {
    let storage = Storage::directory();
    let (options, plain) = (options(&storage, &[]), &start_plain());
    let (mut original, mut copy) = (start(&storage, &[]), start_plain());
    append_archived(&[&original, plain], "s", 4);
    stop(&mut original, "SHUTDOWN SAVE");
    copy.kill();
    // A checkpoint identifies the RDB file by its inode.
    let paths = |name| (original.dir().join(name), copy.dir().join(name));
    let (from, to) = paths("dump.rdb");
    std::fs::hard_link(from, to).expect("the file exists");
    for (from, to) in ["dump.rdb.archive-id", "dump.rdb.tier-checkpoint", "tier"].map(paths) {
        std::fs::copy(from, to).expect("the file exists");
    }
    assert!(starts_from_checkpoint(&mut original, &options));
    assert!(starts_from_checkpoint(&mut copy, &options));
    let owner = segments(&storage)[0].with_file_name("owner");
    run_all(&mut copy.client(), &["DEL s"]);
    wait_for_storage_tests(&owner);
    assert_same(&original, plain, &["TS.RANGE s - +"]);

    copy.kill();
    run_all(&mut original.client(), &["DEL s"]);
    wait_until("the sole owner deletes the segments", || segments(&storage).is_empty());
}

/// The storage refuses a range that starts after the end of an object. That is not an outage.
#[test]
fn restart_repairs_a_truncated_segment() {
    let storage = Storage::directory();
    let (mut server, plain) = (start(&storage, AOF), &start_plain());
    append_archived(&[&server, plain], "s", 4);
    wait_until_freed(&server, "s");
    segments(&storage).iter().for_each(|path| std::fs::write(path, "").expect("it is writable"));
    let reply = call(&mut server.client(), "TS.RANGE s - +");
    assert!(reply.starts_with("-IOERR") && reply.contains("truncated"), "{reply:.200}");
    stop(&mut server, "SHUTDOWN NOSAVE");
    assert!(!starts_from_checkpoint(&mut server, &options(&storage, AOF)));
    assert_same(&server, plain, &["TS.RANGE s - +"]);
}

#[test]
fn replica_that_cannot_read_its_archive_for_a_write_requests_a_full_sync() {
    let storage = Storage::directory();
    let (primary, replica) = (&start_plain(), &start(&storage, &[]));
    append(&[primary], "s", 0..4 * CHUNK_SAMPLES + 1);
    replicaof(replica, primary);
    wait_for_info(replica, "tiered_archive_chunks", "4");
    wait_until_freed(replica, "s");
    segments(&storage).iter().for_each(|path| std::fs::remove_file(path).expect("it exists"));
    run_all(&mut primary.client(), &["TS.MADD s 5 42 s 9000 43"]);
    wait_until("the replica requests a full sync", || info(primary, "sync_full") == 2);
    wait_for(replica, primary);
    assert_same(replica, primary, &["TS.RANGE s - +"]);
}

/// No chunk of these series is large enough to move alone. Together they exceed `maxmemory`.
#[test]
fn series_of_small_chunks_moves_as_a_whole() {
    let server = &start_limited("16mb", &[]);
    let client = &mut server.client();
    let samples: String = (0..100 * 32).map(|time| format!(" s {time} 7")).collect();
    run_all(client, &["TS.CREATE s CHUNK_SIZE 48", &format!("TS.MADD{samples}")]);
    let series_bytes: u64 = call(client, "MEMORY USAGE s")[1..].parse().expect("a number");
    // A copy shares the chunks, so it takes only a third of that.
    assert!((0..4 * MAXMEMORY / series_bytes).any(|number| {
        run_all(client, &[&format!("COPY s {number}")]);
        info(server, "tiered_cold_keys") > 0
    }));
    assert_eq!(call(client, "TS.RANGE 0 - +"), call(client, "TS.RANGE s - +"));
}

#[test]
fn failing_archive_leaves_the_chunks_on_the_device() {
    let storage = Storage::directory();
    let obstacle = storage.dir.join("store");
    std::fs::write(&obstacle, "not a directory").expect("the directory is writable");
    let (server, plain) = (&start(&storage, &[]), &start_plain());
    append(&[server, plain], "s", 0..4 * CHUNK_SAMPLES + 1);
    wait_for_info(server, "tiered_archive_failing", "1");
    wait_until("an upload waits", || info(server, "tiered_archive_pending_bytes") > 0);
    wait_for_info(server, "tiered_stored_nodes", "4");
    assert_same(server, plain, &["TS.RANGE s - +"]);
    std::fs::remove_file(obstacle).expect("the file exists");
    wait_for_info(server, "tiered_archive_chunks", "4");
    wait_for_info(server, "tiered_archive_failing", "0");
    assert_same(server, plain, &["TS.RANGE s - +"]);
}

/// Makes the archive unreachable while `work` runs.
fn during_outage(storage: &Storage, work: impl FnOnce()) {
    let (store, away) = (storage.dir.join("store"), storage.dir.join("away"));
    std::fs::write(&away, "not a directory").expect("the directory is writable");
    // The server would create the directory again if its name were free for a moment.
    let exchange = || renameat_with(CWD, &store, CWD, &away, RenameFlags::EXCHANGE);
    exchange().expect("the archive exists");
    work();
    exchange().expect("both names exist");
    std::fs::remove_file(away).expect("the file exists");
}

#[test]
fn restart_during_an_outage_of_the_archive_keeps_the_checkpoint() {
    let storage = Storage::directory();
    let (options, mut server, plain) =
        (options(&storage, AOF), start(&storage, AOF), &start_plain());
    append_archived(&[&server, plain], "s", 8);
    stop(&mut server, "SHUTDOWN");
    during_outage(&storage, || {
        assert!(starts_from_checkpoint(&mut server, &options));
        assert!(call(&mut server.client(), "TS.RANGE s - +").starts_with("-IOERR"));
    });
    wait_for_info(&server, "tiered_archive_failing", "0");
    assert_same(&server, plain, &["TS.RANGE s - +"]);
}

#[test]
#[ignore = "slow"]
fn outage_of_the_archive_evicts_no_series() {
    let storage = Storage::directory();
    let limits = ["--maxmemory", "6mb", "--maxmemory-policy", "allkeys-lru"];
    let server = &start(&storage, &[&limits[..], &["--tiered-storage-size", "8mb"]].concat());
    append_archived(&[server], "s", 200);
    let (client, mut count) = (&mut server.client(), 1);
    let payload = client.call(&["DUMP", "s"]);
    let Reply::Bulk(payload) = payload else { panic!("{payload}") };
    let mut add_series = || {
        let reply = client.call(&[b"RESTORE", count.to_string().as_bytes(), b"0", &payload]);
        count += u64::from(reply.to_string() == "+OK");
        assert_eq!(info(server, "evicted_keys"), 0);
        reply.to_string()
    };
    during_outage(&storage, || while !add_series().starts_with("-OOM") {});
    wait_until("writes succeed again", || add_series() == "+OK");
    wait_for_info(server, "tiered_archive_chunks", &(count * 200).to_string());
    assert_eq!(info(server, "evicted_keys"), 0);
}

#[test]
fn late_sample_in_a_cold_chunk_delays_only_the_clients_of_its_key() {
    let storage = Storage::directory();
    let server = &start(&storage, &["--ts-archive-after", "0"]);
    append(&[server], "s", 0..4 * CHUNK_SAMPLES + 1);
    wait_until_freed(server, "s");
    set_faults(server, "read-stall 100");
    let writer = &mut server.client();
    send_all(writer, &["TS.ADD s 5 42"]);
    wait_for_info(server, "tiered_reads", "1");
    run_all(&mut server.client(), &["SET other 1"]);
    set_faults(server, "");
    assert_eq!(read(writer), ":5");
    assert_eq!(call(writer, "TS.RANGE s 5 5"), "[[:5, +42]]");
}

#[test]
fn queries_that_wait_for_cold_chunks_hold_no_lock_and_no_offload_thread() {
    let storage = Storage::directory();
    let server = &start(&storage, &["--ts-archive-after", "0"]);
    append(&[server], "s", 0..4 * CHUNK_SAMPLES + 1);
    wait_until_freed(server, "s");
    let client = &mut server.client();
    run_all(client, &["SETRANGE long 30000000 x"]);
    set_faults(server, "read-stall 100");
    let mut readers: Vec<_> = (0..4).map(|_| server.client()).collect();
    readers.iter_mut().for_each(|reader| send_all(reader, &["TS.RANGE s 0 0", "PING"]));
    wait_for_info(server, "tiered_reads", "4");
    run_all(client, &["TS.ADD s 9999 1", "TS.MGET FILTER a=b", "BITCOUNT long", "DEL s"]);
    set_faults(server, "");
    for reader in &mut readers {
        assert_eq!([read(reader), read(reader)], ["[[:0, +0]]", "+PONG"]);
    }
}

#[test]
fn archived_chunks_reach_replicas_rewritten_files_and_other_nodes() {
    let (storage, plain) = (Storage::directory(), &start_plain());
    let [source, target] = &[(); 2].map(|()| start(&storage, slots::OPTIONS));
    form_cluster(&[source, target]);
    append_archived(&[source, plain], "{b}s", 8);
    // The series then ends with an archived chunk.
    assert_same(source, plain, &["TS.DEL {b}s 1024 +", "TS.ALTER {b}s RETENTION 900"]);
    let id = node_text(target, "CLUSTER MYID");
    ok(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}"));
    await_state(target, "success");
    wait_for_info(source, "tiered_archive_bytes", "0");
    assert_same(target, plain, &["TS.RANGE {b}s - +"]);

    let more = [AOF, &["--aof-use-rdb-preamble", "no"]].concat();
    let (mut primary, replica) = (start(&storage, &more), &start(&storage, &[]));
    append_archived(&[&primary, plain], "s", 8);
    assert_same(&primary, plain, &["TS.DEL s 1024 +"]);
    replicaof(replica, &primary);
    wait_until("the replica archives", || info(replica, "tiered_archive_chunks") == 7);
    assert_same(&primary, plain, &["TS.ADD s 5 1", "TS.DEL s 200 300"]);
    wait_for(replica, &primary);
    assert_same(replica, plain, &["TS.RANGE s - +"]);
    let rewrites = info(&primary, "aof_rewrites");
    run_all(&mut primary.client(), &["BGREWRITEAOF"]);
    wait_for_info(&primary, "aof_rewrites", &(rewrites + 1).to_string());
    wait_for_info(&primary, "aof_rewrite_in_progress", "0");
    primary.kill();
    primary.start_again(&options(&storage, &more));
    assert_same(&primary, plain, &["TS.RANGE s - +"]);
}

#[test]
#[ignore = "needs SeaweedFS"]
fn s3_outage_fails_old_ranges_but_not_new_samples() {
    let mut storage = Storage::directory();
    let s3 = SeaweedFs::start(&mut storage);
    let (server, plain) = (&start(&storage, &[]), &start_plain());
    append_archived(&[server, plain], "s", 40);
    assert_same(server, plain, &["TS.RANGE s - +"]);
    drop(s3);
    let error = wait_for_error(server, "TS.RANGE s - +");
    assert!(error.starts_with("-IOERR") && error.contains("unreachable"), "{error}");
    assert_same(server, plain, &["TS.ADD s 9000 1", "TS.RANGE s 5120 +"]);
}

#[test]
fn offloaded_alter_updates_the_label_index() {
    let server = &start_demoting_all(&[]);
    append(&[server], "s", 0..4 * CHUNK_SAMPLES + 1);
    let client = &mut server.client();
    run_all(client, &["TS.ALTER s RETENTION 300"]);
    let alter = || run_all(client, &["TS.ALTER s LABELS a new"]);
    assert_eq!(growth(server, ["tiered_reads", "tiered_blocking_reads"], alter), [1, 0]);
    assert_eq!(call(client, "TS.QUERYINDEX a=new"), r#"["s"]"#);
    assert_eq!(call(client, "TS.QUERYINDEX a=b"), "[]");
}

/// A debug build also asserts that the index has no entry for the string.
#[test]
fn replacing_a_cold_series_removes_it_from_the_label_index() {
    let server = &start_demoting_all(&[]);
    let client = &mut server.client();
    for value in ["short".to_owned(), "x".repeat(1 << 20)] {
        run_all(client, &["DEL s", "TS.CREATE s LABELS a b", "TS.ADD s 1 1"]);
        wait_until("the series is cold", || info(server, "tiered_cold_keys") == 1);
        assert_eq!(call(client, "TS.QUERYINDEX a=b"), r#"["s"]"#);
        assert_eq!(client.call(&["SET", "s", &value]).to_string(), "+OK");
        assert_eq!(call(client, "TS.QUERYINDEX a=b"), "[]");
    }
}

#[test]
fn age_limit_without_a_device_does_not_prevent_a_start() {
    let server = Server::start_with_file("ts-tier-after 5\n");
    assert!(server.log().contains("ts-tier-after has no effect"));
}

#[test]
fn archive_requires_a_device() {
    let error = Server::startup_error(&["--ts-archive-url", "file:///archive"]);
    assert!(error.contains("ts-archive-url requires tiered-storage-path"), "{error}");
}

#[test]
#[ignore = "slow"]
fn range_of_a_tracking_client_lets_writers_continue_and_is_invalidated_afterwards() {
    let storage = Storage::directory();
    let server = &start(&storage, &["--ts-archive-after", "2147483647"]);
    let invalidation = r#"["invalidate", ["s"]]"#;
    append(&[server], "s", 0..4 * CHUNK_SAMPLES + 1);
    for (time, mode) in [(1000, "ON"), (1001, "ON BCAST")] {
        wait_until_freed(server, "s");
        let (reader, reads) = (&mut server.client(), info(server, "tiered_reads"));
        run_all(reader, &["HELLO 3", &format!("CLIENT TRACKING {mode}")]);
        set_faults(server, "read-stall 100");
        send_all(reader, &["TS.RANGE s 1 + AGGREGATION count 10000"]);
        wait_until("the query requests a read", || info(server, "tiered_reads") > reads);
        run_all(&mut server.client(), &[&format!("TS.ADD s {time} 1")]);
        set_faults(server, "");
        let [first, reply, last] = [(); 3].map(|()| read(reader));
        assert!(first.ends_with(invalidation) && last.ends_with(invalidation), "{first} {last}");
        assert!(reply.contains(&(time - 488).to_string()), "{reply}");
        // Without a write, the reply stays valid.
        assert!(
            call(reader, "TS.RANGE s 1 + AGGREGATION count 10000")
                .contains(&(time - 487).to_string())
        );
        assert_eq!(call(reader, "PING"), "+PONG");
    }
}

/// Imports all keys into a new cluster with the memory of [`start_limited`].
fn import(source: &Server) -> Server {
    let target = start_limited("128mb", slots::OPTIONS);
    succeed(&format!("create --replicas 0 {}", address(&target)));
    crate::tools::import::succeed(&target, source, "");
    target
}

/// Starts a server without tiered storage. The samples of its series `s` do not compress.
fn start_with_random_series(thousands: usize) -> Server {
    let (plain, rng) = (start_plain(), &mut StdRng::seed_from_u64(1));
    let (client, mut time) = (&mut plain.client(), 0);
    run_all(client, &["TS.CREATE s", "PEXPIRE s 9000000"]);
    for _ in 0..thousands {
        let mut sample = |_| {
            time += rng.random_range(1..1u64 << 43);
            format!(" s {time} {}", rng.random::<f64>())
        };
        run_all(client, &[&format!("TS.MADD{}", (0..1000).map(&mut sample).collect::<String>())]);
    }
    plain
}

/// The series does not fit beside its pieces, which fill the memory.
#[test]
#[ignore = "slow"]
fn series_moves_to_the_device_while_it_is_restored() {
    let (storage, plain) = (Storage::directory(), &start_with_random_series(330));
    let client = &mut plain.client();
    run_all(client, &["SAVE"]);
    let (file, mut restored) = (plain.dir().join("dump.rdb"), start_limited("128mb", &[]));
    storage.succeed(&format!("restore {} --to {}", file.display(), address(&restored)));
    assert_peak_below(&restored, MAXMEMORY + (1 << 20));
    assert_same(&restored, plain, &["DEBUG DIGEST"]);

    restored.kill();
    std::fs::copy(file, restored.dir().join("dump.rdb")).expect("the file exists");
    restored.start_again(&limited_options("128mb", &[]));
    assert_peak_below(&restored, MAXMEMORY + (4 << 20));
    assert_same(&restored, plain, &["DEBUG DIGEST"]);
}

/// Each value is larger than the memory. The series is in the file as pieces.
#[test]
#[ignore = "slow"]
fn aof_without_a_preamble_is_written_and_loaded_with_bounded_memory() {
    let plain = &start_with_random_series(600);
    let client = &mut plain.client();
    for number in 1..1000 {
        let element = format!("{number:08000}");
        run_all(client, &[&format!("RPUSH list {element}")]);
        run_all(client, &[&format!("XADD stream {number} f {element}")]);
    }
    run_all(client, &["SAVE"]);
    let mut server = start_limited("128mb", &[]);
    server.kill();
    std::fs::copy(plain.dir().join("dump.rdb"), server.dir().join("dump.rdb")).expect("a file");
    let no_preamble = ["--aof-use-rdb-preamble", "no"];
    server.start_again(&limited_options("128mb", &no_preamble));
    run_all(&mut server.client(), &["CONFIG SET appendonly yes"]);
    wait_for_info(&server, "aof_rewrites", "1");
    wait_for_info(&server, "aof_rewrite_in_progress", "0");
    assert_peak_below(&server, MAXMEMORY + (4 << 20));

    server.kill();
    server.start_again(&limited_options("128mb", &[AOF, &no_preamble].concat()));
    assert!(server.log().contains("DB loaded from append only file"));
    assert_peak_below(&server, MAXMEMORY + (4 << 20));
    assert_same(&server, plain, &["DEBUG DIGEST"]);
    // The log is enabled during this load, which must add nothing to it.
    let reload = || run_all(&mut server.client(), &["DEBUG LOADAOF", "WAITAOF 1 0 0"]);
    assert_eq!(growth(&server, ["aof_current_size"], reload), [0]);
    assert_same(&server, plain, &["DEBUG DIGEST"]);
}

#[test]
#[ignore = "slow"]
fn dump_pieces_returns_the_payload_as_of_its_first_call() {
    let server = &start_demoting_all(&["--list-max-listpack-size", "2"]);
    let client = &mut server.client();
    append(&[server], "s", 0..40 * CHUNK_SAMPLES + 1);
    let fill = "EVAL 0 | for n = 1, 200 do \
        redis.call('RPUSH', 'list', n) redis.call('XADD', 'stream', n, 'f', string.rep(n, 999)) end";
    run_all(
        client,
        &[fill, "XGROUP CREATE stream g 0", "XREADGROUP GROUP g c STREAMS stream >", "SET a b"],
    );
    for key in ["s", "list", "stream", "a"] {
        let (expected, mut payload) = (client.call(&["DUMP", key]), Vec::new());
        while let Reply::Bulk(piece) =
            client.call(&["DUMP-PIECES", key, &payload.len().to_string()])
            && !piece.is_empty()
        {
            payload.extend(piece);
            run_all(&mut server.client(), &[&format!("DEL {key}")]);
        }
        assert!(Reply::Bulk(payload) == expected, "{key}");
    }
    assert!(call(client, "DUMP-PIECES a 1").starts_with("-ERR no piece"));
}

#[test]
fn dump_pieces_holds_two_copies_at_most_and_only_for_the_key_that_was_checked() {
    let server = &start_demoting_all(&[]);
    append(&[server], "s", 0..4 * CHUNK_SAMPLES + 1);
    let mut clients = [server.client(), server.client(), server.client()];
    let start = |client: &mut Client| match client.call(&["DUMP-PIECES", "s", "0"]) {
        Reply::Bulk(piece) => piece.len(),
        reply => panic!("{reply:?}"),
    };
    wait_until("the series has stored nodes", || start(&mut clients[0]) < 100);
    let offset = start(&mut clients[1]);
    let reply = call(&mut clients[2], "DUMP-PIECES s 0");
    assert!(reply.starts_with("-TRYAGAIN"), "{reply:.100}");
    assert!(call(&mut clients[1], &format!("DUMP-PIECES t {offset}")).starts_with("-ERR no piece"));
    call(&mut clients[1], "RESET");
    assert!(call(&mut clients[1], &format!("DUMP-PIECES s {offset}")).starts_with("-ERR no piece"));
    start(&mut clients[2]);
}

#[test]
#[ignore = "slow"]
fn import_reads_a_value_that_is_too_large_for_dump() {
    let source = &start_limited("128mb", &[]);
    let client = &mut source.client();
    for number in 0..2500 {
        run_all(client, &[&format!("XADD stream * f {number:010000}")]);
    }
    run_all(client, &["XGROUP CREATE stream g 0", "SET small 1"]);
    assert!(call(client, "DUMP stream").starts_with("-OOM"));
    let target = &import(source);
    [source, target].into_iter().for_each(assert_bounded);
    assert_same(target, source, &["DEBUG DIGEST", "XINFO GROUPS stream"]);
}
