//! Backups of one server, in a directory.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{Storage, address, checkpoint, data, info, mark_time, start_target, wait_for_upload};
use crate::migration::slots::run;
use crate::replication::links::replicaof;
use crate::support::{Server, valkey, wait_until};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";

/// Writes every type under `prefix`, in two databases.
pub(super) fn fill(server: &Server, prefix: &str) {
    let mut client = server.client();
    for line in [
        "SET @string value EX 100000",
        "RPUSH @list a b c",
        "SADD @set a b c",
        "SPOP @set",
        "ZADD @zset 1.5 a 2 b",
        "HSET @hash a 1 b 2",
        "HEXPIRE @hash 100000 FIELDS 1 a",
        "XADD @stream * a 1",
        "XGROUP CREATE @stream group 0",
        "XREADGROUP GROUP group reader STREAMS @stream >",
        "SELECT 1",
        "INCRBYFLOAT @number 0.1",
    ] {
        let reply = run(&mut client, &line.replace('@', prefix));
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

#[test]
fn restore_at_a_time_undoes_flushall() {
    let storage = Storage::directory();
    let server = storage.start_server(&["--rename-command", "lpush", "prepend"]);
    fill(&server, "early:");
    run(&mut server.client(), "SADDEX tags EXAT 4000000000 MEMBERS 1 a");
    wait_for_upload(&[&server]);
    fill(&server, "late:");
    let mut client = server.client();
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    // The replay must not expire this key before it reaches PERSIST.
    for line in ["MULTI", "SET brief 1 PX 500", "PERSIST brief", "EXEC", "PREPEND late:list z"] {
        run(&mut client, line);
    }
    // This write has another result in Redis, so the replay must know who logged it.
    for line in ["JSON.SET number $ 2", "JSON.NUMPOWBY number $ -1"] {
        run(&mut client, line);
    }
    // A command that spans several segments.
    client.call(&["SET", "large", &"x".repeat(9 << 20)]);
    let (before, time_ms) = (data(&[&server]), mark_time(&[&server]));
    let restore = format!("restore URL --to {}", address(&server));
    storage.fail(&restore, "is not empty");
    for line in ["FLUSHALL", "FUNCTION FLUSH"] {
        run(&mut client, line);
    }
    wait_for_upload(&[&server]);
    storage.fail(&restore, "the newest backup has no keys");
    storage.fail(&format!("{restore} --at 1000000000"), "the continuous backup starts at");
    storage.fail(&format!("{restore} --at 4000000000"), "is not in the backup of");
    storage.succeed(&format!("{restore} --at {time_ms} --dry-run"));
    assert!(data(&[&server]).is_empty());
    storage.succeed(&format!("{restore} --at {time_ms}"));
    assert_eq!(data(&[&server]), before);
    assert_eq!(run(&mut client, "FCALL seven 0"), ":7");
    assert!(run(&mut client, "HTTL late:hash FIELDS 1 a").contains(":99"));
    assert_eq!(run(&mut client, "SEXPIRETIME tags MEMBERS 1 a"), "[:4000000000]");
    assert!(run(&mut client, "XPENDING late:stream group").contains("reader"));
}

/// A restore never has a write from after its time, and never a part of a transaction.
#[test]
fn any_time_restores_a_prefix_of_whole_transactions() {
    let storage = Storage::directory();
    let server = storage.start_server(&["--backup-snapshot-interval", "1"]);
    wait_for_upload(&[&server]);
    let (is_done, mut samples) = (AtomicBool::new(false), Vec::new());
    let count = |server: &Server, key| run(&mut server.client(), &format!("INCRBY {key} 0"));
    let count = |server: &Server, key| count(server, key)[1..].parse::<u64>().expect("a number");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = server.client();
            for _ in (0..100_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                for line in ["MULTI", "INCR a", "SELECT 1", "INCR b", "SELECT 0", "EXEC"] {
                    run(&mut client, line);
                }
            }
        });
        for _ in 0..3 {
            let (at_least, time_ms) = (count(&server, "a"), mark_time(&[&server]));
            samples.push((at_least, time_ms, count(&server, "a")));
        }
        is_done.store(true, Ordering::Relaxed);
    });
    wait_for_upload(&[&server]);
    for (at_least, time_ms, at_most) in samples {
        let target = start_target();
        storage.succeed(&format!("restore URL --to {} --at {time_ms}", address(&target)));
        let (a, mut client) = (count(&target, "a"), target.client());
        assert!((at_least..=at_most).contains(&a), "{at_least} <= {a} <= {at_most}");
        run(&mut client, "SELECT 1");
        assert_eq!(run(&mut client, "INCRBY b 0"), format!(":{a}"));
    }
}

#[test]
fn shutdown_uploads_the_last_write_and_an_empty_restart_hides_nothing() {
    let storage = Storage::directory();
    let mut server = storage.start_server(&[]);
    wait_for_upload(&[&server]);
    fill(&server, "");
    let before = data(&[&server]);
    server.restart(&storage.server_options(&[]));
    wait_for_upload(&[&server]);
    storage.fail(&format!("restore URL --to {}", address(&server)), "started with no keys");
    let list = storage.succeed("list URL");
    let until = list["windows"][0]["until"].as_str().expect("a window");
    assert_eq!(storage.restore(&format!("--at {until}")), before);
    run(&mut server.client(), "SET new 1");
    wait_for_upload(&[&server]);
    let target = start_target();
    storage.fail(&format!("restore URL --to {}", address(&target)), "started with no keys");
    assert_eq!(storage.restore("--at newest"), data(&[&server]));
}

