//! The static command table: arity, key positions and routing policy of each command. Because of
//! this table, the client never sends `COMMAND`.
//!
//! The test `tests/table.rs` generates `generated.rs` from `data/commands.tsv`.

mod generated;
mod keys;

pub(crate) use generated::commands as known;
pub use keys::KeySpec;
pub(crate) use keys::first_stream_option;

/// The metadata of a command or subcommand. See [`lookup`].
///
/// ```
/// let get = tsubame_client::lookup(b"get", None).unwrap();
/// assert_eq!((get.name, get.arity), ("GET", 2));
/// ```
#[derive(Debug)]
pub struct CommandInfo {
    /// The name in upper case. A subcommand has two words, as in `SCRIPT LOAD`.
    pub name: &'static str,
    /// The words of the name, encoded as RESP bulk strings.
    pub(crate) encoded: &'static [u8],
    /// The number of words in the name.
    pub(crate) words: u8,
    /// The number of arguments, including the words of the name. A negative value `-n` means at
    /// least `n`.
    pub arity: i8,
    /// The positions of the keys.
    pub keys: KeySpec,
    /// The properties that affect routing, retries and caching.
    pub flags: Flags,
    /// The nodes that receive the command if it has no keys, or keys in several slots.
    pub request: RequestPolicy,
    /// How the replies of several nodes are merged.
    pub response: ResponsePolicy,
}

/// A set of command flags.
///
/// ```
/// use tsubame_client::{Flags, lookup};
/// assert!(lookup(b"GET", None).unwrap().flags.has(Flags::READONLY));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(u8);

impl Flags {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The command never modifies data, so it can be retried if its reply is lost.
    pub const READONLY: Self = Self(1);
    /// The command may modify data.
    pub const WRITE: Self = Self(2);
    /// The command may block on the server, which would delay all other commands on a shared
    /// connection.
    pub const BLOCKING: Self = Self(4);
    /// The command changes connection state, so it cannot be sent on a shared connection.
    pub const CONNECTION: Self = Self(8);
    /// Executing the command twice in a row has the same effect as executing it once.
    pub const IDEMPOTENT: Self = Self(16);
    /// The reply can change without a write to the keys, because it depends on time, randomness or
    /// the server's internal representation. It is never cached.
    pub const CHANGING: Self = Self(32);

    /// Returns the union of both sets.
    ///
    /// ```
    /// use tsubame_client::Flags;
    /// let both = Flags::WRITE.or(Flags::BLOCKING);
    /// assert!(both.has(Flags::WRITE) && both.has(Flags::BLOCKING));
    /// ```
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns `true` if `self` contains at least one flag of `other`.
    ///
    /// ```
    /// use tsubame_client::{Flags, lookup};
    /// assert!(!lookup(b"GET", None).unwrap().flags.has(Flags::WRITE));
    /// ```
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// The nodes that receive a command that cannot be routed by a single slot.
///
/// ```
/// use tsubame_client::{RequestPolicy, lookup};
/// assert_eq!(lookup(b"MGET", None).unwrap().request, RequestPolicy::MultiShard);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestPolicy {
    /// One node: the owner of the slot, or any primary if the command has no keys.
    One,
    /// All primaries.
    AllShards,
    /// All primaries and replicas.
    AllNodes,
    /// The command is split by slot, and each node receives only its own keys.
    MultiShard,
    /// The command needs special handling, such as a cursor per node.
    Special,
}

/// How the replies of several nodes are merged into one.
///
/// ```
/// use tsubame_client::{ResponsePolicy, lookup};
/// assert_eq!(lookup(b"DBSIZE", None).unwrap().response, ResponsePolicy::Sum);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponsePolicy {
    /// Concatenates arrays and sets. For other types, returns the first reply.
    Default,
    /// Succeeds only if all nodes succeed, and returns the first reply.
    AllSucceeded,
    /// Returns the first successful reply, and fails only if all nodes fail.
    OneSucceeded,
    /// Returns the sum of the integer replies.
    Sum,
    /// Returns the smallest integer reply.
    Min,
    /// Returns the element-wise logical AND of arrays of 0 and 1.
    LogicalAnd,
    /// The replies need special handling.
    Special,
}

