//! The one state that says what the memory limit means for a worker and its clients.
//!
//! Demotion, compaction and eviction each try to free memory, and return a [`Relief`].

/// The result of an attempt to free memory. `Ok` means that enough is free.
pub(in crate::dispatch) type Relief = Result<(), Shortfall>;

/// Why an attempt has ended before enough memory was free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::dispatch) enum Shortfall {
    OutOfTime,
    /// It needs a lock, a dictionary or a device, or memory is being freed elsewhere.
    Waiting,
    /// Nothing more can be freed.
    Exhausted,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MemoryPressure {
    #[default]
    None,
    /// The worker goes on freeing memory between its rounds.
    Behind,
    /// Like `Behind`, and commands that need memory wait.
    Outrun,
    /// The worker tries again every millisecond.
    Blocked,
    /// Like `Blocked`, and commands that need memory wait.
    Stalled,
    /// Commands that need memory are refused.
    OutOfMemory,
}

impl MemoryPressure {
    /// `has_slack` says that writes may exceed the limit further.
    pub(in crate::dispatch) fn new(relief: Relief, has_slack: bool) -> Self {
        match (relief, has_slack) {
            (Ok(()), _) => Self::None,
            (Err(Shortfall::OutOfTime), true) => Self::Behind,
            (Err(Shortfall::OutOfTime), false) => Self::Outrun,
            (Err(Shortfall::Waiting), true) => Self::Blocked,
            (Err(Shortfall::Waiting), false) => Self::Stalled,
            (Err(Shortfall::Exhausted), _) => Self::OutOfMemory,
        }
    }

    /// Makes commands that need memory wait for unfinished work, if `must_wait`.
    pub(in crate::dispatch) fn without_slack_if(self, must_wait: bool) -> Self {
        match self {
            Self::Behind if must_wait => Self::Outrun,
            Self::Blocked if must_wait => Self::Stalled,
            _ => self,
        }
    }

    /// Returns `true` if the worker has more to free, and must not sleep.
    #[inline]
    pub fn is_behind(self) -> bool {
        matches!(self, Self::Behind | Self::Outrun)
    }

    /// Returns `true` if the worker must try again soon, because nothing wakes it.
    #[inline]
    pub fn is_blocked(self) -> bool {
        matches!(self, Self::Blocked | Self::Stalled)
    }

    /// Returns `true` if commands that need memory are refused or delayed.
    #[inline]
    pub fn limits_writes(self) -> bool {
        self.refuses_writes() || self.delays_writes()
    }

    #[inline]
    pub fn delays_writes(self) -> bool {
        matches!(self, Self::Outrun | Self::Stalled)
    }

    #[inline]
    pub fn refuses_writes(self) -> bool {
        self == Self::OutOfMemory
    }
}
