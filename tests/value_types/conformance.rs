//! The checks that every registered type must pass.

use std::process::Command;

use tsubame::commands::value_types;
use tsubame_base::protocol::{Args, RequestLimits, parse_request};
use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::rdb::{PIECES_MARKER, with_checksum};

use crate::sample::{self, Sample, expand, pipeline};
use crate::support::{Client, Reply, Server, wait_until};

const OPTIONS: &[&str] =
    &["--threads", "1", "--enable-debug-command", "yes", "--busy-reply-threshold", "600000"];

/// The slot of the keys of all samples.
const SLOT: u16 = 3300;

/// The RDB version and the checksum at the end of a DUMP payload.
const FOOTER_BYTES: usize = 10;

fn start(options: &[&str]) -> Server {
    Server::start_binary(crate::server_binary(), &[OPTIONS, options].concat())
}

/// Runs a command that must succeed, and returns its reply as text.
#[track_caller]
fn run(client: &mut Client, line: &str) -> String {
    pipeline(client, &[expand(line, "", 0)])[0].to_string()
}

fn dump(client: &mut Client, key: &str) -> Option<Vec<u8>> {
    match client.call(&["DUMP", key]) {
        Reply::Bulk(payload) => Some(payload),
        Reply::NullBulk => None,
        other => panic!("DUMP {key}: {other}"),
    }
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) -> String {
    client.call(&[b"RESTORE", key.as_bytes(), b"0", payload, b"REPLACE"]).to_string()
}

fn wait_for_info(client: &mut Client, fields: &[&str]) {
    wait_until(&fields.join(" "), || {
        let page = run(client, "INFO persistence");
        fields.iter().all(|field| page.contains(field))
    });
}

/// Returns a counter from `INFO stats`.
fn counter(client: &mut Client, name: &str) -> usize {
    let page = run(client, "INFO stats");
    let (_, rest) = page.split_once(&format!("{name}:")).expect("the field exists");
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("the field is a number")
}

/// Turns on forced defragmentation, and waits until it has moved `keys` keys twice.
fn defragment(client: &mut Client, keys: usize) {
    let target = counter(client, "active_defrag_key_hits") + 2 * keys;
    run(client, "CONFIG SET active-defrag-cycle-max 75");
    run(client, "DEBUG FORCE-DEFRAG 1");
    wait_until("the keys are moved", || counter(client, "active_defrag_key_hits") >= target);
}

/// The samples on a server, and the state in which each was created.
struct Dataset(Vec<(Sample, Vec<String>)>);

impl Dataset {
    /// Creates every sample. Every second one gets an expiry time.
    fn create(client: &mut Client) -> Self {
        let create = |(index, sample): (usize, Sample)| {
            sample.create(client);
            if index % 2 == 1 {
                run(client, &format!("PEXPIREAT {} 4102444800000", sample.key));
            }
            let state = sample.state(client, &sample.key);
            (sample, state)
        };
        Self(sample::all().into_iter().enumerate().map(create).collect())
    }

    fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.0.iter().map(|(sample, _)| sample)
    }

    /// Copies each value to its key with `suffix` appended.
    fn copy(&self, client: &mut Client, suffix: &str) {
        for Sample { key, .. } in self.samples() {
            assert_eq!(run(client, &format!("COPY {key} {key}{suffix}")), ":1");
        }
    }

    /// Checks that the keys with `suffix` appended hold the values as they were created.
    #[track_caller]
    fn assert_unchanged(&self, client: &mut Client, suffix: &str) {
        for (sample, state) in &self.0 {
            let key = format!("{}{suffix}", sample.key);
            assert_eq!(sample.state(client, &key), *state, "{key}");
        }
    }

    /// Returns commands that change each value and its copies `:renamed` and `:deleted`, and then
    /// rename and delete those copies.
    fn writes(&self) -> Vec<Vec<String>> {
        let mut commands = Vec::new();
        for sample in self.samples() {
            for suffix in ["", ":renamed", ":deleted"] {
                commands.extend(sample.changes(&format!("{}{suffix}", sample.key)));
            }
            commands.push(expand("RENAME $key:renamed $key:new", &sample.key, 0));
            commands.push(expand("UNLINK $key:deleted", &sample.key, 0));
        }
        commands
    }
}

