//! `tsubame man` and `tsubame completions`.
//!
//! Both are generated from the declarations of the directives ([`tsubame_config::describe`]) and of
//! the tools, which the caller passes in, so they need no separate maintenance.

mod completions;
mod page;

use clap::Command;

pub(super) use completions::{Shell, completions};
pub(super) use page::man_page;

/// Returns the usage line of a tool, such as `tsubame check-rdb <FILE>`.
fn synopsis(tool: &Command) -> String {
    tool.clone().render_usage().to_string().trim_start_matches("Usage: ").to_owned()
}

/// Returns the summary of a tool, without a final period.
pub(super) fn summary(tool: &Command) -> String {
    tool.get_about().map(ToString::to_string).unwrap_or_default()
}
