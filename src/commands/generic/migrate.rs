//! MIGRATE: moves keys to another server.

use std::time::Duration;

use crate::commands::{
    Acl, Arg, Arity, Awaited, CommandError, CommandResult, CommandSpec, Find, Flags, Flow, Group,
    KeyFlags, KeyPosition, KeyPositions, KeySpec, Run, int_arg,
};
use crate::keyspace::{Key, Keyspace};
use crate::migration::{Shipment, Target};
use crate::oplog::write_command;
use crate::protocol::Args;
use crate::rdb;
use crate::server::Server;
use crate::shard::ShardSet;
use crate::types::SharedBytes;

const TAKEN: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE);

static MIGRATE: CommandSpec = CommandSpec {
    name: "migrate",
    summary: "Moves keys to another server, or copies them there.",
    since: "2.6.0",
    complexity: "This command actually executes a DUMP+DEL in the source instance, and a RESTORE in the target instance. See the pages of these commands for time complexity. Also an O(N) data transfer between the two instances is performed.",
    group: Group::Generic,
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE,
    acl: Acl::KEYSPACE.or(Acl::DANGEROUS),
    keys: &[
        KeySpec::at(3).with(TAKEN),
        KeySpec::behind("KEYS", -2, Find::Range { last: -1, step: 1, limit: 0 })
            .with(TAKEN.or(KeyFlags::INCOMPLETE)),
    ],
    find_keys: Some(find_keys),
    args: &[
        Arg::string("host"),
        Arg::integer("port"),
        Arg::one_of("key-selector", &[Arg::key("key"), Arg::word("empty-string", "")]),
        Arg::integer("destination-db"),
        Arg::integer("timeout"),
        Arg::word("copy", "COPY").optional().since("3.0.0"),
        Arg::word("replace", "REPLACE").optional().since("3.0.0"),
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
    sends_keys: true,
    run: Run::Flow(migrate),
    ..CommandSpec::DEFAULT
};

/// What stands behind the timeout.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    stays: bool,
    replaces: bool,
    /// Where the arguments of AUTH lie.
    login: std::ops::Range<usize>,
    /// The index of the first key behind KEYS.
    keys_at: Option<usize>,
}

impl Options {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut index = 6;
        while index < args.len() {
            let behind = args.len() - index - 1;
            if args.is(index, "copy") {
                options.stays = true;
            } else if args.is(index, "replace") {
                options.replaces = true;
            } else if args.is(index, "auth") && behind >= 1 {
                options.login = index + 1..index + 2;
                index += 1;
            } else if args.is(index, "auth2") && behind >= 2 {
                options.login = index + 1..index + 3;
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

    /// The indexes of the keys.
    fn keys(&self, args: &Args<'_>) -> std::ops::Range<usize> {
        self.keys_at.map_or(3..4, |first| first..args.len())
    }
}

/// Also of a command whose options are wrong: who may not touch the keys is told that first, as by the peers.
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
    let is_known = keys.start == 3 || args.at(3).is_empty();
    is_known.then(|| keys.map(|index| KeyPosition { index, flags: TAKEN }).collect())
}

fn migrate(flow: &mut Flow<'_>, args: &Args<'_>) -> CommandResult {
    let options = Options::parse(args)?;
    let patience_ms = match int_arg(args, 5)? {
        ..=0 => 1000,
        millis => millis as u64,
    };
    let to_db = int_arg(args, 4)?;
    let Some(awaited) = &flow.awaited else {
        if !is_any_there(flow, args, &options)? {
            flow.reply.simple("NOKEY");
            return Ok(());
        }
        // It would have to hold all that the transaction or script holds until another server answers.
        return Err(CommandError::err("MIGRATE is not possible in a transaction or a script"));
    };
    let mut shipment = None;
    if awaited.is_none() {
        let port = std::str::from_utf8(args.at(2)).ok().and_then(|port| port.parse().ok());
        let host = String::from_utf8_lossy(args.at(1)).into_owned();
        let mut login = Vec::new();
        if !options.login.is_empty() {
            let words: Vec<&[u8]> = options.login.clone().map(|index| args.at(index)).collect();
            write_command(&mut login, [&[&b"AUTH"[..]], &words[..]].concat().into_iter());
        }
        let packed = pack(flow, args, &options)?;
        let Some((keys, requests)) = packed else {
            flow.reply.simple("NOKEY");
            return Ok(());
        };
        shipment = Some(Shipment {
            target: Target { host, port: port.unwrap_or(0) },
            login,
            to_db,
            patience: Duration::from_millis(patience_ms),
            from_db: flow.db,
            keys,
            requests: SharedBytes::temporary(requests),
            stays: options.stays,
        });
    }
    let (server, core) = (flow.server, flow.core);
    let awaited = flow.awaited.as_deref_mut().expect("looked at above");
    Awaited::get(awaited, core, |ending| {
        if let Some(shipment) = shipment {
            server.send_keys(core, shipment, ending);
        }
        Ok(())
    })?;
    flow.reply.ok();
    Ok(())
}

fn keys_and_shards<'a>(
    flow: &Flow<'_>,
    args: &'a Args<'_>,
    options: &Options,
) -> (Vec<Key<'a>>, ShardSet) {
    let keys: Vec<Key<'a>> = options.keys(args).map(|index| Key::new(args.at(index))).collect();
    let mut shards = ShardSet::EMPTY;
    keys.iter().for_each(|key| shards.insert(flow.server.store.shards.of_slot(key.slot)));
    (keys, shards)
}

