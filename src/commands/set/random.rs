//! Commands that draw members by chance: SPOP, SRANDMEMBER.

use crate::commands::random::count_arg;
use crate::commands::weight::{MADE, drawn, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::NotifyClass;
use crate::protocol::{Args, parse_i64};
use crate::types::set::Set;

/// Members that one SREM takes in the log.
const MEMBERS_TOGETHER: usize = 1024;

static SPOP: CommandSpec = CommandSpec {
    name: "spop",
    summary: "Takes members out of a set by chance, and the key with the last of them.",
    since: "1.0.0",
    complexity: "Without the count argument O(1), otherwise O(N) where N is the value of the passed count.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("count").optional().since("3.2.0")],
    tips: &["nondeterministic_output"],
    history: &[("3.2.0", "`count` can be given.")],
    run: Run::OnShard(spop),
    ..CommandSpec::DEFAULT
};

static SRANDMEMBER: CommandSpec = CommandSpec {
    name: "srandmember",
    summary: "Answers members of a set by chance.",
    since: "1.0.0",
    complexity: "Without the count argument O(1), otherwise O(N) where N is the absolute value of the passed count.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("count").optional().since("2.6.0")],
    tips: &["nondeterministic_output"],
    history: &[("2.6.0", "`count` can be given.")],
    run: Run::OnShard(srandmember),
    ..CommandSpec::DEFAULT
};

fn spop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = match args.get(2).map(parse_i64) {
        None => None,
        Some(Some(count @ 0..)) => Some(count as usize),
        Some(_) => return Err(CommandError::NotPositive),
    };
    let (key, stats, is_logged) = (cx.ks.key(args.at(1)), cx.ks.stats, cx.ks.is_logged());
    let Some(set) = cx.ks.write::<Set>(&key)? else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.set(0),
        }
        return Ok(());
    };
    let wanted = count.unwrap_or(1).min(set.len());
    weigh(wanted * MADE, cx.can_go_apart)?;
    if count.is_some() {
        cx.reply.set(wanted);
    }
    if wanted == 0 {
        return Ok(());
    }
    let is_empty = wanted == set.len();
    let mut popped = Vec::new();
    if is_empty && count.is_some() {
        stats.keyspace_hits.add(1); // Valkey reads such a set as SUNION would
    }
    if is_empty {
        // The key goes as a whole.
        let mut digits = itoa::Buffer::new();
        for member in set.iter() {
            let member = member.bytes(&mut digits);
            cx.reply.bulk(member);
            popped.extend((is_logged && count.is_none()).then(|| member.to_vec()));
        }
    } else {
        let mut rng = rand::rng();
        for member in (0..wanted).filter_map(|_| set.pop(&mut rng)) {
            cx.reply.bulk(&member);
            popped.extend(is_logged.then(|| member.to_vec()));
        }
    }
    cx.ks.reduced(&key, NotifyClass::SET, "spop", wanted, is_empty);
    if popped.is_empty() {
        cx.ks.travels_as_removal(&key);
    } else {
        // As many together as Valkey sends: who reads the log needs room for one command at a time.
        for some in popped.chunks(MEMBERS_TOGETHER) {
            let members = some.iter().map(|member| &member[..]);
            cx.ks.travels_as(|words| words.word("SREM").word(key.bytes).words(members));
        }
    }
    Ok(())
}

fn srandmember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = args.get(2).map(count_arg).transpose()?;
    let key = cx.ks.key(args.at(1));
    let (start, len_max) = (cx.reply.len(), cx.drawn_len_max(count.unwrap_or(0).unsigned_abs()));
    let set = cx.ks.read::<Set>(&key)?.filter(|set| !set.is_empty());
    let (Some(set), mut digits) = (set, itoa::Buffer::new()) else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.array(0),
        }
        return Ok(());
    };
    weigh(drawn(count, set.len()), cx.can_go_apart)?;
    let mut rng = rand::rng();
    match count {
        None => {
            let member = set.random(&mut rng).expect("the set is not empty");
            cx.reply.bulk(member.bytes(&mut digits));
        }
        Some(count @ 0..) => {
            let members = set.sample(count as usize, &mut rng);
            cx.reply.array(members.len());
            members.iter().for_each(|member| cx.reply.bulk(member.bytes(&mut digits)));
        }
        // A negative count: so many, each drawn from all.
        Some(count) => {
            let len_max = len_max?;
            cx.reply.array(count.unsigned_abs() as usize);
            for _ in 0..count.unsigned_abs() {
                if cx.reply.len() > len_max {
                    return cx.refuse_drawn(start);
                }
                let member = set.random(&mut rng).expect("the set is not empty");
                cx.reply.bulk(member.bytes(&mut digits));
            }
        }
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SPOP, &SRANDMEMBER];
