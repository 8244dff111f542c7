//! What the result of a cycle means for a worker and its clients.

use super::{Evicts, Limit, Progress, Shortfall, Step, Usage, debt, slack, usable_bytes};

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

/// Returns the pressure at the end of a cycle.
///
/// The *backlog* is the work that is left. It can be large from the start, after a limit was lowered,
/// and must only not grow. `growth` receives it, and returns how far it is above its lowest value since
/// there last was no pressure.
pub fn pressure(
    limit: Limit,
    usage: &Usage,
    progress: &Progress,
    growth: impl FnOnce(u64) -> u64,
) -> MemoryPressure {
    let is_behind = progress.has_any(Shortfall::OutOfTime);
    if let Some(tier) = usage.tier.filter(|it| it.is_sufficient(limit.soft, usage.used)) {
        let (is_waiting, has_slack) = tier.lag(limit.soft, usage.used);
        return MemoryPressure::new(is_behind, is_waiting, has_slack);
    } else if progress.is_exhausted(Step::Refuse) {
        return MemoryPressure::OutOfMemory;
    }
    let is_waiting = progress.has_any(Shortfall::Waiting);
    if !is_behind && !is_waiting {
        return MemoryPressure::None;
    }
    let excess = limit.hard.map_or(0, |hard| usage.used.saturating_sub(hard));
    let (growth, slack) = (growth(debt(limit, usage) + excess), slack(limit.soft));
    let has_slack = match limit.evicts {
        // Nothing could take these writes back.
        Evicts::Nothing if excess > 0 => false,
        // An import waits for this backlog, so it must shrink. It starts far above the slack.
        Evicts::Caches => growth <= if is_behind { 0 } else { slack },
        _ if is_waiting && excess > slack => false,
        _ => growth <= slack || !is_behind && usage.used <= usable_bytes(limit.soft),
    };
    MemoryPressure::new(is_behind, is_waiting, has_slack)
}

impl MemoryPressure {
    /// `has_slack` says that writes may use more memory meanwhile.
    fn new(is_behind: bool, is_waiting: bool, has_slack: bool) -> Self {
        match (is_behind, is_waiting, has_slack) {
            (true, _, true) => Self::Behind,
            (true, _, false) => Self::Outrun,
            (false, true, true) => Self::Blocked,
            (false, true, false) => Self::Stalled,
            (false, false, _) => Self::None,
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
