//! Tests `rdb-format native`. See `docs/internals/native-snapshots.md`.

use std::fs;
use std::process::Command;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_config::Config;
use tsubame_storage::keyspace::FromConfig;
use tsubame_storage::rdb::{
    self, Decoded, Encoder, Item, NATIVE_FORMAT, NATIVE_MAGIC, Parser, RdbError, SharedData,
};
use tsubame_types::Limits;

use crate::memory::fits_again::run_all;
use crate::support::commands::{assert_replies, call, info, start};
use crate::support::lock_holder::wait_for_bgsave;
use crate::support::{Client, DEMOTE_ALL, Server, redis, wait_until};

const NATIVE: [&str; 4] = ["--rdb-format", "native", "--enable-debug-command", "yes"];
const FAR_MS: &str = "9000000000000";

/// Starts a server that has every compact form, a long list and a long stream.
fn start_with_data(options: &[&str]) -> Server {
    let server = start(&[&NATIVE[..], &["--compact-all", "yes"], options].concat());
    let client = &mut server.client();
    let text =
        |n: usize, count: usize| format!("order:{n};status:awaiting_dispatch;").repeat(count);
    let run = |client: &mut Client, lines: Vec<String>| {
        let words = |line: String| line.split(' ').map(String::from).collect();
        run_all(client, &Vec::from_iter(lines.into_iter().map(words)));
    };
    wait_until("a dictionary is in use", || {
        run(client, (0..40).map(|n| format!("SET sample:{n} {}", text(n, 20))).collect());
        info(client, "memory", "compressed_strings") == "40"
    });
    for n in 0..8 {
        let lines = [
            format!("SET string:{n} {} PXAT {FAR_MS}", text(n, 5)),
            format!("SET integer:{n} {n}"),
            format!("RPUSH list:{n} a {n} c"),
            format!("SADD set:{n} a b {n}"),
            format!("SADD integers:{n} 1 70000 -{}", n + 1),
            format!("ZADD zset:{n} 1.5 a {n} b -inf c"),
            format!("HSET unique:{n} field{n} 1"),
            format!("HSET row:{n} first_name ann last_name lee visits {n}"),
            format!("HSET job:{n} name mail attempts {n} data {}", text(n, 4)),
            format!("HSET page:{n} title short number {n} body {}", text(n, 90)),
            format!("HSETEX session:{n} PXAT {FAR_MS} FIELDS 2 user {n} cart {}", text(n, 1)),
            format!("HSET session:{n} permanent{} 1", n % 2),
            format!("BLESS SET row:{n} NO-EVICT"),
        ];
        run(client, lines.into());
    }
    run(client, (0..1200).map(|n| format!("RPUSH queue {}", text(n, 6))).collect());
    run(client, (1..1800).map(|n| format!("XADD events {n}-1 event {}", text(n, 4))).collect());
    let lines = ["XGROUP CREATE events g 0", "XREADGROUP GROUP g c COUNT 3 STREAMS events >"];
    run(client, lines.map(String::from).into());
    run(client, (1..9).map(|n| format!("XDEL events {}-1", 100 * n)).collect());
    server
}

/// Returns the contents, and what `DEBUG DIGEST` omits.
fn state(server: &Server) -> Vec<String> {
    let lines = [
        "DEBUG DIGEST",
        "BLESS GET row:1",
        "PEXPIRETIME string:1",
        "HPEXPIRETIME session:1 FIELDS 2 user permanent1",
        "HGET page:1 title",
        "XPENDING events g",
    ];
    lines.map(|line| call(&mut server.client(), line)).into()
}

/// `DBSIZE` makes the transaction take the barrier. Otherwise `INFO` could miss a node that another
/// worker is moving to a new prefix.
fn compression(server: &Server) -> [u64; 3] {
    let client = &mut server.client();
    assert_replies(client, &[("MULTI", "+OK"), ("DBSIZE", "+QUEUED"), ("INFO memory", "+QUEUED")]);
    let text = call(client, "EXEC");
    ["compressed_strings:", "compressed_hashes:", "compressed_nodes:"].map(|field| {
        let (_, rest) = text.split_once(field).expect("INFO has the field");
        let digits = String::from_iter(rest.chars().take_while(char::is_ascii_digit));
        digits.parse().expect("a number")
    })
}

fn save(server: &Server) -> Vec<u8> {
    assert_eq!(call(&mut server.client(), "SAVE"), "+OK");
    fs::read(server.dir().join("dump.rdb")).expect("the file exists")
}

/// Returns whether the tool has succeeded, and its output.
fn run_tool(server: &Server, line: &str) -> (bool, String) {
    let mut tool = Command::new(Server::binary());
    let output = tool.args(line.split(' ')).current_dir(server.dir()).output().expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text)
}

