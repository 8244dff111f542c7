//! Tracks one application-level operation for tracing and metrics.

use std::borrow::Cow;

use super::command_name;
use crate::addr::NodeAddr;
use crate::error::Error;
use crate::request::Request;
use crate::view::Core;

#[cfg(any(feature = "tracing", feature = "metrics"))]
pub(crate) use on::OperationHandle;

#[cfg(not(any(feature = "tracing", feature = "metrics")))]
mod off {
    use super::*;

    /// A no-op handle for builds without the `tracing` and `metrics` features.
    #[derive(Debug, Clone, Default)]
    pub(crate) struct OperationHandle {}

    impl OperationHandle {
        pub(crate) fn start(_: &Core, _: impl FnOnce() -> Cow<'static, str>, _: usize) -> Self {
            Self {}
        }

        pub(crate) fn record_node(&self, _: &NodeAddr) {}

        pub(crate) fn record_multiple_nodes(&self) {}

        pub(crate) fn end(&self, _: Option<&Error>) {}

        pub(crate) fn trace(&self) -> Option<&str> {
            None
        }
    }
}

#[cfg(not(any(feature = "tracing", feature = "metrics")))]
pub(crate) use off::OperationHandle;

#[cfg(any(feature = "tracing", feature = "metrics"))]
mod on {
    use std::sync::Arc;
    #[cfg(feature = "metrics")]
    use tokio::time::Instant;

    use parking_lot::Mutex;

    use super::*;

    /// A shared handle to an operation in progress. It is empty if the operation is neither traced
    /// nor measured.
    #[derive(Debug, Clone, Default)]
    pub(crate) struct OperationHandle(Option<Arc<OperationState>>);

    /// Where the operation was sent.
    #[derive(Debug, Clone, PartialEq, Eq)]
    enum Destination {
        Unsent,
        Node(NodeAddr),
        Multiple,
    }

    #[derive(Debug)]
    struct OperationState {
        #[cfg(feature = "tracing")]
        span: tracing::Span,
        /// The `traceparent` to send to servers, if any.
        #[cfg(feature = "tracing")]
        trace: Option<String>,
        #[cfg(feature = "metrics")]
        measurement: Measurement,
        destination: Mutex<Destination>,
        /// Whether the end of the operation has been reported.
        has_ended: Mutex<bool>,
    }

    #[cfg(feature = "metrics")]
    #[derive(Debug)]
    struct Measurement {
        observers: super::super::Observers,
        name: Cow<'static, str>,
        namespace: u32,
        batch_size: usize,
        started_at: Instant,
    }

    impl OperationHandle {
        /// Starts an operation of `size` commands. `name` is called only if the operation is
        /// observed.
        pub(crate) fn start(
            core: &Core,
            name: impl FnOnce() -> Cow<'static, str>,
            size: usize,
        ) -> Self {
            #[cfg(feature = "metrics")]
            let is_measured = core.config.observers.metrics.is_some();
            #[cfg(not(feature = "metrics"))]
            let is_measured = false;
            #[cfg(feature = "tracing")]
            let is_traced = tracing::span_enabled!(target: "tsubame_client", tracing::Level::INFO);
            #[cfg(not(feature = "tracing"))]
            let is_traced = false;
            if !is_measured && !is_traced {
                return Self(None);
            }
            let name = name();
            #[cfg(feature = "tracing")]
            let span = span(&name, core.config.database, size);
            Self(Some(Arc::new(OperationState {
                #[cfg(feature = "tracing")]
                trace: core
                    .config
                    .observers
                    .traceparent
                    .as_ref()
                    .and_then(|extract| extract(&span)),
                #[cfg(feature = "tracing")]
                span,
                #[cfg(feature = "metrics")]
                measurement: Measurement {
                    observers: core.config.observers.clone(),
                    name,
                    namespace: core.config.database,
                    batch_size: size,
                    started_at: Instant::now(),
                },
                destination: Mutex::new(Destination::Unsent),
                has_ended: Mutex::new(false),
            })))
        }

