//! Server administration commands.

mod acl;
mod command;
mod commandlog;
mod config;
mod counts;
mod debug;
mod feed_records;
mod flush;
mod hotkeys;
mod info;
mod latency;
mod lolwut;
mod memory;
mod module;
mod monitor;
mod replication;
mod reply;
mod rewrite;
mod save;
mod shutdown;
mod time;

pub use info::KeyspaceCounts;
pub(crate) use info::render_sections;

use self::counts::key_counts;
use super::CommandSpec;
use tsubame_base::protocol::Reply;

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    acl::COMMANDS,
    command::COMMANDS,
    commandlog::COMMANDS,
    config::COMMANDS,
    debug::COMMANDS,
    feed_records::COMMANDS,
    flush::COMMANDS,
    hotkeys::COMMANDS,
    info::COMMANDS,
    latency::COMMANDS,
    lolwut::COMMANDS,
    memory::COMMANDS,
    module::COMMANDS,
    monitor::COMMANDS,
    replication::COMMANDS,
    rewrite::COMMANDS,
    save::COMMANDS,
    shutdown::COMMANDS,
    time::COMMANDS,
];

/// Writes the HELP reply of a container command, adding the standard header and footer to `lines`.
pub(in crate::commands) fn write_help(reply: &mut Reply<'_>, command: &str, lines: &[&str]) {
    let first = format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let last = ["HELP", "    Print this help."];
    let all: Vec<&str> =
        [first.as_str()].into_iter().chain(lines.iter().copied()).chain(last).collect();
    reply.help(&all);
}
