//! `GEOADD`.

use tsubame_base::protocol::Args;
use tsubame_types::zset::AddFlags;

use super::parse_point;
use crate::commands::sorted_set::{AddRequest, add_entries};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static GEOADD: CommandSpec = CommandSpec {
    name: "geoadd",
    summary: "Adds members with their coordinates to a geospatial index, or updates existing members.",
    since: "3.2.0",
    complexity: "O(log(N)) for each item added, where N is the number of elements in the sorted set.",
    group: Group::Geo,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::one_of("condition", &[Arg::pure_token("nx", "NX"), Arg::pure_token("xx", "XX")])
            .optional()
            .since("6.2.0"),
        Arg::pure_token("change", "CH").optional().since("6.2.0"),
        Arg::block(
            "data",
            &[Arg::double("longitude"), Arg::double("latitude"), Arg::string("member")],
        )
        .multiple(),
    ],
    history: &[("6.2.0", "New options `CH`, `NX` and `XX`.")],
    run: Run::OnShard(geoadd),
    ..CommandSpec::DEFAULT
};

fn geoadd(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (mut flags, mut count_changes, mut index) = (AddFlags::default(), false, 2);
    while index < args.len() {
        let option = match args.at(index).to_ascii_lowercase().as_slice() {
            b"nx" => &mut flags.nx,
            b"xx" => &mut flags.xx,
            b"ch" => &mut count_changes,
            _ => break,
        };
        *option = true;
        index += 1;
    }
    let members = args.from(index);
    if members.is_empty() || !members.len().is_multiple_of(3) || flags.nx && flags.xx {
        return Err(CommandError::Syntax);
    }
    let entries = (0..members.len())
        .step_by(3)
        .map(|at| Ok((parse_point(cx.float_syntax(), &members, at)?.score(), members.at(at + 2))))
        .collect::<Result<_, CommandError>>()?;
    add_entries(cx, args, AddRequest { flags, count_changes, entries, geo_items_at: Some(index) })
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&GEOADD];
