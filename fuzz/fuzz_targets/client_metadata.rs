//! Fuzzes the client's parsers of cluster metadata. They must not panic or invent slot owners, and
//! must ignore fields added to a reply.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_fuzz_client::metadata;

fuzz_target!(|stream: &[u8]| metadata::check(stream));
