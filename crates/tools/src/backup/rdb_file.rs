//! Reads the keys and functions of a local RDB file, in the form that `RESTORE` accepts. A large
//! collection becomes commands instead, so that the target needs no memory for all of it at once.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;

use tsubame_base::sys::unix_ms;
use tsubame_client::Slot;
use tsubame_cluster::{SLOTS, SlotSet};
use tsubame_config::Config;
use tsubame_scripting::functions::LibrarySource;
use tsubame_storage::aof::commands::{RecordWriter, References};
use tsubame_storage::keyspace::{FromConfig, Obj, Typed};
use tsubame_storage::rdb::{self, Decoded, Encoder, Format, Item, Parser, RdbError, Record};
use tsubame_timeseries::Series;
use tsubame_transport::peer::EOF_MARKER_BYTES;
use tsubame_types::Limits;

use super::file_error;
use crate::common::commands::parse_command;
use crate::common::{Error, Result};

/// A collection that is larger than this is restored in pieces.
pub(super) const LARGE_BYTES: usize = 1 << 20;

/// At most this much of the payload of a string is framing, or the digits of an integer.
const STRING_OVERHEAD_BYTES: usize = 40;

/// The positions of the collections that are restored in pieces, with the references of streams.
pub(super) type LargeValues = HashMap<u64, References>;

type Cause = Box<dyn std::error::Error>;

/// An RDB file to restore.
pub(super) struct RdbFile {
    pub(super) path: PathBuf,
    /// The name of the file or its backup object, for messages.
    pub(super) name: String,
    /// The slots to take from the file. `None` means all but those that were being imported.
    pub(super) slots: Option<SlotSet>,
}

pub(super) enum Entry {
    Key(Key),
    Piece(Piece),
    /// Data of the module with this name that belongs to no key, such as a search index.
    ModuleData(String),
    /// A key whose expiry time has passed.
    Expired,
    /// The source code of a function library.
    Library(Vec<u8>),
    /// The arguments of a command that defines a search index or an alias.
    SearchStatement(Vec<Vec<u8>>),
}

#[derive(Clone)]
pub(super) struct Key {
    pub(super) database: u32,
    pub(super) name: Vec<u8>,
    pub(super) expires_at_ms: Option<u64>,
    /// The value in the format of `DUMP`.
    pub(super) payload: Vec<u8>,
    pub(super) type_name: &'static str,
    /// The least space that the value takes in any target, in memory or on a device.
    pub(super) bytes_min: usize,
    /// The value is a time series with a compaction rule for a key in another slot.
    pub(super) has_foreign_link: bool,
}

/// Commands that add the next part of a collection.
pub(super) struct Piece {
    pub(super) database: u32,
    pub(super) name: Vec<u8>,
    pub(super) type_name: &'static str,
    pub(super) is_module: bool,
    /// The commands in RESP.
    pub(super) commands: Vec<u8>,
    /// The offset of the key in its file, which identifies it.
    pub(super) position: u64,
    pub(super) is_first: bool,
    /// See [`Key::has_foreign_link`]. Only the last piece has it.
    pub(super) has_foreign_link: bool,
    /// What the commands need to keep when the file is read again. Only the last piece has any.
    pub(super) references: References,
}

/// A value that is being converted to commands.
struct OpenValue {
    record: Record,
    position: u64,
    writer: RecordWriter,
    is_first: bool,
}

pub(super) struct Entries<'a> {
    file: &'a RdbFile,
    parser: Parser<File>,
    limits: Limits,
    slots: SlotSet,
    database: u32,
    large_values: Option<&'a LargeValues>,
    open: Option<OpenValue>,
    /// Data of modules in a key has been reported, and `pending` is that key until it is returned.
    has_key_metadata: bool,
    pending: Option<Entry>,
}

impl RdbFile {
    /// The size of a value is known only at its end. `large_values` has the positions of those to
    /// return in pieces. Without it, that applies to all that may be large.
    pub(super) fn entries<'a>(
        &'a self,
        large_values: Option<&'a LargeValues>,
    ) -> Result<Entries<'a>> {
        let file = File::open(&self.path).map_err(file_error(&self.path))?;
        Ok(Entries {
            file: self,
            parser: Parser::new(file).accepting_newer().splitting_all_values(),
            large_values,
            open: None,
            has_key_metadata: false,
            pending: None,
            limits: Limits::from_config(&Config::default()),
            slots: self.slots.clone().unwrap_or_else(|| (0..SLOTS).collect()),
            database: 0,
        })
    }
}