#[test]
fn generic_commands_report_the_type() {
    let server = start(&[]);
    let client = &mut server.client();
    for sample in Dataset::create(client).samples() {
        let (key, name) = (&sample.key, sample.kind.descriptor.name);
        assert_eq!(run(client, &format!("TYPE {key}")), format!("+{name}"));
        let encoding = run(client, &format!("OBJECT ENCODING {key}"));
        assert_eq!(encoding, format!("\"{}\"", sample.encoding), "{key}");
        for other in value_types::all().map(|kind| kind.descriptor.name) {
            let keys = run(client, &format!("SCAN 0 COUNT 10000 TYPE {}", other.to_uppercase()));
            assert_eq!(keys.contains(&format!("\"{key}\"")), other == name, "{key} {other}");
        }
        // The payload is compressed, but has a footer and some framing.
        let serialized = dump(client, key).expect("the key exists").len();
        let usage = client.call(&["MEMORY", "USAGE", key, "SAMPLES", "0"]);
        assert!(matches!(usage, Reply::Int(bytes) if bytes as usize > serialized / 2), "{key}");
    }
}

#[test]
fn commands_are_in_the_acl_category_of_their_type() {
    crate::register_types();
    let server = start(&[]);
    let client = &mut server.client();
    for kind in value_types::all() {
        let category = kind.category_name;
        let in_acl = run(client, &format!("ACL CAT {category}"));
        let in_list = run(client, &format!("COMMAND LIST FILTERBY ACLCAT {category}"));
        let specs = kind.commands.iter().copied().flatten();
        for name in specs.filter(|spec| spec.subcommands.is_empty()).map(|spec| spec.name) {
            let quoted = format!("\"{name}\"");
            assert!(in_acl.contains(&quoted) && in_list.contains(&quoted), "{name}");
            let info = run(client, &format!("COMMAND INFO {name}"));
            assert!(info.contains(&format!("+@{category}")), "{info}");
        }
    }
}

#[test]
fn replaced_modules_are_listed_and_their_directives_accepted() {
    crate::register_types();
    let server = start(&["--loadmodule", "/missing/libTestTypes.Linux.1.2.3.so"]);
    let client = &mut server.client();
    assert!(server.log().contains("testtypes is built in"), "{}", server.log());
    let (list, info) = (run(client, "MODULE LIST"), run(client, "INFO modules"));
    for kind in value_types::all() {
        let Some(value_types::Module { name, version, .. }) = kind.module else { continue };
        assert_eq!(list.matches(&format!("\"{name}\", \"ver\", :{version},")).count(), 1, "{list}");
        assert_eq!(
            info.matches(&format!("module:name={name},ver={version},")).count(),
            1,
            "{info}"
        );
        let commands = run(client, &format!("COMMAND LIST FILTERBY MODULE {name}"));
        assert!(commands.contains(kind.commands[0][0].name), "{commands}");
    }
    let refusal = Server::startup_error(&["--loadmodule", "/missing/redisgears.so"]);
    assert!(refusal.contains("Can't load module from /missing/redisgears.so"), "{refusal}");
}

#[test]
fn changes_emit_events_of_the_declared_class() {
    let server = start(&[]);
    let (client, subscriber) = (&mut server.client(), &mut server.client());
    let dataset = Dataset::create(client);
    for sample in dataset.samples() {
        let letter = match sample.kind.descriptor.event_class {
            NotifyClass::NONE => continue,
            NotifyClass::STRING => '$',
            NotifyClass::LIST => 'l',
            NotifyClass::SET => 's',
            NotifyClass::ZSET => 'z',
            NotifyClass::HASH => 'h',
            NotifyClass::STREAM => 't',
            NotifyClass::MODULE => 'd',
            NotifyClass::ARRAY => 'a',
            other => panic!("{other:?} is not the class of a type"),
        };
        run(client, &format!("CONFIG SET notify-keyspace-events K{letter}"));
        let channel = format!("__keyspace@0__:{}", sample.key);
        run(subscriber, &format!("SUBSCRIBE {channel}"));
        pipeline(client, &sample.changes(&sample.key));
        run(client, &format!("PUBLISH {channel} end"));
        let messages = std::iter::repeat_with(|| subscriber.read().expect("a message").to_string());
        let events = messages.take_while(|message| !message.ends_with("\"end\"]")).count();
        assert!(events > 0, "{}", sample.key);
    }
}

