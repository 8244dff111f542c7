//! Starts servers for documentation examples and runs the examples against them.
//!
//! Examples run against the Tsubame server of this workspace. If it does not support a feature yet,
//! the example runs again from the start against Valkey. If neither server can run it, the example
//! prints a message and passes. See [`servers`] for how the binaries are located.
//!
//! [`allocations`] provides a counting allocator.
//!
//! This is a separate crate, so that the hundreds of examples share its compiled code.

pub mod allocations;
pub mod servers;

use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use servers::Server;
use tsubame_client::{Client, Mode, Result};

/// A second server for an example, in addition to the one that its client is connected to.
#[derive(Debug)]
pub struct Other {
    /// A standalone client for this server.
    pub client: Client,
    /// The port of the server on 127.0.0.1.
    pub port: u16,
}

/// Runs `example` with a client for a new server. Panics if the example fails.
pub fn with_server(example: impl AsyncFn(Client) -> Result<()> + 'static) {
    let example = Rc::new(example);
    run(1, false, &move |servers| {
        let (url, example) = (servers[0].url(), example.clone());
        Box::pin(async move { example(Client::connect(&url).await?).await })
    });
}

/// Runs `example` with the URL of a new server. Panics if the example fails.
pub fn with_url(example: impl AsyncFn(String) -> Result<()> + 'static) {
    let example = Rc::new(example);
    run(1, false, &move |servers| {
        let (url, example) = (servers[0].url(), example.clone());
        Box::pin(async move { example(url).await })
    });
}

/// Runs `example` outside of any async runtime, with the URL of a new server. Panics if the example
/// fails.
pub fn with_url_blocking(example: impl Fn(String) -> Result<()> + Send + Sync + 'static) {
    let example = Arc::new(example);
    run(1, false, &move |servers| {
        let (url, example) = (servers[0].url(), example.clone());
        Box::pin(async move {
            std::thread::spawn(move || example(url)).join().expect("the example panicked")
        })
    });
}

/// Runs `example` with a client for one server, and with a second, independent server. Panics if
/// the example fails.
pub fn with_two_servers(example: impl AsyncFn(Client, Other) -> Result<()> + 'static) {
    let example = Rc::new(example);
    run(2, false, &move |servers| {
        let (first, second, example) =
            (servers[0].url(), connect_standalone(&servers[1]), example.clone());
        Box::pin(async move { example(Client::connect(&first).await?, second.await?).await })
    });
}

/// Runs `example` with a client for a primary, and with its replica. Panics if the example fails.
pub fn with_replica(example: impl AsyncFn(Client, Other) -> Result<()> + 'static) {
    let example = Rc::new(example);
    run(2, false, &move |servers| {
        let (first, port, second) =
            (servers[0].url(), servers[0].port, connect_standalone(&servers[1]));
        let example = example.clone();
        Box::pin(async move {
            let (client, replica) = (Client::connect(&first).await?, second.await?);
            replica.client.replicaof("127.0.0.1", port).await?;
            wait_until(async || Ok(client.info(["replication"]).await?.contains("state=online")))
                .await?;
            example(client, replica).await
        })
    });
}

/// Runs `example` with a client for a single-node cluster. Panics if the example fails.
pub fn with_cluster(example: impl AsyncFn(Client) -> Result<()> + 'static) {
    let example = Rc::new(example);
    run(1, true, &move |servers| {
        let (first, example) = (connect_standalone(&servers[0]), example.clone());
        Box::pin(async move { example(create_cluster(&first.await?).await?).await })
    });
}

/// Runs `example` with a client for a two-node cluster. `Other` is the node without slots. Panics
/// if the example fails.
pub fn with_two_nodes(example: impl AsyncFn(Client, Other) -> Result<()> + 'static) {
    let example = Rc::new(example);
    run(2, true, &move |servers| {
        let (first, second) = (connect_standalone(&servers[0]), connect_standalone(&servers[1]));
        let example = example.clone();
        Box::pin(async move {
            let (first, second) = (first.await?, second.await?);
            let client = create_cluster(&first).await?;
            second.client.cluster_meet("127.0.0.1", first.port).await?;
            let has_joined = async |node: &Other, slots: usize| -> Result<bool> {
                let nodes = node.client.cluster_nodes().await?;
                Ok(nodes.matches(" connected").count() == 2
                    && nodes.matches("0-16383").count() == slots
                    && !nodes.contains("handshake"))
            };
            wait_until(async || Ok(has_joined(&first, 1).await? && has_joined(&second, 1).await?))
                .await?;
            example(client, second).await
        })
    });
}

/// Connects to one server in standalone mode, even if it is a cluster node.
fn connect_standalone(server: &Server) -> impl Future<Output = Result<Other>> + use<> {
    let (url, port) = (server.url(), server.port);
    async move {
        let client = Client::builder().url(&url)?.mode(Mode::Standalone).connect().await?;
        Ok(Other { client, port })
    }
}

/// Assigns all slots to `node` and returns a client for the resulting cluster.
async fn create_cluster(node: &Other) -> Result<Client> {
    node.client.cluster_addslotsrange([(0, 16383)]).await?;
    Client::connect(&format!("redis://127.0.0.1:{}", node.port)).await
}

/// Waits until `condition` returns `true`. Panics after 60 seconds.
async fn wait_until(condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition().await? {
        assert!(Instant::now() < deadline, "timed out waiting for the servers");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

type ExampleFuture = Pin<Box<dyn Future<Output = Result<()>>>>;

/// Starts `count` servers, in cluster mode if `cluster` is set, and runs `example` against them.
fn run(count: usize, cluster: bool, example: &dyn Fn(&[Server]) -> ExampleFuture) {
    let attempt = |binary: &Path| {
        let servers: Vec<Server> = (0..count).map(|_| Server::start(binary, cluster)).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("failed to build the runtime").block_on(example(&servers))
    };
    let missing = match servers::tsubame().map(|binary| attempt(&binary)) {
        None => "no server binary found; set TSUBAME_TEST_SERVER".to_owned(),
        Some(Err(error)) if is_unsupported(&error.to_string()) => error.to_string(),
        Some(result) => return result.expect("the example failed"),
    };
    match servers::valkey() {
        None => eprintln!("skipped: {missing}; set TSUBAME_TEST_VALKEY to fall back to Valkey"),
        Some(binary) => {
            eprintln!("falling back to Valkey: {missing}");
            attempt(&binary).expect("the example failed on Valkey");
        }
    }
}

/// Returns `true` if the error means that the server does not support a feature.
fn is_unsupported(error: &str) -> bool {
    ["unknown command", "unknown subcommand"]
        .iter()
        .any(|missing| error.to_lowercase().contains(missing))
}
