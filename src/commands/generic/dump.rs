//! DUMP and RESTORE: serialize and deserialize a value in RDB format.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::iter::from_fn;
use std::sync::Arc;

use parking_lot::Mutex;
use tsubame_base::protocol::{Args, Reply};
use tsubame_storage::keyspace::value::Digest;
use tsubame_storage::keyspace::{
    Change, Entry, FromConfig, KeyEvent, Obj, StrRef, Usage, ValueRef,
};
use tsubame_storage::rdb;
use tsubame_storage::rdb::{Decoded, Encoder, Format, PayloadError, PayloadWriter};
use tsubame_types::Limits;
use tsubame_types::list::{End, List};
use tsubame_types::listpack::Value;
use tsubame_types::node_tiering::{NodeLoader, ReadMode};
use tsubame_types::stream::UNOWNED;

use crate::commands::cost::{self, copy_steps, offload_if_expensive};
use crate::commands::time_series::check_links_are_shown;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Outcome, PendingReply, Run, WaitReason, int_arg,
};
use crate::dispatch::{Pool, spawn_on_pool};
use crate::persistence::format::check_element_ttl;
use crate::persistence::save::{accepts_newer_rdb, payload_encoder, rdb_encoder};
use crate::server::Server;
use crate::session::ClientFlags;
use crate::tiering::LoadDemoter;

/// Limits the copies of the key name in the HPEXPIREAT commands that follow a propagated RESTORE.
const REPEATED_KEY_BYTES_MAX: usize = 64 << 20;

static DUMP: CommandSpec = CommandSpec {
    name: "dump",
    summary: "Returns a key's value serialized for RESTORE.",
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

static DUMP_DIGEST: CommandSpec = CommandSpec {
    name: "dump-digest",
    summary: "Internal command that returns a hash of what DUMP serializes.",
    since: "9.1.0",
    complexity: "O(N) where N is the size of the value",
    group: Group::Server,
    arity: Arity::Exactly(3),
    args: &[Arg::key("key"), Arg::integer("expiry-cutoff-milliseconds")],
    is_system: true,
    run: Run::OnShard(dump_digest),
    ..DUMP
};

static DUMP_PIECES: CommandSpec = CommandSpec {
    name: "dump-pieces",
    summary: "Internal command that returns the next piece of what DUMP serializes.",
    args: &[Arg::key("key"), Arg::integer("offset")],
    run: Run::Extending(dump_pieces),
    ..DUMP_DIGEST
};

static RESTORE: CommandSpec = CommandSpec {
    name: "restore",
    summary: "Creates a key from a DUMP payload.",
    since: "2.6.0",
    complexity: RESTORE_COMPLEXITY,
    group: Group::Generic,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    keys: &[KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE))],
    args: RESTORE_ARGS,
    history: RESTORE_HISTORY,
    is_bulk: true,
    run: Run::OnShard(restore),
    ..CommandSpec::DEFAULT
};

static RESTORE_ASKING: CommandSpec = CommandSpec {
    name: "restore-asking",
    summary: "Internal variant of RESTORE for a slot that is being imported.",
    since: "3.0.0",
    complexity: RESTORE_COMPLEXITY,
    group: Group::Server,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::ASKING),
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    keys: &[KeySpec::at(1).with(KeyFlags::OW.union(KeyFlags::UPDATE))],
    args: RESTORE_ARGS,
    history: RESTORE_HISTORY,
    is_system: true,
    is_bulk: true,
    run: Run::OnShard(restore),
    ..CommandSpec::DEFAULT
};

static RESTORE_PIECES: CommandSpec = CommandSpec {
    name: "restore-pieces",
    summary: "Internal command that replaces a list of serialized pieces by their value.",
    since: "9.1.0",
    complexity: "O(N) where N is the size of the value",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::WRITE,
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[Arg::key("key")],
    is_system: true,
    is_bulk: true,
    run: Run::OnShard(restore_pieces),
    ..CommandSpec::DEFAULT
};

/// Decoding this many bytes counts as one step of work.
const BYTES_PER_STEP: usize = 16;

/// A shorter payload is cheap to decode however well it is compressed.
const SHORT_PAYLOAD_BYTES: usize = 4096;

/// The most values that `DUMP-PIECES` reads at a time. Each read holds a copy of the resident part.
const OPEN_DUMPS_MAX: usize = 2;

