//! Checks that every configuration directive and `INFO` field of Valkey 9.1 exists.

use crate::cluster::nodes::node_text;
use crate::support::{Reply, Server};

/// Directives that the test harness sets or that depend on the environment.
const OVERRIDDEN_DIRECTIVES: &[&str] =
    &["bind", "daemonize", "dir", "logfile", "pidfile", "port", "save", "watchdog-period"];

/// Directives whose default deliberately differs from Valkey's.
const OWN_DEFAULTS: &[(&str, &str)] = &[
    ("rdb-version-check", "auto"),
    ("activedefrag", "yes"),
    ("active-defrag-ignore-bytes", "3145728"),
    ("active-defrag-threshold-lower", "5"),
    ("active-defrag-threshold-upper", "20"),
    ("extended-redis-compatibility", "yes"),
];

#[test]
fn every_valkey_directive_exists_with_its_default() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let table = include_str!("../../data/configs-valkey-9.1.2.tsv");
    let mut mismatches = Vec::new();
    for line in table.lines().skip(1) {
        let columns: Vec<&str> = line.split('\t').collect();
        let [name, default, is_mutable] = columns[..] else { panic!("{line}") };
        let default = OWN_DEFAULTS.iter().find(|own| own.0 == name).map_or(default, |own| own.1);
        let reply = client.call(&["CONFIG", "GET", name]).to_string();
        if !OVERRIDDEN_DIRECTIVES.contains(&name) && reply != format!("[\"{name}\", \"{default}\"]")
        {
            mismatches.push(format!("{name} is {reply}, not {default:?}"));
        }
        // A missing file is rejected before the mutability check.
        let reply = client.call(&["CONFIG", "SET", name, default]).to_string();
        if reply.contains("can't set immutable config") != (is_mutable == "no") {
            mismatches.push(format!("{name}: expected mutable = {is_mutable}, got {reply}"));
        }
    }
    assert!(mismatches.is_empty(), "{} differences:\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn every_valkey_info_field_exists() {
    let server = Server::start_as_valkey(&["--cluster-enabled", "yes", "--threads", "2"]);
    let page = node_text(&server, "INFO everything");
    let (mut section, mut fields) = ("", Vec::new());
    for line in page.lines() {
        match line.strip_prefix("# ") {
            Some(title) => section = title,
            None => fields.extend(line.split_once(':').map(|(name, _)| (section, name))),
        }
    }
    let table = include_str!("../../data/info-fields-valkey-9.1.2.tsv");
    let expected = table.lines().filter_map(|line| line.split_once('\t'));
    let missing: Vec<_> = expected.filter(|field| !fields.contains(field)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// The expected bins are those of Redis 8.8.
#[test]
fn keysizes_counts_the_lengths_of_values_on_request() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let commands = "SETRANGE long 2047 x;SET int 123;SET text abc;SET one a;RPUSH list a b c d;\
                    SADD set a;ZADD zset 1 a 2 b;XADD stream * a 1;SELECT 3;HSET hash a 1";
    commands.split(';').for_each(|line| _ = client.call(&line.split(' ').collect::<Vec<_>>()));
    client.call(&["SET", "empty", ""]);
    let mut info = |section| match client.call(&["INFO", section]) {
        Reply::Bulk(text) => String::from_utf8(text).expect("INFO is text"),
        other => panic!("{other}"),
    };
    let expected = [
        "# Keysizes",
        "db0_distrib_strings_sizes:1=1,2=2,2K=1",
        "db0_distrib_lists_items:4=1",
        "db0_distrib_sets_items:1=1",
        "db0_distrib_zsets_items:2=1",
        "db3_distrib_strings_sizes:0=1",
        "db3_distrib_hashes_items:1=1",
    ];
    assert_eq!(info("keysizes").lines().collect::<Vec<_>>(), expected);
    // Monitoring tools request this regularly, so it must not visit every key.
    assert!(!info("everything").contains("Keysizes"));
}

#[test]
fn hotkeys_section_is_empty_without_tracking() {
    let server = Server::start(&[]);
    let Reply::Bulk(info) = server.client().call(&["INFO", "everything"]) else {
        panic!("INFO returns a string")
    };
    assert!(String::from_utf8_lossy(&info).contains("# Hotkeys\r\n\r\n"));
}
