//! Checks the reply decoder, the conversions of decoded values, and the request encoder.

use std::collections::{BTreeMap, HashSet};

use bytes::{Bytes, BytesMut};
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;

use crate::protocol::ReplyReader;
use crate::request::Body;
use crate::value::{FromReply, Value};

/// Decodes `stream` in chunks of `step` bytes. Returns the values and the error, if any.
pub(crate) fn read(stream: &[u8], step: usize) -> (Vec<Value>, Option<&'static str>) {
    let (mut reader, mut values) = (ReplyReader::new(), Vec::new());
    for piece in stream.chunks(step.max(1)) {
        reader.read_buffer().extend_from_slice(piece);
        loop {
            match reader.next() {
                Ok(Some(value)) => values.push(value),
                Ok(None) => break,
                Err(error) => return (values, Some(error.0)),
            }
        }
    }
    (values, None)
}

/// Checks that chunking does not affect the result, that redis-protocol decodes the same first
/// reply, and that conversions never panic.
pub fn check(stream: &[u8], step: usize) {
    let (values, end) = read(stream, stream.len());
    // Compare as text, because NaN is not equal to itself.
    let expected = format!("{values:?} {end:?}");
    let (pieces, end_of_pieces) = read(stream, step);
    assert_eq!(expected, format!("{pieces:?} {end_of_pieces:?}"), "chunk size {step}");
    if let (Some(ours), Ok(Some((theirs, len)))) = (values.first(), decode(stream)) {
        if let Some(theirs) = translated(theirs) {
            assert_eq!(*ours, theirs);
            assert_eq!(read(&stream[..len], len).0.len(), 1, "the length differs");
        }
    }
    for value in &values {
        convert(value);
        encode(value);
    }
}

/// Converts a redis-protocol frame to a `Value`. Returns `None` for errors, of which it keeps less
/// than the client does.
fn translated(frame: OwnedFrame) -> Option<Value> {
    Some(match frame {
        OwnedFrame::SimpleString(text) => Value::Simple(text.into()),
        OwnedFrame::BulkString(text) => Value::Bulk(text.into()),
        OwnedFrame::Integer(n) => Value::Int(n),
        OwnedFrame::Null => Value::Null,
        OwnedFrame::Array(frames) => {
            Value::Array(frames.into_iter().map(translated).collect::<Option<_>>()?)
        }
        OwnedFrame::Error(_) => return None,
    })
}

/// Converts `value` to many types. Each conversion must succeed or fail without a panic.
fn convert(value: &Value) {
    fn to<T: FromReply>(value: &Value) -> Option<T> {
        T::from_reply(value.clone()).ok()
    }
    let text: Option<String> = to(value);
    let bytes: Option<Bytes> = to(value);
    assert!(text.is_none() || text.as_deref().map(str::as_bytes) == bytes.as_deref());
    assert!(to::<u8>(value).is_none_or(|n| to::<i64>(value) == Some(i64::from(n))));
    to::<f64>(value);
    to::<bool>(value);
    to::<Option<Vec<Value>>>(value);
    to::<(String, i64)>(value);
    to::<Vec<(Bytes, f64)>>(value);
    to::<HashSet<Bytes>>(value);
    to::<BTreeMap<String, Option<u64>>>(value);
}

/// Encodes the strings of a reply as a command and checks that decoding returns them.
fn encode(value: &Value) {
    let Some(args) = value.as_slice().filter(|args| !args.is_empty()) else { return };
    let Some(args) = args.iter().map(Value::as_bytes).collect::<Option<Vec<_>>>() else { return };
    let mut body = Body::default();
    args.iter().for_each(|arg| body.push(arg));
    let mut frame = BytesMut::new();
    body.write_frame(&mut frame);
    assert!(body.args().eq(args.iter().map(|arg| &arg[..])));
    let bulks: Vec<Value> = args.into_iter().cloned().map(Value::Bulk).collect();
    assert_eq!(read(&frame, frame.len()), (vec![Value::Array(bulks)], None));
}
