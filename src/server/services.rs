//! Connects the shared state to the services above it, without depending on them.

use std::any::{Any, type_name};

use super::Server;

/// The consumers of the operation log: the AOF and the replicas.
pub trait LogSink: Send + Sync {
    /// Writes the log up to `offset` to the AOF, if that is enabled. Returns `false` if the file is
    /// busy.
    fn write_aof(&self, server: &Server, offset: u64) -> bool;

    /// Sends new writes to the replicas, and wakes the other readers of the log.
    fn publish(&self, server: &Server);

    /// Returns the number of log bytes that have not been written to the AOF.
    fn aof_lag_bytes(&self, server: &Server) -> u64;

    /// Returns `true` if the log up to `offset` would be loaded after a crash.
    fn is_durable(&self, server: &Server, offset: u64) -> bool;
}

/// The state of the services, such as persistence. Each type occurs once.
pub struct Services {
    pub log_sink: Box<dyn LogSink>,
    pub states: Vec<Box<dyn Any + Send + Sync>>,
}

impl Server {
    /// Returns the state of a service.
    ///
    /// # Panics
    /// If that type was not registered at startup.
    pub fn service<T: Any>(&self) -> &T {
        let found = self.services.states.iter().find_map(|state| state.downcast_ref());
        found.unwrap_or_else(|| panic!("{} is not a registered service", type_name::<T>()))
    }
}
