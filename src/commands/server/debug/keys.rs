//! DEBUG subcommands that inspect or generate keys.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::{Change, Key, KeyEvent, KeyRef, Keyspace, Obj, ValueRef};
use tsubame_types::hash::Ttl;

use crate::commands::generic::encoding_of;
use crate::commands::{CommandError, CommandResult, ManualCx};
use crate::persistence::Persistence;

/// Runs `f` under the global barrier, which waits for offloaded commands that may own the value.
fn with_keyspace<R>(
    cx: &mut ManualCx<'_>,
    f: impl FnOnce(&mut Keyspace<'_>) -> R,
) -> Result<R, CommandError> {
    cx.with_barrier(f)
}

/// Replies with the text that `describe` returns for a key. Fails if the key does not exist.
fn describe_key(
    cx: &mut ManualCx<'_>,
    name: &[u8],
    describe: impl FnOnce(KeyRef<'_>) -> Result<String, CommandError>,
) -> CommandResult {
    let key = Key::new(name);
    // This also finds a key that has expired but has not been deleted yet.
    let text = with_keyspace(cx, |ks| {
        let db = ks.db;
        ks.load_value(&key, None)?;
        match ks.shard_for_key_mut(&key).db(db).find(&key) {
            Some(found) => describe(KeyRef::from(&*found.expanded())),
            None => Err(CommandError::NoSuchKey),
        }
    })??;
    cx.reply.simple(&text);
    Ok(())
}

/// Returns the uncompressed size of a value in an RDB file. For collections this is an estimate.
fn serialized_len(found: KeyRef<'_>) -> usize {
    let text = |bytes: &[u8]| match parse_i64(bytes) {
        Some(int) => serialized_int_len(int),
        None => serialized_string_len(bytes.len()),
    };
    match found.value() {
        ValueRef::Bytes(bytes) => text(bytes),
        ValueRef::Obj(Obj::Raw(bytes)) => text(bytes),
        ValueRef::Int(int) => serialized_int_len(int),
        ValueRef::Obj(Obj::Int(int)) => serialized_int_len(*int),
        ValueRef::Obj(_) => super::super::memory::value_bytes(found, usize::MAX),
    }
}

/// An integer of up to 32 bits is stored after a byte that gives its width. Larger ones are stored
/// as strings.
fn serialized_int_len(int: i64) -> usize {
    if i8::try_from(int).is_ok() {
        2
    } else if i16::try_from(int).is_ok() {
        3
    } else if i32::try_from(int).is_ok() {
        5
    } else {
        serialized_string_len(int.to_string().len())
    }
}

/// A string is stored after its length, which takes 1, 2 or 5 bytes.
fn serialized_string_len(len: usize) -> usize {
    match len {
        0..0x40 => 1 + len,
        0x40..0x4000 => 2 + len,
        _ => 5 + len,
    }
}

pub(super) fn object(cx: &mut ManualCx<'_>, name: &[u8]) -> CommandResult {
    let identity = cx.server.config.identity();
    describe_key(cx, name, |found| {
        let encoding = encoding_of(found, identity);
        let mut text = format!(
            "Value at:{:#x} refcount:1 encoding:{encoding} serializedlength:{} lru:{} \
             lru_seconds_idle:0",
            std::ptr::from_ref(found.key_bytes()).addr(),
            serialized_len(found),
            found.access(),
        );
        if let Some(Obj::List(list)) = found.obj()
            && encoding == "quicklist"
            && let Some(limit) = list.node_limit()
        {
            let nodes = list.node_count();
            let average = list.len() as f64 / nodes.max(1) as f64;
            text.push_str(&format!(
                " ql_nodes:{nodes} ql_avg_node:{average:.2} ql_listpack_max:{} ql_compressed:{} \
                 ql_uncompressed_size:{}",
                limit.size(),
                u8::from(limit.compress_depth() > 0),
                list.uncompressed_bytes()
            ));
        }
        Ok(text)
    })
}

pub(super) fn listpack(cx: &mut ManualCx<'_>, name: &[u8]) -> CommandResult {
    describe_key(cx, name, |found| match encoding_of(found, Default::default()) {
        "listpack" => Ok(format!(
            "{{total bytes {}}} {{num entries {}}}",
            super::super::memory::value_bytes(found, usize::MAX),
            super::super::memory::element_count(found)
        )),
        _ => Err(CommandError::err("Not a listpack encoded object.")),
    })
}

pub(super) fn sdslen(cx: &mut ManualCx<'_>, name: &[u8]) -> CommandResult {
    describe_key(cx, name, |found| {
        if found.kind() != tsubame_storage::keyspace::ObjType::String
            || encoding_of(found, Default::default()) == "int"
        {
            return Err(CommandError::err("Not an sds encoded string."));
        }
        let key = found.key_bytes().len();
        let value = super::super::memory::string_len(found);
        let bytes = found.plain_bytes(usize::MAX);
        Ok(format!(
            "key_sds_len:{key}, key_sds_avail:0, key_zmalloc: {bytes}, val_sds_len:{value}, \
             val_sds_avail:0, val_zmalloc: {bytes}"
        ))
    })
}

pub(super) fn htstats_key(cx: &mut ManualCx<'_>, name: &[u8]) -> CommandResult {
    let key = Key::new(name);
    let text = with_keyspace(cx, |ks| {
        ks.load_value(&key, None)?;
        let found = ks.peek_shared(&key).ok_or(CommandError::NoSuchKey)?;
        match encoding_of(found, Default::default()) {
            "hashtable" | "skiplist" => {
                let count = super::super::memory::element_count(found);
                Ok(format!("Hash table 0 stats (main hash table):\n number of elements: {count}\n"))
            }
            _ => Err(CommandError::err(
                "The value stored at the specified key is not represented using an hash table",
            )),
        }
    })??;
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

pub(super) fn htstats(cx: &mut ManualCx<'_>, db: &[u8]) -> CommandResult {
    let databases = cx.server.engine.store.databases();
    let db = parse_i64(db)
        .and_then(|db| u16::try_from(db).ok())
        .filter(|db| *db < databases)
        .ok_or(CommandError::err("Out of range database"))?;
    let count = super::super::key_counts(cx)?.remove(&db).unwrap_or_default();
    let text = format!(
        "[Dictionary HT]\nHash table 0 stats (main hash table):\n number of entries: {}\n\
         [Expires HT]\nHash table 0 stats (main hash table):\n number of entries: {}\n",
        count.keys, count.expires
    );
    cx.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// Handles `DEBUG POPULATE <count> [<prefix>] [<size>]`. Existing keys are not modified.
pub(super) fn populate(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let number = |index: usize, default: usize| match args.get(index) {
        None => Ok(default),
        Some(text) => {
            parse_i64(text).and_then(|n| usize::try_from(n).ok()).ok_or(CommandError::NotPositive)
        }
    };
    let count = number(2, 0)?;
    let prefix = String::from_utf8_lossy(args.get(3).unwrap_or(b"key")).into_owned();
    let size = number(4, 0)?;
    let server = cx.server;
    cx.with_barrier(|ks| {
        Persistence::of(server).loading.record_unlogged_change();
        for n in 0..count {
            let name = format!("{prefix}:{n}");
            let key = Key::new(name.as_bytes());
            if ks.peek(&key).is_some() {
                continue;
            }
            let mut value = format!("value:{n}").into_bytes();
            if size > 0 {
                value.resize(size, 0);
            }
            ks.set_string(&key, &value, Ttl::Clear);
            ks.record(&key, Change::new(KeyEvent::Populate, 0));
        }
    })?;
    cx.reply.ok();
    Ok(())
}
