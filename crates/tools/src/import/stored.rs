//! A large value that stays in its RDB file. It is read again for each use, a piece at a time.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::rc::Rc;

use tsubame_base::sys::unix_ms;
use tsubame_storage::aof::commands::{RecordWriter, References};
use tsubame_storage::keyspace::value::Digest;
use tsubame_storage::rdb::{Item, Parser, RdbError, Record};

use super::dump::LIMITS;
use crate::common::CompressionEstimate;

pub(super) struct StoredValue {
    pub(super) file: Rc<OpenFile>,
    pub(super) position: u64,
    pub(super) is_module: bool,
    /// The references of a stream follow its entries, but its commands need them earlier.
    pub(super) references: References,
    pub(super) compression: CompressionEstimate,
}

pub(super) struct OpenFile {
    file: Rc<File>,
    /// A compressed file cannot seek, so these only move forward. Values are used in the order of
    /// the file, which takes one parser for each use of a value.
    parsers: RefCell<Vec<SharedParser>>,
}

type SharedParser = Rc<RefCell<Parser<FileCursor>>>;

/// A file and an offset that is independent of its other readers.
pub(super) struct FileCursor(Rc<File>, u64);

impl StoredValue {
    /// Returns the commands that create the key with its expiry time, in RESP.
    pub(super) fn commands(
        &self,
    ) -> Result<impl Iterator<Item = Result<Vec<u8>, RdbError>>, RdbError> {
        let (parser, record) = self.file.record_at(self.position)?;
        let (name, references) = (record.key()?, self.references.clone());
        let mut writer = RecordWriter::new(&mut parser.borrow_mut(), &record, &name, references)?;
        Ok(std::iter::from_fn(move || {
            (!writer.is_done()).then(|| writer.next(&mut parser.borrow_mut(), &LIMITS, unix_ms()))
        }))
    }

    pub(super) fn digest(&self, cutoff_ms: u64) -> Option<Digest> {
        let (parser, record) = self.file.record_at(self.position).ok()?;
        parser.borrow_mut().digest(&record, &LIMITS, cutoff_ms).ok()
    }
}

impl OpenFile {
    pub(super) fn new(file: File) -> Self {
        Self { file: file.into(), parsers: RefCell::default() }
    }

    pub(super) fn cursor(&self, offset: u64) -> FileCursor {
        FileCursor(self.file.clone(), offset)
    }

    pub(super) fn parser(&self) -> Parser<FileCursor> {
        Parser::new(self.cursor(0)).accepting_newer().splitting_all_values()
    }

    /// Returns the key at `position`, and a parser for the rest of its value.
    pub(super) fn record_at(&self, position: u64) -> Result<(SharedParser, Record), RdbError> {
        let mut parsers = self.parsers.borrow_mut();
        let index = parsers.iter().position(|it| it.borrow().position() <= position);
        let index = index.unwrap_or_else(|| {
            parsers.push(Rc::new(self.parser().into()));
            parsers.len() - 1
        });
        let mut parser = parsers[index].borrow_mut();
        loop {
            parser.skip_split()?;
            match (parser.position(), parser.next()?) {
                (at, Item::Key(record)) if at == position => {
                    return Ok((parsers[index].clone(), record));
                }
                (_, Item::End) => return Err(RdbError::Truncated),
                _ => {}
            }
        }
    }
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, self.1).inspect(|len| self.1 += *len as u64)
    }
}
