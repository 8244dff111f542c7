//! Commands that modify HyperLogLogs: `PFADD` and `PFMERGE`.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::hll;
use tsubame_types::hll::{Corrupt, Registers};

use super::{modify_hll, sparse_bytes_max, with_hll};
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
};

static PFADD: CommandSpec = CommandSpec {
    name: "pfadd",
    summary: "Adds elements to a HyperLogLog, creating it if it does not exist.",
    since: "2.8.9",
    complexity: "O(1) to add every element.",
    group: Group::Hyperloglog,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::HYPERLOGLOG,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[Arg::key("key"), Arg::string("element").optional().multiple()],
    run: Run::OnShard(pfadd),
    ..CommandSpec::DEFAULT
};

static PFMERGE: CommandSpec = CommandSpec {
    name: "pfmerge",
    summary: "Merges HyperLogLogs into a destination key.",
    since: "2.8.9",
    complexity: "O(N) to merge N HyperLogLogs, but with high constant times.",
    group: Group::Hyperloglog,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::HYPERLOGLOG,
    keys: &[
        KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::INSERT)),
        KeySpec::range(2, -1, 1).read_only(),
    ],
    args: &[Arg::key("destkey"), Arg::key("sourcekey").key_spec(1).optional().multiple()],
    run: Run::OnShard(pfmerge),
    ..CommandSpec::DEFAULT
};

fn pfadd(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, bytes_max) = (cx.ks.key(args.at(1)), sparse_bytes_max(cx));
    let add = |value: &mut Vec<u8>| -> Result<usize, Corrupt> {
        let mut changes = 0;
        for element in args.from(2).iter() {
            changes += usize::from(hll::add(value, element, bytes_max)?);
        }
        if changes > 0 {
            hll::mark_stale(value);
        }
        Ok(changes)
    };
    let changes = match modify_hll(cx, &key, add)? {
        Some(changes) => changes,
        None => {
            let mut value = hll::empty();
            let changes = 1 + add(&mut value)?;
            hll::mark_stale(&mut value);
            cx.ks.set_raw(&key, value);
            changes
        }
    };
    if changes > 0 {
        cx.ks.record(&key, Change::new(KeyEvent::Pfadd, changes));
    }
    cx.reply.int(i64::from(changes > 0));
    Ok(())
}

fn pfmerge(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut merged, mut is_dense) = (Registers::new(), false);
    for name in args.from(1).iter() {
        let key = cx.ks.key(name);
        if let Some(value) = cx.ks.read_string(&key)? {
            with_hll(value, |value| {
                is_dense |= hll::is_dense(value);
                merged.merge(value)
            })??;
        }
    }
    let (key, bytes_max) = (cx.ks.key(args.at(1)), sparse_bytes_max(cx));
    let merge = |value: &mut Vec<u8>| -> Result<(), Corrupt> {
        if is_dense {
            merged.write_dense(value);
        } else {
            merged.merge_into(value, bytes_max)?;
        }
        hll::mark_stale(value);
        Ok(())
    };
    if modify_hll(cx, &key, merge)?.is_none() {
        let mut value = hll::empty();
        merge(&mut value)?;
        cx.ks.set_raw(&key, value);
    }
    // A merge counts as a bulk add, so the event is `pfadd`.
    cx.ks.record(&key, Change::new(KeyEvent::Pfadd, 1));
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&PFADD, &PFMERGE];
