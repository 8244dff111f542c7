//! The append-only file: everything that was ever written, to be done again at the next start.
//!
//! It consists of a base, which holds all data of one moment, and of increments, which hold the log from there on
//! ([`manifest`]). Cores write the log to the last of them ([`writer`]), and a thread sees to the disk ([`keeper`]). A
//! rewrite takes a snapshot for a new
//! base, at whose cut a new increment begins ([`rewrite`]). At the start all of it is loaded ([`load`]), and a tool
//! looks whether that can be done ([`check`]).

mod append;
pub mod check;
pub(crate) mod commands;
mod files;
mod hold;
mod keeper;
pub(super) mod load;
mod manifest;
mod reader;
pub mod rewrite;
pub(super) mod start;
mod writer;

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};

use parking_lot::Mutex;

use crate::oplog::Reach;
use crate::replication::ReplId;
use crate::server::Server;
use files::Place;
use keeper::{Keeper, Order};
use rewrite::Rewrites;
pub(super) use rewrite::follow_settings;
pub use start::Unloaded;
use writer::Writer;

/// How often a core that finds the file busy gives way to others, some microseconds each time, before it leaves
/// writing to the thread.
const TRIES_MAX: u32 = 200;

/// What all threads know of the append-only file.
#[derive(Debug, Default)]
pub struct Aof {
    /// The thread that writes it, if it is on.
    running: Mutex<Option<Running>>,
    /// The file that the log goes to. Held for no longer than a write takes.
    writer: Mutex<Option<Writer>>,
    /// All before this offset of the log is in the files.
    written: AtomicU64,
    is_on: AtomicBool,
    /// There is a base to which the increments belong: what they hold will be there again.
    has_base: AtomicBool,
    pub rewrites: Rewrites,
    /// Bytes of all files but the one that is written to.
    earlier_bytes: AtomicU64,
    /// Bytes of the one that is written to, and how many of them are on the disk.
    increment_bytes: AtomicU64,
    synced_bytes: AtomicU64,
    /// Bytes that the disk has not taken yet.
    queued_bytes: AtomicU64,
    /// Bytes of all files after the last rewrite.
    base_bytes: AtomicU64,
    /// Syncs that took so long that the next one was late.
    delayed_syncs: AtomicU64,
}

#[derive(Debug)]
struct Running {
    orders: Sender<Order>,
    thread: JoinHandle<()>,
    place: Place,
}

/// What INFO tells of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    pub current: u64,
    /// After the last rewrite.
    pub base: u64,
    pub queued: u64,
    /// How much of the file that is written to is on the disk, and how much is not.
    pub synced: u64,
    pub unsynced: u64,
    pub delayed_syncs: u64,
}

impl Aof {
    /// Whether changes are written to a file.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Whether all before `offset` in the log is on the disk, and will be loaded.
    pub fn has(&self, reach: &Reach, offset: u64) -> bool {
        self.has_base() && reach.synced() >= offset
    }

    /// Whether there is a base to which the increments belong.
    pub fn has_base(&self) -> bool {
        self.has_base.load(Ordering::Acquire)
    }

    /// Returns true while the rewrite that produces the first base is running or about to.
    pub fn is_writing_first_base(&self) -> bool {
        let rewrites = self.rewrites.facts();
        !self.has_base() && (self.is_on() || rewrites.is_scheduled || rewrites.running_s.is_some())
    }

    pub fn sizes(&self) -> Sizes {
        let get = |size: &AtomicU64| size.load(Ordering::Relaxed);
        let (increment, synced) = (get(&self.increment_bytes), get(&self.synced_bytes));
        Sizes {
            current: get(&self.earlier_bytes) + increment,
            base: get(&self.base_bytes),
            queued: get(&self.queued_bytes),
            synced,
            unsynced: increment.saturating_sub(synced),
            delayed_syncs: get(&self.delayed_syncs),
        }
    }

    /// Where it is written, if it is on.
    fn place(&self) -> Option<Place> {
        self.running.lock().as_ref().map(|running| running.place.clone())
    }

    /// Notes that it is written elsewhere from now on.
    fn note_place(&self, place: &Place) {
        if let Some(running) = &mut *self.running.lock() {
            running.place = place.clone();
        }
    }

