//! Reads the keys and functions of a local RDB file, in the form that `RESTORE` accepts.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;

use tsubame_base::sys::unix_ms;
use tsubame_cluster::{SLOTS, SlotSet};
use tsubame_config::Config;
use tsubame_scripting::functions::LibrarySource;
use tsubame_storage::keyspace::{FromConfig, key_slot};
use tsubame_storage::rdb::{self, Decoded, Encoder, Format, Item, Parser, Record};
use tsubame_types::Limits;

use super::create::MARKER_BYTES;
use super::file_error;
use crate::common::{Error, Result};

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
}

pub(super) struct Entries<'a> {
    file: &'a RdbFile,
    parser: Parser<File>,
    limits: Limits,
    slots: SlotSet,
    database: u32,
}

impl RdbFile {
    pub(super) fn entries(&self) -> Result<Entries<'_>> {
        Ok(Entries {
            file: self,
            parser: Parser::new(File::open(&self.path).map_err(file_error(&self.path))?),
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
            match self.parser.next()? {
                Item::Key(record) => match self.convert(&record)? {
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
                    return Err(format!("the data of module {module} is not supported").into());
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

    fn convert(&self, record: &Record) -> Result<Option<Entry>, Box<dyn std::error::Error>> {
        let (name, now_ms, expires_at_ms) = (record.key()?, unix_ms(), record.expires_at_ms);
        if !self.slots.contains(key_slot(&name)) {
            return Ok(None);
        }
        if expires_at_ms.is_some_and(|time_ms| time_ms <= now_ms) {
            return Ok(Some(Entry::Expired));
        }
        let decoded = record.decode(&self.limits, now_ms);
        match decoded.map_err(|error| format!("{error} in the key \"{}\"", name.escape_ascii()))? {
            Decoded::Empty => Ok(None),
            Decoded::Expired => Ok(Some(Entry::Expired)),
            Decoded::Entry(entry) => {
                let encoder = Encoder { format: Format::Valkey80, compress: false };
                let payload = rdb::dump(&encoder, entry.value())?;
                Ok(Some(Entry::Key(Key { database: self.database, name, expires_at_ms, payload })))
            }
        }
    }
}
