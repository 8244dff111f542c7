//! Commands that transfer pending entries to another consumer: XCLAIM and XAUTOCLAIM.

use std::ops::Bound;

use tsubame_base::protocol::{Args, Reply, escape_arg, parse_i64};
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::stream;
use tsubame_types::stream::{ConsumerId, Entry, PendingEntry, Stream, StreamId, UNOWNED};

use super::ids::{Ids, parse_id, parse_start};
use super::propagate::{GroupProgress, GroupPropagator, PelChanges};
use super::{no_key_or_group_error, read_for_update, write_entry, write_id};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static XAUTOCLAIM: CommandSpec = CommandSpec {
    name: "xautoclaim",
    summary: "Scans a consumer group's pending entries and transfers the idle ones to a consumer.",
    since: "6.2.0",
    complexity: "O(1) if COUNT is small.",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        Arg::string("consumer"),
        Arg::string("min-idle-time"),
        Arg::string("start"),
        Arg::integer("count").token("COUNT").optional(),
        Arg::pure_token("justid", "JUSTID").optional(),
    ],
    tips: &["nondeterministic_output"],
    history: &[("7.0.0", "The reply also lists the pending IDs whose entries no longer exist.")],
    run: Run::OnShard(xautoclaim),
    ..CommandSpec::DEFAULT
};

static XCLAIM: CommandSpec = CommandSpec {
    name: "xclaim",
    summary: "Transfers the given idle pending entries to a consumer.",
    since: "5.0.0",
    complexity: "O(log N) with N being the number of messages in the PEL of the consumer group.",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        Arg::string("consumer"),
        Arg::string("min-idle-time"),
        Arg::string("id").multiple(),
        Arg::integer("ms").token("IDLE").optional(),
        Arg::unix_time("unix-time-milliseconds").token("TIME").optional(),
        Arg::integer("count").token("RETRYCOUNT").optional(),
        Arg::pure_token("force", "FORCE").optional(),
        Arg::pure_token("justid", "JUSTID").optional(),
        Arg::string("lastid").token("LASTID").optional(),
    ],
    tips: &["nondeterministic_output"],
    run: Run::OnShard(xclaim),
    ..CommandSpec::DEFAULT
};

/// The parameters for claiming entries.
struct Claim {
    consumer: ConsumerId,
    /// The minimum idle time of an entry to claim. 0 claims every entry.
    min_idle_ms: i64,
    now_ms: u64,
    at_ms: u64,
    /// The RETRYCOUNT option.
    count: Option<u64>,
    just_id: bool,
}

impl Claim {
    fn is_claimable(&self, delivery: &PendingEntry) -> bool {
        self.min_idle_ms == 0 || delivery.idle_ms(self.now_ms) >= self.min_idle_ms
    }

    /// Assigns an entry to the consumer and writes it to the reply. `deliveries` is its previous
    /// delivery count.
    fn claim_entry(
        &self,
        reply: &mut Reply<'_>,
        (group, changes): (&mut stream::Group, &mut PelChanges),
        entry: &Entry<'_>,
        deliveries: u64,
    ) {
        // JUSTID does not increment the delivery count.
        let next = deliveries.wrapping_add(u64::from(!self.just_id));
        let count = self.count.unwrap_or(next);
        let delivery = PendingEntry {
            delivered_at_ms: self.at_ms,
            delivery_count: count,
            consumer: self.consumer,
        };
        changes.deliver(group, entry.id, delivery);
        if self.just_id { write_id(reply, entry.id) } else { write_entry(reply, entry) }
    }
}

fn min_idle_arg(args: &Args<'_>, error: CommandError) -> Result<i64, CommandError> {
    parse_i64(args.at(4)).map(|idle| idle.max(0)).ok_or(error)
}

/// Returns the consumer with this name, and `true` if it was just created.
fn get_or_create_consumer(
    group: &mut stream::Group,
    name: &[u8],
    now_ms: u64,
) -> (ConsumerId, bool) {
    match group.find_consumer(name) {
        Some(consumer) => (consumer, false),
        None => {
            (group.create_consumer(name, now_ms).expect("the consumer does not exist yet"), true)
        }
    }
}

