//! Fuzzes the client's reply decoder. It must not panic, must not depend on chunking, and must
//! agree with the redis-protocol crate. The first input byte is the chunk size.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_fuzz_client::reply;

fuzz_target!(|bytes: &[u8]| {
    if let [step, stream @ ..] = bytes {
        reply::check(stream, usize::from(*step));
    }
});
