//! Suggestion dictionaries as the values of keys: FT.SUGADD, FT.SUGGET, FT.SUGDEL and FT.SUGLEN.
//!
//! The serialized form is that of Redis Stack 7.4. Each string ends with a zero byte.
//!
//! ```text
//! value = number of entries, entry ...
//! entry = string, double weight, payload or ""
//! ```

use std::fmt;
use std::sync::Arc;

use tsubame_base::protocol::Args;
use tsubame_search::{Name, Suggestion, Suggestions, Words};
use tsubame_storage::keyspace::value::{
    CorruptValue, Digest, Extension, ItemReader, ModuleItem, TypeDescriptor, Value,
};
use tsubame_storage::keyspace::{Change, Key, KeyEvent, NotifyClass, Typed};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

use super::reply::write_double;
use super::{READ, error};
use crate::commands::cost::offload_if_expensive;
use crate::commands::{Arg, Arity, CommandResult, CommandSpec, Cx, Flags, KeyFlags, KeySpec, Run};

pub static TYPE: TypeDescriptor =
    TypeDescriptor::extension("trietype0", 1, NotifyClass::NONE, StoredSuggestions::load);

/// A larger value is serialized in steps.
const LARGE_BYTES: usize = 64 << 10;

/// A completion examines this many entries to decide whether it is expensive.
const CHEAP_ENTRIES: usize = 4000;

const KEY: Arg = Arg::key("key");
const TEXT: Arg = Arg::string("string");

static SUGADD: CommandSpec = CommandSpec {
    name: "ft.sugadd",
    event: Some(KeyEvent::FtSugadd),
    summary: "Adds a string to a suggestion dictionary.",
    complexity: "O(log(N)) where N is the number of strings.",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::MODULE),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::UPDATE))],
    args: &[
        KEY,
        TEXT,
        Arg::double("score"),
        Arg::pure_token("incr", "INCR").optional(),
        Arg::string("payload").token("PAYLOAD").optional(),
    ],
    run: Run::OnShard(add),
    ..READ
};

static SUGDEL: CommandSpec = CommandSpec {
    name: "ft.sugdel",
    event: Some(KeyEvent::FtSugdel),
    summary: "Removes a string from a suggestion dictionary.",
    complexity: "O(log(N)) where N is the number of strings.",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.union(Flags::MODULE),
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[KEY, TEXT],
    run: Run::OnShard(delete),
    ..READ
};

static SUGGET: CommandSpec = CommandSpec {
    name: "ft.sugget",
    summary: "Returns the best completions of a prefix from a suggestion dictionary.",
    complexity: "O(N) where N is the number of strings with the prefix, or with FUZZY of all.",
    keys: &[KeySpec::at(1).with(KeyFlags::RO.union(KeyFlags::ACCESS))],
    args: &[
        KEY,
        Arg::string("prefix"),
        Arg::pure_token("fuzzy", "FUZZY").optional(),
        Arg::pure_token("withscores", "WITHSCORES").optional(),
        Arg::pure_token("withpayloads", "WITHPAYLOADS").optional(),
        Arg::integer("max").token("MAX").optional(),
    ],
    run: Run::OnShard(get),
    ..READ
};

static SUGLEN: CommandSpec = CommandSpec {
    name: "ft.suglen",
    summary: "Returns the number of strings in a suggestion dictionary.",
    complexity: "O(1)",
    arity: Arity::Exactly(2),
    keys: &[KeySpec::at(1).with(KeyFlags::RO)],
    args: &[KEY],
    run: Run::OnShard(len),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&SUGADD, &SUGDEL, &SUGGET, &SUGLEN];

