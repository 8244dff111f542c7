//! Conditions on the string that a key holds, and commands that are hardly more: DELIFEQ of Valkey, DELEX and DIGEST of
//! Redis 8.4.

use xxhash_rust::xxh3::xxh3_64;

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::Key;
use crate::protocol::Args;

static DELEX: CommandSpec = CommandSpec {
    name: "delex",
    summary: "Deletes a key, if the string that it holds meets a condition.",
    since: "8.4.0",
    complexity: "O(1) for IFEQ/IFNE, O(N) for IFDEQ/IFDNE where N is the length of the string value.",
    group: Group::String,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::one_of("condition", COMPARISONS).optional()],
    run: Run::OnShard(delex),
    ..CommandSpec::DEFAULT
};

static DELIFEQ: CommandSpec = CommandSpec {
    name: "delifeq",
    summary: "Deletes a key if it holds the given string.",
    since: "9.0.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.or(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RM.or(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::string("value")],
    run: Run::OnShard(delifeq),
    ..CommandSpec::DEFAULT
};

static DIGEST: CommandSpec = CommandSpec {
    name: "digest",
    summary: "Answers a digest of the string that a key holds, by which conditions can name it.",
    since: "8.4.0",
    complexity: "O(N) where N is the length of the string value.",
    group: Group::String,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.or(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    run: Run::OnShard(digest),
    ..CommandSpec::DEFAULT
};

/// The conditions that compare.
const COMPARISONS: &[Arg] = &[
    Arg::string("ifeq-value").token("IFEQ"),
    Arg::string("ifne-value").token("IFNE"),
    Arg::integer("ifdeq-digest").token("IFDEQ"),
    Arg::integer("ifdne-digest").token("IFDNE"),
];

/// When a command writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition<'a> {
    Always,
    Absent,
    Present,
    Equal(&'a [u8]),
    /// This string is not there; that may be since there is none.
    Different(&'a [u8]),
    HasDigest(&'a [u8]),
    LacksDigest(&'a [u8]),
}

impl<'a> Condition<'a> {
    /// The condition that a word and what stands behind it ask for; `None` if the word is none.
    pub(super) fn comparison(
        word: &[u8],
        operand: Option<&'a [u8]>,
    ) -> Result<Option<Self>, CommandError> {
        let make: fn(&'a [u8]) -> Self = match word.to_ascii_lowercase().as_slice() {
            b"ifeq" => Self::Equal,
            b"ifne" => Self::Different,
            b"ifdeq" => Self::HasDigest,
            b"ifdne" => Self::LacksDigest,
            _ => return Ok(None),
        };
        operand.map(|operand| Some(make(operand))).ok_or(CommandError::Syntax)
    }

    /// Whether Valkey knows it, too.
    pub(super) fn is_common(self) -> bool {
        !matches!(self, Self::Different(_) | Self::HasDigest(_) | Self::LacksDigest(_))
    }

    pub(super) fn holds(self, cx: &mut Cx<'_>, key: &Key<'_>) -> Result<bool, CommandError> {
        let mut compare = |is_met: &dyn Fn(&[u8]) -> bool| -> Result<Option<bool>, CommandError> {
            Ok(cx.ks.peek_string(key)?.map(|value| value.with(is_met)))
        };
        match self {
            Self::Always => Ok(true),
            Self::Absent => Ok(!cx.ks.exists(key)),
            Self::Present => Ok(cx.ks.exists(key)),
            Self::Equal(wanted) => Ok(compare(&|value| value == wanted)?.unwrap_or(false)),
            Self::Different(other) => Ok(compare(&|value| value != other)?.unwrap_or(true)),
            Self::HasDigest(digest) | Self::LacksDigest(digest) => {
                let wants_it = matches!(self, Self::HasDigest(_));
                match compare(&|value| has_digest(value, digest))? {
                    None => Ok(!wants_it),
                    // Only its length is looked at, and only where there is something to compare it with.
                    Some(_) if digest.len() != 16 => {
                        Err(CommandError::err("must be exactly 16 hexadecimal characters"))
                    }
                    Some(has_it) => Ok(has_it == wants_it),
                }
            }
        }
    }
}

/// A digest as DIGEST answers it.
fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

fn has_digest(value: &[u8], digest: &[u8]) -> bool {
    digest_of(value).as_bytes().eq_ignore_ascii_case(digest)
}

fn delex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() == 2 {
        return delete_if(cx, args.at(1), Condition::Always);
    }
    if args.len() != 4 {
        return Err(CommandError::WrongArity(cx.spec.name.to_owned()));
    }
    let key = cx.ks.key(args.at(1));
    match cx.ks.touch(&key).map(|entry| entry.string().is_ok()) {
        None => {
            cx.reply.int(0);
            return Ok(());
        }
        Some(true) => {}
        Some(false) => {
            return Err(CommandError::err(
                "Key should be of string type if conditions are specified",
            ));
        }
    }
    let condition = Condition::comparison(args.at(2), args.get(3))?
        .ok_or(CommandError::err("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    delete_if(cx, args.at(1), condition)
}

fn delifeq(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.ks.touch(&cx.ks.key(args.at(1)));
    delete_if(cx, args.at(1), Condition::Equal(args.at(2)))
}

fn delete_if(cx: &mut Cx<'_>, name: &[u8], condition: Condition<'_>) -> CommandResult {
    let key = cx.ks.key(name);
    let is_deleted = condition.holds(cx, &key)? && cx.ks.exists(&key) && cx.ks.delete(&key);
    if is_deleted {
        cx.ks.travels_as(|words| words.word("DEL").word(key.bytes));
    }
    cx.reply.int(i64::from(is_deleted));
    Ok(())
}

fn digest(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    match cx.ks.read_string(&key)? {
        Some(value) => {
            let digest = value.with(digest_of);
            cx.reply.bulk_str(&digest);
        }
        None => cx.reply.null(),
    }
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&DELEX, &DELIFEQ, &DIGEST];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_that_of_redis() {
        // From the documentation of DIGEST.
        assert_eq!(digest_of(b"Hello world"), "b6acb9d84a38ff74");
        assert!(has_digest(b"Hello world", b"B6ACB9D84A38FF74"));
    }
}
