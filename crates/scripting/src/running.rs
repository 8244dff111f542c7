//! Tracks running scripts and functions, for `BUSY` replies and SCRIPT KILL.
//!
//! There is one state per executor. A script becomes *busy* after `busy-reply-threshold`, and other
//! clients then receive `BUSY`. SCRIPT KILL or FUNCTION KILL can then stop it, unless it has
//! written.

#[cfg(loom)]
use loom::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
#[cfg(not(loom))]
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

/// The state flags of one executor's script. They share one atomic word, so that `WRITTEN` and
/// `KILLED` are mutually exclusive.
#[derive(Debug)]
#[repr(align(64))] // each worker writes its own states for every script
struct ScriptState(AtomicU8);

/// The script has exceeded `busy-reply-threshold`.
const BUSY: u8 = 1;
const WRITTEN: u8 = 1 << 1;
const KILLED: u8 = 1 << 2;
/// The script is a function.
const FUNCTION: u8 = 1 << 4;
/// The busy script holds the barrier or has locked no keys, so all commands get `BUSY`.
const BLOCKS_ALL: u8 = 1 << 3;

impl ScriptState {
    fn has(&self, flag: u8) -> bool {
        self.0.load(Ordering::Relaxed) & flag != 0
    }

    /// Atomically sets `flag` unless `other` is set. Returns the previous flags.
    fn set_unless(&self, flag: u8, other: u8) -> u8 {
        let set = |state: u8| (state & other == 0).then_some(state | flag);
        match self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, set) {
            Ok(previous) | Err(previous) => previous,
        }
    }
}

/// The result of SCRIPT KILL or FUNCTION KILL. With several scripts, the greatest value is
/// reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KillOutcome {
    NotBusy,
    /// A function is running and SCRIPT KILL was used, or vice versa.
    OtherKind,
    /// The script has already written, so it cannot be stopped.
    Unkillable,
    Killed,
}

/// The running scripts of all executors.
#[derive(Debug)]
pub struct RunningScripts {
    states: Box<[ScriptState]>,
    busy_count: AtomicUsize,
}

impl RunningScripts {
    pub fn new(executor_count: usize) -> RunningScripts {
        RunningScripts {
            states: (0..executor_count).map(|_| ScriptState(AtomicU8::new(0))).collect(),
            busy_count: AtomicUsize::new(0),
        }
    }

    /// Returns `true` if any script has exceeded `busy-reply-threshold`.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.busy_count.load(Ordering::Relaxed) > 0
    }

    /// Marks the script as having written. Returns `false` if it has been killed and must not
    /// write.
    pub fn try_start_write(&self, executor_id: usize) -> bool {
        let script = &self.states[executor_id];
        // This runs for every write of a script, so skip the atomic update if the flag is set.
        script.has(WRITTEN) || script.set_unless(WRITTEN, KILLED) & KILLED == 0
    }

    /// Marks the script as a function. Must be called before other clients are served concurrently.
    pub fn mark_function(&self, executor_id: usize) {
        if !self.states[executor_id].has(FUNCTION) {
            self.states[executor_id].0.fetch_or(FUNCTION, Ordering::SeqCst);
        }
    }

    /// Returns `true` if there are busy scripts and all of them are functions.
    pub fn is_busy_with_functions(&self) -> bool {
        let mut busy = self.states.iter().filter(|script| script.has(BUSY)).peekable();
        busy.peek().is_some() && busy.all(|script| script.has(FUNCTION))
    }

    /// Returns `true` if a busy script blocks all commands, and not only those on its keys.
    pub fn blocks_all(&self) -> bool {
        self.states.iter().any(|script| script.has(BLOCKS_ALL))
    }

    /// Marks the script as busy. Returns `true` if it was not busy before.
    pub fn mark_busy(&self, executor_id: usize, blocks_all: bool) -> bool {
        let flags = if blocks_all { BUSY | BLOCKS_ALL } else { BUSY };
        let is_new = self.states[executor_id].0.fetch_or(flags, Ordering::SeqCst) & BUSY == 0;
        if is_new {
            self.busy_count.fetch_add(1, Ordering::SeqCst);
        }
        is_new
    }

    /// Returns `true` if the script has been killed and must stop.
    pub fn is_killed(&self, executor_id: usize) -> bool {
        self.states[executor_id].has(KILLED)
    }

    /// Clears the state of a script that has ended.
    pub fn finish(&self, executor_id: usize) {
        let script = &self.states[executor_id];
        if script.0.load(Ordering::Relaxed) != 0 && script.0.swap(0, Ordering::SeqCst) & BUSY != 0 {
            self.busy_count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// SCRIPT KILL or FUNCTION KILL: kills the busy scripts or functions that have not written.
    pub fn kill(&self, is_function: bool) -> KillOutcome {
        let kill = |script: &ScriptState| match script.has(FUNCTION) == is_function {
            true if script.set_unless(KILLED, WRITTEN) & WRITTEN == 0 => KillOutcome::Killed,
            false if !script.has(WRITTEN) => KillOutcome::OtherKind,
            _ => KillOutcome::Unkillable,
        };
        let targets = self.states.iter().filter(|script| script.has(BUSY));
        targets.map(kill).max().unwrap_or(KillOutcome::NotBusy)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn only_busy_scripts_without_writes_are_killed() {
        let running = RunningScripts::new(2);
        assert_eq!(running.kill(false), KillOutcome::NotBusy);
        assert!(running.try_start_write(0));
        assert_eq!(running.kill(false), KillOutcome::NotBusy);
        assert!(running.mark_busy(0, false) && !running.mark_busy(0, false));
        assert_eq!(running.kill(false), KillOutcome::Unkillable);
        running.mark_busy(1, false);
        assert_eq!(running.kill(false), KillOutcome::Killed);
        assert!(running.is_killed(1) && !running.is_killed(0));
        assert!(!running.try_start_write(1) && running.try_start_write(0));
        running.finish(0);
        running.finish(1);
        assert!(!running.is_busy() && !running.is_killed(1));
    }

    #[test]
    fn script_kill_and_function_kill_affect_only_their_kind() {
        let running = RunningScripts::new(2);
        running.mark_function(0);
        running.mark_busy(0, false);
        assert!(running.is_busy_with_functions());
        assert_eq!(running.kill(false), KillOutcome::OtherKind);
        assert!(!running.is_killed(0));
        running.mark_busy(1, false);
        assert!(!running.is_busy_with_functions());
        assert_eq!(running.kill(true), KillOutcome::Killed);
        assert!(running.is_killed(0) && !running.is_killed(1));
    }
}

#[cfg(all(test, loom))]
mod model {
    use std::sync::Arc;

    use super::*;

    /// Exactly one of the write and the kill succeeds, and the other one sees that.
    #[test]
    fn write_and_kill_are_mutually_exclusive() {
        loom::model(|| {
            let running = Arc::new(RunningScripts::new(1));
            running.mark_busy(0, false);
            let killer = {
                let running = running.clone();
                loom::thread::spawn(move || running.kill(false))
            };
            let writes = running.try_start_write(0);
            let outcome = killer.join().expect("no panic");
            assert_eq!(writes, outcome == KillOutcome::Unkillable);
            assert_eq!(writes, !running.is_killed(0));
        });
    }
}
