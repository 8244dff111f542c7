//! Runs the README's commands for migrating from another server and for rolling back.

use std::process::{Child, Command, Stdio};

use crate::guides::{valkey, with_numbers};
use crate::suite_faults::{call, play};
use crate::support::{Client, Server, free_port, wait_until};

/// A server that the README has started.
struct Started(Child);

impl Drop for Started {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn moving_works_as_the_readme_says() {
    let Some(reference) = std::env::var_os("TSUBAME_REFERENCE").map(Into::into).or_else(valkey)
    else {
        println!("skipped: moving_works_as_the_readme_says needs valkey-server");
        return;
    };
    if Command::new("redis-cli").arg("--version").output().is_err() {
        println!("skipped: there is no redis-cli");
        return;
    }
    let old = Server::start_binary(&reference, &["--repl-diskless-sync-delay", "0"]);
    let folder = old.folder().join("new");
    std::fs::create_dir(&folder).expect("the folder is writable");
    let theirs = &mut old.client();
    play(theirs, &[("SET a 1", "+OK"), ("RPUSH list 1 2 3", ":3")]);
    let port = free_port();
    let binary = Server::binary();
    let here = |text: &str| {
        with_numbers(text, &[(6379, old.port), (6380, port)].into())
            .replace("target/release/tsubame", &binary.to_string_lossy())
            .replace("/var/lib/tsubame", &folder.to_string_lossy())
    };
    let readme = include_str!("../../README.md");
    let chapter = readme.split("\n## ").find(|chapter| chapter.starts_with("Migrating"));
    let mut parts = chapter.expect("there is a chapter").split("```");
    let commands = parts.nth(1).and_then(|part| part.strip_prefix("sh\n")).expect("commands");
    let run = |line: &str| {
        let output = Command::new("sh").args(["-c", line]).output().expect("there is a shell");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let start = |command: &str| {
        let line = format!("exec {command}");
        let child = Command::new("sh").args(["-c", &line]).stdout(Stdio::null()).spawn();
        let started = Started(child.expect("there is a shell"));
        wait_until("the new server is ready", || {
            Client::connect(port).is_ok_and(|mut client| call(&mut client, "PING") == "+PONG")
        });
        started
    };
    let (mut started, mut checked) = (None, 0);
    for line in commands.lines() {
        let (command, says) = line.split_once('#').expect("each is explained");
        let command = here(command);
        if command.contains("--port") {
            started = Some((start(&command), command));
        } else if let Some((state, _)) = says.trim().split_once(": ") {
            wait_until(state, || run(&command).contains(state));
            checked += 1;
        } else {
            assert_eq!(run(&command), "OK\n", "{command}");
            checked += 1;
        }
    }
    assert_eq!(checked, 3);
    play(&mut Client::connect(port).expect("it listens"), &[("SET a 2", "+OK")]);
    let (process, command) = started.expect("the README starts a server");
    drop(process); // kill -9
    let _restarted = start(&command);
    let ours = &mut Client::connect(port).expect("it listens");
    play(ours, &[("LRANGE list 0 -1", r#"["1", "2", "3"]"#), ("GET a", "\"2\"")]);
    play(ours, &[("CONFIG SET repl-diskless-sync-delay 0", "+OK")]);
    let back = parts.next().and_then(|text| text.split('`').nth(1)).expect("the way back");
    assert_eq!(run(&here(back)), "OK\n");
    wait_until("the old server has what is new", || call(theirs, "GET a") == "\"2\"");
}
