//! Snapshots: all the data as they are at one moment, as a stream of RDB, while everything goes on.
//!
//! [`take`] runs on a thread of its own. A core makes the *cut* with every shard held; from then on each core
//! walks through its home shards whenever it has time ([`walker`]), and writers copy what they are about to change
//! (see [`crate::keyspace`]'s walk). All encode into blocks of some kilobytes ([`copier`]); large values are shown
//! bit by bit ([`large`]). A second thread puts the blocks in line and sums them up ([`stream`]), and the first writes
//! them to whoever wants the snapshot.
//!
//! Writers never wait. Walkers do while too much is yet to be written, so what a slow disk makes pile up is
//! only what is changed meanwhile ([`spool`]).

mod copier;
mod large;
pub mod slots;
mod spool;
mod stream;
mod walker;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use parking_lot::MutexGuard;

use self::copier::{Copier, Feed, Piece};
use self::spool::Spool;
use self::stream::{Line, Stream};
use self::walker::Walker;
use crate::dispatch::{Core, Work};
use crate::keyspace::{Block, Sink};
use crate::migration::slots::SlotMove;
use crate::rdb::{Checksum, Encoder, Unsupported};
use crate::scripting::functions::Registry;
use crate::server::Server;
use crate::session::Message;
use crate::stats::ScratchThread;
use crate::sys::unix_ms;

/// What waits for the disk is kept in memory up to this, and beyond it in a file. Only what writers copy can come
/// to that: walkers rest before.
const MEMORY_BYTES_MAX: usize = 32 << 20;

/// How often the threads look whether they are still wanted.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// See [`Order::at_cut`].
pub type AtCut = Box<dyn FnOnce(&mut Core) -> Vec<(&'static str, String)> + Send>;

/// What a snapshot is to be like.
pub struct Order {
    pub encoder: Encoder,
    /// Whether a checksum is written at the end.
    pub has_checksum: bool,
    /// Called at the cut, with every shard held: what it answers is written at the head of the stream, as
    /// names and values.
    pub at_cut: AtCut,
    /// Where it can be watched and cancelled.
    pub course: Arc<Course>,
}

/// How a snapshot goes on.
#[derive(Debug, Default)]
pub struct Course {
    is_cancelled: AtomicBool,
    keys: AtomicUsize,
    keys_total: AtomicUsize,
    spilled_bytes: AtomicUsize,
}

impl Course {
    /// Has the snapshot end soon, with [`SnapshotError::Cancelled`].
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// How much of the unwritten part is in spill files.
    pub fn spilled_bytes(&self) -> usize {
        self.spilled_bytes.load(Ordering::Relaxed)
    }

    /// Keys that are written, and that there are.
    pub fn progress(&self) -> (usize, usize) {
        (self.keys.load(Ordering::Relaxed), self.keys_total.load(Ordering::Relaxed))
    }
}

/// Why there is no snapshot, or half of one.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("it was cancelled")]
    Cancelled,
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What was there at the cut.
#[derive(Debug, Clone, Default)]
pub struct Cut {
    /// How many changes there have been since the start.
    pub changes: u64,
    libraries: Arc<Registry>,
    /// Keys of each database, and how many of them expire.
    sizes: Vec<(usize, usize)>,
    facts: Vec<(&'static str, String)>,
    /// Slots that were on their way here.
    arriving: Vec<Arc<SlotMove>>,
}

/// The right to take a snapshot: there is one at a time.
pub(crate) struct Turn<'a>(#[expect(dead_code, reason = "held")] MutexGuard<'a, ()>);

/// Waits until no other snapshot is being taken.
pub(crate) fn await_turn(server: &Server) -> Turn<'_> {
    let persistence = &server.persistence;
    persistence.waiting_snapshots.fetch_add(1, Ordering::Relaxed);
    let turn = Turn(persistence.snapshots.lock());
    persistence.waiting_snapshots.fetch_sub(1, Ordering::Relaxed);
    turn
}

/// Takes a snapshot and writes it to `out`. Another that is being taken is waited for.
pub fn take(server: &Server, order: Order, out: &mut dyn Write) -> Result<Cut, SnapshotError> {
    take_in_turn(server, await_turn(server), order, out)
}

