//! Admits a local Redis, Valkey or earlier node that has sent MEET, if it needs our password.

use std::collections::HashSet;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tsubame_acl::DEFAULT_USER;
use tsubame_base::sys::os;
use tsubame_cluster::state::Applicant;
use tsubame_transport::peer::{Credentials, PeerConnection, PeerError, Reply};

use crate::replication::{connect, primary_credentials};
use crate::server::Server;

const CHECKS_MAX: usize = 16;
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A node repeats its MEET ten times a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A connection has no user until it is accepted.
const ACCEPT_POLLS_MAX: usize = 10;
const ACCEPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The client addresses that are being checked, or have just been.
#[derive(Default)]
pub(in crate::node) struct Applicants(Arc<Mutex<HashSet<(String, u16)>>>);

impl Applicants {
    /// Starts a check on the current Tokio runtime, unless there are too many.
    pub(in crate::node) fn check(&self, server: &Arc<Server>, applicant: Applicant) {
        let port = applicant.address.data_port(server.config.tls_replication.get());
        let (address, mut running) = ((applicant.address.ip.clone(), port), self.0.lock());
        if running.len() == CHECKS_MAX || !running.insert(address.clone()) {
            return;
        }
        let (server, running) = (server.clone(), self.0.clone());
        tokio::spawn(async move {
            let checked = timeout(CHECK_TIMEOUT, check(&server, &applicant, port)).await;
            match checked.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(()) => meet(&server, &applicant),
                Err(cause) => tracing::warn!(
                    "Refusing the node at {0}:{port}: {cause}. If it is your node, send \
                     CLUSTER MEET {0} {1} {2} to this node",
                    address.0,
                    applicant.address.data_port(server.config.tls_cluster.get()),
                    applicant.address.bus_port
                ),
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            running.lock().remove(&address);
        });
    }
}

async fn check(
    server: &Server,
    applicant: &Applicant,
    port: u16,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let own = own_credentials(server).ok_or("this node has no requirepass or primaryauth")?;
    let connection = &mut connect(server, (&applicant.address.ip, port), CHECK_TIMEOUT).await?;
    let password = hex::encode(rand::random::<[u8; 16]>()).into_bytes();
    let wrong = Credentials { user: own.user.clone(), password };
    if !connection.request(&["PING"]).await?.is_error("NOAUTH")
        || accepts(connection, &wrong).await?
    {
        return Err("it has no password".into());
    }
    let client_link = connection.socket().tcp().ok_or("it has no TCP port")?;
    // The bus port, which is going to be met, may belong to another process than the client port.
    let bus_link = TcpStream::connect((&*applicant.address.ip, applicant.address.bus_port)).await?;
    if !is_own_user(client_link).await? || !is_own_user(&bus_link).await? {
        return Err("it cannot prove the password, and belongs to another user".into());
    }
    if !accepts(connection, &own).await? {
        return Err("it has another password".into());
    }
    match connection.request(&["CLUSTER", "MYID"]).await? {
        Reply::Bulk(id) if id[..] == applicant.id.as_bytes()[..] => Ok(()),
        // `primaryuser` may be allowed to replicate and nothing else.
        reply if reply.is_error("NOPERM") => Ok(()),
        _ => Err("its client port belongs to another server".into()),
    }
}

/// `AUTH` reveals the password, and any program can imitate Redis. One that runs as the user of this
/// server could read the configuration anyway.
async fn is_own_user(link: &TcpStream) -> io::Result<bool> {
    let (client, server) = (link.local_addr()?, link.peer_addr()?);
    for _ in 0..ACCEPT_POLLS_MAX {
        match tokio::task::spawn_blocking(move || os::accepting_user(client, server)).await? {
            Some(user) => return Ok(user == rustix::process::geteuid().as_raw()),
            None => tokio::time::sleep(ACCEPT_POLL_INTERVAL).await,
        }
    }
    Ok(false)
}

/// Returns a login whose password this node has in clear text. `primaryauth` comes first, because a
/// Redis member receives it anyway, and its user may have fewer permissions.
fn own_credentials(server: &Server) -> Option<Credentials> {
    let password = server.config.requirepass.get().to_vec();
    let is_valid = !password.is_empty()
        && server.users.authenticate(DEFAULT_USER.as_bytes(), &password).is_some();
    primary_credentials(server).or(is_valid.then_some(Credentials { user: None, password }))
}

async fn accepts(connection: &mut PeerConnection, login: &Credentials) -> Result<bool, PeerError> {
    match connection.authenticate(login).await {
        Err(PeerError::Rejected(_)) => Ok(false),
        result => result.map(|()| true),
    }
}

fn meet(server: &Server, Applicant { id, address }: &Applicant) {
    let (Some(handle), Ok(ip)) = (server.cluster(), address.ip.parse()) else { return };
    tracing::info!("Meeting node {id}, which has accepted the password of this node");
    let port = address.data_port(server.config.tls_cluster.get());
    handle.with_deferred_save(|cluster, now| cluster.meet(now, ip, port, address.bus_port));
}
