//! Tests of the command lines of the tools: usage texts, exit codes and completions.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::admin::http::AdminServer;
use crate::support::Server;
use crate::support::commands::{assert_replies, call};

/// Runs the binary under the name `program`. Returns the exit code, standard output and standard
/// error.
fn run_as(program: &str, line: &str) -> (Option<i32>, String, String) {
    let mut command = Command::new(Server::binary());
    command.arg0(program).args(line.split_whitespace()).env("REDISCLI_AUTH", "pw");
    let output = command.output().expect("failed to run the tool");
    let text = |bytes| String::from_utf8(bytes).expect("the output should be UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

fn run(line: &str) -> (Option<i32>, String, String) {
    run_as("tsubame", line)
}

#[test]
fn every_tool_has_help_and_is_listed() {
    let (overview, script) = (run("--help").1, run("completions bash").1);
    for tool in
        "local-cluster cluster import backup ping merge-acl check-config check-rdb check-aof \
         convert-rdb man completions"
            .split(' ')
    {
        let (code, help, _) = run(&format!("{tool} --help"));
        assert_eq!(code, Some(0), "{tool}");
        assert!(help.contains(&format!("Usage: tsubame {tool}")), "{help}");
        let summary = help.lines().next().expect("the help begins with a summary");
        let entry = format!("\n  {tool:15}{}\n", summary.trim_end_matches('.'));
        assert!(overview.contains(&entry), "{overview}");
        for line in [format!("help {tool}"), format!("{tool} help")] {
            assert_eq!(run(&line), (Some(0), help.clone(), String::new()), "{line}");
        }
    }
    assert_eq!(run("help").1, overview);
    for line in ["help cluster create", "cluster help create", "cluster create --help"] {
        assert!(run(line).1.contains("Usage: tsubame cluster create"), "{line}");
    }
    assert!(script.contains("check-aof) words='--fix --truncate-to-timestamp --help'"), "{script}");
    assert!(script.contains("completions) words='bash zsh fish --help'"), "{script}");
    assert!(run("local-cluster --threads 1 -h").1.contains("--kill-one"));
}

#[test]
fn usage_errors_exit_with_status_1() {
    for (line, cause) in [
        ("check-rdb", "<FILE>"),
        ("--prot 7010", "Did you mean '--port'?"),
        ("-p 6380", "Unknown option '-p'. Did you mean '--port'?"),
        ("--port abc", "Invalid command-line option 'port \"abc\"': argument couldn't be parsed"),
        ("status", "Did you mean 'tsubame cluster status'?"),
        ("localcluster", "Did you mean 'tsubame local-cluster'?"),
        ("nonsense", "'nonsense' is neither a command nor a configuration file"),
        ("backup list /no/such/directory", "/no/such/directory: No such file or directory"),
        ("backup list file:///no/such/directory", "No such file or directory"),
        ("sentinel.conf --sentinel", "Tsubame has no Sentinel mode"),
        ("help clutser", "'cluster'"),
        ("help cluster nothing", "'nothing'"),
        ("cluster status a:1 --jsno", "'--json'"),
        ("cluster resize a:1 b:1 c:1", "cannot form shards of 2"),
        ("ping a:b", "invalid node address"),
        ("completions csh", "bash, zsh, fish"),
        ("cluster create a:1", "too few nodes"),
        ("cluster create --cacert ca a:1 b:1", "--tls"),
        ("cluster create --tls --cacert ca --cert crt a:1 b:1", "--key"),
        ("local-cluster --nodes 0 --requirepass", "a value is required"),
        ("local-cluster --save 60 1 --nodes many", "invalid value 'many'"),
        ("local-cluster --nodes 3 --threads 1 --nodes=2 --kill-one", "needs three primaries"),
    ] {
        let (code, _, error) = run(line);
        assert_eq!(code, Some(1), "{line}");
        assert!(error.contains(cause) && !error.contains("CONFIG FILE"), "{line}: {error}");
    }
}

#[test]
fn version_begins_with_the_version_of_tsubame() {
    let expected = concat!("Tsubame ", env!("CARGO_PKG_VERSION"), " v=");
    assert!(run("--version").1.starts_with(expected));
}

#[test]
fn startup_log_names_the_threads_and_the_dashboard() {
    let log = Server::start(&["--threads", "3"]).log();
    assert!(log.contains("Worker threads: 3") && log.contains("--admin-port"), "{log}");
    let admin = AdminServer::start(&[]);
    let log = admin.server.log();
    assert!(log.contains(&format!("metrics at http://127.0.0.1:{}/", admin.port)), "{log}");
}

#[test]
fn server_accepts_the_names_of_redis_and_valkey() {
    for (name, version) in
        [("redis-server", "Redis server v=8.8.0"), ("valkey-server", "Valkey server v=9.1.2")]
    {
        // The first form is a link. The second is the command of a container.
        for (program, line) in [(name, String::new()), ("tsubame", format!("{name} "))] {
            let (code, output, error) = run("--version");
            let own = concat!("Tsubame ", env!("CARGO_PKG_VERSION"), " v=8.8.0");
            let expected = (code, output.replace(own, version), error);
            assert_eq!(run_as(program, &format!("{line}--version")), expected);
            let (code, _, error) = run_as(program, &format!("{line}--port=0 --hz=x"));
            assert!(code == Some(1) && error.contains("'hz \"x\"'"), "{error}");
        }
    }
}

#[test]
fn server_does_not_start_under_the_name_of_sentinel() {
    let (code, _, error) = run_as("redis-sentinel", "--port 0");
    assert!(code == Some(1) && error.contains("no Sentinel mode"), "{error}");
}

#[test]
fn ping_succeeds_only_if_the_server_answers() {
    let mut server = Server::start(&["--requirepass", "pw", "--unixsocket", "socket"]);
    let address = format!("127.0.0.1:{}", server.port);
    let fails = |line: &str, cause: &str| {
        let (code, _, error) = run(&format!("ping {address} {line}"));
        assert!(code == Some(1) && error.contains(cause), "{line}: {error}");
    };
    for target in [address.clone(), server.dir().join("socket").display().to_string()] {
        let line = format!("ping --timeout 60 {target}");
        assert_eq!(run(&line), (Some(0), "PONG\n".to_owned(), String::new()));
    }
    let mut anonymous = Command::new(Server::binary());
    anonymous.args(["ping", "--timeout", "60", &address]).env_remove("REDISCLI_AUTH");
    let output = anonymous.output().expect("failed to run the tool");
    assert!(output.status.success() && output.stdout.ends_with(b"requires a password\n"));
    fails("--timeout 60 --user other", "WRONGPASS");
    server.while_stopped(|| fails("--timeout 1", "no reply within 1 s"));
    server.kill();
    fails("--timeout 60", "refused");
}

#[test]
fn ping_fails_if_the_server_refuses_commands() {
    let server = Server::start(&["--replicaof", "127.0.0.1 1", "--replica-serve-stale-data", "no"]);
    let mut tool = Command::new(Server::binary());
    tool.args(["ping", "--timeout", "5", &format!("127.0.0.1:{}", server.port)]);
    let output = tool.env_remove("REDISCLI_AUTH").output().expect("failed to run the tool");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("MASTERDOWN"), "{error}");
}

#[test]
fn merge_acl_follows_the_declared_users_and_keeps_the_saved_ones() {
    let dir = std::env::temp_dir().join(format!("tsubame-merge-acl-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("the temporary directory should be writable");
    let (aclfile, declared) = (dir.join("users.acl"), dir.join("declared.acl"));
    let merge = |users: &str| {
        std::fs::write(&declared, users).expect("the file should be writable");
        run(&format!("merge-acl {} {}", aclfile.display(), declared.display())).0
    };
    assert_eq!(merge("user app on >one +ping\nuser old on >one +ping"), Some(0));
    let path = aclfile.display().to_string();
    let mut server = Server::start(&["--aclfile", &path, "--requirepass", "one"]);
    let save = [
        ("AUTH old one", "+OK"),
        ("AUTH default one", "+OK"),
        ("ACL SETUSER own on >one", "+OK"),
        ("ACL SAVE", "+OK"),
    ];
    assert_replies(&mut server.client(), &save);
    let before = std::fs::read(&aclfile).expect("the file should exist");
    assert_eq!(merge("user app on +nonsense"), Some(1));
    assert_eq!(std::fs::read(&aclfile).expect("the file should exist"), before);
    assert_eq!(merge("user app on >two +ping\nuser default on nopass +@all"), Some(0));
    server.kill();
    server.start_again(&["--aclfile", &path, "--requirepass", "two"]);
    let accepts = |login: &&str| call(&mut server.client(), &format!("AUTH {login}")) == "+OK";
    let logins = ["default one", "default two", "app one", "app two", "old one", "own one"];
    let accepted: Vec<&str> = logins.into_iter().filter(accepts).collect();
    assert_eq!(accepted, ["default two", "app two", "own one"]);
    std::fs::remove_dir_all(dir).expect("the directory should exist");
}

#[test]
fn check_aof_behaves_like_the_valkey_tool_under_its_name() {
    let usage = "Usage: valkey-check-aof [--fix|--truncate-to-timestamp $timestamp] \
                 <file.manifest|file.aof>\n";
    for line in ["", "--fix", "a b", "--fix --truncate-to-timestamp 1 a"] {
        assert_eq!(run_as("valkey-check-aof", line), (Some(1), usage.to_owned(), String::new()));
    }
    let (code, report, _) = run_as("valkey-check-aof", "--fix /dev/null");
    assert!(code == Some(0) && report.ends_with("AOF /dev/null is empty\n"), "{report}");
}

#[test]
fn cluster_with_a_password_forms_without_primaryauth() {
    let options = "--cluster-enabled yes --requirepass pw --repl-diskless-sync-delay 0";
    let nodes = [(); 2].map(|()| Server::start(&Vec::from_iter(options.split(' '))));
    let line = format!("cluster create 127.0.0.1:{} 127.0.0.1:{}", nodes[0].port, nodes[1].port);
    let (code, _, error) = run(&line);
    assert_eq!(code, Some(0), "{error}");
}

#[test]
fn allow_empty_password_changes_the_default_of_protected_mode() {
    let explicit = &["--protected-mode", "yes"][..];
    for (value, options, mode) in
        [("yes", &[][..], "no"), ("no", &[], "yes"), ("yes", explicit, "yes")]
    {
        let server = Server::start_with_env(options, &[("ALLOW_EMPTY_PASSWORD", value.to_owned())]);
        let reply = call(&mut server.client(), "CONFIG GET protected-mode");
        assert_eq!(reply, format!(r#"["protected-mode", "{mode}"]"#));
    }
}
