//! The command-line tools, which run instead of the server.
//!
//! Each tool declares its options once, with `clap`. The usage texts, the man page and the shell
//! completions are derived from those declarations. The server's own options keep Valkey's syntax
//! and are parsed by [`tsubame_config`].

mod backup;
mod check_aof;
mod check_config;
mod check_rdb;
mod cluster;
mod common;
mod convert_rdb;
mod import;
mod local_cluster;
mod manual;
mod merge_acl;
mod ping;

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, CommandFactory, Parser, Subcommand};
use tsubame_acl::Catalog;
use tsubame_config::Config;

type CheckConfig = fn(&Config, &[Vec<u8>]) -> Result<(), Box<dyn Error>>;

/// What the tools need from the server. They call these functions on demand.
#[derive(Clone, Copy)]
pub struct ServerCommands {
    /// Returns the commands and categories that ACL rules can name.
    pub acl_catalog: fn() -> &'static Catalog,
    /// Returns the lowercase names of the write commands of types that have no keyspace events.
    pub writes_without_events: fn() -> Vec<&'static str>,
    /// Loads the server's arguments into a default configuration. Fails if a start would fail.
    pub check_config: CheckConfig,
    /// Returns the bytes that the data may take within a memory limit in bytes.
    pub usable_memory: fn(u64) -> u64,
}

// The comment on a variant is its summary in the help, the man page and the completions.
#[derive(Parser)]
#[command(name = "tsubame", no_binary_name = true, bin_name = "tsubame")]
#[command(disable_help_subcommand = true, args_override_self = true)]
enum Tool {
    /// Runs a cluster on this machine until you press Ctrl-C.
    LocalCluster(local_cluster::Args),
    /// Creates, inspects and resizes a cluster.
    Cluster(cluster::Args),
    /// Copies and verifies the data of a running Redis, Valkey or Tsubame deployment.
    Import(import::Args),
    /// Creates, verifies and restores backups, in a directory or in S3-compatible storage.
    Backup(backup::Args),
    /// Exits with status 0 if a server answers PING, and otherwise with 1.
    Ping(ping::Args),
    /// Merges declared users into the ACL file of a stopped server.
    MergeAcl(merge_acl::Args),
    /// Validates a configuration, and checks that running nodes can restart with it.
    CheckConfig(check_config::Args),
    /// Validates an RDB file and summarizes its contents.
    CheckRdb(check_rdb::Args),
    /// Rewrites a native snapshot in the standard RDB format.
    ConvertRdb(convert_rdb::Args),
    /// Validates an append-only file, and can truncate it at an error or a timestamp.
    CheckAof(check_aof::Args),
    /// Prints the manual page: `tsubame man | man -l -`.
    Man,
    /// Prints shell completions: `source <(tsubame completions bash)`.
    Completions { shell: manual::Shell },
}