struct ClaimOptions {
    ids: Ids,
    at_ms: Option<i64>,
    count: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl ClaimOptions {
    /// Parses IDs up to the first argument that is not one, and the rest as options.
    fn parse(args: &Args<'_>, now_ms: u64) -> Result<Self, CommandError> {
        let ids: Ids = args.from(5).iter().map_while(|text| parse_id(text).ok()).collect();
        let mut index = 5 + ids.len();
        let mut options = Self {
            ids,
            at_ms: None,
            count: None,
            force: false,
            just_id: false,
            last_id: StreamId::ZERO,
        };
        while index < args.len() {
            let value = args.get(index + 1);
            let number =
                |error: &'static str| value.and_then(parse_i64).ok_or(CommandError::err(error));
            if args.is(index, "force") {
                options.force = true;
            } else if args.is(index, "justid") {
                options.just_id = true;
            } else if args.is(index, "idle") && value.is_some() {
                let idle_ms = number("Invalid IDLE option argument for XCLAIM")?;
                options.at_ms = Some((now_ms as i64).wrapping_sub(idle_ms));
                index += 1;
            } else if args.is(index, "time") && value.is_some() {
                options.at_ms = Some(number("Invalid TIME option argument for XCLAIM")?);
                index += 1;
            } else if args.is(index, "retrycount") && value.is_some() {
                let count = number("Invalid RETRYCOUNT option argument for XCLAIM")?;
                options.count = u64::try_from(count).ok();
                index += 1;
            } else if let (true, Some(id)) = (args.is(index, "lastid"), value) {
                options.last_id = parse_id(id)?;
                index += 1;
            } else {
                let option = escape_arg(args.at(index));
                return Err(CommandError::text(format!("Unrecognized XCLAIM option '{option}'")));
            }
            index += 1;
        }
        Ok(options)
    }

    /// Returns `true` if this is a propagated XNACK: the consumer name is empty and TIME is a
    /// position in the queue of released entries.
    fn is_nack(&self, consumer: &[u8]) -> bool {
        let is_queue_position = self.at_ms.is_some_and(|at| (0..NACK_POSITION_MAX).contains(&at));
        consumer.is_empty() && self.force && self.just_id && is_queue_position
    }
}

/// A TIME below this value is an XNACK queue position. No real delivery time is that close to the
/// epoch.
const NACK_POSITION_MAX: i64 = 1 << 32;

fn xclaim(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let (key, now_ms) = (cx.ks.key(args.at(1)), cx.ks.now_ms);
    let mut changes = PelChanges::new(&cx.ks);
    let no_group_error = || no_key_or_group_error(args.at(1), args.at(2));
    let Stream { entries, groups, .. } =
        read_for_update(&mut cx.ks, &key)?.ok_or_else(no_group_error)?;
    let group = groups.get_mut(args.at(2)).ok_or_else(no_group_error)?;
    let min_idle_ms =
        min_idle_arg(args, CommandError::err("Invalid min-idle-time argument for XCLAIM"))?;
    let options = ClaimOptions::parse(args, now_ms)?;
    entries.load_ids(options.ids.iter().copied(), loader)?;
    let before = GroupProgress::from_group(group);
    group.last_id = group.last_id.max(options.last_id);
    let mut released = 0;
    let (consumer, is_new) = if options.is_nack(args.at(3)) {
        (UNOWNED, false)
    } else {
        get_or_create_consumer(group, args.at(3), now_ms)
    };
    // Clocks may differ, so an impossible time is replaced by the current time instead of rejected.
    let at_ms = options.at_ms.and_then(|at| u64::try_from(at).ok()).filter(|at| *at <= now_ms);
    let claim = Claim {
        consumer,
        min_idle_ms,
        now_ms,
        at_ms: at_ms.unwrap_or(now_ms),
        count: options.count,
        just_id: options.just_id,
    };
    let (mark, mut claimed) = (cx.reply.defer_len(), 0);
    for id in options.ids {
        let delivery = group.pending().get(&id).copied();
        let Some(entry) = entries.get(id) else {
            // The entry was deleted from the stream, so remove it from the PEL.
            released += usize::from(changes.release(group, id));
            continue;
        };
        let deliveries = match delivery {
            Some(delivery) if claim.is_claimable(&delivery) => delivery.delivery_count,
            None if options.force => 1,
            _ => continue,
        };
        claim.claim_entry(&mut cx.reply, (&mut *group, &mut changes), &entry, deliveries);
        claimed += 1;
    }
    cx.reply.end_array(mark, claimed);
    if consumer != UNOWNED {
        group.record_seen(consumer, now_ms, claimed > 0);
    }
    let progress = (before, GroupProgress::from_group(group));
    let (group, consumer) = (args.at(2), args.at(3));
    GroupPropagator { ks: &mut cx.ks, key: &key, group, consumer }
        .propagate(&changes, is_new, progress);
    if is_new {
        cx.ks.notify(&key, KeyEvent::XgroupCreateconsumer);
    }
    // Advancing the last ID counts as a change only if no entry changed.
    let change_count = (released + claimed).max(usize::from(progress.0 != progress.1));
    cx.ks.record(&key, Change::new(KeyEvent::StreamMetadata, change_count + usize::from(is_new)));
    Ok(())
}

/// The number of pending entries that XAUTOCLAIM examines for each entry that it may return.
const ATTEMPTS_FACTOR: usize = 10;

struct AutoClaimOptions {
    count: usize,
    just_id: bool,
}

impl AutoClaimOptions {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self { count: 100, just_id: false };
        let mut index = 6;
        while index < args.len() {
            if args.is(index, "justid") {
                options.just_id = true;
            } else if args.is(index, "count") && index + 1 < args.len() {
                index += 1;
                let count = parse_i64(args.at(index)).filter(|n| (1..=i64::MAX / 16).contains(n));
                let count = count.ok_or(CommandError::err("COUNT must be > 0"))?;
                options.count = count as usize;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }
}

fn xautoclaim(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let (key, now_ms) = (cx.ks.key(args.at(1)), cx.ks.now_ms);
    let mut changes = PelChanges::new(&cx.ks);
    // Argument errors take precedence over WRONGTYPE, but the lookup is still counted.
    let stream = read_for_update(&mut cx.ks, &key);
    let min_idle_ms =
        min_idle_arg(args, CommandError::err("Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let start = parse_start(args.at(5))?;
    let options = AutoClaimOptions::parse(args)?;
    let no_group_error = || no_key_or_group_error(args.at(1), args.at(2));
    let Stream { entries, groups, .. } = stream?.ok_or_else(no_group_error)?;
    let group = groups.get_mut(args.at(2)).ok_or_else(no_group_error)?;
    let (just_id, attempts) = (options.just_id, options.count.saturating_mul(ATTEMPTS_FACTOR));
    let claim =
        Claim { consumer: UNOWNED, min_idle_ms, now_ms, at_ms: now_ms, count: None, just_id };
    // The scan below ends after `count` claimable entries, or earlier.
    let mut claimable = 0;
    let scanned = group.pending().range(start..).take(attempts).take_while(|(_, delivery)| {
        let is_scanned = claimable < options.count;
        claimable += usize::from(claim.is_claimable(delivery));
        is_scanned
    });
    entries.load_ids(scanned.map(|(id, _)| *id), loader)?;
    let (consumer, is_new) = get_or_create_consumer(group, args.at(3), now_ms);
    let claim = Claim { consumer, ..claim };

    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    let mut next = Bound::Included(start);
    let mut next_pending = |group: &stream::Group| {
        let found = group.pending().range((next, Bound::Unbounded)).next();
        let found = found.map(|(id, delivery)| (*id, *delivery));
        next = found.map_or(next, |(id, _)| Bound::Excluded(id));
        found
    };
    for _ in 0..attempts {
        if claimed.len() + deleted.len() == options.count {
            break;
        }
        let Some((id, delivery)) = next_pending(group) else { break };
        match entries.get(id) {
            Some(entry) if claim.is_claimable(&delivery) => {
                claimed.push((entry, delivery.delivery_count))
            }
            Some(_) => {}
            None => {
                changes.release(group, id);
                deleted.push(id);
            }
        }
    }
    let next = next_pending(group).map_or(StreamId::ZERO, |(id, _)| id);
    cx.reply.array(3);
    write_id(&mut cx.reply, next);
    cx.reply.array(claimed.len());
    for (entry, deliveries) in &claimed {
        claim.claim_entry(&mut cx.reply, (&mut *group, &mut changes), entry, *deliveries);
    }
    cx.reply.array(deleted.len());
    deleted.iter().for_each(|id| write_id(&mut cx.reply, *id));
    group.record_seen(consumer, now_ms, !claimed.is_empty());
    let change_count = claimed.len() + deleted.len() + usize::from(is_new);
    let progress = (GroupProgress::from_group(group), GroupProgress::from_group(group));
    let (group, consumer) = (args.at(2), args.at(3));
    GroupPropagator { ks: &mut cx.ks, key: &key, group, consumer }
        .propagate(&changes, is_new, progress);
    if is_new {
        cx.ks.notify(&key, KeyEvent::XgroupCreateconsumer);
    }
    cx.ks.record(&key, Change::new(KeyEvent::StreamMetadata, change_count));
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XAUTOCLAIM, &XCLAIM];
