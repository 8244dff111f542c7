//! The `FT.*` commands of the search engine. See `docs/search.md`.

mod aggregate;
mod attempt;
mod define;
mod info;
mod options;
mod query;
mod reply;

use std::sync::Arc;

use tsubame_acl::Account;
use tsubame_base::protocol::Args;
use tsubame_search::Definition;

use super::value_types::Module;
use super::{Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Group};
use crate::server::Server;
use crate::server::search::CatalogError;

pub static MODULE: Module = Module { name: "search", version: 21005, libraries: &["redisearch"] };

pub const CATEGORY_NAME: &str = "search";
pub const ACL: Acl = Acl::extension(9);

pub static COMMANDS: &[&[&CommandSpec]] =
    &[aggregate::COMMANDS, define::COMMANDS, info::COMMANDS, query::COMMANDS];

const INDEX: Arg = Arg::string("index");

/// The defaults of a command that reads an index.
const READ: CommandSpec = CommandSpec {
    complexity: "O(N) where N is the number of documents that the query examines.",
    group: Group::Module,
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.union(Flags::MODULE),
    acl: ACL,
    ..CommandSpec::DEFAULT
};

/// The errors of Redis have no code, and clients match on their start.
fn error(text: impl ToString) -> CommandError {
    CommandError::Raw(text.to_string().replace(['\r', '\n'], " "))
}

impl From<CatalogError> for CommandError {
    fn from(cause: CatalogError) -> Self {
        error(cause)
    }
}

impl From<tsubame_search::Error> for CommandError {
    fn from(cause: tsubame_search::Error) -> Self {
        error(cause)
    }
}

/// An index covers only the keys of its own node, so its answers would be partial.
fn check_not_sharded(server: &Server) -> CommandResult {
    match server.is_cluster {
        true => Err(CommandError::err("search indexes are not supported in cluster mode")),
        false => Ok(()),
    }
}

/// Fails unless the user may run the command and read every key that an index can cover. With
/// `writes`, the user must also be allowed to change those keys.
fn check_access(
    server: &Server,
    (user, args): (Option<&Arc<Account>>, &Args<'_>),
    definition: &Definition,
    writes: bool,
) -> CommandResult {
    let prefixes = definition.prefixes.iter().map(|prefix| &**prefix);
    match user {
        Some(it)
            if it.is_unrestricted()
                || server.may_use_prefixes(&it.user(), args, prefixes, writes) =>
        {
            Ok(())
        }
        _ => Err(CommandError::NoPerm("No permissions to access all keys of the index".to_owned())),
    }
}
