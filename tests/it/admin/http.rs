//! Tests of the admin port: access control, health probes and metrics.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::support::commands::{assert_replies, call, info};
use crate::support::lock_holder::Holder;
use crate::support::{Client, Server, TEST_TIMEOUT, free_port, in_namespace, wait_until};

pub(crate) const JSON: (&str, &str) = ("Content-Type", "application/json");

/// A non-loopback address. See [`in_network_namespace`].
pub(crate) const REMOTE_ADDRESS: &str = "192.0.2.1";

/// A server with an admin port.
pub(crate) struct AdminServer {
    pub(crate) server: Server,
    pub(crate) port: u16,
}

impl AdminServer {
    pub(crate) fn start(options: &[&str]) -> Self {
        let port = free_port();
        let server = Server::start(&[&["--admin-port", &port.to_string()], options].concat());
        Self { server, port }
    }

    /// Sends a GET request as a browser on the local machine would.
    pub(crate) fn get(&self, path: &str) -> HttpResponse {
        self.request("GET", path, &[("Host", "localhost")], "")
    }

    /// Sends a GET request with basic authentication. `user` is `name:password`.
    pub(crate) fn get_as(&self, user: &str, path: &str) -> HttpResponse {
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(user));
        self.request(
            "GET",
            path,
            &[("Host", "tsubame.example"), ("Authorization", &authorization)],
            "",
        )
    }

    /// Runs `commands` as `user`. `address` is both the client's and the server's address.
    fn run_commands_from(&self, address: &str, user: &str, commands: &str) -> HttpResponse {
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(user));
        let headers = [("Host", address), ("Authorization", &authorization), JSON];
        let socket = connect(address, self.port).expect("the server should accept the connection");
        http_request_over(socket, "POST", "/api/commands", &headers, commands).expect("a reply")
    }

    /// Scrapes the metrics until they contain `line`. Values from busy workers can be stale.
    pub(crate) fn wait_for_metric(&self, line: &str) -> HttpResponse {
        let mut page = None;
        wait_until(line, || {
            let response = self.get("/metrics");
            page = response.body.lines().any(|it| it == line).then_some(response);
            page.is_some()
        });
        page.expect("the metric should have appeared")
    }

    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpResponse {
        http_request(self.port, method, path, headers, body).expect("a reply")
    }
}

