//! Compares the process with that of Redis 8.8: its signals, name, title, PID file and exit codes,
//! and the files that it accepts. Both programs are started through a link named `redis-server`.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::libc;

use crate::support::commands::{call, info};
use crate::support::{Client, Server, free_port, redis, wait_until};

/// Lines that are added to the configuration file.
const CONFIGS: &[&str] = &[
    " # comment\r\n\r\nHZ 5\r\nmaxmemory 1GB\nsave\nslaveof no one\ninclude none*",
    "list-max-ziplist-entries 5\nlua-replicate-commands yes\nio-threads-do-reads yes",
    "hz 5 # comment",
    "requirepass \"open",
    "unknown 1",
    "include none",
    "dir none",
    "logfile none/log",
    "pidfile none/pid",
    "unixsocket none/socket",
    "aclfile none",
    "port 0",
    "user a on +unknown",
    "cluster-enabled yes",
    "set-proc-title no",
    "proc-title-template \"{title} {config-file} {port} {tls-port}\"",
    "proc-title-template {unknown}",
];

const ACL_FILES: &[&str] = &[
    "",
    "# comment\r\n\n \t#user b on\nuser a  on (+get ~a)\r\n#",
    "user a on # comment",
    "user\ta on",
    "user a\nuser a",
];

const RDB_FILES: &[&[u8]] = &[b"", b"REDIS0009\xff\0\0\0\0\0\0\0\0more", b"REDIS0009\xffchecksum"];

/// Each tail follows one command, and is loaded with each of [`AOF_CONFIGS`].
const AOF_TAILS: &[&[u8]] = &[
    &[0; 99],
    &[0; 100],
    b"damage\r\n*1\r\n$8\r\nFLUSHALL\r\n",
    b"*2\r\n$3\r\nDEL\r\n$1",
    b"*1\r\n$5\r\nMULTI\r\n*1\r\n$8\r\nFLUSHALL\r\n\0\0",
    b"*1\r\n$7\r\nUNKNOWN\r\n",
];
const AOF_CONFIGS: &[&str] = &["", "aof-load-corrupt-tail-max-size 100\naof-load-truncated no"];

/// The signals after which the server runs on. SIGCONT follows those that suspend it.
const SURVIVED_SIGNALS: &[i32] = &[
    libc::SIGHUP,
    libc::SIGUSR2,
    libc::SIGPIPE,
    libc::SIGALRM,
    libc::SIGCHLD,
    libc::SIGURG,
    libc::SIGWINCH,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGCONT,
];

/// Two signals cannot be caught. SIGXFSZ ends Redis, whereas Tsubame reports a write error.
const OMITTED_SIGNALS: &[i32] = &[libc::SIGKILL, libc::SIGSTOP, libc::SIGXFSZ];

/// Runs a server, and returns what must be equal for both programs.
type Scenario = fn(&mut Process) -> String;

const SCENARIOS: &[(&str, Scenario)] = &[
    ("--version", |it| it.version("--version")),
    ("-v", |it| it.version("-v")),
    // Redis prints its help as an error, with status 1.
    ("--help", |it| it.run("--help").1.contains("Usage: ").to_string()),
    ("option without a value", |it| it.run("--port").0),
    ("missing file", |it| it.run("none.conf").0),
    ("SHUTDOWN", |it| it.start("unixsocket socket").shut_down()),
    ("SHUTDOWN NOSAVE", |it| it.start("").send("SHUTDOWN NOSAVE").wait_for_exit()),
    ("daemon", |it| it.start_daemon("conf")),
    ("daemon with standard input", |it| it.start_daemon("- <conf")),
    ("daemon with a pipe", |it| it.start_daemon("<(cat conf)")),
    ("DEBUG RESTART", |it| {
        it.start("enable-debug-command yes").send("DEBUG RESTART");
        wait_until("the server restarts", || it.read("log").matches(READY).count() == 2);
        it.describe()
    }),
    ("title of a Unix socket", |it| it.start("port 0\nunixsocket socket").proc_file("cmdline")),
    ("title after CONFIG SET", |it| {
        let mut client = it.start("").client();
        it.port = free_port();
        call(&mut client, &format!("CONFIG SET port {}", it.port)) + &it.describe()
    }),
    ("port in use", |it| {
        let (status, _) = it.start("").run("conf");
        format!("{status}, PID file: {}", it.dir.join("pid").exists())
    }),
    ("supervised without a supervisor", |it| {
        info(&mut it.start("supervised systemd").client(), "server", "process_supervised")
    }),
];

