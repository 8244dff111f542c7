//! The implementations for Linux. Their documentation applies to the fallbacks too.

mod cgroup;
mod files;
mod memory;
mod net;
mod process;
mod socket_owner;
mod socket_ring;
mod threads;
mod timer;

pub use cgroup::*;
pub use files::*;
pub use memory::*;
pub use net::*;
pub use process::*;
pub use socket_owner::*;
pub use socket_ring::*;
pub use threads::*;
pub use timer::*;
