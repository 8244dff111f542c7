//! Helpers that hold key locks for as long as a test needs, and that queue commands behind them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::commands::{call, info};
use crate::support::{Client, Server, wait_until};

/// Lua code that takes several time slices, also in a release build.
pub(crate) const SPIN: &str = "for i = 1, 500000 do end";

/// The way in which Lua code is sent to the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Eval,
    Function,
    /// An `EVAL` inside `MULTI`.
    Exec,
}

pub(crate) const FORMS: [Form; 3] = [Form::Eval, Form::Function, Form::Exec];

/// A client whose script runs until the test signals it.
///
/// The signal is a subscription to a channel, which needs no key and stays visible if the script is
/// restarted. The script reports its progress in the server log, which is not transactional.
pub(crate) struct Holder<'a> {
    server: &'a Server,
    pub(crate) client: Client,
    pub(crate) id: String,
    /// The name of the channel and of the function.
    name: String,
    form: Form,
    subscriber: Option<Client>,
}

impl<'a> Holder<'a> {
    /// Connects the client, but sends no script.
    pub(crate) fn connect(server: &'a Server) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("holder_{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let mut client = server.client();
        let id = client_id(&mut client);
        Self { server, client, id, name, form: Form::Eval, subscriber: None }
    }

    /// Starts a script that reads and locks `key`, and replies with nil.
    pub(crate) fn lock(server: &'a Server, key: &str) -> Self {
        Self::start(server, Form::Eval, &[key], "redis.call('exists', KEYS[1])", "")
    }

    /// Starts a script, and returns when it has run `before`. It runs `after` on the signal.
    pub(crate) fn start(
        server: &'a Server,
        form: Form,
        keys: &[&str],
        before: &str,
        after: &str,
    ) -> Self {
        let mut holder = Self::connect(server);
        holder.send(form, keys, before, after);
        holder.wait_until_running();
        holder
    }

    /// Returns Lua code that loops until the signal. It logs a line after several time slices.
    pub(crate) fn wait_loop(&self) -> String {
        let name = &self.name;
        format!(
            "local polls = 0 while redis.call('pubsub', 'numsub', '{name}')[2] == 0 do \
             for i = 1, 2000 do end polls = polls + 1 \
             if polls == 200 then redis.log(redis.LOG_WARNING, '{name} is running') end end"
        )
    }

    /// Like [`Holder::start`], but does not wait for the script. Loading a function waits for
    /// the scripts that are already running.
    pub(crate) fn send(&mut self, form: Form, keys: &[&str], before: &str, after: &str) {
        let (name, count) = (self.name.as_str(), keys.len().to_string());
        let script = format!("{before} {} {after}", self.wait_loop());
        let eval = [&["EVAL", &script, &count], keys].concat();
        self.form = form;
        let request = match form {
            Form::Eval => eval,
            Form::Function => {
                let library = format!(
                    "#!lua name={name}\n\
                     redis.register_function('{name}', function(KEYS) {script} end)"
                );
                let reply = self.client.call(&["FUNCTION", "LOAD", &library]);
                assert_eq!(reply.to_string(), format!("\"{name}\""));
                [&["FCALL", name, &count], keys].concat()
            }
            Form::Exec => {
                assert_eq!(call(&mut self.client, "MULTI"), "+OK");
                assert_eq!(self.client.call(&eval).to_string(), "+QUEUED");
                vec!["EXEC"]
            }
        };
        self.client.send(&request).expect("sent");
    }

    /// Returns `true` once the script has been in its loop for several time slices.
    pub(crate) fn has_started(&self) -> bool {
        let log = std::fs::read_to_string(self.server.dir().join("server.log"));
        log.is_ok_and(|log| log.contains(&format!("{} is running", self.name)))
    }

    pub(crate) fn wait_until_running(&self) {
        wait_until("the script runs", || self.has_started());
    }

    /// Lets the script leave its loop.
    pub(crate) fn signal(&mut self) {
        if self.subscriber.is_none() {
            let mut subscriber = self.server.client();
            let reply = subscriber.call(&["SUBSCRIBE", &self.name]).to_string();
            assert!(reply.starts_with("[\"subscribe\""), "{reply}");
            self.subscriber = Some(subscriber);
        }
    }

