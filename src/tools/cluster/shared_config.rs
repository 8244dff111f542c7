//! Reports the state of the shared configuration.

use serde_json::json;

use crate::tools::common::topology::Member;
use crate::tools::common::{Info, Report};

/// Returns `users`, `functions` and the names of the settings, as far as they are shared.
pub(super) fn names(info: &Info) -> Vec<&str> {
    let is_shared = |name: &&str| info.number(&format!("cluster_shared_{name}")) == 1;
    let settings = info.text("cluster_shared_settings").split_terminator(',');
    ["users", "functions"].into_iter().filter(is_shared).chain(settings).collect()
}

pub(super) fn show(report: &Report, info: &Info) {
    let names = names(info);
    if !names.is_empty() {
        report.say(&format!("Shared: {}", names.join(", ")));
        report.set("shared", json!(names));
    }
}

pub(super) fn find_problems(newest: &Info, states: &[(&Member, Info)]) -> Vec<String> {
    let version =
        if names(newest).is_empty() { 0 } else { newest.number("cluster_shared_version") };
    let behind =
        states.iter().filter(|(_, it)| it.number("cluster_shared_applied_version") < version);
    behind
        .map(|(it, _)| format!("{} has not applied the shared configuration", it.address))
        .collect()
}
