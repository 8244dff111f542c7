//! Observability: spans (feature `tracing`) and measurements (feature `metrics`) that follow the
//! OpenTelemetry conventions for database clients.
//!
//! Without these features, the module compiles to nothing. With them, an unobserved operation costs
//! one or two branches. Spans and measurements contain the command name, but never its arguments.

mod connection;
pub(crate) mod log;
#[cfg(feature = "metrics")]
mod metrics;
mod name;
mod operation;
#[cfg(feature = "tracing")]
mod trace;

pub(crate) use connection::{ConnectAttempt, ConnectionGuard};
#[cfg(feature = "metrics")]
pub use metrics::{ConnectionEvent, Metrics, Operation};
pub(crate) use name::{batch_name, command_name};
pub(crate) use operation::OperationHandle;

/// The tracing and metrics hooks of a client.
#[derive(Clone, Default)]
pub(crate) struct Observers {
    #[cfg(feature = "tracing")]
    pub(crate) traceparent: Option<std::sync::Arc<trace::TraceParent>>,
    #[cfg(feature = "metrics")]
    pub(crate) metrics: Option<std::sync::Arc<dyn Metrics>>,
}

impl std::fmt::Debug for Observers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Observers")
    }
}
