//! Command declarations. Arity checks, key extraction, locking, ACL categories and COMMAND replies
//! are all derived from a [`CommandSpec`].

use bitflags::bitflags;
use smallvec::SmallVec;
use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_config::{Config, KeyEvent, ProtectedAction};
use tsubame_scripting::{Callee, ScriptFlags, Scripting};

use super::cx::{CommandResult, Cx};
use super::error::CommandError;
use super::manual_cx::ManualCx;
use super::shared::SharedEdit;
use super::table::KeyPositions;
use crate::server::Server;
use crate::session::ClientFlags;

/// The group of a command in COMMAND DOCS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    Array,
    Bitmap,
    Cluster,
    Connection,
    Generic,
    Geo,
    Hash,
    Hyperloglog,
    List,
    /// The commands of every extension type, which Redis implements as modules.
    Module,
    Pubsub,
    Scripting,
    Sentinel,
    Server,
    Set,
    SortedSet,
    Stream,
    String,
    Transactions,
}

impl Group {
    pub fn name(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Bitmap => "bitmap",
            Self::Cluster => "cluster",
            Self::Connection => "connection",
            Self::Generic => "generic",
            Self::Geo => "geo",
            Self::Hash => "hash",
            Self::Hyperloglog => "hyperloglog",
            Self::List => "list",
            Self::Module => "module",
            Self::Pubsub => "pubsub",
            Self::Scripting => "scripting",
            Self::Sentinel => "sentinel",
            Self::Server => "server",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
            Self::String => "string",
            Self::Transactions => "transactions",
        }
    }
}

/// The number of arguments that a command takes, including the command and subcommand names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arity {
    Exactly(usize),
    AtLeast(usize),
}

impl Arity {
    pub fn accepts(self, len: usize) -> bool {
        match self {
            Self::Exactly(n) => len == n,
            Self::AtLeast(n) => len >= n,
        }
    }

    /// Returns the arity as COMMAND INFO reports it: negative means "at least".
    pub fn to_signed(self) -> i64 {
        match self {
            Self::Exactly(n) => n as i64,
            Self::AtLeast(n) => -(n as i64),
        }
    }
}

bitflags! {
    /// Command flags, in the order in which COMMAND INFO reports them.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Flags: u32 {
        const WRITE = 1 << 0;
        const READONLY = 1 << 1;
        const DENYOOM = 1 << 2;
        const MODULE = 1 << 3;
        const ADMIN = 1 << 4;
        const PUBSUB = 1 << 5;
        const NOSCRIPT = 1 << 6;
        const BLOCKING = 1 << 7;
        const LOADING = 1 << 8;
        const STALE = 1 << 9;
        const SKIP_MONITOR = 1 << 10;
        const SKIP_COMMANDLOG = 1 << 11;
        const ASKING = 1 << 12;
        const FAST = 1 << 13;
        const NO_AUTH = 1 << 14;
        /// The command is not a write but may be propagated to replicas. Not shown by COMMAND.
        const MAY_REPLICATE = 1 << 15;
        const NO_MANDATORY_KEYS = 1 << 16;
        const NO_ASYNC_LOADING = 1 << 17;
        const NO_MULTI = 1 << 18;
        /// Derived from the key specs: first key, last key and step cannot describe the keys.
        const MOVABLE_KEYS = 1 << 19;
        const ALLOW_BUSY = 1 << 20;
        /// The command requires permission for every database. Not shown by COMMAND.
        const ALL_DBS = 1 << 21;
    }
}

impl Flags {
    /// Returns the names of the flags that COMMAND shows.
    pub fn names(self, identity: Identity) -> impl Iterator<Item = String> {
        let shown = self.difference(Self::MAY_REPLICATE | Self::ALL_DBS);
        shown.iter_names().map(move |(name, flag)| match flag {
            Self::SKIP_COMMANDLOG if identity.is_redis() => "skip_slowlog".to_owned(),
            Self::MOVABLE_KEYS => "movablekeys".to_owned(),
            _ => name.to_ascii_lowercase(),
        })
    }
}

