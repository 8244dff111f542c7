//! Cutting a stream into items.
//!
//! One thread reads and feeds all others, so it only looks for where things end: [`Parser`] walks over what
//! it has read, notes the length of each whole item, and hands them out as parts of one shared block. It never
//! waits for more than the item that is asked for needs, nor does it allocate for what has not arrived.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read};

use bytes::{Buf, Bytes, BytesMut};

use super::checksum::Checksum;
use super::code::{Dialect, Kind, op};
use super::decode::{self, Decoded, module_name};
use super::error::RdbError;
use super::reader::{Flaw, Reader};
use super::shape::{Part, Walk, are_items_empty, parts_of, parts_of_operation};
use crate::keyspace::Usage;
use crate::types::Limits;

const MAGIC_BYTES: usize = 9;
const CHECKSUM_BYTES: usize = 8;
/// Slots that are on their way have the name of their move before them.
const JOB_NAME_LEN: usize = 40;
/// What is read at once, if there is as much.
const READ_BYTES: usize = 256 * 1024;
/// What the records of a block share.
const BLOCK_BYTES: usize = 1024 * 1024;

/// What a file consists of.
#[derive(Debug)]
pub enum Item {
    /// A fact about the file; unknown ones are to be ignored.
    Aux {
        name: Vec<u8>,
        value: Vec<u8>,
    },
    /// The following keys are in this database.
    Database(u64),
    /// How many keys this database has, and how many of them expire.
    Sizes {
        keys: u64,
        expires: u64,
    },
    /// The same of a slot of it.
    SlotSizes {
        slot: u64,
        keys: u64,
        expires: u64,
    },
    /// Slots that were being moved to the writer, and the name of that job.
    SlotImport {
        job: Vec<u8>,
        ranges: Vec<(u64, u64)>,
    },
    Key(Record),
    /// The code of a library.
    Function(Vec<u8>),
    /// What a module keeps beside the keys. Peers without the module refuse to load the file.
    ModuleAux {
        module: String,
        /// The record holds nothing but zeros and empty strings, as those of an unused module do.
        is_empty: bool,
    },
    /// The checksum was right, or there is none.
    End,
}

/// A key as it lies in the file.
#[derive(Debug, Clone)]
pub struct Record {
    /// When it expires, in Unix milliseconds.
    pub deadline: Option<u64>,
    pub usage: Option<Usage>,
    kind: Kind,
    /// Key and value.
    bytes: Bytes,
}

impl Record {
    pub fn key(&self) -> Result<Vec<u8>, RdbError> {
        Ok(Reader::new(&self.bytes).string()?.into_owned())
    }

    /// What TYPE would say of it.
    pub fn type_name(&self) -> &'static str {
        self.kind.type_name()
    }

    /// What holds the elements, in the words of the peers' logs.
    pub fn encoding_name(&self) -> &'static str {
        self.kind.encoding_name()
    }

    /// Bytes that key and value take in the file.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The key with its value. Fields of hashes whose deadline is before `horizon_ms` are left out, as a primary
    /// does when it loads.
    pub fn decode(&self, limits: &Limits, horizon_ms: u64) -> Result<Decoded, RdbError> {
        let mut reader = Reader::new(&self.bytes);
        let key = reader.string()?;
        decode::entry(self.kind, &key, self.deadline, &mut reader, limits, horizon_ms)
    }
}

/// See the module documentation.
pub struct Parser<R> {
    source: R,
    /// The version and whose it is, once the head was read.
    head: Option<(u16, Dialect)>,
    /// What was read behind the last whole item, and as far as `walk` has come in it.
    buffer: BytesMut,
    walked: usize,
    walk: Walk,
    /// Where the walk ends, the item does; else another operation follows, as the key behind its deadline.
    ends_item: bool,
    /// The walk is through the last item.
    is_last: bool,
    /// Whole items, and their lengths.
    items: Bytes,
    lens: VecDeque<usize>,
    /// What comes after them, if that is an error.
    flaw: Option<RdbError>,
    position: u64,
    checksum: Option<Checksum>,
    takes_newer: bool,
}

impl<R: Read> Parser<R> {
    pub fn new(source: R) -> Self {
        Self {
            source,
            head: None,
            buffer: BytesMut::new(),
            walked: 0,
            walk: Walk::new(),
            ends_item: true,
            is_last: false,
            items: Bytes::new(),
            lens: VecDeque::new(),
            flaw: None,
            position: 0,
            checksum: Some(Checksum::new()),
            takes_newer: false,
        }
    }

