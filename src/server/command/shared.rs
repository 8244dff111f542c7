//! The interface of commands that edit the shared configuration of a cluster.

use tsubame_base::protocol::{Args, Reply};
use tsubame_consensus::{Entries, Section, SharedConfig};

use super::CommandResult;
use crate::server::Server;

/// How a command runs if the values that it changes are shared.
#[derive(Debug, Clone, Copy)]
pub struct SharedEdit {
    /// Returns the section that a call changes, or `None` if the normal handler applies.
    pub section: fn(&SharedConfig, &Args<'_>) -> Option<Section>,
    pub run: SharedFn,
}

/// Runs on a background thread, and again after a conflict. It must have no other effects than on
/// the entries and the reply.
pub type SharedFn = fn(&mut SharedCx<'_>, &Args<'_>) -> CommandResult;

/// The context of a [`SharedFn`].
pub struct SharedCx<'a> {
    pub server: &'a Server,
    /// A copy of the section, which is committed if the handler succeeds.
    pub entries: &'a mut Entries,
    pub reply: Reply<'a>,
}

impl SharedEdit {
    pub const fn users(run: SharedFn) -> Self {
        Self { section: |shared, _| shared.get(Section::Users).map(|_| Section::Users), run }
    }

    pub const fn functions(run: SharedFn) -> Self {
        Self {
            section: |shared, _| shared.get(Section::Functions).map(|_| Section::Functions),
            run,
        }
    }
}
