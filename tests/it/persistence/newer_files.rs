//! Files of servers that are newer than those against which the other tests run. They are built
//! from public descriptions of the formats.

use std::process::Command;

use super::module_data::{STRING_KEY, load_error, stopped_server_with_rdb};
use crate::support::commands::assert_replies;
use crate::support::{Server, encode};

const REDIS: &[&str] = &["--extended-redis-compatibility", "yes"];

fn stopped_server(magic: &str, records: &[&[u8]]) -> Server {
    let server = stopped_server_with_rdb(&[]);
    let file = [magic.as_bytes(), &records.concat(), b"\xFF", &[0; 8]].concat();
    std::fs::write(server.dir().join("dump.rdb"), file).expect("the directory exists");
    server
}

#[test]
fn a_newer_version_loads_if_its_types_are_known() {
    for magic in ["REDIS0018", "REDIS0099", "VALKEY081"] {
        let mut server = stopped_server(magic, &[STRING_KEY]);
        let log = load_error(&server, &["--rdb-version-check", "strict"]);
        assert!(log.contains("Can't handle RDB format version"), "{log}");
        server.start_again(REDIS);
        assert_replies(&mut server.client(), &[("GET a", "\"1\"")]);
    }
}

#[test]
fn an_unknown_value_stops_the_load_and_names_its_key_on_request() {
    let json_9 = b"\x07\x04next\x81\x45\xE2\x52\x38\xDF\x91\x2C\x09\x05\x02{}\x00";
    for (magic, record, cause) in [
        ("REDIS0018", &b"\x28\x04next?"[..], "unknown type 40"),
        ("VALKEY081", b"\x17\x04next?", "unknown type 23"),
        ("VALKEY081", b"\x1C\x04next?", "unknown type 28"),
        ("REDIS0015", json_9, "encoding version 9 of module type 'ReJSON-RL'"),
    ] {
        let server = stopped_server(magic, &[STRING_KEY, record]);
        let log = load_error(&server, REDIS);
        assert!(log.contains("hide-user-data-from-log no") && !log.contains("next"), "{log}");
        let log = load_error(&server, &[REDIS, &["--hide-user-data-from-log", "no"]].concat());
        assert!(["'next'", cause, "tsubame import"].iter().all(|it| log.contains(it)), "{log}");
    }
}

#[test]
fn metadata_of_modules_in_keys_is_dropped_only_on_request() {
    let key = b"\xFC\x00\xD8\xC3\x2C\xBB\x03\0\0\xF3\x01spec\x02\x07\x00\x00\x01a\x01x";
    let mut server = stopped_server("REDIS0014", &[key]);
    assert!(load_error(&server, &[]).contains("rdb-skip-module-aux"));
    server.start_again(&["--rdb-skip-module-aux", "yes"]);
    assert_replies(&mut server.client(), &[("PEXPIRETIME a", ":4102444800000")]);
}

/// The frames are from the `lz4` and `zstd` programs.
#[test]
fn compressed_files_load_as_snapshots_and_as_the_base_of_an_aof() {
    let lz4 = "56435301010001\
        04224d187440bd1b00008052454449533030313100016b0576616c7565ff00000000000000007747\
        357a000000007747357a";
    let zstd = "56435301020001\
        28b52ffd0458d9000052454449533030313100016b0576616c7565ff0000000000000000fa199d92";
    for file in [lz4, zstd].map(|it| hex::decode(it).expect("hexadecimal digits")) {
        let mut server = stopped_server_with_rdb(&[]);
        let dir = server.dir().to_owned();
        std::fs::create_dir(dir.join("appendonlydir")).expect("the directory is writable");
        let manifest = b"file b.rdb seq 1 type b\nfile i.aof seq 1 type i\n";
        for (name, bytes) in [
            ("dump.rdb", &file[..]),
            ("appendonlydir/b.rdb", &file),
            ("appendonlydir/i.aof", b"*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n$1\r\ns\r\n"),
            ("appendonlydir/appendonly.aof.manifest", manifest),
        ] {
            std::fs::write(dir.join(name), bytes).expect("the directory is writable");
        }
        let manifest = "appendonlydir/appendonly.aof.manifest";
        for args in [["check-rdb", "dump.rdb"], ["check-aof", manifest]] {
            let output = Command::new(Server::binary()).args(args).current_dir(&dir).output();
            assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{output:?}");
        }
        server.start_again(&["--appendonly", "yes"]);
        assert_replies(&mut server.client(), &[("GET k", "\"values\"")]);
        server.kill();
        std::fs::remove_dir_all(dir.join("appendonlydir")).expect("the directory is writable");
        server.start_again(&["--appendonly", "no"]);
        assert_replies(&mut server.client(), &[("GET k", "\"value\"")]);
    }
}

