//! Encodes keys as the commands that recreate them. Used for an AOF base with
//! `aof-use-rdb-preamble no`, for slot migration, and to restore large values.

mod extension;
mod placeholders;
mod record;

use std::fs::File;
use std::io::{self, Write};
use std::mem::take;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use tsubame_base::sys::{fault_injection, unix_ms};
use tsubame_types::double::format_double;
use tsubame_types::list::NodeRef;
use tsubame_types::listpack::Value;
use tsubame_types::snapshot::SnapshotPart;
use tsubame_types::stream::{
    IdmpLimits, Stream, StreamId, StreamMetadata, StreamPart, for_each_in_node,
};
use tsubame_types::{Limits, stream};

use self::extension::ExtensionWriter;
use self::placeholders::Placeholders;
pub use self::placeholders::References;
pub use self::record::RecordWriter;
use crate::extension::{LogExtension, RdbExtension};
use crate::object::{Entry, Obj, ValueRef};
use crate::oplog::bless_command;
use crate::rdb::{
    Checksum, Decoded, FOOTER_BYTES, Item, ModulePayload, PIECES_MARKER, Parser, RdbError, Record,
};

/// The maximum number of elements per command, as in Redis and Valkey.
const ELEMENTS_MAX: usize = 64;

/// The size at which buffered output is flushed.
const BUFFER_BYTES: usize = 64 * 1024;

/// The largest module value that is buffered for a single `RESTORE`.
const STREAMED_RESTORE_BYTES_MAX: usize = 4 << 20;

/// The same for a receiver that lacks `RESTORE-PIECES`. It is below the default
/// `proto-max-bulk-len`.
const RESTORE_BYTES_MAX: usize = 500 << 20;