#[test]
fn commands_of_other_types_are_refused() {
    let server = start(&[]);
    let client = &mut server.client();
    let dataset = Dataset::create(client);
    for sample in dataset.samples() {
        for other in dataset.samples().filter(|it| it.kind.descriptor != sample.kind.descriptor) {
            let command = &other.changes(&sample.key)[0];
            let reply = client.call(command);
            assert!(matches!(reply, Reply::Error(_)), "{} {}: {reply}", command[0], sample.key);
        }
    }
    dataset.assert_unchanged(client, "");
}

#[test]
fn copy_is_equal_and_independent() {
    let server = start(&[]);
    let client = &mut server.client();
    let dataset = Dataset::create(client);
    dataset.copy(client, ":copy");
    dataset.assert_unchanged(client, ":copy");
    for sample in dataset.samples() {
        let digest = format!("DEBUG DIGEST-VALUE {}", sample.key);
        let before = run(client, &digest);
        pipeline(client, &sample.changes(&sample.key));
        assert_ne!(run(client, &digest), before, "{}", sample.key);
        assert_eq!(run(client, &format!("UNLINK {}", sample.key)), ":1");
    }
    dataset.assert_unchanged(client, ":copy");
}

#[test]
fn values_survive_defragmentation() {
    let (server, control) = (start(&[]), start(&[]));
    let (client, control) = (&mut server.client(), &mut control.client());
    let dataset = Dataset::create(client);
    defragment(client, dataset.0.len());
    assert_eq!(counter(client, "active_defrag_key_misses"), 0);
    dataset.assert_unchanged(client, "");

    for sample in Dataset::create(control).samples() {
        let digest = format!("DEBUG DIGEST-VALUE {}", sample.key);
        pipeline(client, &sample.changes(&sample.key));
        pipeline(control, &sample.changes(&sample.key));
        assert_eq!(run(client, &digest), run(control, &digest), "{}", sample.key);
    }
}

#[test]
fn snapshot_is_unaffected_by_defragmentation() {
    let server = start(&["--rdb-key-save-delay", "20000"]);
    let client = &mut server.client();
    let dataset = Dataset::create(client);
    dataset.copy(client, ":renamed");
    dataset.copy(client, ":deleted");
    run(client, "BGSAVE");
    pipeline(client, &dataset.writes());
    defragment(client, dataset.0.len());
    run(client, "CONFIG SET rdb-key-save-delay 0");
    wait_for_info(client, &["rdb_bgsave_in_progress:0"]);
    run(client, "DEBUG RELOAD NOSAVE");
    for suffix in ["", ":renamed", ":deleted"] {
        dataset.assert_unchanged(client, suffix);
    }
}

#[test]
fn values_survive_an_rdb_reload() {
    let server = start(&[]);
    let client = &mut server.client();
    let dataset = Dataset::create(client);
    let digest = run(client, "DEBUG DIGEST");
    run(client, "DEBUG RELOAD");
    dataset.assert_unchanged(client, "");
    assert_eq!(run(client, "DEBUG DIGEST"), digest);

    let mut check = Command::new(crate::server_binary());
    let output = check.arg("check-rdb").arg(server.dir().join("dump.rdb")).output();
    let report = String::from_utf8(output.expect("the tool runs").stdout).expect("text");
    assert!(report.contains("the file is valid") && !report.contains("cannot load"), "{report}");
    for name in value_types::all().map(|kind| kind.descriptor.name) {
        let count = dataset.samples().filter(|it| it.kind.descriptor.name == name).count();
        assert!(report.contains(&format!("\n{name:8} {count:>12} keys")), "{name}: {report}");
    }
}

#[test]
fn values_survive_an_aof_rewrite_as_commands() {
    let options = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
    let server = start(&options);
    let client = &mut server.client();
    let dataset = Dataset::create(client);
    run(client, "BGREWRITEAOF");
    wait_for_info(client, &["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"]);
    assert!(run(client, "INFO persistence").contains("aof_last_bgrewrite_status:ok"));
    run(client, "DEBUG LOADAOF");
    dataset.assert_unchanged(client, "");
}

