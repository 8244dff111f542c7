//! Reads an AOF, for the fuzz target to compare the results.

use tsubame_storage::aof::reader::{CommandReader, ReadError};

/// The result of reading a file: each item with its offset, arguments and timestamp, and how
/// reading ended.
#[derive(Debug, PartialEq, Eq)]
pub struct Read {
    pub items: Vec<(u64, Vec<Vec<u8>>, Option<i64>)>,
    pub end: String,
}

/// Reads `file` as if its first `ahead` bytes had already been buffered.
pub fn read(file: &[u8], ahead: usize) -> Read {
    let (ahead, rest) = file.split_at(ahead.min(file.len()));
    let mut commands = CommandReader::new(rest, 0, ahead.to_vec());
    let (mut items, mut read) = (Vec::new(), 0);
    let end = loop {
        let block = match commands.next_block() {
            Ok(Some(block)) => block,
            Ok(None) => break format!("complete at {read}"),
            Err(ReadError::Truncated { at }) => break format!("truncated at {at}"),
            Err(ReadError::Malformed { at, reason }) => break format!("{reason} at {at}"),
            Err(ReadError::Io(error)) => panic!("reading from a slice cannot fail: {error}"),
        };
        assert_eq!(block.offset, read);
        read = block.end();
        for item in &block.items {
            let args = block.args(*item).iter().map(<[u8]>::to_vec).collect();
            items.push((block.start_of(*item), args, block.timestamp(*item)));
        }
    };
    assert!(read <= file.len() as u64);
    Read { items, end }
}
