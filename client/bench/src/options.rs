//! Command-line options.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use tsubame_client::{Client, ClientBuilder, Credentials, Mode, ReadFrom, Tls};

use crate::BoxError;

const COMMANDS: &str = "\
COMMAND TEMPLATES
  A template is a command line in redis-cli syntax, with placeholders that are replaced in every
  command:
    {key}     a key, chosen according to --keys and --distribution
    {key*N}   N keys, as separate arguments
    {value}   a value of --value-size bytes
    {n}       an incrementing counter
    {N..M}    a random number from N to M
  Other braces are literal, so {user}:{key} is a key with a hash tag. The prefix WEIGHT* sets the
  relative frequency of a template:
    --command '9*GET {key}' --command '1*HSET h:{key} field {value}'

LATENCY MEASUREMENT
  Without --rate, each task waits for a reply before it sends its next command (closed loop).
  Latency is the time from sending to the reply. With --rate, commands follow a schedule that is
  independent of replies (open loop). Latency is measured from the scheduled time, so a server
  stall of one second appears as one second of latency. Every command in a batch is recorded with
  the latency of the batch.

EXAMPLES
  tsubame-bench 10.0.0.1:7000,10.0.0.2:7000 --fill --tasks 128 --duration 30s
  tsubame-bench rediss://app@db:6379 --ca ca.crt --rate 50000 --distribution zipf
  tsubame-bench unix:///run/tsubame.sock --command 'MGET {key*16}' --requests 1000000
  tsubame-bench 10.0.0.1:7000 --interval 100ms --csv series.csv --by-shard

The exit status is 1 if any command failed, and 2 if the benchmark could not be run.";

/// Benchmarks a cluster or a standalone server. Reports throughput, latency and client activity
/// (redirections, topology requests, retries and connections).
#[derive(Debug, Clone, Parser)]
#[command(version, after_long_help = COMMANDS, max_term_width = 100)]
pub(crate) struct Options {
    /// Server address: HOST:PORT[,HOST:PORT...], redis://[USER:PASSWORD@]HOST:PORT[/DATABASE],
    /// rediss://... for TLS, or unix:///PATH. For a cluster, any node can be given.
    #[arg(default_value = "127.0.0.1:6379", value_name = "ADDRESS")]
    pub(crate) url: String,