impl CommandInfo {
    /// Returns `true` if the command runs a script that may write.
    pub(crate) fn is_script(&self) -> bool {
        matches!(self.name, "EVAL" | "EVALSHA" | "FCALL")
    }

    pub(crate) fn is_wait(&self) -> bool {
        self.flags.has(Flags::BLOCKING) && matches!(self.name, "WAIT" | "WAITAOF")
    }

    /// Returns `true` if the command is read-only or idempotent, and can therefore be retried after
    /// its reply was lost.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.flags.has(Flags::READONLY.or(Flags::IDEMPOTENT))
    }
}

/// Looks up a command by name, ignoring case. Returns `None` if the command is unknown.
///
/// `sub` is the first argument after the name. If it is a known subcommand, the subcommand is
/// returned.
///
/// ```
/// use tsubame_client::lookup;
/// assert_eq!(lookup(b"object", Some(b"encoding")).unwrap().name, "OBJECT ENCODING");
/// assert!(lookup(b"NO.SUCH", None).is_none());
/// ```
pub fn lookup(name: &[u8], sub: Option<&[u8]>) -> Option<&'static CommandInfo> {
    let mut upper = [0u8; 40];
    let mut len = 0;
    let mut append = |word: &[u8]| -> Option<usize> {
        let part = upper.get_mut(len..len + word.len())?;
        part.copy_from_slice(word);
        part.make_ascii_uppercase();
        len += word.len();
        Some(len)
    };
    let name_len = append(name)?;
    let full_len = sub.and_then(|sub| append(b" ").and_then(|_| append(sub)));
    let find = |len: usize| {
        let index =
            generated::TABLE.binary_search_by(|info| info.name.as_bytes().cmp(&upper[..len]));
        index.ok().map(|index| generated::TABLE[index])
    };
    full_len.and_then(find).or_else(|| find(name_len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_finds_commands_and_subcommands() {
        let name = |name: &str, sub: Option<&str>| {
            lookup(name.as_bytes(), sub.map(str::as_bytes)).map(|info| info.name)
        };
        assert_eq!(name("get", None), Some("GET"));
        assert_eq!(name("GeT", Some("load")), Some("GET"));
        assert_eq!(name("script", Some("Load")), Some("SCRIPT LOAD"));
        assert_eq!(name("script", Some("nonsense")), Some("SCRIPT"));
        assert_eq!(name("nonsense", None), None);
        assert_eq!(name(&"x".repeat(100), None), None);
    }

    #[test]
    fn lookup_finds_every_table_entry() {
        for info in generated::TABLE {
            let (name, sub) = match info.name.split_once(' ') {
                Some((name, sub)) => (name, Some(sub.as_bytes())),
                None => (info.name, None),
            };
            assert_eq!(lookup(name.as_bytes(), sub).map(|i| i.name), Some(info.name));
        }
    }

    /// Invariant I17: commands that block or change connection state are flagged, because the
    /// router uses these flags to keep them off shared connections.
    #[test]
    fn blocking_and_stateful_commands_are_flagged() {
        for name in ["BLPOP", "BZPOPMIN", "XREAD", "WAIT", "BLMOVE"] {
            assert!(lookup(name.as_bytes(), None).unwrap().flags.has(Flags::BLOCKING), "{name}");
        }
        for name in ["MULTI", "WATCH", "SUBSCRIBE", "SELECT", "HELLO", "ASKING", "MONITOR", "RESET"]
        {
            assert!(lookup(name.as_bytes(), None).unwrap().flags.has(Flags::CONNECTION), "{name}");
        }
    }
}
