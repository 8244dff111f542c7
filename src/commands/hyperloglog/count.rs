//! `PFCOUNT`.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::hll;
use tsubame_types::hll::{Corrupt, Registers};

use super::{modify_hll, with_hll};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static PFCOUNT: CommandSpec = CommandSpec {
    name: "pfcount",
    summary: "Returns the estimated number of distinct elements in one or more HyperLogLogs.",
    since: "2.8.9",
    complexity: "O(1) with a very small average constant time when called with a single key. O(N) with N being the number of keys, and much bigger constant times, when called with multiple keys.",
    group: Group::Hyperloglog,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.union(Flags::MAY_REPLICATE),
    acl: Acl::HYPERLOGLOG,
    keys: &[KeySpec::range(1, -1, 1).with(KeyFlags::RW.union(KeyFlags::ACCESS)).with_notes(
        "RW because a single key caches its count in the value, and that change is replicated.",
    )],
    args: &[Arg::key("key").multiple()],
    run: Run::OnShard(pfcount),
    ..CommandSpec::DEFAULT
};

fn pfcount(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let count = if args.len() == 2 { count_one(cx, args.at(1))? } else { count_union(cx, args)? };
    cx.reply.int(count as i64);
    Ok(())
}

/// Returns the cached count of one key, and recomputes and caches it if it is stale.
fn count_one(cx: &mut Cx<'_>, name: &[u8]) -> Result<u64, CommandError> {
    let key = cx.ks.key(name);
    let Some(value) = cx.ks.read_string(&key)? else { return Ok(0) };
    if let Some(count) = with_hll(value, hll::cached_count)? {
        return Ok(count);
    }
    let count = |value: &mut Vec<u8>| -> Result<u64, Corrupt> {
        let count = hll::count(value)?;
        hll::set_cached_count(value, count);
        Ok(count)
    };
    let count = cx.without_touch(|cx| modify_hll(cx, &key, count))?.expect("the key was just read");
    cx.ks.record(&key, Change::new(KeyEvent::Pfcount, 1));
    Ok(count)
}

fn count_union(cx: &mut Cx<'_>, args: &Args<'_>) -> Result<u64, CommandError> {
    let mut merged = Registers::new();
    for name in args.from(1).iter() {
        let key = cx.ks.key(name);
        if let Some(value) = cx.ks.read_string(&key)? {
            with_hll(value, |value| merged.merge(value))??;
        }
    }
    Ok(merged.count())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&PFCOUNT];