pub(crate) fn http_request(
    port: u16,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> io::Result<HttpResponse> {
    http_request_over(connect("127.0.0.1", port)?, method, path, headers, body)
}

pub(crate) fn connect(address: &str, port: u16) -> io::Result<TcpStream> {
    let socket = TcpStream::connect((address, port))?;
    socket.set_read_timeout(Some(TEST_TIMEOUT))?;
    Ok(socket)
}

pub(crate) fn http_request_over(
    mut socket: impl Read + Write,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> io::Result<HttpResponse> {
    let length = body.len();
    let mut text = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    headers.iter().for_each(|(name, value)| text.push_str(&format!("{name}: {value}\r\n")));
    text.push_str(&format!("Content-Length: {length}\r\n\r\n{body}"));
    socket.write_all(text.as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let (head, body) = (head.to_ascii_lowercase(), body.to_owned());
    Ok(HttpResponse { status: status.expect("a status"), headers: head, body })
}

#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// The status line and the headers, in lower case.
    pub(crate) headers: String,
    pub(crate) body: String,
}

impl HttpResponse {
    /// Returns the value of a metric.
    fn metric(&self, name: &str) -> &str {
        let line = self.body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{name} is not in\n{}", self.body))
    }

    #[track_caller]
    pub(crate) fn assert_is(&self, status: u16, body: &str) {
        assert_eq!((self.status, self.body.as_str()), (status, body));
    }
}

#[test]
fn probes_follow_the_replication_state() {
    let replica = AdminServer::start(&["--requirepass", "secret"]);
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    replica.get("/ready").assert_is(200, "ready\n");
    let client = &mut replica.server.client();
    assert_replies(client, &[("AUTH secret", "+OK"), ("REPLICAOF 127.0.0.1 1", "+OK")]);
    replica.get("/ready").assert_is(503, "not in sync with the primary yet\n");
    replica.get("/health").assert_is(200, "ok\n");
    assert_replies(client, &[(&format!("REPLICAOF 127.0.0.1 {}", primary.port), "+OK")]);
    wait_until("the replica is in sync", || replica.get("/ready").status == 200);
    // The replica stays ready after it loses its primary, because it may serve stale reads.
    drop(primary);
    wait_until("the link to the primary is down", || {
        info(client, "replication", "master_link_status") == "down"
    });
    replica.get("/ready").assert_is(200, "ready\n");
    assert_replies(client, &[("CONFIG SET replica-serve-stale-data no", "+OK")]);
    assert!(call(client, "GET a").starts_with("-MASTERDOWN"));
    replica
        .get("/ready")
        .assert_is(503, "the link to the primary is down and stale data is not served\n");
}

#[test]
fn cluster_node_is_ready_once_it_knows_the_owner_of_a_slot() {
    let is_outside = |node: &AdminServer| node.get("/ready").body == "has not joined a cluster\n";
    let options = ["--cluster-enabled", "yes", "--cluster-node-timeout", "1000"];
    let first = AdminServer::start(&options);
    let seed = format!("127.0.0.1:{}", first.server.port);
    let second = AdminServer::start(&[&options[..], &["--cluster-join", &seed]].concat());
    let client = &mut second.server.client();
    wait_until("the nodes have met", || {
        call(client, "CLUSTER SHARDS").contains(&first.server.port.to_string())
    });
    assert!(is_outside(&first) && is_outside(&second));
    assert_eq!([first.get("/ready").status, first.get("/health").status], [503, 200]);
    assert_replies(&mut first.server.client(), &[("CLUSTER ADDSLOTSRANGE 0 16383", "+OK")]);
    first.get("/ready").assert_is(200, "ready\n");
    wait_until("the node without slots is ready", || second.get("/ready").status == 200);
    drop(first);
    wait_until("the cluster is down", || call(client, "GET a").starts_with("-CLUSTERDOWN"));
    second.get("/ready").assert_is(200, "ready\n");
    assert_replies(client, &[("CLUSTER RESET HARD", "+OK")]);
    assert!(is_outside(&second));
}

#[test]
fn loading_server_is_healthy_but_not_ready() {
    let mut admin = AdminServer::start(&["--enable-debug-command", "yes"]);
    assert_replies(&mut admin.server.client(), &[("DEBUG POPULATE 1000", "+OK"), ("SAVE", "+OK")]);
    let (port, redis_port) = (admin.port, admin.server.port);
    std::thread::scope(|scope| {
        // Loading would take 100 seconds, but the test removes the delay below.
        let server = &mut admin.server;
        scope.spawn(move || {
            server.restart(&["--admin-port", &port.to_string(), "--key-load-delay", "100000"]);
        });
        let get = |path| http_request(port, "GET", path, &[("Host", "localhost")], "");
        wait_until("the server is loading", || {
            get("/ready").is_ok_and(|response| response.body == "loading\n")
        });
        let get = |path| get(path).expect("a reply");
        assert_eq!(get("/ready").status, 503);
        get("/health").assert_is(200, "ok\n");
        assert_eq!(get("/metrics").metric("redis_loading_dump_file"), "1");
        let client =
            &mut Client::connect(redis_port).expect("the server should accept the connection");
        assert_replies(client, &[("CONFIG SET key-load-delay 0", "+OK")]);
        wait_until("loading has finished", || get("/ready").status == 200);
    });
}

#[test]
fn host_header_is_checked_when_there_is_no_password() {
    let admin = AdminServer::start(&[]);
    let with_host = |host| admin.request("GET", "/metrics", &[("Host", host)], "").status;
    for host in ["localhost", "LOCALHOST:1", "127.0.0.1:9121", "[::1]", "10.0.0.1"] {
        assert_eq!(with_host(host), 200, "{host}");
    }
    for host in ["tsubame.example", "localhost.example", "", "127.0.0.1.example:80"] {
        assert_eq!(with_host(host), 403, "{host}");
    }
    assert_eq!(admin.request("GET", "/metrics", &[], "").status, 403);
}

#[test]
fn metrics_require_acl_permissions() {
    let admin = AdminServer::start(&["--requirepass", "secret"]);
    let client = &mut admin.server.client();
    assert_replies(
        client,
        &[
            ("AUTH secret", "+OK"),
            ("ACL SETUSER scraper on >s -@all +info", "+OK"),
            ("ACL SETUSER reader on >r ~* +@read", "+OK"),
            ("ACL SETUSER gone off >g +@all", "+OK"),
        ],
    );
    let refused = admin.get("/metrics");
    assert_eq!(refused.status, 401);
    assert!(refused.headers.contains("www-authenticate: basic "), "{}", refused.headers);
    for (user, status) in [
        ("scraper:s", 200),
        ("default:secret", 200),
        (":secret", 200),
        ("reader:r", 403),
        ("gone:g", 401),
        ("scraper:wrong", 401),
        ("scraper", 401),
    ] {
        assert_eq!(admin.get_as(user, "/metrics").status, status, "{user}");
    }
    let log = call(client, "ACL LOG");
    assert!(log.contains("\"scraper\"") && log.contains("name=admin-port"), "{log}");
}

/// The metrics used by dashboards and alerts for redis_exporter: Grafana dashboard 763 and those
/// shipped with the exporter.
const DASHBOARD_METRICS: &[&str] = &[
    "redis_blocked_clients",
    "redis_commands_duration_seconds_total",
    "redis_commands_processed_total",
    "redis_commands_total",
    "redis_connected_clients",
    "redis_connected_slaves",
    "redis_db_keys",
    "redis_db_keys_expiring",
    "redis_evicted_keys_total",
    "redis_expired_keys_total",
    "redis_keyspace_hits_total",
    "redis_keyspace_misses_total",
    "redis_memory_fragmentation_ratio",
    "redis_memory_max_bytes",
    "redis_memory_used_bytes",
    "redis_memory_used_rss_bytes",
    "redis_net_input_bytes_total",
    "redis_net_output_bytes_total",
    "redis_total_system_memory_bytes",
    "redis_up",
    "redis_uptime_in_seconds",
];

#[test]
fn metrics_are_compatible_with_redis_exporter() {
    let admin = AdminServer::start(&["--databases", "3", "--maxmemory", "1gb"]);
    let client = &mut admin.server.client();
    assert_replies(client, &[("SELECT 2", "+OK"), ("SET a 1", "+OK"), ("SET b 1 EX 1000", "+OK")]);
    assert!(call(client, "LPUSH a 1").starts_with("-WRONGTYPE"));
    let page = admin.wait_for_metric("redis_db_keys{db=\"db2\"} 2");
    assert!(page.headers.contains("content-type: text/plain; version=0.0.4"), "{}", page.headers);
    for (name, value) in [
        ("redis_up", "1"),
        ("redis_db_keys{db=\"db0\"}", "0"),
        ("redis_db_keys_expiring{db=\"db2\"}", "1"),
        ("redis_memory_max_bytes", "1073741824"),
        ("redis_config_maxmemory", "1073741824"),
        ("redis_commands_total{cmd=\"set\"}", "2"),
        ("redis_commands_failed_calls_total{cmd=\"lpush\"}", "1"),
        ("redis_errors_total{err=\"WRONGTYPE\"}", "1"),
        ("redis_commands_latencies_usec_bucket{cmd=\"set\",le=\"+Inf\"}", "2"),
        ("# TYPE redis_commands_total", "counter"),
    ] {
        assert_eq!(page.metric(name), value, "{name}");
    }
    assert!(page.body.contains("\nredis_latency_percentiles_usec{cmd=\"set\",quantile=\"99.9\"} "));
    let check_names = |page: &HttpResponse| {
        let names: BTreeSet<&str> =
            page.body.lines().filter_map(|l| l.split(['{', ' ']).next()).collect();
        let missing: Vec<&&str> =
            DASHBOARD_METRICS.iter().filter(|name| !names.contains(**name)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    };
    check_names(&page);

    // The Accept header that Prometheus sends.
    let accept = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3";
    let page = admin.request("GET", "/metrics", &[("Host", "localhost"), ("Accept", accept)], "");
    assert!(page.headers.contains("content-type: application/openmetrics-text; version=1.0.0"));
    assert!(page.body.ends_with("\n# EOF\n"));
    check_names(&page);
    assert_eq!(page.metric("# TYPE redis_commands"), "counter");
    assert_eq!(page.metric("redis_commands_total{cmd=\"set\"}"), "2");
}

/// While the only worker is busy, keys cannot be counted, so the last count is reported.
#[test]
fn metrics_do_not_wait_for_a_busy_worker() {
    let admin = AdminServer::start(&["--threads", "1"]);
    assert_replies(&mut admin.server.client(), &[("MSET a 1 b 2 c 3", "+OK")]);
    admin.wait_for_metric("redis_db_keys{db=\"db0\"} 3");
    let mut holder = Holder::lock(&admin.server, "held");
    for _ in 0..3 {
        assert_eq!(admin.get("/metrics").metric("redis_db_keys{db=\"db0\"}"), "3");
    }
    assert_eq!(holder.release(), "$-1");
    assert_replies(&mut admin.server.client(), &[("DEL a", ":1")]);
    admin.wait_for_metric("redis_db_keys{db=\"db0\"} 2");
}

/// Returns `true` if the test runs in its own network namespace, which has [`REMOTE_ADDRESS`].
/// Otherwise reruns the test in one and returns `false`.
pub(crate) fn in_network_namespace() -> bool {
    in_namespace(&format!("ip address add {REMOTE_ADDRESS} dev lo"))
}

#[test]
fn nopass_credentials_do_not_bypass_the_host_check() {
    let admin = AdminServer::start(&["--user", "guest", "on", "nopass", "+info"]);
    for user in ["default:any", ":", "guest:any"] {
        assert_eq!(admin.get_as(user, "/metrics").status, 403, "{user}");
        assert_eq!(admin.run_commands_from("127.0.0.1", user, "[]").status, 200, "{user}");
    }
}

#[test]
#[ignore = "needs unshare, ip and network namespaces"]
fn nopass_credentials_do_not_bypass_protected_mode_in_a_namespace() {
    if !in_network_namespace() {
        return;
    }
    let admin = AdminServer::start(&["--admin-bind", REMOTE_ADDRESS]);
    let client = &mut admin.server.client();
    assert_replies(
        client,
        &[("ACL SETUSER guest on nopass", "+OK"), ("ACL SETUSER ada on >a", "+OK")],
    );
    let statuses = || {
        ["default:pw", "guest:any", "ada:a"]
            .map(|user| admin.run_commands_from(REMOTE_ADDRESS, user, "[]").status)
    };
    assert_eq!(statuses(), [403, 403, 403]);
    assert_replies(client, &[("CONFIG SET requirepass pw", "+OK")]);
    assert_eq!(statuses(), [200, 403, 200]);
    assert_replies(client, &[("CONFIG SET protected-mode no", "+OK")]);
    assert_eq!(statuses(), [200, 200, 200]);
}

#[test]
fn unauthenticated_clients_use_little_memory_on_both_ports() {
    let admin = AdminServer::start(&["--requirepass", "secret"]);
    let long = |letter: &str| letter.repeat(10_000);
    assert_eq!(admin.get_as(&format!("{}:x", long("a")), "/").status, 401);
    let client = &mut admin.server.client();
    call(client, &format!("HELLO 2 SETNAME {}", long("b")));
    call(client, &format!("CLIENT SETINFO LIB-NAME {}", long("c")));
    call(client, &format!("HELLO 2 SETNAME {0} AUTH {0} x", long("d")));
    call(client, &format!("AUTH {} x", long("e")));
    assert_replies(client, &[("AUTH secret", "+OK")]);
    let log = call(client, "ACL LOG");
    assert!(log.matches("username").count() == 3 && log.len() < 5_000, "{log}");
    // The connection may be reset before the response is read.
    let response =
        http_request(admin.port, "GET", "/health", &[("Padding", &long("12345678"))], "");
    assert_eq!(response.map_or(431, |response| response.status), 431);
}

#[test]
fn commands_run_with_the_address_of_the_http_client() {
    let admin =
        AdminServer::start(&["--requirepass", "pw", "--user", "ada", "on", ">a", "+client"]);
    let output =
        admin.run_commands_from("127.0.0.1", "ada:a", r#"[["CLIENT", "INFO"], ["GET", "a"]]"#).body;
    let laddr = format!(" laddr=127.0.0.1:{} ", admin.port);
    for part in [" addr=127.0.0.1:", &laddr, " flags=N ", " user=ada ", "NOPERM"] {
        assert!(output.contains(part), "{part}: {output}");
    }
}

#[test]
#[ignore = "needs unshare, ip and network namespaces"]
fn remote_http_clients_are_not_treated_as_local_in_a_namespace() {
    if !in_network_namespace() {
        return;
    }
    let local = ["--enable-debug-command", "local", "--enable-protected-configs", "local"];
    let open = ["--requirepass", "pw", "--admin-bind", "127.0.0.1", REMOTE_ADDRESS];
    let admin = AdminServer::start(&[&local[..], &open].concat());
    let commands = r#"[["DEBUG", "SLEEP", 0], ["CONFIG", "SET", "dbfilename", "other"]]"#;
    admin.run_commands_from("127.0.0.1", ":pw", commands).assert_is(200, r#"["OK","OK"]"#);
    let output = admin.run_commands_from(REMOTE_ADDRESS, ":pw", commands).body;
    assert!(output.contains("not allowed") && output.contains("protected config"), "{output}");
}

#[test]
#[ignore = "slow"]
fn connection_flood_neither_blocks_probes_nor_aborts_commands() {
    let admin = AdminServer::start(&[]);
    let client = &mut admin.server.client();
    let unfinished = "POST /api/commands HTTP/1.1\r\nHost: localhost\r\n\
                      Content-Type: application/json\r\nContent-Length: 9\r\n\r\n[";
    let mut last = None;
    for request_start in ["", "GET /health HTTP/1.1\r\n\r\n", unfinished] {
        std::thread::scope(|scope| {
            // This request would time out before any of the connections below, so its reply proves
            // that the probe did not wait for a timeout.
            let waiter =
                scope.spawn(|| admin.run_commands_from("127.0.0.1", ":", r#"[["BLPOP", "a", 0]]"#));
            wait_until("the client is blocked", || {
                info(client, "clients", "blocked_clients") == "1"
            });
            let open_connection = |_| {
                let mut socket = connect("127.0.0.1", admin.port)
                    .expect("the server should accept the connection");
                socket.write_all(request_start.as_bytes()).expect("the write should succeed");
                socket
            };
            let mut connections: Vec<_> = (0..270).map(open_connection).collect();
            admin.get("/health").assert_is(200, "ok\n");
            // The oldest connection was closed, with or without a reset.
            let _ = connections[0].read_to_end(&mut Vec::new());
            assert_replies(client, &[("RPUSH a b", ":1")]);
            waiter.join().expect("the request should complete").assert_is(200, r#"[["a","b"]]"#);
            last = connections.pop();
        });
    }
    let mut output = String::new();
    last.expect("a connection should remain")
        .read_to_string(&mut output)
        .expect("the connection should time out");
    assert!(output.starts_with("HTTP/1.1 408"), "{output}");
}

#[test]
fn replies_over_the_limit_become_toolong_errors() {
    let commands = r#"[["SETRANGE", "a", 34000000, "x"], ["GET", "a"], ["PING"]]"#;
    let output = AdminServer::start(&[]).run_commands_from("127.0.0.1", ":", commands).body;
    assert!(output.starts_with("[34000001,") && output.matches("TOOLONG").count() == 2, "{output}");
}

/// Compares CPU time, which does not depend on the load of the machine.
#[cfg(target_os = "linux")]
#[test]
fn large_replies_are_not_encoded_on_the_probe_thread() {
    let admin = AdminServer::start(&[]);
    let commands = r#"[["SETRANGE", "a", 4000000, "x"], ["GET", "a"]]"#;
    assert_eq!(admin.run_commands_from("127.0.0.1", ":", commands).status, 200);
    let ticks = |name: &str| -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", admin.server.pid()));
        let user_time =
            threads.expect("the server should be running").flatten().find_map(|thread| {
                let line = std::fs::read_to_string(thread.path().join("stat")).ok()?;
                line.split_once(&format!("({name}) "))?.1.split(' ').nth(11)?.parse().ok()
            });
        user_time.expect("the thread should exist")
    };
    let (probes, commands) = (ticks("admin"), ticks("admin-commands"));
    assert!(probes < commands, "probe thread: {probes} ticks, command thread: {commands} ticks");
}
