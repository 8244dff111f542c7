//! Tests that the AOF preserves writes however the server terminates. Expectations that do not
//! involve threads or Tsubame's own `INFO` fields also hold for Valkey 9.1.

use std::fs::{self, OpenOptions};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::support::commands::{assert_replies, call, info, start, wait_for_blocked};
use crate::support::{AS_VALKEY, Client, Reply, Server, valkey, wait_until};

/// A temporary data directory that outlives the servers that use it.
struct AofDir(PathBuf);

impl AofDir {
    fn new() -> Self {
        static NEXT_ID: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let path =
            std::env::temp_dir().join(format!("tsubame-aof-{}-{number}", std::process::id()));
        fs::create_dir_all(path.join("appendonlydir"))
            .expect("the temporary directory should be writable");
        Self(path)
    }

    fn options<'a>(&'a self, extra: &[&'a str]) -> Vec<&'a str> {
        let dir = self.0.to_str().expect("valid UTF-8");
        let common = ["--dir", dir, "--appendonly", "yes", "--enable-debug-command", "yes"];
        [&common, extra].concat()
    }

    fn start(&self, extra: &[&str]) -> Server {
        Server::start(&self.options(extra))
    }

    fn start_valkey(&self, binary: &Path, extra: &[&str]) -> Server {
        Server::start_binary(binary, &self.options(extra))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join("appendonlydir").join(name)
    }

    fn manifest(&self) -> String {
        fs::read_to_string(self.file("appendonly.aof.manifest")).expect("the manifest should exist")
    }

    fn removed_tails(&self) -> Vec<String> {
        let files = fs::read_dir(self.file("")).expect("an AOF").flatten().map(|it| it.path());
        let copies = files.filter(|it| it.to_string_lossy().contains(".tail-"));
        copies.flat_map(fs::read_to_string).collect()
    }

    /// Writes an AOF that consists of the given incremental files and has no base file.
    fn write_increments(&self, increments: &[&str]) {
        let mut manifest = String::new();
        for (index, content) in increments.iter().enumerate() {
            let name = format!("a.{}.incr.aof", index + 1);
            fs::write(self.file(&name), content).expect("the directory should exist");
            manifest.push_str(&format!("file {name} seq {} type i\n", index + 1));
        }
        fs::write(self.file("appendonly.aof.manifest"), manifest)
            .expect("the directory should exist");
    }
}

impl Drop for AofDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A batch used to end only at a command outside a transaction, so it could hold the whole file.
#[test]
fn replay_of_transactions_takes_less_memory_than_the_file() {
    const ROUNDS: usize = 16_000;
    let [multi, exec] = ["MULTI", "EXEC"].map(encode_command);
    let writes = encode_command("INCR n") + &encode_command(&format!("SET a {:02000}", 0));
    let load = |content: &str| {
        let dir = AofDir::new();
        dir.write_increments(&[content]);
        let server = dir.start(&["--threads", "2", "--huge-pages", "no", "--maxmemory", "32mb"]);
        (call(&mut server.client(), "INCRBY n 0"), server.peak_rss())
    };
    let (_, idle_bytes) = load(&writes);
    let all = writes.repeat(ROUNDS);
    for (name, content, count) in [
        ("short transactions", format!("{multi}{writes}{exec}").repeat(ROUNDS), ROUNDS),
        ("one transaction", format!("{multi}{all}{exec}{multi}{writes}"), ROUNDS),
        ("an incomplete transaction", format!("{writes}{multi}{all}"), 1),
    ] {
        let (reply, peak_bytes) = load(&content);
        assert_eq!(reply, format!(":{count}"), "{name}");
        let growth = peak_bytes.saturating_sub(idle_bytes);
        assert!(growth < content.len() as u64 / 2, "{name}: {growth} bytes");
    }
}

/// Encodes a command as it appears in the AOF.
fn encode_command(line: &str) -> String {
    let mut request = Vec::new();
    crate::support::encode(&mut request, &line.split(' ').collect::<Vec<_>>());
    String::from_utf8(request).expect("valid UTF-8")
}

fn kill(server: &mut Server) {
    let pid = server.pid().to_string();
    let killed = Command::new("kill").args(["-9", &pid]).status().expect("kill runs");
    assert!(killed.success());
    wait_until("the server has exited", || server.has_exited());
}

/// Writes values of several types, some with expiry times, to two databases.
fn fill(client: &mut Client) {
    let numbers: Vec<String> = (0..200).map(|n| n.to_string()).collect();
    for db in ["0", "5"] {
        assert_replies(
            client,
            &[
                (&format!("SELECT {db}"), "+OK"),
                ("SET int 12345", "+OK"),
                ("SET short x PX 100000000", "+OK"),
                ("ZADD zset 1.5 a inf b -3 c", ":3"),
                ("HSET hash a 1 b 2 c 3", ":3"),
                ("HPEXPIRE hash 100000000 FIELDS 2 a b", "[:1, :1]"),
            ],
        );
        client.call(&["SET", "long", &"tsubame ".repeat(50_000)]);
        for command in ["RPUSH", "SADD"] {
            client.call(&[&[command.to_owned(), command.to_owned()], &numbers[..]].concat());
        }
    }
    assert_replies(client, &[("SELECT 0", "+OK")]);
}

/// Reads the data that [`fill`] and later writes created. Digests cannot be used, because they
/// differ between server implementations.
fn contents(client: &mut Client) -> Vec<String> {
    let mut found = Vec::new();
    for db in ["0", "5", "7"] {
        assert_replies(client, &[(&format!("SELECT {db}"), "+OK")]);
        for line in [
            "DBSIZE",
            "MGET int short long round",
            "PEXPIRETIME short",
            "ZRANGE zset 0 -1 WITHSCORES",
            "HMGET hash a b c",
            "HPEXPIRETIME hash FIELDS 3 a b c",
            "LRANGE RPUSH 0 -1",
            "LRANGE x 0 -1",
        ] {
            found.push(call(client, line));
        }
        let Reply::Array(mut members) = client.call(&["SMEMBERS", "SADD"]) else {
            panic!("expected an array from SMEMBERS")
        };
        members.sort();
        found.push(Reply::Array(members).to_string());
    }
    found
}

const ACCOUNTS: u32 = 200;
pub(super) const CLIENTS: usize = 4;

/// The last counter value that the server acknowledged to each client.
#[derive(Default)]
pub(super) struct AckedCounts([AtomicU64; CLIENTS]);

impl AckedCounts {
    pub(super) fn get(&self) -> [u64; CLIENTS] {
        self.0.each_ref().map(|count| count.load(Ordering::SeqCst))
    }
}

/// Increments a counter and transfers amounts between accounts, using transactions and scripts,
/// until the connection fails.
pub(super) fn write_until_disconnected(
    port: u16,
    mut rng: StdRng,
    number: usize,
    acked: &AckedCounts,
) {
    const MOVE: &str =
        "redis.call('DECRBY', KEYS[1], ARGV[2]) redis.call('INCRBY', ARGV[1], ARGV[2])";
    let Ok(mut client) = Client::connect(port) else { return };
    let mut send = |args: &[&str]| {
        client.send(args).and_then(|()| client.read()).map(|reply| reply.to_string())
    };
    loop {
        let [from, to] = [(); 2].map(|()| format!("account:{}", rng.random_range(0..ACCOUNTS)));
        let amount = rng.random_range(1..100).to_string();
        let moved = if rng.random() {
            send(&["EVAL", MOVE, "1", &from, &to, &amount])
        } else {
            send(&["MULTI"])
                .and_then(|_| send(&["DECRBY", &from, &amount]))
                .and_then(|_| send(&["INCRBY", &to, &amount]))
                .and_then(|_| send(&["EXEC"]))
        };
        let counted = moved.and_then(|_| send(&["INCR", &format!("count:{number}")]));
        let Ok(counted) = counted else { return };
        let count = counted.strip_prefix(':').and_then(|n| n.parse().ok()).expect("a number");
        acked.0[number].store(count, Ordering::SeqCst);
    }
}

/// Checks that no acknowledged write is missing and that no transaction or script was applied
/// partially.
pub(super) fn check_loaded(server: &Server, acked: [u64; CLIENTS], seed: u64) {
    let client = &mut server.client();
    for (number, acked) in acked.into_iter().enumerate() {
        let reply = call(client, &format!("GET count:{number}"));
        let count: u64 = reply.trim_matches('"').parse().unwrap_or(0);
        assert!(
            count >= acked,
            "client {number}: {acked} was acknowledged, but {count} was loaded; seed {seed}"
        );
    }
    let accounts: Vec<String> = (0..ACCOUNTS).map(|n| format!("account:{n}")).collect();
    let Reply::Array(amounts) = client.call(&[&["MGET".to_owned()], &accounts[..]].concat()) else {
        panic!("expected an array from MGET")
    };
    let amount = |reply: &Reply| reply.to_string().trim_matches('"').parse::<i64>().unwrap_or(0);
    assert_eq!(amounts.iter().map(amount).sum::<i64>(), 0, "seed {seed}");
}

/// Runs the write load, calls `during_load` a random number of times, and kills the server under
/// load. Returns the last result of `during_load` and the acknowledged counts.
fn crash_under_load<T>(
    mut server: Server,
    seed: u64,
    mut during_load: impl FnMut(&AckedCounts) -> T,
) -> (T, [u64; CLIENTS]) {
    let acked = AckedCounts::default();
    let mut rng = StdRng::seed_from_u64(seed);
    let rounds = rng.random_range(2..12);
    let last = std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let (rng, acked, port) = (StdRng::from_rng(&mut rng), &acked, server.port);
            scope.spawn(move || write_until_disconnected(port, rng, number, acked));
        }
        wait_until("all clients are writing", || acked.get().iter().all(|count| *count > 0));
        let mut last = during_load(&acked);
        for _ in 1..rounds {
            std::thread::sleep(Duration::from_millis(rng.random_range(1..60)));
            last = during_load(&acked);
        }
        kill(&mut server);
        last
    });
    (last, acked.get())
}

