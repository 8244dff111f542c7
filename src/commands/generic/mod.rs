//! Commands that work on keys of any type.

mod bless;
mod delete;
mod dump;
mod expire;
mod migrate;
mod object;
mod rename;
mod scan;
mod sort;
mod wait;

use super::CommandSpec;
pub(crate) use object::encoding_of;
pub(super) use scan::{ScanOptions, ScanPage, scan_tables};

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    bless::COMMANDS,
    delete::COMMANDS,
    expire::COMMANDS,
    migrate::COMMANDS,
    object::COMMANDS,
    dump::COMMANDS,
    rename::COMMANDS,
    scan::COMMANDS,
    sort::COMMANDS,
    wait::COMMANDS,
];
