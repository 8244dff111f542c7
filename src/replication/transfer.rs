//! Carries one snapshot from the thread that writes it to the replicas that share it, or to
//! the uploader of a backup.
//!
//! The buffer is a private [`Oplog`] with one reader for each replica. A diskless transfer keeps a
//! small window in memory and blocks the writer when the window is full, so it needs no disk. It
//! uses spill files only to keep a slow replica from delaying other work, and only if the disk has
//! space. A disk-based transfer spills everything, because its length must be sent first.

use std::io::{self, Write};
use std::sync::Arc;
use std::thread::Thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_base::sys::{SpillArea, TemporaryMemory, kind, unix_ms};
use tsubame_storage::oplog::{Oplog, Reader};

use super::primary_link::repl_timeout;
use crate::persistence::snapshot::SnapshotHandle;
use crate::persistence::{Persistence, spill_area, sync_file_area};
use crate::server::{PausePurpose, Server};

/// The writer waits, or spills, while this much is buffered in memory.
const WINDOW_BYTES: u64 = 4 << 20;

/// The size of one read.
const READ_BYTES: usize = 256 * 1024;

/// How long one replica may hold up the others before the transfer spills.
const SPILL_AFTER: Duration = Duration::from_secs(1);

/// How often a blocked writer checks for cancellation and for waiting snapshots.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferState {
    Writing,
    Complete,
    Failed,
}

/// The state that the writer and the readers share.
pub(crate) struct Transfer {
    server: Arc<Server>,
    buffer: Arc<Oplog>,
    is_diskless: bool,
    pub(crate) handle: Arc<SnapshotHandle>,
    state: watch::Sender<TransferState>,
    writer_thread: Thread,
    /// Keeps the buffer from causing eviction. The writer and the readers update it.
    temporary: Mutex<TemporaryMemory<kind::Snapshots>>,
}

impl Transfer {
    /// Creates a transfer that the calling thread writes.
    pub(crate) fn new(server: Arc<Server>, is_diskless: bool) -> Arc<Self> {
        Arc::new(Self {
            server,
            buffer: Arc::default(),
            is_diskless,
            handle: Arc::default(),
            state: watch::Sender::new(TransferState::Writing),
            writer_thread: std::thread::current(),
            temporary: Mutex::default(),
        })
    }

    pub(crate) fn writer(&self) -> TransferWriter<'_> {
        TransferWriter { transfer: self, has_slow_reader: false }
    }

    /// Creates the readers, before the first write. Dropping the last one cancels the snapshot.
    pub(crate) fn readers(self: &Arc<Self>, count: usize) -> Vec<TransferReader> {
        let cancel = Arc::new(CancelOnDrop(self.handle.clone()));
        let reader = |_| TransferReader {
            transfer: self.clone(),
            reader: self.buffer.read_from(0, || {}).expect("nothing has been written yet"),
            state: self.state.subscribe(),
            _cancel: cancel.clone(),
        };
        (0..count).map(reader).collect()
    }

    pub(crate) fn finish(&self, is_complete: bool) {
        self.state.send_replace(if is_complete {
            TransferState::Complete
        } else {
            TransferState::Failed
        });
    }

    /// Frees the spill files if the disk is nearly full. The replicas that need them fail.
    pub(crate) fn release_disk_if_full(&self) {
        let has_spilled = self.buffer.sizes().1 > 0;
        if has_spilled && self.spill_area().must_release() {
            tracing::warn!(
                "The disk is nearly full: discarding the spill files of a snapshot transfer"
            );
            self.buffer.discard_spilled();
        }
        if self.handle.spilled_bytes() > 0 && spill_area(&self.server).must_release() {
            tracing::warn!("The disk is nearly full: cancelling a snapshot transfer");
            self.handle.cancel();
        }
    }

    fn spill_area(&self) -> SpillArea {
        if self.is_diskless { spill_area(&self.server) } else { sync_file_area(&self.server) }
    }

    fn spill(&self) -> io::Result<()> {
        self.buffer.spill(WINDOW_BYTES / 2, u64::MAX, &self.spill_area())
    }

    /// Frees what all readers have read.
    fn trim(&self) {
        self.buffer.trim(0);
        self.temporary.lock().set(self.buffer.heap_bytes() as usize);
    }
}

