//! Writes `tracing` events as log lines in Valkey's formats.
//!
//! `trace!` maps to Valkey's level debug, `debug!` to verbose, `info!` to notice, and `warn!` and
//! `error!` to warning. The directives `loglevel`, `log-format`, `log-timestamp-format` and
//! `logfile` are read for every line, so `CONFIG SET` takes effect immediately. The file is
//! reopened for every line, so it can be rotated by renaming it. An event is one line, whatever
//! text from a client or a peer it contains.

use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use chrono::{DateTime, Local, Utc};
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tsubame_base::text::one_line;
use tsubame_config::{Choice, Config, LogFormat, LogLevel, LogTimestampFormat};

/// The replication role shown in every log line.
static IS_REPLICA: AtomicBool = AtomicBool::new(false);

/// Sets the role shown in subsequent log lines.
pub fn set_is_replica(is_replica: bool) {
    IS_REPLICA.store(is_replica, Relaxed);
}

/// Returns `true` if this server is a replica.
pub fn is_replica() -> bool {
    IS_REPLICA.load(Relaxed)
}

/// Installs the global logger, which reads its settings from `config`. Returns `false` if a logger
/// was already installed.
pub fn start(config: &Arc<Config>) -> bool {
    config.on_change(&["loglevel"], |_| {
        // Call sites cache whether they are enabled.
        tracing::callsite::rebuild_interest_cache();
        Ok(())
    });
    let log = LogLayer { config: config.clone() };
    let subscriber = tracing_subscriber::registry().with(log);
    tracing::subscriber::set_global_default(subscriber).is_ok()
}

struct LogLayer {
    config: Arc<Config>,
}

impl LogLayer {
    fn is_wanted(&self, metadata: &Metadata<'_>) -> bool {
        // The Raft library reports every failed request. The consensus service logs the outcomes.
        loglevel(metadata.level()) >= self.config.loglevel.get()
            && !metadata.target().starts_with("openraft")
    }
}

fn loglevel(level: &Level) -> LogLevel {
    match *level {
        Level::TRACE => LogLevel::Debug,
        Level::DEBUG => LogLevel::Verbose,
        Level::INFO => LogLevel::Notice,
        _ => LogLevel::Warning,
    }
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.is_wanted(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.is_wanted(metadata)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = MessageVisitor::default();
        event.record(&mut text);
        let message = text.finish();
        let level = loglevel(event.metadata().level());
        let line = LogLine {
            pid: std::process::id(),
            is_replica: is_replica(),
            time: Utc::now(),
            level,
            message: &message,
        };
        let format = self.config.log_format.get();
        write_raw(&self.config, &line.format(format, self.config.log_timestamp_format.get()));
        // The logger starts before the configuration is loaded, and the syslog daemon can restart.
        if let Some(syslog) = Syslog::connect(&self.config) {
            syslog.send(level, &message);
        }
    }
}

/// Writes unformatted text to the log. Write errors are ignored, because there is nowhere to report
/// them.
pub fn write_raw(config: &Config, text: &str) {
    if config.logfile.is_empty() {
        let mut out = std::io::stdout().lock();
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        return;
    }
    let mut options = std::fs::OpenOptions::new();
    if let Ok(mut file) = options.append(true).create(true).open(config.logfile.path()) {
        let _ = file.write_all(text.as_bytes());
    }
}

/// Collects the message of an event and appends its other fields.
#[derive(Default)]
struct MessageVisitor {
    message: String,
    fields: String,
}

impl MessageVisitor {
    fn finish(mut self) -> String {
        self.message.push_str(&self.fields);
        self.message
    }
}

impl Visit for MessageVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        // Writing to a string does not fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

struct LogLine<'a> {
    pid: u32,
    is_replica: bool,
    time: DateTime<Utc>,
    level: LogLevel,
    message: &'a str,
}

impl LogLine<'_> {
    fn format(&self, format: LogFormat, timestamp: LogTimestampFormat) -> String {
        let (pid, time) = (self.pid, self.timestamp(timestamp));
        let role = if self.is_replica { "replica" } else { "primary" };
        // In the structured formats, verbose is called info.
        let level = match self.level {
            LogLevel::Verbose => "info",
            level => level.word(),
        };
        match format {
            LogFormat::Legacy => {
                let role = if self.is_replica { 'S' } else { 'M' };
                let mark = match self.level {
                    LogLevel::Debug => '.',
                    LogLevel::Verbose => '-',
                    LogLevel::Notice => '*',
                    LogLevel::Warning | LogLevel::Nothing => '#',
                };
                format!("{pid}:{role} {time} {mark} {}\n", one_line(self.message))
            }
            LogFormat::Logfmt => {
                let message = self.message.replace('"', "'").replace(['\n', '\r'], " ");
                let message = one_line(&message);
                format!(
                    "pid={pid} role={role} timestamp=\"{time}\" level={level} \
                     message=\"{message}\"\n"
                )
            }
            LogFormat::Json => {
                let message = json_string(self.message);
                format!(
                    "{{\"pid\":{pid},\"role\":\"{role}\",\"timestamp\":\"{time}\",\
                     \"level\":\"{level}\",\"message\":{message}}}\n"
                )
            }
        }
    }

    fn timestamp(&self, format: LogTimestampFormat) -> String {
        let local = self.time.with_timezone(&Local);
        match format {
            LogTimestampFormat::Legacy => local.format("%d %b %Y %H:%M:%S%.3f").to_string(),
            LogTimestampFormat::Iso8601 => local.format("%Y-%m-%dT%H:%M:%S%.3f%:z").to_string(),
            LogTimestampFormat::Milliseconds => self.time.timestamp_millis().to_string(),
        }
    }
}

