//! Fuzzes the AOF reader. However many bytes were buffered in advance, it must return the same
//! commands at ascending offsets and end with the same error.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_fuzz::aof::read;

fuzz_target!(|input: (u16, &[u8])| {
    let (ahead, file) = input;
    let whole = read(file, 0);
    assert!(whole.items.is_sorted_by(|a, b| a.0 < b.0));
    assert_eq!(read(file, ahead.into()), whole);
});
