//! HyperLogLog commands. A HyperLogLog is stored as a string.

mod count;
mod debug;
mod write;

use tsubame_storage::keyspace::{Entry, Key, StrRef, ValueRef};
use tsubame_types::hll;

use super::{CommandError, CommandSpec, Cx};

pub(super) static COMMANDS: &[&[&CommandSpec]] =
    &[count::COMMANDS, debug::COMMANDS, write::COMMANDS];

fn sparse_bytes_max(cx: &Cx<'_>) -> usize {
    usize::try_from(cx.server.config.hll_sparse_max_bytes.get()).unwrap_or(usize::MAX)
}

/// Calls `f` with the bytes of the string. Fails if it is not a HyperLogLog.
fn with_hll<R>(value: StrRef<'_>, f: impl FnOnce(&[u8]) -> R) -> Result<R, CommandError> {
    let checked = |bytes: &[u8]| hll::is_valid(bytes).then(|| f(bytes));
    value.with(checked).ok_or(CommandError::NotHyperLogLog)
}

/// Calls `change` to modify a HyperLogLog in place. Returns `None` if the key does not exist.
fn modify_hll<R>(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    change: impl FnOnce(&mut Vec<u8>) -> Result<R, hll::Corrupt>,
) -> Result<Option<R>, CommandError> {
    let change = |entry: &mut Entry| {
        match entry.expanded().value() {
            ValueRef::Bytes(bytes) if hll::is_valid(bytes) => {}
            ValueRef::Obj(_) => return Err(CommandError::WrongType),
            _ => return Err(CommandError::NotHyperLogLog),
        }
        entry.modify_buffer(change).map_err(CommandError::from)
    };
    cx.ks.modify_entry(key, change).transpose()
}
