//! Tests for loading RDB files from servers with modules. The records are those that Redis Stack
//! 7.4 writes.

use crate::support::Server;
use crate::support::commands::assert_replies;

/// The aux records of the search module without indexes, before and after the keys.
const NO_INDEXES: &[u8] = b"\xF7\x81\xB1\xC7\x6D\xCA\x97\xB4\xD0\x01\x02\x01\x00\
                            \xF7\x81\x7E\xDF\xE2\x9D\xD7\xB1\xD0\x17\x02\x01\x02\x00\x00";
const NO_DICTIONARIES: &[u8] = b"\xF7\x81\xB1\xC7\x6D\xCA\x97\xB4\xD0\x01\x02\x02\x02\x00\x00";

/// The same record after `FT.DICTADD d w`.
pub(crate) const DICTIONARY: &[u8] =
    b"\xF7\x81\xB1\xC7\x6D\xCA\x97\xB4\xD0\x01\x02\x02\x02\x01\x05\x02d\x00\
                            \x02\x01\x05\x02w\x00\x04\x00\x00\x00\x00\x00\x00\xF0\x3F\x00";

pub(crate) const STRING_KEY: &[u8] = b"\xFE\x00\x00\x01a\xC0\x01";
const JSON_KEY: &[u8] = b"\x07\x03doc\x81\x45\xE2\x52\x38\xDF\x91\x2C\x03\x05\x02{}\x00";
/// The same record with another letter in the name of its type.
const UNKNOWN_KEY: &[u8] = b"\x07\x03doc\x81\x49\xE2\x52\x38\xDF\x91\x2C\x03\x05\x02{}\x00";

/// Returns a stopped server whose RDB file consists of these records.
pub(crate) fn stopped_server_with_rdb(records: &[&[u8]]) -> Server {
    let mut server = Server::start(&[]);
    server.kill();
    let file = [b"REDIS0012", &records.concat()[..], b"\xFF", &[0; 8]].concat();
    std::fs::write(server.dir().join("dump.rdb"), file).expect("the directory exists");
    server
}

pub(super) fn load_error(server: &Server, options: &[&str]) -> String {
    let dir = server.dir().to_string_lossy();
    Server::startup_error(&[&["--dir", &dir], options].concat())
}

#[test]
fn aux_records_of_unused_modules_are_skipped() {
    let mut server = stopped_server_with_rdb(&[NO_INDEXES, STRING_KEY, NO_DICTIONARIES]);
    server.start_again(&[]);
    assert_replies(&mut server.client(), &[("GET a", "\"1\"")]);
}

#[test]
fn aux_records_with_data_are_dropped_only_on_request() {
    let mut server = stopped_server_with_rdb(&[NO_INDEXES, STRING_KEY, DICTIONARY]);
    let log = load_error(&server, &[]);
    assert!(log.contains("'scdtype00'") && log.contains("rdb-skip-module-aux"), "{log}");
    server.start_again(&["--rdb-skip-module-aux", "yes"]);
    assert_replies(&mut server.client(), &[("GET a", "\"1\"")]);
    assert!(server.log().contains("Discarding data of module type 'scdtype00'"));
}

#[test]
fn json_keys_are_loaded() {
    let mut server = stopped_server_with_rdb(&[NO_INDEXES, STRING_KEY, JSON_KEY, NO_DICTIONARIES]);
    server.start_again(&[]);
    assert_replies(&mut server.client(), &[("JSON.GET doc", "\"{}\"")]);
}

#[test]
fn keys_of_unknown_module_types_are_never_dropped() {
    let server = stopped_server_with_rdb(&[STRING_KEY, UNKNOWN_KEY]);
    let log = load_error(&server, &["--rdb-skip-module-aux", "yes"]);
    assert!(log.contains("a key of module type 'SeJSON-RL'"), "{log}");
}
