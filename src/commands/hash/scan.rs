//! HSCAN.

use tsubame_base::protocol::Args;
use tsubame_types::hash::Hash;

use crate::commands::cost::offload_if_expensive;
use crate::commands::scan_args::{self, AllowedOptions, ScanArgs};
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};

static HSCAN: CommandSpec = CommandSpec {
    name: "hscan",
    summary: "Iterates over the fields of a hash with a cursor.",
    since: "2.8.0",
    complexity: "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
    group: Group::Hash,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::integer("cursor"),
        Arg::pattern("pattern").token("MATCH").optional(),
        Arg::integer("count").token("COUNT").optional(),
        Arg::pure_token("novalues", "NOVALUES").optional(),
    ],
    tips: &["nondeterministic_output"],
    run: Run::OnShard(hscan),
    ..CommandSpec::DEFAULT
};

fn hscan(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let cursor = scan_args::parse_cursor(args.at(2))?;
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let Some(hash) = cx.ks.read::<Hash>(&key)? else {
        scan_args::write_empty_reply(&mut cx.reply);
        return Ok(());
    };
    let options = ScanArgs::parse(&args.from(3), AllowedOptions::NOVALUES)?;
    offload_if_expensive(options.count.min(hash.len()), cx.can_offload)?;
    let mut items = scan_args::ScanItems::default();
    let mut digits = itoa::Buffer::new();
    let next = hash.scan(cursor, options.count, expiry_cutoff_ms, |name, value| {
        let name = name.bytes(&mut digits);
        if !options.matches(name) {
            return;
        }
        items.push(name);
        if !options.novalues {
            items.push(value.bytes(&mut digits));
        }
    });
    items.write_reply(&mut cx.reply, next);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HSCAN];