/// Runs the tool that the program name or the first argument selects, and returns its exit code.
/// Returns `None` if they select no tool. `args` excludes the program name.
pub fn run(program: &str, args: &[Vec<u8>], commands: ServerCommands) -> Option<ExitCode> {
    // As with Redis and Valkey, the check tools can be links to the server binary.
    let link = ["check-aof", "check-rdb"].into_iter().find(|name| program.ends_with(name));
    let args =
        (link.map(OsString::from).into_iter()).chain(args.iter().cloned().map(OsString::from_vec));
    let mut args = args.collect::<Vec<_>>();
    let asks_for_help = replace_help_word(&mut args);
    let mut args = args.into_iter();
    let name = args.next()?.into_string().ok()?;
    if !asks_for_help && !Tool::has_subcommand(&name) {
        let error = unknown_command_error(&name)?;
        let _ = writeln!(io::stderr(), "{error}");
        return Some(ExitCode::FAILURE);
    }
    let args = match name.as_str() {
        "local-cluster" => local_cluster::move_directives_last(args),
        _ => args.collect(),
    };
    let tool = match Tool::try_parse_from([OsString::from(&name)].into_iter().chain(args)) {
        Ok(tool) => tool,
        Err(help) if !help.use_stderr() => {
            print(&help.to_string());
            return Some(ExitCode::SUCCESS);
        }
        Err(error) => {
            if name == "check-aof" {
                print(&check_aof::usage(link.map(|_| program)));
            } else {
                let _ = write!(io::stderr(), "{error}");
            }
            // Valkey's tools exit with 1 after a usage error, whereas `clap` would exit with 2.
            return Some(ExitCode::FAILURE);
        }
    };
    let result = match tool {
        Tool::LocalCluster(args) => local_cluster::run(args),
        Tool::Cluster(args) => cluster::run(args),
        Tool::Import(args) => import::run(&args, commands),
        Tool::Backup(args) => backup::run(args),
        Tool::Ping(args) => ping::run(&args),
        Tool::MergeAcl(args) => merge_acl::run(&args, (commands.acl_catalog)()),
        Tool::CheckConfig(args) => check_config::run(&args, commands),
        Tool::CheckRdb(args) => return Some(check_rdb::run(&args)),
        Tool::ConvertRdb(args) => convert_rdb::run(&args),
        Tool::CheckAof(args) => return Some(check_aof::run(&args)),
        Tool::Man => {
            print(&manual::man_page(&declarations()));
            Ok(())
        }
        Tool::Completions { shell } => {
            print(&manual::completions(shell, &declarations()));
            Ok(())
        }
    };
    let Err(error) = result else { return Some(ExitCode::SUCCESS) };
    // If standard error is closed, only the exit code reports the failure.
    let _ = writeln!(io::stderr(), "tsubame {name}: {error}");
    Some(ExitCode::FAILURE)
}

/// Rewrites `help cluster create`, `cluster help create` and `cluster create help` to
/// `cluster create --help`. Returns `true` if it did. A file named `help` remains an argument.
fn replace_help_word(args: &mut Vec<OsString>) -> bool {
    let Some(at) = args.iter().position(|arg| arg == "help") else { return false };
    let root = Tool::command();
    let parent = args[..at].iter().try_fold(&root, |parent, name| parent.find_subcommand(name));
    if parent.is_none() || Path::new("help").is_file() {
        return false;
    }
    args.remove(at);
    args.push("--help".into());
    true
}

/// Returns the error for a first argument that is not a tool. Returns `None` if it can be an option
/// or a configuration file.
fn unknown_command_error(word: &str) -> Option<String> {
    let is_word = word.starts_with(|c: char| c.is_ascii_alphabetic())
        && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !is_word || Path::new(word).exists() {
        return None;
    }
    let suggestions = declarations().into_iter().filter_map(|tool| {
        let name = tool.get_name();
        match tool.find_subcommand(word) {
            Some(_) => Some(format!("\nDid you mean 'tsubame {name} {word}'?")),
            None if strsim::osa_distance(word, name) <= name.len() / 4 => {
                Some(format!("\nDid you mean 'tsubame {name}'?"))
            }
            None => None,
        }
    });
    let suggestions = suggestions.collect::<String>();
    Some(format!(
        "'{word}' is neither a command nor a configuration file.{suggestions}\n\
         See 'tsubame --help'."
    ))
}

/// Returns the name and the one-line summary of each tool.
pub fn summaries() -> Vec<(String, String)> {
    declarations().iter().map(|tool| (tool.get_name().to_owned(), manual::summary(tool))).collect()
}

/// Returns the declarations of all tools, including the options that `clap` adds.
fn declarations() -> Vec<Command> {
    let mut root = Tool::command();
    root.build();
    root.get_subcommands().cloned().collect()
}

/// Writes to standard output and ignores errors: the reader may have closed the pipe.
pub fn print(text: &str) {
    let _ = io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush());
}
