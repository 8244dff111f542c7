//! MIGRATE: moves keys to another server.

use std::time::Duration;

use tsubame_base::protocol::Args;
use tsubame_base::shard::ShardSet;
use tsubame_base::sys::{TemporaryMemory, size_class};
use tsubame_storage::keyspace::{Key, Keyspace, LockSet};
use tsubame_storage::oplog::write_command;
use tsubame_storage::rdb;
use tsubame_transport::peer::Credentials;
use tsubame_types::node_tiering::{NodeLoader, ReadMode};

use crate::commands::time_series::check_links_are_shown;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, FindKeys, Flags, Group, KeyFlags,
    KeyPosition, KeyPositions, KeySpec, ManualCx, PendingReply, Run, Stop, int_arg,
};
use crate::migration::{MigrateBatch, MigrateTarget, migrate_keys};
use crate::persistence::save::payload_encoder;
use crate::server::Server;

const KEY_FLAGS: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE);

static MIGRATE: CommandSpec = CommandSpec {
    name: "migrate",
    summary: "Moves or copies keys to another server.",
    since: "2.6.0",
    complexity: "This command actually executes a DUMP+DEL in the source instance, and a RESTORE in the target instance. See the pages of these commands for time complexity. Also an O(N) data transfer between the two instances is performed.",
    group: Group::Generic,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE,
    acl: Acl::KEYSPACE.union(Acl::DANGEROUS),
    keys: &[
        KeySpec::at(3).with(KEY_FLAGS),
        KeySpec::after_keyword("KEYS", -2, FindKeys::Range { last: -1, step: 1, limit: 0 })
            .with(KEY_FLAGS.union(KeyFlags::INCOMPLETE)),
    ],
    find_keys: Some(find_keys),
    args: &[
        Arg::string("host"),
        Arg::integer("port"),
        Arg::one_of("key-selector", &[Arg::key("key"), Arg::pure_token("empty-string", "")]),
        Arg::integer("destination-db"),
        Arg::integer("timeout"),
        Arg::pure_token("copy", "COPY").optional().since("3.0.0"),
        Arg::pure_token("replace", "REPLACE").optional().since("3.0.0"),
        Arg::one_of(
            "authentication",
            &[
                Arg::string("auth").display("password").token("AUTH").since("4.0.7"),
                Arg::block("auth2", &[Arg::string("username"), Arg::string("password")])
                    .token("AUTH2")
                    .since("6.0.0"),
            ],
        )
        .optional(),
        Arg::key("keys")
            .display("key")
            .key_spec(1)
            .token("KEYS")
            .optional()
            .multiple()
            .since("3.0.6"),
    ],
    tips: &["nondeterministic_output"],
    history: &[
        ("3.0.0", "New options `COPY` and `REPLACE`."),
        ("3.0.6", "New option `KEYS`."),
        ("4.0.7", "New option `AUTH`."),
        ("6.0.0", "New option `AUTH2`."),
    ],
    migrates_keys: true,
    waits_outside: Some(|_, _| true),
    is_secret: Some(is_credential),
    run: Run::Manual(migrate),
    ..CommandSpec::DEFAULT
};

/// The options that follow the timeout.
#[derive(Debug, Default, PartialEq, Eq)]
struct MigrateOptions {
    is_copy: bool,
    replace: bool,
    /// The indexes of the AUTH or AUTH2 arguments.
    auth_args: std::ops::Range<usize>,
    /// The index of the first key after KEYS.
    keys_at: Option<usize>,
}

