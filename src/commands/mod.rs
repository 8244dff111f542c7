//! Command declarations and handlers, with one directory per COMMAND DOCS group.
//!
//! A handler parses its arguments, operates on [`Cx::ks`] and writes to [`Cx::reply`]. It does not
//! know which thread, connection or script called it, or which latches are held. `dispatch` derives
//! the locking from the [`CommandSpec`].

pub mod array;
mod bitmap;
pub mod cluster;
pub mod connection;
pub mod cost;
mod element_ttl;
pub mod generic;
pub mod geo;
pub mod hash;
pub mod hyperloglog;
pub mod json;
pub mod list;
mod module_args;
mod operands;
pub mod probabilistic;
pub mod pubsub;
pub mod random_args;
pub mod scan_args;
pub mod scripting;
pub mod search;
pub mod server;
pub mod set;
pub mod sorted_set;
pub mod stream;
pub mod string;
pub mod time_series;
mod timeout;
pub mod transactions;
pub mod value_types;
pub mod vector_set;

pub use crate::server::command::*;
pub use cluster::SlotsReplyCache;

/// The commands of every group. A spec that is missing from its group's list is dead code.
static GROUPS: &[&[&[&CommandSpec]]] = &[
    bitmap::COMMANDS,
    cluster::COMMANDS,
    connection::COMMANDS,
    generic::COMMANDS,
    geo::COMMANDS,
    hash::COMMANDS,
    hyperloglog::COMMANDS,
    list::COMMANDS,
    pubsub::COMMANDS,
    scripting::COMMANDS,
    set::COMMANDS,
    sorted_set::COMMANDS,
    server::COMMANDS,
    stream::COMMANDS,
    string::COMMANDS,
    transactions::COMMANDS,
];

/// Installs the command table with the given `rename-command` directives. Must precede any other
/// use of the table.
pub fn install(renames: &[(Vec<u8>, Vec<u8>)]) -> &'static CommandTable {
    let categories = value_types::extensions().map(|kind| (kind.category_name, kind.category));
    CommandTable::install(specs(), categories, renames)
}

/// Returns the command table. If it has not been installed, no command is renamed.
pub fn table() -> &'static CommandTable {
    install(&[])
}

/// Returns the commands and categories that ACL rules can name. Installs the table if necessary.
pub fn acl_catalog() -> &'static tsubame_acl::Catalog {
    table();
    catalog()
}

/// Returns `true` if a command with this name is declared, ignoring case.
pub fn is_declared(name: &[u8]) -> bool {
    specs().any(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Returns the top-level commands of every group, followed by those of the modules.
fn specs() -> impl Iterator<Item = &'static CommandSpec> {
    let extensions = value_types::extensions().map(|kind| kind.commands);
    GROUPS.iter().copied().chain(extensions).flatten().copied().flatten().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flips every bit of every name. The lookup must succeed only if just the case has changed.
    #[test]
    fn lookup_ignores_case_and_matches_nothing_else() {
        let table = table();
        for command in table.top_level() {
            let name = command.spec.name.as_bytes();
            assert_eq!(table.find(name).map(|found| found.id), Some(command.id));
            assert_eq!(
                table.find(&name.to_ascii_uppercase()).map(|found| found.id),
                Some(command.id)
            );
            for at in 0..name.len() {
                for bit in 0..8 {
                    let mut other = name.to_vec();
                    other[at] ^= 1 << bit;
                    let is_same = other.eq_ignore_ascii_case(name);
                    let found = table.find(&other).is_some_and(|found| found.id == command.id);
                    assert_eq!(found, is_same, "{}", other.escape_ascii());
                }
            }
            assert!(table.find(&[name, b"x"].concat()).is_none_or(|found| found.id != command.id));
        }
        assert!(table.find(b"").is_none());
    }

    #[test]
    fn variadic_command_with_one_key_is_single_key() {
        for (name, args, key) in [
            ("get", 2, Some(1)),
            ("get", 1, None),
            ("set", 6, Some(1)),
            ("del", 1, None),
            ("del", 2, Some(1)),
            ("del", 3, None),
            ("mset", 3, Some(1)),
            ("mset", 5, None),
            ("smove", 4, None),
            ("zunion", 3, None),
            ("blpop", 3, None),
            ("eval", 4, None),
            ("ping", 2, None),
            ("object|encoding", 3, Some(2)),
        ] {
            let mut all = table().all().iter();
            let command =
                all.find(|command| command.full_name == name).expect("the command exists");
            assert_eq!(command.single_key(args), key, "{name} with {args} arguments");
        }
    }
}
