//! Routes commands. The route is a pure function of the command and an immutable snapshot.
//!
//! Routing performs no I/O, takes no locks and never waits. A command with an unknown destination
//! is rejected before it is sent, because a wrong guess causes a redirection, and redirections can
//! start refresh storms.

use crate::error::Error;
use crate::request::KeySlot;
use crate::slot::Slot;
use crate::table::{CommandInfo, Flags, RequestPolicy, ResponsePolicy};
use crate::topology::{Kind, SlotOverlay, Snapshot};

/// The error for a `WAIT` that would not confirm what its caller has written.
pub(crate) const MISPLACED_WAIT: &str = "WAIT and WAITAOF confirm only the writes that are sent \
    with them: call wait() on the write, or make them the end of its batch or transaction";

/// The properties of a command that determine its route.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RouteQuery {
    pub(crate) info: Option<&'static CommandInfo>,
    pub(crate) slot: KeySlot,
    /// Whether the command can block on the server.
    pub(crate) is_blocking: bool,
    /// The slot of the channel that the command publishes to. Any primary would accept `PUBLISH`,
    /// but the same channel always uses the same primary, which preserves message order.
    pub(crate) channel: Option<Slot>,
}

/// The destination of a command. `T` is the owner type of the slot overlay.
#[derive(Debug)]
pub(crate) enum RoutePlan<'a, T> {
    /// The node with this index in the snapshot.
    Node(usize),
    /// A slot owner that was learned from a `MOVED` redirection.
    Redirected(&'a T),
    /// Any one primary.
    AnyPrimary,
    /// Several nodes, whose replies are merged.
    FanOut,
    /// Split into one command per slot.
    Split,
    Reject(Error),
}

pub(crate) fn route<'a, T: Clone>(
    query: &RouteQuery,
    snapshot: &Snapshot,
    overlay: &'a SlotOverlay<T>,
) -> RoutePlan<'a, T> {
    if let Some(reason) = shared_connection_error(query) {
        return RoutePlan::Reject(Error::NoRoute(reason));
    }
    let is_standalone = snapshot.kind() == Kind::Standalone;
    match query.slot {
        KeySlot::One(slot) => route_by_slot(slot, snapshot, overlay),
        KeySlot::Multiple if is_standalone => RoutePlan::AnyPrimary,
        KeySlot::Multiple => match query.info.map(|info| info.request) {
            Some(RequestPolicy::MultiShard) => RoutePlan::Split,
            _ => RoutePlan::Reject(Error::CrossSlot),
        },
        KeySlot::None => match query.info {
            None => RoutePlan::Reject(Error::NoRoute(
                "unknown command: mark its keys with key(), or select a node with on()",
            )),
            Some(_) if is_standalone => RoutePlan::AnyPrimary,
            Some(info) => match (info.request, info.response) {
                (RequestPolicy::One | RequestPolicy::MultiShard, _) => RoutePlan::AnyPrimary,
                (RequestPolicy::Special, _) | (_, ResponsePolicy::Special) => RoutePlan::Reject(
                    Error::NoRoute("the command is node-specific: select a node with on()"),
                ),
                _ => RoutePlan::FanOut,
            },
        },
    }
}

/// Returns an error message that suggests an alternative if the command cannot use a shared
/// connection, or `None` if it can.
pub(crate) fn shared_connection_error(query: &RouteQuery) -> Option<&'static str> {
    if query.is_blocking {
        if query.info.is_some_and(CommandInfo::is_wait) {
            return Some(MISPLACED_WAIT);
        }
        return Some("the command would block a shared connection: use client.blocking()");
    }
    let info = query.info.filter(|info| info.flags.has(Flags::CONNECTION))?;
    Some(match info.name {
        "MULTI" | "EXEC" | "DISCARD" => {
            "the connection is shared: use client.atomic() for transactions"
        }
        "WATCH" | "UNWATCH" => "the connection is shared: use client.watch()",
        "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE" => {
            "the connection is shared: use client.subscribe(), psubscribe() or ssubscribe()"
        }
        "UNSUBSCRIBE" | "PUNSUBSCRIBE" | "SUNSUBSCRIBE" => {
            "the connection is shared: drop the Subscription or use its handle()"
        }
        "SELECT" => {
            "the connection is shared: select the database in the URL or with the builder's \
             database()"
        }
        "AUTH" | "HELLO" => {
            "the connection is shared: authenticate in the URL or with the builder's credentials()"
        }
        "CLIENT TRACKING" | "CLIENT CACHING" => {
            "the connection is shared: use the builder's client_side_cache()"
        }
        "READONLY" | "READWRITE" => "the connection is shared: use read_from()",
        _ => "the command would change the state of a shared connection",
    })
}

