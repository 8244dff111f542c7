//! The output of a subcommand: text and progress bars, or one JSON object.

use std::cell::RefCell;
use std::io::{self, Write};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use tsubame_cluster::SlotSet;

use super::Error;
use crate::print;

/// Text output lists at most this many ranges of a set of slots.
const RANGES_SHOWN_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    Json,
    Silent,
}

pub(crate) struct Report {
    format: Format,
    pub(crate) is_dry_run: bool,
    document: RefCell<Value>,
}

impl Report {
    pub(crate) fn new(is_json: bool, is_dry_run: bool) -> Self {
        let document = json!({ "dry_run": is_dry_run, "steps": [], "warnings": [] }).into();
        Self { format: if is_json { Format::Json } else { Format::Text }, is_dry_run, document }
    }

    pub(crate) fn silent() -> Self {
        Self { format: Format::Silent, ..Self::new(false, false) }
    }

    /// Prints a line, in text output only.
    pub(crate) fn say(&self, line: &str) {
        if self.format == Format::Text {
            print(&format!("{line}\n"));
        }
    }

    /// Prints a line to standard error, in any format.
    pub(crate) fn prompt(&self, line: &str) {
        _ = writeln!(io::stderr(), "{line}");
    }

    pub(crate) fn warn(&self, warning: String) {
        if self.format == Format::Text {
            self.prompt(&format!("Warning: {warning}."));
        }
        self.append("warnings", warning.into());
    }

    /// Sets a field of the JSON output.
    pub(crate) fn set(&self, field: &str, value: Value) {
        self.document.borrow_mut()[field] = value;
    }

    /// Adds a step to the JSON output.
    pub(crate) fn step(&self, step: Value) {
        self.append("steps", step);
    }

    pub(crate) fn has_steps(&self) -> bool {
        self.document.borrow()["steps"] != json!([])
    }

    fn append(&self, field: &str, value: Value) {
        if let Value::Array(values) = &mut self.document.borrow_mut()[field] {
            values.push(value);
        }
    }

    /// Returns a progress bar. It is drawn only if standard error is a terminal.
    pub(crate) fn progress(&self, label: &'static str, total: u64) -> ProgressBar {
        if self.format != Format::Text {
            return ProgressBar::hidden();
        }
        let style = ProgressStyle::with_template("{msg} [{bar:40}] {human_pos}/{human_len} {eta}");
        let style = style.expect("the template is valid").progress_chars("=> ");
        ProgressBar::new(total).with_style(style).with_message(label)
    }

    /// Prints the JSON output.
    pub(crate) fn finish(&self, error: Option<&Error>) {
        if self.format == Format::Json {
            self.set("error", error.map(Error::to_string).into());
            print(&format!("{:#}\n", self.document.borrow()));
        }
    }
}

pub(crate) fn describe_slots(slots: &SlotSet) -> String {
    let ranges = slots.ranges();
    if ranges.len() > RANGES_SHOWN_MAX {
        return format!("{} slots in {} ranges", slots.len(), ranges.len());
    }
    let ranges: Vec<String> =
        ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
    format!("{} slot(s) ({})", slots.len(), ranges.join(", "))
}
