//! Damaged backups, unsuitable targets and storage that fails.

use tsubame_backup::format::{
    TIMELINES_DIR, TimelineManifest, decode_manifest, encode_manifest, manifest_name,
};

use super::standalone::fill;
use super::{Storage, address, checkpoint, data, info, start_target, wait_for_upload};
use crate::admin::http::AdminServer;
use crate::migration::slots::run;
use crate::support::{Server, wait_until};

/// Starts or ends an outage of a directory storage. Call it once before the storage is used.
fn set_available(storage: &Storage, is_available: bool) {
    let (objects, link) = (storage.dir.join("objects"), storage.dir.join("link"));
    std::fs::create_dir_all(&objects).expect("a writable directory");
    // A link can be replaced in one step, and nothing can be created below a link to a device.
    let target = if is_available { objects } else { "/dev/null".into() };
    std::os::unix::fs::symlink(target, &link).expect("a new link");
    std::fs::rename(link, storage.dir.join("store")).expect("the link is replaced");
}

#[test]
fn every_missing_or_corrupt_object_is_named_before_the_target_changes() {
    let storage = Storage::directory();
    let mut server = storage.start_server(&["--repl-diskless-sync-delay", "0"]);
    wait_for_upload(&[&server]);
    for prefix in ["a:", "b:"] {
        fill(&server, prefix);
        wait_for_upload(&[&server]);
    }
    let backup = storage.succeed(&format!("create URL --from {}", address(&server)));
    let backup = backup["backup"]["id"].as_str().expect("an ID");
    server.restart(&[]);
    let (target, files) = (start_target(), storage.files());
    assert!(files.len() >= 6, "two manifests, two snapshots and two segments: {files:?}");
    for file in files {
        let (name, intact) = (file.display().to_string(), std::fs::read(&file).expect("a file"));
        let id = if name.contains(backup) { format!(" --id {backup}") } else { String::new() };
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        for (damaged, cause) in [(Some(flipped), "corrupt"), (None, "missing")] {
            let written = damaged.map(|bytes| std::fs::write(&file, bytes));
            written.unwrap_or_else(|| std::fs::remove_file(&file)).expect("a writable file");
            let cause = format!("{name} is {cause}");
            storage.fail(&format!("restore URL --to {}{id}", address(&target)), &cause);
            storage.fail("verify URL", &cause);
        }
        std::fs::write(&file, intact).expect("a writable file");
    }
    assert!(data(&[&target]).is_empty());
    storage.succeed("verify URL");
}

#[test]
fn verify_fails_if_the_log_cannot_be_replayed() {
    let storage = Storage::directory();
    let mut server = storage.start_server(&[]);
    wait_for_upload(&[&server]);
    let client = &mut server.client();
    assert_eq!([run(client, "SELECT 5"), run(client, "SET a 1")], ["+OK", "+OK"]);
    wait_for_upload(&[&server]);
    server.kill();
    let id = storage.succeed("list URL")["timelines"][0]["id"].clone();
    let id = id.as_str().expect("an ID");
    let name = manifest_name(TIMELINES_DIR, id);
    let file = storage.files().into_iter().find(|it| it.ends_with(&name)).expect("a manifest");
    let object = std::fs::read(&file).expect("a file");
    let mut manifest: TimelineManifest = decode_manifest(object.into(), id).expect("it is valid");
    manifest.databases = 1;
    std::fs::write(file, encode_manifest(&manifest)).expect("a writable file");
    storage.fail("verify URL", "the replay of the timeline");
}

#[test]
#[ignore = "slow"]
fn plain_files_are_checked_against_each_other_and_the_target() {
    let (storage, sources) = (Storage::directory(), [start_target(), start_target()]);
    let files = sources.each_ref().map(|it| it.dir().join("dump.rdb").display().to_string());
    for (source, prefix) in sources.iter().zip(["a:", "b:"]) {
        fill(source, prefix);
        source.client().call(&["SET", &format!("{prefix}large"), &"x".repeat(2 << 20)]);
        run(&mut source.client(), "SAVE");
    }
    let target = start_target();
    let restore = |files: &[&str], to| format!("restore {} --to {}", files.join(" "), address(to));
    let both = restore(&[&files[0], &files[1]], &target);
    storage.fail(&restore(&[&files[0], &files[0]], &target), "and in an earlier file");
    storage.fail(&restore(&[&files[0], "absent.rdb"], &target), "absent.rdb");
    let small = Server::start(&["--databases", "1"]);
    storage.fail(&restore(&[&files[0]], &small), "cannot use database 1");
    run(&mut target.client(), "CONFIG SET proto-max-bulk-len 1mb");
    storage.fail(&both, "Raise proto-max-bulk-len");
    run(&mut target.client(), "CONFIG SET proto-max-bulk-len 9mb");
    run(&mut target.client(), "ACL SETUSER default -restore");
    storage.fail(&format!("{both} --dry-run"), "NOPERM");
    run(&mut target.client(), "ACL SETUSER default +restore");
    let (aof, snapshot) = (storage.dir.join("old.aof"), std::fs::read(&files[0]).expect("a file"));
    std::fs::write(&aof, [&snapshot[..], b"*1\r\n$8\r\nFLUSHALL\r\n"].concat()).expect("a file");
    storage.fail(&restore(&[&aof.to_string_lossy()], &target), "as an AOF does");
    assert!(data(&[&target]).is_empty());
    let line = "CONFIG SET maxmemory-policy allkeys-lru maxmemory";
    let used: u64 = info(&target, "used_memory").parse().expect("a number");
    run(&mut target.client(), &format!("{line} {}", used + (3 << 20)));
    storage.fail(&both, "The target is incomplete");
    for line in ["CONFIG SET maxmemory 0", "FLUSHALL"] {
        run(&mut target.client(), line);
    }
    storage.succeed(&both);
    assert_eq!(data(&[&target]), data(&[&sources[0], &sources[1]]));
}

