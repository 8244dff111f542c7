//! The access that a command requests, and the reasons for denying it.

use smallvec::SmallVec;
use tsubame_base::protocol::escape_arg;

use super::user::User;

/// The command, databases, keys and channels that one call needs permission for.
#[derive(Debug, Default)]
pub struct AccessRequest<'a> {
    /// The ID of the command.
    pub command: usize,
    /// Any client may run the command, as with AUTH and HELLO.
    pub is_no_auth: bool,
    /// The first argument, for rules such as `+select|0`.
    pub first_arg: Option<&'a [u8]>,
    pub databases: SmallVec<[DatabaseAccess; 2]>,
    pub keys: SmallVec<[KeyAccess<'a>; 4]>,
    pub channels: SmallVec<[ChannelAccess<'a>; 2]>,
}

/// A database that a call accesses.
#[derive(Debug, Clone, Copy)]
pub struct DatabaseAccess {
    pub number: u16,
    /// The index of the argument that names it, or 0 if there is none.
    pub arg_index: usize,
}

/// A key argument and the access that it needs.
#[derive(Debug, Clone, Copy)]
pub struct KeyAccess<'a> {
    pub arg_index: usize,
    pub name: &'a [u8],
    pub reads: bool,
    pub writes: bool,
}

/// A channel argument.
#[derive(Debug, Clone, Copy)]
pub struct ChannelAccess<'a> {
    pub arg_index: usize,
    pub name: &'a [u8],
    /// The argument is a pattern, as in PSUBSCRIBE.
    pub is_pattern: bool,
}

/// The kind of permission that is missing. If selectors deny a call for different reasons, the one
/// declared last here is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialReason {
    Database,
    Command,
    Key,
    Channel,
}

/// The reason that a call is denied. If several selectors deny it, the maximum by the derived `Ord`
/// is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    pub reason: DenialReason,
    /// The index of the denied argument, or 0 for the command itself.
    pub arg_index: usize,
}

impl Denial {
    /// Returns the error message for the client. It omits the key or channel name, which may come
    /// from a script.
    pub fn message(self, user: &User, command: &str) -> String {
        match self.reason {
            DenialReason::Database => "No permissions to access database".to_owned(),
            DenialReason::Command => {
                let user = escape_arg(&user.name);
                format!("User {user} has no permissions to run the '{command}' command")
            }
            DenialReason::Key => "No permissions to access a key".to_owned(),
            DenialReason::Channel => "No permissions to access a channel".to_owned(),
        }
    }

    /// Returns the reply of ACL DRYRUN. `arg` is the denied argument.
    pub fn verbose_message(self, user: &User, command: &str, arg: &[u8]) -> Vec<u8> {
        let (before, after): (&str, &str) = match self.reason {
            DenialReason::Database => ("database ", ""),
            DenialReason::Command => return self.message(user, command).into_bytes(),
            DenialReason::Key => ("the '", "' key"),
            DenialReason::Channel => ("the '", "' channel"),
        };
        let prefix = [b"User ".as_slice(), &user.name, b" has no permissions to access "].concat();
        [prefix.as_slice(), before.as_bytes(), arg, after.as_bytes()].concat()
    }

    /// Returns the error that EXEC reports for a command that was allowed when it was queued.
    pub fn exec_message(self) -> String {
        let reason = match self.reason {
            DenialReason::Database => "no permission",
            DenialReason::Command => "no permission to execute the command or subcommand",
            DenialReason::Key => "no permission to touch the specified keys",
            DenialReason::Channel => {
                "no permission to access one of the channels used as arguments"
            }
        };
        format!(
            "ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: {reason}"
        )
    }
}
