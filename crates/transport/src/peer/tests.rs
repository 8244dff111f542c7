use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{ReadBuf, duplex};

use super::*;

const MARKER: &str = "0123456789abcdefghijklmnopqrstuvwxyzABCD";

/// Returns its bytes in reads of at most `step` bytes.
struct Trickle<'a> {
    bytes: &'a [u8],
    step: usize,
}

impl AsyncRead for Trickle<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (part, rest) =
            self.bytes.split_at(self.step.min(self.bytes.len()).min(out.remaining()));
        out.put_slice(part);
        self.bytes = rest;
        Poll::Ready(Ok(()))
    }
}

fn reading(bytes: &[u8], step: usize) -> PeerConnection<Trickle<'_>> {
    PeerConnection::new(Trickle { bytes, step }, Duration::MAX)
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(future)
}

async fn read_to_end(
    connection: &mut PeerConnection<Trickle<'_>>,
    mut transfer: Transfer,
) -> Result<Vec<u8>, PeerError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = connection.next_chunk(&mut transfer).await? {
        assert!(!chunk.is_empty());
        bytes.extend(chunk);
    }
    assert!(connection.next_chunk(&mut transfer).await?.is_none());
    Ok(bytes)
}

#[tokio::test]
async fn replies_do_not_depend_on_how_they_arrive() {
    let input = b"+OK\r\n-ERR key '\xff'\r\n:-7\r\n$4\r\na\r\nb\r\n$0\r\n\r\n$-1\r\n";
    let expected = [
        Reply::Status("OK".into()),
        Reply::Error("ERR key '\u{fffd}'".into()),
        Reply::Integer(-7),
        Reply::Bulk(Bytes::from_static(b"a\r\nb")),
        Reply::Bulk(Bytes::new()),
        Reply::Null,
    ];
    for step in 1..=input.len() {
        let mut connection = reading(input, step);
        for reply in &expected {
            assert_eq!(&connection.read_reply(4).await.expect("a reply"), reply);
        }
        assert!(matches!(connection.read_reply(4).await, Err(PeerError::Io(_))));
    }
}

#[tokio::test]
async fn arrays_and_invalid_replies_are_refused() {
    let arrays = ["*0\r\n", "*-1\r\n", "*1\r\n*1\r\n:1\r\n"];
    let invalid = ["\n", "+OK\n", ":x\r\n", "$-2\r\n", "$+1\r\na\r\n", "$1\r\nabc", "_\r\n"];
    for input in arrays.into_iter().chain(invalid) {
        let result = reading(input.as_bytes(), 1).read_reply(4).await;
        assert!(matches!(result, Err(PeerError::Unexpected(_))), "{input:?}: {result:?}");
    }
    let mut connection = reading(b"$1\r\nabc", 1);
    let transfer = connection.start_bulk().await.expect("a header").expect("not null");
    assert!(matches!(read_to_end(&mut connection, transfer).await, Err(PeerError::Unexpected(_))));
}

#[tokio::test]
async fn a_long_reply_is_refused_before_its_end() {
    assert!(matches!(reading(b"$5\r\n", 9).read_reply(4).await, Err(PeerError::TooLong(4))));
    let line = |len: usize| format!("+{}\r\n", "a".repeat(len - 3)).into_bytes();
    for step in [1000, usize::MAX] {
        assert!(reading(&line(LINE_BYTES_MAX), step).read_reply(0).await.is_ok());
        let result = reading(&line(LINE_BYTES_MAX + 1), step).read_reply(0).await;
        assert!(matches!(result, Err(PeerError::TooLong(LINE_BYTES_MAX))));
    }
}

#[tokio::test]
async fn memory_follows_the_bytes_that_have_arrived() {
    let mut connection = reading(b"$100000000\r\nabc", 100);
    assert!(matches!(connection.read_reply(usize::MAX).await, Err(PeerError::Io(_))));
    assert!(connection.input.capacity() <= 4 * READ_BYTES);

    let input = format!("$1000000\r\n{}\r\n:1\r\n", "a".repeat(1_000_000));
    let mut connection = reading(input.as_bytes(), usize::MAX);
    let Ok(Reply::Bulk(bytes)) = connection.read_reply(usize::MAX).await else { panic!("no bulk") };
    assert!(bytes.is_unique(), "the connection keeps the allocation");
    assert_eq!(connection.read_reply(0).await.expect("a reply"), Reply::Integer(1));
}