fn json_string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            c if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') => {
                let _ = write!(out, "\\u{:04x}", c as u32);
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// A connection to the syslog daemon for `syslog-enabled` (RFC 3164 over a Unix socket).
struct Syslog {
    socket: UnixDatagram,
    facility: u8,
    ident: String,
}

impl Syslog {
    fn connect(config: &Config) -> Option<Self> {
        if !config.syslog_enabled.get() {
            return None;
        }
        let socket = UnixDatagram::unbound().ok()?;
        socket.connect(tsubame_base::sys::os::SYSLOG_PATH).ok()?;
        socket.set_nonblocking(true).ok()?;
        // user is facility 1, local0 to local7 are 16 to 23.
        let facility = match config.syslog_facility.get().index() {
            0 => 1,
            local => 15 + local,
        };
        Some(Self { socket, facility, ident: config.syslog_ident.string() })
    }

    fn send(&self, level: LogLevel, message: &str) {
        let severity = match level {
            LogLevel::Debug => 7,
            LogLevel::Verbose => 6,
            LogLevel::Notice => 5,
            LogLevel::Warning | LogLevel::Nothing => 4,
        };
        let priority = self.facility * 8 + severity;
        let (ident, pid) = (&self.ident, std::process::id());
        let time = Local::now().format("%b %e %H:%M:%S");
        let line = format!("<{priority}>{time} {ident}[{pid}]: {}", one_line(message));
        // An overloaded or stopped daemon must not block the server.
        let _ = self.socket.send(line.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(message: &str) -> LogLine<'_> {
        LogLine {
            pid: 42,
            is_replica: false,
            time: DateTime::from_timestamp_millis(1_795_311_484_033).expect("a valid time"),
            level: LogLevel::Notice,
            message,
        }
    }

    #[test]
    fn line_formats_match_valkey() {
        let check = |format, message: &str, expected: &str| {
            let text = line(message).format(format, LogTimestampFormat::Milliseconds);
            assert_eq!(text, expected);
        };
        check(LogFormat::Legacy, "hi \"x\"", "42:M 1795311484033 * hi \"x\"\n");
        check(
            LogFormat::Logfmt,
            "hi \"x\"\ny",
            "pid=42 role=primary timestamp=\"1795311484033\" level=notice message=\"hi 'x' y\"\n",
        );
        check(
            LogFormat::Json,
            "hi \"x\"\u{1}",
            "{\"pid\":42,\"role\":\"primary\",\"timestamp\":\"1795311484033\",\
             \"level\":\"notice\",\"message\":\"hi \\\"x\\\"\\u0001\"}\n",
        );
    }

    #[test]
    fn message_stays_on_one_line() {
        for (format, end) in [
            (LogFormat::Legacy, r"* a\r\nb\u{1b}\u{85}\u{2028}é"),
            (LogFormat::Logfmt, r#"message="a  b\u{1b}\u{85}\u{2028}é""#),
            (LogFormat::Json, r#""a\r\nb\u001b\u0085\u2028é"}"#),
        ] {
            let text =
                line("a\r\nb\u{1b}\u{85}\u{2028}é").format(format, LogTimestampFormat::Legacy);
            assert!(text.ends_with(&format!("{end}\n")), "{text}");
        }
    }

    #[test]
    fn timestamps_have_milliseconds() {
        let legacy = line("").timestamp(LogTimestampFormat::Legacy);
        assert!(legacy.ends_with(".033") && legacy.contains(" Nov 2026 "), "{legacy}");
        let iso = line("").timestamp(LogTimestampFormat::Iso8601);
        assert!(iso.starts_with("2026-11-2") && iso.contains(".033"), "{iso}");
    }

    #[test]
    fn log_file_is_reopened_for_every_line() {
        let config = Arc::new(Config::default());
        let dir = std::env::temp_dir().join(format!("tsubame-log-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
        config.logfile.store(dir.join("a.log").into_os_string().into_encoded_bytes());
        let log = LogLayer { config: config.clone() };
        let subscriber = tracing_subscriber::registry().with(log);
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(port = 7, "first");
            std::fs::rename(dir.join("a.log"), dir.join("b.log")).expect("it was written");
            tracing::warn!("second");
        });
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).expect("a log file");
        assert!(read("b.log").ends_with("* first port=7\n"), "{}", read("b.log"));
        assert!(read("a.log").ends_with("# second\n"), "{}", read("a.log"));
        std::fs::remove_dir_all(&dir).expect("the directory can be removed");
    }
}
