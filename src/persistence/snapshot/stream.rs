//! The stream as it leaves: puts what the cores copy in line.
//!
//! A large value comes in parts, which stand together. What else comes meanwhile is set aside.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::copier::{Feed, Piece};
use super::{Course, Cut, LOOK_EVERY, SnapshotError};
use crate::config::{Config, VALKEY_VERSION};
use crate::keyspace::Block;
use crate::rdb::{Checksum, Encoder, Format};
use crate::server::Server;
use crate::sys::unix_ms;

/// Elements of an inherited value that are shown between two looks at what else has come.
const STEP_ELEMENTS: usize = 1024;

pub(super) struct Stream<'a> {
    pub(super) out: &'a mut dyn Write,
    pub(super) server: &'a Server,
    pub(super) feed: &'a Feed,
    pub(super) cut: &'a Cut,
    pub(super) encoder: Encoder,
    pub(super) checksum: Option<Checksum>,
    pub(super) line: Line,
}

/// Where the stream is.
#[derive(Default)]
pub(super) struct Line {
    /// The database that is chosen, and which have been told the sizes of.
    db: Option<u16>,
    told: Vec<u16>,
    /// The number of the large value that is next, or has begun.
    large: u64,
    has_begun: bool,
    /// What waits for the end of that value.
    aside: VecDeque<Piece>,
    /// Parts of values whose turn has not come.
    early: BTreeMap<u64, Vec<Piece>>,
}

impl Stream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(bytes);
        }
        self.out.write_all(bytes)
    }

    /// Writes what the cores copy, up to the end.
    pub(super) fn run(&mut self, pieces: &Receiver<Piece>) -> Result<(), SnapshotError> {
        self.write_head()?;
        loop {
            let piece = pieces.recv_timeout(LOOK_EVERY);
            // Also when the walks are over: who is not wanted any more has copied nothing.
            if self.feed.is_over() || self.server.is_stopping() {
                return Err(SnapshotError::Cancelled);
            }
            if let Some(flaw) = self.feed.flaw.get() {
                return Err((*flaw).into());
            }
            match piece {
                Ok(piece) => self.add(piece)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            self.show_inherited(pieces)?;
        }
        let mut end = Vec::new();
        self.encoder.end(&mut end);
        self.write(&end)?;
        let checksum = self.checksum.as_ref().map_or(0, Checksum::value);
        self.out.write_all(&checksum.to_le_bytes())?;
        Ok(self.out.flush()?)
    }

    /// Goes on with large values that are ours alone.
    fn show_inherited(&mut self, pieces: &Receiver<Piece>) -> Result<(), SnapshotError> {
        while let Some((large, mut value)) = self.feed.larges.first_inherited() {
            while !self.feed.is_over() && !value.show_on(STEP_ELEMENTS) {
                while let Ok(piece) = pieces.try_recv() {
                    self.add(piece)?;
                }
            }
            large.end(&mut *value);
        }
        Ok(())
    }

    /// Writes a piece when its turn has come.
    fn add(&mut self, piece: Piece) -> Result<(), SnapshotError> {
        match piece {
            Piece::Part { number, .. } if number != self.line.large => {
                self.line.early.entry(number).or_default().push(piece);
            }
            Piece::Part { is_last, .. } => {
                self.write_piece(piece)?;
                self.line.has_begun = !is_last;
                if is_last {
                    self.line.large += 1;
                    while let Some(piece) = self.line.aside.pop_front() {
                        self.write_piece(piece)?;
                    }
                    for piece in self.line.early.remove(&self.line.large).unwrap_or_default() {
                        self.add(piece)?;
                    }
                }
            }
            _ if self.line.has_begun => self.line.aside.push_back(piece),
            _ => self.write_piece(piece)?,
        }
        Ok(())
    }

    fn write_piece(&mut self, piece: Piece) -> Result<(), SnapshotError> {
        let len = piece.len();
        let Block { db, keys, bytes } = match piece {
            Piece::Block(block) => block,
            Piece::Long(db, entry, usage) => {
                let mut bytes = Vec::new();
                self.encoder.entry(&mut bytes, &entry, usage)?;
                self.feed.release(entry);
                Block { db, keys: 1, bytes }
            }
            Piece::Part { db, bytes, is_last, .. } => {
                Block { db, keys: usize::from(is_last), bytes }
            }
        };
        if !self.line.has_begun {
            self.choose(db)?;
        }
        self.write(&bytes)?;
        let Feed { waiting, course, .. } = self.feed;
        waiting.fetch_sub(len, Ordering::Relaxed);
        course.keys.fetch_add(keys, Ordering::Relaxed);
        delay(&self.server.config, keys, course);
        Ok(())
    }

    /// Says which database the next keys are in.
    fn choose(&mut self, db: u16) -> io::Result<()> {
        if self.line.db.replace(db) == Some(db) {
            return Ok(());
        }
        let mut head = Vec::new();
        self.encoder.database(&mut head, db.into());
        if !self.line.told.contains(&db) {
            self.line.told.push(db);
            let (keys, expires) = self.cut.sizes[usize::from(db)];
            self.encoder.sizes(&mut head, keys as u64, expires as u64);
        }
        self.write(&head)
    }

    fn write_head(&mut self) -> io::Result<()> {
        let version = match self.encoder.format {
            Format::Valkey80 => ("valkey-ver", VALKEY_VERSION.to_owned()),
            _ => ("redis-ver", self.server.config.redis_version.string()),
        };
        let mut head = Vec::new();
        self.encoder.header(&mut head);
        let facts = [
            (version.0, version.1),
            ("redis-bits", usize::BITS.to_string()),
            ("ctime", (unix_ms() / 1000).to_string()),
            ("used-mem", self.server.accounting.used().to_string()),
        ];
        for (name, value) in facts.iter().chain(&self.cut.facts) {
            self.encoder.aux(&mut head, name, value);
        }
        for one in &self.cut.arriving {
            self.encoder.slot_import(&mut head, one.name.as_str(), &one.ranges);
        }
        let libraries = self.cut.libraries.libraries();
        libraries.for_each(|it| self.encoder.function(&mut head, &it.code));
        self.write(&head)
    }
}

/// `rdb-key-save-delay`: holds a snapshot up, so that tests can look at it.
fn delay(config: &Config, keys: usize, course: &Course) {
    let begin = Instant::now();
    while !course.is_cancelled() {
        // It may be shortened meanwhile.
        let micros = u64::try_from(config.rdb_key_save_delay.get()).unwrap_or(0);
        let wanted = Duration::from_micros(micros.saturating_mul(keys as u64));
        let left = wanted.saturating_sub(begin.elapsed());
        if micros == 0 || left.is_zero() {
            return;
        }
        std::thread::sleep(left.min(LOOK_EVERY));
    }
}
