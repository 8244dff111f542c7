//! Access control lists: users, authentication and permissions.
//!
//! Users come from the `user` lines of the configuration file, the ACL file, `requirepass` and ACL
//! SETUSER. A [`User`] is an immutable value that holds its compiled rules. Connections share the
//! user's [`Account`], in which a change swaps that value atomically, so it applies to all of them
//! at once. An unrestricted user is recognized with a single atomic load.
//!
//! This module does not depend on connections. It knows commands only through the [`Catalog`], and
//! sees each invocation only as an [`AccessRequest`].

mod access;
mod account;
mod catalog;
mod command_permissions;
mod file;
mod key_filter;
mod log;
mod permissions;
pub mod role;
#[cfg(test)]
mod round_trip_tests;
mod rule;
mod user;
mod users;

pub use access::{AccessRequest, ChannelAccess, DatabaseAccess, Denial, DenialReason, KeyAccess};
pub use account::Account;
pub use catalog::{Catalog, CatalogEntry};
pub use file::{AclFileError, read_file, write_file};
pub use key_filter::KeyFilter;
pub use log::{AclLog, AclLogEntry, DenialContext, DenialEvent, DenialKind};
pub use permissions::Permissions;
pub use rule::{RuleContext, RuleError, UserDeclaration};
pub use user::{Credential, User};
pub use users::{DEFAULT_USER, ReloadOutcome, Revocation, SetUserError, Users, declared_users};
