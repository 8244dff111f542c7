//! Generates the man page.

use clap::Command;
use roff::{Inline, Roff, bold, italic, roman};
use tsubame_config::{Description, TSUBAME_VERSION, describe};

use super::{summary, synopsis};

const SIGNALS: &[(&str, &str)] = &[
    (
        "SIGTERM, SIGINT",
        "Shuts the server down like `SHUTDOWN`, with the options in `shutdown-on-sigterm` or \
         `shutdown-on-sigint`. A second SIGINT exits immediately.",
    ),
    ("SIGALRM", "Logs the state of each thread."),
    ("SIGHUP, SIGUSR2, SIGPIPE, SIGXFSZ", "Ignored. Rotating the log file needs no signal."),
];

const EXAMPLES: &[(&str, &str)] = &[
    ("tsubame", "Starts a server on port 6379, with one worker thread per CPU."),
    (
        "tsubame /etc/tsubame/tsubame.conf --port 7777",
        "Loads a configuration file and overrides its port.",
    ),
    ("echo 'maxmemory 128mb' | tsubame -", "Reads directives from standard input."),
    ("tsubame --port 7000 --cluster-enabled yes", "Starts a cluster node."),
    ("tsubame local-cluster", "Starts a complete cluster on this machine, for testing."),
];

/// Returns the man page in roff format.
pub(crate) fn man_page(tools: &[Command]) -> String {
    let mut page = Roff::new();
    let version = format!("tsubame {TSUBAME_VERSION}");
    // The date is empty, because it would only show when the page was printed.
    page.control("TH", ["TSUBAME", "1", "\"\"", version.as_str(), "User Commands"]);
    section(&mut page, "NAME");
    page.text([roman("tsubame - a Redis-compatible, clustered, in-memory key-value server")]);
    section(&mut page, "SYNOPSIS");
    page.text([
        bold("tsubame"),
        roman(" ["),
        italic("file"),
        roman("] ["),
        bold("--"),
        italic("directive value"),
        roman(" ...] ["),
        bold("-"),
        roman("]"),
    ]);
    for tool in tools {
        page.control("br", []);
        page.text([bold(synopsis(tool))]);
    }
    section(&mut page, "DESCRIPTION");
    let about = "The server reads directives from a configuration file, from standard input if \
        the last argument is `-`, and from command-line options with two leading dashes. Later \
        settings override earlier ones. The file has the format of Valkey 9.1: one directive per \
        line, comment lines that start with `#`, and quotes around values with spaces. `CONFIG \
        SET` changes most directives at run time, and `CONFIG REWRITE` saves them to the file.";
    page.text(markup(about));
    section(&mut page, "COMMANDS");
    for tool in tools {
        page.control("TP", []);
        page.text([bold(tool.get_name())]);
        page.text(markup(&format!("{}.", summary(tool))));
        for action in tool.get_subcommands() {
            page.control("TP", []);
            page.text([bold(format!("{} {}", tool.get_name(), action.get_name()))]);
            page.text(markup(&format!("{}.", summary(action))));
        }
    }
    section(&mut page, "DIRECTIVES");
    let sizes = "A size is a number of bytes with an optional suffix: `k`, `m` or `g` for powers \
        of 1000, or `kb`, `mb` or `gb` for powers of 1024.";
    page.text(markup(sizes));
    describe().for_each(|directive| write_directive(&mut page, &directive));
    for (title, items) in [("SIGNALS", SIGNALS), ("EXAMPLES", EXAMPLES)] {
        section(&mut page, title);
        for (head, text) in items {
            page.control("TP", []);
            page.text([bold(*head)]);
            page.text(markup(text));
        }
    }
    section(&mut page, "SEE ALSO");
    page.text([bold("redis-cli"), roman("(1), "), bold("valkey-cli"), roman("(1)")]);
    page.render()
}

fn section(page: &mut Roff, title: &str) {
    page.control("SH", [title]);
}

fn write_directive(page: &mut Roff, directive: &Description) {
    page.control("TP", []);
    page.text([bold(directive.name), roman(" "), italic(&directive.syntax.form)]);
    let mut text = directive.summary.clone();
    if !directive.syntax.range.is_empty() {
        text.push_str(&format!(" {}", directive.syntax.range));
    }
    match directive.default.as_str() {
        "" | "\"\"" => {}
        default => text.push_str(&format!(" Default: `{default}`.")),
    }
    if let Some(alias) = directive.alias {
        text.push_str(&format!(" Alias: `{alias}`."));
    }
    if directive.is_immutable {
        text.push_str(" Cannot be changed while the server runs.");
    }
    if !directive.has_effect {
        text.push_str(" Accepted for compatibility with Valkey and Redis; has no effect.");
    }
    page.text(markup(&text));
}

/// Renders text between backticks in bold.
fn markup(text: &str) -> Vec<Inline> {
    let parts = text.split('`').enumerate().filter(|(_, part)| !part.is_empty());
    parts.map(|(at, part)| if at % 2 == 1 { bold(part) } else { roman(part) }).collect()
}
