//! Fuzzes the log decoder in each format, and the AOF reader on top of it. However the input is
//! divided, they must return the same records at ascending offsets and end with the same error.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_fuzz::aof::{decode, read};
use tsubame_storage::feed::{Action, Message, Record};
use tsubame_storage::oplog::LogFormat;

fuzz_target!(|input: (u16, &[u8])| {
    let (cut, log) = (usize::from(input.0), input.1);
    // The parts of a change feed's message are read without further checks.
    if let Some(Message { action: Action::Add(record), .. }) = Message::parse(log) {
        let mut list = Vec::new();
        Record::write_list([record].into_iter(), &mut list);
        assert_eq!(Record::parse_list(&list), Some(vec![record]));
    }
    for record in Record::parse_list(log).into_iter().flatten() {
        assert!(
            record.fields().count() >= 3,
            "{:?}",
            (record.slot(), record.id(), record.time_ms())
        );
    }
    for format in [LogFormat::File, LogFormat::Stream, LogFormat::Migration] {
        let whole = decode(log, format, usize::MAX, usize::MAX);
        assert!(whole.items.is_sorted_by(|a, b| a.0 < b.0));
        // The length limit of a line applies only while it is incomplete.
        if log.len() < 64 * 1024 {
            assert_eq!(decode(log, format, cut / 4 + 1, cut % 4), whole);
        }
        if format == LogFormat::File {
            assert_eq!(read(log, cut), whole);
        }
    }
});