    /// Believes the file whatever its checksum: `rdbchecksum no`.
    pub fn without_checksum(mut self) -> Self {
        self.checksum = None;
        self
    }

    /// Reads files of versions that we do not know, as far as all in them is known: `rdb-version-check relaxed`.
    pub fn taking_newer(mut self) -> Self {
        self.takes_newer = true;
        self
    }

    /// The version that the head names, and whose it is; reads the head if that was not done.
    pub fn version(&mut self) -> Result<(u16, Dialect), RdbError> {
        if let Some(head) = self.head {
            return Ok(head);
        }
        while self.buffer.len() < MAGIC_BYTES {
            self.fill()?;
        }
        let magic = self.buffer.split_to(MAGIC_BYTES);
        let head = parse_magic(&magic, self.takes_newer)?;
        if let Some(checksum) = &mut self.checksum {
            checksum.update(&magic);
        }
        self.position = MAGIC_BYTES as u64;
        self.head = Some(head);
        Ok(head)
    }

    /// Where the items end that were handed out, so after an error where the damaged one begins.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The source, and what was read from it behind the end.
    pub fn into_rest(self) -> (R, Bytes) {
        (self.source, self.buffer.freeze())
    }

    /// The next item; after the end, the end again.
    #[expect(clippy::should_implement_trait, reason = "it can fail, and has no end")]
    pub fn next(&mut self) -> Result<Item, RdbError> {
        let (version, dialect) = self.version()?;
        while self.lens.is_empty() {
            if let Some(flaw) = self.flaw.take() {
                return Err(flaw);
            }
            if self.is_cut() {
                return Ok(Item::End);
            }
            self.cut(version, dialect);
            if self.lens.is_empty() && self.flaw.is_none() {
                self.fill()?;
            }
        }
        let len = self.lens.pop_front().unwrap_or_default();
        let bytes = self.items.split_to(len);
        let item = parse_item(bytes, dialect, self.checksum.as_ref())?;
        self.position += len as u64;
        Ok(item)
    }

    /// Whether all items were found.
    fn is_cut(&self) -> bool {
        self.is_last && self.walk.is_done()
    }

    /// Finds the whole items in the buffer.
    fn cut(&mut self, version: u16, dialect: Dialect) {
        let mut reader = Reader::new(&self.buffer);
        reader.at = self.walked;
        let mut end = 0;
        let result = loop {
            match self.walk.go_on(&mut reader) {
                Ok(()) => {}
                Err(Flaw::Short) => break Ok(()),
                Err(flaw) => break Err(flaw.into()),
            }
            if self.ends_item && reader.at > end {
                self.lens.push_back(reader.at - end);
                end = reader.at;
            }
            let code = match reader.byte() {
                Ok(code) if !self.is_last => code,
                _ => break Ok(()),
            };
            self.ends_item = !is_prefix(code);
            self.is_last = code == op::END;
            if let Err(error) = begin(&mut self.walk, code, version, dialect) {
                break Err(error);
            }
        };
        self.walked = reader.at - end;
        self.items = self.buffer.split_to(end).freeze();
        // The last item has the checksum in it.
        let footer = if self.is_cut() && has_checksum(version) { CHECKSUM_BYTES } else { 0 };
        if let Some(checksum) = &mut self.checksum {
            checksum.update(&self.items[..end.saturating_sub(footer)]);
        }
        self.flaw = result.err();
    }