#[test]
fn crash_loses_no_acknowledged_write() {
    for (threads, policy) in [
        ("1", "always"),
        ("2", "always"),
        ("4", "always"),
        // Only the process dies, so these policies lose nothing either.
        ("1", "everysec"),
        ("2", "everysec"),
        ("4", "no"),
    ] {
        let aof_dir = AofDir::new();
        let options = ["--threads", threads, "--appendfsync", policy];
        // Crash twice, so that the second run appends to a file that was loaded.
        let mut acked = [0; CLIENTS];
        for _ in 0..2 {
            let seed = rand::random();
            let server = aof_dir.start(&options);
            check_loaded(&server, acked, seed);
            acked = crash_under_load(server, seed, |_| ()).1;
        }
        check_loaded(&aof_dir.start(&options), acked, 0);
    }
}

/// While a slow disk blocks one worker's write, clients of other workers get no reply until the
/// file has their writes too.
#[test]
fn reply_waits_until_the_write_is_in_the_file() {
    let aof_dir = AofDir::new();
    aof_dir.write_increments(&[""]);
    // A FIFO simulates a slow disk: it accepts little data until the test reads from it.
    let path = aof_dir.file("a.1.incr.aof");
    fs::remove_file(&path).expect("the file should exist");
    assert!(Command::new("mkfifo").arg(&path).status().is_ok_and(|status| status.success()));
    let mut disk =
        OpenOptions::new().read(true).write(true).open(&path).expect("the FIFO should exist");
    let server = aof_dir.start(&["--threads", "2", "--appendfsync", "no"]);
    let mut first = server.client();
    let others: Vec<_> = (0..6).map(|_| server.client()).collect();
    const PREFIX_LEN: usize = 4096;
    let large_value = "x".repeat(1 << 20);
    first.send(&["SET", "giant", &large_value]).expect("the request should be sent");
    disk.read_exact(&mut [0; PREFIX_LEN]).expect("the worker should start writing");
    let count = |mut client: Client| std::thread::spawn(move || client.call(&["INCR", "n"]));
    let others: Vec<_> = others.into_iter().map(count).collect();
    // Leave time for a premature reply to arrive.
    std::thread::sleep(Duration::from_millis(300));
    let replied = others.iter().filter(|other| other.is_finished()).count();
    disk.read_exact(&mut vec![0; large_value.len() - PREFIX_LEN])
        .expect("the rest of the value should be written");
    first.read().expect("a reply");
    others.into_iter().for_each(|other| drop(other.join().expect("a reply")));
    assert_eq!(replied, 0);
}

