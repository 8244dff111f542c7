//! Commands that set the expiry time of hash fields: HEXPIRE, HEXPIREAT, HPEXPIRE and HPEXPIREAT.

use tsubame_types::hash::Hash;

use crate::commands::element_ttl;
use crate::commands::{Acl, Arg, Arity, CommandSpec, Flags, Group, KeyFlags, KeySpec, Run};

static HEXPIRE: CommandSpec = CommandSpec {
    name: "hexpire",
    summary: "Sets the time to live of hash fields in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("seconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional(),
        Arg::block("fields", &[Arg::integer("numfields"), Arg::string("field").multiple()])
            .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::expire::<Hash>),
    ..CommandSpec::DEFAULT
};

static HEXPIREAT: CommandSpec = CommandSpec {
    name: "hexpireat",
    summary: "Sets the expiry of hash fields as a Unix time in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("unix-time-seconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional()
        .since("9.0.0"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::expireat::<Hash>),
    ..CommandSpec::DEFAULT
};

static HPEXPIRE: CommandSpec = CommandSpec {
    name: "hpexpire",
    summary: "Sets the time to live of hash fields in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("milliseconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional()
        .since("9.0.0"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::pexpire::<Hash>),
    ..CommandSpec::DEFAULT
};

static HPEXPIREAT: CommandSpec = CommandSpec {
    name: "hpexpireat",
    summary: "Sets the expiry of hash fields as a Unix time in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::integer("unix-time-milliseconds"),
        Arg::one_of(
            "condition",
            &[
                Arg::pure_token("nx", "NX"),
                Arg::pure_token("xx", "XX"),
                Arg::pure_token("gt", "GT"),
                Arg::pure_token("lt", "LT"),
            ],
        )
        .optional()
        .since("9.0.0"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::pexpireat::<Hash>),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&HEXPIRE, &HEXPIREAT, &HPEXPIRE, &HPEXPIREAT];