#[test]
#[ignore = "slow"]
fn outage_leaves_a_gap_only_beyond_the_buffer_limit() {
    let storage = Storage::directory();
    set_available(&storage, true);
    let admin = AdminServer::start(&storage.server_options(&["--backup-buffer-limit", "8mb"]));
    let server = &admin.server;
    wait_for_upload(&[server]);

    set_available(&storage, false);
    fill(server, "during:");
    wait_until("the outage shows", || info(server, "backup_status") == "failing");
    assert!(info(server, "backup_last_error").contains("cannot write"));
    let metrics = admin.get("/metrics").body;
    assert!(metrics.contains("\ntsubame_backup_failing 1\n"), "{metrics}");
    set_available(&storage, true);
    let (before, time_ms) = (data(&[server]), checkpoint(&[server]));
    assert_eq!(storage.succeed("list URL")["windows"].as_array().map(Vec::len), Some(1));

    set_available(&storage, false);
    let (mut client, value) = (server.client(), "x".repeat(1 << 20));
    for _ in 0..200 {
        assert_eq!(client.call(&["SET", "large", &value]).to_string(), "+OK");
    }
    let gap_ms = tsubame_base::sys::unix_ms();
    wait_until("the buffer is freed", || {
        let used: u64 = info(server, "used_memory").parse().expect("a number");
        server.log().contains("backup-buffer-limit") && used < 16 << 20
    });
    set_available(&storage, true);
    wait_for_upload(&[server]);
    assert_eq!(storage.restore(""), data(&[server]));
    let target = start_target();
    storage.fail(&format!("restore URL --to {} --at {gap_ms}", address(&target)), "--allow-gaps");
    assert_eq!(storage.restore(&format!("--at {gap_ms} --allow-gaps")), before);
    assert_eq!(storage.restore(&format!("--at {time_ms}")), before);
}

/// The outage keeps the process alive after it has closed the AOF. A rewrite that finished in that
/// time used to delete the incremental file.
#[test]
#[ignore = "slow"]
fn aof_rewrite_that_finishes_during_a_shutdown_loses_no_write() {
    let storage = Storage::directory();
    set_available(&storage, true);
    let aof = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no", "--shutdown-timeout", "3"];
    let mut server = storage.start_server(&aof);
    let mut client = server.client();
    let fill = "for i = 1, 50000 do redis.call('SET', i, i) end";
    client.call(&["EVAL", fill, "0"]);
    wait_for_upload(&[&server]);
    set_available(&storage, false);
    run(&mut client, "BGREWRITEAOF");
    let snapshot = format!("appendonlydir/temp-rewriteaof-bg-{}.rdb", server.pid());
    wait_until("the snapshot is being converted to commands", || {
        server.dir().join(&snapshot).exists() || info(&server, "aof_rewrite_in_progress") == "0"
    });
    assert_eq!(run(&mut client, "SET late 1"), "+OK");
    client.send(&["SHUTDOWN", "NOSAVE"]).expect("the request is sent");
    wait_until("the server exits", || server.has_exited());
    server.start_again(&aof);
    assert_eq!(run(&mut server.client(), "DBSIZE"), ":50001");
}

#[test]
fn missing_snapshot_is_replaced_by_the_previous_one_and_more_of_the_log() {
    let storage = Storage::directory();
    let mut server = storage.start_server(&["--backup-snapshot-interval", "1"]);
    let snapshots = || {
        let files = storage.files().into_iter();
        Vec::from_iter(files.filter(|file| file.extension().is_some_and(|it| it == "rdb")))
    };
    wait_for_upload(&[&server]);
    fill(&server, "");
    wait_until("there is a second snapshot", || snapshots().len() > 1);
    wait_for_upload(&[&server]);
    let before = data(&[&server]);
    server.restart(&[]);
    snapshots()[1..].iter().for_each(|file| std::fs::remove_file(file).expect("a file"));
    assert_eq!(storage.restore(""), before);
    storage.fail("verify URL", "is missing");
}

#[test]
#[ignore = "slow"]
fn uploads_cause_no_eviction() {
    let storage = Storage::directory();
    let server = storage.start_server(&["--backup-snapshot-interval", "1"]);
    let (mut client, value) = (server.client(), "x".repeat(100_000));
    let mut overwrite = || {
        (0..200).for_each(|key| _ = client.call(&["SET", &key.to_string(), &value]));
        wait_for_upload(&[&server]);
    };
    overwrite();
    // The log of that pass may not have been freed yet.
    let used = || info(&server, "used_memory").parse::<u64>().expect("a number");
    wait_until("the buffers are freed", || used() < 30 << 20);
    let line = format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {}", used() + (3 << 20));
    assert_eq!(run(&mut server.client(), &line), "+OK");
    (0..3).for_each(|_| overwrite());
    assert_eq!(info(&server, "evicted_keys"), "0");
}

#[test]
fn invalid_urls_are_refused_at_startup() {
    for (url, cause) in [
        ("relative/path", "must be s3://"),
        ("gs://bucket", "must be s3://"),
        ("s3://", "must be s3://"),
        ("s3://key:secret@bucket", "AWS_*"),
        ("file:///a/../b", "must not have"),
    ] {
        let error = Server::startup_error(&["--backup-url", url]);
        assert!(error.contains(cause), "{url}: {error}");
    }
}
