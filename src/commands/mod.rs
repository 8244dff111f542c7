//! Command declarations and handlers, with one directory per COMMAND DOCS group.
//!
//! A handler parses its arguments, operates on [`Cx::ks`] and writes to [`Cx::reply`]. It does not
//! know which thread, connection or script called it, or which latches are held. `dispatch` derives
//! the locking from the [`CommandSpec`].

mod access;
pub mod bitmap;
pub mod cluster;
pub mod connection;
pub mod cost;
mod cx;
mod error;
pub mod generic;
pub mod geo;
pub mod hash;
pub mod hyperloglog;
pub mod list;
mod manual_cx;
mod pending;
pub mod pubsub;
pub mod random;
pub mod scan_args;
pub mod scripting;
pub mod server;
pub mod set;
pub mod sorted_set;
mod spec;
pub mod stream;
pub mod string;
mod table;
mod timeout;
pub mod transactions;
pub mod value_types;
mod wait_target;

pub use access::catalog;
pub use cluster::SlotsReplyCache;
pub(crate) use cluster::address_kind as cluster_address_kind;
pub(crate) use connection::describe_client;
pub use cx::{BlockRequest, CommandResult, Cx, TimeoutReply, db_arg, int_arg, write_timeout};
pub use error::CommandError;
pub use manual_cx::{LockProvider, LockScope, ManualCx};
pub use pending::{Completion, Outcome, PendingReply};
pub use spec::{
    Acl, Arg, ArgKind, Arity, BeginSearch, Channels, CommandSpec, FindDatabasesFn, FindKeys,
    FindKeysFn, FindScriptFn, Flags, Group, KeyFlags, KeySpec, Run, RunFn, ScriptFlagsFn,
};
pub use table::{Command, CommandTable, KeyPosition, KeyPositions, is_declared, set_renames};
pub use wait_target::WaitTarget;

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
