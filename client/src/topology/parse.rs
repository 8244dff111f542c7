//! Parses the replies to `CLUSTER SLOTS` and to the `SENTINEL` subcommands.
//!
//! Servers have added fields to these replies before, so unknown fields are ignored. An invalid
//! entry is skipped and does not invalidate the reply.

use super::snapshot::{Candidate, CandidateNode, Kind, SlotRange};
use crate::addr::NodeAddr;
use crate::slot::SLOT_COUNT;
use crate::value::Value;

/// Parses a `CLUSTER SLOTS` reply from the node `origin`. Fails only if the reply is not an array.
pub(crate) fn parse_slots(reply: &Value, origin: &NodeAddr) -> Result<Candidate, &'static str> {
    let Value::Array(entries) = reply else { return Err("the reply is not an array") };
    let ranges = entries.iter().filter_map(|entry| parse_range(entry, origin)).collect();
    Ok(Candidate { kind: Kind::Cluster, ranges })
}

/// Parses `[first, last, primary, replica…, unknown…]`.
fn parse_range(entry: &Value, origin: &NodeAddr) -> Option<SlotRange> {
    let entry = entry.as_slice()?;
    let slot = |value: &Value| {
        value.as_int().and_then(|n| u16::try_from(n).ok()).filter(|n| usize::from(*n) < SLOT_COUNT)
    };
    let (first, last) = (slot(entry.first()?)?, slot(entry.get(1)?)?);
    if first > last {
        return None;
    }
    // Skip the whole range if its primary is invalid, so that a replica is not mistaken for the
    // primary.
    let mut nodes = vec![parse_node(entry.get(2)?, origin)?];
    nodes.extend(entry[3..].iter().filter_map(|value| parse_node(value, origin)));
    Some(SlotRange { first, last, nodes })
}

/// Parses `[host, port, id, metadata, unknown…]`. A null or empty host means the host of `origin`.
/// The host `?` means that the address is unknown, and yields `None`.
fn parse_node(value: &Value, origin: &NodeAddr) -> Option<CandidateNode> {
    let Value::Array(fields) = value else { return None };
    let port = fields.get(1)?.as_int().and_then(|n| u16::try_from(n).ok()).filter(|n| *n != 0)?;
    let host = match fields.first()? {
        Value::Null => origin.host(),
        other => match other.as_str()? {
            "" => origin.host(),
            "?" => return None,
            host => host,
        },
    };
    let id = fields.get(2).and_then(Value::as_str).unwrap_or_default();
    Some(CandidateNode { id: id.into(), addr: NodeAddr::new(host, port) })
}

/// Parses a sentinel's `[host, port]` reply.
pub(crate) fn parse_sentinel(reply: &Value) -> Option<NodeAddr> {
    let fields = reply.as_slice()?;
    parse_address(fields.first()?, fields.get(1)?)
}

/// A primary, replica or sentinel in the reply to `SENTINEL MASTER`, `REPLICAS` or `SENTINELS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SentinelEntry {
    pub(crate) addr: NodeAddr,
    /// Whether it has none of the flags `s_down`, `o_down` and `disconnected`.
    pub(crate) is_up: bool,
    /// `false` for a replica that is not connected to its primary.
    pub(crate) is_link_up: bool,
    /// The configuration epoch of a primary, or 0 if the field is missing.
    pub(crate) config_epoch: u64,
}

impl SentinelEntry {
    /// Parses a map of fields. Returns `None` if it has no valid address.
    pub(crate) fn parse(entry: &Value) -> Option<Self> {
        let Value::Map(pairs) = entry else { return None };
        let field = |name| pairs.iter().find(|(key, _)| key.as_str() == Some(name)).map(|it| &it.1);
        let text = |name| field(name).and_then(Value::as_str).unwrap_or_default();
        let is_down = |flag| matches!(flag, "s_down" | "o_down" | "disconnected");
        let epoch = field("config-epoch").and_then(Value::as_int).unwrap_or(0);
        Some(Self {
            addr: parse_address(field("ip")?, field("port")?)?,
            is_up: !text("flags").split(',').any(is_down),
            is_link_up: text("master-link-status") != "err",
            config_epoch: epoch.try_into().unwrap_or(0),
        })
    }
}

