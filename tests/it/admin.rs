//! The admin port: who is let in, what probes are told, and metrics.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::busy_cores::{begin_script, end_script};
use crate::suite_faults::{call, info, play};
use crate::support::{Client, PATIENCE, Server, free_port, wait_until};

pub(crate) const JSON: (&str, &str) = ("Content-Type", "application/json");

/// An address that is not of the loopback network: see [`has_own_network`].
const ELSEWHERE: &str = "192.0.2.1";

/// A server with an admin port.
pub(crate) struct Admin {
    pub(crate) server: Server,
    pub(crate) port: u16,
}

impl Admin {
    pub(crate) fn start(options: &[&str]) -> Self {
        let port = free_port();
        let server = Server::start(&[&["--admin-port", &port.to_string()], options].concat());
        Self { server, port }
    }

    /// Asks as a browser on this machine does.
    pub(crate) fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, &[("Host", "localhost")], "")
    }

    /// Asks with the name and the password of a user.
    pub(crate) fn get_as(&self, user: &str, path: &str) -> Answer {
        let login = format!("Basic {}", BASE64_STANDARD.encode(user));
        self.ask("GET", path, &[("Host", "tsubame.example"), ("Authorization", &login)], "")
    }

    /// Has commands run for a user who calls from an address, which is the server's as well.
    fn run_from(&self, address: &str, user: &str, commands: &str) -> Answer {
        let login = format!("Basic {}", BASE64_STANDARD.encode(user));
        let headers = [("Host", address), ("Authorization", &login), JSON];
        let socket = connect(address, self.port).expect("it listens");
        ask_over(socket, "POST", "/api/commands", &headers, commands).expect("it answers")
    }

    /// Metrics that are as new as this line. Cores that are busy may need another scrape.
    fn metrics_with(&self, line: &str) -> Answer {
        let mut page = None;
        wait_until(line, || {
            let answer = self.get("/metrics");
            page = answer.body.lines().any(|it| it == line).then_some(answer);
            page.is_some()
        });
        page.expect("it was waited for")
    }

    pub(crate) fn ask(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Answer {
        ask(self.port, method, path, headers, body).expect("it answers")
    }
}

fn ask(
    port: u16,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> io::Result<Answer> {
    ask_over(connect("127.0.0.1", port)?, method, path, headers, body)
}

pub(crate) fn connect(address: &str, port: u16) -> io::Result<TcpStream> {
    let socket = TcpStream::connect((address, port))?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket)
}

