//! Tests the client against real sentinels and data nodes, all of which are Valkey processes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::timeout;
use tsubame_client::{
    Client, ClientBuilder, Error, Event, Mode, NodeAddr, ReadFrom, Route, Script, Subscription,
    Tls, TopologyEvent, TopologyEvents, commands,
};

use crate::support::tls::terminator;
use crate::support::{MAX_WAIT, Server, wait_until};

/// Denies the subscription to a sentinel's events.
const NO_EVENTS: &str = "user default on nopass ~* resetchannels +@all\n";

fn valkey() -> PathBuf {
    tsubame_client_testing::servers::valkey().expect("valkey-server is installed")
}

fn start_node() -> Server {
    Server::start(&valkey(), &["--repl-diskless-sync-delay", "0"])
}

fn start_sentinel(primary_port: u16, quorum: usize, config: &str) -> Server {
    let monitor = format!("sentinel monitor shop 127.0.0.1 {primary_port} {quorum}\n");
    Server::start_sentinel(&valkey(), &(monitor + config))
}

fn addr(server: &Server) -> NodeAddr {
    server.addr().parse().unwrap()
}

fn primary_of(client: &Client) -> NodeAddr {
    let topology = client.topology();
    topology.nodes()[topology.shards()[0].primary].addr.clone()
}

fn replicas_of(client: &Client) -> Vec<NodeAddr> {
    let topology = client.topology();
    topology.nodes().iter().filter(|node| node.replica).map(|node| node.addr.clone()).collect()
}

/// Returns a builder whose commands wait through a failover, and that does not poll.
fn builder(sentinels: &[Server]) -> ClientBuilder {
    let hosts: Vec<_> = sentinels.iter().map(Server::addr).collect();
    let url = format!("redis+sentinel://{}/shop", hosts.join(","));
    let builder = Client::builder().url(&url).unwrap().topology_check_every(None);
    builder.boot_timeout(MAX_WAIT).timeout(MAX_WAIT).unavailable_wait(MAX_WAIT)
}

pub(crate) struct Deployment {
    pub(crate) primary: Server,
    pub(crate) replicas: Vec<Server>,
    pub(crate) sentinels: Vec<Server>,
}

impl Deployment {
    /// Starts the processes and waits until each sentinel knows all others and all replicas.
    pub(crate) async fn start(replicas: usize, sentinels: usize, config: &str) -> Self {
        let primary = start_node();
        let replicas: Vec<_> = (0..replicas).map(|_| start_node()).collect();
        for replica in &replicas {
            replica.call(&["REPLICAOF", "127.0.0.1", &primary.port.to_string()]);
            wait_until("the replica is in sync", async || replica.reports("master_link_status:up"))
                .await;
        }
        let start = |_| start_sentinel(primary.port, sentinels / 2 + 1, config);
        let sentinels: Vec<_> = (0..sentinels).map(start).collect();
        // A single sentinel then never turns a former primary into a replica, because it waits for
        // four of these periods.
        let publish_period = if sentinels.len() == 1 { "600000" } else { "200" };
        for sentinel in &sentinels {
            let periods = ["info-period", "100", "publish-period", publish_period];
            assert_eq!(sentinel.call(&[&["SENTINEL", "DEBUG"], &periods[..]].concat()), "+OK\r\n");
        }
        let is_ready = |sentinel: &Server| {
            let count =
                |list, text| sentinel.call(&["SENTINEL", list, "shop"]).matches(text).count();
            count("REPLICAS", "\nok\r") == replicas.len()
                && count("SENTINELS", "\nsentinel\r") == sentinels.len() - 1
        };
        wait_until("the sentinels are ready", async || sentinels.iter().all(is_ready)).await;
        Self { primary, replicas, sentinels }
    }

    /// Makes the sentinels detect failures quickly, and repeat an election soon after a split vote.
    fn detect_failures(&self) {
        for sentinel in &self.sentinels {
            let settings = ["down-after-milliseconds", "500", "failover-timeout", "1500"];
            assert_eq!(
                sentinel.call(&[&["SENTINEL", "SET", "shop"], &settings[..]].concat()),
                "+OK\r\n"
            );
        }
    }

