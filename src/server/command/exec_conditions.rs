//! The conditions of `EXEC`, from Valkey 9.2: `IFEQ key value`, `IFNE key value`, `NX key` and
//! `XX key`. `dispatch` locks their keys and loads their values with those of the queued commands.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Key, Keyspace};

use super::{CommandError, KeyFlags, KeyPosition, KeyPositions};

pub const SYNTAX_ERROR: CommandError = CommandError::err("invalid check condition syntax");

/// Returns `true` if the first argument starts a condition.
pub fn are_present(args: &Args<'_>) -> bool {
    Test::parse(args, 1).is_some()
}

/// Returns the keys of the conditions, or `None` if they are malformed.
pub fn keys(args: &Args<'_>) -> Option<KeyPositions> {
    let (mut keys, mut at) = (KeyPositions::new(), 1);
    while at < args.len() {
        keys.push(KeyPosition { index: at + 1, flags: KeyFlags::RO | KeyFlags::ACCESS });
        at += if Test::parse(args, at)?.compares_value { 3 } else { 2 };
    }
    (at == args.len()).then_some(keys)
}

/// Returns `true` if a condition needs the value of its key.
pub fn read_values(args: &Args<'_>) -> bool {
    let test = |key: &KeyPosition| Test::parse(args, key.index - 1);
    keys(args).iter().flatten().filter_map(test).any(|test| test.compares_value)
}

/// Returns `true` if all conditions hold. Stops at the first that does not.
pub fn hold(ks: &mut Keyspace<'_>, args: &Args<'_>) -> Result<bool, CommandError> {
    for KeyPosition { index, .. } in keys(args).ok_or(SYNTAX_ERROR)? {
        let test = Test::parse(args, index - 1).ok_or(SYNTAX_ERROR)?;
        let key = Key::new(args.at(index));
        let is_match = if test.compares_value {
            ks.read_string(&key)?.is_some_and(|value| value.with(|it| it == args.at(index + 1)))
        } else {
            ks.inspect(&key, true).is_some()
        };
        if is_match == test.is_negated {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The meaning of the keyword of a condition.
struct Test {
    compares_value: bool,
    is_negated: bool,
}

impl Test {
    fn parse(args: &Args<'_>, at: usize) -> Option<Self> {
        let keyword = ["ifeq", "ifne", "nx", "xx"].into_iter().find(|it| args.is(at, it))?;
        Some(Self {
            compares_value: matches!(keyword, "ifeq" | "ifne"),
            is_negated: matches!(keyword, "ifne" | "nx"),
        })
    }
}