/// Simulates a power failure by truncating the AOF to the size that `INFO` reports as fsynced.
#[test]
#[ignore = "slow"]
fn power_failure_loses_no_fsynced_write() {
    for policy in ["always", "everysec"] {
        let (aof_dir, seed) = (AofDir::new(), rand::random());
        let server = aof_dir.start(&["--threads", "2", "--appendfsync", policy]);
        let mut watcher = server.client();
        let mut synced = || -> u64 {
            info(&mut watcher, "persistence", "aof_synced_size").parse().expect("a number")
        };
        let (port, is_strict) = (server.port, policy == "always");
        let mut control = Client::connect(port).expect("the server should accept the connection");
        let ((bytes, acked), _) = crash_under_load(server, seed, |acked| {
            let acked = acked.get();
            if !is_strict {
                // Wait for an fsync of all writes so far. The other clients do not wait for it.
                call(&mut control, "SET mark 1");
                assert_eq!(call(&mut control, "WAITAOF 1 0 60000"), "[:1, :0]");
            }
            (synced(), acked)
        });
        let file = aof_dir.file("appendonly.aof.1.incr.aof");
        let file = OpenOptions::new().write(true).open(file).expect("the file should exist");
        file.set_len(bytes).expect("the file should be truncated");
        check_loaded(&aof_dir.start(&[]), acked, seed);
    }
}

#[test]
fn rewrite_preserves_the_data() {
    for preamble in ["yes", "no"] {
        let (aof_dir, seed) = (AofDir::new(), rand::random());
        let options =
            ["--threads", "2", "--appendfsync", "always", "--aof-use-rdb-preamble", preamble];
        let server = aof_dir.start(&options);
        let mut control = server.client();
        let mut rewrites = 0;
        let (_, acked) = crash_under_load(server, seed, |_| {
            rewrites += usize::from(call(&mut control, "BGREWRITEAOF").starts_with('+'));
        });
        assert!(rewrites > 0);
        let server = aof_dir.start(&options);
        check_loaded(&server, acked, seed);
        let client = &mut server.client();
        fill(client);
        let digest = call(client, "DEBUG DIGEST");
        let base = aof_dir.manifest().lines().next().map(str::to_owned);
        call(client, "BGREWRITEAOF");
        wait_until("the base file is replaced", || {
            aof_dir.manifest().lines().next() != base.as_deref()
        });
        wait_until("the history files are removed", || !aof_dir.manifest().contains("type h"));
        assert_replies(client, &[("DEBUG LOADAOF", "+OK")]);
        assert_eq!(call(client, "DEBUG DIGEST"), digest);
        drop(server);
        assert_eq!(call(&mut aof_dir.start(&options).client(), "DEBUG DIGEST"), digest);
    }
}

