//! `tsubame check-rdb FILE`: whether an RDB file is whole, what is in it, and if it is damaged, where.
//!
//! Every value is read as a server that loads the file would read it. Exit code 0 says that all is well.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::config::Config;
use crate::rdb::{Dialect, Item, Parser, RdbError, Record};
use crate::scripting::functions::LibraryText;
use crate::sys::unix_ms;
use crate::types::Limits;

const HELP: &str = "Usage: tsubame check-rdb FILE\n";
/// How often a long check tells how far it has come.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// What was found, by type and in all.
#[derive(Default)]
struct Summary {
    types: BTreeMap<&'static str, Count>,
    expires: u64,
    expired: u64,
    functions: u64,
    /// Keys that no server would make of the file, since they have no elements.
    empty: u64,
    /// Keys of types that this server does not have.
    unreadable: u64,
}

#[derive(Default)]
struct Count {
    keys: u64,
    bytes: u64,
}

/// Checks the file that `args` name.
pub fn main(args: &[String]) -> ExitCode {
    let (mut out, mut summary) = (io::stdout().lock(), Summary::default());
    let [path] = args else {
        let _ = io::stderr().write_all(HELP.as_bytes());
        return ExitCode::FAILURE;
    };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{path}: {error}");
            return ExitCode::FAILURE;
        }
    };
    let len = file.metadata().map_or(0, |metadata| metadata.len());
    let mut parser = Parser::new(file);
    let mut at = 0;
    let result = check(&mut parser, len, &mut at, &mut summary, &mut out);
    // Who does not want to read all of it has gone away.
    let _ = tell_end(&result, at, &summary, &mut out);
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Reads all items. `at` becomes where the damaged one begins, or the end of the file.
fn check(
    parser: &mut Parser<File>,
    len: u64,
    at: &mut u64,
    summary: &mut Summary,
    out: &mut impl Write,
) -> Result<(), RdbError> {
    let (version, dialect) = parser.version()?;
    let writer = if dialect == Dialect::Valkey { "Valkey" } else { "Redis" };
    tell(out, parser.position(), &format!("version {version} of {writer}"));
    let limits = Limits::of(&Config::default());
    let now_ms = unix_ms();
    let mut told = Instant::now();
    loop {
        *at = parser.position();
        match parser.next()? {
            Item::Aux { name, value } => {
                let (name, value) = (name.escape_ascii(), value.escape_ascii());
                tell(out, *at, &format!("{name} = {value}"));
            }
            Item::Database(number) => tell(out, *at, &format!("database {number}")),
            Item::Function(code) => {
                summary.functions += 1;
                if let Err(error) = LibraryText::parse(&code) {
                    tell(out, *at, &format!("a library of functions: {error}"));
                    return Err(RdbError::Malformed("no server would load this library"));
                }
            }
            Item::ModuleAux { module, is_empty: true } => {
                tell(out, *at, &format!("an empty record of module type {module}"));
            }
            Item::ModuleAux { module, is_empty: false } => {
                let text = format!("data of module type {module}: needs rdb-skip-module-aux yes");
                tell(out, *at, &text);
            }
            Item::SlotImport { .. } => tell(out, *at, "slots that were on their way to the writer"),
            Item::Sizes { .. } | Item::SlotSizes { .. } => {}
            Item::Key(record) => {
                summary.add(&record, now_ms);
                match record.decode(&limits, 0) {
                    Ok(decoded) => summary.empty += u64::from(!decoded.is_entry()),
                    Err(RdbError::Module(_)) => summary.unreadable += 1,
                    Err(error) => {
                        let key = record.key().unwrap_or_default();
                        tell(out, *at, &format!("the value of '{}'", key.escape_ascii()));
                        return Err(error);
                    }
                }
            }
            Item::End => {
                *at = parser.position();
                return Ok(());
            }
        }
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            tell(out, *at, &format!("{} %", 100 * *at / len.max(1)));
        }
    }
}

impl Summary {
    fn add(&mut self, record: &Record, now_ms: u64) {
        let count = self.types.entry(record.type_name()).or_default();
        count.keys += 1;
        count.bytes += record.len() as u64;
        self.expires += u64::from(record.deadline.is_some());
        self.expired += u64::from(record.deadline.is_some_and(|at| at <= now_ms));
    }
}

fn tell(out: &mut impl Write, at: u64, text: &str) {
    let _ = writeln!(out, "[offset {at}] {text}");
}

fn tell_end(
    result: &Result<(), RdbError>,
    at: u64,
    summary: &Summary,
    out: &mut impl Write,
) -> io::Result<()> {
    match result {
        Ok(()) => writeln!(out, "[offset {at}] the file is whole")?,
        Err(error) => writeln!(out, "[offset {at}] DAMAGED: {error}")?,
    }
    for (name, Count { keys, bytes }) in &summary.types {
        writeln!(out, "{name:8} {keys:>12} keys {bytes:>15} bytes")?;
    }
    let Summary { expires, expired, functions, empty, unreadable, .. } = summary;
    writeln!(out, "{expires} keys expire, {expired} of them have; {functions} libraries")?;
    if *empty > 0 {
        writeln!(out, "{empty} keys without elements, which are skipped when the file is loaded")?;
    }
    if *unreadable > 0 {
        writeln!(out, "{unreadable} keys of types that this server cannot load")?;
    }
    Ok(())
}
