//! The future of a single command.
//!
//! The fast path (one node, one reply, no redirection) allocates only the reply channel. All other
//! cases continue in a boxed future.

use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Request, fanout, pipeline, run_to_completion};
use crate::error::{Error, Result};
use crate::lifecycle::Admission;
use crate::node::{FailureReason, Outcome, RequestFailure, SendOptions};
use crate::observe::OperationHandle;
use crate::value::{FromReply, Value};
use crate::view::{Core, Endpoint, Routed};

/// The future of a [`Command`](crate::Command). It sends the command when it is first polled.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// use std::future::IntoFuture;
/// let pending = client.get("k").into_future();
/// assert_eq!(pending.await?, None);
/// # Ok(()) });
/// ```
#[must_use = "futures do nothing unless polled"]
pub struct Pending<'c, T> {
    core: &'c Core,
    request: Request,
    state: State<'c>,
    operation: OperationHandle,
    admission: Option<Admission<'c>>,
    reply: PhantomData<fn() -> T>,
}

enum State<'c> {
    New,
    Waiting { rx: oneshot::Receiver<Outcome>, endpoint: Endpoint, deadline: Instant },
    Slow(Pin<Box<dyn Future<Output = Result<Value>> + Send + 'c>>),
    Done,
}

impl<'c, T> Pending<'c, T> {
    pub(crate) fn new(core: &'c Core, request: Request) -> Self {
        Self {
            core,
            request,
            state: State::New,
            operation: OperationHandle::default(),
            admission: None,
            reply: PhantomData,
        }
    }

    fn start(&mut self) -> State<'c> {
        let core = self.core;
        self.request.start_operation(core);
        self.operation = self.request.operation.clone();
        let now = Instant::now();
        let deadline = now + self.request.timeout.unwrap_or(core.config.timeout);
        if self.request.route.is_some() || !core.ready.is_set() {
            let request = std::mem::take(&mut self.request);
            return State::Slow(Box::pin(async move {
                let _admission = core.admit(deadline).await?;
                core.execute(request, deadline).await
            }));
        }
        match core.lifecycle.admit(deadline) {
            Ok(admission) => self.admission = Some(admission),
            Err(error) => return State::Slow(Box::pin(std::future::ready(Err(error)))),
        }
        let routed = match core.route_request(&mut self.request) {
            Ok(routed) => routed,
            Err(error) => return State::Slow(Box::pin(std::future::ready(Err(error)))),
        };
        match routed {
            Routed::Node(endpoint) => {
                let trace = self.operation.trace();
                let options = SendOptions { asking: false, trace, queued_at: now, deadline };
                self.operation.record_node(endpoint.node.addr());
                match endpoint.mux(self.request.slot()).submit(&self.request.body, options) {
                    Ok(rx) => State::Waiting { rx, endpoint, deadline },
                    Err(failure) => self.start_slow_path(endpoint, Err(failure), deadline),
                }
            }
            Routed::FanOut => {
                let request = std::mem::take(&mut self.request);
                State::Slow(Box::pin(fanout::broadcast(core, request, deadline)))
            }
            Routed::Split => {
                let request = std::mem::take(&mut self.request);
                State::Slow(Box::pin(pipeline::execute_split(core, request, deadline)))
            }
        }
    }

    fn start_slow_path(
        &mut self,
        endpoint: Endpoint,
        outcome: Outcome,
        deadline: Instant,
    ) -> State<'c> {
        let core = self.core;
        let request = std::mem::take(&mut self.request);
        State::Slow(Box::pin(async move {
            run_to_completion(core, &request, endpoint, outcome, deadline).await
        }))
    }
}

impl<T: FromReply> Pending<'_, T> {
    fn finish(&mut self, result: Result<Value>) -> Result<T> {
        self.state = State::Done;
        self.admission = None;
        let result = result.and_then(T::from_reply);
        self.operation.end(result.as_ref().err());
        result
    }
}

impl<T: FromReply> Future for Pending<'_, T> {
    type Output = Result<T>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let this = self.get_mut();
        loop {
            match &mut this.state {
                State::New => this.state = this.start(),
                State::Waiting { rx, endpoint, deadline } => {
                    let outcome = ready!(Pin::new(rx).poll(cx)).unwrap_or_else(|_| {
                        Err(RequestFailure { sent: true, reason: FailureReason::Closed })
                    });
                    let value = match outcome {
                        Ok(value) if !matches!(value, Value::Error(_)) => value,
                        outcome => {
                            let (endpoint, deadline) = (endpoint.clone(), *deadline);
                            this.state = this.start_slow_path(endpoint, outcome, deadline);
                            continue;
                        }
                    };
                    this.core.forget_written(&this.request);
                    return Poll::Ready(this.finish(Ok(value)));
                }
                State::Slow(future) => {
                    let result = ready!(future.as_mut().poll(cx));
                    return Poll::Ready(this.finish(result));
                }
                State::Done => return Poll::Ready(Err(Error::Closed)),
            }
        }
    }
}