#[test]
fn values_survive_dump_restore_and_migrate() {
    let (source, target) = (start(&[]), start(&[]));
    let client = &mut source.client();
    let dataset = Dataset::create(client);
    for Sample { key, .. } in dataset.samples() {
        let expiry = run(client, &format!("PEXPIRETIME {key}"));
        let payload = dump(client, key).expect("the key exists");
        assert_eq!(restore(client, key, &payload), "+OK", "{key}");
        assert_eq!(run(client, &format!("MIGRATE 127.0.0.1 {} {key} 0 60000", target.port)), "+OK");
        if expiry != ":-1" {
            run(&mut target.client(), &format!("PEXPIREAT {key} {}", &expiry[1..]));
        }
    }
    dataset.assert_unchanged(&mut target.client(), "");
}

/// Returns the two nodes of a cluster. The first one has [`SLOT`].
fn start_cluster() -> [Server; 2] {
    let options = ["--cluster-enabled", "yes", "--cluster-node-timeout", "60000"];
    let options = [&options[..], &["--cluster-manual-failover-timeout", "60000"]].concat();
    let nodes = [start(&options), start(&options)];
    let [source, target] = &mut nodes.each_ref().map(Server::client);
    run(source, "CLUSTER ADDSLOTSRANGE 0 8191");
    run(target, "CLUSTER ADDSLOTSRANGE 8192 16383");
    run(source, &format!("CLUSTER MEET 127.0.0.1 {}", nodes[1].port));
    for node in [&mut *source, &mut *target] {
        wait_until("the cluster is up", || run(node, "CLUSTER INFO").contains("cluster_state:ok"));
    }
    nodes
}

fn migrate_slot(source: &mut Client, target: &mut Client) {
    let id = run(target, "CLUSTER MYID").replace('"', "");
    run(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {id}"));
    wait_until("the target owns the slot", || {
        let migrations = run(target, "CLUSTER GETSLOTMIGRATIONS");
        assert!(!migrations.contains("\"failed\""), "{migrations}");
        migrations.contains("\"success\"")
    });
}

#[test]
fn values_survive_a_slot_migration() {
    let nodes = start_cluster();
    let [source, target] = &mut nodes.each_ref().map(Server::client);
    let dataset = Dataset::create(source);
    migrate_slot(source, target);
    dataset.assert_unchanged(target, "");
}

/// The values pass through each mechanism in turn, to servers that refuse large requests.
#[test]
#[ignore = "slow"]
fn huge_values_move_in_pieces() {
    let [first, second] = &start_cluster();
    let third = &start(&["--appendonly", "yes", "--aof-use-rdb-preamble", "no"]);
    let [source, middle, last] = &mut [first, second, third].map(Server::client);
    let keys = sample::create_huge(source);
    for client in [&mut *source, middle, last] {
        run(client, "CONFIG SET rdbcompression no proto-max-bulk-len 1mb");
        run(client, "CONFIG SET auto-aof-rewrite-percentage 0");
    }
    for key in &keys {
        let bytes = dump(source, key).expect("the key exists").len();
        assert!(bytes > 4 << 20, "{key}: {bytes}");
        run(source, &format!("PEXPIRE {key} 9000000"));
    }
    let state = |client: &mut Client| {
        let mut state = vec![run(client, "ARNEXT {b}array")];
        for key in &keys {
            state.push(format!("{key} {}", run(client, &format!("DEBUG DIGEST-VALUE {key}"))));
            assert_ne!(run(client, &format!("TTL {key}")), ":-1", "{key}");
        }
        state
    };
    let run_tool = |line: String| {
        let output = Command::new(crate::server_binary()).args(line.split(' ')).output();
        let errors = String::from_utf8(output.expect("the tool runs").stderr).expect("text");
        assert!(!errors.contains("rror"), "{line}: {errors}");
    };
    let before = state(source);

    migrate_slot(source, middle);
    assert_eq!(state(middle), before, "slot migration");

    run(middle, "SAVE");
    let file = second.dir().join("dump.rdb");
    run_tool(format!("backup restore {} --to 127.0.0.1:{}", file.display(), third.port));
    assert_eq!(state(last), before, "restore");

    run(last, "BGREWRITEAOF");
    wait_for_info(last, &["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"]);
    let base = std::fs::read(third.dir().join("appendonlydir/appendonly.aof.2.base.aof"));
    // Redis has no RESTORE-PIECES, so each module value is one RESTORE. Nothing else is that long.
    let (mut base, mut restores) = (base.expect("the rewrite succeeds"), 0);
    let limits = RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true };
    let (mut end, mut spans) = (0, Vec::new());
    while end < base.len() {
        spans.clear();
        parse_request(&mut base, &mut end, &mut spans, limits, &mut None).expect("a command");
        let args = Args::new(&base, &spans);
        restores += usize::from(args.is(0, "restore"));
        assert!(args.is(0, "restore") || args.iter().all(|arg| arg.len() < 1 << 20));
        assert!(!args.is(0, "restore-pieces"));
    }
    assert!(restores > 0);
    run(last, "DEBUG LOADAOF");
    assert_eq!(state(last), before, "AOF rewrite");

    run(middle, "FLUSHALL");
    run_tool(format!("import 127.0.0.1:{} --from 127.0.0.1:{}", second.port, third.port));
    assert_eq!(state(middle), before, "import");
}

