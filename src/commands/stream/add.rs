//! Commands that add entries, or set what new ones begin at: XADD, XSETID.

use smallvec::SmallVec;
use xxhash_rust::xxh3::Xxh3;

use super::ids::{NewId, parse_id};
use super::producer::{adopt_limits, configured_limits, propagate_limits};
use super::trim::{Options, REFERENCES, TRIM_ARGS};
use super::{node_limits, write_id};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};
use crate::keyspace::NotifyClass;
use crate::protocol::Args;
use crate::session::ClientFlags;
use crate::types::listpack;
use crate::types::stream::{Entries, Field, Stream, StreamId};

static XADD: CommandSpec = CommandSpec {
    name: "xadd",
    summary: "Adds an entry to a stream; the stream is made if there is none.",
    since: "5.0.0",
    complexity: "O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1)
        .with(KeyFlags::RW.or(KeyFlags::UPDATE))
        .note("UPDATE instead of INSERT because of the optional trimming feature")],
    args: &[
        Arg::key("key"),
        Arg::word("nomkstream", "NOMKSTREAM").optional().since("6.2.0"),
        REFERENCES,
        super::producer::MARK,
        Arg::block("trim", TRIM_ARGS).optional(),
        Arg::one_of("id-selector", &[Arg::word("auto-id", "*"), Arg::string("id")]),
        Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
    ],
    tips: &["nondeterministic_output"],
    history: &[
        (
            "6.2.0",
            "Added the `NOMKSTREAM` option, `MINID` trimming strategy and the `LIMIT` option.",
        ),
        ("7.0.0", "Added support for the `<ms>-*` explicit ID form."),
    ],
    run: Run::OnShard(xadd),
    ..CommandSpec::DEFAULT
};

static XSETID: CommandSpec = CommandSpec {
    name: "xsetid",
    summary: "Sets the last id of a stream; for tools that copy one.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::string("last-id"),
        Arg::integer("entries-added").token("ENTRIESADDED").optional().since("7.0.0"),
        Arg::string("max-deleted-id").token("MAXDELETEDID").optional().since("7.0.0"),
    ],
    history: &[("7.0.0", "Added the `entries_added` and `max_deleted_entry_id` arguments.")],
    run: Run::OnShard(xsetid),
    ..CommandSpec::DEFAULT
};

const TOO_SMALL: CommandError = CommandError::err(
    "The ID specified in XADD is equal or smaller than the target stream top item",
);

