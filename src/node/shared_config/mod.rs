//! Keeps the users, functions and settings of this node equal to those that the cluster shares. See
//! `docs/internals/shared-configuration.md`.
//!
//! The module of each section defines its entries. Commands edit them, and `service` applies them.

pub mod functions;
mod service;
pub mod settings;
pub mod users;

pub(super) use service::start;