bitflags! {
    /// ACL categories. `@read`, `@write`, `@admin`, `@dangerous`, `@pubsub`, `@fast`, `@slow` and
    /// `@blocking` are also derived from the flags. See [`CommandSpec::acl_categories`].
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Acl: u64 {
        const KEYSPACE = 1 << 0;
        const READ = 1 << 1;
        const WRITE = 1 << 2;
        const SET = 1 << 3;
        const SORTEDSET = 1 << 4;
        const LIST = 1 << 5;
        const HASH = 1 << 6;
        const STRING = 1 << 7;
        const BITMAP = 1 << 8;
        const HYPERLOGLOG = 1 << 9;
        const GEO = 1 << 10;
        const STREAM = 1 << 11;
        const PUBSUB = 1 << 12;
        const ADMIN = 1 << 13;
        const FAST = 1 << 14;
        const SLOW = 1 << 15;
        const BLOCKING = 1 << 16;
        const DANGEROUS = 1 << 17;
        const CONNECTION = 1 << 18;
        const TRANSACTION = 1 << 19;
        const SCRIPTING = 1 << 20;
    }
}

impl Acl {
    /// Returns the category of an extension type. Each type has its own `index`, counted from 0.
    pub const fn extension(index: u32) -> Self {
        let bit = Self::all().bits().count_ones() + index;
        assert!(bit < u64::BITS, "there is no bit left for another ACL category");
        Self::from_bits_retain(1 << bit)
    }

    /// Returns the names of the categories other than those of extension types, without the `@`.
    pub fn names(self) -> impl Iterator<Item = String> {
        self.iter_names().map(|(name, _)| name.to_ascii_lowercase())
    }
}

bitflags! {
    /// How a command accesses a key.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct KeyFlags: u32 {
        const RO = 1 << 0;
        const RW = 1 << 1;
        const OW = 1 << 2;
        const RM = 1 << 3;
        const ACCESS = 1 << 4;
        const UPDATE = 1 << 5;
        const INSERT = 1 << 6;
        const DELETE = 1 << 7;
        const NOT_KEY = 1 << 8;
        const INCOMPLETE = 1 << 9;
        const VARIABLE_FLAGS = 1 << 10;
    }
}

impl KeyFlags {
    /// Returns the names of the flags, as COMMAND shows them.
    pub fn names(self) -> impl Iterator<Item = String> {
        self.iter_names().map(|(name, flag)| match flag {
            Self::RO | Self::RW | Self::OW | Self::RM => name.to_owned(),
            _ => name.to_ascii_lowercase(),
        })
    }
}

/// Where the search for keys starts (`begin_search` in a key spec).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeginSearch {
    Index(usize),
    /// After this keyword, which is searched for from index `start`. A negative `start` counts from
    /// the end and searches backwards.
    Keyword {
        word: &'static str,
        start: i32,
    },
    Unknown,
}

/// Which arguments are keys, counted from the start of the search (`find_keys` in a key spec).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindKeys {
    /// Every `step`-th argument up to `last`, which is relative to the start, or to the end if
    /// negative. If `last` is -1 and `limit` > 1, only the first 1/`limit` of the arguments are
    /// keys.
    Range {
        last: i32,
        step: usize,
        limit: usize,
    },
    /// The argument at `count_at` gives the number of keys, which start at `first`. Both indexes
    /// are relative to the start of the search.
    KeyNum {
        count_at: usize,
        first: usize,
        step: usize,
    },
    Unknown,
}

/// The positions and access flags of one group of a command's keys.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    pub begin: BeginSearch,
    pub find: FindKeys,
    pub flags: KeyFlags,
    pub notes: Option<&'static str>,
}

impl KeySpec {
    /// A single key at `index`.
    pub const fn at(index: usize) -> Self {
        Self::range(index, 0, 1)
    }

    /// Keys from index `first` on. `last` is relative to `first`, or to the end if negative.
    pub const fn range(first: usize, last: i32, step: usize) -> Self {
        Self {
            begin: BeginSearch::Index(first),
            find: FindKeys::Range { last, step, limit: 0 },
            flags: KeyFlags::empty(),
            notes: None,
        }
    }

    /// Keys that cannot be determined from the arguments.
    pub const fn unknown() -> Self {
        Self {
            begin: BeginSearch::Unknown,
            find: FindKeys::Unknown,
            flags: KeyFlags::empty(),
            notes: None,
        }
    }

    /// A key count at `count_at`, followed by that many keys.
    pub const fn counted(count_at: usize) -> Self {
        Self {
            begin: BeginSearch::Index(count_at),
            find: FindKeys::KeyNum { count_at: 0, first: 1, step: 1 },
            flags: KeyFlags::empty(),
            notes: None,
        }
    }