fn route_by_slot<'a, T: Clone>(
    slot: Slot,
    snapshot: &Snapshot,
    overlay: &'a SlotOverlay<T>,
) -> RoutePlan<'a, T> {
    if let Some(owner) = overlay.get(slot) {
        return RoutePlan::Redirected(owner);
    }
    match snapshot.primary_of(slot) {
        Some(node) => RoutePlan::Node(node),
        None => RoutePlan::Reject(Error::SlotNotCovered(slot)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addr::NodeAddr;
    use crate::request::Request;
    use crate::topology::{Candidate, CandidateNode, SlotRange};

    fn snapshot(kind: Kind) -> Snapshot {
        let range = |first, last, id: &str| SlotRange {
            first,
            last,
            nodes: vec![CandidateNode { id: id.into(), addr: NodeAddr::new(id, 1) }],
        };
        // `bar` is in slot 5061 and `foo` in slot 12182. Slots from 16000 up are unassigned.
        let ranges = vec![range(0, 8000, "a"), range(8001, 15999, "b")];
        Snapshot::new(1, &Candidate { kind, ranges })
    }

    fn check(kind: Kind, command: &str, expected: &str) {
        let mut args = command.split(' ');
        let mut request = Request::raw(args.next().unwrap());
        args.for_each(|arg| request.arg(arg));
        let mut overlay = SlotOverlay::default();
        overlay.set(Slot::of(b"learned"), "c");
        let actual = match route(&request.query(), &snapshot(kind), &overlay) {
            RoutePlan::Node(node) => format!("node {node}"),
            RoutePlan::Redirected(node) => format!("learned {node}"),
            RoutePlan::AnyPrimary => "any".to_owned(),
            RoutePlan::FanOut => "all".to_owned(),
            RoutePlan::Split => "split".to_owned(),
            RoutePlan::Reject(error) => error.to_string().chars().take(8).collect(),
        };
        assert_eq!(actual, expected, "{command}");
    }

    #[test]
    fn routes_each_kind_of_command() {
        let cluster = |command, expected| check(Kind::Cluster, command, expected);
        cluster("GET bar", "node 0");
        cluster("get foo", "node 1");
        cluster("GET learned", "learned c");
        cluster("MGET {foo}1 {foo}2", "node 1");
        cluster("MGET foo bar", "split");
        cluster("RENAME foo bar", "the keys");
        cluster("PUBLISH c m", "any");
        cluster("EVAL s 0", "any");
        cluster("EVAL s 1 foo", "node 1");
        cluster("DBSIZE", "all");
        cluster("SCRIPT LOAD x", "all");
        cluster("SCAN 0", "no route");
        cluster("NONSENSE foo", "no route");
        cluster("XREAD STREAMS foo 0", "node 1");
        cluster("XREADGROUP GROUP streams block STREAMS foo 0", "node 1");
        cluster("XREADGROUP GROUP block c STREAMS foo 0", "node 1");
    }

    #[test]
    fn standalone_server_accepts_cross_slot_and_keyless_commands() {
        check(Kind::Standalone, "RENAME foo bar", "any");
        check(Kind::Standalone, "DBSIZE", "any");
        check(Kind::Standalone, "SCAN 0", "any");
    }

    /// Invariant I17: a command that blocks or changes connection state is never sent on a shared
    /// connection.
    #[test]
    fn blocking_and_stateful_commands_are_rejected() {
        for kind in [Kind::Cluster, Kind::Standalone] {
            for command in [
                "BLPOP foo 0",
                "XREAD BLOCK 0 STREAMS foo 0",
                "WAIT 1 0",
                "MULTI",
                "SUBSCRIBE c",
                "SELECT 1",
                "ASKING",
                "CLIENT REPLY OFF",
            ] {
                check(kind, command, "no route");
            }
        }
    }

    #[test]
    fn uncovered_slot_is_an_error() {
        let key = (0..).map(|n| n.to_string()).find(|k| Slot::of(k.as_bytes()).get() >= 16000);
        check(Kind::Cluster, &format!("GET {}", key.unwrap()), "no node ");
    }
}