    /// Whether the server is a cluster or a standalone server.
    #[arg(long, value_enum, default_value = "auto", help_heading = "Connection")]
    pub(crate) mode: ModeName,
    /// User to authenticate as.
    #[arg(long, requires = "password", help_heading = "Connection")]
    pub(crate) user: Option<String>,
    /// Password of the user, or of the default user.
    #[arg(long, env = "TSUBAME_PASSWORD", hide_env_values = true, help_heading = "Connection")]
    pub(crate) password: Option<String>,
    /// Use TLS. Certificates are verified with the system's CAs, or with --ca.
    #[arg(long, help_heading = "Connection")]
    pub(crate) tls: bool,
    /// PEM file with the CA certificates to trust. Implies --tls.
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    pub(crate) ca: Option<PathBuf>,
    /// PEM file with the client certificate.
    #[arg(long, value_name = "FILE", requires_all = ["ca", "cert_key"], help_heading = "Connection")]
    pub(crate) cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "Connection")]
    pub(crate) cert_key: Option<PathBuf>,
    /// Name to verify in server certificates, instead of the host name.
    #[arg(long, value_name = "NAME", help_heading = "Connection")]
    pub(crate) server_name: Option<String>,
    /// Connections per node, shared by all tasks.
    #[arg(long, default_value_t = 1, value_parser = at_least_one, help_heading = "Connection")]
    pub(crate) connections: usize,
    /// Nodes that serve reads.
    #[arg(long, value_enum, default_value = "primary", help_heading = "Connection")]
    pub(crate) read_from: ReadFromName,
    /// Timeout per command, including retries.
    #[arg(long, default_value = "5s", value_parser = duration, help_heading = "Connection")]
    pub(crate) timeout: Duration,

    /// Total commands per second (open loop). See LATENCY MEASUREMENT in --help.
    #[arg(short, long, value_name = "PER_SECOND", value_parser = rate, help_heading = "Load")]
    pub(crate) rate: Option<f64>,
    /// Distribution of the intervals between commands, with --rate.
    #[arg(long, value_enum, default_value = "even", requires = "rate", help_heading = "Load")]
    pub(crate) arrivals: Arrivals,
    /// Maximum number of commands (or batches) in flight, with --rate.
    #[arg(long, default_value_t = 10_000, requires = "rate", value_parser = at_least_one, help_heading = "Load")]
    pub(crate) in_flight_max: usize,
    /// Number of tasks that each send one command (or batch) at a time (closed loop).
    #[arg(short = 'c', long, default_value_t = 64, conflicts_with = "rate", value_parser = at_least_one, help_heading = "Load")]
    pub(crate) tasks: usize,
    /// Commands per batch (pipeline). A batch can span all slots.
    #[arg(short = 'P', long, default_value_t = 1, value_parser = at_least_one, help_heading = "Load")]
    pub(crate) batch: usize,
    /// Duration of the measurement, such as 500ms, 30s or 2m.
    #[arg(short = 't', long, default_value = "10s", value_parser = duration, help_heading = "Load")]
    pub(crate) duration: Duration,
    /// Stop after this many commands instead of after --duration. Disables the warm-up.
    #[arg(
        short = 'n',
        long,
        value_name = "COUNT",
        conflicts_with = "duration",
        help_heading = "Load"
    )]
    pub(crate) requests: Option<u64>,
    /// Duration of the warm-up, which is not measured.
    #[arg(long, default_value = "1s", value_parser = duration, help_heading = "Load")]
    pub(crate) warmup: Duration,
    /// Number of client threads.
    #[arg(long, default_value_t = threads(), value_parser = at_least_one, help_heading = "Load")]
    pub(crate) threads: usize,

    /// Percentage of SET commands. The rest are GET commands.
    #[arg(long, default_value_t = 10.0, value_parser = percent, conflicts_with = "command", help_heading = "Commands")]
    pub(crate) sets: f64,
    /// Command template to use instead of GET and SET, as [WEIGHT*]COMMAND. Can be repeated.
    #[arg(long, value_name = "TEMPLATE", help_heading = "Commands")]
    pub(crate) command: Vec<String>,
    /// Number of keys.
    #[arg(short, long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..), help_heading = "Commands")]
    pub(crate) keys: u64,
    /// Key prefix. It is followed by twelve digits.
    #[arg(long, default_value = "key:", help_heading = "Commands")]
    pub(crate) key_prefix: String,
    /// Key access distribution.
    #[arg(short, long, value_enum, default_value = "uniform", help_heading = "Commands")]
    pub(crate) distribution: Distribution,
    /// Exponent of the zipf distribution. 0 is uniform.
    #[arg(long, default_value_t = 0.99, value_name = "S", value_parser = exponent, help_heading = "Commands")]
    pub(crate) zipf_exponent: f64,
    /// Value size in bytes: N, or a range N..M.
    #[arg(short = 'v', long, default_value = "64", value_parser = sizes, help_heading = "Commands")]
    pub(crate) value_size: (usize, usize),
    /// Set every key before the benchmark starts.
    #[arg(long, help_heading = "Commands")]
    pub(crate) fill: bool,
    /// Random seed for keys, values, commands and arrivals. By default, one is chosen and printed.
    #[arg(long, help_heading = "Commands")]
    pub(crate) seed: Option<u64>,

    /// Print the full latency distribution.
    #[arg(long, help_heading = "Output")]
    pub(crate) histogram: bool,
    /// Count commands per shard, by their first key and the initial slot map.
    #[arg(long, help_heading = "Output")]
    pub(crate) by_shard: bool,
    /// Interval of the progress line and the time series.
    #[arg(long, default_value = "1s", value_parser = step, help_heading = "Output")]
    pub(crate) interval: Duration,
    /// Write the results and the time series as JSON. Use - for standard output.
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub(crate) json: Option<PathBuf>,
    /// Write the time series as CSV. Use - for standard output.
    #[arg(long, value_name = "FILE", help_heading = "Output")]
    pub(crate) csv: Option<PathBuf>,
    /// Do not show the progress line.
    #[arg(short, long, help_heading = "Output")]
    pub(crate) quiet: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ModeName {
    /// Detect the mode from the server.
    Auto,
    Cluster,
    Standalone,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ReadFromName {
    Primary,
    Replica,
    Any,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Arrivals {
    /// Constant intervals.
    Even,
    /// Random intervals, as from many independent clients.
    Poisson,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few keys are hot, starting with the first.
    Zipf,
    /// Keys are used in order.
    Sequential,
}

impl Options {
    pub(crate) fn client(&self) -> Result<ClientBuilder, BoxError> {
        let mut builder = Client::builder();
        if self.tls || self.ca.is_some() || self.server_name.is_some() {
            builder = builder.tls(self.tls_settings()?);
        }
        builder = builder
            .url(&self.url)?
            .mode(match self.mode {
                ModeName::Auto => Mode::Auto,
                ModeName::Cluster => Mode::Cluster,
                ModeName::Standalone => Mode::Standalone,
            })
            .connections_per_node(self.connections)
            .requests_per_connection_max(self.requests_per_connection())
            .read_from(match self.read_from {
                ReadFromName::Primary => ReadFrom::Primary,
                ReadFromName::Replica => ReadFrom::Replica,
                ReadFromName::Any => ReadFrom::Any,
            })
            .timeout(self.timeout)
            .client_name("tsubame-bench");
        if let Some(password) = &self.password {
            let user = self.user.as_deref().unwrap_or("default");
            builder = builder.credentials(Credentials::new(user, password));
        }
        Ok(builder)
    }

    /// Returns a request limit high enough that the client never rejects the workload's commands.
    fn requests_per_connection(&self) -> usize {
        let in_flight = if self.rate.is_some() { self.in_flight_max } else { self.tasks };
        (in_flight * self.batch + 1_000).max(10_000)
    }

    fn tls_settings(&self) -> Result<Tls, BoxError> {
        let read = |path: &PathBuf| {
            std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
        };
        let tls = match (&self.ca, &self.cert, &self.cert_key) {
            (Some(ca), Some(cert), Some(key)) => {
                Tls::mutual(&read(ca)?, &read(cert)?, &read(key)?)?
            }
            (Some(ca), ..) => Tls::trusting(&read(ca)?)?,
            _ => Tls::system()?,
        };
        Ok(match &self.server_name {
            Some(name) => tls.server_name(name),
            None => tls,
        })
    }

    /// Returns `true` if JSON or CSV is written to standard output.
    pub(crate) fn writes_to_stdout(&self) -> bool {
        [&self.json, &self.csv].into_iter().flatten().any(|path| path.as_os_str() == "-")
    }
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(4)
}

fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        other => return Err(format!("unknown unit {other:?}; use ms, s, m or h")),
    };
    let number: f64 = digits.parse().map_err(|_| format!("{digits:?} is not a number"))?;
    Duration::try_from_secs_f64(number * unit).map_err(|error| error.to_string())
}

