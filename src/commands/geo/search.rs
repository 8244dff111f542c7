//! `GEOSEARCH` and `GEOSEARCHSTORE`.

use tsubame_base::protocol::Args;

use super::UNIT;
use super::query::{SearchForm, search};
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
};

const COMPLEXITY: &str = "O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape";
const HISTORY: &[(&str, &str)] =
    &[("7.0.0", "Units may be uppercase."), ("9.0.0", "New option `BYPOLYGON`.")];

const FROM: Arg = Arg::one_of(
    "from",
    &[
        Arg::string("member").token("FROMMEMBER"),
        Arg::block("fromlonlat", POINT).token("FROMLONLAT"),
    ],
)
.optional();
const BY: Arg = Arg::one_of(
    "by",
    &[
        Arg::block("circle", &[Arg::double("radius").token("BYRADIUS"), UNIT]),
        Arg::block("box", &[Arg::double("width").token("BYBOX"), Arg::double("height"), UNIT]),
        Arg::block(
            "polygon",
            &[
                Arg::integer("num-vertices").token("BYPOLYGON"),
                Arg::block("vertices", POINT).multiple(),
            ],
        )
        .since("9.0.0"),
    ],
);
const POINT: &[Arg] = &[Arg::double("longitude"), Arg::double("latitude")];
const ORDER: Arg =
    Arg::one_of("order", &[Arg::pure_token("asc", "ASC"), Arg::pure_token("desc", "DESC")])
        .optional();
const COUNT: Arg = Arg::block(
    "count-block",
    &[Arg::integer("count").token("COUNT"), Arg::pure_token("any", "ANY").optional()],
)
.optional();

static GEOSEARCH: CommandSpec = CommandSpec {
    name: "geosearch",
    summary: "Returns the members within a circle, a box or a polygon.",
    since: "6.2.0",
    complexity: COMPLEXITY,
    group: Group::Geo,
    arity: Arity::AtLeast(7),
    flags: Flags::READONLY,
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        FROM,
        BY,
        ORDER,
        COUNT,
        Arg::pure_token("withcoord", "WITHCOORD").optional(),
        Arg::pure_token("withdist", "WITHDIST").optional(),
        Arg::pure_token("withhash", "WITHHASH").optional(),
    ],
    history: HISTORY,
    run: Run::OnShard(geosearch),
    ..CommandSpec::DEFAULT
};

static GEOSEARCHSTORE: CommandSpec = CommandSpec {
    name: "geosearchstore",
    summary: "Stores the members within a circle, a box or a polygon in a sorted set.",
    since: "6.2.0",
    complexity: COMPLEXITY,
    group: Group::Geo,
    arity: Arity::AtLeast(8),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE)), KeySpec::at(2).read_only()],
    args: &[
        Arg::key("destination"),
        Arg::key("source").key_spec(1),
        FROM,
        BY,
        ORDER,
        COUNT,
        Arg::pure_token("storedist", "STOREDIST").optional(),
    ],
    history: HISTORY,
    run: Run::OnShard(geosearch),
    ..CommandSpec::DEFAULT
};

fn geosearch(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    search(cx, args, SearchForm::GeoSearch)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&GEOSEARCH, &GEOSEARCHSTORE];
