//! Generates the command and directive reference in `docs/reference/`, and fails if it is stale.
//!
//! With `TSUBAME_UPDATE_DOCS=1`, the test rewrites the pages instead.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tsubame::commands::{self, Arg, ArgKind, Command, CommandSpec, Group, value_types};
use tsubame_config::{Config, Description, describe_all};

const UPDATE: &str = "TSUBAME_UPDATE_DOCS=1 cargo test --workspace --test command_metadata";
const LINE_WIDTH: usize = 100;
const SYNOPSIS_WIDTH: usize = 80;

/// The name and title of each page of commands, and the section of `docs/` with the differences
/// that are not specific to one command. The name is a group, or the ACL category of a module.
const GROUPS: &[(&str, &str, &str)] = &[
    ("array", "Array", "compatibility.md#arrays"),
    ("bitmap", "Bitmap", "compatibility.md#commands-and-replies"),
    ("bloom", "Bloom filter", "compatibility.md#probabilistic-types"),
    ("cluster", "Cluster", "compatibility.md#cluster"),
    ("connection", "Connection", "compatibility.md#concurrent-execution"),
    ("cms", "Count-min sketch", "compatibility.md#probabilistic-types"),
    ("cuckoo", "Cuckoo filter", "compatibility.md#probabilistic-types"),
    ("generic", "Generic", "compatibility.md#commands-and-replies"),
    ("geo", "Geospatial", "compatibility.md#commands-and-replies"),
    ("hash", "Hash", "compatibility.md#commands-and-replies"),
    ("hyperloglog", "HyperLogLog", "compatibility.md#commands-and-replies"),
    ("json", "JSON", "compatibility.md#json"),
    ("list", "List", "compatibility.md#commands-and-replies"),
    ("pubsub", "Pub/Sub", "compatibility.md#commands-and-replies"),
    ("scripting", "Scripting", "compatibility.md#scripts-and-functions"),
    ("search", "Search", "search.md#differences-from-redis"),
    ("server", "Server", "compatibility.md#server-information"),
    ("set", "Set", "compatibility.md#ttls-of-set-members"),
    ("sorted-set", "Sorted set", "compatibility.md#commands-and-replies"),
    ("stream", "Stream", "compatibility.md#commands-and-replies"),
    ("string", "String", "compatibility.md#commands-and-replies"),
    ("tdigest", "T-digest", "compatibility.md#probabilistic-types"),
    ("timeseries", "Time series", "compatibility.md#time-series"),
    ("topk", "Top-K", "compatibility.md#probabilistic-types"),
    ("transactions", "Transaction", "compatibility.md#commands-and-replies"),
    ("vectorset", "Vector set", "compatibility.md#vector-sets"),
];

const COMMANDS_INTRODUCTION: &str = "\
# Commands

Each entry has the syntax, complexity and ACL categories of a command, and its differences from
Redis or Valkey. The top of a page links to the differences of its whole group.
[Compatibility](../compatibility.md) also has the differences that are not specific to one
command.
";

const DIRECTIVES_INTRODUCTION: &str = "\
# Directives

Set a directive in the configuration file, on the command line as `--name value`, or with
`CONFIG SET`. A size is a number of bytes with an optional suffix: `k`, `m` or `g` for powers of
1000, or `kb`, `mb` or `gb` for powers of 1024.