    /// Promotes the only replica with `SENTINEL FAILOVER`.
    async fn fail_over(&self) {
        let call = |subcommand| self.sentinels[0].call(&["SENTINEL", subcommand, "shop"]);
        wait_until("the failover starts", async || call("FAILOVER") == "+OK\r\n").await;
        let port = format!("\nport\r\n$5\r\n{}\r", self.replicas[0].port);
        wait_until("the failover ends", async || call("MASTER").contains(&port)).await;
    }
}

async fn next_promotion(events: &mut TopologyEvents) -> (NodeAddr, NodeAddr) {
    loop {
        let event = timeout(MAX_WAIT, events.next()).await.expect("a failover").unwrap();
        if let TopologyEvent::Promoted { from, to } = event {
            return (from, to);
        }
    }
}

/// Expects gaps, then a move to `node`, and then a message that `client` publishes.
async fn expect_move(subscription: &mut Subscription, client: &Client, node: &Server) {
    let mut next = async || timeout(MAX_WAIT, subscription.next()).await.unwrap().unwrap();
    let mut event = next().await;
    assert!(matches!(event, Event::Gap { .. }), "{event:?}");
    while matches!(event, Event::Gap { .. }) {
        event = next().await;
    }
    assert_eq!(event, Event::Moved { to: addr(node) });
    assert_eq!(client.publish("news", "moved").await.unwrap(), 1);
    assert!(matches!(next().await, Event::Message(message) if message.payload == "moved"));
}

/// Invariant I27. The rate limiter has no token left, and the old primary stays writable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn planned_failover_abandons_the_old_primary_at_once() {
    let deployment = Deployment::start(1, 1, "").await;
    let (old, new) = (&deployment.primary, &deployment.replicas[0]);
    let client = builder(&deployment.sentinels).connect().await.unwrap();
    let mut events = client.topology_events();
    let mut news = client.subscribe("removed").await.unwrap();
    news.handle().subscribe("news").await.unwrap();
    news.handle().unsubscribe("removed").await.unwrap();
    let mut watch = client.watch("n").await.unwrap();
    client.incr("n").await.unwrap();
    wait_until("the write is replicated", async || new.call(&["GET", "n"]) == "$1\r\n1\r\n").await;
    let pop = tokio::spawn({
        let client = client.clone();
        async move { client.blocking().blpop(["jobs"], 0).await }
    });
    let read = tokio::spawn({
        let client = client.clone();
        async move { client.blocking().xread_block(0, ("log", "0")).await }
    });
    wait_until("both commands block", async || old.reports("blocked_clients:2")).await;
    let next_token_at = Instant::now() + Duration::from_secs(5);
    for requests in 2..=4 {
        client.refresh();
        wait_until("a token is spent", async || client.stats().topology_settled >= requests).await;
    }

    deployment.fail_over().await;
    // Only on a very busy machine is the next token nearly due by now.
    let is_token_near = Instant::now() + Duration::from_secs(2) >= next_token_at;
    assert_eq!(next_promotion(&mut events).await, (addr(old), addr(new)));
    let stats = client.stats();
    assert_eq!(stats.promotions, 1);
    assert!(stats.topology_requests == 4 || is_token_near, "{stats:?}");
    assert_eq!(client.incr("n").await.unwrap(), 2);
    watch.push(commands::incr("n"));
    let error = watch.exec().await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error:?}");
    assert!(old.reports("role:master"));
    assert_eq!(
        (old.call(&["GET", "n"]), new.call(&["GET", "n"])),
        ("$1\r\n1\r\n".into(), "$1\r\n2\r\n".into())
    );

    let popped = timeout(MAX_WAIT, pop).await.unwrap().unwrap();
    assert!(matches!(popped, Err(Error::MaybeExecuted { .. })), "{popped:?}");
    new.call(&["XADD", "log", "*", "field", "value"]);
    assert_eq!(timeout(MAX_WAIT, read).await.unwrap().unwrap().unwrap().len(), 1);
    expect_move(&mut news, &client, new).await;
    assert_eq!(client.publish("removed", "x").await.unwrap(), 0);

    client.close().await;
    let has_client = |server: &Server| server.call(&["CLIENT", "LIST"]).contains("tsubame-client");
    let servers = [old, new, &deployment.sentinels[0]];
    wait_until("all connections are closed", async || !servers.into_iter().any(has_client)).await;
}

