//! BITOP, which combines strings bit by bit.

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::commands::weight::{BYTES, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::{Key, KeyRef, Keyspace, NotifyClass, ObjType, StrRef};
use crate::protocol::Args;
use crate::types::bits::{Operation, combine};

static BITOP: CommandSpec = CommandSpec {
    name: "bitop",
    summary: "Combines strings bit by bit and stores the result.",
    since: "2.6.0",
    complexity: "O(N)",
    group: Group::Bitmap,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::BITMAP,
    keys: &[
        KeySpec::at(2).with(KeyFlags::OW.or(KeyFlags::UPDATE)),
        KeySpec::range(3, -1, 1).read_only(),
    ],
    // Those that Redis 8.2 has besides are left out: clients read this as they read it from Valkey.
    args: &[
        Arg::one_of(
            "operation",
            &[
                Arg::word("and", "AND"),
                Arg::word("or", "OR"),
                Arg::word("xor", "XOR"),
                Arg::word("not", "NOT"),
            ],
        ),
        Arg::key("destkey"),
        Arg::key("key").key_spec(1).multiple(),
    ],
    run: Run::OnShard(bitop),
    ..CommandSpec::DEFAULT
};

const OPERATIONS: [(&str, Operation); 8] = [
    ("AND", Operation::And),
    ("OR", Operation::Or),
    ("XOR", Operation::Xor),
    ("NOT", Operation::Not),
    ("DIFF", Operation::Diff),
    ("DIFF1", Operation::Diff1),
    ("ANDOR", Operation::AndOr),
    ("ONE", Operation::One),
];

fn bitop(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (name, operation) =
        *OPERATIONS.iter().find(|(name, _)| args.is(1, name)).ok_or(CommandError::Syntax)?;
    let names = args.from(3);
    match operation {
        Operation::Not if names.len() != 1 => {
            return Err(CommandError::err("BITOP NOT must be called with a single source key."));
        }
        Operation::Diff | Operation::Diff1 | Operation::AndOr if names.len() < 2 => {
            let text = format!("BITOP {name} must be called with at least two source keys.");
            return Err(CommandError::text(text));
        }
        _ => {}
    }
    let keys: SmallVec<[Key<'_>; 8]> = names.iter().map(|name| cx.ks.key(name)).collect();
    cx.ks.expire_all(keys.as_slice(), &[ObjType::String]);
    let result = combined(&cx.ks, &keys, operation, cx.can_go_apart)?;
    let (destination, len) = (cx.ks.key(args.at(2)), result.len());
    if len > 0 {
        cx.ks.set_raw(&destination, result);
        cx.ks.changed(&destination, NotifyClass::STRING, "set", 1);
    } else {
        cx.ks.delete(&destination);
    }
    cx.reply.len_int(len);
    Ok(())
}

fn combined(
    ks: &Keyspace<'_>,
    keys: &[Key<'_>],
    operation: Operation,
    can_wait: bool,
) -> Result<Vec<u8>, CommandError> {
    let sources: SmallVec<[Cow<'_, [u8]>; 8]> =
        keys.iter().map(|key| bytes_of(ks, key)).collect::<Result<_, _>>()?;
    let slices: SmallVec<[&[u8]; 8]> = sources.iter().map(|source| &**source).collect();
    weigh(slices.iter().map(|slice| slice.len()).sum::<usize>() / BYTES, can_wait)?;
    Ok(combine(operation, &slices))
}

/// The string that a key holds; a missing one is empty.
fn bytes_of<'a>(ks: &'a Keyspace<'_>, key: &Key<'_>) -> Result<Cow<'a, [u8]>, CommandError> {
    Ok(match ks.glance(key).map(KeyRef::string).transpose()? {
        None => Cow::Borrowed(&[]),
        Some(StrRef::Bytes(bytes)) => Cow::Borrowed(bytes),
        Some(StrRef::Long(bytes)) => Cow::Borrowed(bytes),
        Some(int @ StrRef::Int(_)) => Cow::Owned(int.to_vec()),
    })
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&BITOP];
