//! HSETEX: conditionally sets hash fields and their expiry.

use tsubame_base::Identity;
use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::KeyEvent;
use tsubame_types::hash::{Hash, SetOutcome, Ttl};

use super::FieldChanges;
use crate::commands::element_ttl::syntax::{self, Expiry};
use crate::commands::element_ttl::{Collection, record_past_expiry};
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
        Arg::EXPIRATION,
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

/// The options of HSETEX. A condition is `Some(true)` for XX or FXX, and `Some(false)` for NX or
/// FNX.
#[derive(Debug, Clone, Copy)]
struct HsetexOptions<'a> {
    key_must_exist: Option<bool>,
    fields_must_exist: Option<bool>,
    expiry: Expiry<'a>,
}

impl<'a> HsetexOptions<'a> {
    /// Returns the options and the field-value pairs.
    fn parse(
        cx: &Cx<'_>,
        identity: Identity,
        args: &Args<'a>,
    ) -> Result<(Self, Args<'a>), CommandError> {
        let mut options =
            Self { key_must_exist: None, fields_must_exist: None, expiry: Expiry::Unspecified };
        let pairs = syntax::parse_with_options::<Hash>(cx, identity, args, 2, |args, index| {
            let is = |name| args.is(index, name);
            let (condition, must_exist) = if is("nx") || is("xx") {
                (&mut options.key_must_exist, is("xx"))
            } else if is("fnx") || is("fxx") {
                if identity.is_redis() && options.fields_must_exist.is_some() {
                    return Err(CommandError::err(
                        "Only one of FXX or FNX arguments can be specified",
                    ));
                }
                (&mut options.fields_must_exist, is("fxx"))
            } else {
                return options.expiry.parse_option(cx, identity, (args, index), "keepttl");
            };
            match condition.replace(must_exist) {
                Some(before) if before != must_exist => Err(CommandError::Syntax),
                _ => Ok(Some(1)),
            }
        })?;
        Ok((options, pairs))
    }
}

fn hsetex(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (options, pairs) =
        syntax::parse_as::<Hash, _>(cx, |cx, identity| HsetexOptions::parse(cx, identity, args))?;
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
        Expiry::Keyword => (Ttl::Keep, None),
        Expiry::Time(format, time) => {
            Hash::check_support(cx)?;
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
    let (is_logged, subkeys) = (cx.ks.is_logged(), super::subkeys_of(cx, &key, names()));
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
        let removal = record_past_expiry::<Hash>(cx, pairs.len() / 2);
        for &event in
            cx.identity().select(&[KeyEvent::Hset][..], &[KeyEvent::Hset, KeyEvent::Hexpire])
        {
            cx.ks.notify(&key, event);
            cx.ks.attach_subkeys(&key, event, subkeys.clone());
        }
        super::notify_changes(cx, &key, (removal, subkeys), changes);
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
    let may_delete_key = !deleted.is_empty() && hash.len() <= pairs.len() / 2;
    changes.finish(hash);
    super::notify_changes(cx, &key, (KeyEvent::Hset, subkeys.clone()), changes);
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
        cmd.arg("FIELDS").number(pairs.len() / 2).args(pairs.iter())
    });
    if may_delete_key {
        cx.ks.propagate_metadata(&key);
    }
    if let Some(at) = expires_at_ms {
        cx.ks.record_field_expiry(&key, at);
        cx.ks.notify(&key, KeyEvent::Hexpire);
        cx.ks.attach_subkeys(&key, KeyEvent::Hexpire, subkeys);
    }
    cx.reply.int(1);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HSETEX];