const RESTORE_COMPLEXITY: &str = "O(1) to create the new key and additional O(N*M) to reconstruct the serialized value, where N is the number of objects composing the value and M their average size. For small string values the time complexity is thus O(1)+O(1*M) where M is small, so simply O(1). However for sorted set values the complexity is O(N*M*log(N)) because inserting values into sorted sets is O(log(N)).";
const RESTORE_ARGS: &[Arg] = &[
    Arg::key("key"),
    Arg::integer("ttl"),
    Arg::string("serialized-value"),
    Arg::pure_token("replace", "REPLACE").optional().since("3.0.0"),
    Arg::pure_token("absttl", "ABSTTL").optional().since("5.0.0"),
    Arg::integer("seconds").token("IDLETIME").optional().since("5.0.0"),
    Arg::integer("frequency").token("FREQ").optional().since("5.0.0"),
];
const RESTORE_HISTORY: &[(&str, &str)] = &[
    ("3.0.0", "New option `REPLACE`."),
    ("5.0.0", "New option `ABSTTL`."),
    ("5.0.0", "New options `IDLETIME` and `FREQ`."),
];

fn dump(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let filter = cx.server.key_filter(cx.client.user.as_deref(), args);
    check_links_are_shown(&cx.ks, &cx.ks.key(args.at(1)), &filter)?;
    let (key, loader) = (cx.ks.key(args.at(1)), &mut cx.node_loader());
    match cx.ks.read_entry(&key) {
        None => cx.reply.null(),
        Some(found) => {
            offload_if_expensive(copy_steps(found), cx.can_offload)?;
            found.obj().map_or(Ok(()), |obj| obj.load_nodes(loader))?;
            cx.reply.bulk(&serialize(cx.server, found.value()));
        }
    }
    Ok(())
}

fn serialize(server: &Server, value: ValueRef<'_>) -> Vec<u8> {
    rdb::dump(&payload_encoder(server, value), value).expect("the format represents the value")
}

/// `tsubame import` verifies large values with this command.
fn dump_digest(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, cutoff_ms) = (cx.ks.key(args.at(1)), int_arg(args, 2)?.max(0) as u64);
    let Some(found) = cx.ks.read_entry(&key) else {
        cx.reply.null();
        return Ok(());
    };
    let nodes = found.obj().and_then(Obj::tiered_nodes);
    let may_read = nodes.is_some_and(|nodes| nodes.stored_bytes() > 0);
    offload_if_expensive(if may_read { usize::MAX } else { copy_steps(found) }, cx.can_offload)?;
    cx.reply.bulk(&Digest::of_contents(found, cutoff_ms)?.0);
    Ok(())
}

/// `tsubame import` reads a value that is larger than memory with this command. The offset
/// 0 takes a copy of the value for the connection. An empty piece ends the payload.
fn dump_pieces(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if let Some(pending) = &cx.client.pending_reply {
        let Outcome { result, reply, .. } =
            pending.outcome().ok_or(WaitReason::Completion)?.clone();
        reply.iter().for_each(|bytes| cx.reply.shared_raw(bytes));
        return result;
    }
    match int_arg(args, 2)? {
        0 => start_pieces(cx, args),
        offset => read_next_piece(cx, args.at(1), offset),
    }
}

fn start_pieces(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.client.dump = None;
    let filter = cx.server.key_filter(cx.client.user.as_deref(), args);
    check_links_are_shown(&cx.ks, &cx.ks.key(args.at(1)), &filter)?;
    let Some(found) = cx.ks.read_entry(&cx.ks.key(args.at(1))) else {
        cx.reply.null();
        return Ok(());
    };
    offload_if_expensive(copy_steps(found), cx.can_offload)?;
    // Without tiered storage, the first piece is the whole payload.
    let mut open = cx.server.engine.store.is_tiered().then(|| cx.server.memory.open_dumps.lock());
    if let Some(open) = &mut open {
        // A locked writer is reading a piece.
        let holds_copy = |it: &Mutex<PayloadWriter>| it.try_lock().is_none_or(|it| it.holds_copy());
        open.retain(|it| it.upgrade().is_some_and(|it| holds_copy(&it)));
        if open.len() >= OPEN_DUMPS_MAX {
            let error = "TRYAGAIN other clients are reading values in pieces";
            return Err(CommandError::Raw(error.to_owned()));
        }
    }
    let (writer, piece) = PayloadWriter::start(found.value());
    let writer = Arc::new(Mutex::new(writer));
    open.iter_mut().for_each(|open| open.push(Arc::downgrade(&writer)));
    cx.client.dump = Some(Box::new((cx.client.db, args.at(1).into(), writer)));
    cx.reply.bulk(&piece);
    Ok(())
}