    /// Keys that follow a keyword.
    pub const fn after_keyword(word: &'static str, start: i32, find: FindKeys) -> Self {
        Self {
            begin: BeginSearch::Keyword { word, start },
            find,
            flags: KeyFlags::empty(),
            notes: None,
        }
    }

    pub const fn with(mut self, flags: KeyFlags) -> Self {
        self.flags = self.flags.union(flags);
        self
    }

    pub const fn with_notes(mut self, notes: &'static str) -> Self {
        self.notes = Some(notes);
        self
    }

    /// Marks the key as read and returned to the client: `RO access`.
    pub const fn read_only(self) -> Self {
        self.with(KeyFlags::RO.union(KeyFlags::ACCESS))
    }
}

/// The type of an argument in COMMAND DOCS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl ArgKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

/// The description of an argument in COMMAND DOCS.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    pub name: &'static str,
    pub kind: ArgKind,
    /// The display text, if it differs from the name.
    pub display: Option<&'static str>,
    pub token: Option<&'static str>,
    /// The index of the key spec that a key belongs to. Valkey also reports it for some key counts.
    pub key_spec: Option<usize>,
    pub optional: bool,
    pub multiple: bool,
    pub multiple_token: bool,
    pub since: Option<&'static str>,
    pub deprecated_since: Option<&'static str>,
    pub summary: Option<&'static str>,
    pub args: &'static [Arg],
}

impl Arg {
    /// The expiry options of `MSETEX`, `HSETEX` and `SADDEX`.
    pub const EXPIRATION: Self = Self::one_of(
        "expiration",
        &[
            Self::integer("seconds").token("EX"),
            Self::integer("milliseconds").token("PX"),
            Self::unix_time("unix-time-seconds").token("EXAT"),
            Self::unix_time("unix-time-milliseconds").token("PXAT"),
            Self::pure_token("keepttl", "KEEPTTL"),
        ],
    )
    .optional();

    const fn new(name: &'static str, kind: ArgKind) -> Self {
        Self {
            name,
            kind,
            display: None,
            token: None,
            key_spec: None,
            optional: false,
            multiple: false,
            multiple_token: false,
            since: None,
            deprecated_since: None,
            summary: None,
            args: &[],
        }
    }

    pub const fn key(name: &'static str) -> Self {
        Self::new(name, ArgKind::Key).key_spec(0)
    }

    pub const fn string(name: &'static str) -> Self {
        Self::new(name, ArgKind::String)
    }

    pub const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgKind::Integer)
    }

    pub const fn double(name: &'static str) -> Self {
        Self::new(name, ArgKind::Double)
    }

    pub const fn pattern(name: &'static str) -> Self {
        Self::new(name, ArgKind::Pattern)
    }

    pub const fn unix_time(name: &'static str) -> Self {
        Self::new(name, ArgKind::UnixTime)
    }

    /// A keyword without a value, such as `NX`.
    pub const fn pure_token(name: &'static str, token: &'static str) -> Self {
        Self::new(name, ArgKind::PureToken).token(token)
    }

    pub const fn one_of(name: &'static str, args: &'static [Arg]) -> Self {
        Self { args, ..Self::new(name, ArgKind::OneOf) }
    }

    pub const fn block(name: &'static str, args: &'static [Arg]) -> Self {
        Self { args, ..Self::new(name, ArgKind::Block) }
    }

    pub const fn token(mut self, token: &'static str) -> Self {
        self.token = Some(token);
        self
    }

    pub const fn display(mut self, display: &'static str) -> Self {
        self.display = Some(display);
        self
    }

    pub const fn key_spec(mut self, index: usize) -> Self {
        self.key_spec = Some(index);
        self
    }

    pub const fn optional(mut self) -> Self {
        self.optional = true;
        self
    }

    pub const fn multiple(mut self) -> Self {
        self.multiple = true;
        self
    }

    pub const fn multiple_token(mut self) -> Self {
        self.multiple_token = true;
        self
    }

    pub const fn since(mut self, version: &'static str) -> Self {
        self.since = Some(version);
        self
    }

    pub const fn deprecated_since(mut self, version: &'static str) -> Self {
        self.deprecated_since = Some(version);
        self
    }

    pub const fn summary(mut self, summary: &'static str) -> Self {
        self.summary = Some(summary);
        self
    }
}