#[tokio::test]
async fn a_snapshot_ends_at_its_length_or_its_marker() {
    // The content has most of the marker.
    let content = format!("{}\r\n{}", &MARKER[..39], &MARKER[1..]);
    let counted = (format!("\n\n$80\r\n{content}*1\r\n"), Some(80), "*1\r\n");
    let marked = (format!("\n$EOF:{MARKER}\r\n{content}{MARKER}"), None, "");
    for (input, len, stream) in [counted, marked] {
        for step in 1..=input.len() {
            let mut connection = reading(input.as_bytes(), step);
            let transfer = connection.start_snapshot().await.expect("a header");
            assert_eq!(transfer.remaining_bytes(), len);
            let snapshot = read_to_end(&mut connection, transfer).await.expect("a snapshot");
            let mut rest = Vec::new();
            while connection.read_raw(&mut rest).await.is_ok() {}
            assert_eq!((&snapshot[..], &rest[..]), (content.as_bytes(), stream.as_bytes()));
        }
        let mut connection = reading(&input.as_bytes()[..input.len() - 5], 7);
        let transfer = connection.start_snapshot().await.expect("a header");
        assert!(read_to_end(&mut connection, transfer).await.is_err(), "it is truncated");
    }
    let result = reading(b"\n-ERR no\r\n", 1).start_snapshot().await;
    assert!(matches!(result, Err(PeerError::Rejected(text)) if text == "ERR no"));
}

#[tokio::test]
async fn auth_has_two_forms_and_reports_a_refusal() {
    let (socket, mut peer) = duplex(1024);
    let mut connection = PeerConnection::new(socket, Duration::MAX);
    peer.write_all(b"+OK\r\n-WRONGPASS no\r\n").await.expect("a write");
    let credentials = |user| Credentials { user, password: b"pw".to_vec() };
    connection.authenticate(&credentials(None)).await.expect("accepted");
    let result = connection.authenticate(&credentials(Some(Vec::new()))).await;
    assert!(matches!(result, Err(PeerError::Rejected(text)) if text == "WRONGPASS no"));
    drop(connection);
    let mut sent = String::new();
    peer.read_to_string(&mut sent).await.expect("a read");
    assert_eq!(sent, "*2\r\n$4\r\nAUTH\r\n$2\r\npw\r\n*3\r\n$4\r\nAUTH\r\n$0\r\n\r\n$2\r\npw\r\n");
}

#[tokio::test]
async fn a_peer_that_makes_no_progress_causes_a_timeout() {
    let (socket, _peer) = duplex(16);
    let mut connection = PeerConnection::new(socket, Duration::from_millis(1));
    assert!(matches!(connection.read_reply(0).await, Err(PeerError::Timeout)));
    assert!(matches!(connection.write(&[0; 17]).await, Err(PeerError::Timeout)));
}

proptest! {
    #[test]
    fn no_input_causes_a_panic(
        tokens in vec(prop::sample::select(vec![
            "$", "$", "+", "-", ":", "*", "\r\n", "\r\n", "\r", "\n", "0", "1", "3", "a", "é",
            "$EOF:", MARKER, "9223372036854775807",
        ]), 0..12),
        step in 1usize..50,
    ) {
        let input = tokens.concat().into_bytes();
        block_on(async {
            let mut connection = reading(&input, step);
            while connection.read_reply(usize::MAX).await.is_ok() {}
            let mut connection = reading(&input, step);
            if let Ok(Some(transfer)) = connection.start_bulk().await {
                _ = read_to_end(&mut connection, transfer).await;
            }
            let mut connection = reading(&input, step);
            if let Ok(transfer) = connection.start_snapshot().await {
                _ = read_to_end(&mut connection, transfer).await;
            }
        });
    }
}
