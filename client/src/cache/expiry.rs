//! Finds out how long the reply to a read stays valid.
//!
//! A server sends an invalidation when it deletes an expired key, hash field or set member, which
//! can be many seconds after the expiry. The cache therefore asks for the TTLs after each read. A
//! change in between invalidates the read.

use std::time::Duration;

use bytes::Bytes;

use crate::request::{Body, Request};
use crate::table::{CommandInfo, known};
use crate::value::Value;

/// Returns `true` if the reply depends on hash fields that neither it nor the command names.
pub(super) fn is_unknown(info: &CommandInfo) -> bool {
    matches!(info.name, "HLEN" | "HVALS")
}

/// Like [`is_unknown`], for set members.
pub(super) fn has_unknown_members(info: &CommandInfo) -> bool {
    let combines = |name: &str| ["DIFF", "INTER", "UNION"].iter().any(|it| name.starts_with(it));
    info.name == "SORT_RO" || info.name.strip_prefix(['S', 'Z']).is_some_and(combines)
}

pub(super) fn key_query(key: &Bytes) -> Body {
    let mut body = Body::new(&known::PTTL);
    body.push(key);
    body
}

/// Returns the `HPTTL` or `SPTTL` for the fields or members that `reply` shows to exist, or `None`
/// if there are none.
pub(super) fn field_query(request: &Request, reply: &Value, members_expire: bool) -> Option<Body> {
    let (query, keyword) = match request.info?.name.starts_with('H') {
        true => (&known::HPTTL, "FIELDS"),
        false if members_expire => (&known::SPTTL, "MEMBERS"),
        false => return None,
    };
    let mut args = request.body.args().skip(1);
    let key = args.next()?;
    let fields: Vec<&[u8]> = match (request.info?.name, reply) {
        (_, Value::Null | Value::Int(0)) => return None,
        ("HGET" | "HEXISTS" | "HSTRLEN" | "SISMEMBER", _) => args.collect(),
        ("HEXPIRETIME" | "HPEXPIRETIME" | "SEXPIRETIME" | "SPEXPIRETIME", _) => {
            args.skip(2).collect()
        }
        ("HMGET" | "SMISMEMBER", Value::Array(values)) => {
            let exists = |value: &Value| !matches!(value, Value::Null | Value::Int(0));
            args.zip(values).filter(|(_, value)| exists(value)).map(|it| it.0).collect()
        }
        ("HKEYS" | "SMEMBERS", Value::Array(names) | Value::Set(names)) => {
            names.iter().filter_map(|name| Some(&name.as_bytes()?[..])).collect()
        }
        ("HGETALL", Value::Map(pairs)) => {
            pairs.iter().filter_map(|(name, _)| Some(&name.as_bytes()?[..])).collect()
        }
        _ => return None,
    };
    let mut body = Body::new(query);
    body.push(key);
    body.push(keyword.as_bytes());
    body.push(itoa::Buffer::new().format(fields.len()).as_bytes());
    fields.iter().for_each(|field| body.push(field));
    (!fields.is_empty()).then_some(body)
}

/// Interprets a reply to `PTTL`. A missing key stays missing until it is invalidated.
pub(super) fn key_lifetime(reply: &Value) -> Duration {
    if *reply == Value::Int(-2) { Duration::MAX } else { lifetime(reply) }
}

/// Interprets a reply to `HPTTL` or `SPTTL`. A field that is missing has expired since it was read.
pub(super) fn field_lifetime(reply: &Value) -> Duration {
    reply.as_slice().and_then(|ttls| ttls.iter().map(lifetime).min()).unwrap_or_default()
}

fn lifetime(ttl_ms: &Value) -> Duration {
    match ttl_ms {
        Value::Int(-1) => Duration::MAX,
        Value::Int(ms @ 0..) => Duration::from_millis(ms.unsigned_abs()),
        _ => Duration::ZERO,
    }
}