/// The reads may wait for the archive, so they hold no lock.
fn read_next_piece(cx: &mut Cx<'_>, key: &[u8], offset: i64) -> CommandResult {
    // Permissions were checked for the key that this call names.
    let same_key = cx.client.dump.as_ref().filter(|it| (it.0, &*it.1) == (cx.client.db, key));
    let is_next = |it: &Arc<Mutex<PayloadWriter>>| it.lock().offset() == offset.try_into().ok();
    let Some(writer) = same_key.map(|it| it.2.clone()).filter(|it| cx.can_block && is_next(it))
    else {
        return Err(CommandError::err("no piece starts at this offset"));
    };
    let ((pending, completion), version) = (PendingReply::new(cx.worker), cx.reply.version());
    cx.client.pending_reply = Some(pending);
    spawn_on_pool(cx.server, Pool::Archive, move |server| {
        let (mut out, piece) = (Vec::new(), writer.lock().next_piece());
        let result = piece.map(|it| Reply::new(&mut out, version).bulk(&it)).map_err(Into::into);
        completion.complete_with(server, Outcome { result, reply: vec![out.into()], ticks: 0 });
    });
    Err(WaitReason::Completion.into())
}

/// The options of RESTORE.
#[derive(Default)]
struct RestoreOptions {
    replace: bool,
    /// An extension of Tsubame, with which MIGRATE moves the flag of BLESS.
    no_evict: bool,
    /// An extension of Tsubame: if the key has already expired, change feeds report that.
    reports_expiry: bool,
    is_absolute: bool,
    usage: Option<Usage>,
}