fn add(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (key, text, words) =
        (Key::new(args.at(1)), args.at(2), Vec::from_iter(args.from(3).iter()));
    let (mut words, mut increments, mut payload) = (Words(&words), false, None);
    let weight = words.number("score").map_err(|_| error("ERR invalid score"))? as f32;
    while !words.is_empty() {
        if words.eat("INCR") {
            increments = true;
        } else if words.eat("PAYLOAD") {
            payload = Some(words.value("PAYLOAD")?).filter(|it| !it.is_empty());
        } else {
            return Err(words.unknown().into());
        }
    }
    if text.len() > Suggestions::TEXT_BYTES_MAX {
        return Err(error(format_args!(
            "A suggestion is limited to {} bytes",
            Suggestions::TEXT_BYTES_MAX
        )));
    } else if weight == 0.0 || text.is_empty() {
        return len(cx, args);
    }
    let stored = cx.ks.write::<StoredSuggestions>(&key)?;
    let (is_new, mut new) = (stored.is_none(), StoredSuggestions::default());
    let entries = &mut stored.unwrap_or(&mut new).entries;
    let old = entries
        .get(text)
        .map(|it| (it.weight, it.payload.filter(|_| payload.is_none()).map(Name::from)));
    let (old_weight, old_payload) = old.unwrap_or_default();
    let weight = (weight + if increments { old_weight } else { 0.0 }).clamp(f32::MIN, f32::MAX);
    entries.insert(Suggestion { text, weight, payload: payload.or(old_payload.as_deref()) });
    cx.reply.len_int(entries.len());
    if is_new {
        cx.ks.set_obj(&key, new.into_obj());
    }
    cx.ks.record(&key, Change::new(cx.spec.key_event(), 1));
    Ok(())
}

fn delete(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let key = Key::new(args.at(1));
    let stored = cx.ks.write::<StoredSuggestions>(&key)?;
    let (existed, is_empty) =
        stored.map_or((false, false), |it| (it.entries.remove(args.at(2)), it.entries.is_empty()));
    if existed {
        cx.ks.record(&key, Change::new(cx.spec.key_event(), 1));
        if is_empty {
            cx.ks.delete(&key);
        }
    }
    cx.reply.len_int(existed.into());
    Ok(())
}

