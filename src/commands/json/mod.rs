//! The JSON type and the JSON.* commands, as in the ReJSON module of Redis.
//!
//! A write edits a copy of the document and stores it at the end. A command that fails, or that
//! turns out to need offloading, has therefore changed nothing.

mod access;
mod array;
mod delete;
mod divergence;
mod get;
mod inspect;
mod scalar;
mod set;
mod value;

pub use value::TYPE;

use tsubame_storage::keyspace::Typed;

use super::value_types::Module;
use super::{Acl, Arg, Arity, CommandSpec, Flags, Group, KeyFlags, KeySpec};
use crate::server::search::JsonType;

pub static MODULE: Module =
    Module { name: "ReJSON", version: 20803, libraries: &["rejson", "redisjson"] };

/// Lets the search indexes read documents.
pub const FOR_SEARCH: JsonType =
    JsonType { descriptor: &TYPE, document: |obj| value::Json::of(obj).map(|json| &json.document) };

pub const ACL: Acl = Acl::extension(0);

pub static COMMANDS: &[&[&CommandSpec]] = &[
    array::COMMANDS,
    delete::COMMANDS,
    get::COMMANDS,
    inspect::COMMANDS,
    scalar::COMMANDS,
    set::COMMANDS,
];

const KEY: Arg = Arg::key("key");
const PATH: Arg = Arg::string("path");

/// The defaults of a command that reads. Like Redis, most commands ignore surplus arguments.
const READ: CommandSpec = CommandSpec {
    since: "1.0.0",
    complexity: "O(N) where N is the size of the values that the path visits.",
    group: Group::Module,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.union(Flags::MODULE),
    acl: ACL,
    keys: &[KeySpec::at(1).read_only()],
    args: &[KEY, PATH.optional()],
    ..CommandSpec::DEFAULT
};

/// The defaults of a command that changes values and replies with information about them.
const WRITE: CommandSpec = CommandSpec {
    flags: Flags::WRITE.union(Flags::MODULE),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE))],
    ..READ
};

/// The defaults of a command that can make a document grow.
const GROW: CommandSpec = CommandSpec { flags: WRITE.flags.union(Flags::DENYOOM), ..WRITE };
