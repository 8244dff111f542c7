//! The harness for the concurrency tests: runs concurrent clients and records their history.

use std::fmt::{self, Write as _};
use std::process::Command as Process;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::support::{Client, Reply, Server, encode};

/// Maximum number of calls in an excerpt.
const EXCERPT_CALLS: usize = 12;
/// Maximum number of characters shown of a command or a reply.
const EXCERPT_CHARS: usize = 160;

/// The arguments of a command, including its name.
pub(super) type Command = Vec<String>;

/// Builds a [`Command`] from values that implement `Display`.
macro_rules! command {
    ($($word:expr),+ $(,)?) => { vec![$($word.to_string()),+] };
}
pub(super) use command;

/// Builds a command whose arguments are keys, such as MGET.
pub(super) fn with_keys(name: &str, keys: &[String]) -> Command {
    [&[name.to_owned()], keys].concat()
}

/// A command and its reply, with the times at which it was sent and the reply was read.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) started: Duration,
    pub(super) ended: Duration,
    pub(super) args: Command,
    pub(super) reply: Reply,
}

impl Call {
    /// Returns `true` if the two calls overlap in time.
    pub(super) fn overlaps(&self, other: &Call) -> bool {
        self.started <= other.ended && other.started <= self.ended
    }
}

impl fmt::Display for Call {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |time: Duration| time.as_secs_f64() * 1000.0;
        write!(out, "{:9.3} to {:9.3} ms, ", millis(self.started), millis(self.ended))?;
        write!(out, "client {}: {} → ", self.client, truncate(&self.args.join(" ")))?;
        out.write_str(&truncate(&self.reply.to_string()))
    }
}

fn truncate(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats calls, one per line, in the order in which they started.
pub(super) fn excerpt<'c>(calls: impl IntoIterator<Item = &'c Call>) -> String {
    let mut calls: Vec<&Call> = calls.into_iter().collect();
    calls.sort_by_key(|call| call.started);
    let mut text = String::new();
    for call in calls.iter().take(EXCERPT_CALLS) {
        let _ = writeln!(text, "{call}");
    }
    if calls.len() > EXCERPT_CALLS {
        let _ = writeln!(text, "and {} more at that time", calls.len() - EXCERPT_CALLS);
    }
    text
}

/// Returns all bulk strings in a reply, including those in nested arrays.
pub(super) fn bulk_strings(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(text) => vec![String::from_utf8_lossy(text).into_owned()],
        Reply::Array(items) => items.iter().flat_map(bulk_strings).collect(),
        _ => Vec::new(),
    }
}

/// Formats `target` together with the overlapping calls that contain one of `args`.
pub(super) fn excerpt_around(history: &[Call], target: &Call, args: &[String]) -> String {
    let is_related = |call: &&Call| {
        call.overlaps(target) && call.args.iter().any(|word| args.contains(word))
            || std::ptr::eq(*call, target)
    };
    excerpt(history.iter().filter(is_related))
}

/// The result of checking a round.
#[derive(Debug)]
pub(super) struct Verdict {
    /// What was checked, such as `sums`.
    subject: &'static str,
    checked: usize,
    violations: usize,
    /// A description of the first violation, with the calls that show it.
    first_violation: String,
}

impl Verdict {
    pub(super) fn new(subject: &'static str) -> Self {
        Verdict { subject, checked: 0, violations: 0, first_violation: String::new() }
    }

    /// Records one checked item. If the item is wrong, `violation` produces its description.
    pub(super) fn record(&mut self, violation: Option<impl FnOnce() -> String>) {
        self.checked += 1;
        if let Some(describe) = violation {
            self.violations += 1;
            if self.violations == 1 {
                self.first_violation = describe();
            }
        }
    }
}

/// One run of the clients against a server, with one seed.
pub(super) struct Round<'s> {
    pub(super) server: &'s Server,
    seed: u64,
    start: Instant,
    /// The time at which the clients stop, unless they finish earlier.
    end: Instant,
}

/// One client of a round.
pub(super) struct Actor<'r> {
    pub(super) number: usize,
    pub(super) socket: Client,
    round: &'r Round<'r>,
    history: Vec<Call>,
}

impl Round<'_> {
    /// Runs `count` clients concurrently, each with its own thread, connection and random number
    /// generator. Returns their histories, concatenated in client order.
    pub(super) fn run_clients(
        &self,
        count: usize,
        body: impl Fn(&mut Actor<'_>, &mut StdRng) + Sync,
    ) -> Vec<Call> {
        let (ready, body) = (Barrier::new(count), &body);
        let run = |number: usize| {
            let mut actor =
                Actor { number, socket: self.server.client(), round: self, history: Vec::new() };
            let mut rng = StdRng::seed_from_u64(self.seed << 8 | number as u64);
            ready.wait();
            body(&mut actor, &mut rng);
            actor.history
        };
        std::thread::scope(|scope| {
            let run = &run;
            let threads: Vec<_> =
                (0..count).map(|number| scope.spawn(move || run(number))).collect();
            let all = threads.into_iter().map(|thread| thread.join());
            all.collect::<Result<Vec<_>, _>>().unwrap_or_else(|panic| {
                println!("server log:\n{}", self.server.log());
                std::panic::resume_unwind(panic)
            })
        })
        .concat()
    }
}