/// After `CONFIG SET dir` and a rewrite, a restart finds all data in the new directory.
#[test]
fn rewrite_uses_the_current_dir() {
    let dirs = [AofDir::new(), AofDir::new()];
    let [old, new] = dirs.each_ref().map(|aof_dir| aof_dir.0.to_str().expect("valid UTF-8"));
    let mut server = dirs[0].start(&["--enable-protected-configs", "yes"]);
    let client = &mut server.client();
    let move_to = |client: &mut Client, aof_dir: &str| {
        client.call(&["CONFIG", "SET", "dir", aof_dir]);
        assert_replies(client, &[("INCR moves", ":1"), ("DECR moves", ":0")]);
        call(client, "BGREWRITEAOF");
        wait_until("the rewrite ends", || {
            let running = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
            running.iter().all(|field| info(client, "persistence", field) == "0")
        });
        assert_eq!(info(client, "persistence", "aof_last_bgrewrite_status"), "ok");
    };
    assert_replies(client, &[("SET a 1", "+OK")]);
    move_to(client, new);
    assert_replies(client, &[("SET b 2", "+OK")]);
    // Switch back and forth: the files left in a directory from earlier are stale.
    move_to(client, old);
    move_to(client, new);
    assert_replies(client, &[("SET c 3", "+OK")]);
    kill(&mut server);
    for (aof_dir, found) in [(&dirs[1], r#"["1", "2", "3"]"#), (&dirs[0], r#"["1", "2", $-1]"#)] {
        assert_replies(&mut aof_dir.start(&[]).client(), &[("MGET a b c", found)]);
    }
}

#[test]
fn aof_can_be_enabled_and_disabled_at_runtime() {
    let aof_dir = AofDir::new();
    let server = aof_dir.start(&["--appendonly", "no"]);
    let client = &mut server.client();
    let expected_error =
        "-ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
    assert_replies(
        client,
        &[("SET a 1", "+OK"), ("WAITAOF 1 0 0", expected_error), ("WAITAOF 0 0 0", "[:0, :0]")],
    );
    for round in 1..=2 {
        assert_replies(
            client,
            &[("CONFIG SET appendonly yes", "+OK"), ("INCR a", &format!(":{}", 2 * round))],
        );
        assert_replies(client, &[("WAITAOF 1 0 0", "[:1, :0]")]);
        assert_eq!(info(client, "persistence", "aof_enabled"), "1");
        let expected = format!(
            "file appendonly.aof.{round}.base.rdb seq {round} type b\n\
             file appendonly.aof.{round}.incr.aof seq {round} type i\n"
        );
        // Until then, WAITAOF may have been satisfied by the previous round's file, which is now
        // closed.
        wait_until("the manifest has a base", || aof_dir.manifest() == expected);
        wait_until("WAITAOF reports the new file", || call(client, "WAITAOF 1 1 10") == "[:1, :0]");
        if round == 1 {
            // Otherwise the next round could find this rewrite running, and start no new one.
            wait_until("the rewrite ends", || {
                info(client, "persistence", "aof_rewrite_in_progress") == "0"
            });
            assert_replies(client, &[("CONFIG SET appendonly no", "+OK"), ("INCR a", ":3")]);
            assert_eq!(info(client, "persistence", "aof_enabled"), "0");
        }
    }
    drop(server);
    assert_replies(&mut aof_dir.start(&[]).client(), &[("GET a", "\"4\"")]);
}

#[test]
fn rdb_file_and_legacy_aof_are_adopted() {
    let aof_dir = AofDir::new();
    let server = aof_dir.start(&["--appendonly", "no"]);
    let client = &mut server.client();
    assert_replies(
        client,
        &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"), ("SET n 5 PX 1", "+OK"), ("SET a 1", "+OK")],
    );
    assert_replies(client, &[("SAVE", "+OK")]);
    drop(server);
    for expected in ["+OK", "$-1"] {
        let server = aof_dir.start(&[]);
        let client = &mut server.client();
        // The expired key is absent, both now and when the incremental file is replayed.
        assert_replies(client, &[("GET a", "\"1\""), ("SET n 0 NX", expected)]);
        assert_replies(client, &[("WAITAOF 1 0 0", "[:1, :0]")]);
    }
    fs::remove_dir_all(aof_dir.file("")).expect("the directory should exist");
    let single = [encode_command("SELECT 3"), encode_command("SET old 1")].concat();
    fs::write(aof_dir.0.join("appendonly.aof"), single).expect("the directory should exist");
    let server = aof_dir.start(&[]);
    assert_replies(
        &mut server.client(),
        &[("SELECT 3", "+OK"), ("GET old", "\"1\""), ("DBSIZE", ":1")],
    );
    let expected =
        "file appendonly.aof seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n";
    assert_eq!(aof_dir.manifest(), expected);
}

#[test]
fn truncated_aof_loads_only_with_aof_load_truncated() {
    let good = [encode_command("SELECT 0"), encode_command("SET a 1"), encode_command("RPUSH l 1")]
        .concat();
    let half = |line: &str| encode_command(line)[..encode_command(line).len() - 4].to_owned();
    let multi = [encode_command("MULTI"), encode_command("SET b 1")].concat();
    for tail in [&half("SET b 1"), &multi, &[&multi, &half("EXEC")[..]].concat()] {
        let aof_dir = AofDir::new();
        aof_dir.write_increments(&[&good, &format!("#TS:1\r\n{good}{tail}")]);
        let expected_error =
            Server::startup_error(&aof_dir.options(&["--aof-load-truncated", "no"]));
        assert!(
            expected_error.contains("Unexpected end of file reading the append only file"),
            "{expected_error}"
        );
        let server = aof_dir.start(&[]);
        let client = &mut server.client();
        assert_replies(client, &[("DBSIZE", ":2"), ("LLEN l", ":2"), ("SET c 1", "+OK")]);
        assert_eq!(aof_dir.removed_tails(), [tail.as_str()]);
        assert_replies(client, &[("WAITAOF 1 0 0", "[:1, :0]")]);
        drop(server);
        assert_replies(
            &mut aof_dir.start(&["--aof-load-truncated", "no"]).client(),
            &[("DBSIZE", ":3")],
        );
    }
    for (files, reason) in [
        ([&format!("{good}{}", half("SET b 1")), &good], "is not the last file"),
        ([&good, &format!("{good}SET b 1\r\n")], "Bad file format reading the append only file"),
        ([&good, &format!("{good}{}", encode_command("NIX b"))], "unknown command 'NIX'"),
    ] {
        let aof_dir = AofDir::new();
        aof_dir.write_increments(&files.map(String::as_str));
        let expected_error = Server::startup_error(&aof_dir.options(&[]));
        assert!(expected_error.contains(reason), "{expected_error}");
        assert_eq!(
            fs::read_to_string(aof_dir.file("a.1.incr.aof")).expect("the file should exist"),
            *files[0]
        );
    }
    let aof_dir = AofDir::new();
    aof_dir.write_increments(&[&good]);
    fs::remove_file(aof_dir.file("a.1.incr.aof")).expect("the file should exist");
    let expected_error = Server::startup_error(&aof_dir.options(&[]));
    assert!(
        expected_error.contains("Unable to obtain the AOF file a.1.incr.aof length"),
        "{expected_error}"
    );
}

/// Regression test: a file without CR counted as one incomplete command, and was cut to 0 bytes.
#[test]
fn aof_that_was_converted_as_text_is_refused_with_the_cause() {
    let good = encode_command("SET a 1");
    for (converted, cause) in [
        (good.replace("\r\n", "\n"), "from CRLF to LF"),
        (good.repeat(5000).replace("\r\n", "\n"), "from CRLF to LF"),
        (format!("{good}#TS:1\n{}", good.replace("\r\n", "\n")), "from CRLF to LF"),
        (good.replace('\n', "\r\n"), "from CRLF to CR CR LF"),
        (format!("\u{feff}{good}"), "byte-order mark"),
        (format!("{good}*3\r\n$3\nSET"), "ends with an invalid command"),
    ] {
        let aof_dir = AofDir::new();
        aof_dir.write_increments(&[&converted]);
        let error = Server::startup_error(&aof_dir.options(&[]));
        assert!(error.contains(cause), "{error}");
        assert_eq!(fs::read_to_string(aof_dir.file("a.1.incr.aof")).ok(), Some(converted));
    }
}

#[test]
fn short_corrupt_tail_is_moved_to_a_file() {
    const LIMIT: &[&str] = &["--aof-load-corrupt-tail-max-size", "100"];
    let [good, multi, set] = ["SET a 1", "MULTI", "SET b 12345"].map(encode_command);
    let zeros = "\0".repeat(50);
    for tail in [
        "\0".repeat(99),
        format!("{}{zeros}", &set[..set.len() - 4]),
        format!("{multi}{set}{set}{zeros}"),
        format!("damage{set}"),
    ] {
        let aof_dir = AofDir::new();
        aof_dir.write_increments(&[&format!("{good}{tail}")]);
        assert!(Server::startup_error(&aof_dir.options(&[])).contains("Bad file format"));
        let mut server = aof_dir.start(LIMIT);
        assert_replies(&mut server.client(), &[("DBSIZE", ":1"), ("SET c 1", "+OK")]);
        server.restart(&aof_dir.options(&["--aof-load-truncated", "no"]));
        assert_replies(&mut server.client(), &[("EXISTS a c", ":2"), ("DBSIZE", ":2")]);
        assert_eq!(aof_dir.removed_tails(), [tail]);
    }
    // The tail is too long, is followed by more writes, or belongs to a base.
    for (count, next, kind) in [(2, "", "type i"), (1, &*set, "type i"), (1, "", "type b")] {
        let (aof_dir, damaged) = (AofDir::new(), format!("{good}{}", zeros.repeat(count)));
        aof_dir.write_increments(&[&damaged, next]);
        let manifest = aof_dir.manifest().replacen("type i", kind, 1);
        fs::write(aof_dir.file("appendonly.aof.manifest"), manifest).expect("a writable file");
        assert!(Server::startup_error(&aof_dir.options(LIMIT)).contains("Bad file format"));
        assert_eq!(fs::read_to_string(aof_dir.file("a.1.incr.aof")).ok(), Some(damaged));
    }
}

/// Single-key commands are replayed on all workers, and other commands wait for them. The result
/// must equal that of a single worker.
#[test]
#[ignore = "slow"]
fn parallel_load_preserves_command_order() {
    let seed = rand::random();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut log = encode_command("SELECT 0");
    for round in 0..60_000 {
        let [a, b] = [(); 2].map(|()| rng.random_range(0..500));
        // Alternate between sections with many multi-key commands and sections with almost none.
        let line = match rng.random_range(0..if round % 20_000 < 5_000 { 10 } else { 5_000 }) {
            0 => format!("RENAME k{a} k{b}"),
            1 => format!("RPOPLPUSH l{a} l{b}"),
            2 => format!("DEL k{a} k{b} l{a}"),
            3 => "SWAPDB 0 1".to_owned(),
            _ if rng.random() => format!("RPUSH l{a} {round}"),
            _ => format!("APPEND k{a} {round},"),
        };
        log.push_str(&encode_command(&line));
    }
    let digests = ["1", "2", "4"].map(|threads| {
        let aof_dir = AofDir::new();
        aof_dir.write_increments(&[&log]);
        let server = aof_dir.start(&["--threads", threads]);
        call(&mut server.client(), "DEBUG DIGEST")
    });
    assert!(digests.iter().all(|digest| *digest == digests[0]), "seed {seed}: {digests:?}");
}

#[test]
fn two_servers_cannot_share_an_aof() {
    let aof_dir = AofDir::new();
    let server = aof_dir.start(&[]);
    let expected_error = Server::startup_error(&aof_dir.options(&[]));
    assert!(expected_error.contains("the file is locked by another server"), "{expected_error}");
    assert_replies(&mut server.client(), &[("SET a 1", "+OK")]);
    // An AOF with another name may share the directory.
    let other = aof_dir.start(&["--appendfilename", "other.aof"]);
    assert_replies(&mut other.client(), &[("DBSIZE", ":0")]);
}

#[test]
#[cfg(target_os = "linux")]
fn writes_are_rejected_when_the_disk_is_full() {
    let aof_dir = AofDir::new();
    aof_dir.write_increments(&[""]);
    fs::remove_file(aof_dir.file("a.1.incr.aof")).expect("the file should exist");
    std::os::unix::fs::symlink("/dev/full", aof_dir.file("a.1.incr.aof")).expect("a link");
    let server = aof_dir.start(&[]);
    let (writer, client) = (&mut server.client(), &mut server.client());
    writer.send(&["SET", "a", "1"]).expect("the request should be sent");
    let expected_error = "-MISCONF Errors writing to the AOF file: No space left on device";
    wait_until("the failure is noticed", || call(client, "PING") == expected_error);
    assert_replies(client, &[("SET a 1", expected_error), ("GET a", "\"1\"")]);
    assert!(!writer.has_reply(), "a write that is not in the file was acknowledged");
    assert_eq!(info(client, "persistence", "aof_last_write_status"), "err");
    // The server may exit before it replies.
    client.send(&["CONFIG", "SET", "appendfsync", "always"]).expect("the request should be sent");
    let mut server = server;
    wait_until("the server exits", || server.has_exited());
}

/// A full disk may also have terminated the server. It must restart and serve reads.
#[test]
#[cfg(target_os = "linux")]
fn server_starts_when_the_disk_is_full() {
    let aof_dir = AofDir::new();
    aof_dir.write_increments(&[&encode_command("SET a 1"), ""]);
    fs::remove_file(aof_dir.file("a.2.incr.aof")).expect("the file should exist");
    std::os::unix::fs::symlink("/dev/full", aof_dir.file("a.2.incr.aof")).expect("a link");
    // The name is so long that a temporary manifest cannot be created next to it.
    let name = "n".repeat(246);
    let manifest = aof_dir.file(&format!("{name}.manifest"));
    fs::rename(aof_dir.file("appendonly.aof.manifest"), manifest).expect("the file should exist");
    for policy in ["everysec", "always"] {
        let server = aof_dir.start(&["--appendfilename", &name, "--appendfsync", policy]);
        assert_replies(&mut server.client(), &[("GET a", "\"1\"")]);
    }
}

#[test]
fn failed_rewrite_is_reported_and_loses_no_data() {
    let aof_dir = AofDir::new();
    let server = aof_dir.start(&["--rdbcompression", "no"]);
    let client = &mut server.client();
    let limit_file_size = |bytes: Option<u64>| {
        let pid = rustix::process::Pid::from_raw(server.pid() as i32);
        let limit = rustix::process::Rlimit { current: bytes, maximum: None };
        rustix::process::prlimit(pid, rustix::process::Resource::Fsize, limit)
            .expect("prlimit should succeed");
    };
    let rewrite = |client: &mut Client, outcome: &str| {
        call(client, "BGREWRITEAOF");
        wait_until("the rewrite ends", || {
            let running = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
            running.iter().all(|field| info(client, "persistence", field) == "0")
        });
        assert_eq!(info(client, "persistence", "aof_last_bgrewrite_status"), outcome);
    };
    // This value is large in a snapshot but small in the log.
    assert_replies(client, &[("SETRANGE long 1000000 x", ":1000001"), ("SET a 1", "+OK")]);
    limit_file_size(Some(100_000));
    rewrite(client, "err");
    assert_replies(client, &[("SET a 2", "+OK")]);
    limit_file_size(None);
    rewrite(client, "ok");
    assert_replies(client, &[("SET b 1", "+OK")]);
    drop(server);
    let server = aof_dir.start(&[]);
    assert_replies(
        &mut server.client(),
        &[("MGET a b", r#"["2", "1"]"#), ("STRLEN long", ":1000001")],
    );
}

#[test]
fn message_is_delivered_after_its_transaction_is_fsynced() {
    let aof_dir = AofDir::new();
    let server = aof_dir.start(&["--appendfsync", "always"]);
    let [mut writer, mut subscriber, mut watcher] = [(); 3].map(|()| server.client());
    call(&mut subscriber, "SUBSCRIBE news");
    for round in 1..=50 {
        let commands = [&["MULTI"][..], &["INCR", "n"], &["PUBLISH", "news", "x"], &["EXEC"]];
        commands
            .iter()
            .for_each(|command| writer.send(command).expect("the request should be sent"));
        subscriber.read().expect("a message");
        let synced =
            info(&mut watcher, "persistence", "aof_synced_size").parse().expect("a number");
        let mut file =
            fs::read(aof_dir.file("appendonly.aof.1.incr.aof")).expect("the file should exist");
        file.truncate(synced);
        assert_eq!(file.windows(4).filter(|part| part == b"INCR").count(), round);
        commands.iter().for_each(|_| drop(writer.read().expect("a reply")));
    }
}

/// With `appendfsync always`, only replies that reveal a write are held back.
#[test]
fn unrelated_reads_do_not_wait_for_fsync() {
    let aof_dir = AofDir::new();
    let server = aof_dir.start(&["--appendfsync", "always"]);
    let client = &mut server.client();
    let is_done = AtomicBool::new(false);
    let acked = AckedCounts::default();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let client = &mut server.client();
            while !is_done.load(Ordering::Relaxed) {
                call(client, "INCR n");
                acked.0[0].fetch_add(1, Ordering::SeqCst);
            }
        });
        for _ in 0..300 {
            let before = acked.get()[0];
            let reply = call(client, "GET n");
            let seen: u64 = reply.trim_matches('"').parse().unwrap_or(0);
            assert!(seen >= before, "{seen} after {before}");
            assert_replies(client, &[("GET other", "$-1"), ("PING", "+PONG")]);
        }
        is_done.store(true, Ordering::Relaxed);
    });
    // Blocked clients, transactions and scripts get their replies too.
    let waiter = &mut server.client();
    waiter.send(&["BLPOP", "list", "0"]).expect("the request should be sent");
    assert_replies(client, &[("MULTI", "+OK"), ("RPUSH list a", "+QUEUED"), ("EXEC", "[:1]")]);
    assert_eq!(waiter.read().expect("a reply").to_string(), r#"["list", "a"]"#);
    let script = ["EVAL", "return redis.call('INCR', 'n')", "0"];
    let counted = acked.get()[0] + 1;
    assert_eq!(client.call(&script).to_string(), format!(":{counted}"));
}

