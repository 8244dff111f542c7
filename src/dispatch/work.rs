//! Work for a core: how threads that have none read and change data.

use std::fmt;

use super::core::{Busy, Core};

/// Something that is to be done on a core, between two rounds of its loop.
///
/// Whoever hands it over and wants to know of its end has it say so, over a channel of its own.
pub struct Work {
    turn: Box<Turn>,
    /// It takes long, and so only the time that the core has to spare.
    pub is_long: bool,
}

type Turn = dyn FnMut(&mut Core) -> Progress + Send;

/// What a turn of [`Work`] has come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Done,
    /// Something is not to be had now: it is called again soon.
    Busy,
    /// There is more to do.
    More,
}

impl Work {
    /// Something short. Where it lacks a lock it answers [`Busy`], and keeps what is left to do.
    pub fn new(mut work: impl FnMut(&mut Core) -> Result<(), Busy> + Send + 'static) -> Self {
        let turn = move |core: &mut Core| work(core).map_or(Progress::Busy, |()| Progress::Done);
        Self { turn: Box::new(turn), is_long: false }
    }

    /// Something long, in turns of at most [`TURN_US`].
    pub fn in_turns(turn: impl FnMut(&mut Core) -> Progress + Send + 'static) -> Self {
        Self { turn: Box::new(turn), is_long: true }
    }

    /// Does as much as can be done now, inside a batch. A previous task may have left the batch by
    /// failing to close the gate; in that case a new batch begins.
    pub fn go_on(&mut self, core: &mut Core) -> Progress {
        if !core.is_entered() && !core.enter() {
            return Progress::Busy;
        }
        (self.turn)(core)
    }
}

/// How long a turn may take, in microseconds: clients wait for it.
pub const TURN_US: u64 = 100;

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Work")
    }
}
