//! Reads the keys and functions of a local RDB file, in the form that `RESTORE` accepts. A large
//! collection becomes commands instead, so that the target needs no memory for all of it at once.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;

use tsubame_base::sys::unix_ms;
use tsubame_cluster::{SLOTS, SlotSet};
use tsubame_config::Config;
use tsubame_scripting::functions::LibrarySource;
use tsubame_storage::aof::commands::{PartWriter, References, write_entry};
use tsubame_storage::keyspace::{self, FromConfig, Obj, Typed, ValueRef, key_slot};
use tsubame_storage::rdb::{
    self, Decoded, Encoder, Format, Item, Parser, RdbError, Record, SplitValue,
};
use tsubame_timeseries::Series;
use tsubame_types::Limits;
use tsubame_types::snapshot::SnapshotPart;

use super::create::MARKER_BYTES;
use super::file_error;
use crate::common::{Error, Result};

/// A collection that is larger than this is restored in pieces.
pub(super) const LARGE_BYTES: usize = 1 << 20;

/// The approximate size of a piece of a list or a stream.
const PIECE_BYTES: usize = 256 << 10;

/// The positions of the collections that are restored in pieces, with the references of streams.
pub(super) type LargeValues = HashMap<u64, References>;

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
}

#[derive(Clone)]
pub(super) struct Key {
    pub(super) database: u32,
    pub(super) name: Vec<u8>,
    pub(super) expires_at_ms: Option<u64>,
    /// The value in the format of `DUMP`.
    pub(super) payload: Vec<u8>,
    pub(super) type_name: &'static str,
    /// The value is a time series with a compaction rule for a key in another slot.
    pub(super) has_foreign_link: bool,
}

/// Commands that add the next part of a collection.
pub(super) struct Piece {
    pub(super) database: u32,
    pub(super) name: Vec<u8>,
    pub(super) type_name: &'static str,
    /// The commands in RESP.
    pub(super) commands: Vec<u8>,
    /// The offset of the key in its file, which identifies it.
    pub(super) position: u64,
    pub(super) is_first: bool,
    /// See [`Key::has_foreign_link`].
    pub(super) has_foreign_link: bool,
    /// What the commands need to keep when the file is read again. Only the last piece has any.
    pub(super) references: References,
}

/// A list or a stream that is being read node by node.
struct OpenValue {
    record: Record,
    position: u64,
    value: SplitValue,
    writer: PartWriter,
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
}

