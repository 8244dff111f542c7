//! The sequencer thread, which assembles the workers' output into an RDB stream.
//!
//! The parts of a large value must be contiguous. Other output that arrives in between is deferred.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Write};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tsubame_base::sys::unix_ms;
use tsubame_config::{Config, VALKEY_VERSION};
use tsubame_storage::keyspace::{Block, Usage};
use tsubame_storage::rdb::{Checksum, Encoder, Format, NATIVE_MAGIC, PartEncoder};
use tsubame_storage::tier::ColdReadError;
use tsubame_types::snapshot::SnapshotPart;

use super::cold_nodes::ColdRun;
use super::copier::{Fragment, SharedState, UNREAD_BYTES_MAX};
use super::{
    Header, MEMORY_BYTES_MAX, POLL_INTERVAL, SnapshotError, SnapshotHandle, SnapshotPoint,
};
use crate::server::Server;

/// The number of elements of an owned value that are copied between polls of the channel.
const STEP_ELEMENTS: usize = 1024;

/// The number of fragments that are searched for further cold nodes.
const READ_AHEAD_FRAGMENTS: usize = 1024;

pub(super) struct SnapshotWriter<'a> {
    pub(super) out: &'a mut dyn Write,
    pub(super) server: &'a Server,
    pub(super) shared: &'a SharedState,
    pub(super) point: &'a SnapshotPoint,
    pub(super) encoder: Encoder,
    pub(super) checksum: Option<Checksum>,
    /// The number of bytes written.
    pub(super) len: u64,
    pub(super) sequencer: Sequencer,
}

/// The ordering state of the stream.
#[derive(Default)]
pub(super) struct Sequencer {
    /// The selected database, and the databases whose sizes have been written.
    db: Option<u16>,
    sized_dbs: BTreeSet<u16>,
    /// The sequence number of the large value that is being written or comes next.
    current_seq: u64,
    is_in_large_value: bool,
    /// Fragments that wait for the end of the current large value.
    deferred: VecDeque<Fragment>,
    /// Parts of later large values, by sequence number.
    early_parts: BTreeMap<u64, Vec<Fragment>>,
}