#[test]
fn restart_keeps_the_data_and_its_compression() {
    let mut server = start_with_data(&[]);
    // A snapshot decompresses the nodes that still have a prefix which the deletions have retired.
    let client = &mut server.client();
    wait_until("no node waits", || info(client, "memory", "compression_pending_bytes") == "0");
    let before = (state(&server), compression(&server));
    assert!(before.1.iter().all(|count| *count > 0), "{before:?}");
    assert!(save(&server).starts_with(NATIVE_MAGIC));
    let (is_valid, report) = run_tool(&server, "check-rdb dump.rdb");
    assert!(is_valid && report.contains("hash               40 keys"), "{report}");
    server.restart(&NATIVE);
    assert_eq!((state(&server), compression(&server)), before);
}

#[test]
fn load_applies_the_limits_of_the_encodings_and_drops_what_has_expired() {
    let mut server = start_with_data(&[]);
    let client = &mut server.client();
    assert_replies(
        client,
        &[
            ("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"),
            ("PEXPIRE string:2 1", ":1"),
            ("HPEXPIRE session:2 1 FIELDS 1 user", "[:1]"),
        ],
    );
    let keys = call(client, "DBSIZE")[1..].parse::<u64>().expect("a number");
    save(&server);
    let limits = "--hash-max-listpack-entries 2 --set-max-listpack-entries 2 \
                  --set-max-intset-entries 2 --zset-max-listpack-entries 2 --list-max-listpack-size 2";
    server.restart(&Vec::from_iter(limits.split(' ')));
    assert_replies(
        &mut server.client(),
        &[
            ("OBJECT ENCODING row:1", "\"hashtable\""),
            ("OBJECT ENCODING set:1", "\"hashtable\""),
            ("OBJECT ENCODING integers:1", "\"hashtable\""),
            ("OBJECT ENCODING zset:1", "\"skiplist\""),
            ("OBJECT ENCODING list:1", "\"quicklist\""),
            ("HLEN session:2", ":2"),
            ("DBSIZE", &format!(":{}", keys - 1)),
        ],
    );
}

#[test]
fn snapshot_has_the_values_from_before_later_writes() {
    let mut server = start_with_data(&["--rdb-key-save-delay", "2000"]);
    let (before, client) = (state(&server), &mut server.client());
    assert_eq!(call(client, "BGSAVE"), "+Background saving started");
    for n in 0..100 {
        for line in ["LPOP queue 7", "LSET queue -500 x", "XTRIM events MAXLEN ~ 900", "DEL job:1"]
        {
            call(client, line);
        }
        call(client, &format!("XDEL events {}-1", 900 + 7 * n));
    }
    assert_eq!(call(client, "FLUSHDB"), "+OK");
    wait_for_bgsave(client);
    server.kill();
    server.start_again(&NATIVE);
    assert_eq!(state(&server), before);
}

#[test]
fn aof_base_is_native_and_can_be_converted_in_place() {
    let mut server = start_with_data(&["--appendonly", "yes"]);
    let client = &mut server.client();
    call(client, "BGREWRITEAOF");
    let base = "appendonlydir/appendonly.aof.2.base.rdb";
    wait_until("the rewrite has ended", || {
        server.dir().join(base).exists()
            && info(client, "persistence", "aof_rewrite_in_progress") == "0"
    });
    assert_eq!(call(client, "SET after rewrite"), "+OK");
    let (before, options) = (state(&server), [&NATIVE[..], &["--appendonly", "yes"]].concat());
    for magic in [NATIVE_MAGIC, b"REDIS0012"] {
        assert!(fs::read(server.dir().join(base)).expect("it exists").starts_with(magic));
        let (is_valid, report) =
            run_tool(&server, "check-aof appendonlydir/appendonly.aof.manifest");
        assert!(is_valid, "{report}");
        server.restart(&options);
        assert_eq!(state(&server), before);
        let (is_converted, report) = run_tool(&server, &format!("convert-rdb {base} {base}"));
        assert_eq!(is_converted, magic == NATIVE_MAGIC, "{report}");
    }
}

