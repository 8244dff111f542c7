//! The server refuses a device or settings that it cannot use, and changes no foreign file.

use std::path::Path;

use super::{call, info, run_all, start_demoting_all};
use crate::support::{DEMOTE_ALL, Server};

#[track_caller]
fn assert_refused(path: &Path, size: &str, cause: &str) {
    let path = path.to_str().expect("a UTF-8 path");
    let options = ["--tiered-storage-path", path, "--tiered-storage-size", size];
    let output = Server::startup_error(&options);
    assert!(output.contains(cause), "{output}");
}

#[test]
fn unusable_devices_and_settings_are_refused() {
    let server = start_demoting_all(&[]);
    let (client, dir) = (&mut server.client(), server.dir());
    run_all(client, &["SET k v", "SAVE"]);
    assert_refused(&dir.join("tier"), "64mb", "in use");
    assert_eq!(call(client, "GET k"), r#""v""#);

    let contents = || std::fs::read(dir.join("dump.rdb")).expect("the file exists");
    let before = contents();
    assert_refused(&dir.join("dump.rdb"), "64mb", "holds other data");
    assert_eq!(contents(), before);

    assert_refused(&dir.join("small"), "100kb", "the size must be between");
    assert_refused(&dir.join("missing/tier"), "64mb", "missing/tier");
    assert_refused(&dir.join("unsized"), "0", "must be set together");
    assert_refused(Path::new(""), "64mb", "must be set together");
}

#[test]
fn the_tier_is_empty_after_a_restart() {
    let mut server = start_demoting_all(&[]);
    run_all(&mut server.client(), &["SET k v"]);
    server.kill();
    server.start_again(DEMOTE_ALL);
    assert_eq!(call(&mut server.client(), "EXISTS k"), ":0");
    assert_eq!(info(&server, "tiered_used_bytes"), 0);
}