/// These changes are not in the log, so each needs a new snapshot.
#[test]
fn loaded_and_replicated_data_reaches_the_backup() {
    let storage = Storage::directory();
    let server = storage.start_server(&[]);
    let mut client = server.client();
    let check = || {
        let time_ms = checkpoint(&[&server]);
        assert_eq!(storage.restore(&format!("--at {time_ms}")), data(&[&server]));
    };
    wait_for_upload(&[&server]);
    for line in ["SET saved 1", "SAVE", "SET unsaved 1", "DEBUG RELOAD NOSAVE"] {
        run(&mut client, line);
    }
    check();
    let other = Server::start(&["--repl-diskless-sync-delay", "0"]);
    fill(&other, "other:");
    replicaof(&server, &other);
    wait_until("the link is up", || info(&server, "master_link_status") == "up");
    wait_until("the backup stops", || info(&server, "backup_status") == "standby");
    run(&mut client, "REPLICAOF NO ONE");
    check();
}

#[test]
#[ignore = "slow"]
fn retention_deletes_only_what_no_retained_time_needs() {
    let storage = Storage::directory();
    let options = ["--backup-retention", "2", "--backup-snapshot-interval", "1"];
    let mut server = storage.start_server(&options);
    wait_for_upload(&[&server]);
    storage.succeed(&format!("create URL --from {}", address(&server)));
    server.restart(&storage.server_options(&options));
    fill(&server, "");
    wait_for_upload(&[&server]);
    wait_until("the first timeline and the first objects of the second are deleted", || {
        run(&mut server.client(), "INCR counter");
        let is_first = |name: &str| name.ends_with("-000000.rdb") || name.ends_with("000000");
        !storage.files().iter().any(|file| is_first(&file.to_string_lossy()))
    });
    run(&mut server.client(), "CONFIG SET backup-retention 0");
    let before = data(&[&server]);
    server.restart(&[]);
    storage.succeed("verify URL");
    let list = storage.succeed("list URL");
    assert_eq!(list["timelines"].as_array().map(Vec::len), Some(1), "{list:#}");
    assert_eq!(list["backups"].as_array().map(Vec::len), Some(1), "{list:#}");
    assert_eq!(storage.restore(""), before);
}

#[test]
fn two_primaries_at_one_url_need_an_explicit_choice() {
    let storage = Storage::directory();
    let servers = [(); 2].map(|()| storage.start_server(&[]));
    fill(&servers[0], "first:");
    fill(&servers[1], "second:");
    let time_ms = checkpoint(&[&servers[0], &servers[1]]);
    let target = start_target();
    storage.fail(&format!("restore URL --to {} --at {time_ms}", address(&target)), "with --id");
    let list = storage.succeed("list URL");
    let restore = |at: usize| {
        storage.restore(&format!("--id {}", list["timelines"][at]["id"].as_str().expect("an ID")))
    };
    let mut restored = [restore(0), restore(1)];
    restored.sort();
    assert_eq!(restored, [data(&[&servers[0]]), data(&[&servers[1]])]);
}

#[test]
#[ignore = "needs valkey-server"]
fn one_time_backup_of_valkey_with_a_password_restores_its_data() {
    let valkey = valkey();
    let mut storage = Storage::directory();
    let options = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
    let source = Server::start_binary(&valkey, &options);
    fill(&source, "");
    let mut client = source.client();
    run(&mut client, "ACL SETUSER backup on >secret +info +sync +replconf +hello +client|setname");
    let create = format!("create URL --from {} --user backup", address(&source));
    // The two kinds of transfer end differently.
    for is_diskless in ["yes", "no"] {
        run(&mut client, &format!("CONFIG SET repl-diskless-sync {is_diskless}"));
        run(&mut client, &format!("SET is-diskless {is_diskless}"));
        storage.env = vec![("REDISCLI_AUTH", "secret".to_owned())];
        storage.succeed(&create);
        storage.env.clear();
        assert_eq!(storage.restore(""), data(&[&source]));
    }
}

#[test]
#[ignore = "slow"]
fn retention_keeps_the_backup_of_another_deployment_at_the_same_url() {
    let storage = Storage::directory();
    let options = ["--backup-retention", "2", "--backup-snapshot-interval", "1"];
    let (mut other, mut server) = (storage.start_server(&[]), storage.start_server(&options));
    fill(&other, "other:");
    fill(&server, "own:");
    checkpoint(&[&other, &server]);
    wait_until("the rival is reported", || server.log().contains("its own backup-url"));
    let (expected, log) = (data(&[&other]), other.log());
    let id = log.split("Starting backup timeline ").nth(1).and_then(|it| it.split(' ').next());
    other.kill();
    // The first timeline of this server has the rival. The second shows that retention has passed.
    for _ in 0..2 {
        checkpoint(&[&server]);
        server.restart(&storage.server_options(&options));
    }
    wait_until("a timeline expires", || server.log().contains("Deleted the expired backup"));
    assert_eq!(storage.restore(&format!("--id {}", id.expect("a timeline"))), expected);
}
