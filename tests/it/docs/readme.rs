//! Runs the README's commands for migrating from another server and for rolling back.

use std::process::{Child, Command, Stdio};

use crate::docs::guides::replace_numbers;
use crate::support::commands::{assert_replies, call};
use crate::support::{Client, Server, free_port, valkey, wait_until};

/// A server started by a README command. Dropping it kills the process.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs redis-cli and valkey-server"]
fn readme_migration_steps_work() {
    let reference = valkey();
    let old = Server::start_binary(&reference, &["--repl-diskless-sync-delay", "0"]);
    let dir = old.dir().join("new");
    std::fs::create_dir(&dir).expect("the directory is writable");
    let old_client = &mut old.client();
    assert_replies(old_client, &[("SET a 1", "+OK"), ("RPUSH list 1 2 3", ":3")]);
    let port = free_port();
    let binary = Server::binary();
    let localize = |text: &str| {
        replace_numbers(text, &[(6379, old.port), (6380, port)].into())
            .replace("target/release/tsubame", &binary.to_string_lossy())
            .replace("/var/lib/tsubame", &dir.to_string_lossy())
    };
    let readme = include_str!("../../../README.md");
    let chapter = readme.split("\n## ").find(|chapter| chapter.starts_with("Migrating"));
    let mut parts = chapter.expect("the README has a section on migrating").split("```");
    let commands = parts.nth(1).and_then(|part| part.strip_prefix("sh\n")).expect("commands");
    let run = |line: &str| {
        let output = Command::new("sh").args(["-c", line]).output().expect("failed to run sh");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let start = |command: &str| {
        let line = format!("exec {command}");
        let child = Command::new("sh").args(["-c", &line]).stdout(Stdio::null()).spawn();
        let started = ChildGuard(child.expect("failed to run sh"));
        wait_until("the new server is ready", || {
            Client::connect(port).is_ok_and(|mut client| call(&mut client, "PING") == "+PONG")
        });
        started
    };
    let (mut started, mut checked) = (None, 0);
    for line in commands.lines() {
        let (command, comment) = line.split_once('#').expect("each command has a comment");
        let command = localize(command);
        if command.contains("--port") {
            started = Some((start(&command), command));
        } else if let Some((state, _)) = comment.trim().split_once(": ") {
            wait_until(state, || run(&command).contains(state));
            checked += 1;
        } else {
            assert_eq!(run(&command), "OK\n", "{command}");
            checked += 1;
        }
    }
    assert_eq!(checked, 3);
    assert_replies(&mut Client::connect(port).expect("the server listens"), &[("SET a 2", "+OK")]);
    let (process, command) = started.expect("the README starts a server");
    drop(process); // kill -9
    let _restarted = start(&command);
    let new_client = &mut Client::connect(port).expect("the server listens");
    assert_replies(new_client, &[("LRANGE list 0 -1", r#"["1", "2", "3"]"#), ("GET a", "\"2\"")]);
    assert_replies(new_client, &[("CONFIG SET repl-diskless-sync-delay 0", "+OK")]);
    let rollback = parts
        .next()
        .and_then(|text| text.split('`').nth(1))
        .expect("the README has a rollback command");
    assert_eq!(run(&localize(rollback)), "OK\n");
    wait_until("the old server has the new data", || call(old_client, "GET a") == "\"2\"");
}
