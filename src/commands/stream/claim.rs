//! Commands that give a consumer what another has not acknowledged: XCLAIM, XAUTOCLAIM.

use std::ops::Bound;

use super::ids::{Ids, parse_id, parse_start};
use super::travel::{Progress, Told, Travel};
use super::{consult, no_key_or_group, write_entry, write_id};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::NotifyClass;
use crate::protocol::{Args, Reply, parse_i64, shown};
use crate::types::stream::{self, ConsumerId, Delivery, Entry, NOBODY, Stream, StreamId};

static XAUTOCLAIM: CommandSpec = CommandSpec {
    name: "xautoclaim",
    summary: "Gives a consumer whatever others of its group have not acknowledged for some time.",
    since: "6.2.0",
    complexity: "O(1) if COUNT is small.",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::DELETE))],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        Arg::string("consumer"),
        Arg::string("min-idle-time"),
        Arg::string("start"),
        Arg::integer("count").token("COUNT").optional(),
        Arg::word("justid", "JUSTID").optional(),
    ],
    tips: &["nondeterministic_output"],
    history: &[(
        "7.0.0",
        "Added an element to the reply array, containing deleted entries the command cleared from the PEL",
    )],
    run: Run::OnShard(xautoclaim),
    ..CommandSpec::DEFAULT
};

static XCLAIM: CommandSpec = CommandSpec {
    name: "xclaim",
    summary: "Gives a consumer entries that another of its group has not acknowledged for some time.",
    since: "5.0.0",
    complexity: "O(log N) with N being the number of messages in the PEL of the consumer group.",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::string("group"),
        Arg::string("consumer"),
        Arg::string("min-idle-time"),
        Arg::string("id").multiple(),
        Arg::integer("ms").token("IDLE").optional(),
        Arg::unix_time("unix-time-milliseconds").token("TIME").optional(),
        Arg::integer("count").token("RETRYCOUNT").optional(),
        Arg::word("force", "FORCE").optional(),
        Arg::word("justid", "JUSTID").optional(),
        Arg::string("lastid").token("LASTID").optional(),
    ],
    tips: &["nondeterministic_output"],
    run: Run::OnShard(xclaim),
    ..CommandSpec::DEFAULT
};

/// How a claimed entry is delivered.
struct Claim {
    consumer: ConsumerId,
    /// What was delivered since then stays with its consumer; 0 takes everything.
    min_idle_ms: i64,
    now_ms: u64,
    at_ms: u64,
    /// RETRYCOUNT
    count: Option<u64>,
    just_id: bool,
}

impl Claim {
    fn takes(&self, delivery: &Delivery) -> bool {
        self.min_idle_ms == 0 || delivery.idle_ms(self.now_ms) >= self.min_idle_ms
    }

    /// Gives an entry, which was delivered `deliveries` times before, to the consumer and answers it.
    fn take(
        &self,
        reply: &mut Reply<'_>,
        (group, told): (&mut stream::Group, &mut Told),
        entry: &Entry<'_>,
        deliveries: u64,
    ) {
        // Who asks for ids alone looks, and does not try.
        let next = deliveries.wrapping_add(u64::from(!self.just_id));
        let count = self.count.unwrap_or(next);
        let delivery = Delivery { at_ms: self.at_ms, count, consumer: self.consumer };
        told.deliver(group, entry.id, delivery);
        if self.just_id { write_id(reply, entry.id) } else { write_entry(reply, entry) }
    }
}

fn min_idle_arg(args: &Args<'_>, error: CommandError) -> Result<i64, CommandError> {
    parse_i64(args.at(4)).map(|idle| idle.max(0)).ok_or(error)
}

/// The consumer of this name, and whether it is new.
fn consumer_of(group: &mut stream::Group, name: &[u8], now_ms: u64) -> (ConsumerId, bool) {
    match group.find(name) {
        Some(consumer) => (consumer, false),
        None => (group.join(name, now_ms).expect("there is none of this name"), true),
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
    /// Ids, up to the first word that is none; the rest are options.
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
            let behind = args.get(index + 1);
            let number =
                |error: &'static str| behind.and_then(parse_i64).ok_or(CommandError::err(error));
            if args.is(index, "force") {
                options.force = true;
            } else if args.is(index, "justid") {
                options.just_id = true;
            } else if args.is(index, "idle") && behind.is_some() {
                let idle_ms = number("Invalid IDLE option argument for XCLAIM")?;
                options.at_ms = Some((now_ms as i64).wrapping_sub(idle_ms));
                index += 1;
            } else if args.is(index, "time") && behind.is_some() {
                options.at_ms = Some(number("Invalid TIME option argument for XCLAIM")?);
                index += 1;
            } else if args.is(index, "retrycount") && behind.is_some() {
                let count = number("Invalid RETRYCOUNT option argument for XCLAIM")?;
                options.count = u64::try_from(count).ok();
                index += 1;
            } else if let (true, Some(id)) = (args.is(index, "lastid"), behind) {
                options.last_id = parse_id(id)?;
                index += 1;
            } else {
                let option = shown(args.at(index));
                return Err(CommandError::text(format!("Unrecognized XCLAIM option '{option}'")));
            }
            index += 1;
        }
        Ok(options)
    }

    /// Whether it is what XNACK travels as: nobody gets the entry, and the time is a place in line.
    fn gives_back(&self, consumer: &[u8]) -> bool {
        let is_place = self.at_ms.is_some_and(|at| (0..PLACES_MAX).contains(&at));
        consumer.is_empty() && self.force && self.just_id && is_place
    }
}