fn step(text: &str) -> Result<Duration, String> {
    let step = duration(text)?;
    if step < Duration::from_millis(10) {
        return Err("the interval must be at least 10ms".to_owned());
    }
    Ok(step)
}

fn at_least_one(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) => Err("must be at least 1".to_owned()),
        Ok(n) => Ok(n),
        Err(_) => Err("not a number".to_owned()),
    }
}

fn number(text: &str, is_valid: impl Fn(f64) -> bool, message: &str) -> Result<f64, String> {
    text.parse().ok().filter(|n: &f64| is_valid(*n)).ok_or_else(|| message.to_owned())
}

fn rate(text: &str) -> Result<f64, String> {
    number(text, |n| n > 0.0 && n.is_finite(), "must be a number greater than 0")
}

fn percent(text: &str) -> Result<f64, String> {
    number(text, |n| (0.0..=100.0).contains(&n), "must be a number from 0 to 100")
}

fn exponent(text: &str) -> Result<f64, String> {
    number(text, |n| n >= 0.0 && n.is_finite(), "must be a non-negative number")
}

fn sizes(text: &str) -> Result<(usize, usize), String> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    let bytes = |text: &str| {
        text.parse::<usize>().map_err(|_| "expected a size or a range N..M".to_owned())
    };
    let (min, max) = (bytes(min)?, bytes(max)?);
    if min > max || max > 512 << 20 {
        return Err("the range must be ascending and at most 512 MiB".to_owned());
    }
    Ok((min, max))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Options::command().debug_assert();
    }

    #[test]
    fn durations_and_sizes_are_parsed() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(duration("3"), Ok(Duration::from_secs(3)));
        for bad in ["", "s", "-1s", "1d", "1ss"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
        assert_eq!(sizes("64"), Ok((64, 64)));
        assert_eq!(sizes("16..1024"), Ok((16, 1024)));
        assert!(sizes("2..1").is_err() && sizes("x").is_err());
    }

    #[test]
    fn invalid_option_combinations_are_rejected() {
        for line in [
            &["--rate", "10", "--tasks", "3"][..],
            &["--sets", "5", "--command", "PING"],
            &["--user", "a"],
            &["--arrivals", "poisson"],
            &["--rate", "0"],
            &["--batch", "0"],
            &["--cert", "x"],
        ] {
            let line = std::iter::once("tsubame-bench").chain(line.iter().copied());
            assert!(
                Options::try_parse_from(line.clone()).is_err(),
                "{:?}",
                line.collect::<Vec<_>>()
            );
        }
    }
}
