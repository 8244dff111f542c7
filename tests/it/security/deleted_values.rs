//! Text that values share is not saved after they are deleted, and does not show in sizes.

use std::fs;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::memory::fits_again::run_all;
use crate::support::commands::{call, info, start};
use crate::support::{Client, Reply, Server, wait_until};

const OPTIONS: [&str; 4] = ["--rdbcompression", "no", "--enable-debug-command", "yes"];
const ACCOUNTS: usize = 6000;

/// Every account of a tenant has its key.
const TENANT_KEYS: [&str; 2] =
    ["sk_9fQ2xLr7Vb1ZpE4mWc8TgH5nYd3K", "pk_J6uA0sNi2RoD9wXe7CzM4kBt1GvF"];

fn account(n: usize) -> String {
    let token: u64 = StdRng::seed_from_u64(n as u64).random();
    let settings = r#""plan":"business","locale":"en-GB","theme":"dark","status":"active","#;
    let permissions = r#""permissions":["orders.read","orders.write","invoices.read"]"#;
    format!(r#"{{"api":"{}","token":"{token:016x}",{settings}{permissions}}}"#, TENANT_KEYS[n % 2])
}

fn run(client: &mut Client, lines: impl Iterator<Item = String>) {
    let words = |line: String| line.split(' ').map(String::from).collect();
    run_all(client, &Vec::from_iter(lines.map(words)));
}

fn number(client: &mut Client, field: &str) -> usize {
    info(client, "memory", field).parse().expect("the field is a number")
}

/// Starts a server in which two tenants share a dictionary, in strings and in hashes.
fn start_with_accounts(options: &[&str]) -> Server {
    let server = start(&[&OPTIONS[..2], &["--threads", "1"], options].concat());
    let client = &mut server.client();
    let write = |n| match n % 8 {
        ..2 => format!("HSET k{n} profile {} visits 1", account(n)),
        _ => format!("SET k{n} {}", account(n)),
    };
    run(client, (0..2 * ACCOUNTS).map(write));
    call(client, "CONFIG SET maxmemory 1");
    wait_until("the data is compact", || number(client, "compressed_strings") > ACCOUNTS);
    call(client, "CONFIG SET maxmemory 0");
    server
}

fn delete_first_tenant(client: &mut Client) {
    let delete = |n: usize| match n % 3 {
        0 => format!("SET k{} overwritten", 2 * n),
        1 => format!("UNLINK k{}", 2 * n),
        _ => format!("PEXPIREAT k{} 1", 2 * n),
    };
    run(client, (0..ACCOUNTS).map(delete));
}

fn save(server: &Server) -> Vec<u8> {
    assert_eq!(call(&mut server.client(), "SAVE"), "+OK");
    fs::read(server.dir().join("dump.rdb")).expect("the file exists")
}

fn contains(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}

#[test]
fn snapshot_has_the_dictionary_without_the_text_of_a_deleted_tenant() {
    for format in ["auto", "native"] {
        let mut server = start_with_accounts(&["--rdb-format", format]);
        let client = &mut server.client();
        delete_first_tenant(client);
        let (digest, file) = (call(client, "DEBUG DIGEST"), save(&server));
        assert!(contains(&file, "tsubame-dictionary") && contains(&file, TENANT_KEYS[1]));
        let tokens = (0..ACCOUNTS).step_by(20).map(|n| account(2 * n)[50..66].to_owned());
        for text in tokens.chain([TENANT_KEYS[0][8..16].to_owned()]) {
            assert!(!contains(&file, &text), "{format}: {text}");
        }
        server.restart(&OPTIONS);
        let client = &mut server.client();
        assert_eq!(call(client, "DEBUG DIGEST"), digest);
        assert!(number(client, "compression_saved_bytes") > 100 * ACCOUNTS, "{format}");
    }
}

/// No value has the old text whole, but each needs nearly all of it.
#[test]
fn values_stay_small_after_a_date_within_their_common_text_has_changed() {
    let rng = &mut StdRng::seed_from_u64(0);
    let [head, tail] =
        [(); 2].map(|()| String::from_iter((0..900).map(|_| rng.random_range('a'..='p'))));
    let mut server = start(&["--threads", "1"]);
    let client = &mut server.client();
    for day in [1, 2] {
        run(client, (0..2500).map(|n| format!("SET k{n} {head}day:{day}{tail}{n}")));
        call(client, "CONFIG SET maxmemory 1");
        wait_until("the data is compact", || number(client, "compressed_strings") > 2300);
        call(client, "CONFIG SET maxmemory 0");
    }
    save(&server);
    server.restart(&[]);
    assert!(number(&mut server.client(), "compression_saved_bytes") > 2500 * 1700);
}

#[test]
#[ignore = "slow"]
fn dictionary_in_memory_loses_the_text_of_a_deleted_tenant() {
    let server = start_with_accounts(&["--compact-all", "yes"]);
    let client = &mut server.client();
    // The size of a value shows whether the dictionary has its text.
    let script = "redis.call('SET', KEYS[1], ARGV[1]) \
        local bytes = redis.call('MEMORY', 'USAGE', KEYS[1]) \
        redis.call('DEL', KEYS[1]) return bytes";
    let is_known = |client: &mut Client, text: &str| {
        matches!(client.call(&["EVAL", script, "1", "probe", text]), Reply::Int(..55))
    };
    assert!(TENANT_KEYS.iter().all(|text| is_known(client, text)));
    delete_first_tenant(client);
    let digest = call(client, "DEBUG DIGEST");
    wait_until("the dictionary is retired", || !is_known(client, TENANT_KEYS[0]));
    wait_until("it is freed", || number(client, "compression_dictionaries") == 1);
    assert!(is_known(client, TENANT_KEYS[1]));
    assert_eq!(call(client, "DEBUG DIGEST"), digest);
}

#[test]
fn deleted_stream_entries_are_in_no_snapshot_or_dump() {
    for format in ["auto", "native"] {
        let options = [&OPTIONS[..], &["--rdb-format", format, "--compact-all", "yes"]].concat();
        let mut server = Server::start(&options);
        let client = &mut server.client();
        // The tenant is in the first and the last nodes, whose entries are trimmed or deleted.
        let is_deleted = |n: &usize| *n < 30 || *n > 500 && n.is_multiple_of(2);
        let add = |n: usize| match is_deleted(&n) {
            true => format!("XADD events {n} {} {}", &TENANT_KEYS[0][8..], account(0)),
            false => format!("XADD events {n} data {}", account(2 * n + 1)),
        };
        run(client, (1..1500).map(add));
        assert_eq!(call(client, "XTRIM events MINID 30"), ":29");
        let ids = (30..1500).filter(is_deleted).map(|n| format!(" {n}"));
        call(client, &format!("XDEL events{}", String::from_iter(ids)));
        let Reply::Bulk(dump) = client.call(&["DUMP", "events"]) else { panic!("the key exists") };
        for bytes in [&dump[..], &save(&server)] {
            assert!(contains(bytes, TENANT_KEYS[1]) && !contains(bytes, &TENANT_KEYS[0][8..16]));
        }
        let entries = call(client, "XRANGE events - +");
        // A standard snapshot shows what the compressed nodes of a native one have.
        server.restart(&OPTIONS);
        assert_eq!(call(&mut server.client(), "XRANGE events - +"), entries);
        assert!(!contains(&save(&server), &TENANT_KEYS[0][8..16]));
    }
}

#[test]
fn sizes_that_a_restricted_user_sees_do_not_depend_on_other_values() {
    let writes = [
        format!("SET own:string {}", account(0)),
        format!("SET own:edited {}", account(0)),
        "APPEND own:edited !".to_owned(),
        format!("HSET own:large profile {} visits 1", account(0)),
        "HSET own:small profile none visits 1".to_owned(),
    ];
    let sizes = |server: &Server, rules: &str| {
        let client = &mut server.client();
        run(client, writes.iter().cloned());
        call(client, &format!("ACL SETUSER guest reset on nopass +@all {rules}"));
        assert_eq!(call(client, "AUTH guest any"), "+OK");
        let sizes = ["string", "edited", "large", "small"].map(|name| {
            let object = call(client, &format!("DEBUG OBJECT own:{name}"));
            let serialized = object.split(' ').find(|it| it.starts_with("serializedlength"));
            let [usage, sds] = ["MEMORY USAGE", "DEBUG SDSLEN"]
                .map(|command| call(client, &format!("{command} own:{name}")));
            format!("{usage} {sds} {}", serialized.expect("the key exists"))
        });
        assert_eq!(info(client, "memory", "compression_saved_bytes").is_empty(), rules != "~*");
        call(client, "DEL own:string own:edited own:large own:small");
        sizes
    };
    let (shared, alone) = (start_with_accounts(&["--compact-all", "yes"]), start(&[]));
    for rules in ["~own:*", "~* db=0"] {
        assert_eq!(sizes(&shared, rules), sizes(&alone, rules), "{rules}");
    }
    assert_ne!(sizes(&shared, "~*"), sizes(&alone, "~*"));
}
