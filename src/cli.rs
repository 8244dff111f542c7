//! Command-line handling and process setup before the server starts.
//!
//! [`start`] loads the configuration, initializes logging, daemonizes if requested and adjusts the
//! process limits.

use std::error::Error;
use std::fmt::Display;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use tsubame_config::{
    Config, ConfigSource, Declarations, Invocation, LoadError, ModuleDeclaration, REDIS_VERSION,
    TSUBAME_VERSION, VALKEY_VERSION,
};
use tsubame_tools::{ServerCommands, print};

use crate::commands::{self, value_types};
use crate::crash;
use crate::logging;
use crate::process;

const NO_SENTINEL_MODE: &str = "\
Tsubame has no Sentinel mode. For automatic failover, use one of the following:
  * A replication group, whose members answer Sentinel clients themselves. Try
    `tsubame local-cluster --sentinel`, and see docs/replication-groups.md.
  * A cluster. See `tsubame help cluster create` and docs/cluster.md.";

/// The names under which the server is commonly started.
const SERVER_NAMES: [&str; 3] = ["tsubame", "redis-server", "valkey-server"];

/// Runs the tool that the program name or the first argument selects, and returns its exit code.
/// Returns `None` if they select no tool.
pub fn run_tool(program: &str, args: &[Vec<u8>]) -> Option<ExitCode> {
    let commands = ServerCommands {
        acl_catalog: commands::acl_catalog,
        writes_without_events: value_types::writes_without_events,
        check_config,
        usable_memory: process::limits::usable_memory,
    };
    tsubame_tools::run(program, args, commands)
}

fn check_config(config: &Config, args: &[Vec<u8>]) -> Result<(), Box<dyn Error>> {
    let Invocation::Serve(mut source) = Invocation::parse(args) else {
        return Err("expected a configuration file or options such as '--port 6380'".into());
    };
    if source.from_stdin {
        std::io::stdin().lock().read_to_end(&mut source.stdin)?;
    }
    let declarations = config.load(&source, &commands::is_declared)?;
    check_modules(&declarations.modules)?;
    commands::install(&declarations.renames);
    crate::app::check(config, &declarations.users)
}

/// Returns the arguments after the program name, in the form that the tools and [`start`] parse.
///
/// A container runtime appends the command to the image's entry point, as in `tsubame redis-server
/// --port 7000`. Such a second program name is dropped, unless it names a configuration file.
pub fn arguments() -> Vec<Vec<u8>> {
    let mut args: Vec<Vec<u8>> = std::env::args_os().skip(1).map(OsStringExt::into_vec).collect();
    let is_word = |arg: &[u8], word: &str| arg == word.as_bytes() && !Path::new(word).is_file();
    if args.first().is_some_and(|first| SERVER_NAMES.iter().any(|name| is_word(first, name))) {
        args.remove(0);
    }
    if matches!(&args[..], [only] if is_word(only, "help")) {
        args[0] = b"--help".to_vec();
    }
    args
}

/// Returns `true` if the name of the program starts with `name`, as that of a link can, or if
/// `name` is the command of a container.
fn is_started_as(name: &str) -> bool {
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let program = Path::new(&program).file_name().unwrap_or_default();
    program.to_string_lossy().starts_with(name) || args.next().is_some_and(|first| first == name)
}

/// Tools match the first two words, the first number or the text between `v=` and `sha=`, so these
/// are those of the server that they asked. The other fields match `INFO`.
fn version_line() -> String {
    let server = if is_started_as("valkey-server") {
        format!("Valkey server v={VALKEY_VERSION}")
    } else if is_started_as("redis-server") {
        format!("Redis server v={REDIS_VERSION}")
    } else {
        format!("Tsubame {TSUBAME_VERSION} v={REDIS_VERSION}")
    };
    let allocator = tsubame_base::sys::allocator::NAME;
    format!("{server} sha=00000000:0 malloc={allocator} bits={} build=0\n", usize::BITS)
}

fn help() -> String {
    let commands = tsubame_tools::summaries().into_iter();
    let commands = commands.map(|(name, summary)| format!("  {name:15}{summary}\n"));
    format!(
        "\
Tsubame is a Redis-compatible, clustered, in-memory key-value server.

Usage: tsubame [CONFIG_FILE] [--DIRECTIVE VALUE...]... [-]
       tsubame COMMAND [ARGUMENTS]

Without a command, tsubame runs the server. Every directive of the configuration file can be passed
as an option, and `-` reads directives from standard input. `tsubame man` explains them all.

Commands:
{}  help           Describes a command: `tsubame help cluster create`

Options:
  -h, --help     Prints this help
  -v, --version  Prints the version

Examples:
  tsubame                                         # port 6379, one thread per CPU
  tsubame --port 7777 --threads 4
  tsubame --admin-port 9121                       # with the dashboard
  tsubame /etc/tsubame.conf --loglevel verbose    # options override the file
  echo 'maxmemory 128mb' | tsubame -
  tsubame local-cluster                           # six nodes on this machine
",
        commands.collect::<String>()
    )
}

/// Returns the error for an option with a single dash. Users know such options from `redis-cli`.
fn short_option_error(letter: char) -> String {
    let hint = match letter {
        'p' => "Did you mean '--port'?",
        'a' => "Did you mean '--requirepass'?",
        's' => "Did you mean '--unixsocket'?",
        'c' | 'f' => "Pass the configuration file as the first argument, without an option.",
        _ => "Options are directives with two dashes, such as '--port 6380'.",
    };
    format!("Unknown option '-{letter}'. {hint}\nSee 'tsubame --help'.")
}

