//! Data that `rdb-format` cannot hold never makes a save fail, which would stop all writes.

use crate::cluster::nodes::{call_node, form_cluster};
use crate::migration::slots::{OPTIONS, await_state, migrate, ok, rewrite_aof, run};
use crate::replication::links::{replicaof, wait_for};
use crate::support::commands::call;
use crate::support::{Reply, Server};

/// A kind of data, for the key `{b}k`.
struct Ttls {
    /// Each of these gives an element a TTL. The first creates the key.
    writes: &'static [&'static str],
    persist: &'static str,
    read: &'static str,
    /// The formats that cannot hold it.
    formats: &'static [&'static str],
}

const FORMATS: &[&str] = &["redis10", "redis11", "redis12", "redis14", "valkey80"];
const KINDS: [Ttls; 2] = [
    Ttls {
        writes: &["SADDEX {b}k EXAT 4000000000 MEMBERS 1 a", "SEXPIRE {b}k 9 MEMBERS 1 a"],
        persist: "SPERSIST {b}k MEMBERS 1 a",
        read: "SEXPIRETIME {b}k MEMBERS 1 a",
        formats: FORMATS,
    },
    Ttls {
        writes: &[
            "HSETEX {b}k EXAT 4000000000 FIELDS 1 a 1",
            "HEXPIRE {b}k 9 FIELDS 1 a",
            "HGETEX {b}k EX 9 FIELDS 1 a",
        ],
        persist: "HPERSIST {b}k FIELDS 1 a",
        read: "HEXPIRETIME {b}k FIELDS 1 a",
        formats: &["redis10", "redis11"],
    },
];

#[test]
fn clients_cannot_combine_a_format_with_data_that_it_lacks() {
    let server = Server::start(&["--threads", "2"]);
    let client = &mut server.client();
    run(client, "SELECT 3");
    for (kind, format) in KINDS.iter().flat_map(|kind| FORMATS.iter().map(move |it| (kind, it))) {
        for line in ["CONFIG SET rdb-format auto", "FLUSHALL", kind.writes[0]] {
            run(client, line);
        }
        let set = format!("CONFIG SET hz 20 RDB-FORMAT {}", format.to_uppercase());
        let reply = call(client, &set);
        if !kind.formats.contains(format) {
            assert_eq!([reply, call(client, "SAVE")], ["+OK"; 2]);
            continue;
        }
        assert!(reply.ends_with("the key '{b}k' in database 3"), "{format}: {reply}");
        assert!(["MULTI", &set, "EXEC"].map(|line| call(client, line))[2].starts_with("[-ERR"));
        assert_eq!(call(client, "CONFIG GET rdb-format"), r#"["rdb-format", "auto"]"#);
        let Reply::Bulk(payload) = client.call(&["DUMP", "{b}k"]) else { panic!("no payload") };
        run(client, kind.persist);
        run(client, &set);
        let restore = client.call(&[&b"RESTORE"[..], b"copy", b"0", &payload]).to_string();
        for reply in kind.writes.iter().map(|line| call(client, line)).chain([restore]) {
            assert!(reply.ends_with("rdb-format, such as auto"), "{format}: {reply}");
        }
        run(client, "SAVE");
    }
    assert!(!server.log().contains("Saving with rdb-format auto"));
}

#[test]
fn data_from_a_primary_or_a_file_is_saved_in_the_default_format() {
    for kind in &KINDS {
        let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
        let mut server = Server::start(&["--rdb-format", kind.formats[0]]);
        replicaof(&server, &primary);
        wait_for(&server, &primary);
        run(&mut primary.client(), kind.writes[0]);
        wait_for(&server, &primary);
        for format in kind.formats {
            ok(&server, "SAVE");
            assert!(server.log().contains("Saving with rdb-format auto"));
            server.restart(&["--rdb-format", format]);
            assert_eq!(call_node(&server, kind.read), "[:4000000000]");
        }
        // The configured format applies again once it can.
        run(&mut server.client(), kind.persist);
        ok(&server, "SAVE");
        let file = std::fs::read(server.dir().join("dump.rdb")).expect("the server has saved");
        assert!(file.starts_with(b"REDIS0011") || file.starts_with(b"VALKEY080"));
    }
}

#[test]
fn data_from_a_slot_migration_is_saved_in_the_default_format() {
    let options = [OPTIONS, &["--rdb-format", "redis11", "--appendonly", "yes"]].concat();
    for kind in &KINDS {
        let (source, target) = (Server::start(OPTIONS), Server::start(&options));
        form_cluster(&[&source, &target]);
        assert!(call_node(&target, "CLUSTER SHARE CONFIG rdb-format").contains("can be shared"));
        run(&mut source.client(), kind.writes[0]);
        migrate(&source, &target);
        await_state(&target, "success");
        ok(&target, "SAVE");
        rewrite_aof(&target);
        ok(&target, "DEBUG LOADAOF");
        assert_eq!(call_node(&target, kind.read), "[:4000000000]");
        assert!(call_node(&target, "INFO persistence").contains("aof_last_bgrewrite_status:ok"));
    }
}