    /// Notes how many bytes the base has that was loaded: nothing else tells how much the last rewrite has left.
    fn note_loaded(&self, base_bytes: u64) {
        self.base_bytes.store(base_bytes, Ordering::Relaxed);
    }

    /// Notes how many bytes there are in the files that are not written to any more.
    fn note_earlier(&self, bytes: u64) {
        self.earlier_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Notes that the log has another name from an offset on. Every shard is held.
    pub fn name_log(&self, offset: u64, name: ReplId) {
        if let Some(writer) = &mut *self.writer.lock() {
            writer.name(offset, name);
        }
    }

    /// Leaves a range of the log out of the file: a command that a replica skipped, which would
    /// keep the file from loading. Called before the range is appended to the log.
    pub fn omit(&self, range: Range<u64>) {
        if let Some(writer) = &mut *self.writer.lock() {
            writer.omit(range);
        }
    }

    /// Tells the thread something, if there is one.
    fn order(&self, order: Order) -> bool {
        let running = self.running.lock();
        let Some(Running { orders, thread, .. }) = &*running else { return false };
        let is_taken = orders.send(order).is_ok();
        thread.thread().unpark();
        is_taken
    }

    /// Has the thread do something that takes long, and waits for it.
    fn ask<T>(&self, order: impl FnOnce(Sender<io::Result<T>>) -> Order) -> io::Result<T> {
        let (done, is_done) = channel();
        self.order(order(done));
        is_done.recv().unwrap_or_else(|_| Err(io::Error::other("the file was switched off")))
    }

    /// Has a thread write to the file from now on.
    fn begin(
        &self,
        place: Place,
        writer: Writer,
        keeper: impl FnOnce(Receiver<Order>) -> Keeper,
    ) -> io::Result<()> {
        let (orders, received) = channel();
        let keeper = keeper(received);
        let has_base = keeper.provisional.is_none();
        self.written.store(writer.written(), Ordering::Release);
        *self.writer.lock() = Some(writer);
        let thread = std::thread::Builder::new().name("aof".into()).spawn(|| keeper.run())?;
        *self.running.lock() = Some(Running { orders, thread, place });
        self.has_base.store(has_base, Ordering::Release);
        self.is_on.store(true, Ordering::Release);
        Ok(())
    }

    /// Writes what there is, and no more. `false`: nothing was written.
    fn end(&self) -> bool {
        self.order(Order::End);
        let Some(Running { thread, .. }) = self.running.lock().take() else { return false };
        if thread.join().is_err() {
            tracing::error!("The thread of the append-only file has ended by a panic");
        }
        self.is_on.store(false, Ordering::Release);
        self.has_base.store(false, Ordering::Release);
        true
    }

    /// Has the file have all that was logged before `end`. `false`: it is busy for long, and the thread sees to it.
    pub fn write_through(&self, server: &Server, end: u64) -> bool {
        let mut tries = 0;
        while self.is_on() && self.written() < end {
            let writer = self.writer.try_lock();
            let is_written = writer
                .map(|mut writer| writer.as_mut().is_none_or(|writer| writer.write_on(server)));
            match is_written {
                Some(true) => break,
                // Nobody waits for a disk that takes nothing; writes are refused from now on.
                Some(false) => {
                    self.wake();
                    break;
                }
                None if tries < TRIES_MAX => std::thread::yield_now(),
                None => {
                    self.wake();
                    return false;
                }
            }
            tries += 1;
        }
        true
    }

    /// All before this offset of the log is in the files.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Has the thread look again at what there is to do.
    fn wake(&self) {
        if let Some(Running { thread, .. }) = &*self.running.lock() {
            thread.thread().unpark();
        }
    }

    /// Has everything be on the disk, once nobody can change anything any more.
    pub fn finish(&self) {
        self.end();
    }

    /// Waits until everything that was logged is on the disk.
    fn sync(&self) {
        let (done, is_done) = channel();
        if self.order(Order::Sync(done)) {
            // The thread may end instead.
            let _ = is_done.recv();
        }
    }
}

/// Wakes the thread that writes, once there is one.
#[derive(Debug, Clone, Default)]
struct Waker(Arc<OnceLock<Thread>>);

impl Waker {
    fn wake(&self) {
        if let Some(thread) = self.0.get() {
            thread.unpark();
        }
    }

    /// Says that it is this thread.
    fn take(&self) {
        // Only one ever does.
        let _ = self.0.set(std::thread::current());
    }
}
