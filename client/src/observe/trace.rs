//! Propagates the distributed trace of an operation to the server's logs.

use std::sync::Arc;

use tracing::Span;

use crate::ClientBuilder;

/// Returns the `traceparent` of a span.
pub(crate) type TraceParent = dyn Fn(&Span) -> Option<String> + Send + Sync;

impl ClientBuilder {
    /// Sends the trace context of each operation to Tsubame servers, which include it in their slow
    /// logs (`SLOWLOG`, `COMMANDLOG`). This links a slow log entry to its distributed trace. Other
    /// servers do not receive it. Default: disabled.
    ///
    /// `extract` returns the [W3C Trace Context](https://www.w3.org/TR/trace-context/)
    /// `traceparent` for the span of an operation, or `None` if the trace is not sampled. Each
    /// operation with a `traceparent` sends one small additional command.
    ///
    /// With `tracing-opentelemetry`:
    ///
    /// ```ignore (needs an application with OpenTelemetry)
    /// use opentelemetry::trace::TraceContextExt;
    /// use tracing_opentelemetry::OpenTelemetrySpanExt;
    ///
    /// let builder = Client::builder().url(&url)?.traceparent(|span| {
    ///     let context = span.context();
    ///     let span = context.span().span_context().clone();
    ///     span.is_sampled().then(|| format!("00-{}-{}-01", span.trace_id(), span.span_id()))
    /// });
    /// ```
    pub fn traceparent(
        mut self,
        extract: impl Fn(&Span) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.config.observers.traceparent = Some(Arc::new(extract));
        self
    }
}