/// Writes a message to standard error and returns the exit code for a failure.
fn fail(message: impl Display) -> ExitCode {
    // If standard error is closed, only the exit code reports the failure.
    let _ = writeln!(std::io::stderr(), "{message}");
    ExitCode::FAILURE
}

/// The result of process setup, from which the server is started.
#[derive(Debug)]
pub struct Startup {
    /// The configuration, including the file path for `CONFIG REWRITE`.
    pub config: Arc<Config>,
    /// Renamed commands and declared users.
    pub declarations: Declarations,
}

/// Handles the arguments, which exclude the program name. Returns the state for starting a server,
/// or the exit code if the process is finished. `is_command` returns `true` if a command with that
/// name exists.
pub fn start(args: &[Vec<u8>], is_command: &dyn Fn(&[u8]) -> bool) -> Result<Startup, ExitCode> {
    match Invocation::parse(args) {
        Invocation::Version => {
            print(&version_line());
            Err(ExitCode::SUCCESS)
        }
        Invocation::Help => {
            print(&help());
            Err(ExitCode::SUCCESS)
        }
        Invocation::Sentinel => Err(fail(NO_SENTINEL_MODE)),
        _ if ["redis-sentinel", "valkey-sentinel"].into_iter().any(is_started_as) => {
            Err(fail(NO_SENTINEL_MODE))
        }
        Invocation::ShortOption(letter) => Err(fail(short_option_error(letter))),
        Invocation::Serve(source) => configure(source, args.is_empty(), is_command),
    }
}

fn configure(
    mut source: ConfigSource,
    without_arguments: bool,
    is_command: &dyn Fn(&[u8]) -> bool,
) -> Result<Startup, ExitCode> {
    process::ignore_signals();
    let config = Arc::new(Config::default());
    logging::start(&config);
    crash::install_panic_hook(&config);
    if source.from_stdin {
        tracing::info!("Reading config from stdin");
        if let Err(error) = std::io::stdin().lock().read_to_end(&mut source.stdin) {
            tracing::warn!("Failed to read standard input: {error}");
            return Err(ExitCode::FAILURE);
        }
    }
    if let Some(file) = &source.file {
        config.set_file(file.clone());
    }
    // A convention of container images. An explicit `protected-mode` takes precedence.
    if std::env::var_os("ALLOW_EMPTY_PASSWORD").is_some_and(|value| value == "yes") {
        let set = config.set(&[(&b"protected-mode"[..], &b"no"[..])], Default::default());
        set.expect("the value is valid");
    }
    let declarations = config.load(&source, is_command).map_err(|error| match error {
        LoadError::Logged(text) => {
            tracing::warn!("{text}");
            ExitCode::FAILURE
        }
        error => fail(error),
    })?;
    // The configuration may have changed the log level.
    tracing::callsite::rebuild_interest_cache();
    check_modules(&declarations.modules).map_err(|error| {
        tracing::warn!("{error}");
        ExitCode::FAILURE
    })?;
    if config.daemonize.get() && config.pidfile.is_empty() {
        config.pidfile.store(default_pid_file().as_bytes());
    }
    match process::daemonize(&config) {
        Ok(true) => return Err(ExitCode::SUCCESS),
        Ok(false) => {}
        Err(error) => {
            tracing::warn!("Failed to daemonize: {error}");
            return Err(ExitCode::FAILURE);
        }
    }
    if let Err(error) = process::exit_with_parent() {
        tracing::warn!("Failed to monitor the parent process: {error}");
        return Err(ExitCode::FAILURE);
    }
    crash::install_fault_handlers(&config);
    log_banner(without_arguments);
    config.warn_about_ignored_directives();
    Ok(Startup { config, declarations })
}

/// Returns the path at which scripts expect the PID file of a daemon without `pidfile`.
fn default_pid_file() -> String {
    let name = ["redis", "valkey"].into_iter().find(|it| is_started_as(&format!("{it}-server")));
    format!("/var/run/{}.pid", name.unwrap_or("tsubame"))
}

/// Accepts the `loadmodule` directives of modules whose types are built in. Any other module stops
/// the startup, because its data could not be loaded. So do arguments, because they can change how
/// long a module keeps data.
fn check_modules(modules: &[ModuleDeclaration]) -> Result<(), String> {
    for declared in modules {
        let path = declared.path.display();
        let Some(module) = value_types::module_for_library(&declared.path) else {
            return Err(format!("Can't load module from {path}: server aborting"));
        };
        let name = module.name;
        if declared.has_arguments {
            return Err(format!(
                "Can't load module from {path}: {name} is built in and takes no arguments"
            ));
        }
        tracing::info!("Ignoring loadmodule {path}: {name} is built in");
    }
    Ok(())
}

fn log_banner(without_arguments: bool) {
    let pid = std::process::id();
    tracing::info!("oO0OoO0OoO0Oo Tsubame is starting oO0OoO0OoO0Oo");
    tracing::info!(
        "Tsubame version={TSUBAME_VERSION}, Valkey version={VALKEY_VERSION}, bits={}, pid={pid}, \
         just started",
        usize::BITS
    );
    if without_arguments {
        tracing::warn!(
            "Warning: no config file specified, using the default config. In order to specify a \
             config file use tsubame /path/to/tsubame.conf"
        );
    } else {
        tracing::info!("Configuration loaded");
    }
}
