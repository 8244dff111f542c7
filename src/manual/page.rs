//! The manual page.

use roff::{Inline, Roff, bold, italic, roman};

use crate::cli::TOOLS;
use crate::config::{Description, TSUBAME_VERSION, describe};

const SIGNALS: &[(&str, &str)] = &[
    (
        "SIGTERM, SIGINT",
        "The server ends as by `SHUTDOWN`, with the options in `shutdown-on-sigterm` and \
         `shutdown-on-sigint`. A second SIGINT ends it at once.",
    ),
    ("SIGALRM", "The log tells what each thread does."),
];

const EXAMPLES: &[(&str, &str)] = &[
    ("tsubame", "One server on port 6379, with a thread for each CPU."),
    ("tsubame /etc/tsubame/tsubame.conf --port 7777", "The command line wins over the file."),
    ("echo 'maxmemory 128mb' | tsubame -", "Directives from standard input."),
    ("tsubame --port 7000 --cluster-enabled yes", "A node for a cluster."),
    ("tsubame local-cluster", "A whole cluster on this machine, to try things out."),
];

pub(super) fn page() -> String {
    let mut page = Roff::new();
    let version = format!("tsubame {TSUBAME_VERSION}");
    // Without a date, which would say when it was printed.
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
    for tool in TOOLS {
        page.control("br", []);
        let mut line = vec![bold(format!("tsubame {}", tool.name))];
        if !tool.arguments.is_empty() {
            line.extend([roman(" "), italic(tool.arguments)]);
        }
        page.text(line);
    }
    section(&mut page, "DESCRIPTION");
    let about = "The server reads its directives from a configuration file, from the command line, where \
                 each has two dashes before it, and with `-` from standard input; what comes later wins. The \
                 file is that of Valkey 9.1: a directive a line, comments behind `#`, and quotes around what \
                 has spaces. `CONFIG SET` changes most directives while the server runs, and `CONFIG REWRITE` \
                 writes them back to the file.";
    page.text(marked(about));
    section(&mut page, "COMMANDS");
    for tool in TOOLS {
        page.control("TP", []);
        page.text([bold(tool.name)]);
        page.text(marked(tool.summary));
    }
    section(&mut page, "DIRECTIVES");
    let sizes = "A size is a number of bytes, or of larger units with `k`, `m` or `g` (1000s) or `kb`, `mb` or \
                 `gb` (1024s) behind it.";
    page.text(marked(sizes));
    describe().for_each(|directive| explain(&mut page, &directive));
    for (title, items) in [("SIGNALS", SIGNALS), ("EXAMPLES", EXAMPLES)] {
        section(&mut page, title);
        for (head, text) in items {
            page.control("TP", []);
            page.text([bold(*head)]);
            page.text(marked(text));
        }
    }
    section(&mut page, "SEE ALSO");
    page.text([bold("redis-cli"), roman("(1), "), bold("valkey-cli"), roman("(1)")]);
    page.render()
}

fn section(page: &mut Roff, title: &str) {
    page.control("SH", [title]);
}

fn explain(page: &mut Roff, directive: &Description) {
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
        text.push_str(&format!(" Also called `{alias}`."));
    }
    if directive.is_immutable {
        text.push_str(" Cannot be changed while the server runs.");
    }
    if !directive.has_effect {
        text.push_str(" Accepted for configuration files of Valkey or Redis; has no effect here.");
    }
    page.text(marked(&text));
}

/// What stands between backticks is bold.
fn marked(text: &str) -> Vec<Inline> {
    let parts = text.split('`').enumerate().filter(|(_, part)| !part.is_empty());
    parts.map(|(at, part)| if at % 2 == 1 { bold(part) } else { roman(part) }).collect()
}
