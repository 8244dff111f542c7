//! Blocking commands. They use dedicated connections, because they would delay all other commands
//! on a shared one.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::builder::FOREVER;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::node::{Purpose, last_reply};
use crate::request::{
    Action, Body, Command, Detached, KeySlot, Request, RetryState, classify, resolve_route,
    route_slot,
};
use crate::router::MISPLACED_WAIT;
use crate::table::{CommandInfo, Flags, known};
use crate::value::{FromReply, Value};
use crate::view::{Endpoint, Routed};

/// Executes blocking commands, such as `BLPOP`. Created by [`Client::blocking`].
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// // Wait up to 0.1 seconds for a job.
/// if let Some((_queue, job)) = client.blocking().blpop(["jobs"], 0.1).await? {
///     println!("{job:?}");
/// }
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
#[must_use = "this handle does nothing until a command is called on it"]
pub struct Blocking<'c> {
    client: &'c Client,
    timeout: Option<Duration>,
}

impl Client {
    /// Returns a handle for blocking commands, which may wait on the server for as long as their
    /// timeout argument allows.
    ///
    /// Each command uses a dedicated connection while it waits. Dropping its future closes that
    /// connection, which cancels the command on the server.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.rpush("jobs", ["one"]).await?;
    /// let (_queue, job) = client.blocking().blpop(["jobs"], 5).await?.unwrap();
    /// assert_eq!(job, "one");
    /// # Ok(()) });
    /// ```
    pub fn blocking(&self) -> Blocking<'_> {
        Blocking { client: self, timeout: None }
    }
}

impl Blocking<'_> {
    /// Sets a client-side timeout, after which a command returns [`Error::Timeout`].
    /// [`Command::timeout`] overrides it for one command.
    ///
    /// By default there is none, and only the command's own timeout argument applies. A command
    /// also ends when its node is replaced. The client's timeout still limits the time spent on
    /// waiting for a connection and on retries, for example while a node is unreachable.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use std::time::Duration;
    /// let waiting = client.blocking().timeout(Duration::from_millis(50));
    /// assert_eq!(waiting.blpop(["jobs"], 0).await.unwrap_err().kind(), "timeout");
    /// # Ok(()) });
    /// ```
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout.min(FOREVER));
        self
    }

    /// Executes any command from [`commands`](crate::commands) on a dedicated connection.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// use tsubame_client::commands;
    /// client.rpush("jobs", ["one"]).await?;
    /// let job = client.blocking().run(commands::blpop(["jobs"], 5)).await?;
    /// assert_eq!(job.unwrap().1, "one");
    /// # Ok(()) });
    /// ```
    pub async fn run<T: FromReply, K>(&self, command: Command<T, K, Detached>) -> Result<T> {
        self.run_observed(command.detach()).await.and_then(T::from_reply)
    }

    async fn run_observed(&self, mut request: Request) -> Result<Value> {
        request.start_operation(self.client.core());
        let operation = request.operation.clone();
        let result = self.call_until_closed(request).await;
        operation.end(result.as_ref().err());
        result
    }

    /// Executes `request`. Without a deadline, it could delay [`Client::close`] forever, so it
    /// gets the client's timeout when the client starts to close.
    async fn call_until_closed(&self, request: Request) -> Result<Value> {
        let core = self.client.core();
        let deadline = request.timeout.or(self.timeout).map(|timeout| Instant::now() + timeout);
        // This limits redirections and backoff, but not the time spent blocked on the server.
        let retry_deadline = deadline.unwrap_or_else(|| Instant::now() + core.config.timeout);
        let _admission = core.admit(retry_deadline).await?;
        let closed = async {
            core.lifecycle.closing().await;
            sleep(core.config.timeout).await;
        };
        tokio::select! {
            biased;
            result = self.call(request, deadline, retry_deadline) => result,
            () = closed, if deadline.is_none() => Err(Error::Timeout { sent: true }),
        }
    }

    async fn call(
        &self,
        mut request: Request,
        deadline: Option<Instant>,
        retry_deadline: Instant,
    ) -> Result<Value> {
        let core = self.client.core();
        if request.info.is_some_and(CommandInfo::is_wait) {
            return Err(Error::NoRoute(MISPLACED_WAIT));
        }
        if request.info.is_some_and(|info| info.flags.has(Flags::CONNECTION)) {
            return Err(Error::NoRoute(
                "the command would change the state of a pooled connection",
            ));
        }
        let mut retry_state = RetryState::new(core, retry_deadline);
        let slot = request.body.slot;
        if slot == KeySlot::Multiple {
            crate::request::common_slot(core, std::slice::from_mut(&mut request))?;
        }
        let route = request.route.clone();
        let find_endpoint = || match &route {
            None => route_slot(core, slot),
            Some(route) => match resolve_route(core, route)? {
                Routed::Node(endpoint) => Ok(endpoint),
                _ => Err(Error::NoRoute(
                    "a blocking command must go to a single node: select one with on()",
                )),
            },
        };
        let mut endpoint = find_endpoint()?;
        let asking_body = Body::new(&known::ASKING);
        let mut asking = false;
        loop {
            request.operation.record_node(endpoint.node.addr());
            let bodies = &[&asking_body, &request.body][usize::from(!asking)..];
            let pool = &endpoint.node.pool;
            let outcome = match pool.acquire(Purpose::Blocking, bodies, retry_state.deadline).await
            {
                Ok(mut connection) => {
                    let sent_at = Instant::now();
                    let values = connection.call(bodies, deadline).await;
                    if deadline.is_none() {
                        retry_state.set_deadline(retry_state.deadline + sent_at.elapsed());
                    }
                    last_reply(values)
                }
                Err(failure) => Err(failure),
            };
            asking = false;
            match classify(core, &request, &endpoint.node, outcome) {
                Action::Done(result) => return result,
                Action::Moved(_, addr) => {
                    retry_state.redirect(&addr).await?;
                    endpoint = Endpoint::new(core.redirect_target(&addr)?);
                }
                Action::Ask(addr) => {
                    retry_state.redirect(&addr).await?;
                    endpoint = Endpoint::new(core.redirect_target(&addr)?);
                    asking = true;
                }
                Action::Backoff(error) | Action::Retry { error, .. } => {
                    if matches!(error, Error::Closed) {
                        return Err(error);
                    }
                    retry_state.backoff(error).await?;
                    endpoint = find_endpoint()?;
                }
            }
        }
    }
}
