//! Which scripts run now, for how long, and whether they may be stopped.
//!
//! Each script, or function, has a seat. Once it has run for longer than `busy-reply-threshold` it is
//! *busy*: other clients are told so. SCRIPT KILL, or FUNCTION KILL, may stop it before, unless it has written.

#[cfg(loom)]
use loom::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
#[cfg(not(loom))]
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

/// What there is to say of the script of one seat. One word: whether it has written and whether it is
/// killed exclude each other.
#[derive(Debug)]
struct Slot(AtomicU8);

/// It has been running for too long.
const BUSY: u8 = 1;
/// It takes so long that others are served beside it, who may want to stop it.
const SLOW: u8 = 1 << 3;
const WRITTEN: u8 = 1 << 1;
const KILLED: u8 = 1 << 2;
/// It is a function's.
const FUNCTION: u8 = 1 << 4;
/// It has declared keys, and holds nothing but these.
const ASIDE: u8 = 1 << 5;

impl Slot {
    fn has(&self, flag: u8) -> bool {
        self.0.load(Ordering::Relaxed) & flag != 0
    }

    /// Sets a flag unless the other is set; says what there was.
    fn set_unless(&self, flag: u8, other: u8) -> u8 {
        let set = |state: u8| (state & other == 0).then_some(state | flag);
        match self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, set) {
            Ok(before) | Err(before) => before,
        }
    }
}

/// What SCRIPT KILL or FUNCTION KILL came to; of several scripts, the last of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KillOutcome {
    NotBusy,
    /// What runs is for the other command to stop.
    OfOtherKind,
    /// It has written, and what it wrote cannot be taken back.
    Unkillable,
    Killed,
}

/// The running scripts of all cores.
#[derive(Debug)]
pub struct Running {
    slots: Box<[Slot]>,
    busy_count: AtomicUsize,
}

impl Running {
    pub fn new(seats: usize) -> Running {
        Running {
            slots: (0..seats).map(|_| Slot(AtomicU8::new(0))).collect(),
            busy_count: AtomicUsize::new(0),
        }
    }

