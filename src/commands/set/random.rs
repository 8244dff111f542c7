//! Commands that pick random members: SPOP and SRANDMEMBER.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{Change, Key, KeyEvent};
use tsubame_types::listpack::Value;
use tsubame_types::set::Set;

use crate::commands::cost::{STEPS_PER_UPDATE, offload_if_expensive, sample_steps};
use crate::commands::random_args::count_arg;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

/// The maximum number of members in one propagated SREM.
const SREM_BATCH_MAX: usize = 1024;

static SPOP: CommandSpec = CommandSpec {
    name: "spop",
    summary: "Pops random members from a set. Deletes the key if no members remain.",
    since: "1.0.0",
    complexity: "Without the count argument O(1), otherwise O(N) where N is the value of the passed count.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::integer("count").optional().since("3.2.0")],
    tips: &["nondeterministic_output"],
    history: &[("3.2.0", "Accepts a `count` argument.")],
    run: Run::OnShard(spop),
    ..CommandSpec::DEFAULT
};

static SRANDMEMBER: CommandSpec = CommandSpec {
    name: "srandmember",
    summary: "Returns random members of a set.",
    since: "1.0.0",
    complexity: "Without the count argument O(1), otherwise O(N) where N is the absolute value of the passed count.",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::SET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::integer("count").optional().since("2.6.0")],
    tips: &["nondeterministic_output"],
    history: &[("2.6.0", "Accepts a `count` argument.")],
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
    let cutoff_ms = cx.ks.expiry_cutoff_ms();
    let Some(set) = cx.ks.write::<Set>(&key)? else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.set(0),
        }
        return Ok(());
    };
    let pop_count = count.unwrap_or(1).min(set.len());
    offload_if_expensive(pop_count * STEPS_PER_UPDATE, cx.can_offload)?;
    if set.is_volatile() {
        let (live, rng) = (set.live(cutoff_ms), &mut rand::rng());
        offload_if_expensive(live.draw_cost(), cx.can_offload)?;
        let sample = live.sample(pop_count, rng);
        let popped: Vec<_> = sample.into_iter().map(Value::to_vec).collect();
        match count {
            Some(_) => cx.reply.set(popped.len()),
            None if popped.is_empty() => cx.reply.null(),
            None => {}
        }
        for member in &popped {
            set.remove(member);
            cx.reply.bulk(member);
        }
        let is_empty = set.is_empty();
        if !set.is_volatile() {
            cx.ks.clear_field_expiry(&key);
        }
        if !popped.is_empty() {
            cx.ks.record(&key, Change::elements(KeyEvent::Spop, popped.len(), is_empty));
            propagate_removal(cx, &key, &popped);
        }
        return Ok(());
    }
    if count.is_some() {
        cx.reply.set(pop_count);
    }
    if pop_count == 0 {
        return Ok(());
    }
    let is_empty = pop_count == set.len();
    let mut popped = Vec::new();
    if is_empty && count.is_some() {
        stats.keyspace_hits.add(1); // Valkey implements this case with SUNION.
    }
    if is_empty {
        // The whole key is deleted, so the members need not be removed one by one.
        let mut digits = itoa::Buffer::new();
        for member in set.iter() {
            let member = member.bytes(&mut digits);
            cx.reply.bulk(member);
            popped.extend((is_logged && count.is_none()).then(|| member.to_vec()));
        }
    } else {
        set.pop_many(pop_count, &mut rand::rng(), |member| {
            cx.reply.bulk(member);
            popped.extend(is_logged.then(|| member.to_vec()));
        });
    }
    cx.ks.record(&key, Change::elements(KeyEvent::Spop, pop_count, is_empty));
    if popped.is_empty() {
        cx.ks.propagate_as_delete(&key);
    } else {
        propagate_removal(cx, &key, &popped);
    }
    Ok(())
}

fn propagate_removal(cx: &mut Cx<'_>, key: &Key<'_>, popped: &[Vec<u8>]) {
    // Use the same batch size as Valkey, because a log reader must buffer one whole command.
    for batch in popped.chunks(SREM_BATCH_MAX) {
        let members = batch.iter().map(|member| &member[..]);
        cx.ks.propagate_as(|cmd| cmd.arg("SREM").arg(key.bytes).args(members));
    }
}

fn srandmember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = args.get(2).map(count_arg).transpose()?;
    let key = cx.ks.key(args.at(1));
    let (start, len_max) =
        (cx.reply.len(), cx.random_reply_len_max(count.unwrap_or(0).unsigned_abs()));
    let set = super::read(&mut cx.ks, &key)?;
    let (Some(set), mut digits) = (set, itoa::Buffer::new()) else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.array(0),
        }
        return Ok(());
    };
    let mut rng = rand::rng();
    let steps = sample_steps(count, set.len_max()).max(set.draw_cost());
    offload_if_expensive(steps, cx.can_offload)?;
    match count {
        None => match set.random_members(1, &mut rng).next() {
            Some(member) => cx.reply.bulk(member.bytes(&mut digits)),
            None => cx.reply.null(),
        },
        Some(count @ 0..) => {
            let members = set.sample(count as usize, &mut rng);
            cx.reply.array(members.len());
            members.iter().for_each(|member| cx.reply.bulk(member.bytes(&mut digits)));
        }
        // A negative count samples with repetition.
        Some(count) => {
            let len_max = len_max?;
            let fits = {
                let count = count.unsigned_abs() as usize;
                let mut members = set.random_members(count, &mut rng).peekable();
                cx.reply.array(members.peek().map_or(0, |_| count));
                members.all(|member| {
                    let has_room = cx.reply.len() <= len_max;
                    if has_room {
                        cx.reply.bulk(member.bytes(&mut digits));
                    }
                    has_room
                })
            };
            if !fits {
                return cx.reject_oversized_reply(start);
            }
        }
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&SPOP, &SRANDMEMBER];