/// Invariant I28. The only configured sentinel dies too, so the client needs the learned ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn killed_primary_is_replaced() {
    let mut deployment = Deployment::start(1, 3, "").await;
    let client = builder(&deployment.sentinels[..1]).read_from(ReadFrom::Any);
    let client = client.connect().await.unwrap();
    let mut news = client.subscribe("news").await.unwrap();
    deployment.detect_failures();
    deployment.sentinels[0].kill();
    deployment.primary.kill();
    // A write on the connection that the heartbeat has opened could not be repeated.
    let is_closed = async || client.nodes().iter().all(|node| node.connections == 0);
    wait_until("the connection is closed", is_closed).await;
    let mut batch = client.batch();
    batch.push(commands::incr("batch"));
    batch.push(commands::incr("routed").on(Route::AnyPrimary));
    let mut atomic = client.atomic();
    atomic.push(commands::incr("atomic"));
    let script = Script::new("return redis.call('INCR', 'script')");
    let (single, multi_key, batch, atomic, script, read) = tokio::join!(
        client.incr("single").into_future(),
        client.mset([("a", 1), ("b", 2)]).into_future(),
        batch.run(),
        atomic.run(),
        script.call(&client).run::<i64>(),
        // The replica could answer this read, which must not be taken for its promotion.
        client.get("missing").read_from(ReadFrom::Primary).into_future(),
    );
    multi_key.unwrap();
    assert_eq!((single.unwrap(), script.unwrap(), read.unwrap()), (1, 1, None));
    assert_eq!(
        (batch.all::<i64>().unwrap(), atomic.unwrap().all::<i64>().unwrap()),
        (vec![1, 1], vec![1])
    );
    assert_eq!((client.stats().promotions, client.stats().probes), (1, 0));
    expect_move(&mut news, &client, &deployment.replicas[0]).await;
}

/// Invariants I11 and I28. No timeout of the client is short enough to help.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn frozen_primary_and_first_sentinel_do_not_stall_the_client() {
    let deployment = Deployment::start(1, 3, "").await;
    let patient = builder(&deployment.sentinels).unresponsive_after(2 * MAX_WAIT);
    let patient = patient.connect_timeout(2 * MAX_WAIT).topology_timeout(2 * MAX_WAIT);
    let client = patient.clone().connect().await.unwrap();
    let mut news = client.subscribe("news").await.unwrap();
    client.ping().await.unwrap();
    deployment.detect_failures();
    deployment.sentinels[0].freeze();
    deployment.primary.freeze();
    let (write, read) = tokio::join!(client.incr("n").into_future(), client.get("n").into_future());
    assert!(matches!(write, Err(Error::MaybeExecuted { .. })), "{write:?}");
    assert_eq!(read.unwrap(), None);
    assert_eq!(client.incr("n").await.unwrap(), 1, "the first write must not be sent again");
    expect_move(&mut news, &client, &deployment.replicas[0]).await;
    let late = patient.connect().await.unwrap();
    assert_eq!(late.incr("n").await.unwrap(), 2);
}

