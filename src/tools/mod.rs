//! The command-line tools, which run instead of the server.

pub mod check_aof;
pub mod check_rdb;
mod form_cluster;
mod local_cluster;
mod manual;

use std::process::ExitCode;

/// A subcommand that runs instead of the server if its name is the first argument.
#[derive(Debug)]
pub struct Tool {
    pub name: &'static str,
    /// The argument synopsis for usage texts.
    pub arguments: &'static str,
    /// Space-separated words for shell completion.
    pub completions: &'static str,
    pub summary: &'static str,
    /// The entry point. It receives the arguments after the tool's name.
    pub run: fn(&[Vec<u8>]) -> ExitCode,
}

/// All tools, in the order used by the help, the man page and the completions.
pub static TOOLS: &[Tool] = &[
    Tool {
        name: "local-cluster",
        arguments: "[options]",
        completions: "--port --nodes --replicas --kill-one --dir --help",
        summary: "Runs a cluster on this machine until you press Ctrl-C.",
        run: |args| local_cluster::main(&to_strings(args)),
    },
    Tool {
        name: "form-cluster",
        arguments: "[--replicas N] HOST:PORT ...",
        completions: "--replicas --timeout --help",
        summary: "Forms a cluster from running nodes. Run it again to add nodes.",
        run: |args| form_cluster::main(&to_strings(args)),
    },
    Tool {
        name: "check-rdb",
        arguments: "FILE",
        completions: "",
        summary: "Validates an RDB file and summarizes its contents.",
        run: |args| check_rdb::main(&to_strings(args)),
    },
    Tool {
        name: "check-aof",
        arguments: "[--fix|--truncate-to-timestamp SECOND] FILE",
        completions: "--fix --truncate-to-timestamp",
        summary: "Validates an append-only file, and can truncate it at the first error or at a \
            timestamp.",
        run: |args| check_aof::main(&std::env::args().next().unwrap_or_default(), args),
    },
    Tool {
        name: "man",
        arguments: "",
        completions: "",
        summary: "Prints the manual page: `tsubame man | man -l -`.",
        run: manual::print_man_page,
    },
    Tool {
        name: "completions",
        arguments: "bash|zsh|fish",
        completions: "bash zsh fish",
        summary: "Prints shell completions: `source <(tsubame completions bash)`.",
        run: manual::print_completions,
    },
];

pub fn to_strings(args: &[Vec<u8>]) -> Vec<String> {
    args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect()
}