#[test]
fn module_values_are_restored_from_pieces() {
    let server = start(&[]);
    let client = &mut server.client();
    let dataset = Dataset::create(client);
    let restore_pieces = |client: &mut Client, key: &str, content: &[u8]| {
        let head = [b"RPUSH", key.as_bytes(), PIECES_MARKER].into_iter();
        // Short pieces divide every kind of item.
        client.call(&head.chain(content.chunks(3 + content.len() / 500)).collect::<Vec<_>>());
        client.call(&["RESTORE-PIECES", key]).to_string()
    };
    for sample in dataset.samples().filter(|it| it.kind.descriptor.module_id().is_some()) {
        let (key, digest) = (&sample.key, format!("DEBUG DIGEST-VALUE {}", sample.key));
        run(client, &format!("PERSIST {key}"));
        let (before, payload) = (run(client, &digest), dump(client, key).expect("the key exists"));
        let content = &payload[..payload.len() - FOOTER_BYTES];
        run(client, &format!("DEL {key}"));
        for invalid in [&content[..content.len() / 2], &payload] {
            let reply = restore_pieces(client, key, invalid);
            assert!(reply.starts_with("-ERR Bad data format"), "{key}: {reply}");
        }
        assert_eq!(restore_pieces(client, key, content), "+OK", "{key}");
        assert_eq!(run(client, &digest), before, "{key}");
    }
    // An import and the load of an AOF stop at a failed call.
    let stats = run(client, "INFO errorstats");
    assert!(stats.contains("errorstat_ERR:"), "{stats}");
    run(client, "RPUSH list a b");
    assert!(matches!(client.call(&["RESTORE-PIECES", "list"]), Reply::Error(_)));
    assert_eq!(run(client, "LLEN list"), ":2");
}

#[test]
fn snapshot_ignores_later_writes() {
    let server = start(&[]);
    let client = &mut server.client();
    let dataset = Dataset::create(client);
    dataset.copy(client, ":renamed");
    dataset.copy(client, ":deleted");
    // The only worker receives the writes with `BGSAVE`, so they precede most of the copying.
    let [bgsave, multi, exec] = ["BGSAVE", "MULTI", "EXEC"].map(|name| vec![vec![name.to_owned()]]);
    pipeline(client, &[bgsave, multi, dataset.writes(), exec].concat());
    wait_for_info(client, &["rdb_bgsave_in_progress:0"]);
    for sample in dataset.samples() {
        let digests =
            ["", ":new"].map(|suffix| format!("DEBUG DIGEST-VALUE {}{suffix}", sample.key));
        assert_eq!(run(client, &digests[0]), run(client, &digests[1]), "{}", sample.key);
    }
    run(client, "DEBUG RELOAD NOSAVE");
    for suffix in ["", ":renamed", ":deleted"] {
        dataset.assert_unchanged(client, suffix);
    }
    assert_eq!(run(client, "DBSIZE"), format!(":{}", 3 * dataset.0.len()));
}

