//! HSETEX: conditionally sets hash fields and their expiry.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::NotifyClass;
use tsubame_types::hash::{Hash, SetOutcome, Ttl};

use super::FieldChanges;
use super::fields::{self, TimeFormat};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};

static HSETEX: CommandSpec = CommandSpec {
    name: "hsetex",
    summary: "Sets hash fields with an optional expiry and optional conditions.",
    since: "9.0.0",
    complexity: "O(N) where N is the number of specified fields.",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST),
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::INSERT))],
    args: &[
        Arg::key("key"),
        Arg::one_of("key-condition", &[Arg::pure_token("nx", "NX"), Arg::pure_token("xx", "XX")])
            .optional(),
        Arg::one_of(
            "fields-condition",
            &[Arg::pure_token("fnx", "FNX"), Arg::pure_token("fxx", "FXX")],
        )
        .optional(),
        Arg::one_of(
            "expiration",
            &[
                Arg::integer("seconds").token("EX"),
                Arg::integer("milliseconds").token("PX"),
                Arg::unix_time("unix-time-seconds").token("EXAT"),
                Arg::unix_time("unix-time-milliseconds").token("PXAT"),
                Arg::pure_token("keepttl", "KEEPTTL"),
            ],
        )
        .optional(),
        Arg::block(
            "fields",
            &[
                Arg::integer("numfields").key_spec(0),
                Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
            ],
        )
        .token("FIELDS"),
    ],
    run: Run::OnShard(hsetex),
    ..CommandSpec::DEFAULT
};

/// An expiry option whose time argument has not been parsed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expiry<'a> {
    Unspecified,
    Keep,
    Time(TimeFormat, &'a [u8]),
}

/// The options of HSETEX. A condition is `Some(true)` for XX or FXX, and `Some(false)` for NX or
/// FNX.
#[derive(Debug, Clone, Copy)]
struct HsetexOptions<'a> {
    key_must_exist: Option<bool>,
    fields_must_exist: Option<bool>,
    expiry: Expiry<'a>,
}

