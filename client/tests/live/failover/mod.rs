//! Invariant I29: every style of use, alone in its own client with default settings, resumes within
//! two seconds of a client that only writes. One test covers one deployment under one fault.

mod deployments;
mod styles;

use std::path::PathBuf;
use std::time::Duration;

use deployments::{Deployment, Fault, Layout};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tsubame_client::{Event, Executed, Mode};

use crate::support::MAX_WAIT;

const TOLERANCE: Duration = Duration::from_secs(2);

macro_rules! table {
    ($($name:ident: $binary:expr, $layout:ident;)*) => {$(
        mod $name {
            table!(@row $binary, $layout, kill Kill, hang Hang, planned Planned, removal Removal);
        }
    )*};
    (@row $binary:expr, $layout:ident, $($test:ident $fault:ident),*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[ignore = "slow, and partly needs valkey-server"]
        async fn $test() {
            use super::*;
            check($binary, Layout::$layout, Fault::$fault).await;
        }
    )*};
}

table! {
    tsubame_cluster: tsubame(), Cluster;
    tsubame_cluster_with_acl: tsubame(), ClusterWithAcl;
    tsubame_group: tsubame(), Group;
    tsubame_group_behind_proxy: tsubame(), GroupBehindProxy;
    tsubame_proxy: tsubame(), Proxy;
    tsubame_proxy_with_acl: tsubame(), ProxyWithAcl;
    tsubame_name: tsubame(), Name;
    tsubame_seeds: tsubame(), Seeds;
    valkey_cluster: valkey(), Cluster;
    valkey_cluster_with_acl: valkey(), ClusterWithAcl;
    valkey_sentinel: valkey(), Sentinel;
    valkey_proxy: valkey(), Proxy;
    valkey_proxy_with_acl: valkey(), ProxyWithAcl;
    valkey_name: valkey(), Name;
    valkey_seeds: valkey(), Seeds;
}

fn tsubame() -> PathBuf {
    crate::support::tsubame().expect("the server is built")
}

fn valkey() -> PathBuf {
    tsubame_client_testing::servers::valkey().expect("valkey-server is installed")
}

async fn check(binary: PathBuf, layout: Layout, fault: Fault) {
    // The debug servers of a group need a whole CPU, and the other deployments about half of one.
    static CPU: Semaphore = Semaphore::const_new(2);
    let is_group = matches!(layout, Layout::Group | Layout::GroupBehindProxy);
    let _share = CPU.acquire_many(1 + u32::from(is_group)).await.unwrap();
    let mut deployment = Deployment::start(&binary, layout).await;
    let (progress, mut reports) = mpsc::unbounded_channel();
    let mut clients = Vec::new();
    for style in styles::ALL {
        let client = deployment.builder().boot_timeout(MAX_WAIT);
        let client = if style == "cached" { client.client_side_cache(1 << 20) } else { client };
        clients.push(client.connect().await.unwrap());
        tokio::spawn(styles::run(clients.last().unwrap().clone(), style, progress.clone()));
    }
    let mut reach = async |phase, primary: String| {
        let producer = tokio::spawn(styles::produce(primary, phase));
        let mut times = Vec::new();
        while times.len() < styles::ALL.len() {
            let report = timeout(MAX_WAIT, reports.recv()).await;
            let (style, seen, at) =
                report.unwrap_or_else(|_| panic!("{phase}: {times:?}")).unwrap();
            times.extend((seen == phase).then_some((style, at)));
        }
        producer.abort();
        times
    };
    reach(1, deployment.primary().addr()).await;
    let idle = deployment.builder().boot_timeout(MAX_WAIT).connect().await.unwrap();
    idle.publish("{b}idle", 1).timeout(MAX_WAIT).await.unwrap();
    // After this, the idle publisher sends no more heartbeats.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    deployment.inject(fault).await;
    let times = reach(2, deployment.primary().addr()).await;
    let writer = times.iter().find(|(style, _)| *style == "write").unwrap().1;
    let delays: Vec<_> = times.iter().map(|(style, at)| (style, *at - writer)).collect();
    eprintln!("{layout:?}, {fault:?}: writer {:?}, then {:?}", writer - times[0].1, delays.last());
    assert!(delays.iter().all(|(_, delay)| *delay <= TOLERANCE), "{delays:?}");

    let direct = deployment.primary().builder().mode(Mode::Standalone).connect().await.unwrap();
    let mut subscription = direct.subscribe("{b}idle").await.unwrap();
    while let Err(error) = idle.publish("{b}idle", 2).await {
        assert!(error.executed() == Executed::No && writer.elapsed() < MAX_WAIT, "{error}");
    }
    let event = timeout(MAX_WAIT, subscription.next()).await.expect("the message arrives");
    assert!(matches!(event, Some(Event::Message(_))), "{event:?}");
}
