//! Runs a command on other primaries of the cluster, for example a query that names no key.
//!
//! The connections are like those of a slot migration: they follow `tls-replication` and log in
//! as a member, or else as `primaryuser`. This module does not know what the replies mean.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::sync::oneshot;
use tsubame_base::protocol::{Args, OwnedArgs};
use tsubame_cluster::NodeId;
use tsubame_storage::oplog::write_command;
use tsubame_transport::peer::PeerError;

use super::connection::MigrateConnection;
use super::{MigrateTarget, Migration};
use crate::dispatch::Ticket;
use crate::replication::{connect, log_in};
use crate::server::Server;
use crate::server::command::CommandError;

type Answers = Result<Vec<Vec<u8>>, CommandError>;

/// Sends `command` to every other node that owns slots. Each must reply with a bulk string.
/// `on_done` receives the replies or the first failure, and must not block.
pub fn ask_other_primaries(
    server: &Arc<Server>,
    db: u16,
    command: &Args<'_>,
    on_done: impl FnOnce(&Arc<Server>, Answers) + Send + 'static,
) {
    let answers = ask_all(server, &[], Request::new(server, db, command));
    start_job(server, answers, Box::new(on_done));
}

/// Like [`ask_other_primaries`] in database 0, for one node. `time_limit` includes connecting.
pub fn ask_node(
    server: &Arc<Server>,
    (host, port): (String, u16),
    (command, time_limit): (OwnedArgs, Duration),
    on_done: impl FnOnce(&Arc<Server>, Answers) + Send + 'static,
) {
    let (shared, target) = (server.clone(), MigrateTarget { host, port });
    let answers = async move {
        let answer =
            tokio::time::timeout(time_limit, ask_primary(&shared, &target, &command)).await;
        Ok(vec![answer.map_err(|_| CommandError::err("the node did not answer"))??])
    };
    start_job(server, answers, Box::new(on_done));
}

fn start_job(
    server: &Arc<Server>,
    answers: impl Future<Output = Answers> + Send + 'static,
    on_done: OnDone,
) {
    let job = Job { server: server.clone(), on_done: Some(on_done) };
    // If the thread is not running, dropping the job reports the failure.
    Migration::of(server).spawn(async move {
        let mut job = job;
        job.finish(answers.await);
    });
}

/// Like [`ask_other_primaries`] in database 0, for a thread that can wait. The nodes in `also` are
/// asked even if they own no slots. Each node has `time_limit` to reply. Dropping the ticket closes
/// the connections, which cancels the command.
pub fn query_other_primaries(
    server: &Arc<Server>,
    also: &[NodeId],
    command: &Args<'_>,
    time_limit: Duration,
) -> Ticket<Answers> {
    let answers = ask_all(server, also, Request { time_limit, ..Request::new(server, 0, command) });
    let (mut sender, receiver) = oneshot::channel();
    Migration::of(server).spawn(async move {
        tokio::select! {
            answers = answers => drop(sender.send(answers)),
            () = sender.closed() => {}
        }
    });
    receiver.into()
}

fn ask_all(
    server: &Arc<Server>,
    also: &[NodeId],
    request: Request,
) -> impl Future<Output = Answers> + use<> {
    let (server, is_tls) = (server.clone(), server.config.tls_replication.get());
    let addresses =
        server.sharding().into_iter().flat_map(|cluster| cluster.map().other_owners(also, is_tls));
    let targets: Vec<_> = addresses.map(|(host, port)| MigrateTarget { host, port }).collect();
    async move { try_join_all(targets.iter().map(|target| ask(&server, target, &request))).await }
}

/// Sends a command that can be repeated safely to one node, which must reply with a bulk string.
pub(super) async fn ask_primary(
    server: &Server,
    target: &MigrateTarget,
    command: &OwnedArgs,
) -> Result<Vec<u8>, CommandError> {
    let request = Request::new(server, 0, &command.view());
    ask(server, target, &request).await
}