impl<'a> HsetexOptions<'a> {
    fn parse(args: &Args<'a>) -> Result<Self, CommandError> {
        let mut options =
            Self { key_must_exist: None, fields_must_exist: None, expiry: Expiry::Unspecified };
        let mut index = 0;
        while index < args.len() {
            let option = args.at(index).to_ascii_lowercase();
            index += 1;
            let is_valid = match option.as_slice() {
                b"nx" => set_condition(&mut options.key_must_exist, false),
                b"xx" => set_condition(&mut options.key_must_exist, true),
                b"fnx" => set_condition(&mut options.fields_must_exist, false),
                b"fxx" => set_condition(&mut options.fields_must_exist, true),
                b"keepttl" => {
                    !matches!(options.expiry, Expiry::Time(..)) && {
                        options.expiry = Expiry::Keep;
                        true
                    }
                }
                option => {
                    match (TimeFormat::from_option(option), args.get(index), options.expiry) {
                        (Some(_), _, Expiry::Keep) => false,
                        // An option may be repeated, and the last value wins. Different options
                        // conflict.
                        (Some(format), _, Expiry::Time(first, _)) if format != first => false,
                        (Some(format), Some(time), _) => {
                            options.expiry = Expiry::Time(format, time);
                            index += 1;
                            true
                        }
                        _ => false,
                    }
                }
            };
            if !is_valid {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// Records a condition. Returns `false` if the opposite one was given before.
fn set_condition(slot: &mut Option<bool>, must_exist: bool) -> bool {
    slot.replace(must_exist).is_none_or(|before| before == must_exist)
}

fn hsetex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let at = fields::find_keyword(args, 2)?;
    let options = HsetexOptions::parse(&args.first(at).from(2))?;
    let pairs = fields::parse_counted(args, at, 2, fields::numfields_error())?;
    let (key, limits, expiry_cutoff_ms) =
        (cx.ks.key(args.at(1)), super::limits(cx), cx.ks.expiry_cutoff_ms());
    // Look up the key before parsing the time, because WRONGTYPE takes precedence.
    let exists = cx.ks.write::<Hash>(&key)?.is_some();
    if options.key_must_exist.is_some_and(|must_exist| must_exist != exists) {
        cx.reply.int(0);
        return Ok(());
    }
    let (ttl, expires_at_ms) = match options.expiry {
        Expiry::Unspecified => (Ttl::Clear, None),
        Expiry::Keep => (Ttl::Keep, None),
        Expiry::Time(format, time) => {
            let at = format.parse_expiry_ms(cx, time)?;
            (Ttl::At(at), Some(at))
        }
    };
    let names = || (0..pairs.len()).step_by(2).map(|index| pairs.at(index));
    if let Some(must_exist) = options.fields_must_exist {
        let hash = cx.ks.write_no_touch::<Hash>(&key)?;
        let has_field =
            |name| hash.as_deref().is_some_and(|hash| hash.contains(name, expiry_cutoff_ms));
        if names().any(|name| has_field(name) != must_exist) {
            cx.reply.int(0);
            return Ok(());
        }
    }
    let is_past = expires_at_ms.is_some_and(|at| cx.ks.is_already_expired(at));
    let (is_logged, subkeys) = (cx.ks.is_logged(), super::subkeys_of(cx, names()));
    let hash = cx.ks.write_or_create_no_touch::<Hash>(&key)?;
    let mut changes = FieldChanges { count: pairs.len() / 2, ..FieldChanges::start(hash) };
    // Fields that were removed here and must be deleted explicitly on replicas and in the AOF.
    let mut deleted = Vec::new();
    if is_past {
        changes.count = 0;
        // The fields expire immediately, so only existing ones need to be removed.
        for name in names().filter(|name| hash.remove(name, expiry_cutoff_ms)) {
            changes.count += 1;
            deleted.extend(is_logged.then_some(name));
        }
        changes.finish(hash);
        // Fields that did not exist before also count as expired.
        cx.ks.stats.expired_fields.add((pairs.len() / 2) as u64);
        for event in ["hset", "hexpire"] {
            cx.ks.notify(NotifyClass::HASH, event, &key);
            cx.ks.attach_subkeys(&key, event, subkeys.clone());
        }
        super::notify_changes(cx, &key, ("hexpired", subkeys), changes);
        if changes.count > 0 {
            cx.ks.propagate_as(|cmd| cmd.arg("HDEL").arg(key.bytes).args(deleted));
        }
        cx.reply.int(1);
        return Ok(());
    }
    let longest = pairs.iter().map(<[u8]>::len).max().unwrap_or(0);
    hash.convert_for_size_hint(pairs.len() / 2, longest, &limits);
    for (index, name) in names().enumerate() {
        let stored = hash.set(name, pairs.at(2 * index + 1), ttl, &limits, expiry_cutoff_ms);
        changes.has_expired |= stored == SetOutcome::ReplacedExpired;
        deleted.extend(
            (is_logged && stored == SetOutcome::ReplacedExpired && ttl == Ttl::Keep)
                .then_some(name),
        );
    }
    changes.finish(hash);
    super::notify_changes(cx, &key, ("hset", subkeys.clone()), changes);
    if !deleted.is_empty() {
        // Delete the overwritten expired fields first, or KEEPTTL would keep their expiry on
        // replicas.
        cx.ks.propagate_as(|cmd| cmd.arg("HDEL").arg(key.bytes).args(deleted));
    }
    cx.ks.propagate_as(|cmd| {
        let cmd = cmd.arg("HSETEX").arg(key.bytes);
        let cmd = match ttl {
            Ttl::Clear => cmd,
            Ttl::Keep => cmd.arg("KEEPTTL"),
            Ttl::At(at) => cmd.arg("PXAT").number(at),
        };
        cmd.args(args.from(at).iter())
    });
    if let Some(at) = expires_at_ms {
        cx.ks.record_field_expiry(&key, at);
        cx.ks.notify(NotifyClass::HASH, "hexpire", &key);
        cx.ks.attach_subkeys(&key, "hexpire", subkeys);
    }
    cx.reply.int(1);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HSETEX];
