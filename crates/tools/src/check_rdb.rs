//! `tsubame check-rdb FILE`: validates an RDB file, summarizes its contents and locates any
//! corruption.
//!
//! Every value is decoded as it would be during loading. The exit code is 0 if the file is valid.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use tsubame_base::sys::unix_ms;
use tsubame_config::Config;
use tsubame_scripting::functions::LibrarySource;
use tsubame_storage::extension::RdbExtension;
use tsubame_storage::keyspace::FromConfig;
use tsubame_storage::rdb::{Decoded, Dialect, Item, Parser, RdbError, SharedData};
use tsubame_types::Limits;

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(super) struct Args {
    /// The RDB file.
    file: PathBuf,
}

/// Counts of the items found, by type and in total.
#[derive(Default)]
struct Summary {
    types: BTreeMap<&'static str, TypeCount>,
    expires: u64,
    expired: u64,
    functions: u64,
    /// Keys without elements, which are skipped during loading.
    empty: u64,
    /// Keys of types that this server does not support.
    unreadable: u64,
}

#[derive(Default)]
struct TypeCount {
    keys: u64,
    bytes: u64,
}

pub(super) fn run(args: &Args) -> ExitCode {
    let (mut out, mut summary) = (io::stdout().lock(), Summary::default());
    let file = match File::open(&args.file) {
        Ok(file) => file,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{}: {error}", args.file.display());
            return ExitCode::FAILURE;
        }
    };
    let len = file.metadata().map_or(0, |metadata| metadata.len());
    let mut parser = Parser::new(file).accepting_newer().accepting_native();
    let mut offset = 0;
    let result = check(&mut parser, len, &mut offset, &mut summary, &mut out);
    // Ignore write errors: the reader may have closed the pipe.
    let _ = report_summary(&result, offset, &summary, &mut out);
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Reads all items. On return, `offset` is the start of the corrupt item, or the end of the file.
fn check(
    parser: &mut Parser<File>,
    len: u64,
    offset: &mut u64,
    summary: &mut Summary,
    out: &mut impl Write,
) -> Result<(), RdbError> {
    let (version, dialect) = parser.version()?;
    let writer = match dialect {
        Dialect::Redis => "Redis",
        Dialect::Valkey => "Valkey",
        Dialect::Native => "Tsubame's native format",
    };
    let (mut shared, mut databases) = (SharedData::default(), BTreeSet::new());
    report(out, parser.position(), &format!("version {version} of {writer}"));
    let limits = Limits::from_config(&Config::default());
    let now_ms = unix_ms();
    let mut last_report = Instant::now();
    loop {
        *offset = parser.position();
        let item = parser.next().inspect_err(|error| {
            if let RdbError::UnknownKeyType { key, .. } = error {
                report(out, *offset, &format!("unknown value for key '{}'", key.escape_ascii()));
            }
        });
        match item? {
            Item::Extension(RdbExtension::SearchGraph, value) => {
                report(out, *offset, &format!("{} bytes of a search graph", value.len()));
            }
            Item::Extension(extension @ RdbExtension::Template, value) => {
                shared.add(extension, &value)?
            }
            Item::Extension(extension @ RdbExtension::Dictionary, value) => {
                report(out, *offset, &format!("{} bytes of a dictionary", value.len()));
                if dialect == Dialect::Native {
                    shared.add(extension, &value)?;
                }
            }
            Item::Block(mut block) => {
                let mut rest = block.remaining_bytes();
                while let Some((decoded, _)) = block.decode_next(&shared, &limits, 0)? {
                    let bytes = rest - block.remaining_bytes();
                    rest -= bytes;
                    match decoded {
                        Decoded::Entry(it) => {
                            summary.add(it.kind().name(), bytes, it.expires_at_ms(), now_ms)
                        }
                        Decoded::Empty | Decoded::Expired => summary.empty += 1,
                    }
                }
            }
            Item::Extension(extension, value) => {
                report(out, *offset, &format!("{} = {}", extension.tag(), value.escape_ascii()));
            }
            Item::Aux { name, value } => {
                let (name, value) = (name.escape_ascii(), value.escape_ascii());
                report(out, *offset, &format!("{name} = {value}"));
            }
            // The keys of the databases are interleaved.
            Item::SelectDb(number) => {
                if databases.insert(number) {
                    report(out, *offset, &format!("database {number}"));
                }
            }
            Item::Function(code) => {
                summary.functions += 1;
                if let Err(error) = LibrarySource::parse(&code) {
                    report(out, *offset, &format!("invalid function library: {error}"));
                    return Err(RdbError::Malformed("the function library cannot be loaded"));
                }
            }
            Item::ModuleAux { module, is_empty: true } => {
                report(out, *offset, &format!("an empty record of module type {module}"));
            }
            Item::ModuleAux { module, is_empty: false } => {
                let text = format!("data of module type {module}: needs rdb-skip-module-aux yes");
                report(out, *offset, &text);
            }
            Item::SlotImport { .. } => report(out, *offset, "state of a slot import in progress"),
            Item::ResizeDb { .. } | Item::SlotInfo { .. } => {}
            Item::Key(record) => {
                summary.add(record.type_name(), record.len(), record.expires_at_ms, now_ms);
                match record.decode(&limits, 0) {
                    Ok(decoded) => summary.empty += u64::from(!decoded.is_entry()),
                    Err(RdbError::Module(_) | RdbError::ModuleVersion { .. }) => {
                        summary.unreadable += 1
                    }
                    Err(error) => {
                        let key = record.key().unwrap_or_default();
                        report(
                            out,
                            *offset,
                            &format!("invalid value for key '{}'", key.escape_ascii()),
                        );
                        return Err(error);
                    }
                }
            }
            Item::End => {
                *offset = parser.position();
                return Ok(());
            }
        }
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            report(out, *offset, &format!("{} %", 100 * *offset / len.max(1)));
        }
    }
}

impl Summary {
    fn add(&mut self, type_name: &'static str, bytes: usize, expiry: Option<u64>, now_ms: u64) {
        let count = self.types.entry(type_name).or_default();
        count.keys += 1;
        count.bytes += bytes as u64;
        self.expires += u64::from(expiry.is_some());
        self.expired += u64::from(expiry.is_some_and(|at| at <= now_ms));
    }
}

fn report(out: &mut impl Write, offset: u64, text: &str) {
    let _ = writeln!(out, "[offset {offset}] {text}");
}

fn report_summary(
    result: &Result<(), RdbError>,
    offset: u64,
    summary: &Summary,
    out: &mut impl Write,
) -> io::Result<()> {
    match result {
        Ok(()) => writeln!(out, "[offset {offset}] the file is valid")?,
        Err(error) => writeln!(out, "[offset {offset}] DAMAGED: {error}")?,
    }
    for (name, TypeCount { keys, bytes }) in &summary.types {
        writeln!(out, "{name:8} {keys:>12} keys {bytes:>15} bytes")?;
    }
    let Summary { expires, expired, functions, empty, unreadable, .. } = summary;
    writeln!(
        out,
        "{expires} keys with an expiry time, {expired} already expired; {functions} libraries"
    )?;
    if *empty > 0 {
        writeln!(out, "{empty} keys without elements, which are skipped when the file is loaded")?;
    }
    if *unreadable > 0 {
        writeln!(out, "{unreadable} keys of types that this server cannot load")?;
    }
    Ok(())
}