    /// Whether some script has been running for too long.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.busy_count.load(Ordering::Relaxed) > 0
    }

    /// The script of this seat is about to write. `false`: it is killed, and must not.
    pub fn begin_write(&self, seat: usize) -> bool {
        let slot = &self.slots[seat];
        // Written only when it changes, since this is asked at every write of a script.
        slot.has(WRITTEN) || slot.set_unless(WRITTEN, KILLED) & KILLED == 0
    }

    /// What this seat runs is a function; told before others are served beside it.
    pub fn note_function(&self, seat: usize) {
        if !self.slots[seat].has(FUNCTION) {
            self.slots[seat].0.fetch_or(FUNCTION, Ordering::SeqCst);
        }
    }

    /// Whether what has been running for too long are functions only.
    pub fn is_busy_with_functions(&self) -> bool {
        let mut busy = self.slots.iter().filter(|slot| slot.has(BUSY)).peekable();
        busy.peek().is_some() && busy.all(|slot| slot.has(FUNCTION))
    }

    /// Whether all that have been running for too long are in the way of their declared keys alone.
    pub fn are_busy_ones_aside(&self) -> bool {
        self.slots.iter().all(|slot| !slot.has(BUSY) || slot.has(ASIDE))
    }

    pub fn is_aside(&self, seat: usize) -> bool {
        self.slots[seat].has(ASIDE)
    }

    /// The script of this seat holds nothing but keys that it has declared, or does so no more.
    pub fn note_aside(&self, seat: usize, is_aside: bool) {
        match is_aside {
            true => self.slots[seat].0.fetch_or(ASIDE, Ordering::SeqCst),
            false => self.slots[seat].0.fetch_and(!ASIDE, Ordering::SeqCst),
        };
    }

    /// Others are served beside the script of this seat.
    pub fn note_slow(&self, seat: usize) {
        if !self.slots[seat].has(SLOW) {
            self.slots[seat].0.fetch_or(SLOW, Ordering::SeqCst);
        }
    }

    /// The script of this seat has been running for too long. `true` if that is news.
    pub fn note_busy(&self, seat: usize) -> bool {
        let news = self.slots[seat].0.fetch_or(BUSY, Ordering::SeqCst) & BUSY == 0;
        if news {
            self.busy_count.fetch_add(1, Ordering::SeqCst);
        }
        news
    }

    /// Whether the script of this seat is to stop.
    pub fn is_killed(&self, seat: usize) -> bool {
        self.slots[seat].has(KILLED)
    }

    /// The script of this seat has ended.
    pub fn end(&self, seat: usize) {
        let slot = &self.slots[seat];
        if slot.0.load(Ordering::Relaxed) != 0 && slot.0.swap(0, Ordering::SeqCst) & BUSY != 0 {
            self.busy_count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// SCRIPT KILL, or FUNCTION KILL: stops the slow scripts, or functions, that have not written. While some are busy,
    /// these are meant, and not who works beside them.
    pub fn kill(&self, functions: bool) -> KillOutcome {
        let kill = |slot: &Slot| match slot.has(FUNCTION) == functions {
            true if slot.set_unless(KILLED, WRITTEN) & WRITTEN == 0 => KillOutcome::Killed,
            false if !slot.has(WRITTEN) => KillOutcome::OfOtherKind,
            _ => KillOutcome::Unkillable,
        };
        let meant = if self.is_busy() { BUSY } else { SLOW };
        let slow = self.slots.iter().filter(|slot| slot.has(meant));
        slow.map(kill).max().unwrap_or(KillOutcome::NotBusy)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_script_that_has_not_written_is_killed() {
        let running = Running::new(2);
        assert_eq!(running.kill(false), KillOutcome::NotBusy);
        assert!(running.begin_write(0));
        assert_eq!(running.kill(false), KillOutcome::NotBusy);
        running.note_slow(0);
        assert!(running.note_busy(0) && !running.note_busy(0));
        assert_eq!(running.kill(false), KillOutcome::Unkillable);
        running.note_slow(1);
        assert_eq!(running.kill(false), KillOutcome::Unkillable);
        running.note_busy(1);
        assert_eq!(running.kill(false), KillOutcome::Killed);
        assert!(running.is_killed(1) && !running.is_killed(0));
        assert!(!running.begin_write(1) && running.begin_write(0));
        running.end(0);
        running.end(1);
        assert!(!running.is_busy() && !running.is_killed(1));
    }

    #[test]
    fn functions_and_scripts_are_stopped_by_commands_of_their_own() {
        let running = Running::new(2);
        running.note_function(0);
        running.note_slow(0);
        running.note_busy(0);
        assert!(running.is_busy_with_functions());
        assert_eq!(running.kill(false), KillOutcome::OfOtherKind);
        assert!(!running.is_killed(0));
        running.note_slow(1);
        running.note_busy(1);
        assert!(!running.is_busy_with_functions());
        assert_eq!(running.kill(true), KillOutcome::Killed);
        assert!(running.is_killed(0) && !running.is_killed(1));
    }
}

#[cfg(all(test, loom))]
mod model {
    use std::sync::Arc;

    use super::*;

    /// Either the write or the kill comes first, and the other one knows.
    #[test]
    fn a_script_that_writes_is_not_killed() {
        loom::model(|| {
            let running = Arc::new(Running::new(1));
            running.note_slow(0);
            let killer = {
                let running = running.clone();
                loom::thread::spawn(move || running.kill(false))
            };
            let writes = running.begin_write(0);
            let outcome = killer.join().expect("no panic");
            assert_eq!(writes, outcome == KillOutcome::Unkillable);
            assert_eq!(writes, !running.is_killed(0));
        });
    }
}
