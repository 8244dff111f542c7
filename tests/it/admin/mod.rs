//! The admin port and the endpoints of the dashboard.

mod dashboard;
mod forwarding;
pub(crate) mod http;
mod memory;