/// A long script is rolled back when its client is killed. Defragmentation runs meanwhile.
#[test]
fn rollback_restores_the_values() {
    let server = start(&[]);
    let (client, runner) = (&mut server.client(), &mut server.client());
    let dataset = Dataset::create(client);
    dataset.copy(client, ":renamed");
    dataset.copy(client, ":deleted");
    let writes = dataset.writes();
    let to_call = |args: &Vec<String>| format!("redis.call([==[{}]==]) ", args.join("]==], [==["));
    let script = writes.iter().map(to_call).collect::<String>()
        + "redis.log(redis.LOG_WARNING, 'the writes are done') while true do end";
    // With all keys declared, the script does not have to start again to acquire more locks.
    let suffixes = ["", ":renamed", ":deleted", ":new"];
    let keys = dataset.samples().flat_map(|it| suffixes.map(|end| format!("{}{end}", it.key)));
    let head = ["EVAL".to_owned(), script, (suffixes.len() * dataset.0.len()).to_string()];
    let id = run(runner, "CLIENT ID");
    runner.send(&head.into_iter().chain(keys).collect::<Vec<_>>()).expect("sent");
    wait_until("the script has written", || {
        assert!(!runner.has_reply(), "the script ended: {:?}", runner.read());
        server.log().contains("the writes are done")
    });
    run(client, "SET unlocked value");
    defragment(client, 1);
    run(client, "DEL unlocked");
    assert_eq!(run(client, &format!("CLIENT KILL ID {}", &id[1..])), ":1");
    for suffix in ["", ":renamed", ":deleted"] {
        dataset.assert_unchanged(client, suffix);
    }
    assert_eq!(run(client, "DBSIZE"), format!(":{}", 3 * dataset.0.len()));
}

#[test]
fn corrupt_payloads_are_rejected_or_restored_consistently() {
    let server = start(&[]);
    let client = &mut server.client();
    for Sample { key, .. } in Dataset::create(client).samples() {
        let payload = dump(client, key).expect("the key exists");
        let (content, footer) = payload.split_at(payload.len() - FOOTER_BYTES);
        let seal = |content: &[u8]| with_checksum(&[content, footer].concat());
        // Every position of a small payload. In a large one, both ends and some in between.
        let (len, is_small) = (content.len(), content.len() < 300);
        let is_tried =
            |at: &usize| is_small || *at < 12 || *at == len - 1 || at.is_multiple_of(len / 4);
        for at in (0..len).filter(is_tried) {
            let reply = restore(client, "corrupt", &seal(&content[..at]));
            assert_eq!(reply, "-ERR Bad data format", "{key} truncated at {at}");

            let mut flipped = content.to_vec();
            flipped[at] ^= 0x81 >> (at % 8);
            let reply = restore(client, "corrupt", &seal(&flipped));
            assert!(reply == "+OK" || reply == "-ERR Bad data format", "{key} at {at}: {reply}");
            // The server must be able to load any value that it has accepted.
            if let Some(accepted) = dump(client, "corrupt") {
                assert_eq!(reply, "+OK", "{key} at {at}");
                assert_eq!(restore(client, "corrupt", &accepted), "+OK", "{key} at {at}");
                run(client, "DEL corrupt");
            }
        }
    }
}

/// The expected bytes follow the format of Redis modules, so that payloads cross with Redis.
#[test]
fn extension_values_have_the_format_of_modules() {
    let server = start(&[]);
    let client = &mut server.client();
    // "TestGauge" in 6-bit characters, without the low byte of the encoding version.
    let id = b"\x07\x81\x4d\xeb\x2d\x19\xab\xa0\x78";
    let items = b"\x05\x02ab\x02\x01\x04\0\0\0\0\0\0\x08\x40";
    let last = b"\x03\0\0\x40\x40";
    let payload = |version: u8, rest: &[u8]| {
        with_checksum(&[&id[..], &[version], items, rest, b"\0\x0a\0", &[0; 8]].concat())
    };
    run(client, "TESTGAUGE.ADD key ab 3");
    assert_eq!(dump(client, "key"), Some(payload(2, last)));
    assert_eq!(restore(client, "key", &payload(1, b"")), "+OK", "an older version");
    for (version, rest, fault) in [
        (3, &last[..], "a newer version"),
        (2, b"", "a missing item"),
        (1, last, "an extra item"),
        (2, b"\x02\x03", "an item of another type"),
    ] {
        assert_eq!(
            restore(client, "key", &payload(version, rest)),
            "-ERR Bad data format",
            "{fault}"
        );
    }
}
