//! Derives the events of Sentinel from two states of the group.

use std::sync::Arc;

use super::topology::{Instance, Topology};

/// A channel and a message.
pub(super) type Event = (&'static str, Arc<str>);

pub(super) fn between(name: &str, old: &Topology, new: &Topology) -> Vec<Event> {
    let address = |it: &Instance| format!("{} {}", it.host, it.port);
    let primary = format!("{name} {}", address(&new.primary));
    let has_switched = address(&old.primary) != address(&new.primary);
    let mut events = Vec::new();
    let mut publish = |channel, message: String| events.push((channel, message.into()));
    let sdown = |is_usable| if is_usable { "-sdown" } else { "+sdown" };
    if has_switched {
        let (from, to) = (address(&old.primary), address(&new.primary));
        publish("+switch-master", format!("{name} {from} {to}"));
    } else if old.primary.state.is_usable != new.primary.state.is_usable {
        publish(sdown(new.primary.state.is_usable), format!("master {primary}"));
    }
    for replica in &new.replicas {
        let before = old.nodes().find(|it| address(it) == address(replica));
        let subject = format!("slave {} {} @ {primary}", replica.name(), address(replica));
        // node-redis notices a failover only by this event.
        if has_switched || before.is_none() {
            publish("+slave", subject.clone());
        }
        if before.is_none_or(|it| it.state.is_usable) != replica.state.is_usable {
            publish(sdown(replica.state.is_usable), subject);
        }
        if before.is_none() {
            let Instance { state, host, sentinel_port, .. } = replica;
            publish(
                "+sentinel",
                format!("sentinel {} {host} {sentinel_port} @ {primary}", state.id),
            );
        }
    }
    events
}
