//! `tsubame ping`: the health check of the container image.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tsubame_client::{Client, ClientBuilder, Credentials, Mode, NodeAddr};

use super::common::{ConnectionArgs, Connector, block_on};
use super::print;

const DETAILS: &str = "\
Set the password in the environment variable REDISCLI_AUTH. Without it, a server that asks for a
password passes the check, even while it is loading its data. With it, a wrong password fails.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct Args {
    /// HOST, HOST:PORT, or the absolute path of a Unix socket.
    #[arg(default_value = "127.0.0.1:6379")]
    address: NodeAddr,
    /// The time limit for the whole check.
    #[arg(long, value_name = "SECONDS", default_value_t = 3)]
    timeout: u32,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &Args) -> io::Result<()> {
    let connector = args.connection.connector()?;
    let reply = block_on(ping(&connector, &args.address, args.timeout))??;
    print(&format!("{reply}\n"));
    Ok(())
}

async fn ping(connector: &Connector, address: &NodeAddr, seconds: u32) -> io::Result<String> {
    let failure = |cause: String| io::Error::other(format!("{address}: {cause}"));
    let deadline = Instant::now() + Duration::from_secs(seconds.into());
    let connected = timeout_at(deadline, connect(connector, address)).await;
    match connected.map_err(|_| failure(format!("no reply within {seconds} s")))? {
        Ok(client) => {
            // The client repeats the command after LOADING, and reports that error at the deadline.
            let ping = client.cmd("PING").timeout(deadline - Instant::now());
            ping.as_().await.map_err(|error| failure(error.to_string()))
        }
        // The image's health check cannot know a password from the server's command line.
        Err(error) if connector.password.is_none() && error.to_string().contains("NOAUTH") => {
            Ok("The server is up and requires a password".to_owned())
        }
        Err(error) => Err(io::Error::other(error.to_string())),
    }
}

/// Connects without a time limit. Fails promptly if the server refuses the connection or the login,
/// which the client would not do with a `boot_timeout`.
async fn connect(connector: &Connector, address: &NodeAddr) -> tsubame_client::Result<Client> {
    loop {
        let mut builder = Client::builder().seed(&address.to_string())?.mode(Mode::Standalone);
        if let Some(password) = &connector.password {
            builder = builder.credentials(Credentials::new(&connector.user, password));
        }
        match connector.tls.iter().cloned().fold(builder, ClientBuilder::tls).connect().await {
            Err(error) if error.to_string().contains("timed out") => {}
            result => return result,
        }
    }
}