    /// Signals the script and returns its reply, without the enclosing array of [`Form::Exec`].
    pub(crate) fn release(&mut self) -> String {
        self.signal();
        let reply = read(&mut self.client);
        let inner = reply.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        inner.filter(|_| self.form == Form::Exec).unwrap_or(&reply).to_owned()
    }
}

/// Starts a server on which no script becomes busy, unless `options` lower the threshold. Its
/// connections stay on their workers, so that clients of the same key can race.
pub(crate) fn start_server(threads: &str, options: &[&str]) -> Server {
    eprintln!("starting a server with {threads} threads");
    let defaults = ["--enable-debug-command", "yes", "--busy-reply-threshold", "600000"];
    Server::start(
        &[&["--threads", threads, "--connection-migration", "no"], &defaults[..], options].concat(),
    )
}

/// Runs `test` on a server with one worker and on a server with two.
pub(crate) fn with_servers(options: &[&str], test: impl Fn(&Server)) {
    for threads in ["1", "2"] {
        test(&start_server(threads, options));
    }
}

/// Returns the next reply as text.
#[track_caller]
pub(crate) fn read(client: &mut Client) -> String {
    client.read().expect("a reply").to_string()
}

pub(crate) fn client_id(client: &mut Client) -> String {
    call(client, "CLIENT ID").trim_start_matches(':').to_owned()
}

/// Returns how often the workers have parked a connection.
pub(crate) fn parked_count(client: &mut Client) -> usize {
    let page = call(client, "INFO threads");
    let counts =
        page.split(",parked=").skip(1).map(|rest| rest.split(',').next()?.parse::<usize>().ok());
    counts.sum::<Option<usize>>().expect("numeric counters")
}

/// Sends a command on a new connection. Returns when the server has replied or has begun to
/// process the command.
pub(crate) fn submit(server: &Server, args: &[&str]) -> Client {
    let (mut client, mut observer) = (server.client(), server.client());
    let list = format!("CLIENT LIST ID {}", client_id(&mut client));
    client.send(args).expect("sent");
    wait_until("the server receives the command", || {
        client.has_reply() || !call(&mut observer, &list).contains("cmd=client|id ")
    });
    client
}

/// Sends a command that must wait. Returns its connection and client ID when it is parked.
#[track_caller]
pub(crate) fn park_with_id(server: &Server, args: &[&str]) -> (Client, String) {
    let (mut client, mut observer) = (server.client(), server.client());
    let id = client_id(&mut client);
    let before = parked_count(&mut observer);
    client.send(args).expect("sent");
    wait_until("the command is parked", || {
        client.has_reply()
            || !call(&mut observer, &format!("CLIENT LIST ID {id}")).contains("cmd=client|id ")
                && parked_count(&mut observer) > before
    });
    assert!(!client.has_reply(), "{args:?} did not wait: {}", read(&mut client));
    (client, id)
}

#[track_caller]
pub(crate) fn park(server: &Server, args: &[&str]) -> Client {
    park_with_id(server, args).0
}

/// Gives the server up to 100 ms for something that it may do but need not do. The result of a test
/// on a correct server must not depend on whether it happens.
pub(crate) fn allow_time_for(mut has_happened: impl FnMut() -> bool) {
    for _ in 0..20 {
        if has_happened() {
            return;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub(crate) fn wait_for_bgsave(client: &mut Client) {
    wait_until("the snapshot ends", || {
        info(client, "persistence", "rdb_bgsave_in_progress") == "0"
    });
    assert_eq!(info(client, "persistence", "rdb_last_bgsave_status"), "ok");
}

/// Adds `count` members to a set. Reading 20,000 or more is an expensive command.
pub(crate) fn fill_set(client: &mut Client, key: &str, count: usize) {
    for first in (0..count).step_by(1000) {
        let members = (first..count.min(first + 1000)).map(|n| format!("m{n}"));
        let args: Vec<String> = ["SADD".into(), key.into()].into_iter().chain(members).collect();
        assert!(client.call(&args).to_string().starts_with(':'));
    }
}
