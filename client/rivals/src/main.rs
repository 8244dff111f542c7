//! Compares the client with other Redis clients under the same load. The first argument selects the
//! benchmark; see the README.

mod clients;
mod figures;
mod hostile;
mod servers;
mod table;
mod worker;

use tsubame_client_testing::allocations::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const USAGE: &str = "\
usage: tsubame-client-rivals BENCHMARK [--option value]...

  speed     GETs of 64 bytes per second of client CPU time
  extra     commands sent in addition to the workload, with healthy and faulty servers
  batch     a cross-slot batch of 32 commands compared with 32 sequential commands
  failover  throughput of the other shards during a failover, and the recovery time
  hung      throughput of the other nodes while one of six is stopped
  single    a three-node cluster compared with a standalone server, on the same CPU
  hostile   runs the faulty mock cluster on its own

options: --server PATH[,PATH] (valkey-server, tsubame)  --clients NAME,NAME
  --seconds S  --rounds N  --concurrency N  --server-core N  --client-core N  --rate PER_SECOND";

/// Returns the value of a command-line option.
fn option(name: &str, default: &str) -> String {
    let args: Vec<String> = std::env::args().collect();
    let at = args.iter().position(|arg| arg == name);
    at.and_then(|at| args.get(at + 1)).map_or_else(|| default.to_owned(), Clone::clone)
}

fn number(name: &str, default: f64) -> f64 {
    let text = option(name, &default.to_string());
    text.parse().unwrap_or_else(|_| panic!("{name} {text}: not a number"))
}

fn main() {
    let figure = std::env::args().nth(1).unwrap_or_default();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    match figure.as_str() {
        "worker" => runtime().block_on(worker::run()),
        "hostile" => runtime().block_on(hostile::run()),
        "speed" => figures::speed(),
        "extra" => figures::extra(),
        "batch" => figures::batch(),
        "failover" => figures::failover(),
        "hung" => figures::hung(),
        "single" => figures::single(),
        _ => eprintln!("{USAGE}"),
    }
}
