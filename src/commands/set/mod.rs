//! Set commands.
//!
//! All of them treat an expired member as missing. A write first deletes the expired members on
//! which it depends, so that it has the same effect on a replica.

mod addex;
mod algebra;
mod count;
mod member;
mod random;
mod scan;
mod store;
mod ttl;

use tsubame_storage::keyspace::{FromConfig, Key, Keyspace, WrongType};
use tsubame_types::set::{LiveSet, Set, SetLimits};

use super::cost::{STEPS_PER_UPDATE, offload_if_expensive};
use super::{CommandResult, CommandSpec, Cx};

pub(super) static COMMANDS: &[&[&CommandSpec]] = &[
    addex::COMMANDS,
    algebra::COMMANDS,
    count::COMMANDS,
    member::COMMANDS,
    random::COMMANDS,
    scan::COMMANDS,
    store::COMMANDS,
    ttl::COMMANDS,
];

/// Returns the configured size limits of the intset and listpack encodings.
fn limits(cx: &Cx<'_>) -> SetLimits {
    SetLimits::from_config(&cx.server.config)
}

/// Looks up a set for reading.
#[inline]
fn read<'a>(ks: &'a mut Keyspace<'_>, key: &Key<'_>) -> Result<Option<LiveSet<'a>>, WrongType> {
    let cutoff_ms = ks.expiry_cutoff_ms();
    Ok(ks.read::<Set>(key)?.map(|set| set.live(cutoff_ms)))
}

/// Deletes the expired members of the sets from which a command computes a result to store.
/// Like the expiry of a key, this remains valid if the command is restarted.
pub(super) fn expire_sources(cx: &mut Cx<'_>, keys: &[Key<'_>]) -> CommandResult {
    let steps: usize = keys.iter().map(|key| cx.ks.expired_members(key) * STEPS_PER_UPDATE).sum();
    if steps > 0 && cx.ks.is_logged() {
        offload_if_expensive(steps, cx.can_offload)?;
        keys.iter().for_each(|key| cx.ks.expire_all_members(key));
    }
    Ok(())
}
