//! Checks in debug builds that a command has written exactly one reply. A missing or additional
//! one would shift all later replies of its client.

use tsubame_base::protocol::parse_i64;

use crate::dispatch::executor::Executor;
use crate::server::Client;
use crate::server::command::{Command, Flags, Run, reply_bytes_max};
use crate::session::ClientFlags;

/// Panics unless the bytes of `out` from `start` on are one reply. Push messages do not count.
pub(in crate::dispatch) fn assert_one_reply(
    executor: &Executor,
    client: &Client,
    command: &Command,
    out: &[u8],
    start: usize,
) {
    let has_shared_parts = executor.buffers.shared_reply_parts.iter().any(|part| part.at >= start);
    // A handler stops writing at this limit, because the client is going to be disconnected.
    let is_too_long = out.len() - start >= reply_bytes_max(&executor.server, client);
    // `EXEC` checks its commands one by one, and may contain any of these exceptions.
    let is_exempt = command.spec.replies_with_push
        || matches!(command.spec.run, Run::Exec)
        || client.flags.intersects(ClientFlags::REPLAY);
    if has_shared_parts || is_too_long || is_exempt {
        return;
    }
    // `CLIENT REPLY OFF`, `REPLCONF ACK` and similar commands have no reply.
    let is_required = command.flags.intersects(Flags::READONLY.union(Flags::WRITE));
    let count = count_replies(&out[start..]);
    assert!(
        count == Some(1) || count == Some(0) && !is_required,
        "{} has written {count:?} replies",
        command.full_name
    );
}

/// Returns `None` if the last reply is incomplete or malformed.
fn count_replies(mut bytes: &[u8]) -> Option<usize> {
    let (mut replies, mut missing_elements) = (0, 0);
    while let [kind, rest @ ..] = bytes {
        let end = memchr::memchr(b'\r', rest)?;
        let len = || parse_i64(&rest[..end]);
        bytes = rest.get(end + 2..)?;
        // An attribute precedes an element and is not one itself.
        match (kind, missing_elements) {
            (b'|', _) | (b'>', 0) => {}
            (_, 0) => replies += 1,
            _ => missing_elements -= 1,
        }
        match kind {
            b'*' | b'~' | b'>' => missing_elements += len()?.max(0),
            b'%' | b'|' => missing_elements += 2 * len()?,
            b'$' | b'=' | b'!' if len()? >= 0 => bytes = bytes.get(len()? as usize + 2..)?,
            _ => {}
        }
    }
    (missing_elements == 0).then_some(replies)
}

#[cfg(test)]
mod tests {
    #[test]
    fn replies_are_counted() {
        for (text, count) in [
            ("", Some(0)),
            ("*2 $1 a %1 :1 $-1 ", Some(1)),
            ("$1 a -ERR ", Some(2)),
            (">1 +a |1 +a +b *-1 ", Some(1)),
            ("*2 :1 ", None),
            ("$3 a ", None),
        ] {
            assert_eq!(super::count_replies(text.replace(' ', "\r\n").as_bytes()), count, "{text}");
        }
    }
}
