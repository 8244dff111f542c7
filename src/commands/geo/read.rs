//! Commands that look up members: `GEODIST`, `GEOHASH` and `GEOPOS`.

use tsubame_base::protocol::{Args, Reply};
use tsubame_types::geo::GeoPoint;
use tsubame_types::zset::Zset;

use super::{UNIT, parse_unit, write_distance, write_point};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};

static GEODIST: CommandSpec = CommandSpec {
    name: "geodist",
    summary: "Returns the distance between two members.",
    since: "3.2.0",
    complexity: "O(1)",
    group: Group::Geo,
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::string("member1"), Arg::string("member2"), UNIT.optional()],
    run: Run::OnShard(geodist),
    ..CommandSpec::DEFAULT
};

static GEOHASH: CommandSpec = CommandSpec {
    name: "geohash",
    summary: "Returns the positions of members as geohash strings.",
    since: "3.2.0",
    complexity: "O(1) for each member requested.",
    group: Group::Geo,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::string("member").optional().multiple()],
    run: Run::OnShard(geohash),
    ..CommandSpec::DEFAULT
};

static GEOPOS: CommandSpec = CommandSpec {
    name: "geopos",
    summary: "Returns the coordinates of members.",
    since: "3.2.0",
    complexity: "O(1) for each member requested.",
    group: Group::Geo,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), Arg::string("member").optional().multiple()],
    run: Run::OnShard(geopos),
    ..CommandSpec::DEFAULT
};

fn geodist(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let unit_m = match args.len() {
        4 => 1.0,
        5 => parse_unit(args.at(4))?,
        _ => return Err(CommandError::Syntax),
    };
    let key = cx.ks.key(args.at(1));
    let set = cx.ks.read::<Zset>(&key)?;
    let point_at = |index| Some(GeoPoint::from_score(set?.score(args.at(index))?));
    match point_at(2).zip(point_at(3)) {
        Some((from, to)) => write_distance(&mut cx.reply, from.distance(to) / unit_m),
        None => cx.reply.null(),
    }
    Ok(())
}

fn geohash(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_per_member(cx, args, |reply, point| match point {
        Some(point) => reply.bulk(&point.geohash()),
        None => reply.null(),
    })
}

fn geopos(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let identity = cx.identity();
    reply_per_member(cx, args, |reply, point| match point {
        Some(point) => write_point(reply, identity, point),
        None => reply.null_array(),
    })
}

/// Replies with an array that has one element per member, written by `write`. A missing member is
/// passed as `None`.
fn reply_per_member(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    write: impl Fn(&mut Reply<'_>, Option<GeoPoint>),
) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let set = cx.ks.read::<Zset>(&key)?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        let score = set.and_then(|set| set.score(member));
        write(&mut cx.reply, score.map(GeoPoint::from_score));
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&GEODIST, &GEOHASH, &GEOPOS];