impl SnapshotWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(bytes);
        }
        self.len += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    /// Writes the complete RDB stream from the fragments that the workers send. Returns the magic
    /// string that it declares.
    pub(super) fn run(
        &mut self,
        header: Header,
        fragments: &Receiver<Fragment>,
    ) -> Result<&'static [u8; 9], SnapshotError> {
        let written = match header {
            Header::Of(format) => format,
            Header::Oldest | Header::Native => self.encoder.format,
        };
        self.write_header(written)?;
        loop {
            let fragment = fragments.recv_timeout(POLL_INTERVAL);
            // Check this even if the channel is closed, because aborted walkers finish without
            // copying.
            if self.shared.is_aborted() || self.server.is_stopping() {
                return Err(SnapshotError::Cancelled);
            }
            if let Some(error) = self.shared.error.get() {
                return Err((*error).into());
            }
            if self.has_short_backlen() && written < Format::Redis14 {
                return Err(SnapshotError::ShortBacklen);
            }
            match fragment {
                Ok(fragment) => self.add_merged(fragment, fragments)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            self.copy_owned_values(fragments)?;
        }
        // The first field TTL may have been set after the header was chosen.
        if !written.is_valkey() && *self.shared.required_format.lock() == Some(Format::Valkey80) {
            return Err(tsubame_storage::rdb::Unsupported::FieldTtls.into());
        }
        let mut end = Vec::new();
        self.encoder.eof(&mut end);
        self.write(&end)?;
        // Only Valkey's format has the opcode of a slot import.
        let has_opcode = written.is_valkey() && !self.point.importing.is_empty();
        let format = match header == Header::Oldest && written.is_complete() && !has_opcode {
            true => self.shared.required_format.lock().unwrap_or(Format::Redis11),
            false => written,
        };
        let format =
            if self.has_short_backlen() { format.with_short_backlens(written) } else { format };
        let (old, magic) = (self.magic(written), self.magic(format));
        let checksum = self.checksum.as_ref().map(|it| it.with_start(self.len, old, magic));
        self.out.write_all(&checksum.unwrap_or(0).to_le_bytes())?;
        self.out.flush()?;
        Ok(magic)
    }

    fn magic(&self, format: Format) -> &'static [u8; 9] {
        if self.shared.is_native { NATIVE_MAGIC } else { format.magic() }
    }

    fn has_short_backlen(&self) -> bool {
        self.shared.has_short_backlen.load(Ordering::Relaxed)
    }

    /// Finishes the copies of large values that the snapshot owns.
    fn copy_owned_values(&mut self, fragments: &Receiver<Fragment>) -> Result<(), SnapshotError> {
        let copies = &self.shared.large_values;
        while let Some((copy, mut value)) = copies.take_owned() {
            while !copies.step(&copy, &mut *value, STEP_ELEMENTS) {
                if let Err(error) = fragments.try_iter().try_for_each(|it| self.add(it)) {
                    // The walkers wait for this value even after an error.
                    copies.finish(&copy, &mut *value);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Like [`Self::add`], but first merges the following blocks into one that has few stubs, so
    /// that their values are read concurrently. A writer sends each stub on its own.
    fn add_merged(
        &mut self,
        mut fragment: Fragment,
        fragments: &Receiver<Fragment>,
    ) -> Result<(), SnapshotError> {
        while let Fragment::Block(block) = &mut fragment
            && block.has_room_for_stubs()
            && let Ok(next) = fragments.try_recv()
        {
            match next {
                Fragment::Block(next) if next.db == block.db => block.append(next),
                next => return self.add(fragment).and_then(|()| self.add_part(next, fragments)),
            }
        }
        self.add_part(fragment, fragments)
    }

    /// Like [`Self::add`], but reads the cold nodes of a part together with those of later parts.
    fn add_part(
        &mut self,
        fragment: Fragment,
        fragments: &Receiver<Fragment>,
    ) -> Result<(), SnapshotError> {
        if !matches!(&fragment, Fragment::Part { cold: (run, _), .. } if !run.is_empty()) {
            return self.add(fragment);
        }
        self.wait_for_spool()?;
        let mut all = vec![fragment];
        all.extend(fragments.try_iter().take(READ_AHEAD_FRAGMENTS));
        let runs = all.iter_mut().filter_map(|fragment| match fragment {
            Fragment::Part { cold: (run, _), .. } => Some(run),
            _ => None,
        });
        let mut bytes = 0;
        let runs = runs.take_while(|run| {
            bytes += run.bytes;
            bytes <= UNREAD_BYTES_MAX
        });
        ColdRun::read_all(runs).map_err(ColdReadError::from)?;
        all.into_iter().try_for_each(|fragment| self.add(fragment))
    }

    /// Writes a fragment, or defers it until its position in the stream is reached.
    fn add(&mut self, fragment: Fragment) -> Result<(), SnapshotError> {
        let deferred_bytes = &self.shared.deferred_bytes;
        match fragment {
            Fragment::Part { seq, .. } if seq != self.sequencer.current_seq => {
                deferred_bytes.fetch_add(fragment.len(), Ordering::Relaxed);
                self.sequencer.early_parts.entry(seq).or_default().push(fragment);
            }
            Fragment::Part { is_last, .. } => {
                self.write_fragment(fragment)?;
                self.sequencer.is_in_large_value = !is_last;
                if is_last {
                    self.sequencer.current_seq += 1;
                    while let Some(fragment) = self.sequencer.deferred.pop_front() {
                        deferred_bytes.fetch_sub(fragment.len(), Ordering::Relaxed);
                        self.write_fragment(fragment)?;
                    }
                    for fragment in self
                        .sequencer
                        .early_parts
                        .remove(&self.sequencer.current_seq)
                        .unwrap_or_default()
                    {
                        deferred_bytes.fetch_sub(fragment.len(), Ordering::Relaxed);
                        self.add(fragment)?;
                    }
                }
            }
            _ if self.sequencer.is_in_large_value => {
                deferred_bytes.fetch_add(fragment.len(), Ordering::Relaxed);
                self.sequencer.deferred.push_back(fragment);
            }
            _ => self.write_fragment(fragment)?,
        }
        Ok(())
    }

    fn write_fragment(&mut self, fragment: Fragment) -> Result<(), SnapshotError> {
        let (len, is_block) = (fragment.len(), matches!(fragment, Fragment::Block(_)));
        let (db, keys, bytes) = match fragment {
            Fragment::Block(mut block) => {
                self.encode_stubs(&mut block)?;
                (block.db, block.keys, block.bytes)
            }
            Fragment::LongString(db, entry, usage) => {
                let mut bytes = Vec::new();
                self.encoder.entry(&mut bytes, &entry, usage)?;
                self.shared.release(entry);
                (db, 1, bytes)
            }
            Fragment::Part { db, mut bytes, cold, is_last, .. } => {
                self.encode_cold_nodes(cold, &mut bytes)?;
                (db, usize::from(is_last), bytes)
            }
        };
        let SharedState { unsequenced_bytes, handle, limit, .. } = self.shared;
        if self.sequencer.is_in_large_value {
            limit.copied_bytes.fetch_add(bytes.len() as i64, Ordering::Relaxed);
        } else {
            limit.copied_bytes.store(0, Ordering::Relaxed);
            self.select_db(db)?;
        }
        if is_block && self.shared.is_native {
            let mut header = Vec::new();
            self.encoder.block_header(&mut header, keys, &bytes);
            self.write(&header)?;
        }
        self.write(&bytes)?;
        limit.record_progress();
        unsequenced_bytes.fetch_sub(len, Ordering::Relaxed);
        handle.keys.fetch_add(keys, Ordering::Relaxed);
        apply_save_delay(&self.server.config, keys, handle);
        Ok(())
    }

    /// Reads the values of a block's stubs from tiered storage, and appends them to its bytes.
    fn encode_stubs(&self, block: &mut Block) -> Result<(), SnapshotError> {
        if block.stubs.is_empty() {
            return Ok(());
        }
        self.wait_for_spool()?;
        self.server.engine.store.load_stubs(&mut block.stubs)?;
        let (now_ms, config) = (unix_ms(), &self.server.config);
        for entry in block.stubs.drain(..) {
            let usage = Usage::from_access_bits(
                entry.access(),
                now_ms,
                config,
                &self.server.engine.store.admission,
            );
            self.shared.note_value(&self.encoder, entry.value());
            self.shared.note_backlens(self.encoder.entry(&mut block.bytes, &entry, usage)?);
        }
        let cold_bytes = std::mem::take(&mut block.cold_bytes);
        self.shared.unread_bytes.fetch_sub(cold_bytes.get(), Ordering::Relaxed);
        Ok(())
    }

    /// Reads nodes from tiered storage, and appends them to `out`.
    fn encode_cold_nodes(
        &self,
        (cold, encoder): (ColdRun, PartEncoder),
        out: &mut Vec<u8>,
    ) -> Result<(), SnapshotError> {
        if !cold.is_empty() {
            self.wait_for_spool()?;
            let bytes = cold.bytes;
            let write =
                |part: SnapshotPart<'_>| self.shared.note_backlens(encoder.write(out, part));
            cold.visit(write).map_err(ColdReadError::from)?;
            self.shared.unread_node_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits before a read from tiered storage. If the spool cannot spill, the values must stay on
    /// the device: they may not fit in memory.
    fn wait_for_spool(&self) -> Result<(), SnapshotError> {
        while self.shared.spooled_memory_bytes() > 2 * MEMORY_BYTES_MAX {
            if self.shared.is_aborted() || self.server.is_stopping() {
                return Err(SnapshotError::Cancelled);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Selects the database for the following keys.
    fn select_db(&mut self, db: u16) -> io::Result<()> {
        if self.sequencer.db.replace(db) == Some(db) {
            return Ok(());
        }
        let mut header = Vec::new();
        self.encoder.select_db(&mut header, db.into());
        if self.sequencer.sized_dbs.insert(db) {
            let (keys, expires) = self.point.db_sizes[usize::from(db)];
            self.encoder.resize_db(&mut header, keys as u64, expires as u64);
        }
        self.write(&header)
    }

    fn write_header(&mut self, format: Format) -> io::Result<()> {
        let encoder = Encoder { format, ..self.encoder };
        let version = match format.is_valkey() {
            true => ("valkey-ver", VALKEY_VERSION.to_owned()),
            false => ("redis-ver", self.server.config.reported_redis_version()),
        };
        let mut header = self.magic(format).to_vec();
        let aux_fields = [
            (version.0, version.1),
            ("redis-bits", usize::BITS.to_string()),
            ("ctime", (unix_ms() / 1000).to_string()),
            ("used-mem", self.server.memory.accounting.used().to_string()),
        ];
        for (name, value) in aux_fields.iter().chain(&self.point.aux_fields) {
            encoder.aux(&mut header, name, value);
        }
        self.write(&std::mem::take(&mut header))?;
        let (server, shared, point) = (self.server, self.shared, self.point);
        // After FLUSHALL, values that wait to be freed still count as compressed.
        if point.db_sizes.iter().any(|(keys, _)| *keys > 0) {
            shared.compression.write(encoder, |piece| self.write(piece))?;
        }
        point.definitions.write(server, encoder, |piece| self.write(piece))?;
        for import in &self.point.importing {
            encoder.slot_import(&mut header, import.name.as_str(), &import.ranges);
        }
        self.write(&header)
    }
}

/// Applies `rdb-key-save-delay`, which slows a snapshot for tests.
fn apply_save_delay(config: &Config, keys: usize, handle: &SnapshotHandle) {
    let started = Instant::now();
    while !handle.is_cancelled() {
        // Read the setting on each iteration, because it may be lowered during the wait.
        let micros = u64::try_from(config.rdb_key_save_delay.get()).unwrap_or(0);
        let total = Duration::from_micros(micros.saturating_mul(keys as u64));
        let left = total.saturating_sub(started.elapsed());
        if micros == 0 || left.is_zero() {
            return;
        }
        std::thread::sleep(left.min(POLL_INTERVAL));
    }
}