        /// Records that the operation was sent to `node`, replacing any earlier node.
        pub(crate) fn record_node(&self, node: &NodeAddr) {
            if let Some(state) = &self.0 {
                let mut destination = state.destination.lock();
                if *destination != Destination::Multiple {
                    *destination = Destination::Node(node.clone());
                }
            }
        }

        /// Records that the operation was sent to several nodes.
        pub(crate) fn record_multiple_nodes(&self) {
            if let Some(state) = &self.0 {
                *state.destination.lock() = Destination::Multiple;
            }
        }

        /// Returns the `traceparent` to send to servers, if any.
        pub(crate) fn trace(&self) -> Option<&str> {
            #[cfg(feature = "tracing")]
            return self.0.as_ref().and_then(|state| state.trace.as_deref());
            #[cfg(not(feature = "tracing"))]
            None
        }

        /// Reports the end of the operation. Only the first call has an effect.
        pub(crate) fn end(&self, error: Option<&Error>) {
            if let Some(state) = &self.0 {
                state.end(error.map(Error::kind), error.and_then(Error::status_code));
            }
        }
    }

    #[cfg(feature = "tracing")]
    fn span(name: &str, database: u32, size: usize) -> tracing::Span {
        use tracing::field::Empty;
        let span = tracing::info_span!(
            target: "tsubame_client",
            "redis",
            otel.name = name,
            otel.kind = "client",
            otel.status_code = Empty,
            db.system.name = "redis",
            db.operation.name = name,
            db.namespace = Empty,
            db.operation.batch.size = Empty,
            db.response.status_code = Empty,
            error.type = Empty,
            server.address = Empty,
            server.port = Empty,
        );
        span.record("db.namespace", tracing::field::display(database));
        if size > 1 {
            span.record("db.operation.batch.size", size);
        }
        span
    }

    impl OperationState {
        fn end(&self, error_type: Option<&str>, status_code: Option<&str>) {
            if std::mem::replace(&mut *self.has_ended.lock(), true) {
                return;
            }
            let destination = self.destination.lock().clone();
            let node = match &destination {
                Destination::Node(node) => Some(node),
                Destination::Unsent | Destination::Multiple => None,
            };
            #[cfg(feature = "tracing")]
            {
                if let Some(node) = node {
                    self.span.record("server.address", node.host());
                    if node.unix_path().is_none() {
                        self.span.record("server.port", node.port());
                    }
                }
                if let Some(kind) = error_type {
                    self.span.record("error.type", kind);
                    self.span.record("otel.status_code", "ERROR");
                }
                if let Some(code) = status_code {
                    self.span.record("db.response.status_code", code);
                }
            }
            #[cfg(feature = "metrics")]
            self.measurement.end(node, error_type, status_code);
            let _ = (node, error_type, status_code);
        }
    }

    #[cfg(feature = "metrics")]
    impl Measurement {
        fn end(&self, node: Option<&NodeAddr>, error_type: Option<&str>, status: Option<&str>) {
            if let Some(metrics) = &self.observers.metrics {
                metrics.operation(&super::super::metrics::Operation {
                    name: &self.name,
                    namespace: self.namespace,
                    batch_size: self.batch_size,
                    node,
                    duration: self.started_at.elapsed(),
                    error_type,
                    status_code: status,
                });
            }
        }
    }

    impl Drop for OperationState {
        /// Reports the operation as cancelled if it has not ended.
        fn drop(&mut self) {
            self.end(Some("cancelled"), None);
        }
    }
}

impl Request {
    /// Starts an operation that consists of only this request.
    pub(crate) fn start_operation(&mut self, core: &Core) {
        // This adds no work, because routing would look up a raw command anyway.
        self.resolve();
        self.operation = OperationHandle::start(core, || command_name(self), 1);
    }
}