/// Sends a command that can be repeated safely to a database of one node, which must reply with a
/// bulk string.
pub async fn ask_in_database(
    server: &Server,
    (host, port): (String, u16),
    db: u16,
    command: &OwnedArgs,
) -> Result<Vec<u8>, CommandError> {
    ask(server, &MigrateTarget { host, port }, &Request::new(server, db, &command.view())).await
}

struct Request {
    /// `SELECT`, followed by the query.
    bytes: Vec<u8>,
    /// The limit for the reply.
    time_limit: Duration,
}

impl Request {
    fn new(server: &Server, db: u16, command: &Args<'_>) -> Self {
        let time_limit = Duration::from_millis(server.config.node_timeout_ms());
        let mut request = Request { bytes: Vec::new(), time_limit };
        write_command(&mut request.bytes, [&b"SELECT"[..], db.to_string().as_bytes()].into_iter());
        write_command(&mut request.bytes, command.iter());
        request
    }

    async fn send(
        &self,
        server: &Server,
        connection: &mut MigrateConnection,
    ) -> Result<Vec<u8>, PeerError> {
        let Self { bytes, time_limit } = self;
        let bytes_max =
            usize::try_from(server.config.proto_max_bulk_len.get()).unwrap_or(usize::MAX);
        let reply = connection.query(bytes, bytes_max, *time_limit).await?;
        Ok(reply.into())
    }
}

type OnDone = Box<dyn FnOnce(&Arc<Server>, Answers) + Send>;

struct Job {
    server: Arc<Server>,
    on_done: Option<OnDone>,
}

impl Job {
    fn finish(&mut self, answers: Answers) {
        if let Some(on_done) = self.on_done.take() {
            on_done(&self.server, answers);
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.finish(Err(CommandError::err("failed to start the thread that queries other nodes")));
    }
}

async fn ask(
    server: &Server,
    target: &MigrateTarget,
    request: &Request,
) -> Result<Vec<u8>, CommandError> {
    let MigrateTarget { host, port } = target;
    let unreachable =
        || CommandError::Raw(format!("TRYAGAIN The node {host}:{port} did not answer"));
    let replied =
        |text: &str| CommandError::text(format!("the node {host}:{port} replied: {text}"));
    let time_limit = Duration::from_millis(server.config.node_timeout_ms());
    let cache = &Migration::of(server).primary_connections;
    loop {
        let cached = cache.take(target);
        let was_cached = cached.is_some();
        let exchange = async {
            let mut connection = match cached {
                Some(connection) => connection,
                None => {
                    let mut peer = connect(server, (host, *port), time_limit).await?;
                    peer.set_timeout(request.time_limit);
                    log_in(server, &mut peer, (host, *port)).await?;
                    MigrateConnection::new(peer)
                }
            };
            request.send(server, &mut connection).await.map(|reply| (reply, connection))
        };
        match exchange.await {
            Ok((reply, mut connection)) => {
                connection.last_used = Instant::now();
                cache.put(target, connection);
                return Ok(reply);
            }
            // The node has probably closed this connection, and the other cached ones too.
            Err(PeerError::Io(_)) if was_cached => cache.evict(|other, _| other == target),
            Err(PeerError::Io(_) | PeerError::Timeout) => return Err(unreachable()),
            Err(PeerError::TooLong(_)) => {
                return Err(replied("more data than proto-max-bulk-len allows"));
            }
            Err(PeerError::Rejected(text)) if is_transient(&text) => {
                let text = format!("TRYAGAIN The node {host}:{port} replied: {text}");
                return Err(CommandError::Raw(text));
            }
            Err(PeerError::Rejected(text) | PeerError::Unexpected(text)) => {
                return Err(replied(&text));
            }
        }
    }
}

/// Returns `true` for the errors that a node gives during a failover or a restart.
fn is_transient(error: &str) -> bool {
    let code = error.trim_start_matches('-').split(' ').next().unwrap_or_default();
    ["CLUSTERDOWN", "LOADING", "MASTERDOWN", "NOREPLICAS", "READONLY", "TRYAGAIN"].contains(&code)
}