#[test]
#[ignore = "needs valkey-server"]
fn aof_files_are_interchangeable_with_valkey() {
    let valkey = valkey();
    for preamble in ["yes", "no"] {
        let options = ["--aof-use-rdb-preamble", preamble, "--aof-timestamp-enabled", "yes"];
        let aof_dir = AofDir::new();
        let mut written = Vec::new();
        for round in 0..4 {
            let server = match round % 2 {
                0 => aof_dir.start_valkey(&valkey, &options),
                _ => aof_dir.start(&[&options[..], AS_VALKEY].concat()),
            };
            let client = &mut server.client();
            if round > 0 {
                assert_eq!(contents(client), written, "round {round}, preamble {preamble}");
            }
            assert_replies(client, &[("FLUSHALL", "+OK")]);
            fill(client);
            let base = aof_dir.manifest().lines().next().map(str::to_owned);
            call(client, "BGREWRITEAOF");
            wait_until("the base file is replaced", || {
                aof_dir.manifest().lines().next() != base.as_deref()
            });
            assert_replies(client, &[("SELECT 7", "+OK"), (&format!("SET round {round}"), "+OK")]);
            assert_replies(
                client,
                &[("MULTI", "+OK"), ("LPUSH x 1 2", "+QUEUED"), ("LPOP x", "+QUEUED")],
            );
            assert_replies(client, &[("EXEC", r#"[:2, "2"]"#), ("WAITAOF 1 0 0", "[:1, :0]")]);
            written = contents(client);
        }
    }
}

/// The rewrite is requested right after `BGSAVE`, whose thread may not have started yet.
#[test]
fn rewrite_waits_for_a_background_save() {
    let server = start(&["--rdb-key-save-delay", "10000000"]);
    let saving = "+Background saving started";
    let scheduled = "+Background append only file rewriting scheduled";
    let client = &mut server.client();
    assert_replies(client, &[("SET a 1", "+OK"), ("BGSAVE", saving), ("BGREWRITEAOF", scheduled)]);
    assert_replies(client, &[("CONFIG SET rdb-key-save-delay 0", "+OK")]);
    wait_until("the AOF is rewritten", || info(client, "persistence", "aof_rewrites") == "1");
}

#[test]
fn aof_of_another_server_with_a_rejected_write_loads_only_on_request() {
    for (line, name) in [
        ("JSON.SET b $ {}}", "json.set"),
        ("TS.MADD b 1 1", "ts.madd"),
        ("ZADD b 1_0 member", "zadd"),
        ("RESTORE b 0 payload-of-a-newer-version", "restore"),
    ] {
        let aof_dir = AofDir::new();
        aof_dir.write_increments(&[&[line, "SET a 1"].map(encode_command).concat()]);
        let error = Server::startup_error(&aof_dir.options(&[]));
        assert!(error.contains(&format!("'{name}' failed with")), "{error}");
        let server = aof_dir.start(&["--replica-on-unsupported-command", "skip"]);
        assert_replies(&mut server.client(), &[("KEYS *", "[\"a\"]")]);
    }
}

#[test]
fn increment_without_a_timestamp_stops_the_load() {
    let aof_dir = AofDir::new();
    aof_dir.write_increments(&[&encode_command("TS.INCRBY counter 1")]);
    let error = Server::startup_error(&aof_dir.options(&[]));
    assert!(error.contains("logged without its timestamp"), "{error}");
}

/// Regression test: taking the global barrier enabled the log, so the reload appended the command.
#[test]
fn reloading_does_not_log_keyspace_wide_commands_again() {
    for line in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"] {
        let server = Server::start(&["--appendonly", "yes", "--enable-debug-command", "yes"]);
        let client = &mut server.client();
        let lines = [line, "SET a 1", "DEBUG LOADAOF", "DEBUG LOADAOF"];
        assert_replies(client, &lines.map(|line| (line, "+OK")));
        assert_eq!(call(client, "EXISTS a"), ":1", "{line}");
    }
}

/// Regression test: the load waited forever for the key of the blocked client.
#[test]
fn reloading_does_not_serve_a_blocked_client_an_element_that_was_popped() {
    let server = start(&["--appendonly", "yes"]);
    let (client, waiter) = (&mut server.client(), &mut server.client());
    assert_replies(client, &[("RPUSH jobs done", ":1"), ("LPOP jobs", "\"done\"")]);
    waiter.send(&["BLPOP", "jobs", "0"]).unwrap();
    wait_for_blocked(client, "1");
    assert_replies(client, &[("DEBUG LOADAOF", "+OK"), ("RPUSH jobs new", ":1")]);
    assert_eq!(waiter.read().unwrap().to_string(), r#"["jobs", "new"]"#);
}

/// Regression test: a subscriber that reconnected during a restart received old messages again.
#[test]
fn loading_does_not_publish_logged_messages() {
    let server = start(&["--appendonly", "yes"]);
    let (mut client, mut subscriber) = (server.client(), server.client());
    call(&mut subscriber, "SUBSCRIBE news");
    assert_replies(&mut client, &[("DEBUG REPLICATE PUBLISH news old", "+OK")]);
    assert_replies(&mut client, &[("DEBUG LOADAOF", "+OK"), ("PUBLISH news latest", ":1")]);
    let file = fs::read(server.dir().join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    assert!(String::from_utf8_lossy(&file).contains("old"));
    let first = subscriber.read().unwrap().to_string();
    assert!(first.contains("latest"), "{first}");
}
