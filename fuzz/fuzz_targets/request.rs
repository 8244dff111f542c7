//! Fuzzes the request parser. It must not panic or retain more than its input, must not depend on
//! chunking, and must agree with the redis-protocol crate wherever both accept a request.
#![no_main]

use libfuzzer_sys::fuzz_target;
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;
use tsubame_base::protocol::{
    ParseStatus, PartialRequest, ProtocolError, RequestLimits, Span, parse_request,
};

/// When an overlong line is rejected depends on chunking. No line is overlong below this length.
const INPUT_LEN_MAX: usize = 64 * 1024;

type Request = Vec<Vec<u8>>;

/// The parsed requests, and either the number of remaining bytes or the protocol error.
#[derive(Debug, PartialEq)]
struct Outcome {
    requests: Vec<Request>,
    end: Result<usize, ProtocolError>,
}

/// Feeds `pieces` to the parser in order, as a connection does. With `waits_for_bytes`, parsing
/// resumes only when the buffer has as many bytes as the parser asked for.
fn feed<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    limits: RequestLimits,
    waits_for_bytes: bool,
) -> Outcome {
    let (mut buf, mut resume, mut requests) = (Vec::new(), None, Vec::new());
    for piece in pieces {
        buf.extend_from_slice(piece);
        let mut pos = 0;
        while pos < buf.len() {
            let wanted = resume.as_deref().map_or(0, PartialRequest::bytes_needed);
            if waits_for_bytes && buf.len() < wanted {
                break;
            }
            let (start, mut spans) = (pos, Vec::new());
            match parse_request(&mut buf, &mut pos, &mut spans, limits, &mut resume) {
                Ok(ParseStatus::Request) => {
                    assert!(pos > start && pos <= buf.len(), "a request must consume bytes");
                    requests.push(args(&buf[start..pos], start, &spans));
                }
                Ok(ParseStatus::Incomplete) => {
                    assert_eq!(pos, start);
                    break;
                }
                Err(error) => return Outcome { requests, end: Err(error) },
            }
        }
        buf.drain(..pos);
    }
    Outcome { requests, end: Ok(buf.len()) }
}

/// Returns the arguments of a request, and checks that they are in order and do not overlap.
fn args(bytes: &[u8], start: usize, spans: &[Span]) -> Request {
    assert!(spans.len() <= bytes.len(), "every argument must take at least one byte");
    let mut last = 0;
    let arg = |span: &Span| {
        let (first, end) = (span.start as usize - start, span.end as usize - start);
        assert!(last <= first && first <= end, "arguments overlap");
        last = end;
        bytes[first..end].to_vec()
    };
    spans.iter().map(arg).collect()
}

fn encode(request: &Request) -> Vec<u8> {
    let mut out = format!("*{}\r\n", request.len()).into_bytes();
    for arg in request {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// Decodes the first request with redis-protocol, if it is an array of bulk strings.
fn oracle(bytes: &[u8]) -> Option<(Request, usize)> {
    let Ok(Some((OwnedFrame::Array(frames), len))) = decode(bytes) else { return None };
    let args = frames.into_iter().map(|frame| match frame {
        OwnedFrame::BulkString(arg) => Some(arg),
        _ => None,
    });
    Some((args.collect::<Option<_>>()?, len))
}

fuzz_target!(|input: &[u8]| {
    let [flags, step, at_low, at_high, bytes @ ..] = input else { return };
    if bytes.len() > INPUT_LEN_MAX {
        return;
    }
    let limits = RequestLimits { bulk_bytes_max: 512 << 20, authenticated: flags & 1 == 0 };
    let whole = feed([bytes], limits, false);
    let waits_for_bytes = flags & 2 != 0;
    assert_eq!(whole, feed(bytes.chunks(usize::from(*step) % 40 + 1), limits, waits_for_bytes));
    let cut = usize::from(u16::from_le_bytes([*at_low, *at_high])) % (bytes.len() + 1);
    assert_eq!(whole, feed([&bytes[..cut], &bytes[cut..]], limits, waits_for_bytes));

    // The oracle accepts numbers that Valkey rejects, such as `$+4`, so compare only if both
    // accept.
    if let (Some(ours), Some((theirs, len))) = (whole.requests.first(), oracle(bytes)) {
        assert_eq!(*ours, theirs);
        let at_once = feed([&bytes[..len]], limits, false);
        assert_eq!((at_once.requests.len(), at_once.end), (1, Ok(0)), "the length differs");
    }
    // Both parsers must accept the multibulk encoding of every parsed request, including inline
    // ones.
    let unlimited = RequestLimits { authenticated: true, ..limits };
    for request in whole.requests.iter().filter(|request| !request.is_empty()).take(4) {
        let bytes = encode(request);
        let again = feed([&bytes[..]], unlimited, false);
        assert_eq!(again, Outcome { requests: vec![request.clone()], end: Ok(0) });
        assert_eq!(oracle(&bytes), Some((request.clone(), bytes.len())));
    }
});
