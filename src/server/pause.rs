//! Holding commands back for a while: CLIENT PAUSE, and what the server has to do undisturbed.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::Server;
use crate::commands::Ending;
use crate::dispatch::Work;
use crate::session::Message;
use crate::shard::Release;

/// What is held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseKind {
    Write,
    All,
}

/// Why the server itself holds something back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseFor {
    /// It saves or loads.
    Work,
    /// It ends as soon as its replicas have everything.
    Shutdown,
    /// One of its replicas is to lead as soon as it has everything.
    Failover,
    /// Slots are to go to another node as soon as that has everything.
    Slots,
    /// The AOF is being started, and would miss a write.
    AofSwitch,
    /// A replica loads a small snapshot; its clients wait instead of getting `-LOADING`.
    ShortLoad,
}

impl PauseFor {
    const ALL: [Self; 6] =
        [Self::Work, Self::Shutdown, Self::Failover, Self::Slots, Self::AofSwitch, Self::ShortLoad];

    /// As INFO calls it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Work | Self::Shutdown => "shutdown_in_progress",
            Self::Failover => "failover_in_progress",
            Self::Slots => "slot_migration_in_progress",
            Self::AofSwitch => "aof_switch_in_progress",
            Self::ShortLoad => "loading_in_progress",
        }
    }
}

impl Server {
    /// Ends what [`Pause::hold_for`] began, and has those go on who were held back.
    pub fn end_pause(&self, purpose: PauseFor) {
        self.pause.release_from(purpose);
        self.tell(Release::ALL);
    }
}

impl Server {
    /// Tells a client that there is a pause, once whoever had begun before it has done so: a heavy command may take
    /// seconds.
    pub fn tell_when_still(&self, ending: Ending) {
        let mut ending = Some(ending);
        let work = Work::new(move |core| {
            core.with_gate(|core| {
                if let Some(ending) = ending.take() {
                    ending.tell(&core.server, Ok(()));
                }
            })
        });
        self.post(0, Message::Work(work));
    }
}

/// The pause of the process.
#[derive(Debug, Default)]
pub struct Pause {
    /// Unix milliseconds until which anything is held back; 0 for no pause.
    until_ms: AtomicU64,
    reasons: Mutex<Reasons>,
}

#[derive(Debug, Default)]
struct Reasons {
    /// What CLIENT PAUSE holds back, and until when.
    client: Option<(PauseKind, u64)>,
    /// What the server itself holds back for each purpose, and until when at the latest.
    own: [Option<(PauseKind, u64)>; PauseFor::ALL.len()],
    /// How many have called [`Pause::hold`] for each purpose: slots may go to two nodes at once.
    holders: [usize; PauseFor::ALL.len()],
}

impl Pause {
    /// Begins a pause, or prolongs one; `All` stays `All`.
    pub fn begin(&self, kind: PauseKind, until_ms: u64, now_ms: u64) {
        self.change(|reasons| {
            let (kind, until_ms) = match reasons.client {
                Some((old, until)) if until > now_ms => (kind.max(old), until_ms.max(until)),
                _ => (kind, until_ms),
            };
            reasons.client = Some((kind, until_ms));
        });
    }

    /// CLIENT UNPAUSE.
    pub fn end(&self) {
        self.change(|reasons| reasons.client = None);
    }

    /// Holds commands back until everybody who has called this for the purpose has called [`Pause::release`]. Once the
    /// gate was closed after this, nothing that is held back runs any more.
    pub fn hold(&self, purpose: PauseFor, kind: PauseKind) {
        self.change(|reasons| {
            let held = &mut reasons.own[purpose as usize];
            *held = Some((held.map_or(kind, |(old, _)| old.max(kind)), u64::MAX));
            reasons.holders[purpose as usize] += 1;
        });
    }

    /// Ends what [`Pause::hold`] began. The cores are to be told.
    pub fn release(&self, purpose: PauseFor) {
        self.change(|reasons| {
            reasons.holders[purpose as usize] -= 1;
            if reasons.holders[purpose as usize] == 0 {
                reasons.own[purpose as usize] = None;
            }
        });
    }

    /// Holds commands back for one purpose, until that ends.
    pub fn hold_for(&self, purpose: PauseFor, kind: PauseKind) {
        self.hold_until(purpose, kind, u64::MAX);
    }

    /// As [`Pause::hold_for`], but then it ends in any case.
    pub fn hold_until(&self, purpose: PauseFor, kind: PauseKind, until_ms: u64) {
        self.change(|reasons| reasons.own[purpose as usize] = Some((kind, until_ms)));
    }

    pub fn release_from(&self, purpose: PauseFor) {
        self.change(|reasons| reasons.own[purpose as usize] = None);
    }

    /// Why the server itself holds something back, if it does.
    pub fn purpose(&self) -> Option<PauseFor> {
        let own = self.reasons.lock().own;
        PauseFor::ALL.into_iter().find(|purpose| own[*purpose as usize].is_some())
    }

    /// Whether the server holds something back for a purpose.
    pub fn is_for(&self, purpose: PauseFor, now_ms: u64) -> bool {
        self.reasons.lock().own[purpose as usize].is_some_and(|(_, until)| until >= now_ms)
    }

    fn change(&self, change: impl FnOnce(&mut Reasons)) {
        let mut reasons = self.reasons.lock();
        change(&mut reasons);
        let latest = |reason: Option<(PauseKind, u64)>| reason.map_or(0, |(_, until)| until);
        let until = reasons.own.into_iter().map(latest).fold(latest(reasons.client), u64::max);
        self.until_ms.store(until, Ordering::Relaxed);
    }

    /// Until when, if commands are held back now; in that millisecond they still are, so that
    /// nobody waits for less than was asked.
    #[inline]
    pub fn until(&self, now_ms: u64) -> Option<u64> {
        let until = self.until_ms.load(Ordering::Relaxed);
        (until >= now_ms && until != 0).then_some(until)
    }

    /// What is held back now.
    pub fn kind(&self, now_ms: u64) -> Option<PauseKind> {
        self.until(now_ms)?;
        let reasons = self.reasons.lock();
        let own = reasons.own.into_iter();
        own.chain([reasons.client])
            .flatten()
            .filter(|(_, until)| *until >= now_ms)
            .map(|(kind, _)| kind)
            .max()
    }

    /// Until when CLIENT PAUSE holds commands back.
    pub fn of_client(&self, now_ms: u64) -> Option<u64> {
        self.reasons.lock().client.map(|(_, until)| until).filter(|until| *until >= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_unpauses_clients_does_not_disturb_the_server() {
        let pause = Pause::default();
        pause.begin(PauseKind::All, 100, 10);
        pause.hold(PauseFor::Slots, PauseKind::Write);
        assert_eq!(pause.kind(50), Some(PauseKind::All));
        pause.end();
        assert_eq!(pause.kind(500), Some(PauseKind::Write));
        pause.begin(PauseKind::All, 100, 10);
        pause.release(PauseFor::Slots);
        assert_eq!((pause.kind(100), pause.until(101)), (Some(PauseKind::All), None));
    }

    /// Slots went to two nodes at once. When the first had them, writes to the others went on, and were lost.
    #[test]
    fn who_is_done_first_does_not_end_the_pause_of_others() {
        let pause = Pause::default();
        pause.hold(PauseFor::Slots, PauseKind::Write);
        pause.hold(PauseFor::Slots, PauseKind::Write);
        pause.release(PauseFor::Slots);
        assert_eq!(pause.kind(1), Some(PauseKind::Write));
        pause.release(PauseFor::Slots);
        assert_eq!(pause.kind(1), None);
    }
}