fn parse_address(host: &Value, port: &Value) -> Option<NodeAddr> {
    let host = host.as_str().filter(|host| !host.is_empty())?;
    // Reject port 0, which would denote a Unix socket.
    let port = port.as_int().and_then(|n| u16::try_from(n).ok()).filter(|n| *n != 0)?;
    Some(NodeAddr::new(host, port))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn text(text: &str) -> Value {
        Value::Bulk(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn node_value(host: Value, port: i64, id: &str) -> Vec<Value> {
        vec![host, Value::Int(port), text(id), Value::Array(vec![])]
    }

    fn origin_addr() -> NodeAddr {
        NodeAddr::new("asked", 1)
    }

    fn valid_entries() -> Vec<Value> {
        let node = |port, id| Value::Array(node_value(text("10.0.0.1"), port, id));
        vec![
            Value::Array(vec![Value::Int(0), Value::Int(99), node(1, "a"), node(2, "b")]),
            Value::Array(vec![Value::Int(100), Value::Int(16383), node(3, "c")]),
        ]
    }

    #[test]
    fn missing_host_defaults_to_the_queried_node() {
        for (host, expected) in [
            (Value::Null, Some("asked")),
            (text(""), Some("asked")),
            (text("h"), Some("h")),
            (text("?"), None),
        ] {
            let found = parse_node(&Value::Array(node_value(host, 7, "x")), &origin_addr());
            assert_eq!(found.as_ref().map(|node| node.addr.host()), expected);
        }
    }

    #[test]
    fn invalid_entries_are_skipped() {
        let mut entries = valid_entries();
        let expected = parse_slots(&Value::Array(entries.clone()), &origin_addr()).unwrap();
        entries.insert(1, Value::Array(vec![Value::Int(5), Value::Int(4), Value::Null]));
        entries.push(Value::Int(3));
        assert_eq!(parse_slots(&Value::Array(entries), &origin_addr()).unwrap(), expected);
        assert!(parse_slots(&Value::Null, &origin_addr()).is_err());
    }

    /// Regression test: port 0 used to turn the host into a Unix socket path.
    #[test]
    fn sentinel_reply_needs_a_valid_host_and_port() {
        let parse = |fields: &[&str]| {
            parse_sentinel(&Value::Array(fields.iter().map(|field| text(field)).collect()))
        };
        assert_eq!(parse(&["10.0.0.1", "7000"]), Some(NodeAddr::new("10.0.0.1", 7000)));
        assert_eq!(parse(&["10.0.0.1", "7000", "more"]), parse(&["10.0.0.1", "7000"]));
        for fields in [&["10.0.0.1", "0"][..], &["", "7000"], &["10.0.0.1", "70000"], &["h"], &[]] {
            assert_eq!(parse(fields), None, "{fields:?}");
        }
    }

    #[test]
    fn sentinel_entry_reports_its_flags_link_and_epoch() {
        let parse = |more: &[(&str, &str)]| {
            let fields = [("unknown", "1"), ("ip", "h"), ("port", "1")].iter().chain(more);
            let pairs = fields.map(|(name, value)| (text(name), text(value))).collect();
            let entry = SentinelEntry::parse(&Value::Map(pairs)).unwrap();
            assert_eq!(entry.addr, NodeAddr::new("h", 1));
            (entry.is_up, entry.is_link_up, entry.config_epoch)
        };
        assert_eq!(parse(&[("flags", "master"), ("config-epoch", "7")]), (true, true, 7));
        assert_eq!(parse(&[("flags", "slave"), ("master-link-status", "ok")]), (true, true, 0));
        assert_eq!(parse(&[("flags", "slave"), ("master-link-status", "err")]), (true, false, 0));
        for flags in ["s_down,slave", "slave,o_down", "slave,disconnected"] {
            assert_eq!(parse(&[("flags", flags)]), (false, true, 0), "{flags}");
        }
        assert_eq!(SentinelEntry::parse(&Value::Map(vec![(text("ip"), text("h"))])), None);
    }

    fn arbitrary_value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<i64>().prop_map(Value::Int),
            any::<f64>().prop_map(Value::Double),
            ".*".prop_map(|s| text(&s)),
        ];
        leaf.prop_recursive(3, 20, 5, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::Set),
                prop::collection::vec((inner.clone(), inner.clone()), 0..5).prop_map(Value::Map),
                prop::collection::vec(inner, 0..2).prop_map(Value::Array),
            ]
        })
    }

    proptest! {
        /// Invariant I6: elements that a future server adds do not change the result.
        #[test]
        fn unknown_trailing_elements_change_nothing(
            in_node in prop::collection::vec(arbitrary_value(), 0..4), in_range in prop::collection::vec(arbitrary_value(), 0..4),
        ) {
            let plain = parse_slots(&Value::Array(valid_entries()), &origin_addr()).unwrap();
            let mut entries = valid_entries();
            for entry in &mut entries {
                let Value::Array(entry) = entry else { unreachable!() };
                for node in &mut entry[2..] {
                    let Value::Array(node) = node else { unreachable!() };
                    node.extend(in_node.iter().cloned());
                }
                entry.extend(in_range.iter().cloned());
            }
            prop_assert_eq!(parse_slots(&Value::Array(entries), &origin_addr()).unwrap(), plain);
        }

        /// The parser never panics.
        #[test]
        fn any_reply_is_read_without_a_panic(replies in prop::collection::vec(arbitrary_value(), 0..6)) {
            let _ = parse_slots(&Value::Array(replies), &origin_addr());
        }
    }
}
