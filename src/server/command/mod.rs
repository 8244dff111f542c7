//! The interface between the dispatcher and command handlers: declarations, the table of all
//! commands, the context of a call, and errors. The commands themselves are in `crate::commands`.

mod access;
mod cx;
mod error;
pub mod exec_conditions;
mod manual_cx;
mod pending;
mod shared;
mod spec;
mod stop;
mod table;
mod wait_target;

pub use access::{catalog, may_call, may_read_all_keys, may_subscribe};
pub use cx::{
    BlockRequest, CommandResult, Cx, TimeoutReply, db_arg, int_arg, reply_bytes_max, write_timeout,
};
pub use error::{CommandError, ErrorKind};
pub use manual_cx::{LockProvider, LockScope, ManualCx};
pub use pending::{Completion, Outcome, PendingReply};
pub use shared::{SharedCx, SharedEdit, SharedFn, SharedRequest};
pub use spec::{
    Acl, Arg, ArgKind, Arity, BeginSearch, Channels, CommandSpec, FindDatabasesFn, FindKeys,
    FindKeysFn, FindScriptFn, Flags, Group, KeyFlags, KeySpec, ReadsValues, Run, RunFn,
    ScriptFlagsFn, When, WhileBusy,
};
pub use stop::{Stop, WaitReason};
pub use table::{Command, CommandTable, KeyPosition, KeyPositions};
pub use wait_target::WaitTarget;
