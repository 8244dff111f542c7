//! The CLAIM option of XREADGROUP, from Redis 8.4: delivers idle pending entries before new ones.

use tsubame_base::protocol::Reply;
use tsubame_types::node_tiering::{NodeError, NodeLoader};
use tsubame_types::stream::{Entries, Entry, Group, PendingEntry, StreamId, UNOWNED};

use super::propagate::PelChanges;
use super::{write_fields, write_id};

/// Returns up to `count` pending entries that have been idle for at least `min_idle_ms`, oldest
/// first.
pub(super) fn find_idle(
    group: &mut Group,
    entries: &Entries,
    (min_idle_ms, now_ms): (u64, u64),
    count: usize,
) -> Vec<(StreamId, PendingEntry)> {
    let Some(idle_before_ms) = now_ms.checked_sub(min_idle_ms) else { return Vec::new() };
    let due = group.by_time().iter().take_while(|(at_ms, _)| *at_ms <= idle_before_ms);
    let (mut ids, mut deleted) = (Vec::new(), Vec::new());
    for &(at_ms, id) in due {
        if ids.len() == count {
            break;
        }
        match entries.get(id) {
            Some(_) => ids.push(id),
            None => deleted.push((at_ms, id)),
        }
    }
    // Deleted entries cannot be delivered but stay in the PEL. Skip them in later searches.
    group.prune_time_index(&deleted);
    ids.into_iter().map(|id| (id, group.pending()[&id])).collect()
}

/// Loads the entries that [`find_idle`] looks up.
pub(super) fn load_idle(
    group: &mut Group,
    entries: &Entries,
    (min_idle_ms, now_ms): (u64, u64),
    count: usize,
    loader: &mut NodeLoader,
) -> Result<(), NodeError> {
    let Some(idle_before_ms) = now_ms.checked_sub(min_idle_ms) else { return Ok(()) };
    let due = group.by_time().iter().take_while(|(at_ms, _)| *at_ms <= idle_before_ms);
    let (mut due, mut missing) = (due.map(|(_, id)| *id), count);
    loop {
        let ids: Vec<StreamId> = due.by_ref().take(missing).collect();
        if ids.is_empty() {
            return Ok(());
        }
        entries.load_ids(ids.iter().copied(), loader)?;
        missing -= ids.into_iter().filter(|id| entries.get(*id).is_some()).count();
    }
}

/// Returns the time at which the next entry reaches `min_idle_ms`. Entries delivered from now on
/// cannot reach it earlier.
pub(super) fn next_claimable_ms(group: &mut Group, (min_idle_ms, now_ms): (u64, u64)) -> u64 {
    let is_not_due = |(at_ms, _): &&(u64, StreamId)| at_ms.saturating_add(min_idle_ms) > now_ms;
    let next = group.by_time().iter().find(is_not_due).map_or(now_ms, |(at_ms, _)| *at_ms);
    next.saturating_add(min_idle_ms)
}

/// Transfers a pending entry to a consumer, and writes it with its previous idle time and delivery
/// count.
pub(super) fn claim_entry(
    reply: &mut Reply<'_>,
    entries: &Entries,
    (group, changes): (&mut Group, &mut PelChanges),
    (id, previous): (StreamId, PendingEntry),
    delivery: PendingEntry,
) {
    let Some(entry) = entries.get(id) else { return };
    // An entry released by XNACK counts as idle since the epoch.
    let since_ms = if previous.consumer == UNOWNED { 0 } else { previous.delivered_at_ms };
    let idle_ms = (delivery.delivered_at_ms as i64).wrapping_sub(since_ms as i64).max(0);
    write_claimed_entry(reply, &entry, idle_ms, previous.delivery_count);
    changes.deliver(
        group,
        id,
        PendingEntry {
            delivery_count: previous.delivery_count.saturating_add(1).min(i64::MAX as u64),
            ..delivery
        },
    );
}

/// Writes an entry with its idle time and previous delivery count.
pub(super) fn write_claimed_entry(
    reply: &mut Reply<'_>,
    entry: &Entry<'_>,
    idle_ms: i64,
    deliveries: u64,
) {
    reply.array(4);
    write_id(reply, entry.id);
    write_fields(reply, entry);
    reply.int(idle_ms);
    reply.int(deliveries as i64);
}