As in Valkey, a file can also have `include`, `rename-command` and `user` lines. `role` lines define
[ACL roles](../compatibility.md#acl-roles). Unknown directives, and `loadmodule` for a module that
is not built in, [stop the startup](../settings.md#settings-that-stop-the-startup).
";

const IGNORED_INTRODUCTION: &str = "\
## Directives without effect

These directives are accepted for compatibility. The server logs a warning for each one that you
change from its default. The descriptions state what the directive does in Redis or Valkey.
";

#[test]
fn reference_pages_are_up_to_date() {
    let directory = docs().join("reference");
    let mut pages = command_pages();
    pages.insert("directives.md".to_owned(), directive_page());
    let summary = std::fs::read_to_string(docs().join("SUMMARY.md")).expect("the book exists");
    let mut stale = Vec::new();
    for (name, text) in &pages {
        assert!(summary.contains(&format!("(reference/{name})")), "add {name} to SUMMARY.md");
        let text = format!("<!-- Generated. To update it, run: {UPDATE} -->\n\n{text}");
        let path = directory.join(name);
        if std::env::var_os("TSUBAME_UPDATE_DOCS").is_some() {
            std::fs::write(path, text).expect("the page is writable");
        } else if !std::fs::read_to_string(path).is_ok_and(|stored| stored == text) {
            stale.push(name);
        }
    }
    assert!(stale.is_empty(), "stale pages in docs/reference: {stale:?}\nRun: {UPDATE}");
}

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs")
}

/// Returns the index and the page of each group, by their paths in `docs/reference/`.
fn command_pages() -> BTreeMap<String, String> {
    let table = commands::table().all();
    let commands: BTreeMap<_, _> = table.iter().map(|command| (title(command), command)).collect();
    let compatibility = std::fs::read_to_string(docs().join("compatibility.md"));
    let differences =
        differences(&compatibility.expect("the page exists"), |name| commands.contains_key(name));
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (name, command) in &commands {
        let top_level = command.parent.map_or(*command, |parent| &table[parent]);
        groups.entry(group_of(top_level.spec)).or_default().push((name, command.spec));
    }
    let mut pages = BTreeMap::new();
    let mut index = COMMANDS_INTRODUCTION.to_owned();
    for (group, title, section) in GROUPS {
        let path = format!("commands/{group}.md");
        let mut page = format!("# {title} commands\n");
        page += &format!("\nSee also the [general differences](../../{section}) from Redis.\n");
        let mut links = Vec::new();
        for (name, spec) in groups.remove(group).unwrap_or_else(|| panic!("{group} is empty")) {
            page += &command_entry(name, spec, differences.get(name).map_or(&[], Vec::as_slice));
            links.push(format!("[`{name}`]({path}#{}),", anchor(name)));
        }
        index += &format!("\n## {title}\n\n{}\n", links.join("\n").trim_end_matches(','));
        pages.insert(path, page);
    }
    assert!(groups.is_empty(), "add {:?} to GROUPS", groups.keys());
    pages.insert("commands.md".to_owned(), index);
    pages
}

/// Returns a name such as `CONFIG GET`.
fn title(command: &Command) -> String {
    command.full_name.to_uppercase().replace('|', " ")
}

fn group_of(spec: &CommandSpec) -> &'static str {
    let declares = |kind: &&value_types::ValueType| {
        kind.commands.iter().copied().flatten().any(|declared| declared.name == spec.name)
    };
    match value_types::extensions().find(declares) {
        Some(kind) if spec.group == Group::Module => kind.category_name,
        _ => spec.group.name(),
    }
}

fn command_entry(name: &str, spec: &CommandSpec, differences: &[String]) -> String {
    let mut entry = format!("\n## {name}\n\n{}\n", wrap(&escape(spec.summary), ""));
    if spec.subcommands.is_empty() || !spec.args.is_empty() {
        entry += &format!("\n```text\n{}\n```\n\n", synopsis(name, spec));
        if !spec.complexity.is_empty() {
            entry += &item(&format!("Complexity: {}", escape(spec.complexity)));
        }
        let names = commands::acl_catalog().category_names(spec.acl_categories().bits());
        let categories = names.map(|name| format!("`@{name}`"));
        entry += &item(&format!("ACL categories: {}", categories.collect::<Vec<_>>().join(", ")));
        if let Some(replacement) = spec.replaced_by {
            entry += &item(&format!("Deprecated. Replacement: {}", escape(replacement)));
        }
    }
    if !differences.is_empty() {
        entry += "\nDifferences from Redis or Valkey:\n\n";
        entry.extend(differences.iter().map(|difference| item(difference)));
    }
    entry
}

/// Breaks the line between arguments, and inside an argument only if that is too long.
fn synopsis(name: &str, spec: &CommandSpec) -> String {
    let args: Vec<_> = spec.args.iter().map(syntax).collect();
    let parts = args.iter().flat_map(|arg| match arg.len() + 2 < SYNOPSIS_WIDTH {
        true => vec![arg.as_str()],
        false => arg.split(' ').collect(),
    });
    fill(std::iter::once(name).chain(parts), "  ", SYNOPSIS_WIDTH)
}

/// Formats an argument in the notation of the Redis documentation.
fn syntax(arg: &Arg) -> String {
    let join = |separator| arg.args.iter().map(syntax).collect::<Vec<_>>().join(separator);
    let token = arg.token.map(|token| if token.is_empty() { "\"\"" } else { token });
    let value = match arg.kind {
        ArgKind::PureToken => String::new(),
        ArgKind::Block => join(" "),
        ArgKind::OneOf if arg.optional && token.is_none() && !arg.multiple => join(" | "),
        ArgKind::OneOf => format!("<{}>", join(" | ")),
        _ => arg.display.unwrap_or(arg.name).to_owned(),
    };
    let mut text = format!("{} {value}", token.unwrap_or_default()).trim().to_owned();
    if arg.multiple || arg.multiple_token {
        let repeated = if arg.multiple_token || value.is_empty() { &text } else { &value };
        text = format!("{text} [{repeated} ...]");
    }
    if arg.optional { format!("[{text}]") } else { text }
}