    /// Reads more.
    fn fill(&mut self) -> Result<(), RdbError> {
        let len = self.buffer.len();
        if self.buffer.capacity() - len < READ_BYTES {
            // An item that is longer than a block doubles it, so it never takes more than has come.
            self.buffer.reserve(len.max(BLOCK_BYTES));
        }
        let room = READ_BYTES.min(self.buffer.capacity() - len);
        self.buffer.resize(len + room, 0);
        let result = loop {
            match self.source.read(&mut self.buffer[len..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => break result,
            }
        };
        self.buffer.truncate(len + result.as_ref().copied().unwrap_or(0));
        match result? {
            0 => Err(RdbError::Truncated),
            _ => Ok(()),
        }
    }
}

/// The version and whose it is.
fn parse_magic(magic: &[u8], takes_newer: bool) -> Result<(u16, Dialect), RdbError> {
    let (digits, dialect) = match magic.strip_prefix(b"VALKEY") {
        Some(digits) => (digits, Dialect::Valkey),
        None => (magic.strip_prefix(b"REDIS").ok_or(RdbError::Magic)?, Dialect::Redis),
    };
    let digits = std::str::from_utf8(digits).map_err(|_| RdbError::Magic)?;
    let version: u16 = digits.parse().map_err(|_| RdbError::Magic)?;
    if Dialect::of_version(version, takes_newer) != Some(dialect) {
        return Err(RdbError::Version(String::from_utf8_lossy(magic).into_owned()));
    }
    Ok((version, dialect))
}

fn has_checksum(version: u16) -> bool {
    version >= 5
}

/// Whether the item goes on behind what this code announces: a key behind its deadline.
fn is_prefix(code: u8) -> bool {
    matches!(code, op::DEADLINE_MS | op::DEADLINE_S | op::IDLE | op::FREQUENCY)
}

/// Begins to walk through what follows `code`.
fn begin(walk: &mut Walk, code: u8, version: u16, dialect: Dialect) -> Result<(), RdbError> {
    if code == op::END {
        walk.begin(if has_checksum(version) { &[Part::Bytes(CHECKSUM_BYTES as u64)] } else { &[] });
    } else if let Some(parts) = parts_of_operation(code) {
        walk.begin(parts);
    } else if code == op::FUNCTION_PRE_GA {
        return Err(RdbError::Malformed("functions of a release candidate of Redis 7.0"));
    } else {
        let Some(kind) = Kind::of(code, dialect) else { return Err(RdbError::UnknownType(code)) };
        let Some(parts) = parts_of(kind) else {
            let text = "a module's value of a release candidate of Redis 4.0";
            return Err(RdbError::Malformed(text));
        };
        walk.begin(parts);
        walk.begin(&[Part::String]);
    }
    Ok(())
}

/// Makes an item of its bytes, of which it is known that they are all there.
fn parse_item(
    mut bytes: Bytes,
    dialect: Dialect,
    checksum: Option<&Checksum>,
) -> Result<Item, RdbError> {
    let (mut deadline, mut usage) = (None, None);
    let mut reader = Reader::new(&bytes);
    let kind = loop {
        let code = reader.byte()?;
        match code {
            // What is before the epoch has expired, too.
            op::DEADLINE_MS => {
                let at = i64::from_le_bytes(reader.array()?);
                deadline = Some(u64::try_from(at).unwrap_or(0));
            }
            op::DEADLINE_S => {
                let at = i32::from_le_bytes(reader.array()?);
                deadline = Some(u64::try_from(at).unwrap_or(0) * 1000);
            }
            op::IDLE => usage = Some(Usage::Idle(reader.length()?)),
            op::FREQUENCY => usage = Some(Usage::Frequency(reader.byte()?)),
            _ => match Kind::of(code, dialect) {
                Some(kind) => break kind,
                None => return parse_operation(code, &mut reader, checksum),
            },
        }
    };
    let at = reader.at;
    bytes.advance(at);
    Ok(Item::Key(Record { deadline, usage, kind, bytes }))
}

fn parse_operation(
    code: u8,
    reader: &mut Reader<'_>,
    checksum: Option<&Checksum>,
) -> Result<Item, RdbError> {
    Ok(match code {
        op::AUX => {
            let name = reader.string()?.into_owned();
            Item::Aux { name, value: reader.string()?.into_owned() }
        }
        op::DATABASE => Item::Database(reader.length()?),
        op::SIZES => Item::Sizes { keys: reader.length()?, expires: reader.length()? },
        op::SLOT_SIZES => Item::SlotSizes {
            slot: reader.length()?,
            keys: reader.length()?,
            expires: reader.length()?,
        },
        op::SLOT_IMPORT => {
            let job = reader.string()?.into_owned();
            if job.len() != JOB_NAME_LEN {
                return Err(Flaw::Malformed("Invalid slot import job name length").into());
            }
            let count = reader.length()?;
            let ranges = (0..count).map(|_| Ok((reader.length()?, reader.length()?)));
            Item::SlotImport { job, ranges: ranges.collect::<Result<_, Flaw>>()? }
        }
        op::FUNCTION => Item::Function(reader.string()?.into_owned()),
        op::MODULE_AUX => {
            let module = module_name(reader.length()?);
            // The first item says whether the record precedes or follows the keys.
            let _when = (reader.length()?, reader.length()?);
            Item::ModuleAux { module, is_empty: are_items_empty(reader)? }
        }
        _ => {
            // The last item. Zero stands for no checksum.
            if let (Some(checksum), Ok(stored)) = (checksum, reader.array()) {
                let (stored, computed) = (u64::from_le_bytes(stored), checksum.value());
                if stored != 0 && stored != computed {
                    return Err(RdbError::Checksum { stored, computed });
                }
            }
            Item::End
        }
    })
}
