//! The server's part of the authentication of the cluster bus. See
//! `docs/internals/bus-authentication.md`.

mod applicants;
mod passwords;
mod policy;

pub(super) use applicants::Applicants;
pub(super) use policy::watch_policy;
pub use policy::{info, protection};