/// The writing end. A write blocks while the window is full.
pub(crate) struct TransferWriter<'a> {
    transfer: &'a Transfer,
    /// One replica has held up the others for [`SPILL_AFTER`].
    has_slow_reader: bool,
}

impl TransferWriter<'_> {
    fn wait_for_capacity(&mut self) -> io::Result<()> {
        let transfer = self.transfer;
        let Transfer { server, buffer, handle, .. } = transfer;
        let started = Instant::now();
        loop {
            transfer.trim();
            let is_wanted = !handle.is_cancelled() && !server.is_stopping();
            let Some((slowest, fastest)) = buffer.reader_positions().filter(|_| is_wanted) else {
                handle.cancel();
                return Err(io::Error::other("the snapshot was cancelled"));
            };
            if buffer.sizes().0 < WINDOW_BYTES {
                return Ok(());
            }
            if !transfer.is_diskless {
                return transfer.spill();
            }
            let delays_replica = fastest == buffer.end() && fastest - slowest >= WINDOW_BYTES / 2;
            let delays_snapshot = Persistence::of(server).has_waiting_snapshot();
            self.has_slow_reader |= delays_replica && started.elapsed() >= SPILL_AFTER;
            let should_spill = delays_snapshot || delays_replica && self.has_slow_reader;
            if should_spill && transfer.spill().is_ok() {
                return Ok(());
            }
            if delays_snapshot && server.pause.is_active_for(PausePurpose::SaveOrLoad, unix_ms()) {
                // Clients are paused until that snapshot is written, as in a shutdown.
                tracing::warn!("Cancelling a snapshot transfer: a blocking save is waiting");
                handle.cancel();
            } else if delays_replica && started.elapsed() >= repl_timeout(server) / 2 {
                // Act after half of `repl-timeout`, before the other replicas time out.
                tracing::warn!("Removing a stalled replica from a shared snapshot");
                buffer.discard_before(slowest + 1);
            } else {
                std::thread::park_timeout(POLL_INTERVAL);
            }
        }
    }
}

impl Write for TransferWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait_for_capacity()?;
        self.transfer.buffer.append_raw(bytes);
        self.transfer.state.send_replace(TransferState::Writing);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Why a replica cannot read the rest of its snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("the snapshot could not be written")]
    Failed,
    #[error("the unsent part of its snapshot was discarded")]
    Discarded,
}

/// One replica's reading end.
pub(crate) struct TransferReader {
    transfer: Arc<Transfer>,
    reader: Reader,
    state: watch::Receiver<TransferState>,
    _cancel: Arc<CancelOnDrop>,
}

impl TransferReader {
    pub(super) fn snapshot(&self) -> &SnapshotHandle {
        &self.transfer.handle
    }

    /// Waits until the snapshot is complete and returns its length.
    pub(super) async fn total_len(&mut self) -> Result<u64, TransferError> {
        let state = self.state.wait_for(|state| *state != TransferState::Writing).await;
        match state.as_deref() {
            Ok(TransferState::Complete) => Ok(self.transfer.buffer.end()),
            _ => Err(TransferError::Failed),
        }
    }

    /// Waits for the next bytes. Returns no parts at the end of the snapshot.
    pub(crate) async fn read(&mut self) -> Result<Vec<SharedBytes>, TransferError> {
        loop {
            let state = *self.state.borrow_and_update();
            if state == TransferState::Failed {
                return Err(TransferError::Failed);
            }
            let parts = self.reader.read(READ_BYTES);
            if self.reader.is_cut_off() {
                return Err(TransferError::Discarded);
            }
            if !parts.is_empty() || state == TransferState::Complete {
                self.transfer.trim();
                self.transfer.writer_thread.unpark();
                return Ok(parts);
            }
            self.state.changed().await.map_err(|_| TransferError::Failed)?;
        }
    }
}

struct CancelOnDrop(Arc<SnapshotHandle>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}
