//! `tsubame check-aof`: validates and repairs an AOF.
//!
//! The options, output and exit codes match `valkey-check-aof`.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::persistence::aof::check::{Repair, check};

fn usage(program: &str) -> String {
    format!(
        "Usage: {program} [--fix|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>\n"
    )
}

/// Runs the tool. `args` are the arguments after the program name.
pub fn main(program: &str, args: &[Vec<u8>]) -> ExitCode {
    let out = &mut io::stdout().lock();
    let Some((repair, path)) = parse_args(args) else {
        // Ignore write errors. The exit code also reports the failure.
        let _ = out.write_all(usage(program).as_bytes());
        return ExitCode::FAILURE;
    };
    match check(&path, repair, out, &mut io::stdin().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(out, "{error}");
            ExitCode::FAILURE
        }
    }
}

fn parse_args(args: &[Vec<u8>]) -> Option<(Repair, PathBuf)> {
    let (path, options) = args.split_last()?;
    let repair = match options {
        [] if !path.starts_with(b"--") => Repair::None,
        [option] if option == b"--fix" => Repair::Truncate,
        [option, timestamp] if option == b"--truncate-to-timestamp" => {
            // As in Valkey, timestamp 0 disables truncation.
            match std::str::from_utf8(timestamp).ok()?.parse().ok()? {
                0 => Repair::None,
                timestamp => Repair::TruncateToTimestamp(timestamp),
            }
        }
        _ => return None,
    };
    Some((repair, OsStr::from_bytes(path).into()))
}