/// The reason that a snapshot could not be converted to commands.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error(transparent)]
    Rdb(#[from] RdbError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Converts an RDB file to commands. If `timestamp` is set, the output starts with a `#TS`
/// annotation.
///
/// A module value becomes one `RESTORE`, which Redis can load, unless it exceeds 500 MiB. With
/// `is_tiered`, a long one with nodes is written in pieces, because it may not fit in memory.
pub fn rdb_to_commands(
    snapshot: &File,
    is_tiered: bool,
    timestamp: Option<u64>,
    limits: &Limits,
    mut output: impl Write,
) -> Result<(), ConvertError> {
    let mut parser = Parser::new(snapshot).splitting_all_values();
    let mut out = Vec::new();
    if let Some(timestamp) = timestamp {
        out.extend_from_slice(format!("#TS:{timestamp}\r\n").as_bytes());
    }
    loop {
        match parser.next()? {
            Item::End => break,
            Item::SelectDb(number) => {
                write_command(
                    &mut out,
                    &[b"SELECT", itoa::Buffer::new().format(number).as_bytes()],
                );
            }
            Item::Function(code) => write_command(&mut out, &[b"FUNCTION", b"LOAD", &code]),
            Item::Extension(extension, value) => match extension {
                RdbExtension::Search => out.extend(value),
                RdbExtension::Feed => LogExtension::Feed.write(&mut out, &value),
                RdbExtension::SearchGraph
                | RdbExtension::LostSlots
                | RdbExtension::CompressedMemory
                | RdbExtension::Dictionary
                | RdbExtension::Template
                | RdbExtension::Stubs => {}
            },
            Item::Block(_) => return Err(RdbError::Native.into()),
            Item::SlotImport { job, ranges } => write_import(&mut out, &job, &ranges),
            Item::Key(record) if parser.is_split(&record) => {
                output.write_all(&take(&mut out))?;
                let (key, references) = (record.key()?, References::default());
                if record.is_module() {
                    let bytes_max = match is_tiered && record.has_nodes() {
                        true => STREAMED_RESTORE_BYTES_MAX,
                        false => RESTORE_BYTES_MAX,
                    };
                    let range = parser.skip_value(&record)?;
                    write_module_value((snapshot, range), &record, bytes_max, &mut output)?;
                    write_flag(&mut out, &key, record.is_blessed());
                    continue;
                }
                let mut writer = RecordWriter::new(&mut parser, &record, &key, references)?;
                while !writer.is_done() {
                    output.write_all(&writer.next(&mut parser, limits, 0)?)?;
                }
                write_flag(&mut out, &key, record.is_blessed());
            }
            Item::Key(record) => {
                if let Decoded::Entry(entry) = record.decode(limits, 0)? {
                    write_entry(&mut out, &entry);
                    write_flag(&mut out, entry.key_bytes(), record.is_blessed());
                }
            }
            _ => {}
        }
        if out.len() >= BUFFER_BYTES {
            output.write_all(&out)?;
            out.clear();
        }
    }
    output.write_all(&out)?;
    Ok(output.flush()?)
}

/// Writes the commands for the module value of `record`, which is at `range` in `file`. A
/// value above `bytes_max` is written in pieces.
fn write_module_value(
    (file, range): (&File, Range<u64>),
    record: &Record,
    bytes_max: usize,
    output: &mut impl Write,
) -> Result<(), ConvertError> {
    let (key, len) = (record.key()?, (range.end - range.start) as usize);
    let (mut out, mut checksum) = (Vec::new(), Checksum::new());
    let (head, is_whole) = (ModulePayload::without_id().bytes, len <= bytes_max);
    if is_whole {
        write_array_header(&mut out, 4);
        [&b"RESTORE"[..], &key, b"0"].iter().for_each(|arg| write_bulk(&mut out, arg));
        write_length(&mut out, b'$', head.len() + len + FOOTER_BYTES);
        out.extend_from_slice(&head);
        checksum.update(&head);
    } else {
        write_command(&mut out, &[b"RPUSH", &key, PIECES_MARKER, &head]);
    }
    let mut buffer = vec![0; 2 * BUFFER_BYTES];
    for start in range.clone().step_by(buffer.len()) {
        let piece = &mut buffer[..(range.end - start).min(2 * BUFFER_BYTES as u64) as usize];
        file.read_exact_at(piece, start)?;
        if is_whole {
            checksum.update(piece);
            out.extend_from_slice(piece);
        } else {
            extension::write_pieces(&mut out, &key, piece);
        }
        output.write_all(&take(&mut out))?;
    }
    if is_whole {
        out.extend(ModulePayload::footer(checksum).into_iter().chain(*b"\r\n"));
    } else {
        write_command(&mut out, &[b"RESTORE-PIECES", &key]);
    }
    write_expiry(&mut out, &key, record.expires_at_ms);
    Ok(output.write_all(&out)?)
}

/// Appends the record that opens a slot import. A snapshot does not name the source node, so the
/// name of the job stands in for it.
fn write_import(out: &mut Vec<u8>, job: &[u8], ranges: &[(u64, u64)]) {
    write_array_header(out, 8 + 2 * ranges.len());
    for word in [b"CLUSTER", &b"SYNCSLOTS"[..], b"ESTABLISH", b"SOURCE", job, b"NAME", job] {
        write_bulk(out, word);
    }
    write_bulk(out, b"SLOTSRANGE");
    for slot in ranges.iter().flat_map(|(first, last)| [first, last]) {
        write_bulk(out, itoa::Buffer::new().format(*slot).as_bytes());
    }
}

/// Appends the commands that recreate a key with its value and expiry time.
pub fn write_entry(out: &mut Vec<u8>, entry: &Entry) {
    let (key, entry) = (entry.key_bytes(), &*entry.expanded());
    let mut digits = itoa::Buffer::new();
    match entry.value() {
        ValueRef::Int(int) => write_command(out, &[b"SET", key, digits.format(int).as_bytes()]),
        ValueRef::Bytes(bytes) => write_command(out, &[b"SET", key, bytes]),
        ValueRef::Obj(Obj::List(list)) => {
            let write = |out: &mut Vec<u8>, element: Vec<u8>| write_bulk(out, &element);
            write_batched(out, b"RPUSH", key, 1, list.iter_copied(), write)
        }
        ValueRef::Obj(Obj::Set(set)) if set.is_volatile() => {
            let mut writer = PartWriter { out: take(out), ..PartWriter::for_key(key) };
            for (member, expires_at_ms) in set.entries() {
                writer.write(SnapshotPart::member(member.bytes(&mut digits), expires_at_ms));
            }
            *out = writer.finish();
        }
        ValueRef::Obj(Obj::Set(set)) => {
            write_batched(out, b"SADD", key, 1, set.iter(), write_element)
        }
        ValueRef::Obj(Obj::Zset(zset)) => {
            let members = zset.iter(0..zset.len());
            write_batched(out, b"ZADD", key, 2, members, |out, (member, score)| {
                write_bulk(out, format_double(score).as_bytes());
                write_element(out, member);
            });
        }
        ValueRef::Obj(Obj::Hash(hash)) => {
            for (name, value, expires_at_ms) in hash.iter_all() {
                if let Some(at) = expires_at_ms {
                    write_expiring_field(out, key, name, value, at);
                }
            }
            let persistent_fields =
                hash.iter_all().filter(|(_, _, expires_at_ms)| expires_at_ms.is_none());
            write_batched(out, b"HMSET", key, 2, persistent_fields, |out, (name, value, _)| {
                write_element(out, name);
                write_element(out, value);
            });
        }
        ValueRef::Obj(Obj::Stream(stream)) => write_stream(out, key, stream),
        ValueRef::Obj(Obj::Extension(value)) => {
            let extension = Some(ExtensionWriter::new(&**value, RESTORE_BYTES_MAX));
            let mut writer = PartWriter { extension, out: take(out), ..PartWriter::for_key(key) };
            value.save(&mut |item| writer.write(SnapshotPart::Module(item)));
            *out = writer.finish();
        }
        ValueRef::Obj(Obj::Int(_) | Obj::Raw(_) | Obj::Long(_)) => {
            unreachable!("string objects are returned as bytes or integers")
        }
    }
    write_expiry(out, key, entry.expires_at_ms());
    write_flag(out, key, entry.is_blessed());
}

/// Like [`write_entry`] for a string of `len` bytes, but leaves the bytes out. Returns the position
/// in `out` at which they belong.
pub fn frame_string(out: &mut Vec<u8>, entry: &Entry, len: usize) -> usize {
    write_array_header(out, 3);
    write_bulk(out, b"SET");
    write_bulk(out, entry.key_bytes());
    write_length(out, b'$', len);
    let at = out.len();
    out.extend_from_slice(b"\r\n");
    write_expiry(out, entry.key_bytes(), entry.expires_at_ms());
    write_flag(out, entry.key_bytes(), entry.is_blessed());
    at
}

/// Like [`write_entry`] for a large collection whose elements arrive one [`SnapshotPart`] at a
/// time.
#[derive(Debug)]
pub struct PartWriter {
    key: Box<[u8]>,
    expires_at_ms: Option<u64>,
    is_blessed: bool,
    /// Complete commands.
    out: Vec<u8>,
    /// The command being built: its name, the arguments after the key, and their count.
    name: &'static [u8],
    args: Vec<u8>,
    arg_count: usize,
    stream: StreamWriter,
    placeholders: Placeholders,
    extension: Option<ExtensionWriter>,
}

impl PartWriter {
    /// `is_foreign` says that a server other than Tsubame runs the commands.
    pub fn new(entry: &Entry, is_foreign: bool) -> Self {
        let bytes_max = match is_foreign {
            true => RESTORE_BYTES_MAX,
            false if fault_injection::fires() => 0,
            false => STREAMED_RESTORE_BYTES_MAX,
        };
        let extension = match entry.obj() {
            Some(Obj::Extension(value)) => Some(ExtensionWriter::new(&**value, bytes_max)),
            _ => None,
        };
        Self {
            expires_at_ms: entry.expires_at_ms(),
            is_blessed: entry.is_blessed(),
            extension,
            ..Self::for_key(entry.key_bytes())
        }
    }

    /// Creates a writer for some nodes of a value.
    pub fn for_key(key: &[u8]) -> Self {
        Self {
            key: key.into(),
            expires_at_ms: None,
            is_blessed: false,
            out: Vec::new(),
            name: b"",
            args: Vec::new(),
            arg_count: 0,
            stream: StreamWriter::default(),
            placeholders: Placeholders::default(),
            extension: None,
        }
    }

    /// Creates a writer for a stream whose entries the caller encodes. The commands keep the
    /// `references` to deleted entries.
    pub fn for_stream(key: &[u8], references: References) -> Self {
        Self { placeholders: Placeholders::new(references), ..Self::for_key(key) }
    }

    /// Writes the commands that must precede the caller's `XADD` for the entry `id`.
    pub fn start_stream_entry(&mut self, id: StreamId) {
        self.placeholders.add_before(&mut self.out, &self.key, Some(id));
    }

    pub fn write(&mut self, part: SnapshotPart<'_>) {
        let Self { key, out, stream, placeholders, .. } = self;
        match part {
            SnapshotPart::Member(member) => self.add(b"SADD", &[member]),
            SnapshotPart::ExpiringMember(member, at) => {
                let mut digits = itoa::Buffer::new();
                let at = digits.format(at).as_bytes();
                write_command(out, &[b"SADDEX", key, b"PXAT", at, b"MEMBERS", b"1", member]);
            }
            SnapshotPart::ScoredMember(member, score) => {
                self.add(b"ZADD", &[format_double(score).as_bytes(), member]);
            }
            SnapshotPart::Field { name, value, expires_at_ms: None } => {
                self.add(b"HMSET", &[name, value])
            }
            SnapshotPart::Field { name, value, expires_at_ms: Some(at) } => {
                write_expiring_field(out, key, Value::Str(name), Value::Str(value), at);
            }
            SnapshotPart::ListNode(NodeRef::Plain(element)) => self.add(b"RPUSH", &[element]),
            SnapshotPart::ListNode(NodeRef::Packed(elements)) => {
                for element in elements.iter() {
                    self.add(b"RPUSH", &[element.bytes(&mut itoa::Buffer::new())]);
                }
            }
            SnapshotPart::StreamNode(first, node) => {
                for_each_in_node(first, node, |entry| {
                    placeholders.add_before(out, key, Some(entry.id));
                    write_stream_entry(out, key, &entry);
                });
            }
            SnapshotPart::Stream(StreamPart::Metadata(metadata, _)) => {
                placeholders.add_before(out, key, None);
                write_stream_metadata(out, key, placeholders.include_in(metadata));
            }
            SnapshotPart::ColdNode(_) => unreachable!("the sink reads cold nodes"),
            SnapshotPart::CompressedNode(_)
            | SnapshotPart::StringHeader { .. }
            | SnapshotPart::StringPiece(_) => unreachable!("only RDB snapshots ask for these"),
            SnapshotPart::Stream(part) => stream.write(out, key, part),
            SnapshotPart::Module(item) => {
                let extension = self.extension.get_or_insert_default();
                if let Some((index, value)) = extension.write(out, key, item) {
                    self.add(b"ARMSET", &[itoa::Buffer::new().format(index).as_bytes(), value]);
                }
            }
        }
    }

    /// Returns the memory that holds parts of a module value which are in no command yet.
    pub fn payload_bytes(&self) -> usize {
        self.extension.as_ref().map_or(0, ExtensionWriter::heap_bytes)
    }

    /// Returns the complete commands if they amount to at least `bytes_min`.
    pub fn take(&mut self, bytes_min: usize) -> Option<Vec<u8>> {
        (self.out.len() >= bytes_min).then(|| take(&mut self.out))
    }

    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Ends the current command, and returns all commands so far.
    pub fn flush(&mut self) -> Vec<u8> {
        self.end_command();
        self.extension.iter_mut().for_each(|it| it.flush(&mut self.out, &self.key));
        take(&mut self.out)
    }

    /// Returns the remaining commands, after the last part.
    pub fn finish(&mut self) -> Vec<u8> {
        self.end_command();
        take(&mut self.placeholders).delete(&mut self.out, &self.key);
        if let Some(extension) = self.extension.take() {
            extension.finish(&mut self.out, &self.key);
        }
        write_expiry(&mut self.out, &self.key, self.expires_at_ms);
        write_flag(&mut self.out, &self.key, self.is_blessed);
        take(&mut self.out)
    }

    /// Adds the arguments of one element to the current command.
    fn add(&mut self, name: &'static [u8], args: &[&[u8]]) {
        self.name = name;
        args.iter().for_each(|arg| write_bulk(&mut self.args, arg));
        self.arg_count += args.len();
        if self.arg_count >= ELEMENTS_MAX * args.len() || self.args.len() >= BUFFER_BYTES {
            self.end_command();
        }
    }

    fn end_command(&mut self) {
        if self.arg_count > 0 {
            write_array_header(&mut self.out, 2 + take(&mut self.arg_count));
            write_bulk(&mut self.out, self.name);
            write_bulk(&mut self.out, &self.key);
            self.out.append(&mut self.args);
        }
    }
}

fn write_flag(out: &mut Vec<u8>, key: &[u8], is_blessed: bool) {
    if is_blessed {
        LogExtension::Command.write(out, &bless_command(key, true));
    }
}

fn write_expiry(out: &mut Vec<u8>, key: &[u8], expires_at_ms: Option<u64>) {
    if let Some(at) = expires_at_ms {
        write_command(out, &[b"PEXPIREAT", key, itoa::Buffer::new().format(at).as_bytes()]);
    }
}

fn write_expiring_field(out: &mut Vec<u8>, key: &[u8], name: Value<'_>, value: Value<'_>, at: u64) {
    write_array_header(out, 8);
    let mut digits = itoa::Buffer::new();
    for arg in [b"HSETEX", key, b"PXAT", digits.format(at).as_bytes(), b"FIELDS", b"1"] {
        write_bulk(out, arg);
    }
    write_element(out, name);
    write_element(out, value);
}

/// Appends the commands that recreate a stream, with its consumer groups and producers.
fn write_stream(out: &mut Vec<u8>, key: &[u8], stream: &Stream) {
    stream.entries.iter().for_each(|entry| write_stream_entry(out, key, &entry));
    let mut writer = StreamWriter::default();
    stream.for_each_part(|part| writer.write(out, key, part));
}

fn write_stream_entry(out: &mut Vec<u8>, key: &[u8], entry: &stream::Entry<'_>) {
    write_array_header(out, 3 + 2 * entry.len());
    for arg in [&b"XADD"[..], key, &entry.id.to_text()] {
        write_bulk(out, arg);
    }
    for (name, value) in entry.fields() {
        write_element(out, name);
        write_element(out, value);
    }
}

fn write_stream_metadata(out: &mut Vec<u8>, key: &[u8], metadata: StreamMetadata) {
    if metadata.len == 0 {
        // Create an empty stream by adding an entry that is trimmed at once. XADD rejects the ID
        // 0-0, so XSETID corrects the last ID afterwards.
        let id = metadata.last_id.max(StreamId::new(0, 1)).to_text();
        write_command(out, &[b"XADD", key, b"MAXLEN", b"0", &id, b"x", b"y"]);
    }
    write_stream_ids(out, key, metadata);
}

fn write_stream_ids(out: &mut Vec<u8>, key: &[u8], metadata: StreamMetadata) {
    let (last_id, added) = (metadata.last_id.to_text(), signed(metadata.entries_added));
    let deleted = metadata.max_deleted_id.to_text();
    let options = [&b"ENTRIESADDED"[..], added.as_bytes(), b"MAXDELETEDID", &deleted];
    write_command(out, &[&[&b"XSETID"[..], key, &last_id], &options[..]].concat());
}

/// Encodes the parts that follow a stream's entries.
///
/// Only a stream with custom IDMP limits or unexpired idempotent IDs needs commands that Valkey
/// lacks. Valkey fails the import at such a command, so the slot stays with the source.
#[derive(Debug, Default)]
struct StreamWriter {
    /// The consumer group that the next parts belong to.
    group: Vec<u8>,
    /// Idempotent IDs of entries before this time have expired.
    cutoff_ms: u64,
}

impl StreamWriter {
    fn write(&mut self, out: &mut Vec<u8>, key: &[u8], part: StreamPart<'_>) {
        let group = &self.group;
        match part {
            StreamPart::Metadata(metadata, _) => write_stream_metadata(out, key, metadata),
            StreamPart::Group { name, last_id, entries_read: read, .. } => {
                let read = read.unwrap_or(-1).max(-1).to_string();
                let create = [&b"XGROUP"[..], b"CREATE", key, name, &last_id.to_text()];
                write_command(
                    out,
                    &[&create[..], &[&b"ENTRIESREAD"[..], read.as_bytes()]].concat(),
                );
                name.clone_into(&mut self.group);
            }
            // The placeholder that owns the entries released by XNACK is not a consumer.
            StreamPart::Consumer { name: [], seen_ms: 0, .. } => {}
            StreamPart::Consumer { name, .. } => {
                write_command(out, &[b"XGROUP", b"CREATECONSUMER", key, group, name]);
            }
            StreamPart::Pending(id, at_ms, count, owner) => {
                let (at, count) = (signed(at_ms), signed(count));
                let claim = [
                    &b"XCLAIM"[..],
                    key,
                    group,
                    owner,
                    b"0",
                    &id.to_text(),
                    b"TIME",
                    at.as_bytes(),
                ];
                let rest = [&b"RETRYCOUNT"[..], count.as_bytes(), b"JUSTID", b"FORCE"];
                write_command(out, &[&claim[..], &rest[..]].concat());
            }
            // XCFGSET must come first, because a change of the limits clears the idempotent IDs.
            StreamPart::Producers(producers) => {
                let limits = producers.limits;
                self.cutoff_ms = limits.cutoff_ms(unix_ms());
                if limits != IdmpLimits::default() {
                    let (duration, size) = (signed(limits.duration_s), signed(limits.max_size));
                    let head = [&b"XCFGSET"[..], key, b"IDMP-DURATION", duration.as_bytes()];
                    write_command(
                        out,
                        &[&head[..], &[&b"IDMP-MAXSIZE"[..], size.as_bytes()]].concat(),
                    );
                }
            }
            StreamPart::Producer(name, idmp_ids) => {
                for (idmp_id, id) in idmp_ids.iter().filter(|(_, id)| id.ms >= self.cutoff_ms) {
                    write_command(out, &[b"XIDMPRECORD", key, name, idmp_id, &id.to_text()]);
                }
            }
            StreamPart::Consumers(..)
            | StreamPart::ConsumerPending(..)
            | StreamPart::ReleasedQueue(_)
            | StreamPart::Released(_)
            | StreamPart::ProducersEnd(_) => {}
        }
    }
}

/// Formats a counter for a command that parses a signed integer and would reject a larger one.
fn signed(number: u64) -> String {
    number.min(i64::MAX as u64).to_string()
}

/// Appends commands that add elements of `width` arguments each. A command ends after
/// [`ELEMENTS_MAX`] elements or [`BUFFER_BYTES`].
fn write_batched<T>(
    out: &mut Vec<u8>,
    name: &[u8],
    key: &[u8],
    width: usize,
    elements: impl Iterator<Item = T>,
    mut write: impl FnMut(&mut Vec<u8>, T),
) {
    let (mut elements, mut args, mut count) = (elements.peekable(), Vec::new(), 0);
    while let Some(element) = elements.next() {
        write(&mut args, element);
        count += 1;
        if count == ELEMENTS_MAX || args.len() >= BUFFER_BYTES || elements.peek().is_none() {
            write_array_header(out, 2 + width * take(&mut count));
            write_bulk(out, name);
            write_bulk(out, key);
            out.append(&mut args);
        }
    }
}

fn write_command(out: &mut Vec<u8>, args: &[&[u8]]) {
    write_array_header(out, args.len());
    args.iter().for_each(|arg| write_bulk(out, arg));
}

fn write_array_header(out: &mut Vec<u8>, args: usize) {
    write_length(out, b'*', args);
}

fn write_element(out: &mut Vec<u8>, value: Value<'_>) {
    write_bulk(out, value.bytes(&mut itoa::Buffer::new()));
}

fn write_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    write_length(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn write_length(out: &mut Vec<u8>, prefix: u8, number: usize) {
    out.push(prefix);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}
