//! CLAIM of XREADGROUP, which Redis 8.4 has: before new entries come those that were given to somebody and not
//! acknowledged for too long.

use super::travel::Told;
use super::{write_fields, write_id};
use crate::protocol::Reply;
use crate::types::stream::{Delivery, Entries, Entry, Group, NOBODY, StreamId};

/// What was pending for at least `min_idle_ms`, the longest first, up to `count` entries.
pub(super) fn find(
    group: &mut Group,
    entries: &Entries,
    (min_idle_ms, now_ms): (u64, u64),
    count: usize,
) -> Vec<(StreamId, Delivery)> {
    let Some(last_ms) = now_ms.checked_sub(min_idle_ms) else { return Vec::new() };
    let due = group.by_time().iter().take_while(|(at_ms, _)| *at_ms <= last_ms);
    let (mut ids, mut deleted) = (Vec::new(), Vec::new());
    for &(at_ms, id) in due {
        match entries.get(id) {
            _ if ids.len() == count => break,
            Some(_) => ids.push(id),
            None => deleted.push((at_ms, id)),
        }
    }
    // What is deleted cannot be processed any more, and stays pending for ever.
    group.pass_over(&deleted);
    ids.into_iter().map(|id| (id, group.pending()[&id])).collect()
}

/// When the next entry will have been pending for so long. New deliveries do not come before that.
pub(super) fn next_ms(group: &mut Group, (min_idle_ms, now_ms): (u64, u64)) -> u64 {
    let later = |(at_ms, _): &&(u64, StreamId)| at_ms.saturating_add(min_idle_ms) > now_ms;
    let next = group.by_time().iter().find(later).map_or(now_ms, |(at_ms, _)| *at_ms);
    next.saturating_add(min_idle_ms)
}

/// Gives a consumer an entry that another had, and answers it with what was known of it.
pub(super) fn take(
    reply: &mut Reply<'_>,
    entries: &Entries,
    (group, told): (&mut Group, &mut Told),
    (id, was): (StreamId, Delivery),
    delivery: Delivery,
) {
    let Some(entry) = entries.get(id) else { return };
    // What was given back counts as idle since the epoch.
    let since_ms = if was.consumer == NOBODY { 0 } else { was.at_ms };
    let idle_ms = (delivery.at_ms as i64).wrapping_sub(since_ms as i64).max(0);
    write(reply, &entry, idle_ms, was.count);
    told.deliver(
        group,
        id,
        Delivery { count: was.count.saturating_add(1).min(i64::MAX as u64), ..delivery },
    );
}

/// Answers an entry, for how long it was pending and how often it was delivered before.
pub(super) fn write(reply: &mut Reply<'_>, entry: &Entry<'_>, idle_ms: i64, deliveries: u64) {
    reply.array(4);
    write_id(reply, entry.id);
    write_fields(reply, entry);
    reply.int(idle_ms);
    reply.int(deliveries as i64);
}
