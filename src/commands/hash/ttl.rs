//! Commands that read or remove the expiry of hash fields: HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME
//! and HPERSIST.

use tsubame_types::hash::Hash;

use crate::commands::element_ttl;
use crate::commands::{Acl, Arg, Arity, CommandSpec, Flags, Group, KeyFlags, KeySpec, Run};

static HTTL: CommandSpec = CommandSpec {
    name: "httl",
    summary: "Returns the remaining time to live of hash fields in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::ttl::<Hash>),
    ..CommandSpec::DEFAULT
};

static HPTTL: CommandSpec = CommandSpec {
    name: "hpttl",
    summary: "Returns the remaining time to live of hash fields in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::pttl::<Hash>),
    ..CommandSpec::DEFAULT
};

static HEXPIRETIME: CommandSpec = CommandSpec {
    name: "hexpiretime",
    summary: "Returns the expiry of hash fields as a Unix time in seconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::expiretime::<Hash>),
    ..CommandSpec::DEFAULT
};

static HPEXPIRETIME: CommandSpec = CommandSpec {
    name: "hpexpiretime",
    summary: "Returns the expiry of hash fields as a Unix time in milliseconds.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::pexpiretime::<Hash>),
    ..CommandSpec::DEFAULT
};

static HPERSIST: CommandSpec = CommandSpec {
    name: "hpersist",
    summary: "Removes the expiry of hash fields.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::block(
            "fields",
            &[Arg::integer("numfields").key_spec(0), Arg::string("field").multiple()],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(element_ttl::persist::<Hash>),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&HEXPIRETIME, &HPERSIST, &HPEXPIRETIME, &HPTTL, &HTTL];
