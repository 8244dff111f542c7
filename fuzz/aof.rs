//! Decodes a log, for the fuzz target to compare the results.

use tsubame_storage::aof::reader::{CommandReader, ReadError};
use tsubame_storage::oplog::{LogDecoder, LogFormat, RecordBatch, RecordKind};

/// The result of decoding: each record with its offset and arguments, and how decoding ended.
#[derive(Debug, PartialEq, Eq)]
pub struct Read {
    pub items: Vec<(u64, RecordKind, Vec<Vec<u8>>)>,
    pub end: String,
}

/// Decodes `log` in reads of `read_bytes`. After each record, takes all but the last `kept`.
pub fn decode(log: &[u8], format: LogFormat, read_bytes: usize, kept: usize) -> Read {
    let (mut decoder, mut batches, mut error) = (LogDecoder::new(format), Vec::new(), None);
    for part in log.chunks(read_bytes) {
        decoder.input().extend_from_slice(part);
        while let Ok(Some(_)) = decoder.decode().inspect_err(|it| error = Some(it.to_string())) {
            batches.push(decoder.take(decoder.records().len().saturating_sub(kept)));
        }
        if error.is_some() {
            break;
        }
    }
    batches.push(decoder.take(decoder.records().len()));
    let (mut items, mut at) = (Vec::new(), 0);
    for RecordBatch { bytes, spans, records } in batches {
        for record in records {
            let args = spans[record.spans()].iter();
            let args = args.map(|it| bytes[it.start as usize..it.end as usize].to_vec()).collect();
            items.push(((at + record.bytes().start) as u64, record.kind, args));
        }
        at += bytes.len();
    }
    let end = if at == log.len() { "complete" } else { "truncated" };
    Read { items, end: format!("{} at {at}", error.as_deref().unwrap_or(end)) }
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
            Err(ReadError::Extension { at, error }) => break format!("{error} at {at}"),
            Err(ReadError::Io(error)) => panic!("reading from a slice cannot fail: {error}"),
        };
        assert_eq!(block.offset, read);
        read = block.end();
        for record in &block.records {
            _ = block.annotation(*record);
            let args = block.args(*record).iter().map(<[u8]>::to_vec).collect();
            items.push((block.start_of(*record), record.kind, args));
        }
    };
    assert!(read <= file.len() as u64);
    Read { items, end }
}
