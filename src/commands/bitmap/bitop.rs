//! `BITOP`, which applies a bitwise operation to strings.

use std::borrow::Cow;
use std::collections::hash_map::{Entry, HashMap};

use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, Key, KeyEvent, KeyRef, Keyspace, ObjType, StrRef};
use tsubame_types::bits::{BitOp, combine};

use crate::commands::cost::{BYTES_PER_STEP, offload_if_expensive};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

pub(super) static BITOP: CommandSpec = CommandSpec {
    name: "bitop",
    summary: "Applies a bitwise operation to strings and stores the result.",
    since: "2.6.0",
    complexity: "O(N)",
    group: Group::Bitmap,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::BITMAP,
    keys: &[
        KeySpec::at(2).with(KeyFlags::OW.union(KeyFlags::UPDATE)),
        KeySpec::range(3, -1, 1).read_only(),
    ],
    args: &[
        Arg::one_of(
            "operation",
            &[
                Arg::pure_token("and", "AND"),
                Arg::pure_token("or", "OR"),
                Arg::pure_token("xor", "XOR"),
                Arg::pure_token("not", "NOT"),
                Arg::pure_token("diff", "DIFF").since("8.2.0"),
                Arg::pure_token("diff1", "DIFF1").since("8.2.0"),
                Arg::pure_token("andor", "ANDOR").since("8.2.0"),
                Arg::pure_token("one", "ONE").since("8.2.0"),
            ],
        ),
        Arg::key("destkey"),
        Arg::key("key").key_spec(1).multiple(),
    ],
    run: Run::OnShard(bitop),
    ..CommandSpec::DEFAULT
};

const OPERATIONS: [(&str, BitOp); 8] = [
    ("AND", BitOp::And),
    ("OR", BitOp::Or),
    ("XOR", BitOp::Xor),
    ("NOT", BitOp::Not),
    ("DIFF", BitOp::Diff),
    ("DIFF1", BitOp::Diff1),
    ("ANDOR", BitOp::AndOr),
    ("ONE", BitOp::One),
];

pub(super) fn bitop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (name, operation) =
        *OPERATIONS.iter().find(|(name, _)| args.is(1, name)).ok_or(CommandError::Syntax)?;
    let source_names = args.from(3);
    match operation {
        BitOp::Not if source_names.len() != 1 => {
            return Err(CommandError::err("BITOP NOT must be called with a single source key."));
        }
        BitOp::Diff | BitOp::Diff1 | BitOp::AndOr if source_names.len() < 2 => {
            let text = format!("BITOP {name} must be called with at least two source keys.");
            return Err(CommandError::text(text));
        }
        _ => {}
    }
    let keys: SmallVec<[Key<'_>; 8]> = source_names.iter().map(|name| cx.ks.key(name)).collect();
    cx.ks.prepare_reads(keys.as_slice(), &[ObjType::String]);
    let result = combine_keys(&cx.ks, &keys, operation, cx.can_offload)?;
    let (destination, len) = (cx.ks.key(args.at(2)), result.len());
    if len > 0 {
        cx.ks.set_raw(&destination, result);
        cx.ks.record(&destination, Change::new(KeyEvent::Set, 1));
    } else {
        cx.ks.delete(&destination);
    }
    cx.reply.len_int(len);
    Ok(())
}

fn combine_keys(
    ks: &Keyspace<'_>,
    keys: &[Key<'_>],
    operation: BitOp,
    can_offload: bool,
) -> Result<Vec<u8>, CommandError> {
    let lens = keys.iter().filter_map(|key| ks.peek_shared(key)).map(KeyRef::string_len);
    offload_if_expensive(lens.sum::<Result<usize, _>>()? / BYTES_PER_STEP, can_offload)?;
    // A compressed string is expanded once, however often it is named.
    let mut sources = HashMap::with_capacity_and_hasher(keys.len(), ahash::RandomState::new());
    for key in keys {
        if let Entry::Vacant(source) = sources.entry(key.bytes) {
            source.insert(string_bytes(ks, key)?);
        }
    }
    let slices: SmallVec<[&[u8]; 8]> = keys.iter().map(|key| &*sources[key.bytes]).collect();
    Ok(combine(operation, &slices))
}

/// Returns the string value of a key. A missing key is treated as an empty string.
fn string_bytes<'a>(ks: &'a Keyspace<'_>, key: &Key<'_>) -> Result<Cow<'a, [u8]>, CommandError> {
    Ok(match ks.peek_shared(key).map(KeyRef::string).transpose()? {
        None => Cow::Borrowed(&[]),
        Some(StrRef::Bytes(bytes)) => Cow::Borrowed(bytes),
        Some(StrRef::Long(bytes)) => Cow::Borrowed(bytes),
        Some(int @ StrRef::Int(_)) => Cow::Owned(int.to_vec()),
    })
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BITOP];