/// Returns the differences of each command. A list item of `docs/compatibility.md` that starts with
/// uppercase code spans, such as "`HGET` and `CONFIG GET *` ...", belongs to those commands.
fn differences(page: &str, is_command: impl Fn(&str) -> bool) -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    let mut section = String::new();
    for line in page.replace("\n  ", " ").lines() {
        if line.starts_with('#') {
            section = line.trim_start_matches(['#', ' ']).to_owned();
        }
        let Some(text) = line.strip_prefix("* ") else { continue };
        // The section states which server the item compares with.
        let linked = format!("{text} ([{section}](#{}))", anchor(&section))
            .replace("](#", "](compatibility.md#")
            .replace("](", "](../../");
        for subject in subjects(text) {
            let words: Vec<_> = subject.split(' ').collect();
            let mut names = (1..=words.len()).rev().map(|count| words[..count].join(" "));
            let name = names.find(|name| is_command(name)).unwrap_or_else(|| {
                panic!("an item of compatibility.md starts with `{subject}`, which is no command")
            });
            found.entry(name).or_default().push(linked.clone());
        }
    }
    found
}

/// Returns the enumeration of uppercase code spans at the start of a text.
fn subjects(text: &str) -> Vec<&str> {
    let parts: Vec<_> = text.split('`').collect();
    let is_subject = |pair: &&[&str]| {
        ["", ", ", " and ", " or "].contains(&pair[0]) && pair[1].starts_with(char::is_uppercase)
    };
    parts.chunks_exact(2).take_while(is_subject).map(|pair| pair[1]).collect()
}

#[test]
fn difference_belongs_to_the_commands_at_its_start() {
    let page =
        "## A b\n* `GET` and `ACL LOG RESET` differ from\n  `SET`.\n* Unlike `SET`.\n* `hz`.";
    let found = differences(page, |name| ["GET", "SET", "ACL", "ACL LOG"].contains(&name));
    assert_eq!(found.keys().collect::<Vec<_>>(), ["ACL LOG", "GET"]);
    let text = "`GET` and `ACL LOG RESET` differ from `SET`. ([A b](../../compatibility.md#a-b))";
    assert_eq!(found["GET"], [text]);
}

#[test]
#[should_panic(expected = "`GTE`, which is no command")]
fn misspelled_command_is_reported() {
    differences("* `GET` and `GTE` differ.", |name| name == "GET");
}

fn directive_page() -> String {
    let entries = |has_effect| -> String {
        describe_all().filter(|it| it.has_effect == has_effect).map(directive_entry).collect()
    };
    let (effective, ignored) = (entries(true), entries(false));
    format!(
        "{DIRECTIVES_INTRODUCTION}\n## Supported directives\n{effective}\n\
         {IGNORED_INTRODUCTION}{ignored}"
    )
}

fn directive_entry(directive: Description) -> String {
    let Description { name, summary, syntax, default, .. } = &directive;
    let prefix = if directive.has_effect { "" } else { "**No effect.** " };
    let summary = wrap(&format!("{prefix}{}", escape(summary)), "");
    let mut entry = format!("\n### {name}\n\n{summary}\n\n");
    entry += &item(&format!("Value: `{}`. {}", syntax.form.replace('|', " | "), syntax.range));
    entry += &match default.as_str() {
        "" | "\"\"" => item("Default: none"),
        // Commas separate the values of several lines.
        default => item(&format!("Default: `{}`", default.replace(", ", "`, `"))),
    };
    entry += &item(match (directive.is_immutable, directive.is_protected) {
        (true, _) => "`CONFIG SET`: no",
        (false, true) => "`CONFIG SET`: if `enable-protected-configs` allows it",
        (false, false) => "`CONFIG SET`: yes",
    });
    let is_secret =
        Config::is_sensitive(directive.name.as_bytes()) && !directive.name.ends_with("user");
    if directive.is_hidden || is_secret {
        entry += &item("`CONFIG GET`: only by its exact name");
    }
    if let Some(alias) = directive.alias {
        entry += &item(&format!("Alias: `{alias}`"));
    }
    entry
}

/// Returns the anchor that mdBook and GitHub give a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Escapes the characters that Markdown would interpret outside code spans.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

fn item(text: &str) -> String {
    wrap(&format!("* {text}"), "  ") + "\n"
}

fn wrap(text: &str, indent: &str) -> String {
    fill(text.split_whitespace(), indent, LINE_WIDTH)
}

fn fill<'a>(words: impl Iterator<Item = &'a str>, indent: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        // At the start of a line, these words would begin a list or a quotation.
        let is_marker = ["-", "+", "*", ">"].contains(&word);
        match lines.last_mut() {
            Some(line) if is_marker || line.len() + word.len() < width => {
                line.push(' ');
                line.push_str(word);
            }
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}