fn is_any_there(
    flow: &mut Flow<'_>,
    args: &Args<'_>,
    options: &Options,
) -> Result<bool, CommandError> {
    let (keys, shards) = keys_and_shards(flow, args, options);
    flow.with_shards(&shards, |ks| keys.iter().any(|key| ks.read_entry(key).is_some()))
}

/// Keys, and what makes another server have them.
type Packed = (Vec<Box<[u8]>>, Vec<u8>);

/// Writes out the keys that are there, and marks them as leaving. `None` if there are none.
fn pack(
    flow: &mut Flow<'_>,
    args: &Args<'_>,
    options: &Options,
) -> Result<Option<Packed>, CommandError> {
    let server = flow.server;
    let (names, shards) = keys_and_shards(flow, args, options);
    flow.with_shards(&shards, |ks| {
        let (mut keys, mut requests, mut hashes) = (Vec::new(), Vec::new(), Vec::new());
        for key in &names {
            if write_restore(server, ks, key, options.replaces, &mut requests)? {
                keys.push(key.bytes.into());
                hashes.push(key.hash);
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }
        server.store.leaving.mark(hashes);
        Ok(Some((keys, requests)))
    })?
}

/// Writes the RESTORE that makes a key anew. `false`: it is not there.
fn write_restore(
    server: &Server,
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    replaces: bool,
    out: &mut Vec<u8>,
) -> Result<bool, CommandError> {
    let now_ms = ks.now_ms;
    let Some(found) = ks.read_entry(key) else { return Ok(false) };
    let ttl_ms = found.deadline().map_or(0, |at| at.saturating_sub(now_ms).max(1));
    // In the form that `rdb-format` names: so it can be one that an older server reads.
    let payload = rdb::dump(&server.rdb_encoder(), found.value())
        .map_err(|error| CommandError::text(error.to_string()))?;
    let name: &[u8] = if server.is_cluster { b"RESTORE-ASKING" } else { b"RESTORE" };
    let mut digits = itoa::Buffer::new();
    let words = [name, key.bytes, digits.format(ttl_ms).as_bytes(), &payload, b"REPLACE"];
    write_command(out, words[..4 + usize::from(replaces)].iter().copied());
    Ok(true)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&MIGRATE];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::OwnedArgs;

    #[test]
    fn the_keys_are_those_behind_the_word_or_the_one_before_the_options() {
        let keys = |line: &str| {
            let words = line.split(' ').map(|word| if word == "-" { "" } else { word });
            let args = OwnedArgs::of(words.map(str::as_bytes));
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