impl RdbFile {
    /// The size of a list or a stream is known only at its end. `large_values` has the positions of
    /// those to return in pieces. Without it, that applies to all that have many nodes.
    pub(super) fn entries<'a>(
        &'a self,
        large_values: Option<&'a LargeValues>,
    ) -> Result<Entries<'a>> {
        let file = File::open(&self.path).map_err(file_error(&self.path))?;
        Ok(Entries {
            file: self,
            parser: Parser::new(file).splitting_long_values(),
            large_values,
            open: None,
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

    fn read(&mut self) -> Result<Option<Entry>, Box<dyn std::error::Error>> {
        loop {
            if let Some(open) = self.open.take() {
                return Ok(Some(Entry::Piece(self.read_piece(open)?)));
            }
            let position = self.parser.position();
            match self.parser.next()? {
                Item::Key(record) => match self.convert(record, position)? {
                    None => {}
                    entry => return Ok(entry),
                },
                Item::Function(code) => {
                    LibrarySource::parse(&code).map_err(|error| error.to_string())?;
                    return Ok(Some(Entry::Library(code)));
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
                Item::End if self.has_trailing_data()? => {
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
        file.take(MARKER_BYTES as u64 + 1).read_to_end(&mut rest)?;
        // A snapshot that was saved from a replication stream may end with a marker.
        let is_marker = rest.len() == MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
        Ok(!rest.is_empty() && !is_marker)
    }

    /// Returns `None` for a key that is left out, or whose pieces follow.
    fn convert(
        &mut self,
        record: Record,
        position: u64,
    ) -> Result<Option<Entry>, Box<dyn std::error::Error>> {
        let (name, now_ms, expires_at_ms) = (record.key()?, unix_ms(), record.expires_at_ms);
        let is_wanted = self.slots.contains(key_slot(&name));
        if !is_wanted || expires_at_ms.is_some_and(|time_ms| time_ms <= now_ms) {
            self.parser.skip_split()?;
            return Ok(is_wanted.then_some(Entry::Expired));
        }
        let decoded = if !self.parser.is_split() {
            record.decode(&self.limits, now_ms)
        } else if self.large_values.is_none_or(|positions| positions.contains_key(&position)) {
            let references =
                self.large_values.map(|all| all[&position].clone()).unwrap_or_default();
            let writer = PartWriter::for_key(&name).expiring_at(expires_at_ms).keeping(references);
            let value = SplitValue::default();
            self.open = Some(OpenValue { record, position, value, writer, is_first: true });
            return Ok(None);
        } else {
            let decoded = self.parser.decode_split(&record, &self.limits, |_, _| true);
            decoded.map(|it| it.expect("decoding was not stopped"))
        };
        let entry = match decoded.map_err(|error| in_key(&error, &name))? {
            Decoded::Empty => return Ok(None),
            Decoded::Expired => return Ok(Some(Entry::Expired)),
            Decoded::Entry(entry) => entry,
        };
        let payload =
            rdb::dump(&Encoder { format: Format::Valkey80, compress: false }, entry.value())?;
        let (database, type_name) = (self.database, record.type_name());
        let has_foreign_link = entry.obj().and_then(Series::of).is_some_and(|series| {
            series.links().rules.iter().any(|rule| key_slot(&rule.destination) != key_slot(&name))
        });
        if matches!(entry.value(), ValueRef::Obj(_)) && payload.len() > LARGE_BYTES {
            drop(payload);
            let (commands, is_first, references) =
                (to_commands(&entry), true, References::default());
            return Ok(Some(Entry::Piece(Piece {
                database,
                name,
                type_name,
                commands,
                position,
                is_first,
                has_foreign_link,
                references,
            })));
        }
        let key = Key { database, name, expires_at_ms, payload, type_name, has_foreign_link };
        Ok(Some(Entry::Key(key)))
    }

    fn read_piece(&mut self, mut open: OpenValue) -> Result<Piece, String> {
        let OpenValue { record, position, value, writer, is_first } = &mut open;
        let mut references = References::default();
        let commands = loop {
            let read = self.parser.visit_split(record, value, &self.limits, &mut |part| {
                if let SnapshotPart::Stream(part) = &part {
                    references.add(part);
                }
                writer.write(part);
            });
            read.map_err(|error| in_key(&error, writer.key()))?;
            if !self.parser.is_split() {
                break writer.finish();
            }
            if let Some(commands) = writer.take(PIECE_BYTES) {
                break commands;
            }
        };
        let (name, type_name) = (writer.key().to_vec(), record.type_name());
        let (position, is_first) = (*position, std::mem::take(is_first));
        self.open = self.parser.is_split().then_some(open);
        let (database, has_foreign_link) = (self.database, false);
        Ok(Piece {
            database,
            name,
            type_name,
            commands,
            position,
            is_first,
            has_foreign_link,
            references,
        })
    }
}

/// Returns the commands that create a large collection.
fn to_commands(entry: &keyspace::Entry) -> Vec<u8> {
    let (mut writer, mut commands) = (PartWriter::new(entry), Vec::new());
    match entry.obj() {
        Some(Obj::Stream(stream)) => {
            let mut references = References::default();
            stream.for_each_part(|part| references.add(&part));
            writer = writer.keeping(references);
            for (first, node) in stream.entries.nodes() {
                writer.write(SnapshotPart::StreamNode(first, &node.to_listpack()));
            }
            stream.for_each_part(|part| writer.write(SnapshotPart::Stream(part)));
        }
        Some(obj @ Obj::Extension(value)) => {
            if Series::of(obj).is_some() {
                // Its payload is several times as large as the series in the target.
                commands = writer.flush();
            }
            value.save(&mut |item| writer.write(SnapshotPart::Module(item)));
        }
        _ => {
            write_entry(&mut commands, entry);
            return commands;
        }
    }
    commands.append(&mut writer.finish());
    commands
}

fn in_key(error: &RdbError, name: &[u8]) -> String {
    format!("{error} in the key \"{}\"", name.escape_ascii())
}
