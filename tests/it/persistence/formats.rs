//! Loads the files that earlier versions have written. See `tests/data/formats/README.md`.
//!
//! `TSUBAME_TEST_FIXTURES` names another directory of versions.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use tsubame_storage::extension::{
    AofExtension, LogExtension, NO_EVICT_TAG, RdbExtension, SLOT_IMPORT_TAG,
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Reply, Server, wait_until};

#[test]
fn rdb_files_are_loaded() {
    for fixture in ["rdb", "native"].into_iter().flat_map(fixtures) {
        run_tool(&fixture, "check-rdb dump.rdb");
        assert_recorded_replies(&start_from(&fixture, &[]), &fixture);
    }
}

#[test]
fn append_only_files_are_loaded() {
    for fixture in ["aof", "aof-commands", "aof-replica"].into_iter().flat_map(fixtures) {
        let mut server = stopped_server_with(&fixture);
        run_tool(server.dir(), "check-aof appendonlydir/appendonly.aof.manifest");
        server.start_again(&["--appendonly", "yes", "--aof-load-truncated", "no"]);
        assert_recorded_replies(&server, &fixture);
    }
}

#[test]
fn journals_are_replayed() {
    for fixture in fixtures("journal") {
        assert_recorded_replies(&start_from(&fixture, &["--save", "3600 1"]), &fixture);
    }
}

#[test]
fn search_indexes_and_feed_records_are_loaded() {
    let options =
        ["--cluster-enabled", "yes", "--appendonly", "yes", "--change-feed", "feed match=doc:*"];
    for fixture in fixtures("extensions") {
        let server = start_from(&fixture, &options);
        let client = &mut server.client();
        wait_until("the indexes are built", || {
            ["base", "log"]
                .iter()
                .all(|it| call(client, &format!("FT.SEARCH {it} * LIMIT 0 0")) == "[:2]")
        });
        assert_recorded_replies(&server, &fixture);
        assert_eq!(call(client, "DEL feed"), ":1");
        wait_until("the records are delivered", || {
            let entries = call(client, "XRANGE feed - +");
            entries.contains("doc:1") && entries.contains("doc:2")
        });
        // This log has the tags of format 1, but not yet the marks that tell it from one of Redis.
        let is_ambiguous = fixture.ends_with("0.1/extensions");
        assert_eq!(feed_has_gap(&server, "doc:3"), is_ambiguous, "{}", fixture.display());
    }
}

#[test]
fn blessed_keys_are_loaded_and_a_feed_continues_without_a_gap() {
    for fixture in fixtures("feed") {
        for uses_aof in ["no", "yes"] {
            let options = ["--appendonly", uses_aof, "--change-feed", "feed match=doc:*"];
            let mut server = stopped_server_with(&fixture);
            if uses_aof == "no" {
                fs::remove_dir_all(server.dir().join("appendonlydir")).expect("it exists");
            }
            // The second start finds records of both versions in one AOF.
            for key in ["doc:3", "doc:4"] {
                server.start_again(&options);
                assert_recorded_replies(&server, &fixture);
                assert!(!feed_has_gap(&server, key), "{}: {key}", fixture.display());
                assert_eq!(call(&mut server.client(), "SAVE"), "+OK");
                server.kill();
            }
            if uses_aof == "yes" {
                // From then on, a command that Redis has appended is noticed.
                let path = server.dir().join("appendonlydir/appendonly.aof.2.incr.aof");
                let mut file = File::options().append(true).open(path).expect("it exists");
                file.write_all(b"*2\r\n$3\r\nDEL\r\n$5\r\ndoc:1\r\n").expect("it is writable");
                server.start_again(&options);
                assert!(feed_has_gap(&server, "doc:5"), "{}", fixture.display());
            }
        }
    }
}

