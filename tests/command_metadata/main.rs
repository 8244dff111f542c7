//! Checks that the metadata in every command spec matches that of Valkey 9.1, and that the
//! generated pages of the book are up to date.

mod reference;

use std::collections::{BTreeMap, BTreeSet};

use tsubame::commands::{self, Command, Group};

/// One row of the reference table, indexed by column name.
type Row = BTreeMap<&'static str, &'static str>;

/// Commands that Valkey does not have, each with the server that introduced it.
const NOT_IN_VALKEY: &[(&str, &str)] = &[
    ("acl|delrole", "Valkey 9.2"),
    ("acl|getrole", "Valkey 9.2"),
    ("acl|roles", "Valkey 9.2"),
    ("acl|setrole", "Valkey 9.2"),
    ("bitrangeintarray", "Redis 8.12"),
    ("blmovem", "Redis 8.10"),
    ("bzmove", "Redis 8.12"),
    ("client|trace", "Tsubame"),
    ("cluster|consistency", "Tsubame"),
    ("cluster|members", "Tsubame"),
    ("cluster|migration", "Redis 8.4"),
    ("cluster|share", "Tsubame"),
    ("cluster|site", "Tsubame"),
    ("cluster|slot-memory", "Tsubame"),
    ("cluster|unshare", "Tsubame"),
    ("bless", "Redis 8.12"),
    ("bless|clear", "Redis 8.12"),
    ("bless|get", "Redis 8.12"),
    ("bless|help", "Redis 8.12"),
    ("bless|scan", "Redis 8.12"),
    ("bless|set", "Redis 8.12"),
    ("delex", "Redis 8.4"),
    ("digest", "Redis 8.4"),
    ("himport", "Redis 8.10"),
    ("himport|discard", "Redis 8.10"),
    ("himport|discardall", "Redis 8.10"),
    ("himport|help", "Redis 8.10"),
    ("himport|prepare", "Redis 8.10"),
    ("himport|set", "Redis 8.10"),
    ("hotkeys", "Redis 8.6"),
    ("hotkeys|get", "Redis 8.6"),
    ("hotkeys|help", "Redis 8.6"),
    ("hotkeys|reset", "Redis 8.6"),
    ("hotkeys|start", "Redis 8.6"),
    ("hotkeys|stop", "Redis 8.6"),
    ("increx", "Redis 8.8"),
    ("lmovem", "Redis 8.10"),
    ("dump-digest", "Tsubame"),
    ("dump-pieces", "Tsubame"),
    ("restore-pieces", "Tsubame"),
    ("xadd-records", "Tsubame"),
    ("bitconvert", "Redis 8.12"),
    ("bitroarop", "Redis 8.12"),
    ("saddex", "Redis 8.12"),
    ("sexpire", "Redis 8.12"),
    ("sexpireat", "Redis 8.12"),
    ("sexpiretime", "Redis 8.12"),
    ("spersist", "Redis 8.12"),
    ("spexpire", "Redis 8.12"),
    ("spexpireat", "Redis 8.12"),
    ("spexpiretime", "Redis 8.12"),
    ("spttl", "Redis 8.12"),
    ("sttl", "Redis 8.12"),
    ("sdiffcard", "Redis 8.10"),
    ("sunioncard", "Redis 8.10"),
    ("trimslots", "Redis 8.4"),
    ("xackdel", "Redis 8.2"),
    ("xcfgset", "Redis 8.6"),
    ("xdelex", "Redis 8.2"),
    ("xidmprecord", "Redis 8.6"),
    ("xnack", "Redis 8.8"),
    ("zmove", "Redis 8.12"),
    ("zmovemember", "Redis 8.12"),
];

fn reference_table() -> BTreeMap<String, Row> {
    let mut lines = include_str!("../data/commands-valkey-9.1.2.tsv").lines();
    let columns: Vec<&str> = lines.next().expect("the table has a header").split('\t').collect();
    lines
        .map(|line| {
            let row: Row = columns.iter().copied().zip(line.split('\t')).collect();
            (row["name"].to_ascii_lowercase().replace(' ', "|"), row)
        })
        .collect()
}

fn split_list(text: &str) -> BTreeSet<String> {
    text.split([',', ';']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn to_set<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    names.map(str::to_owned).collect()
}

/// Returns the differences between a command spec and its row in the reference table.
fn differences(command: &Command, row: &Row) -> Vec<String> {
    let spec = command.spec;
    let mut mismatches = Vec::new();
    let mut check = |column: &str, ours: String| {
        if ours != row[column] {
            mismatches.push(format!("{column}: got {ours:?}, expected {:?}", row[column]));
        }
    };
    let (first, last, step) = spec.legacy_key_range();
    check("arity", spec.arity.to_signed().to_string());
    check("first_key", first.to_string());
    check("last_key", last.to_string());
    check("key_step", step.to_string());
    check("since", spec.since.to_owned());
    check("group", spec.group.name().to_owned());
    check("complexity", spec.complexity.to_owned());
    let mut check_set = |column: &str, ours: BTreeSet<String>| {
        if ours != split_list(row[column]) {
            mismatches
                .push(format!("{column}: got {ours:?}, expected {:?}", split_list(row[column])));
        }
    };
    check_set("flags", command.flags.names(tsubame_base::Identity::Valkey).collect());
    let categories = spec.acl_categories().names().map(|name| format!("@{name}"));
    check_set("acl_categories", categories.collect());
    check_set("command_tips", to_set(spec.tips.iter().copied()));
    mismatches
}

#[test]
fn command_specs_match_valkey() {
    let reference = reference_table();
    let mut mismatches = Vec::new();
    for command in commands::table().all() {
        match reference.get(&command.full_name) {
            Some(reference) => {
                for difference in differences(command, reference) {
                    mismatches.push(format!("{}: {difference}", command.full_name));
                }
            }
            // The commands of extension types are those of Redis and its modules.
            None if matches!(command.spec.group, Group::Module | Group::Array) => {}
            None if NOT_IN_VALKEY.iter().any(|(name, _)| *name == command.full_name) => {}
            None => mismatches.push(format!("{} is not a Valkey command", command.full_name)),
        }
    }
    assert!(mismatches.is_empty(), "{} differences:\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn all_valkey_commands_exist() {
    let known: BTreeSet<&str> =
        commands::table().all().iter().map(|command| command.full_name.as_str()).collect();
    let reference = reference_table();
    let missing = reference.keys().filter(|name| !known.contains(name.as_str()));
    let missing: Vec<_> = missing.collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn every_command_has_a_summary() {
    for command in commands::table().all() {
        let summary = command.spec.summary;
        assert!(summary.ends_with('.'), "{}: {summary:?}", command.full_name);
    }
}