/// Before this many milliseconds of 1970 had passed, nothing was delivered.
const PLACES_MAX: i64 = 1 << 32;

fn xclaim(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, now_ms) = (cx.ks.key(args.at(1)), cx.ks.now_ms);
    let mut told = Told::new(&cx.ks);
    let none = || no_key_or_group(args.at(1), args.at(2));
    let Stream { entries, groups, .. } = consult(&mut cx.ks, &key)?.ok_or_else(none)?;
    let group = groups.get_mut(args.at(2)).ok_or_else(none)?;
    let min_idle_ms =
        min_idle_arg(args, CommandError::err("Invalid min-idle-time argument for XCLAIM"))?;
    let options = ClaimOptions::parse(args, now_ms)?;
    let before = Progress::of(group);
    group.last_id = group.last_id.max(options.last_id);
    let mut released = 0;
    let (consumer, is_new) = if options.gives_back(args.at(3)) {
        (NOBODY, false)
    } else {
        consumer_of(group, args.at(3), now_ms)
    };
    // A time that cannot be is no reason to refuse: clocks differ.
    let at_ms = options.at_ms.and_then(|at| u64::try_from(at).ok()).filter(|at| *at <= now_ms);
    let claim = Claim {
        consumer,
        min_idle_ms,
        now_ms,
        at_ms: at_ms.unwrap_or(now_ms),
        count: options.count,
        just_id: options.just_id,
    };
    let (mark, mut claimed) = (cx.reply.begin(), 0);
    for id in options.ids {
        let delivery = group.pending().get(&id).copied();
        let Some(entry) = entries.get(id) else {
            // What is deleted cannot be processed any more.
            released += usize::from(told.release(group, id));
            continue;
        };
        let deliveries = match delivery {
            Some(delivery) if claim.takes(&delivery) => delivery.count,
            None if options.force => 1,
            _ => continue,
        };
        claim.take(&mut cx.reply, (&mut *group, &mut told), &entry, deliveries);
        claimed += 1;
    }
    cx.reply.end_array(mark, claimed);
    if consumer != NOBODY {
        group.note_seen(consumer, now_ms, claimed > 0);
    }
    let progress = (before, Progress::of(group));
    let (group, consumer) = (args.at(2), args.at(3));
    Travel { ks: &mut cx.ks, key: &key, group, consumer }.tell(&told, is_new, progress);
    if is_new {
        cx.ks.notify(NotifyClass::STREAM, "xgroup-createconsumer", &key);
    }
    // With an entry the progress is no change of its own.
    let changes = (released + claimed).max(usize::from(progress.0 != progress.1));
    cx.ks.annotated(&key, changes + usize::from(is_new));
    Ok(())
}

/// Pending entries that XAUTOCLAIM looks at, for each that it may answer.
const LOOKS: usize = 10;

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
    let (key, now_ms) = (cx.ks.key(args.at(1)), cx.ks.now_ms);
    let mut told = Told::new(&cx.ks);
    // Errors in the arguments come before what the key holds, but it counts as looked at.
    let stream = consult(&mut cx.ks, &key);
    let min_idle_ms =
        min_idle_arg(args, CommandError::err("Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let start = parse_start(args.at(5))?;
    let options = AutoClaimOptions::parse(args)?;
    let none = || no_key_or_group(args.at(1), args.at(2));
    let Stream { entries, groups, .. } = stream?.ok_or_else(none)?;
    let group = groups.get_mut(args.at(2)).ok_or_else(none)?;
    let (consumer, is_new) = consumer_of(group, args.at(3), now_ms);
    let just_id = options.just_id;
    let claim = Claim { consumer, min_idle_ms, now_ms, at_ms: now_ms, count: None, just_id };

    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    let mut next = Bound::Included(start);
    let mut behind = |group: &stream::Group| {
        let found = group.pending().range((next, Bound::Unbounded)).next();
        let found = found.map(|(id, delivery)| (*id, *delivery));
        next = found.map_or(next, |(id, _)| Bound::Excluded(id));
        found
    };
    for _ in 0..options.count.saturating_mul(LOOKS) {
        if claimed.len() + deleted.len() == options.count {
            break;
        }
        let Some((id, delivery)) = behind(group) else { break };
        match entries.get(id) {
            Some(entry) if claim.takes(&delivery) => claimed.push((entry, delivery.count)),
            Some(_) => {}
            None => {
                told.release(group, id);
                deleted.push(id);
            }
        }
    }
    let next = behind(group).map_or(StreamId::ZERO, |(id, _)| id);
    cx.reply.array(3);
    write_id(&mut cx.reply, next);
    cx.reply.array(claimed.len());
    for (entry, deliveries) in &claimed {
        claim.take(&mut cx.reply, (&mut *group, &mut told), entry, *deliveries);
    }
    cx.reply.array(deleted.len());
    deleted.iter().for_each(|id| write_id(&mut cx.reply, *id));
    group.note_seen(consumer, now_ms, !claimed.is_empty());
    let changes = claimed.len() + deleted.len() + usize::from(is_new);
    let progress = (Progress::of(group), Progress::of(group));
    let (group, consumer) = (args.at(2), args.at(3));
    Travel { ks: &mut cx.ks, key: &key, group, consumer }.tell(&told, is_new, progress);
    if is_new {
        cx.ks.notify(NotifyClass::STREAM, "xgroup-createconsumer", &key);
    }
    cx.ks.annotated(&key, changes);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XAUTOCLAIM, &XCLAIM];