#[test]
fn sets_with_member_ttls_of_version_17_load() {
    let at = &4_102_444_800_000_u64.to_le_bytes()[..];
    let pack = [b"\x19\x19\0\0\0\x04\0\x81a\x02\xF4", at, b"\x09\x81b\x02\0\x01\xFF"].concat();
    let records: [&[u8]; 6] = [b"\x22\x01p", at, &pack, b"\x23\x01t", at, b"\x02\x06\x01a\0\x01b"];
    let mut server = stopped_server("REDIS0017", &records);
    server.start_again(&["--rdb-version-check", "strict"]);
    assert_replies(
        &mut server.client(),
        &[
            ("SPEXPIRETIME p MEMBERS 2 a b", "[:4102444800000, :-1]"),
            ("SPEXPIRETIME t MEMBERS 2 a b", "[:4102444800005, :-1]"),
        ],
    );
    let duplicate = stopped_server("REDIS0017", &[b"\x23\x01t", at, b"\x02\x06\x01a\0\x01a"]);
    assert!(load_error(&duplicate, &[]).contains("duplicate element"));
}

/// CRoaring has produced the arrays and the runs.
#[test]
fn compressed_bitmaps_load_as_strings() {
    let arrays = "3a300000020000000000010001000000180000001c000000010007000400";
    let runs = "3b3003000100001a00010000000200000003000000\
        250000002b0000002d0000002f000000010003001a00000000000100";
    let bits = format!("3a300000010000000100ff1f10000000{}", "02".repeat(8192));
    let record = |key: u8, len: u32, bucket: &str| {
        let bytes = hex::decode(format!("01{:022}{bucket}", 0)).expect("hexadecimal digits");
        let [len, size] = [len, bytes.len() as u32].map(u32::to_be_bytes);
        [&[33, 1, key, 0x80][..], &len, &[0x80], &size, &bytes].concat()
    };
    let records =
        [record(b'a', 9000, arrays), record(b'r', 24577, runs), record(b'b', 16384, &bits)];
    let mut server = stopped_server("REDIS0017", &[&records.concat()]);
    server.start_again(&[]);
    assert_replies(
        &mut server.client(),
        &[
            ("STRLEN a", ":9000"),
            ("BITFIELD a GET u8 0 GET u8 65536", "[:65, :8]"),
            ("BITFIELD r GET u32 0 GET u2 196608", "[:536870908, :1]"),
            ("BITCOUNT r", ":30"),
            ("BITPOS b 1", ":65537"),
            ("BITCOUNT b", ":8192"),
        ],
    );
    for (len, cause) in [(8192, "corrupt compressed bitmap"), (u32::MAX, "proto-max-bulk-len")] {
        let log = load_error(&stopped_server("REDIS0017", &[&record(b'a', len, arrays)]), &[]);
        assert!(log.contains(cause), "{log}");
    }
}

#[test]
fn writes_to_compressed_bitmaps_are_only_replayed() {
    let lines = ["BITCONVERT empty", "SET a x", "BITCONVERT a", "BITROAROP OR b a empty"];
    let (mut server, mut log) = (stopped_server_with_rdb(&[]), Vec::new());
    lines.iter().for_each(|line| encode(&mut log, &line.split(' ').collect::<Vec<_>>()));
    std::fs::write(server.dir().join("appendonly.aof"), log).expect("the directory exists");
    server.start_again(&["--appendonly", "yes"]);
    let refusal = "-ERR this command is accepted only from a primary or an append-only file";
    let replies = [("MGET empty b", "[\"\", \"x\"]"), (lines[0], refusal), (lines[3], refusal)];
    assert_replies(&mut server.client(), &replies);
}