fn xadd(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = Options::parse(cx, args, true)?;
    let (wanted, fields_at) = options.id()?;
    let words = args.from(fields_at);
    if words.is_empty() || words.len() % 2 == 1 {
        return Err(CommandError::WrongArity(cx.spec.name.to_owned()));
    }
    if wanted == NewId::Exactly(StreamId::ZERO) {
        return Err(CommandError::err("The ID specified in XADD must be greater than 0-0"));
    }
    if words.total_bytes() > listpack::BYTES_MAX {
        return Err(CommandError::err("Elements are too large to be stored"));
    }
    if options.marked.is_some() && cx.client.flags.has(ClientFlags::LOG) {
        // Redis 8.6 logs the id that it has chosen, and what it did not add as it came.
        if wanted == NewId::Any {
            cx.reply.null();
            return Ok(());
        }
    } else if options.marked.is_some() && wanted != NewId::Any {
        return Err(CommandError::err(
            "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
        ));
    }
    let fields: SmallVec<[Field<'_>; 8]> =
        (0..words.len() / 2).map(|pair| (words.at(2 * pair), words.at(2 * pair + 1))).collect();
    let mark = options.marked.map(|(producer, name)| {
        let name = name.map_or_else(|| digest(&fields).to_vec(), |name| args.at(name).to_vec());
        (args.at(producer), name)
    });
    let (limits, now_ms) = (node_limits(cx), cx.ks.now_ms);
    let configured = mark.as_ref().and_then(|_| configured_limits(cx));
    let key = cx.ks.key(args.at(1));
    let stream = if options.must_exist {
        let Some(stream) = cx.ks.write::<Stream>(&key)? else {
            cx.reply.null();
            return Ok(());
        };
        stream
    } else {
        // An id that a new stream would refuse was refused above, so none is left empty.
        cx.ks.write_or_create::<Stream>(&key)?
    };
    if let Some((producer, name)) = &mark
        && let Some(id) = stream.find_marked(producer, name, now_ms)
    {
        write_id(&mut cx.reply, id);
        return Ok(());
    }
    let id = choose_id(&stream.entries, wanted, now_ms)?;
    stream.entries.push(id, &fields, limits);
    let adopted = adopt_limits(stream, configured);
    if let Some((producer, name)) = &mark {
        stream.producers_mut().mark(producer, name, id, now_ms);
    }
    let trimmed = options.trim.map_or(0, |trim| stream.trim(&trim, options.references));
    let len = stream.entries.summary().len;
    // Nodes may be cut elsewhere in a replica: it is told the outcome.
    if !matches!(wanted, NewId::Exactly(_)) || options.trim.is_some_and(|trim| trim.whole_nodes) {
        cx.ks.travels_as(|words| {
            let mut words = words.word("XADD").word(key.bytes);
            if trimmed > 0 {
                words = words
                    .words(options.references.word())
                    .words([&b"MAXLEN"[..], b"="])
                    .number(len);
            }
            words.word(&*id.text()).words(fields.iter().flat_map(|(name, value)| [*name, *value]))
        });
    }
    if let Some(limits) = adopted {
        propagate_limits(cx, key.bytes, limits);
    }
    if let Some((producer, name)) = &mark {
        cx.ks.travels_as(|words| {
            let words = words.word("XIDMPRECORD").word(key.bytes).word(producer);
            words.word(&**name).word(&*id.text())
        });
    }
    cx.ks.changed(&key, NotifyClass::STREAM, "xadd", 1);
    if trimmed > 0 {
        cx.ks.notify(NotifyClass::STREAM, "xtrim", &key);
    }
    write_id(&mut cx.reply, id);
    Ok(())
}

/// By what IDMPAUTO knows an entry: the same for the same fields in whatever order.
fn digest(fields: &[Field<'_>]) -> [u8; 16] {
    let digests = fields.iter().map(|(name, value)| {
        let mut hasher = Xxh3::new();
        hasher.update(&(name.len() as u64).to_le_bytes());
        hasher.update(name);
        hasher.update(value);
        hasher.digest128()
    });
    digests.fold(0, u128::wrapping_add).to_be_bytes()
}

/// The id of an entry that is to be added.
fn choose_id(entries: &Entries, wanted: NewId, now_ms: u64) -> Result<StreamId, CommandError> {
    let last = entries.summary().last_id;
    if last == StreamId::MAX {
        return Err(CommandError::err(
            "The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let id = match wanted {
        NewId::Any => entries.next_id(now_ms),
        NewId::Within(ms) if ms == last.ms => last.next().filter(|next| next.ms == ms),
        NewId::Within(ms) => Some(StreamId::new(ms, 0)),
        NewId::Exactly(id) => Some(id),
    };
    id.filter(|id| *id > last).ok_or(TOO_SMALL)
}

fn xsetid(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let last_id = parse_id(args.at(2))?;
    let (mut added, mut max_deleted_id) = (None, StreamId::ZERO);
    let mut index = 3;
    while index < args.len() {
        let has_more = index + 1 < args.len();
        if has_more && args.is(index, "entriesadded") {
            let count = u64::try_from(int_arg(args, index + 1)?);
            added = Some(count.map_err(|_| CommandError::err("entries_added must be positive"))?);
        } else if has_more && args.is(index, "maxdeletedid") {
            max_deleted_id = parse_id(args.at(index + 1))?;
            if last_id < max_deleted_id {
                return Err(CommandError::err(
                    "The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
        } else {
            return Err(CommandError::Syntax);
        }
        index += 2;
    }
    let key = cx.ks.key(args.at(1));
    let stream = cx.ks.write::<Stream>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let mut summary = stream.entries.summary();
    if last_id < summary.max_deleted_id {
        return Err(CommandError::err(
            "The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if stream.entries.last_entry_id().is_some_and(|last| last_id < last) {
        return Err(CommandError::err(
            "The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if added.is_some_and(|added| added < summary.len) {
        return Err(CommandError::err(
            "The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    summary.last_id = last_id;
    summary.added = added.unwrap_or(summary.added);
    if max_deleted_id != StreamId::ZERO {
        summary.max_deleted_id = max_deleted_id;
    }
    stream.entries.set_summary(summary);
    cx.ks.annotated(&key, 1);
    cx.ks.notify(NotifyClass::STREAM, "xsetid", &key);
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XADD, &XSETID];
