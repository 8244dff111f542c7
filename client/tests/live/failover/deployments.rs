//! The deployments, and the faults that replace the primary of the slot of `{b}`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::{TcpListener, TcpStream};
use tsubame_client::{Client, ClientBuilder, Fetching, Resolver};

use crate::sentinel;
use crate::support::{Cluster, Server, wait_until};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    Cluster,
    /// The user may neither read the probe key nor send `INFO`.
    ClusterWithAcl,
    Sentinel,
    /// A replication group, through its Sentinel ports.
    Group,
    GroupBehindProxy,
    /// A primary and a replica behind a proxy that leaves existing connections open.
    Proxy,
    /// The user may not send `INFO`.
    ProxyWithAcl,
    /// A primary and a replica, with a host name for the primary.
    Name,
    /// A primary and a replica that are both seeds.
    Seeds,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Hang,
    Planned,
    /// After a planned failover, the old primary keeps running but receives nothing any more.
    Removal,
}

pub(super) struct Deployment {
    binary: PathBuf,
    layout: Layout,
    /// The nodes of the affected shard.
    shard: Vec<Server>,
    /// The sentinels, or the nodes of the other shards.
    others: Vec<Server>,
    primary: Pointer,
    url: String,
}

/// The port to which the proxy and the host name lead.
#[derive(Clone, Default)]
struct Pointer(Arc<AtomicU16>);

impl Pointer {
    fn addr(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.0.load(Ordering::Relaxed)).into()
    }

    async fn start_proxy(self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let server = TcpStream::connect(self.addr());
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut server.await?).await
                });
            }
        });
        addr
    }
}

impl Resolver for Pointer {
    fn resolve<'a>(&'a self, _: &'a str, _: u16) -> Fetching<'a, Vec<SocketAddr>> {
        Box::pin(async { Ok(vec![self.addr()]) })
    }
}

impl Deployment {
    pub(super) async fn start(binary: &Path, layout: Layout) -> Self {
        if matches!(layout, Layout::ClusterWithAcl | Layout::ProxyWithAcl) {
            let base = if layout == Layout::ProxyWithAcl { Layout::Proxy } else { Layout::Cluster };
            let base = Box::pin(Self::start(binary, base)).await;
            let user = "ACL SETUSER app on >secret ~{b}* &* +@all -@dangerous";
            for node in base.shard.iter().chain(&base.others) {
                expect_ok(node, &user.split(' ').collect::<Vec<_>>()).await;
            }
            return Self { url: format!("redis://app:secret@{}", base.url), ..base };
        }
        let list = |ports: Vec<u16>| {
            ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
        };
        let ports = |servers: &[Server]| servers.iter().map(|it| it.port).collect();
        let (shard, others, sentinels) = match layout {
            Layout::Cluster => {
                let mut servers = Cluster::start_with_replicas(binary, 3).unwrap().servers;
                (vec![servers.remove(3), servers.remove(0)], servers, Vec::new())
            }
            Layout::Sentinel => {
                let config = "sentinel down-after-milliseconds shop 2000\n";
                let mut it = sentinel::Deployment::start(1, 1, config).await;
                let sentinels = ports(&it.sentinels);
                (vec![it.primary, it.replicas.remove(0)], it.sentinels, sentinels)
            }
            Layout::Group | Layout::GroupBehindProxy => {
                let (members, sentinels) = Server::start_group(binary, 4);
                wait_until("the group is healthy", async || {
                    tool(binary, &["status", &members[0].addr()]).contains("is healthy")
                })
                .await;
                (members, Vec::new(), sentinels)
            }
            _ => (Server::start_pair(binary, &[]).await.into(), Vec::new(), Vec::new()),
        };
        let primary = Pointer::default();
        let url = match layout {
            Layout::Cluster | Layout::ClusterWithAcl | Layout::Seeds => list(ports(&shard)),
            Layout::Sentinel | Layout::Group => {
                format!("redis+sentinel://{}/shop", list(sentinels))
            }
            Layout::Proxy | Layout::ProxyWithAcl | Layout::GroupBehindProxy => {
                primary.clone().start_proxy().await
            }
            Layout::Name => "primary.example:6379".to_owned(),
        };
        let deployment = Self { binary: binary.into(), layout, shard, others, primary, url };
        deployment.find_primary().await;
        deployment
    }

    pub(super) fn builder(&self) -> ClientBuilder {
        let builder = Client::builder().url(&self.url).unwrap();
        if self.layout == Layout::Name { builder.resolver(self.primary.clone()) } else { builder }
    }

    pub(super) fn primary(&self) -> &Server {
        self.shard.iter().find(|it| it.port == self.primary.addr().port()).unwrap()
    }

    async fn find_primary(&self) {
        wait_until("there is a primary", async || {
            let primary = self.shard.iter().find(|it| it.reports("role:master"));
            primary.inspect(|it| self.primary.0.store(it.port, Ordering::Relaxed)).is_some()
        })
        .await;
    }

    /// Injects the fault, and waits until another node is the primary.
    pub(super) async fn inject(&mut self, fault: Fault) {
        let index = self.shard.iter().position(|it| it.port == self.primary().port).unwrap();
        let mut old = self.shard.remove(index);
        let new = &self.shard[0];
        match (fault, self.layout) {
            (Fault::Kill, _) => old.kill(),
            (Fault::Hang, _) => old.freeze(),
            (_, Layout::Cluster | Layout::Group | Layout::GroupBehindProxy) => {
                expect_ok(new, &["CLUSTER", "FAILOVER"]).await;
            }
            (_, Layout::Sentinel) => {
                expect_ok(&self.others[0], &["SENTINEL", "FAILOVER", "shop"]).await
            }
            _ => expect_ok(&old, &["REPLICAOF", "127.0.0.1", &new.port.to_string()]).await,
        }
        if matches!(self.layout, Layout::Proxy | Layout::Name | Layout::Seeds) {
            expect_ok(new, &["REPLICAOF", "NO", "ONE"]).await;
        }
        self.find_primary().await;
        if fault == Fault::Removal {
            self.remove(&old).await;
        }
        self.others.push(old);
    }

    async fn remove(&self, old: &Server) {
        match self.layout {
            Layout::Cluster => {
                let id = old.call(&["CLUSTER", "MYID"]);
                wait_until("the node is a replica", async || old.reports("role:slave")).await;
                for node in self.shard.iter().chain(&self.others) {
                    node.call(&["CLUSTER", "FORGET", id.lines().nth(1).unwrap()]);
                }
                expect_ok(old, &["CLUSTER", "RESET", "SOFT"]).await;
            }
            Layout::Group | Layout::GroupBehindProxy => {
                let args = ["remove-node", &self.primary().addr(), &old.addr()];
                let is_removed = async || tool(&self.binary, &args).contains("3 node(s)");
                wait_until("the member is removed", is_removed).await;
            }
            _ => expect_ok(old, &["REPLICAOF", "127.0.0.1", "1"]).await,
        }
    }
}

async fn expect_ok(server: &Server, command: &[&str]) {
    wait_until(&command.join(" "), async || server.call(command).starts_with("+OK")).await;
}

/// Runs `tsubame cluster` and returns its output.
fn tool(binary: &Path, args: &[&str]) -> String {
    let output = std::process::Command::new(binary).arg("cluster").args(args).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}
