//! CLUSTERSCAN: iterates over the keys of the whole cluster with one cursor.
//!
//! A cursor has the form `fingerprint-{tag}-position`. The tag hashes to the slot at which the scan
//! continues, so clients and the admission checks route the cursor like a key. A position is valid
//! only in a process with the same hash seed, which the fingerprint identifies. Other processes
//! restart at the beginning of the slot.
//!
//! A call scans at most the consecutive slots that this node or its primary owns. The returned
//! cursor then points to the next slot, which another primary owns.

use std::ops::Range;
use std::sync::OnceLock;

use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_cluster::SLOTS;
use tsubame_storage::keyspace::key_slot;
use tsubame_storage::keyspace::pattern_slot;
use tsubame_types::table::hash_bytes;

use super::{cluster, slot_arg, slot_len};
use crate::commands::generic::{ScanOptions, ScanPage, scan_tables};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Group, KeyFlags, KeySpec,
    ManualCx, Run, scan_args,
};

static CLUSTERSCAN: CommandSpec = CommandSpec {
    name: "clusterscan",
    summary: "Incrementally lists the keys of the whole cluster.",
    since: "9.1.0",
    complexity: "O(N) where N is the number of elements returned.",
    group: Group::Cluster,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).with(KeyFlags::NOT_KEY)],
    args: &[
        Arg::string("cursor"),
        Arg::pattern("match-pattern").token("MATCH").optional(),
        Arg::integer("count").token("COUNT").optional(),
        Arg::string("type").token("TYPE").optional(),
        Arg::integer("slot").token("SLOT").optional(),
    ],
    tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
    run: Run::Manual(clusterscan),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&CLUSTERSCAN];

/// The point at which a scan continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ScanCursor {
    slot: u16,
    /// The position within the slot; 0 is its start.
    position: u64,
    /// The cursor points to the start of the slot and is valid on any node.
    is_portable: bool,
}

impl ScanCursor {
    fn start_of(slot: u16) -> Self {
        Self { slot, position: 0, is_portable: true }
    }

    fn encode(self) -> String {
        let tag = &slot_tags()[usize::from(self.slot)];
        let Self { position, .. } = self;
        if self.is_portable {
            format!("0-{{{tag}}}-{position}")
        } else {
            format!("{}-{{{tag}}}-{position}", fingerprint())
        }
    }
}

/// Returns an identifier of this process's hash seed, on which positions depend. It is never `0`.
fn fingerprint() -> String {
    format!("{:08x}", hash_bytes(b"fingerprint") >> 32)
}

/// Parses a cursor. Returns `None` for `0`, which starts a new scan.
fn parse_cursor(text: &[u8]) -> Result<Option<ScanCursor>, CommandError> {
    if text == b"0" {
        return Ok(None);
    }
    let invalid = CommandError::err("Invalid cursor");
    let mut parts = text.split(|byte| *byte == b'-');
    let (Some(cursor_fingerprint), Some(tag), Some(position), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(invalid);
    };
    let position = scan_args::parse_cursor(position).map_err(|_| invalid)?;
    let scan_cursor = ScanCursor::start_of(key_slot(tag));
    let is_ours = cursor_fingerprint == fingerprint().as_bytes();
    Ok(Some(if is_ours {
        ScanCursor { position, is_portable: false, ..scan_cursor }
    } else {
        scan_cursor
    }))
}

/// Returns the shortest hash tag for each slot. Ties are broken in the order digits, lowercase
/// letters, uppercase letters. The table is identical to Valkey's.
fn slot_tags() -> &'static [String] {
    const LETTERS: &[u8; 62] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    static TAGS: OnceLock<Vec<String>> = OnceLock::new();
    TAGS.get_or_init(|| {
        let mut tags_by_slot = vec![String::new(); usize::from(SLOTS)];
        let mut missing = tags_by_slot.len();
        let mut shorter = vec![String::new()];
        while missing > 0 {
            let mut longer = Vec::with_capacity(shorter.len() * LETTERS.len());
            for (start, letter) in shorter.iter().flat_map(|s| LETTERS.iter().map(move |l| (s, l)))
            {
                let tag = format!("{start}{}", char::from(*letter));
                let known = &mut tags_by_slot[usize::from(key_slot(tag.as_bytes()))];
                if known.is_empty() {
                    known.clone_from(&tag);
                    missing -= 1;
                }
                longer.push(tag);
            }
            shorter = longer;
        }
        tags_by_slot
    })
}

