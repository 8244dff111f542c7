//! Measures how the throughput grows with the number of workers, without a network or a load
//! generator. See `docs/internals/scaling.md`.
//!
//! `cargo bench --bench scaling [-- [WORKERS]... [--SETTING VALUE]...]`
//!
//! Each measurement is a new process with the real server. Its connections replay pipelines from
//! memory, and a thread discards the log.
#![expect(clippy::print_stdout, reason = "the table is the result")]

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tsubame::dispatch::{Executor, under_barrier};
use tsubame::server::{RejectReason, Server};
use tsubame::session::Message;
use tsubame::{app, cli, commands};
use tsubame_storage::oplog::Oplog;
use tsubame_storage::stats::WorkerStats;
use tsubame_transport::socket::{Socket, SyntheticSocket};

#[path = "support/request.rs"]
mod request;

#[global_allocator]
static ALLOCATOR: tsubame_base::sys::Allocator = tsubame_base::sys::Allocator;

const KEYS: usize = 1_000_000;
const VALUE: &str = "a value of 32 bytes, as a string";
const DEPTH: usize = 16;
const CONNECTIONS_PER_WORKER: usize = 16;
/// The requests of a worker repeat after this many, which is too many for its caches.
const REQUESTS_PER_WORKER: usize = 1 << 20;

/// The commands in a window with several workers, which share one append to the log.
const WINDOW: usize = 8;
const APPENDS: usize = 500_000;

const ROUNDS: usize = 5;
const WARM_UP: Duration = Duration::from_millis(300);
const DURATION: Duration = Duration::from_secs(1);

/// Names the command and the number of workers in a process that makes one measurement.
const CELL_VARIABLE: &str = "TSUBAME_SCALING_CELL";

fn main() {
    let mut counts: Vec<_> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let first_setting = counts.iter().position(|arg| arg.starts_with("--"));
    let settings = counts.split_off(first_setting.unwrap_or(counts.len()));
    if let Ok(cell) = std::env::var(CELL_VARIABLE) {
        let (command, workers) = cell.split_once(' ').expect("the cell has two words");
        return run_server(command.to_owned(), workers, settings);
    }
    let parse = |count: &String| count.parse().expect("the arguments are numbers of workers");
    let mut counts: Vec<usize> = counts.iter().map(parse).collect();
    if counts.is_empty() {
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        counts = (0..).map(|bits| 1 << bits).take_while(|count| *count < cpus).collect();
        counts.push(cpus);
    }
    println!(
        "workers  million GET/s  speedup  million SET/s  speedup  ns per logged write, serial"
    );
    let measure_count = |&workers: &usize| {
        let rate = |command| measure_in_child(command, workers, &settings);
        [rate("GET"), rate("SET"), serial_append_ns(workers)]
    };
    let rounds: Vec<Vec<_>> =
        (0..ROUNDS).map(|_| counts.iter().map(measure_count).collect()).collect();
    let median = |row: usize, column: usize| {
        let mut figures: Vec<f64> = rounds.iter().map(|round| round[row][column]).collect();
        figures.sort_by(f64::total_cmp);
        figures[ROUNDS / 2]
    };
    for (row, workers) in counts.iter().enumerate() {
        let [get, set, serial_ns] = [0, 1, 2].map(|column| median(row, column));
        let (get_speedup, set_speedup) = (get / median(0, 0), set / median(0, 1));
        println!(
            "{workers:7} {get:14.2} {get_speedup:8.2} {set:14.2} {set_speedup:8.2} {serial_ns:28.1}"
        );
    }
}

/// Returns millions of commands per second.
fn measure_in_child(command: &str, workers: usize, settings: &[String]) -> f64 {
    let mut child = Command::new(std::env::current_exe().expect("the benchmark has a path"));
    child.args(settings).env(CELL_VARIABLE, format!("{command} {workers}"));
    let output = child.output().expect("failed to start the benchmark");
    let figure = String::from_utf8_lossy(&output.stdout).lines().last().map(str::parse);
    figure.and_then(Result::ok).unwrap_or_else(|| panic!("the measurement failed: {output:?}"))
}

