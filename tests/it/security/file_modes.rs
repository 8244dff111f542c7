//! A new file is closed to other users, and a replaced file keeps its mode.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::commands::{assert_replies, call, info};
use crate::support::{Server, wait_until};

/// Returns the modes of all files and directories in `dir`, except the log that the harness
/// creates.
fn modes(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    // A temporary file can vanish.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if entry.file_name() != "server.log" {
            found.insert(entry.path(), metadata.permissions().mode() & 0o777);
            found.append(&mut modes(&entry.path()));
        }
    }
    found
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("the file exists");
}

#[test]
fn new_files_are_closed_to_others() {
    let mut server = Server::start(&[]);
    let dir = server.dir().to_owned();
    let options = format!(
        "--appendonly yes --cluster-enabled yes --logfile own.log --pidfile pid \
         --backup-url file://{}/backup",
        dir.display()
    );
    server.restart(&Vec::from_iter(options.split(' ')));
    let client = &mut server.client();
    assert_replies(client, &[("CLUSTER ADDSLOTSRANGE 0 16383", "+OK"), ("SAVE", "+OK")]);
    wait_until("a backup exists", || info(client, "backup", "backup_last_snapshot_time") != "0");
    let modes = modes(&dir);
    assert!(modes.len() >= 10 && modes.values().all(|mode| mode & 0o007 == 0), "{modes:#?}");
}

#[test]
fn replaced_files_keep_their_modes() {
    let mut server = Server::start_with_file("timeout 7\n");
    let dir = server.dir().to_owned();
    fs::write(dir.join("users.acl"), "").expect("the directory exists");
    let cluster = ["--cluster-enabled", "yes", "--aclfile", "users.acl"];
    for (persistence, mode) in [(["--save", "9999 1"], 0o600), (["--appendonly", "yes"], 0o664)] {
        server.restart(&[&cluster[..], &persistence].concat());
        let client = &mut server.client();
        assert_replies(client, &[("SAVE", "+OK")]);
        let is_replaced = |path: &PathBuf| {
            let name = path.to_string_lossy();
            [".conf", ".acl", ".rdb", ".journal", ".aof", ".manifest"]
                .iter()
                .any(|it| name.ends_with(it))
        };
        modes(&dir).into_keys().filter(is_replaced).for_each(|path| set_mode(&path, mode));
        for line in ["CONFIG REWRITE", "ACL SAVE", "CLUSTER SAVECONFIG", "SAVE"] {
            assert_replies(client, &[(line, "+OK")]);
        }
        if persistence[0] == "--appendonly" {
            assert!(call(client, "BGREWRITEAOF").starts_with('+'));
            wait_until("the AOF is rewritten", || {
                info(client, "persistence", "aof_rewrites") != "0"
                    && info(client, "persistence", "aof_rewrite_in_progress") == "0"
            });
        }
        let mut modes = modes(&dir);
        modes.retain(|path, _| is_replaced(path));
        assert!(modes.len() >= 5 && modes.values().all(|it| *it == mode), "{modes:#?}");
    }
}

#[test]
fn converted_snapshot_is_closed_to_others_unless_it_replaces_a_file() {
    let server = Server::start(&["--rdb-format", "native"]);
    assert_replies(&mut server.client(), &[("SAVE", "+OK")]);
    let (input, output) = (server.dir().join("dump.rdb"), server.dir().join("other.rdb"));
    set_mode(&input, 0o644);
    for expected in [0o640, 0o600] {
        let tool =
            Command::new(Server::binary()).arg("convert-rdb").args([&input, &output]).output();
        assert!(tool.expect("the tool starts").status.success());
        assert_eq!(modes(server.dir())[&output], expected);
        set_mode(&output, 0o600);
    }
}
