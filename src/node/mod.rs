//! Operations that involve several services: shutdown, the role and settings of a cluster node, and
//! changes of the listening addresses.

pub mod bus_auth;
pub mod cluster;
pub mod consensus;
pub mod group;
mod join;
pub mod rebind;
pub mod shared_config;
pub mod shutdown;
pub mod site;