fn parse_options(args: &Args<'_>) -> Result<RestoreOptions, CommandError> {
    let mut options = RestoreOptions::default();
    let mut index = 4;
    while index < args.len() {
        let has_value = index + 1 < args.len();
        if args.is(index, "replace") {
            options.replace = true;
        } else if args.is(index, "no-evict") {
            options.no_evict = true;
        } else if args.is(index, "report-expiry") {
            options.reports_expiry = true;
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
    let options = parse_options(args)?;
    let key = cx.ks.key(args.at(1));
    if options.no_evict {
        super::bless::check_permission(cx, key.bytes)?;
    }
    if !options.replace && cx.ks.touch(&key).is_some() {
        return Err(CommandError::BusyKey);
    }
    let ttl = int_arg(args, 2)?;
    if ttl < 0 {
        return Err(CommandError::err("Invalid TTL value, must be >= 0"));
    }
    let expires_at_ms = (ttl != 0).then(|| {
        let at = if options.is_absolute { ttl } else { ttl.wrapping_add(cx.ks.now_ms as i64) };
        // Like Valkey, treat an overflowing time as in the past.
        u64::try_from(at).unwrap_or(0)
    });
    // The first byte of a payload is its type, which is 0 for a string.
    let is_string = args.at(3).first() == Some(&0);
    let bytes_per_step = if is_string { cost::BYTES_PER_STEP } else { BYTES_PER_STEP };
    offload_if_expensive(args.at(3).len() / bytes_per_step, cx.can_offload)?;
    if cx.can_offload && args.at(3).len() > SHORT_PAYLOAD_BYTES {
        offload_if_expensive(rdb::uncompressed_len(args.at(3)) / bytes_per_step, true)?;
    }
    let limits = Limits::from_config(&cx.server.config);
    // Expired hash fields are restored too, and then expire as they would have on the source.
    let mut payload = cx.server.debug.prepare_payload(args.at(3));
    // Redis 8.8 omits the checksum when it migrates slots, and replicates these commands unchanged.
    // Unlike Valkey, it also accepts that from a client.
    let is_redis = cx.server.config.identity().is_redis();
    if (is_redis || cx.client.flags.intersects(ClientFlags::REPLAY)) && payload.ends_with(&[0; 8]) {
        payload = rdb::with_checksum(&payload).into();
    }
    let accepts_newer = accepts_newer_rdb(cx.server);
    let mut entry =
        match rdb::restore(&payload, key.bytes, expires_at_ms, &limits, 0, accepts_newer) {
            Ok(Decoded::Entry(entry)) => entry,
            Ok(Decoded::Empty | Decoded::Expired) => {
                return Err(CommandError::InvalidPayload("Bad data format".to_owned()));
            }
            Err(error) => {
                if let PayloadError::Content { encoding, error } = &error {
                    tracing::warn!(
                        "RESTORE rejected a corrupt payload: {encoding} integrity check failed, \
                     {error}"
                    );
                }
                return Err(CommandError::InvalidPayload(error.to_string()));
            }
        };
    if let Ok(string) = StrRef::try_from(&entry) {
        cx.check_value_fits(string.len())?;
    }
    // If this expires the key, its deletion must precede the command in the log.
    let (old_kind, was_blessed) =
        cx.ks.peek(&key).map(|old| (old.kind(), old.is_blessed())).unzip();
    if expires_at_ms.is_some_and(|at| cx.ks.is_already_expired(at)) {
        if cx.ks.delete(&key) {
            cx.ks.propagate_as_delete(&key);
        }
        if options.reports_expiry {
            cx.ks.capture_expired_entry(&key, &entry);
        }
        cx.ks.stats.expired_keys.add(cx.identity().select(1, 0));
    } else {
        let has_member_ttls = matches!(entry.obj(), Some(Obj::Set(set)) if set.is_volatile());
        if entry.min_field_expiry_ms().is_some() {
            check_element_ttl(cx, entry.kind())?;
        }
        let is_portable = rdb::is_portable(args.at(3)) && *payload == *args.at(3);
        propagate_restore(cx, args, &entry, (is_portable, options.is_absolute));
        entry.set_blessed(options.no_evict || was_blessed == Some(true));
        cx.ks.remove_silently(&key);
        cx.ks.insert_entry(&key, entry);
        if has_member_ttls {
            cx.server.replication.disconnect_replicas_without_member_ttls();
        }
        cx.ks.record(&key, Change::new(KeyEvent::Restore, 1));
        if let Some(old_kind) = old_kind {
            cx.ks.notify_overwritten(&key, old_kind);
        }
        if let Some(usage) = options.usage {
            cx.ks.set_usage(&key, usage);
        }
    }
    cx.reply.ok();
    Ok(())
}

/// Propagates RESTORE with an absolute time, and with a payload that both Redis and Valkey read if
/// there is one. A replica of either would otherwise miss the key.
fn propagate_restore(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    entry: &Entry,
    (is_portable, is_absolute): (bool, bool),
) {
    if !cx.ks.is_logged() {
        return;
    }
    let (server, value, expires_at_ms) = (cx.server, entry.value(), entry.expires_at_ms());
    let needs_option = expires_at_ms.is_some() && !is_absolute;
    // The payload may have the backlens of an older server.
    let is_portable =
        is_portable && (server.propagates_for_redis_7() || !rdb::has_disputed_backlen(value));
    let is_flag = |arg: &[u8]| arg.eq_ignore_ascii_case(b"no-evict");
    let is_extension = |arg: &[u8]| is_flag(arg) || arg.eq_ignore_ascii_case(b"report-expiry");
    let has_flag = args.from(4).iter().any(is_flag);
    if is_portable && !needs_option && !args.from(4).iter().any(is_extension) {
        return;
    }
    let mut fields_by_time = BTreeMap::<_, Vec<_>>::new();
    if let Some(Obj::Hash(hash)) = entry.obj()
        && hash.is_volatile()
    {
        for (name, _, expires_at_ms) in hash.iter_all() {
            expires_at_ms.inspect(|at| fields_by_time.entry(*at).or_default().push(name));
        }
    }
    let payload = if is_portable {
        Cow::Borrowed(args.at(3))
    } else if fields_by_time.len() * args.at(1).len() > REPEATED_KEY_BYTES_MAX {
        fields_by_time.clear();
        serialize(server, value).into()
    } else {
        rdb::dump_portable(&rdb_encoder(server), value).into()
    };
    let mut propagate = |payload: &[u8], added: &[&[u8]]| {
        cx.ks.propagate_as(|cmd| {
            let cmd =
                cmd.args(args.first(2).iter()).number(expires_at_ms.unwrap_or(0)).arg(payload);
            let options = args.iter().skip(4).filter(|arg| !is_extension(arg));
            cmd.args(options)
                .args(needs_option.then_some(&b"ABSTTL"[..]))
                .args(added.iter().copied())
        });
    };
    propagate(&payload, &[]);
    // Valkey refuses this payload and keeps the first. A command that it does not know, such as
    // XIDMPRECORD, would make it discard the whole transaction.
    if !is_portable && needs_exact_stream(server, value) {
        let encoder = Encoder { format: Format::Redis14, ..rdb_encoder(server) };
        let exact = rdb::dump(&encoder, value).expect("this format supports every value");
        propagate(&exact, &[b"REPLACE"]);
    }
    if has_flag {
        cx.ks.propagate_blessed(args.at(1), true);
    }
    for (at, names) in fields_by_time {
        cx.ks.propagate_as(|cmd| {
            let cmd = cmd.arg("HPEXPIREAT").arg(args.at(1)).number(at).arg("FIELDS");
            let cmd = cmd.number(names.len());
            names.iter().fold(cmd, |cmd, name| cmd.arg(name.bytes(&mut itoa::Buffer::new())))
        });
    }
}

/// Returns `true` for a stream whose portable payload lacks a part of its state.
fn needs_exact_stream(server: &Server, value: ValueRef<'_>) -> bool {
    let ValueRef::Obj(Obj::Stream(stream)) = value else { return false };
    // A consumer with an empty name would own the released entries.
    let is_ambiguous = stream.groups.iter().any(|(_, group)| {
        group.find_consumer(b"").is_some() && !group.consumer(UNOWNED).pending().is_empty()
    });
    is_ambiguous || payload_encoder(server, value).required_format(value) == Format::Redis14
}

/// The pieces wait in an ordinary list, so snapshots, replicas and tiered storage need no support
/// for a value that is incomplete. See `docs/internals/adding-a-type.md`.
fn restore_pieces(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let mode = if cx.ks.store.is_scratch() { ReadMode::OffWorker } else { ReadMode::OnWorker };
    let limit = Limits::from_config(&cx.server.config).list;
    let list = cx.ks.write::<List>(&key)?.ok_or(CommandError::NoSuchKey)?;
    let total_bytes = list.uncompressed_bytes();
    let may_read = list.tiered_nodes().is_some_and(|nodes| nodes.stored_bytes() > 0);
    let steps = if may_read { usize::MAX } else { total_bytes / BYTES_PER_STEP };
    offload_if_expensive(steps, cx.can_offload)?;
    // The pieces may not fit in memory together, so each is read when it is needed.
    let loader = &mut NodeLoader::unlimited(mode);
    list.load_end(End::Head, 1, loader)?;
    if !matches!(list.peek(End::Head), Some(Value::Str(rdb::PIECES_MARKER))) {
        return Err(CommandError::conflict("ERR the list does not hold the pieces of a value"));
    }
    list.remove_end(End::Head, limit);
    let mut read_error = None;
    let next = || {
        read_error = list.load_end(End::Head, 1, loader).err();
        read_error.is_none().then(|| list.pop(End::Head, limit))?
    };
    // The value may not fit in memory either.
    let mut demoter = (mode == ReadMode::OffWorker).then(|| LoadDemoter::new(cx.server));
    let result = rdb::restore_pieces(&mut from_fn(next), Some(total_bytes), &mut |nodes, bytes| {
        demoter.iter_mut().for_each(|demoter| demoter.on_node(nodes, bytes));
        true
    });
    match result {
        Ok(value) => {
            cx.ks.remove_silently(&key);
            cx.ks.insert_entry(&key, Entry::object(key.bytes, Obj::Extension(value), None));
            cx.ks.record(&key, Change::new(KeyEvent::Restore, 1));
            cx.reply.ok();
            Ok(())
        }
        Err(error) => {
            // Some pieces are gone, so the replicas must lose the list too.
            cx.ks.delete(&key);
            cx.ks.propagate_as_delete(&key);
            let invalid = || CommandError::InvalidPayload(format!("Bad data format: {error}"));
            Err(read_error.map_or_else(invalid, CommandError::from))
        }
    }
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&DUMP, &DUMP_DIGEST, &DUMP_PIECES, &RESTORE, &RESTORE_ASKING, &RESTORE_PIECES];