impl MigrateOptions {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut index = 6;
        while index < args.len() {
            let remaining = args.len() - index - 1;
            if args.is(index, "copy") {
                options.is_copy = true;
            } else if args.is(index, "replace") {
                options.replace = true;
            } else if args.is(index, "auth") && remaining >= 1 {
                options.auth_args = index + 1..index + 2;
                index += 1;
            } else if args.is(index, "auth2") && remaining >= 2 {
                options.auth_args = index + 1..index + 3;
                index += 2;
            } else if args.is(index, "keys") {
                if !args.at(3).is_empty() {
                    return Err(CommandError::err(
                        "When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                options.keys_at = Some(index + 1);
                break;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }

    /// Returns the indexes of the keys.
    fn keys(&self, args: &Args<'_>) -> std::ops::Range<usize> {
        self.keys_at.map_or(3..4, |first| first..args.len())
    }
}

/// Finds the keys even if the options are invalid, so that an ACL error takes precedence over a
/// syntax error, as in Valkey and Redis.
fn find_keys(args: &Args<'_>) -> Option<KeyPositions> {
    let (mut keys, mut index) = (3..4, 6);
    while index + 1 < args.len() {
        if args.is(index, "keys") {
            keys = index + 1..args.len();
            break;
        }
        index += match () {
            () if args.is(index, "auth") => 2,
            () if args.is(index, "auth2") => 3,
            () => 1,
        };
    }
    let is_valid = keys.start == 3 || args.at(3).is_empty();
    is_valid.then(|| keys.map(|index| KeyPosition { index, flags: KEY_FLAGS }).collect())
}

fn migrate(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let options = MigrateOptions::parse(args)?;
    let timeout_ms = match int_arg(args, 5)? {
        ..=0 => 1000,
        millis => millis as u64,
    };
    let to_db = int_arg(args, 4)?;
    let Some(pending_reply) = &cx.pending_reply else {
        if !any_key_exists(cx, args, &options)? {
            cx.reply.simple("NOKEY");
            return Ok(());
        }
        // The transaction or script would have to keep all its locks until the target replies.
        return Err(CommandError::err("MIGRATE is not possible in a script"));
    };
    if pending_reply.is_none() && !options.is_copy {
        cx.server.check_not_strong("MIGRATE without COPY")?;
        cx.server.check_no_cluster_feed("MIGRATE without COPY")?;
    }
    let mut batch = None;
    if pending_reply.is_none() {
        let port = std::str::from_utf8(args.at(2)).ok().and_then(|port| port.parse().ok());
        let host = String::from_utf8_lossy(args.at(1)).into_owned();
        let mut auth_args = options.auth_args.clone().map(|index| args.at(index).to_vec());
        let credentials =
            auth_args.next_back().map(|password| Credentials { user: auth_args.next(), password });
        let serialized = serialize_and_lock(cx, args, &options)?;
        let Some((keys, requests, locks)) = serialized else {
            cx.reply.simple("NOKEY");
            return Ok(());
        };
        batch = Some(MigrateBatch {
            target: MigrateTarget { host, port: port.unwrap_or(0) },
            credentials,
            target_db: to_db,
            timeout: Duration::from_millis(timeout_ms),
            source_db: cx.db,
            keys,
            locks,
            _memory: TemporaryMemory::new(size_class(requests.capacity())),
            requests: requests.into(),
            is_copy: options.is_copy,
        });
    }
    let (server, worker) = (cx.server, cx.worker);
    let pending_reply = cx.pending_reply.as_deref_mut().expect("checked above");
    PendingReply::start_or_poll(pending_reply, worker, |completion| {
        if let Some(batch) = batch {
            migrate_keys(server, worker, batch, completion);
        }
        Ok(())
    })?;
    cx.reply.ok();
    Ok(())
}

fn keys_and_shards<'a>(
    cx: &ManualCx<'_>,
    args: &'a Args<'_>,
    options: &MigrateOptions,
) -> (Vec<Key<'a>>, ShardSet) {
    let keys: Vec<Key<'a>> = options.keys(args).map(|index| Key::new(args.at(index))).collect();
    let mut shards = ShardSet::EMPTY;
    keys.iter().for_each(|key| shards.insert(cx.server.engine.store.shards.of_slot(key.slot)));
    (keys, shards)
}

/// Returns `true` if the argument at `index` belongs to `AUTH` or `AUTH2`.
fn is_credential(args: &Args<'_>, index: usize) -> bool {
    // Skip over the credentials, because a user name may look like an option.
    let mut option = 6;
    while option < index && !args.is(option, "keys") {
        let count =
            usize::from(args.is(option, "auth")) + 2 * usize::from(args.is(option, "auth2"));
        if index <= option + count {
            return true;
        }
        option += 1 + count;
    }
    false
}

fn any_key_exists(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    options: &MigrateOptions,
) -> Result<bool, CommandError> {
    let (keys, shards) = keys_and_shards(cx, args, options);
    cx.with_shards(&shards, |ks| keys.iter().any(|key| ks.read_entry(key).is_some()))
}

/// The key names, the RESTORE commands that recreate them on the target, and their locks.
type SerializedKeys = (Vec<Box<[u8]>>, Vec<u8>, LockSet);

/// Serializes the keys that exist and locks them for the migration. Returns `None` if none exists.
fn serialize_and_lock(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    options: &MigrateOptions,
) -> Result<Option<SerializedKeys>, CommandError> {
    let server = cx.server;
    let filter = server.key_filter(cx.user.as_deref(), args);
    let (names, shards) = keys_and_shards(cx, args, options);
    cx.with_shards(&shards, |ks| {
        let (mut keys, mut requests, mut ids) = (Vec::new(), Vec::new(), Vec::new());
        for key in &names {
            check_links_are_shown(ks, key, &filter)?;
            if write_restore(server, ks, key, options.replace, &mut requests)? {
                keys.push(key.bytes.into());
                ids.push(key.id());
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }
        Ok(Some((keys, requests, ks.lock_for_migration(&ids).map_err(Stop::from)?)))
    })?
}

/// Appends the RESTORE command for a key to `out`. Returns `false` if the key does not exist.
fn write_restore(
    server: &Server,
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    replace: bool,
    out: &mut Vec<u8>,
) -> Result<bool, CommandError> {
    let now_ms = ks.now_ms;
    // Within a transaction, the values have not been loaded.
    ks.load_value(key, None)?;
    let Some(found) = ks.read_entry(key) else { return Ok(false) };
    let loader = &mut NodeLoader::new(ReadMode::OnWorker, true);
    found.obj().map_or(Ok(()), |obj| obj.load_nodes(loader))?;
    let ttl_ms = found.expires_at_ms().map_or(0, |at| at.saturating_sub(now_ms).max(1));
    let payload = rdb::dump_for_migration(&payload_encoder(server, found.value()), found.value())
        .map_err(|error| CommandError::text(error.to_string()))?;
    let name: &[u8] = if server.is_cluster() { b"RESTORE-ASKING" } else { b"RESTORE" };
    let mut digits = itoa::Buffer::new();
    let parts = [name, key.bytes, digits.format(ttl_ms).as_bytes(), &payload];
    // Another server refuses the second option, so the key stays here instead of losing its flag.
    let options = [replace.then_some(&b"REPLACE"[..]), found.is_blessed().then_some(b"NO-EVICT")];
    write_command(
        out,
        Vec::from_iter(parts.into_iter().chain(options.into_iter().flatten())).into_iter(),
    );
    Ok(true)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&MIGRATE];

#[cfg(test)]
mod tests {
    use tsubame_base::protocol::OwnedArgs;

    use super::*;

    #[test]
    fn finds_the_single_key_or_the_keys_after_the_keyword() {
        let keys = |line: &str| {
            let parts = line.split(' ').map(|word| if word == "-" { "" } else { word });
            let args = OwnedArgs::from_slices(parts.map(str::as_bytes));
            let found = find_keys(&args.view())?;
            Some(found.iter().map(|key| key.index).collect::<Vec<_>>())
        };
        assert_eq!(keys("MIGRATE h 1 k 0 10"), Some(vec![3]));
        assert_eq!(keys("MIGRATE h 1 k 0 10 COPY AUTH keys REPLACE"), Some(vec![3]));
        assert_eq!(keys("MIGRATE h 1 - 0 10 AUTH2 keys keys KEYS a b"), Some(vec![10, 11]));
        assert_eq!(keys("MIGRATE h 1 k 0 10 KEYS a"), None);
        assert_eq!(keys("MIGRATE h 1 k 0 10 AUTH"), Some(vec![3]));
        assert_eq!(keys("MIGRATE h 1 k 0 10 limit"), Some(vec![3]));
    }
}
