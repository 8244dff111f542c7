//! INFO: server information and statistics, organized in sections.

mod commands;
mod databases;
mod feeds;
mod key_sizes;
mod memory;
mod sections;
mod stats;
mod tiered;

use std::borrow::Cow;
use std::fmt::{Display, Write as _};

pub(super) use memory::OplogMemory;

use self::key_sizes::KeySizes;
use super::counts::{
    BlockingKeys, KeyCounts, add_shard_counts, approximate_key_counts, count_blocking_keys,
};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Group, ManualCx, Run,
    WhileBusy,
};
use crate::server::Server;
use tsubame_acl::KeyFilter;
use tsubame_base::protocol::Args;
use tsubame_base::sys::unix_ms;
use tsubame_base::text::one_line;
use tsubame_storage::keyspace::Keyspace;

static INFO: CommandSpec = CommandSpec {
    name: "info",
    summary: "Returns server information and statistics by section.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::DANGEROUS,
    args: &[Arg::string("section").optional().multiple()],
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    history: &[("7.0.0", "Accepts multiple sections.")],
    while_busy: WhileBusy::Attempt,
    run: Run::Manual(info),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&INFO];

/// An INFO section. `is_default` sections are included when INFO has no arguments.
struct Section {
    name: &'static str,
    is_default: bool,
    write: fn(&mut InfoWriter<'_>),
}

const fn section(name: &'static str, is_default: bool, write: fn(&mut InfoWriter<'_>)) -> Section {
    Section { name, is_default, write }
}

/// All sections, in output order.
static SECTIONS: &[Section] = &[
    section("server", true, sections::server),
    section("tls", false, sections::tls),
    section("clients", true, sections::clients),
    section("memory", true, memory::memory),
    section("persistence", true, sections::persistence),
    section("backup", false, sections::backup),
    section("tiered", false, tiered::tiered),
    section("databases", false, databases::databases),
    section("feeds", false, feeds::feeds),
    section("threads", false, sections::threads),
    section("stats", true, stats::stats),
    section("replication", true, sections::replication),
    section("cpu", true, sections::cpu),
    section("hotkeys", true, sections::hot_keys),
    section("modules", true, sections::modules),
    section("search", false, sections::search),
    section("commandstats", false, commands::commandstats),
    section("errorstats", true, commands::errorstats),
    section("latencystats", false, commands::latencystats),
    section("cluster", true, sections::cluster),
    section("cluster_info", false, sections::cluster_info),
    section("scriptingengines", false, sections::scripting_engines),
    section("keyspace", true, sections::keyspace),
    section("keysizes", false, key_sizes::key_sizes),
    section("debug", false, stats::debug),
];

/// The sections that are included only when requested by name.
const HIDDEN_SECTIONS: &[&str] = &["search", "keysizes", "debug"];

/// The approximate size of the default sections, in bytes.
const REPLY_CAPACITY: usize = 8 * 1024;

/// Builds the INFO text and holds the data that the sections report.
struct InfoWriter<'a> {
    server: &'a Server,
    /// The database of the client, if a client is asking.
    db: Option<u16>,
    key_filter: KeyFilter,
    /// The key counts per database. Empty unless the keyspace section is requested.
    keys: &'a KeyCounts,
    /// Zero unless the clients section is requested.
    blocking_keys: BlockingKeys,
    /// Empty unless the keysizes section is requested.
    key_sizes: &'a KeySizes,
    /// Whether the current section was requested by its name.
    is_named: bool,
    now_ms: u64,
    text: String,
}

impl InfoWriter<'_> {
    /// Writes a section header.
    fn section(&mut self, title: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        // Writing to a `String` cannot fail.
        let _ = write!(self.text, "# {title}\r\n");
    }

    /// Writes one line, whatever the value contains.
    fn field(&mut self, name: impl AsRef<str>, value: impl Display) {
        self.text.push_str(name.as_ref());
        self.text.push(':');
        let start = self.text.len();
        let _ = write!(self.text, "{value}");
        if let Cow::Owned(escaped) = one_line(&self.text[start..]) {
            self.text.replace_range(start.., &escaped);
        }
        self.text.push_str("\r\n");
    }
}

