//! `GEORADIUS` and its variants, which `GEOSEARCH` supersedes.

use tsubame_base::protocol::Args;

use super::UNIT;
use super::query::{SearchForm, search};
use crate::commands::{
    Acl, Arg, Arity, CommandResult, CommandSpec, Cx, FindKeys, Flags, Group, KeyFlags, KeyPosition,
    KeyPositions, KeySpec, Run,
};

const COMPLEXITY: &str = "O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.";
const HISTORY: &[(&str, &str)] =
    &[("6.2.0", "New option `ANY`."), ("7.0.0", "Units may be uppercase.")];

const DESTINATION_FLAGS: KeyFlags = KeyFlags::OW.union(KeyFlags::UPDATE);
/// The destination flags as declared in the key specs.
const DESTINATION_SPEC_FLAGS: KeyFlags = DESTINATION_FLAGS.union(KeyFlags::VARIABLE_FLAGS);
const NEXT_ARG: FindKeys = FindKeys::Range { last: 0, step: 1, limit: 0 };

const WITH: [Arg; 3] = [
    Arg::pure_token("withcoord", "WITHCOORD").optional(),
    Arg::pure_token("withdist", "WITHDIST").optional(),
    Arg::pure_token("withhash", "WITHHASH").optional(),
];
const COUNT: Arg = Arg::integer("count").token("COUNT");
const ANY: Arg = Arg::pure_token("any", "ANY").optional();
const ORDER: Arg =
    Arg::one_of("order", &[Arg::pure_token("asc", "ASC"), Arg::pure_token("desc", "DESC")])
        .optional();
const STORE: Arg = Arg::one_of(
    "store",
    &[
        Arg::key("storekey").display("key").key_spec(1).token("STORE"),
        Arg::key("storedistkey").display("key").key_spec(2).token("STOREDIST"),
    ],
)
.optional();

static GEORADIUS: CommandSpec = CommandSpec {
    name: "georadius",
    summary: "Returns or stores the members within a radius of a point.",
    since: "3.2.0",
    complexity: COMPLEXITY,
    group: Group::Geo,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::GEO,
    keys: &[
        KeySpec::at(1).read_only(),
        KeySpec::after_keyword("STORE", 6, NEXT_ARG).with(DESTINATION_SPEC_FLAGS),
        KeySpec::after_keyword("STOREDIST", 6, NEXT_ARG).with(DESTINATION_SPEC_FLAGS),
    ],
    find_keys: Some(find_keys),
    args: &[
        Arg::key("key"),
        Arg::double("longitude"),
        Arg::double("latitude"),
        Arg::double("radius"),
        UNIT,
        WITH[0],
        WITH[1],
        WITH[2],
        Arg::block("count-block", &[COUNT, ANY.since("6.2.0")]).optional(),
        ORDER,
        STORE,
    ],
    history: HISTORY,
    run: Run::OnShard(georadius),
    ..CommandSpec::DEFAULT
};

static GEORADIUS_RO: CommandSpec = CommandSpec {
    name: "georadius_ro",
    summary: "Returns the members within a radius of a point.",
    since: "3.2.10",
    complexity: COMPLEXITY,
    group: Group::Geo,
    arity: Arity::AtLeast(6),
    flags: Flags::READONLY,
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::double("longitude"),
        Arg::double("latitude"),
        Arg::double("radius"),
        UNIT,
        WITH[0],
        WITH[1],
        WITH[2],
        Arg::block("count-block", &[COUNT, ANY.since("6.2.0")]).optional(),
        ORDER,
    ],
    history: HISTORY,
    run: Run::OnShard(georadius),
    ..CommandSpec::DEFAULT
};

static GEORADIUSBYMEMBER: CommandSpec = CommandSpec {
    name: "georadiusbymember",
    summary: "Returns or stores the members within a radius of another member.",
    since: "3.2.0",
    complexity: COMPLEXITY,
    group: Group::Geo,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::GEO,
    keys: &[
        KeySpec::at(1).read_only(),
        KeySpec::after_keyword("STORE", 5, NEXT_ARG).with(DESTINATION_SPEC_FLAGS),
        KeySpec::after_keyword("STOREDIST", 5, NEXT_ARG).with(DESTINATION_SPEC_FLAGS),
    ],
    find_keys: Some(find_keys),
    args: &[
        Arg::key("key"),
        Arg::string("member"),
        Arg::double("radius"),
        UNIT,
        WITH[0],
        WITH[1],
        WITH[2],
        Arg::block("count-block", &[COUNT, ANY]).optional(),
        ORDER,
        STORE,
    ],
    history: HISTORY,
    run: Run::OnShard(georadiusbymember),
    ..CommandSpec::DEFAULT
};

static GEORADIUSBYMEMBER_RO: CommandSpec = CommandSpec {
    name: "georadiusbymember_ro",
    summary: "Returns the members within a radius of another member.",
    since: "3.2.10",
    complexity: COMPLEXITY,
    group: Group::Geo,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY,
    acl: Acl::GEO,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::string("member"),
        Arg::double("radius"),
        UNIT,
        WITH[0],
        WITH[1],
        WITH[2],
        Arg::block("count-block", &[COUNT, ANY]).optional(),
        ORDER,
    ],
    history: HISTORY,
    run: Run::OnShard(georadiusbymember),
    ..CommandSpec::DEFAULT
};

/// Returns the source key and the destination, which follows the last `STORE` or `STOREDIST`. The
/// key specs would find the first occurrence of each instead.
fn find_keys(args: &Args<'_>) -> Option<KeyPositions> {
    let source = KeyPosition { index: 1, flags: KeyFlags::RO.union(KeyFlags::ACCESS) };
    let (mut keys, mut index, mut destination) = (KeyPositions::new(), 5, None);
    while index + 1 < args.len() {
        if args.is(index, "store") || args.is(index, "storedist") {
            index += 1;
            destination = Some(KeyPosition { index, flags: DESTINATION_FLAGS });
        }
        index += 1;
    }
    keys.push(source);
    keys.extend(destination);
    Some(keys)
}

fn georadius(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    search(cx, args, SearchForm::Radius)
}

fn georadiusbymember(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    search(cx, args, SearchForm::RadiusByMember)
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&GEORADIUS, &GEORADIUS_RO, &GEORADIUSBYMEMBER, &GEORADIUSBYMEMBER_RO];

#[cfg(test)]
mod tests {
    use tsubame_base::protocol::OwnedArgs;

    use super::*;

    /// Only the shard of the reported destination is latched, so it must be the key that the
    /// command writes.
    #[test]
    fn find_keys_returns_the_last_destination() {
        for (line, destination) in [
            ("GEORADIUS g 1 1 1 m", None),
            ("GEORADIUS g 1 1 1 m STORE a", Some(7)),
            ("GEORADIUS g 1 1 1 m STORE a WITHDIST store b", Some(10)),
            ("GEORADIUS g 1 1 1 m STOREDIST STORE STORE b", Some(9)),
            ("GEORADIUSBYMEMBER g x 1 m STOREDIST a", Some(6)),
            ("GEORADIUSBYMEMBER g x 1 m STOREDIST", None),
        ] {
            let args = OwnedArgs::from_slices(line.as_bytes().split(|byte| *byte == b' '));
            let keys = find_keys(&args.view()).expect("the keys can always be determined");
            let found: Vec<usize> = keys.iter().map(|key| key.index).collect();
            assert_eq!(found, [1].into_iter().chain(destination).collect::<Vec<_>>(), "{line}");
        }
    }
}