impl Entries<'_> {
    /// Returns `None` at the end of the file, after its checksum has been verified.
    pub(super) fn next(&mut self) -> Result<Option<Entry>> {
        self.read().map_err(|cause| {
            let (name, at) = (&self.file.name, self.parser.position());
            Error::Other(format!("cannot restore {name}: {cause}, at byte {at}"))
        })
    }

    fn read(&mut self) -> Result<Option<Entry>, Cause> {
        if let Some(entry) = self.pending.take() {
            return Ok(Some(entry));
        }
        loop {
            if let Some(open) = self.open.take() {
                return Ok(Some(Entry::Piece(self.read_piece(open)?)));
            }
            self.parser.skip_split()?;
            let position = self.parser.position();
            let item = self.parser.next().map_err(|error| match &error {
                RdbError::UnknownKeyType { key, .. } => in_key(&error, key).into(),
                _ => Cause::from(error),
            });
            match item? {
                Item::Key(record) if record.has_module_data && !self.has_key_metadata => {
                    self.has_key_metadata = true;
                    self.pending = self.convert(record, position)?;
                    return Ok(Some(Entry::ModuleData("key metadata".to_owned())));
                }
                Item::Key(record) => match self.convert(record, position)? {
                    None => {}
                    entry => return Ok(entry),
                },
                Item::Function(code) => {
                    LibrarySource::parse(&code).map_err(|error| error.to_string())?;
                    return Ok(Some(Entry::Library(code)));
                }
                Item::Aux { name, mut value } if name == rdb::SEARCH_AUX_FIELD.as_bytes() => {
                    // The target executes this, so it must be nothing but a definition.
                    let names: [&[u8]; 5] =
                        [b"FT.CREATE", b"FT.ALTER", b"FT.ALIASADD", b"FT.SYNUPDATE", b"FT.DICTADD"];
                    let is_valid =
                        |args: &Vec<Vec<u8>>| args.len() > 2 && names.contains(&&*args[0]);
                    let args = parse_command(&mut value).map(|it| it.0);
                    // The versions of the definitions belong to the cluster that was saved.
                    if args.as_ref().and_then(|it| it.first()).is_some_and(|it| it == b"FT._MERGE")
                    {
                        continue;
                    }
                    let args = args
                        .filter(is_valid)
                        .ok_or("the definition of a search index is malformed")?;
                    return Ok(Some(Entry::SearchStatement(args)));
                }
                Item::SelectDb(number) => self.database = number.try_into()?,
                // The source of the slot migration still has these keys.
                Item::SlotImport { ranges, .. } if self.file.slots.is_none() => {
                    let is_importing = |slot: u64| {
                        ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
                    };
                    self.slots =
                        self.slots.iter().filter(|it| !is_importing((*it).into())).collect();
                }
                Item::ModuleAux { module, is_empty: false } => {
                    return Ok(Some(Entry::ModuleData(module)));
                }
                Item::End if !self.parser.is_compressed() && self.has_trailing_data()? => {
                    return Err("it continues after the snapshot, as an AOF does".into());
                }
                Item::End => return Ok(None),
                Item::Aux { .. }
                | Item::ResizeDb { .. }
                | Item::SlotInfo { .. }
                | Item::SlotImport { .. }
                | Item::ModuleAux { .. } => {}
            }
        }
    }

    fn has_trailing_data(&self) -> io::Result<bool> {
        let (mut file, mut rest) = (File::open(&self.file.path)?, Vec::new());
        file.seek(SeekFrom::Start(self.parser.position()))?;
        file.take(EOF_MARKER_BYTES as u64 + 1).read_to_end(&mut rest)?;
        // A snapshot that was saved from a replication stream may end with a marker.
        let is_marker = rest.len() == EOF_MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
        Ok(!rest.is_empty() && !is_marker)
    }

    /// Returns `None` for a key that is left out, or whose pieces follow.
    fn convert(&mut self, record: Record, position: u64) -> Result<Option<Entry>, Cause> {
        let (name, now_ms, expires_at_ms) = (record.key()?, unix_ms(), record.expires_at_ms);
        let is_wanted = self.slots.contains(Slot::of(&name).get());
        if !is_wanted || expires_at_ms.is_some_and(|time_ms| time_ms <= now_ms) {
            return Ok(is_wanted.then_some(Entry::Expired));
        }
        let is_large = match self.large_values {
            Some(positions) => positions.contains_key(&position),
            None => self.parser.is_split(&record),
        };
        if is_large {
            return self.open(record, position).map(|()| None);
        }
        let record = self.parser.complete(record)?;
        let decoded = record.decode(&self.limits, now_ms);
        let entry = match decoded.map_err(|error| in_key(&error, &name))? {
            Decoded::Empty => return Ok(None),
            Decoded::Expired => return Ok(Some(Entry::Expired)),
            Decoded::Entry(entry) => entry,
        };
        let payload =
            rdb::dump(&Encoder { format: Format::Valkey80, compress: false }, entry.value())?;
        let (database, type_name) = (self.database, record.type_name());
        // Compression can hide the size of a value.
        if self.large_values.is_none() && type_name != "string" && payload.len() > LARGE_BYTES {
            return self.open(record, position).map(|()| None);
        }
        let has_foreign_link = entry.obj().is_some_and(|obj| has_foreign_link(&name, obj));
        let bytes_min = match entry.obj().filter(|_| type_name != "string") {
            // The settings of the target may select a more compact encoding.
            Some(obj) => obj.heap_bytes(0).min(payload.len()) / 3,
            None => payload.len().saturating_sub(STRING_OVERHEAD_BYTES),
        };
        let key =
            Key { database, name, expires_at_ms, payload, type_name, bytes_min, has_foreign_link };
        Ok(Some(Entry::Key(key)))
    }

    fn open(&mut self, record: Record, position: u64) -> Result<(), Cause> {
        let references = self.large_values.map(|all| all[&position].clone()).unwrap_or_default();
        let name = record.key()?;
        let writer = RecordWriter::new(&mut self.parser, &record, &name, references);
        let writer = writer.map_err(|error| in_key(&error, &name))?;
        self.open = Some(OpenValue { record, position, writer, is_first: true });
        Ok(())
    }

    fn read_piece(&mut self, mut open: OpenValue) -> Result<Piece, Cause> {
        let OpenValue { record, position, writer, is_first } = &mut open;
        let name = record.key()?;
        let commands = writer.next(&mut self.parser, &self.limits, unix_ms());
        let mut piece = Piece {
            commands: commands.map_err(|error| in_key(&error, &name))?,
            database: self.database,
            name,
            type_name: record.type_name(),
            is_module: record.is_module(),
            position: *position,
            is_first: std::mem::take(is_first),
            has_foreign_link: false,
            references: writer.take_references(),
        };
        if !writer.is_done() {
            self.open = Some(open);
        } else if record.is_module() && self.large_values.is_none() {
            let value = self.decode_module(*position).map_err(|it| in_key(&it, &piece.name))?;
            piece.has_foreign_link = has_foreign_link(&piece.name, &value);
        }
        Ok(piece)
    }

    /// Reads the last record again and decodes it. Its commands do not show whether it is valid.
    /// A value with nodes may not fit in memory, and is returned without them.
    fn decode_module(&mut self, position: u64) -> Result<Obj, RdbError> {
        let mut file = File::open(&self.file.path)?;
        let (parser, start) = if self.parser.is_compressed() {
            // Such a file can be read only from its start.
            (Parser::new(file).accepting_newer(), position)
        } else {
            file.seek(SeekFrom::Start(position))?;
            (Parser::resume(file, self.parser.version()?), 0)
        };
        let mut parser = parser.splitting_all_values();
        parser.version()?;
        while parser.position() < start {
            parser.next()?;
            parser.skip_split()?;
        }
        let Item::Key(record) = parser.next()? else { return Err(RdbError::Truncated) };
        parser.decode_module(
            &record,
            (self.parser.position() - position) as usize,
            &mut |nodes, _| {
                nodes.discard();
                true
            },
        )
    }
}

fn has_foreign_link(name: &[u8], value: &Obj) -> bool {
    Series::of(value).is_some_and(|series| {
        series.links().rules.iter().any(|rule| Slot::of(&rule.destination) != Slot::of(name))
    })
}

fn in_key(error: &RdbError, name: &[u8]) -> String {
    format!("{error} in the key \"{}\"", name.escape_ascii())
}
