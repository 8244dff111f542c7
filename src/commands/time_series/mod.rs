//! Time series commands (`TS.*`). See `docs/internals/time-series.md`.
//!
//! Replies and error messages follow Redis Stack 7.4, including their irregularities. The additions
//! of Redis 8.0 to 8.10 follow their documentation.

mod add;
mod budget;
mod chunks;
mod create;
mod defaults;
mod follow;
mod info;
mod join;
mod label_args;
mod label_query;
mod label_reply;
mod links;
mod matches;
mod options;
mod query_args;
mod read;
mod reply;
mod rules;
mod shards;

pub(super) use links::{RenamedLinks, check_links_are_shown};
use tsubame_storage::keyspace::{Key, KeyRef, Keyspace};
use tsubame_timeseries::Series;
pub use tsubame_timeseries::TYPE;

use super::value_types::Module;
use super::{Acl, CommandError, CommandSpec, Flags, Group, KeyFlags, KeySpec};

pub const ACL: Acl = Acl::extension(1);

pub static MODULE: Module =
    Module { name: "timeseries", version: 11202, libraries: &["redistimeseries"] };

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    add::COMMANDS,
    create::COMMANDS,
    follow::COMMANDS,
    info::COMMANDS,
    join::COMMANDS,
    label_query::COMMANDS,
    read::COMMANDS,
    rules::COMMANDS,
];

const UPDATED: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE);

/// The defaults for a command that reads one series.
const READ_COMMAND: CommandSpec = CommandSpec {
    group: Group::Module,
    flags: Flags::READONLY.union(Flags::MODULE),
    acl: ACL,
    keys: &[KeySpec::at(1).read_only()],
    ..CommandSpec::DEFAULT
};

/// The defaults for a command that adds to one series.
const WRITE_COMMAND: CommandSpec = CommandSpec {
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::MODULE),
    keys: &[KeySpec::at(1).with(UPDATED)],
    ..READ_COMMAND
};

/// The flags of a command that only removes data.
const DELETES: Flags = Flags::WRITE.union(Flags::MODULE);

const NO_KEY: CommandError = CommandError::conflict("ERR TSDB: the key does not exist");
const WRONG_TYPE: CommandError =
    CommandError::conflict("ERR WRONGTYPE Operation against a key holding the wrong kind of value");

/// Returns the series in the result of a lookup.
fn existing(found: Option<KeyRef<'_>>) -> Result<&Series, CommandError> {
    found.ok_or(NO_KEY)?.typed().map_err(|_| WRONG_TYPE)
}

/// Returns a series for writing.
fn existing_mut<'a>(
    ks: &'a mut Keyspace<'_>,
    key: &Key<'_>,
) -> Result<&'a mut Series, CommandError> {
    ks.write(key).map_err(|_| WRONG_TYPE)?.ok_or(NO_KEY)
}

/// Creates an `ERR TSDB:` error.
fn error(text: impl std::fmt::Display) -> CommandError {
    CommandError::text(format!("TSDB: {text}"))
}

/// Like [`error`], for a write that the stored data does not allow.
fn conflict(text: impl std::fmt::Display) -> CommandError {
    error(text).into_conflict()
}

fn wrong_arity(spec: &CommandSpec) -> CommandError {
    CommandError::WrongArity(spec.name.to_owned())
}