const READY: &str = "Ready to accept connections";

#[test]
#[ignore = "needs Redis 8.8"]
fn process_agrees_against_reference() {
    let mut differences = Vec::new();
    let mut compare = |name: &str, observe: &dyn Fn(&mut Process) -> String| {
        let [theirs, ours] = [redis(), Server::binary()].map(|program| {
            let process = &mut Process::new(&program, name);
            let text = observe(process).replace(&*process.dir.to_string_lossy(), "DIR");
            text.replace(&process.port.to_string(), "PORT")
        });
        if ours != theirs {
            differences.push(format!("{name:?}\n  Redis:   {theirs}\n  Tsubame: {ours}"));
        }
    };
    SCENARIOS.iter().for_each(|(name, scenario)| compare(name, scenario));
    CONFIGS.iter().for_each(|lines| compare(lines, &|it| it.outcome(lines)));
    for file in ACL_FILES {
        compare(file, &|it| it.write("acl", file).outcome("aclfile acl"));
        compare(&format!("ACL LOAD of {file}"), &|it| {
            it.write("acl", "user old").start("aclfile acl").write("acl", file);
            call(&mut it.client(), "ACL LOAD")[..3].to_owned() + &it.describe()
        });
    }
    for file in RDB_FILES {
        compare(&file.escape_ascii().to_string(), &|it| it.write("dump.rdb", file).outcome(""));
    }
    for tail in AOF_TAILS {
        let file = [b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n", *tail].concat();
        for lines in AOF_CONFIGS {
            compare(&format!("{} with {lines}", tail.escape_ascii()), &|it| {
                it.write("appendonly.aof", &file).outcome(&format!("appendonly yes\n{lines}"))
            });
        }
    }
    let fatal = (1..32).chain([libc::SIGRTMIN(), libc::SIGRTMAX()]);
    let fatal = fatal.filter(|it| !SURVIVED_SIGNALS.contains(it) && !OMITTED_SIGNALS.contains(it));
    for is_loading in [false, true] {
        compare(&format!("survived signals, loading: {is_loading}"), &|it| {
            it.start_for_signals(is_loading).signal(SURVIVED_SIGNALS);
            info(&mut it.client(), "persistence", "loading") + &it.shut_down()
        });
        for signal in fatal.clone() {
            compare(&format!("signal {signal}, loading: {is_loading}"), &|it| {
                let before = it.start_for_signals(is_loading).read("dump.rdb");
                let exit = it.signal(&[signal]).wait_for_exit();
                format!("{exit}, saved: {}", it.read("dump.rdb") != before)
            });
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// One program in a temporary directory. Unlike a [`Server`], it may fail to start or daemonize.
struct Process {
    label: String,
    dir: PathBuf,
    port: u16,
    child: Option<Child>,
    /// The ID of the running server. For a daemon, it is not that of `child`.
    pid: Option<String>,
}

impl Process {
    fn new(program: &Path, case: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("tsubame-process-{:x}", rand::random::<u64>()));
        fs::create_dir(&dir).expect("the temporary directory is writable");
        std::os::unix::fs::symlink(program, dir.join("redis-server")).expect("a new link");
        let label = format!("{} in {case:?}", program.display());
        Self { label, dir, port: free_port(), child: None, pid: None }
    }

    fn write(&mut self, name: &str, content: impl AsRef<[u8]>) -> &mut Self {
        fs::write(self.dir.join(name), content).expect("the directory is writable");
        self
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join(name)).unwrap_or_default()).into_owned()
    }

    fn proc_file(&self, name: &str) -> String {
        let pid = self.pid.as_ref().expect("the server runs");
        self.read(&format!("/proc/{pid}/{name}")).trim_end_matches(['\0', '\n', ' ']).to_owned()
    }

    fn command(&self, args: &str) -> Command {
        // Under `nohup`, the server would inherit an ignored signal.
        let script = format!("ulimit -c 0; exec env --default-signal ./redis-server {args}");
        let mut command = Command::new("bash");
        command.args(["-c", &script]).env_remove("NOTIFY_SOCKET");
        command.current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    /// Returns the exit status and the output.
    fn run(&self, args: &str) -> (String, String) {
        let output = self.command(&format!("{args} 2>&1")).output().expect("bash runs");
        (output.status.to_string(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Omits the patch version and the values that describe the build.
    fn version(&self, option: &str) -> String {
        let (status, line) = self.run(option);
        let names: Vec<_> = line.split(' ').map(|word| word.split('=').next()).collect();
        format!("{status} {names:?} {:?}", line.split('.').take(2).collect::<Vec<_>>())
    }

    fn configure(&mut self, lines: &str) -> &mut Self {
        let common = "bind 127.0.0.1\npidfile pid\ncrash-memcheck-enabled no";
        self.write("conf", format!("port {}\n{common}\n{lines}", self.port))
    }

    fn spawn(&mut self, lines: &str) {
        let log = File::create(self.dir.join("log")).expect("the directory is writable");
        let child = self.configure(lines).command("conf 2>&1").stdout(log).spawn();
        self.pid = Some(self.child.insert(child.expect("bash runs")).id().to_string());
    }

    /// Waits until the server is ready or has exited.
    fn start(&mut self, lines: &str) -> &mut Self {
        self.spawn(lines);
        wait_until("the start ends", || self.read("log").contains(READY) || self.exit().is_some());
        self
    }

    fn outcome(&mut self, lines: &str) -> String {
        self.start(lines).exit().unwrap_or_else(|| self.describe())
    }

    fn start_for_signals(&mut self, is_loading: bool) -> &mut Self {
        if !is_loading {
            return self.start("");
        }
        // The load would take minutes. Redis serves its clients after each value of 1 KiB.
        let value = "v".repeat(1024);
        let keys: String = (0..2000).map(|key| format!("\0\x04{key:04}\x44\0{value}")).collect();
        self.write("dump.rdb", [b"REDIS0009", keys.as_bytes(), b"\xff", &[0; 8]].concat());
        self.spawn("key-load-delay 50000\nloading-process-events-interval-bytes 1024");
        wait_until("the server listens", || Client::connect(self.port).is_ok());
        assert_eq!(info(&mut self.client(), "persistence", "loading"), "1");
        self
    }

    fn start_daemon(&mut self, source: &str) -> String {
        // These options keep a daemon that has lost its configuration within reach.
        let options =
            format!("--daemonize yes --logfile log --bind 127.0.0.1 --port {}", self.port);
        let (status, _) = self.configure("user a").run(&format!("{source} {options}"));
        wait_until("the daemon is ready", || self.read("log").contains(READY));
        self.pid = Some(info(&mut self.client(), "server", "process_id"));
        let leads_session = self.proc_file("stat").split(' ').nth(5) == self.pid.as_deref();
        let description = self.signal(&[libc::SIGHUP]).describe();
        self.signal(&[libc::SIGTERM]);
        wait_until("the PID file is removed", || !self.dir.join("pid").exists());
        self.pid = None;
        format!("{status}, leads its session: {leads_session}, {description}")
    }

    fn client(&self) -> Client {
        Client::connect(self.port).expect("the server runs")
    }

    /// Sends a command that closes the connection.
    fn send(&mut self, line: &str) -> &mut Self {
        let mut client = self.client();
        client.send_raw(format!("{line}\r\n").as_bytes()).expect("the server runs");
        client.read().expect_err("the connection closes");
        self
    }

    fn shut_down(&mut self) -> String {
        self.send("SHUTDOWN").wait_for_exit()
    }

    fn signal(&mut self, signals: &[i32]) -> &mut Self {
        for signal in signals {
            let kill = Command::new("kill").arg(format!("-{signal}")).args(&self.pid).status();
            kill.expect("kill runs");
        }
        self
    }

    fn describe(&self) -> String {
        let data = ["DBSIZE", "ACL USERS"].map(|line| call(&mut self.client(), line));
        let has_pid_file = self.read("pid").strip_suffix('\n') == self.pid.as_deref();
        // After a restart, the title of Redis has an absolute path.
        let title = self.proc_file("cmdline");
        let title = title.split_once("redis-server").map(|(_, rest)| rest);
        format!("{}, {title:?}, PID file: {has_pid_file}, {data:?}", self.proc_file("comm"))
    }

    fn exit(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().expect("the server is a child process")?;
        self.pid = None;
        Some(format!("status {:?}, signal {:?}", status.code(), status.signal()))
    }

    /// Returns the exit status, and the files that remain.
    fn wait_for_exit(&mut self) -> String {
        wait_until("the server exits", || self.exit().is_some());
        let mut files = vec!["pid", "socket", "dump.rdb"];
        files.retain(|name| self.dir.join(name).exists());
        format!("{:?}, {files:?}", self.exit())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("Log of {}:\n{}", self.label, self.read("log"));
        }
        if self.pid.is_some() {
            self.signal(&[libc::SIGKILL]);
        }
        let _ = self.child.as_mut().map(Child::wait);
        let _ = fs::remove_dir_all(&self.dir);
    }
}
