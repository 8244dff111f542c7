//! The output of a subcommand: text and progress bars, or one JSON object.

use std::cell::RefCell;
use std::io::{self, Write};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use tsubame_cluster::SlotSet;

use super::Error;
use super::plan::{Failover, Move, Plan};
use super::topology::Member;
use crate::tools::print;

/// Text output lists at most this many ranges of a set of slots.
const RANGES_SHOWN_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    Json,
    Silent,
}

pub(in crate::tools) struct Report {
    format: Format,
    pub(in crate::tools) is_dry_run: bool,
    document: RefCell<Value>,
}

impl Report {
    pub(super) fn new(is_json: bool, is_dry_run: bool) -> Self {
        let document = json!({ "dry_run": is_dry_run, "steps": [], "warnings": [] }).into();
        Self { format: if is_json { Format::Json } else { Format::Text }, is_dry_run, document }
    }

    pub(super) fn silent() -> Self {
        Self { format: Format::Silent, ..Self::new(false, false) }
    }

    /// Prints a line, in text output only.
    pub(in crate::tools) fn say(&self, line: &str) {
        if self.format == Format::Text {
            print(&format!("{line}\n"));
        }
    }

    /// Prints a line to standard error, in any format.
    pub(super) fn prompt(&self, line: &str) {
        _ = writeln!(io::stderr(), "{line}");
    }

    pub(in crate::tools) fn warn(&self, warning: String) {
        if self.format == Format::Text {
            self.prompt(&format!("Warning: {warning}."));
        }
        self.append("warnings", warning.into());
    }

    /// Sets a field of the JSON output.
    pub(in crate::tools) fn set(&self, field: &str, value: Value) {
        self.document.borrow_mut()[field] = value;
    }

    /// Adds a step to the JSON output.
    pub(in crate::tools) fn step(&self, step: Value) {
        self.append("steps", step);
    }

    fn append(&self, field: &str, value: Value) {
        if let Value::Array(values) = &mut self.document.borrow_mut()[field] {
            values.push(value);
        }
    }

    /// Returns a progress bar. It is drawn only if standard error is a terminal.
    pub(in crate::tools) fn progress(&self, label: &'static str, total: u64) -> ProgressBar {
        if self.format != Format::Text {
            return ProgressBar::hidden();
        }
        let style = ProgressStyle::with_template("{msg} [{bar:40}] {human_pos}/{human_len} {eta}");
        let style = style.expect("the template is valid").progress_chars("=> ");
        ProgressBar::new(total).with_style(style).with_message(label)
    }

    /// Lists the steps of a plan.
    pub(super) fn describe(&self, members: &[Member], plan: &Plan) {
        let name = |at: usize| members[at].address.as_str();
        let step = |text: String, step: Value| {
            self.say(&text);
            self.step(step);
        };
        for Member { address, id, .. } in members.iter().filter(|member| member.is_joining) {
            let id = id.as_str();
            step(format!("Add {address}"), json!({ "action": "add", "node": address, "id": id }));
        }
        for node in plan.detached.iter().map(|at| name(*at)) {
            let text = format!("Detach {node} from its primary");
            step(text, json!({ "action": "detach", "node": node }));
        }
        if let Some((source, targets)) = &plan.copies {
            for (from, node) in targets.iter().map(|at| (name(*source), name(*at))) {
                let text = format!("Copy ACL users and functions from {from} to {node}");
                step(text, json!({ "action": "copy", "node": node, "from": from }));
            }
        }
        for &Failover { primary, replica, .. } in &plan.failovers {
            let (from, node) = (name(primary), name(replica));
            let text = format!("Promote {node} in place of {from}");
            step(text, json!({ "action": "promote", "node": node, "from": from }));
        }
        for (node, from) in plan.replicas.iter().map(|pair| (name(pair.0), name(pair.1))) {
            let text = format!("Make {node} a replica of {from}");
            step(text, json!({ "action": "replicate", "node": node, "from": from }));
        }
        for (node, slots) in plan.assignments.iter().map(|(at, slots)| (name(*at), slots)) {
            let text = format!("Assign {} to {node}", describe_slots(slots));
            step(text, json!({ "action": "assign", "node": node, "slots": slots.ranges() }));
        }
        for Move { source, target, slots } in &plan.moves {
            let (from, node, ranges) = (name(*source), name(*target), slots.ranges());
            let text = format!("Move {} from {from} to {node}", describe_slots(slots));
            step(text, json!({ "action": "move", "node": node, "from": from, "slots": ranges }));
        }
        for Member { address, id, .. } in members.iter().filter(|member| member.is_leaving) {
            let details = json!({ "action": "remove", "node": address, "id": id.as_str() });
            step(format!("Remove {address} ({id})"), details);
        }
        if self.document.borrow()["steps"] == json!([]) {
            self.say("Nothing to change.");
        }
    }

    /// Prints the JSON output.
    pub(in crate::tools) fn finish(&self, error: Option<&Error>) {
        if self.format == Format::Json {
            self.set("error", error.map(Error::to_string).into());
            print(&format!("{:#}\n", self.document.borrow()));
        }
    }
}

pub(in crate::tools) fn describe_slots(slots: &SlotSet) -> String {
    let ranges = slots.ranges();
    if ranges.len() > RANGES_SHOWN_MAX {
        return format!("{} slots in {} ranges", slots.len(), ranges.len());
    }
    let ranges: Vec<String> =
        ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
    format!("{} slot(s) ({})", slots.len(), ranges.join(", "))
}