fn get(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let (prefix, words) = (args.at(2), Vec::from_iter(args.from(3).iter()));
    let (mut words, mut count, mut flags) = (Words(&words), 5, [false; 4]);
    while let Some(word) = words.peek() {
        match ["FUZZY", "WITHSCORES", "WITHPAYLOADS", "TRIM"].iter().position(|it| words.eat(it)) {
            Some(flag) => flags[flag] = true,
            None if words.eat("MAX") => count = words.integer("MAX")?,
            None => {
                return Err(error(format_args!("Unrecognized argument: {}", word.escape_ascii())));
            }
        }
    }
    if count == 0 {
        return Err(error("MAX: Value is outside acceptable bounds"));
    } else if prefix.len() > Suggestions::TEXT_BYTES_MAX {
        return Err(error("Invalid query"));
    }
    let [is_fuzzy, has_scores, has_payloads, _] = flags;
    let Some(StoredSuggestions { entries, .. }) = cx.ks.read(&Key::new(args.at(1)))? else {
        cx.reply.null();
        return Ok(());
    };
    let examined = entries.candidates(prefix, is_fuzzy).take(CHEAP_ENTRIES).count();
    offload_if_expensive(
        if examined == CHEAP_ENTRIES { usize::MAX } else { examined },
        cx.can_offload,
    )?;
    let found = entries.complete(prefix, is_fuzzy, count);
    cx.reply.array(found.len() * (1 + usize::from(has_scores) + usize::from(has_payloads)));
    for Suggestion { text, weight, payload } in found {
        cx.reply.bulk(text);
        if has_scores {
            write_double(&mut cx.reply, weight.into());
        }
        match payload {
            _ if !has_payloads => {}
            Some(payload) => cx.reply.bulk(payload),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn len(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let stored = cx.ks.read::<StoredSuggestions>(&Key::new(args.at(1)))?;
    cx.reply.len_int(stored.map_or(0, |it| it.entries.len()));
    Ok(())
}

/// Copies share their memory, so a rollback needs no undo log.
#[derive(Default)]
struct StoredSuggestions {
    entries: Suggestions,
    snapshot: Option<Box<Snapshot>>,
}

struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The entries at the start of the snapshot.
    entries: Suggestions,
    /// The string of the last entry that has been sent.
    last: Option<Name>,
}

impl StoredSuggestions {
    fn load(input: &mut dyn ItemReader, version: u16) -> Result<Box<dyn Extension>, CorruptValue> {
        let string = |input: &mut dyn ItemReader| -> Result<Vec<u8>, CorruptValue> {
            let mut bytes = input.bytes()?.into_owned();
            bytes.pop().map(|_| bytes).ok_or(CorruptValue("a suggestion has no terminator"))
        };
        let mut entries = Suggestions::default();
        for _ in 0..input.unsigned()? {
            let (text, weight) = (string(input)?, input.double()? as f32);
            let payload = if version > 0 { string(input)? } else { Vec::new() };
            if weight.is_nan() || entries.get(&text).is_some() {
                return Err(CorruptValue("a suggestion is repeated or has no weight"));
            }
            let (weight, payload) =
                (weight.clamp(f32::MIN, f32::MAX), Some(&payload[..]).filter(|it| !it.is_empty()));
            entries.insert(Suggestion { text: &text, weight, payload });
        }
        Ok(Box::new(Self { entries, snapshot: None }))
    }
}

fn save_entry(entry: Suggestion<'_>, write: &mut dyn FnMut(ModuleItem<'_>)) {
    write(ModuleItem::Bytes(&[entry.text, b"\0"].concat()));
    write(ModuleItem::Double(entry.weight.into()));
    write(ModuleItem::Bytes(&[entry.payload.unwrap_or_default(), b"\0"].concat()));
}

impl fmt::Debug for StoredSuggestions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Suggestions({} entries)", self.entries.len())
    }
}

impl Value for StoredSuggestions {
    fn descriptor(&self) -> &'static TypeDescriptor {
        &TYPE
    }

    fn element_count(&self) -> usize {
        self.entries.len()
    }

    fn heap_bytes(&self, _samples: usize) -> usize {
        size_of::<Self>() + self.entries.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        1 + self.entries.heap_bytes() / 64
    }

    fn digest(&self, digest: &mut Digest, _expiry_cutoff_ms: u64) {
        for Suggestion { text, weight, payload } in self.entries.iter_after(None) {
            digest.xor_pair(text, &[&weight.to_le_bytes(), payload.unwrap_or_default()].concat());
        }
    }

    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(self)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(self)
    }
}

impl Extension for StoredSuggestions {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Self { entries: self.entries.clone(), snapshot: None })
    }

    fn unshare(&mut self) {
        let shared = std::mem::take(&mut self.entries);
        shared.iter_after(None).for_each(|entry| self.entries.insert(entry));
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        write(ModuleItem::Unsigned(self.entries.len() as u64));
        self.entries.iter_after(None).for_each(|entry| save_entry(entry, write));
    }
}

impl IncrementalSnapshot for StoredSuggestions {
    fn is_large(&self) -> bool {
        self.entries.heap_bytes() > LARGE_BYTES
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        sink.write_part(SnapshotPart::Module(ModuleItem::Unsigned(self.entries.len() as u64)));
        self.snapshot =
            Some(Box::new(Snapshot { sink, entries: self.entries.clone(), last: None }));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        self.snapshot.as_deref_mut().is_none_or(|Snapshot { sink, entries, last }| {
            let mut rest = entries.iter_after(last.as_deref());
            for entry in rest.by_ref().take(count) {
                save_entry(entry, &mut |item| sink.write_part(SnapshotPart::Module(item)));
                *last = Some(entry.text.into());
            }
            rest.next().is_none()
        })
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}