#[test]
fn only_a_replica_with_the_same_setting_gets_a_native_snapshot() {
    let primary = start_with_data(&["--repl-diskless-sync-delay", "0"]);
    let cases = [
        ("native", "native", "disabled", "TSUBAME"),
        ("native", "native", "swapdb", "TSUBAME"),
        ("native", "auto", "disabled", "REDIS"),
        ("auto", "native", "disabled", "REDIS"),
    ];
    for (format, replica_format, load, magic) in cases {
        assert_eq!(call(&mut primary.client(), &format!("CONFIG SET rdb-format {format}")), "+OK");
        let replica = start(&[
            "--rdb-format",
            replica_format,
            "--repl-diskless-load",
            load,
            "--save",
            "3600 1",
        ]);
        let client = &mut replica.client();
        assert_eq!(call(client, "SET old data"), "+OK");
        call(client, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
        wait_until("the link is up", || info(client, "replication", "master_link_status") == "up");
        assert_eq!(state(&replica), state(&primary));
        let file =
            fs::read(replica.dir().join("dump.rdb")).expect("the replica keeps the snapshot");
        assert!(file.starts_with(magic.as_bytes()), "{format} {replica_format} {load}");
    }
}

#[test]
fn backups_are_standard_and_a_restore_names_the_remedy() {
    let (source, target) = (start_with_data(&["--repl-diskless-sync-delay", "0"]), start(&[]));
    save(&source);
    let (from, to) = (format!("127.0.0.1:{}", source.port), format!("127.0.0.1:{}", target.port));
    let (is_restored, report) = run_tool(&source, &format!("backup restore dump.rdb --to {to}"));
    assert!(!is_restored && report.contains("tsubame convert-rdb"), "{report}");
    for line in
        [format!("backup create store --from {from}"), format!("backup restore store --to {to}")]
    {
        let (has_succeeded, report) = run_tool(&source, &line);
        assert!(has_succeeded, "{report}");
    }
    assert_eq!(state(&target), state(&source));
}

#[test]
fn tiered_storage_refuses_the_setting_but_loads_the_file() {
    const REASON: &str = "rdb-format native is not supported with tiered storage";
    assert!(Server::startup_error(&[DEMOTE_ALL, &NATIVE].concat()).contains(REASON));
    let mut server = start_with_data(&[]);
    let before = state(&server);
    save(&server);
    server.restart(&[DEMOTE_ALL, &NATIVE[2..]].concat());
    assert_eq!(state(&server), before);
    assert!(call(&mut server.client(), "CONFIG SET rdb-format native").contains(REASON));
}

#[test]
fn dictionaries_and_prefixes_can_be_omitted() {
    let mut server = start_with_data(&["--rdb-save-dictionaries", "no", "--rdbcompression", "no"]);
    call(&mut server.client(), "XTRIM events MINID 1000");
    let (before, file) = (state(&server), save(&server));
    let has = |text: &str| file.windows(text.len()).any(|it| it == text.as_bytes());
    assert!(has("order:1799;") && !has("tsubame-dictionary"));
    server.restart(&NATIVE);
    assert_eq!(state(&server), before);
}

#[test]
#[ignore = "needs Redis"]
fn redis_8_refuses_the_file_and_loads_the_converted_one() {
    let (server, mut peer) = (start_with_data(&[]), Server::start_binary(&redis(), &[]));
    peer.kill();
    fs::write(peer.dir().join("dump.rdb"), save(&server)).expect("the directory exists");
    peer.spawn_again(&[]);
    wait_until("Redis exits", || peer.has_exited());
    assert!(peer.log().contains("Wrong signature"), "{}", peer.log());
    assert!(run_tool(&peer, "convert-rdb dump.rdb dump.rdb").0);
    peer.start_again(&[]);
    for line in
        ["DBSIZE", "GET string:3", "LRANGE queue 0 -1", "XRANGE events - +", "HGET job:2 data"]
    {
        assert_eq!(call(&mut peer.client(), line), call(&mut server.client(), line), "{line}");
    }
}

/// Decodes a file, and uses each value. Returns the number of keys.
fn decode(file: &[u8], verifies: bool, limits: &Limits) -> Result<usize, RdbError> {
    let (mut parser, mut shared) = (Parser::new(file).accepting_native(), SharedData::default());
    parser.version()?;
    if !verifies {
        parser = parser.without_checksum();
    }
    let mut keys = 0;
    let mut check = |decoded| {
        let Decoded::Entry(entry) = decoded else { return };
        let encoder = Encoder { format: NATIVE_FORMAT, compress: false };
        let payload = rdb::dump(&encoder, entry.expanded().value()).expect("it holds all values");
        assert!(rdb::restore(&payload, b"key", None, limits, 0, true).is_ok(), "{entry:?}");
        keys += 1;
    };
    loop {
        match parser.next()? {
            Item::Extension(extension, value) => shared.add(extension, &value)?,
            Item::Key(record) => check(record.decode(limits, 0)?),
            Item::Block(mut block) => {
                while let Some((decoded, _)) = block.decode_next(&shared, limits, 0)? {
                    check(decoded);
                }
            }
            Item::End => return Ok(keys),
            _ => {}
        }
    }
}

/// Without the checksums, damage can go unnoticed, but it must not yield an unusable value.
#[test]
fn damage_is_an_error_and_never_a_panic() {
    let (server, seed) = (start_with_data(&[]), rand::random());
    println!("seed {seed}");
    let (rng, limits) = (&mut StdRng::seed_from_u64(seed), Limits::from_config(&Config::default()));
    let with_nodes = save(&server);
    assert_eq!(call(&mut server.client(), "DEL queue events"), ":2");
    for (file, keys, rounds) in [(with_nodes, 130, 60), (save(&server), 128, 1000)] {
        assert_eq!(decode(&file, true, &limits).ok(), Some(keys));
        let unsigned = [&file[..file.len() - 8], &[0; 8]].concat();
        assert!(decode(&unsigned, true, &limits).is_err());
        for _ in 0..rounds {
            let (mut damaged, at) = (file.clone(), rng.random_range(0..file.len()));
            damaged[at] ^=
                if rng.random() { 1 << rng.random_range(0..8) } else { rng.random_range(1..=255) };
            assert!(decode(&damaged, true, &limits).is_err(), "byte {at}");
            _ = decode(&damaged, false, &limits);
        }
    }
}