/// As [`take`], for who has waited already.
pub(crate) fn take_in_turn(
    server: &Server,
    _turn: Turn<'_>,
    order: Order,
    out: &mut dyn Write,
) -> Result<Cut, SnapshotError> {
    let Order { encoder, has_checksum, at_cut, course } = order;
    let (sender, pieces) = channel();
    let feed = Arc::new(Feed { course, ..Feed::default() });
    let config = server.config.clone();
    let copier = Copier { encoder, config, now_ms: unix_ms(), feed: feed.clone(), sender };
    let cut = cut(server, copier, at_cut)?;
    let scratch = server.accounting.scratch_thread(&feed.temporary);
    let out = &mut Untracked { out, scratch: &scratch };
    let spool = Spool::new(server.spill_area(), MEMORY_BYTES_MAX, &feed);
    let (result, pieces) = std::thread::scope(|scope| {
        let (feed, cut, inlet) = (&*feed, &cut, spool.inlet());
        let checksum = has_checksum.then(Checksum::new);
        let line = scope.spawn(move || {
            let _scratch = server.accounting.scratch_thread(&feed.temporary);
            // Declared here so that it is dropped while the thread is a scratch thread.
            let mut inlet = inlet;
            let (out, line) = (&mut inlet, Line::default());
            let result = Stream { out, server, feed, cut, encoder, checksum, line }.run(&pieces);
            (result, pieces)
        });
        let written = spool.drain(out).and_then(|()| out.flush()).inspect_err(|_| feed.end());
        let (result, pieces) = line.join().expect("it does not panic");
        // If the disk has failed, that is why the other thread has.
        (written.map_err(SnapshotError::from).and(result), pieces)
    });
    if result.is_err() {
        feed.end();
        await_walks(server, &feed, &pieces);
    }
    feed.course.spilled_bytes.store(0, Ordering::Relaxed);
    result.map(|()| cut)
}

/// A destination that may pass buffers to threads outside of the snapshot.
struct Untracked<'a> {
    out: &'a mut dyn Write,
    scratch: &'a ScratchThread<'a>,
}

impl Write for Untracked<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.scratch.untracked(|| self.out.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.scratch.untracked(|| self.out.flush())
    }
}

/// What is left of a walk is gone through without copying, before the next cut.
fn await_walks(server: &Server, feed: &Feed, pieces: &Receiver<Piece>) {
    while !server.is_stopping()
        && !matches!(pieces.recv_timeout(LOOK_EVERY), Err(RecvTimeoutError::Disconnected))
    {
        while let Some((large, mut value)) = feed.larges.first_inherited() {
            large.end(&mut *value);
        }
    }
}

/// Has a core make the cut.
fn cut(server: &Server, copier: Copier, at_cut: AtCut) -> Result<Cut, SnapshotError> {
    let (sender, receiver) = channel();
    let mut parts = Some((copier, at_cut));
    let work = Work::new(move |core| {
        core.with_gate(|core| {
            let (copier, at_cut) = parts.take().expect("the gate is closed for it once");
            // Nobody listens any more if the process ends.
            let _ = sender.send(make_cut(core, copier, at_cut));
        })
    });
    server.post(0, Message::Work(work));
    loop {
        match receiver.recv_timeout(LOOK_EVERY) {
            Ok(cut) => return cut,
            Err(_) if server.is_stopping() => return Err(SnapshotError::Cancelled),
            Err(_) => {}
        }
    }
}

fn make_cut(core: &mut Core, copier: Copier, at_cut: AtCut) -> Result<Cut, SnapshotError> {
    if core.server.needs_full_sync() {
        // An empty snapshot would replace good files, or the data of a chained replica.
        tracing::warn!("Snapshot refused: the data set is incomplete until a full synchronization");
        copier.feed.course.cancel();
        return Err(SnapshotError::Cancelled);
    }
    let (server, copier) = (core.server.clone(), Arc::new(copier));
    let (shards, cores) = (&server.store.shards, server.cores());
    let sink: Arc<dyn Sink> = copier.clone();
    let mut sizes = vec![(0, 0); server.store.databases().into()];
    for shard in 0..shards.count() {
        let data = shards.data_mut(&mut core.held, shard);
        for (size, db) in sizes.iter_mut().zip(data.dbs()) {
            size.0 += db.len();
            size.1 += db.expires();
        }
        data.cut(&sink);
    }
    let keys = sizes.iter().map(|(keys, _)| keys).sum();
    copier.feed.course.keys_total.store(keys, Ordering::Relaxed);
    for core in 0..cores {
        let shards = (core..shards.count()).step_by(cores).collect();
        let mut walker =
            Walker { copier: copier.clone(), shards, next: 0, block: Block::default() };
        server.post(core, Message::Work(Work::in_turns(move |core| walker.go_on(core))));
    }
    let changes = server.total(|core| core.dirty.get());
    let arriving = server.migration.slots.arriving();
    let libraries = server.scripting.functions.get();
    Ok(Cut { changes, libraries, sizes, facts: at_cut(core), arriving })
}
