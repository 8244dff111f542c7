//! PFCOUNT.

use super::{change, with_valid};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::NotifyClass;
use crate::protocol::Args;
use crate::types::hll::{self, Corrupt, Registers};

static PFCOUNT: CommandSpec = CommandSpec {
    name: "pfcount",
    summary: "Answers about how many different elements were added to HyperLogLogs.",
    since: "2.8.9",
    complexity: "O(1) with a very small average constant time when called with a single key. O(N) with N being the number of keys, and much bigger constant times, when called with multiple keys.",
    group: Group::Hyperloglog,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.or(Flags::MAY_REPLICATE),
    acl: Acl::HYPERLOGLOG,
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::RW.or(KeyFlags::ACCESS)).note(
        "RW because the count of a single key is kept in its value, which replicas are told.",
    )],
    args: &[Arg::key("key").multiple()],
    run: Run::OnShard(pfcount),
    ..CommandSpec::DEFAULT
};

fn pfcount(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = if args.len() == 2 { count_one(cx, args.at(1))? } else { count_all(cx, args)? };
    cx.reply.int(count as i64);
    Ok(())
}

/// The count that the value keeps, which it is given if it has none.
fn count_one(cx: &mut Cx<'_>, name: &[u8]) -> Result<u64, CommandError> {
    let key = cx.ks.key(name);
    let Some(value) = cx.ks.read_string(&key)? else { return Ok(0) };
    if let Some(count) = with_valid(value, hll::known_count)? {
        return Ok(count);
    }
    let count = |value: &mut Vec<u8>| -> Result<u64, Corrupt> {
        let count = hll::count(value)?;
        hll::keep_count(value, count);
        Ok(count)
    };
    let count = cx.untouched(|cx| change(cx, &key, count))?.expect("it was there");
    cx.ks.changed(&key, NotifyClass::NONE, "", 1);
    Ok(count)
}

fn count_all(cx: &mut Cx<'_>, args: &Args<'_>) -> Result<u64, CommandError> {
    let mut all = Registers::new();
    for name in args.from(1).iter() {
        let key = cx.ks.key(name);
        if let Some(value) = cx.ks.read_string(&key)? {
            with_valid(value, |value| all.merge(value))??;
        }
    }
    Ok(all.count())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&PFCOUNT];