/// Escapes text for a `name=value` item of a field. Clients split at commas and equals signs.
fn list_item(text: &str) -> String {
    one_line(text).replace([',', '='], "_")
}

/// Escapes text for the name of a field.
fn field_name(text: &str) -> String {
    text.replace(|it: char| it.is_control() || it.is_whitespace() || "#:,=".contains(it), "_")
}

/// The INFO values that must be collected from the shards.
#[derive(Debug, Clone, Default)]
pub struct KeyspaceCounts {
    keys: KeyCounts,
    blocking_keys: BlockingKeys,
    key_sizes: KeySizes,
}

impl KeyspaceCounts {
    /// Adds the counts of one shard. The total is an atomic snapshot only if the caller holds all
    /// shards throughout.
    pub fn add(&mut self, ks: &Keyspace<'_>, shard: usize) {
        add_shard_counts(&mut self.keys, ks, shard);
        self.blocking_keys.add(ks, shard);
    }
}

/// Renders sections from previously collected counts, for a thread that cannot access the shards.
pub(crate) fn render_sections(
    server: &Server,
    counts: &KeyspaceCounts,
    sections: &[&str],
) -> String {
    let KeyspaceCounts { keys, blocking_keys, key_sizes } = counts;
    let (now_ms, text) = (unix_ms(), String::new());
    let mut out = InfoWriter {
        server,
        db: None,
        key_filter: KeyFilter::ALL,
        keys,
        blocking_keys: *blocking_keys,
        key_sizes,
        is_named: true,
        now_ms,
        text,
    };
    for section in SECTIONS.iter().filter(|section| sections.contains(&section.name)) {
        (section.write)(&mut out);
    }
    out.text
}

/// Returns a predicate that accepts the sections requested by `args`.
fn section_filter(args: &Args<'_>) -> impl Fn(&Section) -> bool {
    let names: Vec<Vec<u8>> = args.from(1).iter().map(<[u8]>::to_ascii_lowercase).collect();
    let has = move |name: &str| names.iter().any(|arg| arg == name.as_bytes());
    let everything = has("all") || has("everything");
    let default = args.len() == 1 || has("default");
    move |section| {
        everything && !HIDDEN_SECTIONS.contains(&section.name)
            || default && section.is_default
            || has(section.name)
    }
}

/// Collects the counts that the selected sections need.
fn collect_counts(
    cx: &mut ManualCx<'_>,
    is_selected: &impl Fn(&Section) -> bool,
) -> Result<KeyspaceCounts, CommandError> {
    let wants = |name| SECTIONS.iter().any(|section| section.name == name && is_selected(section));
    let mut counts = KeyspaceCounts::default();
    if wants("keyspace") {
        counts.keys = approximate_key_counts(cx)?;
    }
    if wants("clients") {
        counts.blocking_keys = count_blocking_keys(cx)?;
    }
    if wants("keysizes") {
        counts.key_sizes = cx.with_barrier(|ks| KeySizes::count(ks))?;
    }
    Ok(counts)
}

fn info(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let is_selected = section_filter(args);
    let KeyspaceCounts { keys, blocking_keys, key_sizes } = &collect_counts(cx, &is_selected)?;
    let (server, now_ms, blocking_keys) = (cx.server, cx.now_ms, *blocking_keys);
    let text = String::with_capacity(REPLY_CAPACITY);
    let mut out = InfoWriter {
        server,
        db: Some(cx.db),
        key_filter: server.key_filter(cx.user.as_deref(), args),
        keys,
        blocking_keys,
        key_sizes,
        is_named: false,
        now_ms,
        text,
    };
    for section in SECTIONS.iter().filter(|section| is_selected(section)) {
        out.is_named = (1..args.len()).any(|index| args.is(index, section.name));
        (section.write)(&mut out);
    }
    let text = std::mem::take(&mut out.text);
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}
