//! Telling HOTKEYS what the commands of clients cost their keys. Of a script only the whole counts, on the keys that it
//! was given; of a transaction its commands.

use smallvec::SmallVec;

use super::core::Core;
use crate::commands::Command;
use crate::keyspace::{Key, KeyHint};
use crate::protocol::Args;
use crate::stats::KeyCost;

/// Looks at the command that has just been run, whose reply begins in `out` at `before`. Of one in a window the key is
/// known.
#[cold]
pub(super) fn look_at(
    core: &mut Core,
    (command, args): (&Command, &Args<'_>),
    known: Option<KeyHint>,
    out: &[u8],
    before: usize,
) {
    let known = known.zip(command.single_key(args.len()));
    let keys: SmallVec<[Key<'_>; 4]> = match known {
        Some((key, index)) => key.fits(args.at(index)).into_iter().collect(),
        None => {
            let keys = command.keys(args).unwrap_or_default();
            keys.iter().map(|key| Key::new(args.at(key.index))).collect()
        }
    };
    let bytes = args.wire_bytes() + core.reply_bytes(out, before) as u64;
    let cost = KeyCost { ticks: core.last_ticks, bytes };
    let found = core.server.hot_keys.keys();
    core.hot_keys.note(found, core.id, core.now_ms, cost, &keys);
}