pub(crate) fn ask_over(
    mut socket: impl Read + Write,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> io::Result<Answer> {
    let length = body.len();
    let mut text = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    headers.iter().for_each(|(name, value)| text.push_str(&format!("{name}: {value}\r\n")));
    text.push_str(&format!("Content-Length: {length}\r\n\r\n{body}"));
    socket.write_all(text.as_bytes())?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let (head, body) = (head.to_ascii_lowercase(), body.to_owned());
    Ok(Answer { status: status.expect("a status"), head, body })
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// In lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    /// The value of a metric.
    fn metric(&self, name: &str) -> &str {
        let line = self.body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{name} is not in\n{}", self.body))
    }

    #[track_caller]
    fn check(&self, status: u16, body: &str) {
        assert_eq!((self.status, self.body.as_str()), (status, body));
    }
}

#[test]
fn probes_follow_a_replica_through_its_life() {
    let replica = Admin::start(&["--requirepass", "secret"]);
    let primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    replica.get("/ready").check(200, "ready\n");
    let client = &mut replica.server.client();
    play(client, &[("AUTH secret", "+OK"), ("REPLICAOF 127.0.0.1 1", "+OK")]);
    replica.get("/ready").check(503, "not in sync with the primary yet\n");
    replica.get("/health").check(200, "ok\n");
    play(client, &[(&format!("REPLICAOF 127.0.0.1 {}", primary.port), "+OK")]);
    wait_until("it is in sync", || replica.get("/ready").status == 200);
    // It takes over, or waits for a primary that comes back; clients may read meanwhile.
    drop(primary);
    wait_until("it misses its primary", || {
        info(client, "replication", "master_link_status") == "down"
    });
    replica.get("/ready").check(200, "ready\n");
    play(client, &[("CONFIG SET replica-serve-stale-data no", "+OK")]);
    assert!(call(client, "GET a").starts_with("-MASTERDOWN"));
    replica.get("/ready").check(503, "the primary is lost, and stale data are not served\n");
}

#[test]
fn a_server_that_loads_is_healthy_and_not_ready() {
    let mut admin = Admin::start(&["--enable-debug-command", "yes"]);
    play(&mut admin.server.client(), &[("DEBUG POPULATE 1000", "+OK"), ("SAVE", "+OK")]);
    let (port, redis_port) = (admin.port, admin.server.port);
    std::thread::scope(|scope| {
        // It takes 100 seconds, which nobody waits for: the delay is taken away.
        let server = &mut admin.server;
        scope.spawn(move || {
            server.restart(&["--admin-port", &port.to_string(), "--key-load-delay", "100000"]);
        });
        let get = |path| ask(port, "GET", path, &[("Host", "localhost")], "");
        wait_until("it loads", || get("/ready").is_ok_and(|answer| answer.body == "loading\n"));
        let get = |path| get(path).expect("it answers");
        assert_eq!(get("/ready").status, 503);
        get("/health").check(200, "ok\n");
        assert_eq!(get("/metrics").metric("redis_loading_dump_file"), "1");
        let client = &mut Client::connect(redis_port).expect("it listens");
        play(client, &[("CONFIG SET key-load-delay 0", "+OK")]);
        wait_until("it has loaded", || get("/ready").status == 200);
    });
}

#[test]
fn without_a_password_only_this_machine_is_let_in_by_its_own_names() {
    let admin = Admin::start(&[]);
    let with_host = |host| admin.ask("GET", "/metrics", &[("Host", host)], "").status;
    for host in ["localhost", "LOCALHOST:1", "127.0.0.1:9121", "[::1]", "10.0.0.1"] {
        assert_eq!(with_host(host), 200, "{host}");
    }
    for host in ["tsubame.example", "localhost.example", "", "127.0.0.1.example:80"] {
        assert_eq!(with_host(host), 403, "{host}");
    }
    assert_eq!(admin.ask("GET", "/metrics", &[], "").status, 403);
}

#[test]
fn users_of_the_acl_see_what_they_may() {
    let admin = Admin::start(&["--requirepass", "secret"]);
    let client = &mut admin.server.client();
    play(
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
    assert!(refused.head.contains("www-authenticate: basic "), "{}", refused.head);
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

/// What the dashboards and alerts ask for that are made for redis_exporter: Grafana's 763, and those that come with the exporter.
const ASKED_FOR: &[&str] = &[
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
fn metrics_are_as_dashboards_expect_them() {
    let admin = Admin::start(&["--databases", "3", "--maxmemory", "1gb"]);
    let client = &mut admin.server.client();
    play(client, &[("SELECT 2", "+OK"), ("SET a 1", "+OK"), ("SET b 1 EX 1000", "+OK")]);
    assert!(call(client, "LPUSH a 1").starts_with("-WRONGTYPE"));
    let page = admin.metrics_with("redis_db_keys{db=\"db2\"} 2");
    assert!(page.head.contains("content-type: text/plain; version=0.0.4"), "{}", page.head);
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
    let check_names = |page: &Answer| {
        let names: BTreeSet<&str> =
            page.body.lines().filter_map(|l| l.split(['{', ' ']).next()).collect();
        let missing: Vec<&&str> = ASKED_FOR.iter().filter(|name| !names.contains(**name)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    };
    check_names(&page);

    // As Prometheus asks.
    let accept = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3";
    let page = admin.ask("GET", "/metrics", &[("Host", "localhost"), ("Accept", accept)], "");
    assert!(page.head.contains("content-type: application/openmetrics-text; version=1.0.0"));
    assert!(page.body.ends_with("\n# EOF\n"));
    check_names(&page);
    assert_eq!(page.metric("# TYPE redis_commands"), "counter");
    assert_eq!(page.metric("redis_commands_total{cmd=\"set\"}"), "2");
}

/// With the only core busy the keys can't be counted: what was counted last is told.
#[test]
fn metrics_do_not_wait_for_a_busy_core() {
    let admin = Admin::start(&["--threads", "1"]);
    play(&mut admin.server.client(), &[("MSET a 1 b 2 c 3", "+OK")]);
    admin.metrics_with("redis_db_keys{db=\"db0\"} 3");
    let mut runner = begin_script(&admin.server);
    for _ in 0..3 {
        assert_eq!(admin.get("/metrics").metric("redis_db_keys{db=\"db0\"}"), "3");
    }
    end_script(&admin.server, &mut runner);
    play(&mut admin.server.client(), &[("DEL a", ":1")]);
    admin.metrics_with("redis_db_keys{db=\"db0\"} 2");
}

/// Whether this test runs in a network of its own, which has [`ELSEWHERE`]. If not, it is run again in one.
fn has_own_network(test: &str) -> bool {
    const INSIDE: &str = "TSUBAME_TEST_OWN_NETWORK";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let inside = || {
        let script = format!("ip link set lo up && ip address add {ELSEWHERE} dev lo && \"$@\"");
        let mut command = Command::new("unshare");
        command.args(["-rn", "sh", "-c", &script, "sh"]).env(INSIDE, "1");
        command
    };
    if !inside().arg("true").output().is_ok_and(|output| output.status.success()) {
        println!("skipped: {test} needs unshare, ip and network namespaces");
        return false;
    }
    let program = std::env::current_exe().expect("the tests are a program");
    let output = inside().arg(program).args(["--exact", &format!("admin::{test}")]).output();
    let told = String::from_utf8_lossy(&output.expect("it ran before").stdout).into_owned();
    assert!(told.contains("ok. 1 passed"), "{told}");
    false
}

#[test]
fn a_made_up_password_lets_no_strange_host_in() {
    let admin = Admin::start(&["--user", "guest", "on", "nopass", "+info"]);
    for user in ["default:any", ":", "guest:any"] {
        assert_eq!(admin.get_as(user, "/metrics").status, 403, "{user}");
        assert_eq!(admin.run_from("127.0.0.1", user, "[]").status, 200, "{user}");
    }
}

#[test]
fn protected_mode_holds_whatever_password_is_shown() {
    if !has_own_network("protected_mode_holds_whatever_password_is_shown") {
        return;
    }
    let admin = Admin::start(&["--admin-bind", ELSEWHERE]);
    let client = &mut admin.server.client();
    play(client, &[("ACL SETUSER guest on nopass", "+OK"), ("ACL SETUSER ada on >a", "+OK")]);
    let statuses = || {
        ["default:pw", "guest:any", "ada:a"]
            .map(|user| admin.run_from(ELSEWHERE, user, "[]").status)
    };
    assert_eq!(statuses(), [403, 403, 403]);
    play(client, &[("CONFIG SET requirepass pw", "+OK")]);
    assert_eq!(statuses(), [200, 403, 200]);
    play(client, &[("CONFIG SET protected-mode no", "+OK")]);
    assert_eq!(statuses(), [200, 200, 200]);
}

#[test]
fn strangers_leave_little_behind_on_either_port() {
    let admin = Admin::start(&["--requirepass", "secret"]);
    let long = |letter: &str| letter.repeat(10_000);
    assert_eq!(admin.get_as(&format!("{}:x", long("a")), "/").status, 401);
    let client = &mut admin.server.client();
    call(client, &format!("HELLO 2 SETNAME {}", long("b")));
    call(client, &format!("CLIENT SETINFO LIB-NAME {}", long("c")));
    call(client, &format!("HELLO 2 SETNAME {0} AUTH {0} x", long("d")));
    call(client, &format!("AUTH {} x", long("e")));
    play(client, &[("AUTH secret", "+OK")]);
    let log = call(client, "ACL LOG");
    assert!(log.matches("username").count() == 3 && log.len() < 5_000, "{log}");
    // The connection may be reset before the answer is read.
    let answer = ask(admin.port, "GET", "/health", &[("Padding", &long("12345678"))], "");
    assert_eq!(answer.map_or(431, |answer| answer.status), 431);
}

#[test]
fn commands_run_with_the_address_of_their_caller() {
    let admin = Admin::start(&["--requirepass", "pw", "--user", "ada", "on", ">a", "+client"]);
    let told = admin.run_from("127.0.0.1", "ada:a", r#"[["CLIENT", "INFO"], ["GET", "a"]]"#).body;
    let laddr = format!(" laddr=127.0.0.1:{} ", admin.port);
    for part in [" addr=127.0.0.1:", &laddr, " flags=N ", " user=ada ", "NOPERM"] {
        assert!(told.contains(part), "{part}: {told}");
    }
}

#[test]
fn callers_from_elsewhere_are_not_local() {
    if !has_own_network("callers_from_elsewhere_are_not_local") {
        return;
    }
    let local = ["--enable-debug-command", "local", "--enable-protected-configs", "local"];
    let open = ["--requirepass", "pw", "--admin-bind", "127.0.0.1", ELSEWHERE];
    let admin = Admin::start(&[&local[..], &open].concat());
    let commands = r#"[["DEBUG", "SLEEP", 0], ["CONFIG", "SET", "dbfilename", "other"]]"#;
    admin.run_from("127.0.0.1", ":pw", commands).check(200, r#"["OK","OK"]"#);
    let told = admin.run_from(ELSEWHERE, ":pw", commands).body;
    assert!(told.contains("not allowed") && told.contains("protected config"), "{told}");
}

#[test]
fn a_crowd_keeps_no_probe_out_and_cuts_no_command_short() {
    let admin = Admin::start(&[]);
    let client = &mut admin.server.client();
    let unfinished = "POST /api/commands HTTP/1.1\r\nHost: localhost\r\n\
                      Content-Type: application/json\r\nContent-Length: 9\r\n\r\n[";
    let mut last = None;
    for said in ["", "GET /health HTTP/1.1\r\n\r\n", unfinished] {
        std::thread::scope(|scope| {
            // It would be sent home before any of the crowd is, so its reply shows that the probe has not waited for that.
            let waiter = scope.spawn(|| admin.run_from("127.0.0.1", ":", r#"[["BLPOP", "a", 0]]"#));
            wait_until("it waits", || info(client, "clients", "blocked_clients") == "1");
            let come = |_| {
                let mut socket = connect("127.0.0.1", admin.port).expect("it listens");
                socket.write_all(said.as_bytes()).expect("there is room");
                socket
            };
            let mut crowd: Vec<_> = (0..270).map(come).collect();
            admin.get("/health").check(200, "ok\n");
            // The first has had to go, by a reset or in order.
            let _ = crowd[0].read_to_end(&mut Vec::new());
            play(client, &[("RPUSH a b", ":1")]);
            waiter.join().expect("it is answered").check(200, r#"[["a","b"]]"#);
            last = crowd.pop();
        });
    }
    let mut told = String::new();
    last.expect("one has stayed").read_to_string(&mut told).expect("it is sent home");
    assert!(told.starts_with("HTTP/1.1 408"), "{told}");
}

#[test]
fn replies_beyond_the_limit_are_errors_that_say_so() {
    let commands = r#"[["SETRANGE", "a", 34000000, "x"], ["GET", "a"], ["PING"]]"#;
    let told = Admin::start(&[]).run_from("127.0.0.1", ":", commands).body;
    assert!(told.starts_with("[34000001,") && told.matches("TOOLONG").count() == 2, "{told}");
}

/// Judged by processor time, which does not depend on what else the machine does.
#[cfg(target_os = "linux")]
#[test]
fn a_huge_reply_is_no_work_for_the_thread_of_the_probes() {
    let admin = Admin::start(&[]);
    let commands = r#"[["SETRANGE", "a", 4000000, "x"], ["GET", "a"]]"#;
    assert_eq!(admin.run_from("127.0.0.1", ":", commands).status, 200);
    let ticks = |name: &str| -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", admin.server.pid()));
        let user_time = threads.expect("it runs").flatten().find_map(|thread| {
            let line = std::fs::read_to_string(thread.path().join("stat")).ok()?;
            line.split_once(&format!("({name}) "))?.1.split(' ').nth(11)?.parse().ok()
        });
        user_time.expect("there is such a thread")
    };
    let (probes, commands) = (ticks("admin"), ticks("admin-commands"));
    assert!(probes < commands, "{probes} and {commands}");
}
