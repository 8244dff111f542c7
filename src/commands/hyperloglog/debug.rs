//! Commands for looking at HyperLogLogs themselves: PFDEBUG, PFSELFTEST.

use super::{change, sparse_bytes_max};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::NotifyClass;
use crate::protocol::{Args, shown};
use crate::types::hll::{self, REGISTERS, Registers};

static PFDEBUG: CommandSpec = CommandSpec {
    name: "pfdebug",
    summary: "Shows how a HyperLogLog is kept.",
    since: "2.8.9",
    complexity: "N/A",
    group: Group::Hyperloglog,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::ADMIN),
    acl: Acl::HYPERLOGLOG,
    keys: &[KeySpec::at(2).with(KeyFlags::RW.or(KeyFlags::ACCESS))],
    args: &[Arg::string("subcommand"), Arg::key("key")],
    is_system: true,
    run: Run::OnShard(pfdebug),
    ..CommandSpec::DEFAULT
};

static PFSELFTEST: CommandSpec = CommandSpec {
    name: "pfselftest",
    summary: "Tests whether HyperLogLogs count well on this machine.",
    since: "2.8.9",
    complexity: "N/A",
    group: Group::Hyperloglog,
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN,
    acl: Acl::HYPERLOGLOG,
    is_system: true,
    run: Run::Local(pfselftest),
    ..CommandSpec::DEFAULT
};

fn pfdebug(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.is(1, "simd") {
        return simd(cx, args);
    }
    let key = cx.ks.key(args.at(2));
    let missing = CommandError::err("The specified key does not exist");
    // Changed or not: whoever looks at it so leaves a string that is no longer `embstr`, as with Valkey.
    let value = change(cx, &key, |value| Ok(value.clone()))?.ok_or(missing)?;
    match args.at(1).to_ascii_lowercase().as_slice() {
        b"getreg" => {
            to_dense(cx, args)?;
            let mut registers = Registers::new();
            registers.merge(&value)?;
            cx.reply.array(REGISTERS);
            registers.all().iter().for_each(|register| cx.reply.int(i64::from(*register)));
        }
        b"decode" if hll::is_dense(&value) => {
            return Err(CommandError::err("HLL encoding is not sparse"));
        }
        b"decode" => cx.reply.bulk_str(&hll::describe(&value)),
        b"encoding" => cx.reply.simple(if hll::is_dense(&value) { "dense" } else { "sparse" }),
        b"todense" => {
            let is_changed = to_dense(cx, args)?;
            cx.reply.int(i64::from(is_changed));
        }
        _ => {
            let name = shown(args.at(1));
            return Err(CommandError::text(format!("Unknown PFDEBUG subcommand '{name}'")));
        }
    }
    Ok(())
}

/// Makes the key's registers dense; whether they were not.
fn to_dense(cx: &mut Cx<'_>, args: &Args<'_>) -> Result<bool, CommandError> {
    let key = cx.ks.key(args.at(2));
    let is_changed = cx.untouched(|cx| change(cx, &key, hll::make_dense))?.unwrap_or(false);
    if is_changed {
        cx.ks.changed(&key, NotifyClass::NONE, "", 1);
    }
    Ok(is_changed)
}

/// Valkey can do without its vector instructions. Ours are the compiler's choice, so there is nothing to switch;
/// tests of the peers want to hear what they asked for.
fn simd(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.reply.simple(match args.at(2).to_ascii_lowercase().as_slice() {
        b"on" => "enabled",
        b"off" => "disabled",
        _ => return Err(CommandError::err("Argument must be ON or OFF")),
    });
    Ok(())
}

fn pfselftest(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    hll::self_test(&mut rand::rng(), sparse_bytes_max(cx))
        .map_err(|failure| CommandError::text(format!("TESTFAILED {failure}")))?;
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&PFDEBUG, &PFSELFTEST];
