//! DUMP and RESTORE: a value as bytes, for another server or another time.

use crate::commands::weight::{to_copy, weigh};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};
use crate::keyspace::{NotifyClass, Usage};
use crate::protocol::Args;
use crate::rdb::{self, Decoded, Encoder, Format, PayloadError};
use crate::session::ClientFlags;
use crate::types::Limits;

static DUMP: CommandSpec = CommandSpec {
    name: "dump",
    summary: "Answers the value of a key as bytes that RESTORE takes.",
    since: "2.6.0",
    complexity: "O(1) to access the key and additional O(N*M) to serialize it, where N is the number of objects composing the value and M their average size. For small string values the time complexity is thus O(1)+O(1*M) where M is small, so simply O(1).",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    flags: Flags::READONLY,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::at(1).read_only()],
    args: &[Arg::key("key")],
    tips: &["nondeterministic_output"],
    run: Run::OnShard(dump),
    ..CommandSpec::DEFAULT
};

static RESTORE: CommandSpec = CommandSpec {
    name: "restore",
    summary: "Makes a key of what DUMP answered.",
    since: "2.6.0",
    complexity: RESTORE_COMPLEXITY,
    group: Group::Generic,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.or(Flags::DENYOOM),
    acl: Acl::KEYSPACE.or(Acl::DANGEROUS),
    keys: &[KeySpec::at(1).with(KeyFlags::OW.or(KeyFlags::UPDATE))],
    args: RESTORE_ARGS,
    history: RESTORE_HISTORY,
    run: Run::OnShard(restore),
    ..CommandSpec::DEFAULT
};

static RESTORE_ASKING: CommandSpec = CommandSpec {
    name: "restore-asking",
    summary: "RESTORE into a slot that is on its way here.",
    since: "3.0.0",
    complexity: RESTORE_COMPLEXITY,
    group: Group::Server,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::ASKING),
    acl: Acl::KEYSPACE.or(Acl::DANGEROUS),
    keys: &[KeySpec::at(1).with(KeyFlags::OW.or(KeyFlags::UPDATE))],
    args: RESTORE_ARGS,
    history: RESTORE_HISTORY,
    is_system: true,
    run: Run::OnShard(restore),
    ..CommandSpec::DEFAULT
};

const RESTORE_COMPLEXITY: &str = "O(1) to create the new key and additional O(N*M) to reconstruct the serialized value, where N is the number of objects composing the value and M their average size. For small string values the time complexity is thus O(1)+O(1*M) where M is small, so simply O(1). However for sorted set values the complexity is O(N*M*log(N)) because inserting values into sorted sets is O(log(N)).";
const RESTORE_ARGS: &[Arg] = &[
    Arg::key("key"),
    Arg::integer("ttl"),
    Arg::string("serialized-value"),
    Arg::word("replace", "REPLACE").optional().since("3.0.0"),
    Arg::word("absttl", "ABSTTL").optional().since("5.0.0"),
    Arg::integer("seconds").token("IDLETIME").optional().since("5.0.0"),
    Arg::integer("frequency").token("FREQ").optional().since("5.0.0"),
];
const RESTORE_HISTORY: &[(&str, &str)] = &[
    ("3.0.0", "New option `REPLACE`."),
    ("5.0.0", "New option `ABSTTL`."),
    ("5.0.0", "New options `IDLETIME` and `FREQ`."),
];

fn dump(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let compress = cx.server.config.rdbcompression.get();
    let key = cx.ks.key(args.at(1));
    match cx.ks.read_entry(&key) {
        None => cx.reply.null(),
        Some(found) => {
            weigh(to_copy(found), cx.can_go_apart)?;
            let encoder = Encoder { format: Format::Valkey80, compress };
            let payload = rdb::dump(&encoder, found.value())
                .map_err(|error| CommandError::text(error.to_string()))?;
            cx.reply.bulk(&payload);
        }
    }
    Ok(())
}

/// The options of RESTORE.
#[derive(Default)]
struct Options {
    replace: bool,
    is_absolute: bool,
    usage: Option<Usage>,
}

fn options(args: &Args<'_>) -> Result<Options, CommandError> {
    let mut options = Options::default();
    let mut index = 4;
    while index < args.len() {
        let has_value = index + 1 < args.len();
        if args.is(index, "replace") {
            options.replace = true;
        } else if args.is(index, "absttl") {
            options.is_absolute = true;
        } else if args.is(index, "idletime")
            && has_value
            && !matches!(options.usage, Some(Usage::Frequency(_)))
        {
            index += 1;
            let seconds = u64::try_from(int_arg(args, index)?)
                .map_err(|_| CommandError::err("Invalid IDLETIME value, must be >= 0"))?;
            options.usage = Some(Usage::Idle(seconds));
        } else if args.is(index, "freq")
            && has_value
            && !matches!(options.usage, Some(Usage::Idle(_)))
        {
            index += 1;
            let counter = u8::try_from(int_arg(args, index)?)
                .map_err(|_| CommandError::err("Invalid FREQ value, must be >= 0 and <= 255"))?;
            options.usage = Some(Usage::Frequency(counter));
        } else {
            return Err(CommandError::Syntax);
        }
        index += 1;
    }
    Ok(options)
}

fn restore(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = options(args)?;
    let key = cx.ks.key(args.at(1));
    if !options.replace && cx.ks.touch(&key).is_some() {
        return Err(CommandError::BusyKey);
    }
    let ttl = int_arg(args, 2)?;
    if ttl < 0 {
        return Err(CommandError::err("Invalid TTL value, must be >= 0"));
    }
    let deadline = (ttl != 0).then(|| {
        let at = if options.is_absolute { ttl } else { ttl.wrapping_add(cx.ks.now_ms as i64) };
        // Valkey takes what overflows for the past, too.
        u64::try_from(at).unwrap_or(0)
    });
    let limits = Limits::of(&cx.server.config);
    // Fields that have expired stay, to go as they would have gone where they came from.
    let mut payload = cx.server.testing.payload(args.at(3));
    // Redis 8.8 omits the checksum when it migrates slots, and replicates these commands unchanged.
    if cx.client.flags.has(ClientFlags::LOG) && payload.ends_with(&[0; 8]) {
        payload = rdb::with_checksum(&payload).into();
    }
    let takes_newer = cx.server.takes_newer_rdb();
    let entry = match rdb::restore(&payload, key.bytes, deadline, &limits, 0, takes_newer) {
        Ok(Decoded::Entry(entry)) => entry,
        Ok(Decoded::Empty | Decoded::Expired) => {
            return Err(CommandError::err("Bad data format"));
        }
        Err(error) => {
            if let PayloadError::Content { encoding, error } = &error {
                tracing::warn!(
                    "RESTORE was given a damaged value: {encoding} integrity check failed, {error}"
                );
            }
            return Err(CommandError::text(error.to_string()));
        }
    };
    if deadline.is_some_and(|at| cx.ks.is_past(at)) {
        if cx.ks.delete(&key) {
            cx.ks.travels_as_removal(&key);
        }
    } else {
        if let Some(at) = deadline.filter(|_| !options.is_absolute) {
            cx.ks.travels_as(|words| {
                let words = words.words(args.first(2).iter()).number(at);
                words.words(args.from(3).iter()).word("ABSTTL")
            });
        }
        cx.ks.clear(&key);
        cx.ks.insert_entry(&key, entry);
        cx.ks.changed(&key, NotifyClass::GENERIC, "restore", 1);
        if let Some(usage) = options.usage {
            cx.ks.set_usage(&key, usage);
        }
    }
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&DUMP, &RESTORE, &RESTORE_ASKING];