fn clusterscan(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let cluster = cluster(cx.server)?;
    let mut only_slot = None;
    let options = ScanOptions::parse_with(Identity::Valkey, args, 2, |index| {
        if !args.is(index, "slot") || index + 1 >= args.len() {
            return Err(CommandError::Syntax);
        }
        if only_slot.is_some() {
            return Err(CommandError::err("SLOT option can only be specified once"));
        }
        only_slot = Some(slot_arg(args, index + 1)?);
        Ok(2)
    })?;
    let start = parse_cursor(args.at(1))?;
    if let (Some(scan_cursor), Some(slot)) = (start, only_slot)
        && scan_cursor.slot != slot
    {
        return Err(CommandError::err("Cursor slot mismatch with SLOT argument"));
    }
    let match_slot = options.pattern.and_then(pattern_slot);
    let is_contradictory =
        matches!((only_slot, match_slot), (Some(one), Some(other)) if one != other);
    let only_slot = only_slot.or(match_slot);
    let current_slot = start.map_or(0, |scan_cursor| scan_cursor.slot);
    let mut keys = ScanPage::new(cx, args);
    if is_contradictory || only_slot.is_some_and(|slot| slot < current_slot) {
        return reply_with_keys(cx, None, &keys);
    }
    let first = only_slot.unwrap_or(current_slot);
    let Some(scan_cursor) = start.filter(|scan_cursor| scan_cursor.slot == first) else {
        return reply_with_keys(cx, Some(ScanCursor::start_of(first)), &keys);
    };
    // The exclusive end of the slots to scan.
    let end = match only_slot {
        Some(slot) => slot + 1,
        None => {
            let map = cluster.map();
            (first..SLOTS)
                .find(|slot| !map.is_owned_by_my_shard(*slot))
                .unwrap_or(SLOTS)
                .max(first + 1)
        }
    };
    let (slot, position) = scan_tables(
        cx,
        usize::from(first)..usize::from(end),
        scan_cursor.position,
        &options,
        &mut keys,
    )?;
    let slot = if position == 0 { first_nonempty_slot(cx, slot..usize::from(end))? } else { slot };
    let next = if slot < usize::from(end) {
        Some(ScanCursor { slot: slot as u16, position, is_portable: false })
    } else {
        let has_more = only_slot.is_none() && end < SLOTS;
        has_more.then_some(ScanCursor::start_of(end))
    };
    reply_with_keys(cx, next, &keys)
}

/// Returns the first slot in `slots` that has keys, or `slots.end` if there is none.
fn first_nonempty_slot(cx: &mut ManualCx<'_>, slots: Range<usize>) -> Result<usize, CommandError> {
    let end = slots.end;
    for slot in slots {
        let slot = slot as u16;
        let shard = cx.server.engine.store.shards.of_slot(slot);
        if cx.with_shard(shard, |ks| slot_len(ks, ks.db, slot))? > 0 {
            return Ok(slot.into());
        }
    }
    Ok(end)
}

fn reply_with_keys(
    cx: &mut ManualCx<'_>,
    next: Option<ScanCursor>,
    keys: &ScanPage,
) -> CommandResult {
    let cursor = next.map_or_else(|| "0".to_owned(), ScanCursor::encode);
    keys.write_reply(&cursor, &mut cx.reply);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_tags_match_valkey() {
        for (slot, tag) in [
            (0, "06S"),
            (1, "Qi"),
            (2, "5L5"),
            (50, "4ZG"),
            (51, "6od"),
            (100, "0or"),
            (8001, "27B"),
            (8500, "543"),
            (16383, "6ZJ"),
        ] {
            assert_eq!(slot_tags()[slot], tag);
        }
        for (slot, tag) in slot_tags().iter().enumerate() {
            assert_eq!(usize::from(key_slot(tag.as_bytes())), slot);
        }
    }

    #[test]
    fn cursor_parsing_is_as_lenient_as_in_valkey() {
        let slot_0 = Some(Some(ScanCursor::start_of(0)));
        for (text, expected) in [
            ("0", Some(None)),
            ("0-{06S}-0", slot_0),
            ("x-{06S}-77", slot_0),
            ("-x{06S}y-+0", slot_0),
            ("--0", slot_0),
            ("0-foo-0", Some(Some(ScanCursor::start_of(12182)))),
            ("00", None),
            ("", None),
            ("0-{06S}-", None),
            ("0-{06S}-0x", None),
            ("0-{06S}-0-0", None),
            ("0-{06S}--5", None),
            ("0-{06S}-18446744073709551616", None),
        ] {
            assert_eq!(parse_cursor(text.as_bytes()).ok(), expected, "{text:?}");
        }
        let ours = ScanCursor { slot: 1, position: 5, is_portable: false };
        assert_eq!(parse_cursor(ours.encode().as_bytes()), Ok(Some(ours)));
    }
}