/// A command handler.
pub type RunFn = fn(&mut Cx<'_>, &Args<'_>) -> CommandResult;

/// Returns the script or function that a command calls, and its number of keys.
pub type FindScriptFn = fn(&Scripting, &Args<'_>) -> Result<(Callee, usize), CommandError>;

/// Returns the flags declared by the script that a command calls, or `None` if the script declares
/// none or does not exist.
pub type ScriptFlagsFn = fn(&Scripting, &Args<'_>) -> Option<ScriptFlags>;

/// How a command is executed, which determines the locks that are held while it runs.
#[derive(Clone, Copy)]
pub enum Run {
    /// The shards of the command's keys are latched.
    OnShard(RunFn),
    /// Like `OnShard`, but the handler may lock more keys. See [`Cx::extend_lock_set`].
    Extending(RunFn),
    /// The command accesses no keys and holds no locks.
    Local(RunFn),
    /// The command runs under the global barrier, with exclusive access to all shards.
    Exclusive(RunFn),
    /// The handler acquires its own locks, as SCAN and INFO do.
    Manual(fn(&mut ManualCx<'_>, &Args<'_>) -> CommandResult),
    /// The command executes the commands queued by MULTI.
    Exec,
    /// The command runs a script or function. `read_only` forbids writes.
    Script { find: FindScriptFn, declared: ScriptFlagsFn, read_only: bool },
    /// The command only has subcommands.
    Container,
}

impl Run {
    /// Returns `true` if the command needs no locks other than those of keys.
    pub fn locks_keys(self) -> bool {
        matches!(self, Self::OnShard(_) | Self::Extending(_))
    }

    /// Returns `true` if the command runs other commands.
    #[inline]
    pub fn is_transaction(self) -> bool {
        matches!(self, Self::Exec | Self::Script { .. })
    }
}

/// Finds the keys of a command whose key specs are incomplete.
pub type FindKeysFn = fn(&Args<'_>) -> Option<KeyPositions>;

/// Which values a command reads. A handler that reads any other value may panic with tiered
/// storage.
#[derive(Debug, Clone, Copy)]
pub enum ReadsValues {
    /// Those of all keys without the flag `OW`.
    UnlessOverwritten,
    /// The same, but none if the first two arguments are equal.
    UnlessSameKey,
    /// The command uses only names, types, expiry times and access statistics.
    Never,
    /// The command needs only the length or size, which the stub of a large value holds.
    Size,
    /// Those of all keys if the function returns `true`, and otherwise none.
    If(fn(&Args<'_>) -> bool),
}

/// The calls of a command to which a property applies.
#[derive(Debug, Clone, Copy)]
pub enum When {
    Never,
    Always,
    If(fn(&Args<'_>) -> bool),
}

impl When {
    pub fn applies_to(self, args: &Args<'_>) -> bool {
        match self {
            Self::Never => false,
            Self::Always => true,
            Self::If(predicate) => predicate(args),
        }
    }
}

/// How a command differs from the default while a script is busy. By default, it runs if it has the
/// flag `ALLOW_BUSY`, and is attempted if it needs no lock or only those of its keys.
#[derive(Debug, Clone, Copy)]
pub enum WhileBusy {
    Default,
    /// It is attempted although it takes its own locks.
    Attempt,
    /// The flag `ALLOW_BUSY` applies only if the function returns `true`.
    OnlyIf(fn(&Args<'_>) -> bool),
}

/// Which arguments are channels that require ACL permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channels {
    None,
    /// The first argument.
    First,
    /// All arguments.
    All,
    /// All arguments, as patterns.
    Patterns,
}

/// Returns the positions of the arguments that are database indexes.
pub type FindDatabasesFn = fn(&Args<'_>) -> SmallVec<[usize; 2]>;

/// The declaration of a command or subcommand.
pub struct CommandSpec {
    /// The lowercase name. For a subcommand, this excludes the container's name.
    pub name: &'static str,
    pub summary: &'static str,
    pub since: &'static str,
    pub complexity: &'static str,
    pub group: Group,
    pub arity: Arity,
    /// The calls that exceed `arity` with the options of a newer server. `COMMAND` and the errors
    /// for other surplus arguments stay those of the server's identity.
    pub exceeds_arity: When,
    pub flags: Flags,
    pub acl: Acl,
    /// The categories that the command does not have, although its flags imply them.
    pub excluded_acl: Acl,
    pub keys: &'static [KeySpec],
    /// Overrides `keys` for the few commands whose keys cannot be described by key specs.
    pub find_keys: Option<FindKeysFn>,
    /// Computes the key flags of a call, for commands where they depend on the options.
    pub key_flags: Option<fn(&Args<'_>) -> KeyFlags>,
    /// Whether a call reads the values of its keys, which tiered storage must then load.
    pub reads_values: ReadsValues,
    /// Whether a call without the flags `READONLY` and `WRITE` reports keys, values or functions.
    /// With strong consistency, it then needs a lease and waits for all earlier writes. This
    /// excludes statistics and request logs, which must be available while nothing can commit.
    pub reveals_data: When,
    pub channels: Channels,
    pub find_databases: Option<FindDatabasesFn>,
    pub args: &'static [Arg],
    pub tips: &'static [&'static str],
    /// Pairs of a version and the change that it introduced.
    pub history: &'static [(&'static str, &'static str)],
    pub deprecated_since: Option<&'static str>,
    pub replaced_by: Option<&'static str>,
    /// For a protected command, returns the setting that controls which clients may call it.
    pub permission: Option<fn(&Config) -> ProtectedAction>,
    /// Reported as `syscmd` in COMMAND DOCS.
    pub is_system: bool,
    /// The command sends its keys to another server, and may run while their slot is being
    /// migrated.
    pub migrates_keys: bool,
    /// A transaction cannot be rolled back after this command. It can bypass the undo log, change
    /// the node's role, or rely on keys having been deleted. It must run under the barrier.
    pub is_irreversible: bool,
    /// The command builds a whole value, so it can be expensive on a small or missing one. A
    /// replica does not replay it in parallel with others, so that it can be offloaded.
    pub is_bulk: bool,
    pub subcommands: &'static [&'static CommandSpec],
    /// The command runs immediately between MULTI and EXEC instead of being queued.
    pub runs_in_multi: bool,
    /// Returns `true` for a call that has to wait for another thread or node, which a transaction
    /// cannot. It is refused when it is queued, so that the rest of the transaction does not run.
    pub waits_outside: Option<fn(&Server, &Args<'_>) -> bool>,
    /// The command is `MULTI`.
    pub starts_transaction: bool,
    /// The command is allowed for a RESP2 client in subscribed mode.
    pub allowed_when_subscribed: bool,
    /// The command replies with push messages, which CLIENT REPLY does not suppress.
    pub replies_with_push: bool,
    /// Whether a call ends the client's push messages, so that the pending ones precede its reply.
    pub ends_pushes: When,
    /// The flags of the client that usually end with the next command, and that this command and
    /// its subcommands leave set.
    pub keeps_flags: ClientFlags,
    /// The first argument is the database of the client's later commands.
    pub selects_database: bool,
    /// The command fails while a script is busy or persistence is failing, because tools use it to
    /// detect these conditions.
    pub is_health_check: bool,
    pub while_busy: WhileBusy,
    /// Whether a call affects the keys of any user, so that it needs access to all keys of all
    /// databases.
    pub needs_all_keys: When,
    /// Returns `true` if the argument at an index must not appear in logs or in `MONITOR`.
    pub is_secret: Option<fn(&Args<'_>, usize) -> bool>,
    /// Replaces `run` if the cluster shares the users, functions or settings that a call changes.
    pub shared: Option<SharedEdit>,
    /// What the command reports to the write hook, if it shares that code with other commands.
    pub event: Option<KeyEvent>,
    pub run: Run,
}

impl CommandSpec {
    /// Default values for the fields that most commands omit.
    pub const DEFAULT: Self = Self {
        name: "",
        summary: "",
        since: "1.0.0",
        complexity: "O(1)",
        group: Group::Generic,
        arity: Arity::AtLeast(1),
        exceeds_arity: When::Never,
        flags: Flags::empty(),
        acl: Acl::empty(),
        excluded_acl: Acl::empty(),
        keys: &[],
        find_keys: None,
        key_flags: None,
        reads_values: ReadsValues::UnlessOverwritten,
        reveals_data: When::Never,
        channels: Channels::None,
        find_databases: None,
        args: &[],
        tips: &[],
        history: &[],
        deprecated_since: None,
        replaced_by: None,
        permission: None,
        is_system: false,
        migrates_keys: false,
        is_irreversible: false,
        is_bulk: false,
        subcommands: &[],
        runs_in_multi: false,
        waits_outside: None,
        starts_transaction: false,
        allowed_when_subscribed: false,
        replies_with_push: false,
        ends_pushes: When::Never,
        keeps_flags: ClientFlags::empty(),
        selects_database: false,
        is_health_check: false,
        while_busy: WhileBusy::Default,
        needs_all_keys: When::Never,
        is_secret: None,
        shared: None,
        event: None,
        run: Run::Container,
    };

    /// # Panics
    /// If the command declares no `event`.
    #[inline]
    pub fn key_event(&self) -> KeyEvent {
        self.event.expect("the command declares its event")
    }

    /// Returns `true` if the command accepts this number of arguments.
    #[inline]
    pub fn accepts(&self, args: &Args<'_>) -> bool {
        self.arity.accepts(args.len()) || self.exceeds_arity.applies_to(args)
    }

    /// Returns `true` if a call can have keys. Those of `EXEC` have no key spec.
    pub fn may_have_keys(&self, args: &Args<'_>) -> bool {
        self.keys.iter().any(|spec| !spec.flags.intersects(KeyFlags::NOT_KEY))
            || self.find_keys.is_some() && self.exceeds_arity.applies_to(args)
    }

    /// Returns the declared ACL categories and those implied by the flags.
    pub fn acl_categories(&self) -> Acl {
        let mut categories = self.acl;
        for (flag, category) in [
            (Flags::WRITE, Acl::WRITE),
            (Flags::READONLY, Acl::READ),
            (Flags::ADMIN, Acl::ADMIN.union(Acl::DANGEROUS)),
            (Flags::PUBSUB, Acl::PUBSUB),
            (Flags::BLOCKING, Acl::BLOCKING),
        ] {
            if self.flags.intersects(flag) {
                categories = categories.union(category);
            }
        }
        let speed = if self.flags.intersects(Flags::FAST) { Acl::FAST } else { Acl::SLOW };
        categories.union(speed).difference(self.excluded_acl)
    }

    /// Returns the declared flags and those implied by the key specs.
    pub fn all_flags(&self) -> Flags {
        let is_simple = |spec: &KeySpec| {
            matches!(spec.begin, BeginSearch::Index(_))
                && matches!(spec.find, FindKeys::Range { limit: 0 | 1, .. })
        };
        let has_movable_keys = self
            .keys
            .iter()
            .any(|spec| !is_simple(spec) || spec.flags.intersects(KeyFlags::INCOMPLETE))
            || self.find_keys.is_some() && !self.keys.is_empty();
        if has_movable_keys { self.flags.union(Flags::MOVABLE_KEYS) } else { self.flags }
    }

    /// Returns the first key, last key and step for the legacy fields of COMMAND, or zeros if there
    /// is no such range.
    pub fn legacy_key_range(&self) -> (i64, i64, i64) {
        let (mut first, mut last, mut step) = (0i64, 0i64, 0i64);
        for spec in self.keys {
            let (
                BeginSearch::Index(begin),
                FindKeys::Range { last: range_last, step: range_step, limit: 0 | 1 },
            ) = (spec.begin, spec.find)
            else {
                continue;
            };
            let begin = begin as i64;
            let end =
                if range_last >= 0 { begin + i64::from(range_last) } else { i64::from(range_last) };
            if first == 0 {
                (first, last, step) = (begin, end, range_step as i64);
            } else if begin == last + step {
                // Merge adjacent ranges.
                last = end;
            } else {
                break;
            }
        }
        (first, last, step)
    }

    /// Returns `true` if the command publishes a Pub/Sub message.
    pub fn publishes(&self) -> bool {
        self.flags.contains(Flags::PUBSUB.union(Flags::MAY_REPLICATE))
    }

    /// Returns `true` if the command subscribes to channels or patterns.
    pub fn subscribes(&self) -> bool {
        matches!(self.channels, Channels::All | Channels::Patterns)
    }

    /// Returns `true` if the command may modify data.
    pub fn is_write(&self) -> bool {
        self.flags.intersects(Flags::WRITE)
    }
}