impl Actor<'_> {
    /// Returns up to `count` step numbers. Stops early when the time is up, but not before the
    /// first step.
    pub(super) fn steps(&self, count: usize) -> impl Iterator<Item = usize> + use<> {
        let end = self.round.end;
        (0..count).take_while(move |step| *step == 0 || Instant::now() < end)
    }

    /// Sends commands as one pipeline, then records and returns the calls.
    pub(super) fn pipeline(&mut self, commands: Vec<Command>) -> &[Call] {
        self.pipeline_in_chunks(1, commands)
    }

    /// Sends one command, records it and returns its reply.
    pub(super) fn call(&mut self, args: Command) -> &Reply {
        &self.pipeline(vec![args])[0].reply
    }

    /// Sends a pipeline split into `chunks` writes at arbitrary byte offsets, and records the
    /// calls. Panics on any error reply other than `UNBLOCKED`.
    pub(super) fn pipeline_in_chunks(&mut self, chunks: usize, commands: Vec<Command>) -> &[Call] {
        let started = self.send(chunks, &commands);
        let first = self.history.len();
        for args in commands {
            let reply = self.socket.read().expect("the server replies");
            self.record(started, args, reply);
            let call = &self.history[self.history.len() - 1];
            let is_unexpected = |text: &[u8]| !text.starts_with(b"UNBLOCKED");
            assert!(!matches!(&call.reply, Reply::Error(text) if is_unexpected(text)), "{call}");
        }
        &self.history[first..]
    }

    /// Sends a pipeline and reads up to the reply `last`. Records everything received as the reply
    /// of a single call.
    pub(super) fn pipeline_until(&mut self, last: &Reply, commands: &[Command]) {
        let started = self.send(1, commands);
        let mut replies = Vec::new();
        while replies.last() != Some(last) {
            replies.push(self.socket.read().expect("the server replies"));
        }
        self.record(started, commands.join(&";".to_owned()), Reply::Array(replies));
    }

    fn send(&mut self, chunks: usize, commands: &[Command]) -> Duration {
        let mut request = Vec::new();
        commands.iter().for_each(|args| encode(&mut request, args));
        let started = self.now();
        for chunk in request.chunks(request.len().div_ceil(chunks)) {
            self.socket.send_raw(chunk).expect("the server accepts the requests");
        }
        started
    }

    /// Returns the time since the round started.
    pub(super) fn now(&self) -> Duration {
        self.round.start.elapsed()
    }

    /// Records a reply that was just read, possibly on another connection.
    pub(super) fn record(&mut self, started: Duration, args: Command, reply: Reply) {
        let ended = self.now();
        self.history.push(Call { client: self.number, started, ended, args, reply });
    }

    /// Closes the connection and opens a new one.
    pub(super) fn reconnect(&mut self) {
        self.socket = self.round.server.client();
    }
}

fn env_number(name: &str) -> Option<f64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Starts the server under test with `threads` threads. For Valkey, these are I/O threads.
fn start(threads: usize, options: &[&str]) -> Server {
    let version = Process::new(Server::binary()).arg("--version").output();
    let version = version.expect("the server under test runs").stdout;
    let threads = threads.to_string();
    let threading: &[&str] = match version.starts_with(b"Tsubame") {
        // Migration would gather the clients of a key on one worker, where they cannot race.
        true => &["--threads", &threads, "--connection-migration", "no"],
        false => &["--io-threads", &threads],
    };
    // Valkey checks timeouts on its timer, so raise `hz`.
    Server::start(&[threading, &["--hz", "500"], options].concat())
}

/// Runs rounds against servers with 1, 2 and 4 threads until the time is up. Panics at the first
/// round with a violation.
pub(super) fn run_rounds(options: &[&str], round: impl Fn(&Round<'_>) -> Verdict) {
    let seconds = env_number("TSUBAME_EXACTNESS_SECONDS").unwrap_or(1.0);
    let mut seed = env_number("TSUBAME_EXACTNESS_SEED")
        .map_or_else(|| u64::from(rand::random::<u32>()), |seed| seed as u64);
    let mut checked = 0;
    // More threads allow more interleavings, so they get more time. On a loaded machine the time
    // may be up before the clients start. If nothing was checked, retry with more time.
    for (threads, time_factor) in [(1, 1.0), (2, 1.0), (4, 1.0), (4, 8.0), (4, 64.0)] {
        if time_factor > 1.0 && checked > 0 {
            break;
        }
        let server = start(threads, options);
        let time = Duration::from_secs_f64(seconds * time_factor * threads as f64 / 7.0);
        let end = Instant::now() + time;
        let mut is_done = false;
        while !is_done {
            let mut client = server.client();
            // Also clears what the server has learned about the keys of each script.
            client.call(&["SCRIPT", "FLUSH"]);
            client.call(&["FLUSHALL"]);
            let verdict = round(&Round { server: &server, seed, start: Instant::now(), end });
            assert!(
                verdict.violations == 0,
                "{threads} threads, seed {seed}: {} of {} {} are wrong, first violation:\n{}",
                verdict.violations,
                verdict.checked,
                verdict.subject,
                verdict.first_violation
            );
            checked += verdict.checked;
            seed += 1;
            is_done = Instant::now() >= end;
        }
    }
    assert!(checked > 0, "nothing was checked");
}