/// Invariant I28. Each client gets one signal, and none receives events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn each_signal_alone_reveals_a_failover() {
    let deployment = Deployment::start(1, 1, NO_EVENTS).await;
    let (old, new) = (&deployment.primary, &deployment.replicas[0]);
    let connect = async |builder: ClientBuilder| {
        let client = builder.connect().await.unwrap();
        client.ping().await.unwrap();
        client
    };
    let builder = || builder(&deployment.sentinels);
    let closed = connect(builder()).await;
    let read_only = connect(builder()).await;
    let scripted = connect(builder()).await;
    let unresponsive = connect(builder().unresponsive_after(Duration::from_millis(500))).await;
    let polling = connect(builder().topology_check_every(Some(Duration::from_secs(2)))).await;
    deployment.fail_over().await;
    let follows = async |client: &Client, signal| {
        wait_until(signal, async || primary_of(client) == addr(new)).await;
    };

    follows(&polling, "the poll finds the failover").await;

    assert_eq!(primary_of(&closed), addr(old));
    let id: i64 = closed.cmd("CLIENT ID").as_().await.unwrap();
    old.call(&["CLIENT", "KILL", "ID", &id.to_string()]);
    follows(&closed, "the closed connection reveals the failover").await;

    assert_eq!((primary_of(&read_only), primary_of(&scripted)), (addr(old), addr(old)));
    old.call(&["REPLICAOF", "127.0.0.1", &new.port.to_string()]);
    read_only.mset([("a", 1), ("b", 2)]).await.unwrap();
    assert_eq!(primary_of(&read_only), addr(new));
    let script = scripted.eval("return redis.call('INCR', KEYS[1])", ["n"], [""]).await;
    assert_eq!(script.unwrap_err().code(), Some("READONLY"));
    follows(&scripted, "the error of a script reveals the failover").await;

    assert_eq!(primary_of(&unresponsive), addr(old));
    old.freeze();
    assert_eq!(unresponsive.get("a").await.unwrap().unwrap(), "1");
    assert_eq!(primary_of(&unresponsive), addr(new));
}

