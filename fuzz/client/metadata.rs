//! Checks the parsers of server metadata: `CLUSTER SLOTS`, `HELLO`, `INFO replication`,
//! redirections and Sentinel replies.

use bytes::Bytes;

use crate::addr::NodeAddr;
use crate::error::ServerError;
use crate::protocol::HelloReply;
use crate::reply::read;
use crate::slot::Slot;
use crate::topology::{
    Change, ReplicationInfo, SentinelEntry, Verdict, parse_sentinel, parse_slots, validate,
};
use crate::value::Value;

/// Feeds each reply in `stream` to every parser. It must be accepted or rejected without a panic,
/// and fields that a future server might add must not change the result (invariant I6).
pub fn check(stream: &[u8]) {
    let asked = NodeAddr::new("asked", 1);
    for reply in read(stream, stream.len()).0 {
        match &reply {
            Value::Error(error) => redirection(error, &asked),
            value => {
                if let Some(text) = value.as_str() {
                    replication(text);
                    address(text);
                }
            }
        }
        let entry = SentinelEntry::parse(&reply).map(|entry| entry.addr);
        if let Some(addr) = parse_sentinel(&reply).or(entry) {
            assert!(addr.port() != 0 && !addr.host().is_empty());
        }
        hello(&reply);
        slots(reply, &asked);
    }
}

/// Checks that the topology has only the reported owners, and that the same reply is then seen as
/// unchanged.
fn slots(reply: Value, asked: &NodeAddr) {
    let Ok(candidate) = parse_slots(&reply, asked) else { return };
    assert_eq!(parse_slots(&with_extra_elements(reply), asked).as_ref(), Ok(&candidate));
    let Verdict::Accept(snapshot, _) = validate(&candidate, None, 1) else { return };
    let reported = candidate.ranges.iter().map(|range| usize::from(range.last - range.first) + 1);
    assert_eq!(snapshot.slots_covered(), reported.sum::<usize>());
    for range in &candidate.ranges {
        for slot in [range.first, range.last] {
            let owner = Slot::new(slot).and_then(|slot| snapshot.primary_addr(slot));
            assert_eq!(owner, Some(&range.nodes[0].addr));
        }
    }
    let again = validate(&candidate, Some(&snapshot), 2);
    assert!(matches!(again, Verdict::Accept(_, Change::Same)));
    for shard in snapshot.shards() {
        let node = |at: usize| &snapshot.nodes()[at];
        for replica in &shard.replicas {
            let promoted = snapshot.with_promotion(&node(shard.primary).addr, &node(*replica).addr);
            assert!(promoted.is_none_or(|new| new.slots_covered() == snapshot.slots_covered()));
        }
    }
}

/// Appends an element to every range of a `CLUSTER SLOTS` reply, and to every node that has all
/// known fields.
fn with_extra_elements(mut reply: Value) -> Value {
    let more = || Value::Bulk(Bytes::from_static(b"more"));
    let Value::Array(ranges) = &mut reply else { return reply };
    for range in ranges {
        let Value::Array(fields) = range else { continue };
        for node in fields.iter_mut().skip(2) {
            match node {
                Value::Array(fields) if fields.len() >= 3 => fields.push(more()),
                _ => {}
            }
        }
        fields.push(more());
    }
    reply
}

fn hello(hello: &Value) {
    let greeting = HelloReply::parse(hello);
    let Value::Map(pairs) = hello else { return };
    let mut longer = pairs.clone();
    longer.push((Value::Simple(Bytes::from_static(b"more")), Value::Array(vec![])));
    assert_eq!(HelloReply::parse(&Value::Map(longer)), greeting);
}

fn replication(text: &str) {
    let Some(reported) = ReplicationInfo::parse(text) else { return };
    for replica in &reported.replicas {
        assert!(reported.lag_bytes(replica) <= reported.offset);
    }
    let longer = format!("{text}\r\nsome_new_field:1\r\n");
    assert_eq!(ReplicationInfo::parse(&longer), Some(reported));
}

fn redirection(error: &ServerError, asked: &NodeAddr) {
    let Some((slot, addr)) = error.redirection(asked) else { return };
    assert!(addr.port() != 0 && !addr.host().is_empty());
    let more = ServerError::new(format!("{} more", error.text()).as_bytes());
    assert_eq!(more.redirection(asked), Some((slot, addr)));
}

/// Checks that an address round-trips through its text form.
fn address(text: &str) {
    let Ok(addr) = text.parse::<NodeAddr>() else { return };
    assert_eq!(addr.to_string().parse::<NodeAddr>().ok(), Some(addr));
}
