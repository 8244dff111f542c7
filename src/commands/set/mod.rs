//! Set commands.

mod algebra;
mod count;
mod member;
mod random;
mod scan;
mod store;

use tsubame_storage::keyspace::FromConfig;
use tsubame_types::set::SetLimits;

use super::{CommandSpec, Cx};

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    algebra::COMMANDS,
    count::COMMANDS,
    member::COMMANDS,
    random::COMMANDS,
    scan::COMMANDS,
    store::COMMANDS,
];

/// Returns the configured size limits of the intset and listpack encodings.
fn limits(cx: &Cx<'_>) -> SetLimits {
    SetLimits::from_config(&cx.server.config)
}
