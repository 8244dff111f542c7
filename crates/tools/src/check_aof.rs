//! `tsubame check-aof`: validates and repairs an AOF.
//!
//! The options, output and exit codes match `valkey-check-aof`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use tsubame_storage::aof::check::{Repair, check};

#[derive(clap::Args)]
#[command(override_usage = synopsis(COMMAND))]
pub(super) struct Args {
    /// Truncates the file after the last complete command, once you confirm.
    #[arg(long, conflicts_with = "truncate_to_timestamp")]
    fix: bool,
    /// Removes everything that was written after this Unix time.
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    truncate_to_timestamp: Option<i64>,
    /// A manifest or a single append-only file.
    file: PathBuf,
}

const COMMAND: &str = "tsubame check-aof";

pub(super) fn run(args: &Args) -> ExitCode {
    let repair = match args.truncate_to_timestamp {
        None if args.fix => Repair::Truncate,
        // As in Valkey, timestamp 0 disables truncation.
        None | Some(0) => Repair::None,
        Some(timestamp) => Repair::TruncateToTimestamp(timestamp),
    };
    let out = &mut io::stdout().lock();
    match check(&args.file, repair, out, &mut io::stdin().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(out, "{error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns Valkey's response to invalid arguments. `link` is the program name, if the tool was
/// started through a link.
pub(super) fn usage(link: Option<&str>) -> String {
    format!("Usage: {}\n", synopsis(link.unwrap_or(COMMAND)))
}

fn synopsis(command: &str) -> String {
    format!("{command} [--fix|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>")
}
