//! The vector set type and the V* commands, as in Redis 8.8.
//!
//! Writes are propagated verbatim. Like Redis, they emit no keyspace events.

mod args;
mod inspect;
mod members;
mod search;
mod value;
mod write;

use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::Keyspace;
use tsubame_types::double::format_double;
use tsubame_vectorset::{Element, VectorSet};
use value::StoredSet;
pub use value::TYPE;

use super::value_types::Module;
use super::{Acl, Arg, Arity, CommandError, CommandSpec, Flags, Group, KeySpec};

pub static MODULE: Module = Module { name: "vectorset", version: 1, libraries: &["vset"] };

pub const ACL: Acl = Acl::extension(7);

pub static COMMANDS: &[&[&CommandSpec]] =
    &[inspect::COMMANDS, members::COMMANDS, search::COMMANDS, write::COMMANDS];

const KEY: Arg = Arg::key("key");
const ELEMENT: Arg = Arg::string("element");

/// The defaults of a command that reads.
const READ: CommandSpec = CommandSpec {
    since: "8.0.0",
    complexity: "O(log(N)) where N is the number of elements.",
    group: Group::Module,
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.union(Flags::MODULE),
    acl: ACL,
    keys: &[KeySpec::at(1).read_only()],
    args: &[KEY, ELEMENT],
    ..CommandSpec::DEFAULT
};

const FAST_READ: CommandSpec = CommandSpec { flags: READ.flags.union(Flags::FAST), ..READ };

/// Looks up the set of argument 1 for a command that only reads.
fn read_set<'k>(
    ks: &'k mut Keyspace<'_>,
    args: &Args<'_>,
) -> Result<Option<&'k VectorSet>, CommandError> {
    let key = ks.key(args.at(1));
    Ok(ks.read::<StoredSet>(&key)?.map(|stored| &stored.set))
}

/// Looks up the element of argument 2 in the set of argument 1.
fn read_element<'k>(
    ks: &'k mut Keyspace<'_>,
    args: &Args<'_>,
) -> Result<Option<Element<'k>>, CommandError> {
    Ok(read_set(ks, args)?.and_then(|set| set.get(args.at(2))))
}

fn reply_double(reply: &mut Reply<'_>, value: impl Into<f64>) {
    reply.double_text(format_double(value.into()).as_bytes());
}

fn reply_attribute(reply: &mut Reply<'_>, attribute: Option<&[u8]>) {
    match attribute {
        Some(text) => reply.bulk(text),
        None => reply.null(),
    }
}
