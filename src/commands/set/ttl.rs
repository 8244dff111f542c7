//! The commands of Redis 8.12 that set, read and remove the expiry of set members.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, KeyEvent, NotifyClass};
use tsubame_types::set::{Set, SetLimits};

use crate::commands::element_ttl::{self, Collection};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec, Run,
};

pub(super) const MEMBERS: Arg =
    Arg::block("members", &[Arg::integer("nummembers"), Arg::string("member").multiple()])
        .token("MEMBERS");

const CONDITION: Arg = Arg::one_of(
    "condition",
    &[
        Arg::pure_token("nx", "NX"),
        Arg::pure_token("xx", "XX"),
        Arg::pure_token("gt", "GT"),
        Arg::pure_token("lt", "LT"),
    ],
)
.optional();

const READ: CommandSpec = CommandSpec {
    since: "8.12.0",
    complexity: "O(N) for N given members.",
    group: Group::Set,
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.union(Flags::FAST),
    acl: Acl::SET,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key"), MEMBERS],
    ..CommandSpec::DEFAULT
};

pub(super) const WRITE: CommandSpec = CommandSpec {
    flags: Flags::WRITE.union(Flags::FAST),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    ..READ
};

/// The first TTL converts an intset to an encoding that can be several times larger.
const EXPIRE: CommandSpec =
    CommandSpec { arity: Arity::AtLeast(6), flags: WRITE.flags.union(Flags::DENYOOM), ..WRITE };

static SEXPIRE: CommandSpec = CommandSpec {
    name: "sexpire",
    summary: "Sets the time to live of set members in seconds.",
    args: &[Arg::key("key"), Arg::integer("seconds"), CONDITION, MEMBERS],
    run: Run::OnShard(element_ttl::expire::<Set>),
    ..EXPIRE
};

static SEXPIREAT: CommandSpec = CommandSpec {
    name: "sexpireat",
    summary: "Sets the expiry of set members as a Unix time in seconds.",
    args: &[Arg::key("key"), Arg::unix_time("unix-time-seconds"), CONDITION, MEMBERS],
    run: Run::OnShard(element_ttl::expireat::<Set>),
    ..EXPIRE
};

static SPEXPIRE: CommandSpec = CommandSpec {
    name: "spexpire",
    summary: "Sets the time to live of set members in milliseconds.",
    args: &[Arg::key("key"), Arg::integer("milliseconds"), CONDITION, MEMBERS],
    run: Run::OnShard(element_ttl::pexpire::<Set>),
    ..EXPIRE
};

static SPEXPIREAT: CommandSpec = CommandSpec {
    name: "spexpireat",
    summary: "Sets the expiry of set members as a Unix time in milliseconds.",
    args: &[Arg::key("key"), Arg::unix_time("unix-time-milliseconds"), CONDITION, MEMBERS],
    run: Run::OnShard(element_ttl::pexpireat::<Set>),
    ..EXPIRE
};

static SPERSIST: CommandSpec = CommandSpec {
    name: "spersist",
    summary: "Removes the expiry of set members.",
    run: Run::OnShard(element_ttl::persist::<Set>),
    ..WRITE
};

static STTL: CommandSpec = CommandSpec {
    name: "sttl",
    summary: "Returns the remaining time to live of set members in seconds.",
    tips: &["nondeterministic_output"],
    run: Run::OnShard(element_ttl::ttl::<Set>),
    ..READ
};

static SPTTL: CommandSpec = CommandSpec {
    name: "spttl",
    summary: "Returns the remaining time to live of set members in milliseconds.",
    tips: &["nondeterministic_output"],
    run: Run::OnShard(element_ttl::pttl::<Set>),
    ..READ
};

static SEXPIRETIME: CommandSpec = CommandSpec {
    name: "sexpiretime",
    summary: "Returns the expiry of set members as a Unix time in seconds.",
    run: Run::OnShard(element_ttl::expiretime::<Set>),
    ..READ
};

static SPEXPIRETIME: CommandSpec = CommandSpec {
    name: "spexpiretime",
    summary: "Returns the expiry of set members as a Unix time in milliseconds.",
    run: Run::OnShard(element_ttl::pexpiretime::<Set>),
    ..READ
};

impl Collection for Set {
    const CLASS: NotifyClass = NotifyClass::SET;
    const KEYWORD: &str = "MEMBERS";
    const IS_IN_VALKEY: bool = false;
    const DELETE_COMMAND: &str = "SREM";
    const EXPIRE_COMMAND: &str = "SPEXPIREAT";
    const DELETE_EVENT: KeyEvent = KeyEvent::Srem;
    const EXPIRE_EVENT: KeyEvent = KeyEvent::Sexpire;
    const EXPIRED_EVENT: KeyEvent = KeyEvent::Sexpired;
    const PERSIST_EVENT: KeyEvent = KeyEvent::Spersist;

    fn error(text: &'static str) -> CommandError {
        let text = text.replace("FIELD", "MEMBER").replace("Field", "Member");
        CommandError::text(text.replace("field", "member"))
    }

    fn prepare_write(cx: &mut Cx<'_>, key: &Key<'_>, names: &Args<'_>) {
        cx.ks.expire_members(key, names.iter());
    }

    fn record_expiry(cx: &mut Cx<'_>, key: &Key<'_>, at: u64) {
        cx.ks.record_member_expiry(key, at);
        cx.server.replication.disconnect_replicas_without_member_ttls();
    }

    #[inline]
    fn is_empty(&self) -> bool {
        Self::is_empty(self)
    }

    #[inline]
    fn is_volatile(&self) -> bool {
        Self::is_volatile(self)
    }

    fn expiry(&self, name: &[u8], now_ms: u64) -> Option<Option<u64>> {
        self.live(now_ms).expiry(name)
    }

    fn set_expiry(&mut self, name: &[u8], at: Option<u64>, now_ms: u64) -> Option<Option<u64>> {
        let old = self.live(now_ms).expiry(name)?;
        if old != at {
            // The limits apply only to new members.
            self.put(name, at, &SetLimits::default());
        }
        Some(old)
    }

    fn remove(&mut self, name: &[u8], _: u64) {
        Self::remove(self, name);
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[
    &SEXPIRE,
    &SEXPIREAT,
    &SEXPIRETIME,
    &SPERSIST,
    &SPEXPIRE,
    &SPEXPIREAT,
    &SPEXPIRETIME,
    &SPTTL,
    &STTL,
];