#[test]
fn blessed_key_of_redis_is_loaded() {
    // The flag follows the expiry time, and the frequency may follow the flag.
    let expiry = [&[0xFC][..], &7_258_118_400_000u64.to_le_bytes()].concat();
    let keys = b"\xF1\xF9\x05\x00\x01a\x01x\x00\x01b\x01y\xF1\x00\x01c\x01z";
    let mut server = Server::start(&[]);
    server.kill();
    let file = [&b"REDIS0017\xFE\x00"[..], &expiry, keys, b"\xFF", &[0; 8]].concat();
    fs::write(server.dir().join("dump.rdb"), file).expect("the directory exists");
    server.start_again(&[]);
    assert_replies(
        &mut server.client(),
        &[
            ("MGET a b c", r#"["x", "y", "z"]"#),
            ("PEXPIRETIME a", ":7258118400000"),
            ("BLESS GET a", r#"["NO-EVICT"]"#),
            ("BLESS GET b", "[]"),
            ("BLESS GET c", r#"["NO-EVICT"]"#),
        ],
    );
}

#[test]
fn every_extension_has_a_fixture() {
    let mut files = Vec::new();
    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/formats")];
    while let Some(path) = paths.pop() {
        match fs::read(&path) {
            Ok(bytes) => files.push((path, String::from_utf8_lossy(&bytes).into_owned())),
            Err(_) => paths.extend(list(&path)),
        }
    }
    let records = LogExtension::ALL.iter().map(|it| (".aof", format!("\n{}:", it.tag())));
    let annotations = AofExtension::ALL.iter().map(|it| (".aof", format!("#{}:", it.tag())));
    let fields = RdbExtension::ALL.iter().map(|it| it.tag()).chain([NO_EVICT_TAG, SLOT_IMPORT_TAG]);
    for (kind, tag) in records.chain(annotations).chain(fields.map(|it| (".rdb", it.to_owned()))) {
        let mut files = files.iter().filter(|file| file.0.to_string_lossy().contains(kind));
        assert!(files.any(|file| file.1.contains(&tag)), "no {kind} fixture has {tag:?}");
    }
}

#[test]
fn files_with_a_lost_slot_and_an_import_are_loaded() {
    for fixture in fixtures("slots") {
        for uses_aof in ["no", "yes"] {
            let mut server = stopped_server_with(&fixture);
            if uses_aof == "no" {
                fs::remove_dir_all(server.dir().join("appendonlydir")).expect("it exists");
            }
            server.start_again(&[
                "--cluster-enabled",
                "yes",
                "--appendonly",
                uses_aof,
                "--cluster-require-full-coverage",
                "no",
                "--cluster-allow-reads-when-down",
                "yes",
            ]);
            assert_recorded_replies(&server, &fixture);
            let migrations = call(&mut server.client(), "CLUSTER GETSLOTMIGRATIONS");
            assert!(migrations.contains(&"1".repeat(40)), "{migrations}");
        }
    }
}

/// The encoding is positional, so an answer of the same version must have the same bytes.
#[test]
fn recorded_search_queries_get_the_recorded_answers() {
    for fixture in fixtures("search") {
        let server = start_from(&fixture, &["--cluster-enabled", "yes", "--threads", "1"]);
        let client = &mut server.client();
        wait_until("the indexes are built", || {
            ["i", "j", "graph"]
                .iter()
                .all(|it| call(client, &format!("FT.SEARCH {it} *")).starts_with('['))
        });
        assert_recorded_replies(&server, &fixture);
        // Queries have had a version since format 1.
        let queries = Some(fixture.join("queries")).filter(|it| it.is_dir());
        let paths = queries.iter().flat_map(|it| list(it));
        for path in paths.filter(|it| it.extension() == Some("request".as_ref())) {
            let name = path.to_string_lossy();
            client.send_raw(&fs::read(&path).expect("the file exists")).expect("sent");
            let Ok(Reply::Bulk(answer)) = client.read() else { panic!("{name} has failed") };
            // These contain times. A unit test decodes their recorded answers.
            let varies = name.ends_with("info.request") || name.ends_with("profile.request");
            let recorded = fs::read(path.with_extension("answer")).expect("the file exists");
            assert!(varies || answer == recorded, "{name} has another answer");
        }
    }
}

#[test]
fn rewritten_configuration_files_are_loaded() {
    for fixture in fixtures("config") {
        let lines = read(&fixture.join("tsubame.conf"));
        assert_recorded_replies(&Server::start_with_file(&lines), &fixture);
    }
}

#[test]
fn acl_files_are_loaded() {
    for fixture in fixtures("acl") {
        assert_recorded_replies(&start_from(&fixture, &["--aclfile", "users.acl"]), &fixture);
    }
}

#[test]
fn one_time_backups_are_restored() {
    for fixture in fixtures("backup-once") {
        assert_restores(&fixture, "");
    }
}

#[test]
fn continuous_backups_are_restored_to_a_point_in_time() {
    for fixture in fixtures("backup-continuous") {
        assert_restores(&fixture, &format!("--at {}", read(&fixture.join("time"))));
    }
}

#[test]
fn all_types_replicate_between_two_builds() {
    let options = ["--repl-diskless-sync-delay", "0", "--replica-read-only", "no"];
    for builds in [[own_build(), Server::binary()], [Server::binary(), own_build()]] {
        for fixture in fixtures("aof-commands") {
            let [primary, replica] = builds.each_ref().map(|it| Server::start_binary(it, &options));
            let (mut writer, mut reader) = (primary.client(), replica.client());
            let mut synchronize = || {
                for command in ["REPLICAOF NO ONE", "FLUSHALL", "FUNCTION FLUSH"] {
                    assert_eq!(call(&mut reader, command), "+OK");
                }
                call(&mut reader, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
                wait_until("the link is up", || {
                    info(&mut reader, "replication", "master_link_status") == "up"
                });
            };
            // The values arrive in the stream first, and then in a snapshot.
            synchronize();
            let source = start_from(&fixture, &["--appendonly", "yes", options[0], options[1]]);
            let (from, to) = (source.port, primary.port);
            run_tool(
                &fixture,
                &format!("import --accept-losses --from 127.0.0.1:{from} 127.0.0.1:{to}"),
            );
            call(&mut writer, "SET string hello");
            assert_eq!(call(&mut writer, "WAIT 1 0"), ":1");
            assert_recorded_replies(&replica, &fixture);
            synchronize();
            assert_recorded_replies(&replica, &fixture);
        }
    }
}

/// The options name neither the mode nor the shared values, so these come from the files.
#[test]
fn a_strongly_consistent_cluster_resumes_with_its_shared_configuration() {
    let options = "--cluster-enabled yes --cluster-node-timeout 2000 --threads 2 \
                   --cluster-bus-secret the-bus-secret-of-the-fixture --appendonly yes \
                   --appendfsync always --repl-diskless-sync-delay 0";
    let options: Vec<&str> = options.split(' ').collect();
    for fixture in fixtures("cluster") {
        let mut nodes = [0, 1, 2].map(|n| stopped_server_with(&fixture.join(format!("node-{n}"))));
        let ids = replace_addresses(&nodes);
        nodes[0].start_again_as(own_build(), &options);
        nodes[1..].iter_mut().for_each(|node| node.start_again(&options));
        for (node, id) in nodes.iter().zip(ids) {
            assert_eq!(call(&mut node.client(), "CLUSTER MYID"), format!("\"{id}\""));
        }
        let mut primary = None;
        wait_until("a primary serves with all three copies", || {
            primary = nodes.iter().find(|node| {
                call(&mut node.client(), "CLUSTER INFO").contains("cluster_shard_copies:3")
                    && call(&mut node.client(), "SET new value") == "+OK"
            });
            primary.is_some()
        });
        let primary = primary.expect("the wait has ended");
        assert_recorded_replies(primary, &fixture);
        // A change of a shared value needs the Raft logs of a majority.
        wait_until("the voters accept a change", || {
            call(&mut primary.client(), "CONFIG SET maxmemory 78mb") == "+OK"
        });
    }
}

/// A version may ignore an old checkpoint. It must still accept the device as its own.
#[test]
fn tiered_storage_starts_with_an_old_device_and_an_unusable_checkpoint() {
    for fixture in fixtures("tiered") {
        let mut server = stopped_server_with(&fixture);
        start_tiered(&mut server);
        assert!(full_log(&server).contains("Ignoring the tiered storage checkpoint"));
        assert_recorded_replies(&server, &fixture);
        let device = fs::read(server.dir().join("values.tier")).expect("the file exists");
        let parts = fs::read(fixture.join("device-parts")).expect("the file exists");
        let old_text = parts.windows(64).rfind(|it| it.iter().all(u8::is_ascii_graphic));
        assert_eq!(memchr::memmem::find(&device, old_text.expect("a value is there")), None);
        let id = "dump.rdb.archive-id";
        assert_eq!(read(&server.dir().join(id)), read(&fixture.join(id)));
    }
}

/// Fails if the format of records or archived chunks changes, but not the version of checkpoints.
#[test]
fn a_tiered_storage_checkpoint_is_loaded_unless_its_version_has_changed() {
    for fixture in fixtures("tiered") {
        let mut server = stopped_server_with(&fixture);
        renew_fingerprint(server.dir());
        start_tiered(&mut server);
        let log = full_log(&server);
        if log.contains("DB loaded from the tiered storage checkpoint") {
            assert_ne!(info(&mut server.client(), "tiered", "tiered_archive_chunks"), "0");
        } else {
            assert!(log.contains("checkpoint: it is damaged or has another version"), "{log}");
        }
        assert_recorded_replies(&server, &fixture);
    }
}

/// Returns the directories with this name, one for each version that has it.
fn fixtures(name: &str) -> Vec<PathBuf> {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/formats");
    let versions = list(&std::env::var_os("TSUBAME_TEST_FIXTURES").map_or(recorded, PathBuf::from));
    let found: Vec<_> = versions.map(|it| it.join(name)).filter(|it| it.is_dir()).collect();
    assert!(!found.is_empty(), "no version has the fixture {name}");
    found
}

/// Changes `key`, and returns `true` if the stream `feed` has a gap once it has that change.
fn feed_has_gap(server: &Server, key: &str) -> bool {
    let client = &mut server.client();
    assert_eq!(call(client, &format!("SET {key} value")), "+OK");
    wait_until("the change is delivered", || call(client, "XRANGE feed - +").contains(key));
    let warned = full_log(server).contains("has a gap");
    warned || call(client, "XRANGE feed - +").contains("\"gap\"")
}

/// Differs from [`Server::binary`] in `scripts/test arm64`.
fn own_build() -> PathBuf {
    env!("CARGO_BIN_EXE_tsubame").into()
}

fn stopped_server_with(files: &Path) -> Server {
    let mut server = Server::start(&[]);
    server.kill();
    copy_dir(files, server.dir());
    server
}

fn start_from(files: &Path, options: &[&str]) -> Server {
    let mut server = stopped_server_with(files);
    server.start_again(options);
    server
}

fn assert_recorded_replies(server: &Server, fixture: &Path) {
    let mut client = server.client();
    for line in read(&fixture.join("replies")).lines() {
        let (command, reply) = line.split_once(" => ").expect("a command and its reply");
        assert_eq!(call(&mut client, command), reply, "{}: {command}", fixture.display());
    }
}

fn assert_restores(fixture: &Path, options: &str) {
    let server = Server::start(&[]);
    run_tool(fixture, "backup verify store");
    run_tool(
        fixture,
        &format!("backup restore store --force --to 127.0.0.1:{} {options}", server.port),
    );
    assert_recorded_replies(&server, fixture);
}

fn run_tool(dir: &Path, line: &str) {
    let mut command = Command::new(Server::binary());
    let output = command.args(line.split_whitespace()).current_dir(dir).output();
    let output = output.expect("the tool runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{}: {line}\n{text}", dir.display());
}

/// Replaces the recorded ports in each `nodes.conf` with those of `nodes`. Returns the node IDs.
fn replace_addresses(nodes: &[Server]) -> Vec<String> {
    let paths: Vec<_> = nodes.iter().map(|node| node.dir().join("nodes.conf")).collect();
    let own_id = |path: &PathBuf| {
        let text = read(path);
        text.lines().find(|line| line.contains("myself")).expect("its own line")[..40].to_owned()
    };
    let ids: Vec<String> = paths.iter().map(own_id).collect();
    let with_new_address = |line: &str| {
        let Some(index) = ids.iter().position(|id| line.starts_with(id)) else {
            return format!("{line}\n");
        };
        let (id, port) = (&ids[index], nodes[index].port);
        let (_, rest) = line.split_once(',').expect("fields follow the address");
        format!("{id} 127.0.0.1:{port}@{},{rest}\n", port + 10_000)
    };
    for path in paths {
        let text: String = read(&path).lines().map(with_new_address).collect();
        fs::write(path, text).expect("the directory exists");
    }
    ids
}

/// Assembles the device and starts the server. Each part has an offset, a length and its bytes.
fn start_tiered(server: &mut Server) {
    let device = File::create(server.dir().join("values.tier")).expect("the directory exists");
    device.set_len(64 << 20).expect("the file is writable");
    let parts = fs::read(server.dir().join("device-parts")).expect("the file exists");
    let mut rest = &parts[..];
    while !rest.is_empty() {
        let word = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().expect("4 bytes"));
        let (bytes, next) = rest[8..].split_at(word(4) as usize);
        device.write_all_at(bytes, word(0).into()).expect("the file is writable");
        rest = next;
    }
    let url = format!("file://{}/archive", server.dir().display());
    let tier = ["--tiered-storage-path", "values.tier", "--tiered-storage-size", "64mb"];
    server.start_again(&[&tier[..], &["--ts-archive-url", &url]].concat());
}

/// Makes the checkpoint match the copy of the RDB file, which has another inode and time. This
/// repeats `fingerprint` in `src/persistence/checkpoint.rs`, for a file of less than 64 KiB.
fn renew_fingerprint(dir: &Path) {
    let rdb = fs::read(dir.join("dump.rdb")).expect("the file exists");
    let metadata = fs::metadata(dir.join("dump.rdb")).expect("the file exists");
    let mut hasher = Xxh3Default::new();
    hasher.update(&[0, 0]);
    let (seconds, nanos) = (metadata.mtime() as u64, metadata.mtime_nsec() as u64);
    for word in [metadata.len(), metadata.ino(), seconds, nanos] {
        hasher.update(&word.to_le_bytes());
    }
    hasher.update(&rdb.repeat(2));

    let path = dir.join("dump.rdb.tier-checkpoint");
    let mut bytes = fs::read(&path).expect("the file exists");
    let start = bytes.iter().position(|byte| *byte == b'\n').expect("the magic ends a line") + 1;
    bytes[start..start + 8].copy_from_slice(&hasher.digest().to_le_bytes());
    bytes.truncate(bytes.len() - 8);
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    fs::write(path, bytes).expect("the file is writable");
}

fn full_log(server: &Server) -> String {
    read(&server.dir().join("server.log"))
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the temporary directory is writable");
    for path in list(from) {
        let target = to.join(path.file_name().expect("an entry has a name"));
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            fs::write(target, fs::read(path).expect("the file exists")).expect("it is writable");
        }
    }
}

fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).expect("the directory exists").map(|it| it.expect("it is readable").path())
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