/// Invariant I27. The sentinels monitor unrelated primaries, so they never come to agree.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn highest_epoch_wins_and_a_reset_is_survived() {
    let (old, mut new) = (start_node(), start_node());
    let epoch = |epoch| format!("sentinel config-epoch shop {epoch}\n");
    let mut sentinels =
        [start_sentinel(old.port, 1, &epoch(1)), start_sentinel(new.port, 1, &epoch(2))];
    let client = builder(&sentinels).connect().await.unwrap();
    wait_until("the higher epoch wins", async || primary_of(&client) == addr(&new)).await;
    let before = client.stats();
    sentinels[1].kill();
    // The second request starts only after the first has ended.
    for requests in 1..=2 {
        client.refresh();
        let requests = before.topology_requests + requests;
        wait_until("discovery starts", async || client.stats().topology_requests >= requests).await;
    }
    assert_eq!((primary_of(&client), client.stats().promotions), (addr(&new), before.promotions));
    new.kill();
    client.set("k", "v").await.unwrap();
    assert_eq!(primary_of(&client), addr(&old));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn replica_is_never_used_as_the_primary() {
    let node = start_node();
    let sentinels = [start_sentinel(node.port, 1, "")];
    let impatient = builder(&sentinels).unavailable_wait(Duration::from_millis(100));
    let client = impatient.connect().await.unwrap();
    node.call(&["CONFIG", "SET", "replica-read-only", "no"]);
    node.call(&["REPLICAOF", "127.0.0.1", "1"]);
    let error = client.set("k", "v").await.unwrap_err();
    assert!(error.to_string().contains("the server is a replica"), "{error}");
    let blocking = client.blocking().timeout(Duration::from_millis(100));
    blocking.run(commands::set("k", "v")).await.unwrap_err();
    assert_eq!(node.call(&["DBSIZE"]), ":0\r\n");
    crate::security::assert_connect_fails(&builder(&sentinels), "the server is a replica").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn reads_go_to_healthy_replicas() {
    let deployment = Deployment::start(2, 1, "").await;
    let [first, second] = &deployment.replicas[..] else { panic!() };
    let builder = builder(&deployment.sentinels).read_from(ReadFrom::Replica);
    let client = builder.clone().connect().await.unwrap();
    client.set("a", 1).await.unwrap();
    for _ in 0..4 {
        client.mget(["a", "b"]).await.unwrap();
    }
    let reads = |server: &Server| server.calls(&["mget"]);
    assert_eq!((reads(&deployment.primary), reads(first), reads(second)), (0, 2, 2));

    // The first replica stays up, but cannot reconnect to its primary.
    first.call(&["CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong"]);
    first.call(&["CLIENT", "KILL", "TYPE", "master"]);
    let replicas = || deployment.sentinels[0].call(&["SENTINEL", "REPLICAS", "shop"]);
    wait_until("the link is reported down", async || replicas().contains("\nerr\r")).await;
    assert_eq!(replicas_of(&builder.connect().await.unwrap()), [addr(second)]);

    // Only the event `+sdown` tells the idle client about this.
    deployment.detect_failures();
    second.freeze();
    wait_until("no replica remains", async || replicas_of(&client).is_empty()).await;
    client.mget(["a", "b"]).await.unwrap();
    assert_eq!(reads(&deployment.primary), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn sentinels_and_data_nodes_have_separate_credentials() {
    let node = start_node();
    node.call(&["ACL", "SETUSER", "ada", "on", ">data", "~*", "+@all"]);
    // These are the permissions that the guide lists.
    let users = "user default off\nuser watcher on >guard &+switch-master &+sdown &-sdown +ping \
                 +subscribe +sentinel|master +sentinel|get-master-addr-by-name +sentinel|replicas \
                 +sentinel|sentinels\n";
    let sentinel = start_sentinel(node.port, 1, users);
    let url = |userinfo, rest: &str| {
        let url = format!("redis+sentinel://{userinfo}@{}/{rest}", sentinel.addr());
        Client::builder().url(&url).unwrap().boot_timeout(MAX_WAIT)
    };
    let query = "?sentinel_username=watcher&sentinel_password=guard";
    let client = url("ada:data", &format!("shop/3{query}")).connect().await.unwrap();
    let info: String = client.cmd("CLIENT INFO").as_().await.unwrap();
    assert!(info.contains(" db=3 ") && info.contains(" user=ada "), "{info}");
    for (builder, expected) in [
        (url("watcher:guard", "shop"), "sentinel_password"),
        (url("ada:wrong", &format!("shop{query}")), "WRONGPASS"),
        (url("ada:data", &format!("other{query}")), "unknown group \"other\""),
    ] {
        crate::security::assert_connect_fails(&builder, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs valkey-server"]
async fn tls_applies_to_the_sentinels_unless_it_is_overridden() {
    let with_tls = async |port: u16| {
        terminator("127.0.0.1", move || TcpStream::connect(("127.0.0.1", port))).await
    };
    let node = start_node();
    let (node_port, node_pem) = with_tls(node.port).await;
    let sentinel = start_sentinel(node_port, 1, "");
    let (sentinel_port, sentinel_pem) = with_tls(sentinel.port).await;
    let trusting = |pem: &str| Tls::trusting(pem.as_bytes()).unwrap();
    let builder = |port, pem: &str| {
        let builder = Client::builder().sentinel(&format!("127.0.0.1:{port}")).unwrap();
        builder.sentinel_group("shop").tls(trusting(pem)).boot_timeout(MAX_WAIT)
    };
    for builder in [
        builder(sentinel_port, &format!("{node_pem}{sentinel_pem}")),
        builder(sentinel_port, &node_pem).sentinel_tls(Some(trusting(&sentinel_pem))),
        builder(sentinel.port, &node_pem).sentinel_tls(None),
    ] {
        builder.connect().await.unwrap().ping().await.unwrap();
    }
}

#[tokio::test]
async fn incomplete_or_conflicting_settings_are_rejected() {
    let complete = || Client::builder().url("redis+sentinel://127.0.0.1:1/shop").unwrap();
    for builder in [
        Client::builder().sentinel("127.0.0.1:1").unwrap(),
        Client::builder().sentinel_group("shop"),
        complete().seed("127.0.0.1:1").unwrap(),
        complete().mode(Mode::Cluster),
    ] {
        assert_eq!(builder.connect().await.unwrap_err().kind(), "config");
    }
}
