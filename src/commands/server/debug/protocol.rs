//! DEBUG PROTOCOL: sample replies of every RESP type, for testing clients.

use tsubame_base::protocol::Reply;

use crate::commands::{CommandError, CommandResult};

/// `is_nested` is set inside a transaction, whose reply a push message must not interrupt.
pub(super) fn reply(reply: &mut Reply<'_>, kind: &[u8], is_nested: bool) -> CommandResult {
    match kind.to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk_str("Hello World"),
        b"integer" => reply.int(12345),
        b"double" => reply.double_text(b"3.141"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|n| reply.int(n));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|n| reply.int(n));
        }
        b"map" => {
            reply.map(3);
            for n in 0..3 {
                reply.int(n);
                reply.bool(n == 1);
            }
        }
        b"attrib" => {
            if reply.is_resp3() {
                reply.attribute(1);
                reply.bulk_str("key-popularity");
                reply.array(2);
                reply.bulk_str("key:123");
                reply.int(90);
            }
            // An attribute is not a reply. It annotates the reply that follows.
            reply.bulk_str("Some real reply following the attribute");
        }
        b"push" => {
            if !reply.is_resp3() {
                return Err(CommandError::err("RESP2 is not supported by this command"));
            }
            // A push message is not a reply. As in Valkey, it follows the reply.
            reply.bulk_str("Some real reply following the push reply");
            if !is_nested {
                reply.push(2);
                reply.bulk_str("server-cpu-usage");
                reply.int(42);
            }
        }
        b"true" => reply.bool(true),
        b"false" => reply.bool(false),
        b"bignum" => reply.big_number(b"1234567999999999999999999999999999999"),
        b"verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        _ => {
            return Err(CommandError::err(
                "Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}