/// Runs a server, and prints the result of [`measure`].
fn run_server(command: String, workers: &str, settings: Vec<String>) {
    let dir = std::env::temp_dir().join(format!("tsubame-scaling-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("failed to create the server's directory");
    std::env::set_current_dir(&dir).expect("the directory exists");
    let options = format!("--threads {workers} --port 0 --unixsocket socket --save ");
    let options = options.split(' ').chain(["--connection-migration", "no"]);
    let args: Vec<_> = options.chain(settings.iter().map(String::as_str)).map(Vec::from).collect();
    commands::value_types::register(&[]);
    let startup = cli::start(&args, &commands::is_declared).expect("the settings are valid");
    let on_start = |server: &Arc<Server>| {
        let server = server.clone();
        thread::spawn(move || {
            let rate = measure(&server, &command);
            println!("{rate}");
            let _ = std::fs::remove_dir_all(dir);
            std::process::exit(0);
        });
    };
    app::run_with(startup.config, &[], on_start).expect("the server runs");
}

/// Returns millions of commands per second. The time in which a worker waits for a CPU, because the
/// reader of the log or another process has it, does not count.
fn measure(server: &Arc<Server>, command: &str) -> f64 {
    let sockets: Vec<_> = (0..server.worker_count() * CONNECTIONS_PER_WORKER)
        .map(|_| SyntheticSocket::new(pipelines(command)).expect("failed to create a socket"))
        .collect();
    fill(server);
    let start_log = |executor: &mut Executor| {
        executor.set_log_enabled(true);
        let log = &executor.server.engine.oplog;
        log.read_from(log.end(), || ()).expect("the log has its end")
    };
    let mut reader = under_barrier(server, start_log).wait(server).expect("the server runs");
    for (index, socket) in sockets.into_iter().enumerate() {
        let worker = index % server.worker_count();
        server.workers.conn_counts[worker].fetch_add(1, Ordering::Relaxed);
        server.clients.reserve();
        server.hand_over(worker, Message::Accepted(Socket::Synthetic(Box::new(socket))));
    }
    let mut drain_for = |duration| {
        let start = Instant::now();
        while start.elapsed() < duration {
            thread::sleep(Duration::from_millis(2));
            drop(reader.read(usize::MAX));
            server.trim_log();
        }
        let progress = |stats: &Arc<WorkerStats>| {
            (stats.commands_processed.get(), cpu_wait(stats.thread.get()))
        };
        (Instant::now(), Vec::from_iter(server.workers.stats.iter().map(progress)))
    };
    let ((start, before), (end, after)) = (drain_for(WARM_UP), drain_for(DURATION));
    assert_eq!(server.engine.store.key_count(), KEYS as u64, "all keys exist");
    assert!(command == "GET" || server.engine.oplog.end() > 0, "the writes were logged");
    let rate = |(before, after): (&(u64, Duration), &(u64, Duration))| {
        (after.0 - before.0) as f64 / (end - start - (after.1 - before.1)).as_secs_f64()
    };
    before.iter().zip(&after).map(rate).sum::<f64>() / 1e6
}

/// Creates all keys, through the Unix socket.
fn fill(server: &Server) {
    while server.status.is_rejecting(RejectReason::Loading) {
        thread::sleep(Duration::from_millis(1));
    }
    let mut stream = UnixStream::connect("socket").expect("the server listens");
    for keys in Vec::from_iter(0..KEYS).chunks(1000) {
        let requests: Vec<u8> = keys.iter().flat_map(|key| encode("SET", *key)).collect();
        let mut replies = vec![0; 5 * keys.len()];
        let result = stream.write_all(&requests).and_then(|()| stream.read_exact(&mut replies));
        assert!(result.is_ok() && replies == b"+OK\r\n".repeat(keys.len()), "a write failed");
    }
}

/// Returns the pipelines of one connection.
fn pipelines(command: &str) -> VecDeque<Box<[u8]>> {
    let request = |_| encode(command, rand::random_range(0..KEYS));
    let count = REQUESTS_PER_WORKER / CONNECTIONS_PER_WORKER / DEPTH;
    (0..count).map(|_| (0..DEPTH).flat_map(request).collect()).collect()
}

fn encode(command: &str, key: usize) -> Vec<u8> {
    let args = [command, &format!("key:{key:012}"), VALUE];
    request::encode(&args[..if command == "SET" { 3 } else { 2 }])
}

/// Returns the time that a thread has waited for a CPU, or zero if the system does not report it.
fn cpu_wait(thread: u64) -> Duration {
    let text = std::fs::read_to_string(format!("/proc/self/task/{thread}/schedstat"));
    let nanos = text.ok().and_then(|text| text.split(' ').nth(1)?.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}

/// Returns the time per write if `threads` do nothing but append windows to a log. They take turns,
/// so that its cache lines move to another CPU for each window, as they do among many workers.
fn serial_append_ns(threads: usize) -> f64 {
    let (log, turn) = (Oplog::default(), AtomicUsize::new(0));
    let (window, start) = (encode("SET", 0).repeat(WINDOW), Instant::now());
    let append = |first| {
        for number in (first..APPENDS).step_by(threads) {
            for spins in (0u32..).take_while(|_| turn.load(Ordering::Acquire) != number) {
                if spins > 1000 { thread::yield_now() } else { std::hint::spin_loop() }
            }
            log.append_raw(&window);
            if number % 1000 == 0 {
                log.trim(0);
            }
            turn.store(number + 1, Ordering::Release);
        }
    };
    thread::scope(|scope| (0..threads).for_each(|first| _ = scope.spawn(move || append(first))));
    start.elapsed().as_nanos() as f64 / (APPENDS * WINDOW) as f64
}
