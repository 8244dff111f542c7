//! The end of the server: by a signal, or by SHUTDOWN.
//!
//! A signal only leaves a request, which the cron of the first core carries out. So it waits for a
//! script that runs there, and SHUTDOWN ABORT can take it back until then.
//!
//! First writes are held back, and replicas get time to catch up (`shutdown-timeout`); that can be taken back, too.
//! With `FAILOVER` one of them is then told to take over, in Valkey's words, and is waited for in the same time.
//! Then the data are saved, and the loops are told to stop.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use parking_lot::Mutex;
use signal_hook::consts::{SIGALRM, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

use super::{PauseFor, PauseKind, Server};
use crate::cluster::state::Cluster;
use crate::config::ShutdownFlags;
use crate::crash;
use crate::dispatch::Work;
use crate::persistence::save::clear_away;
use crate::replication::{Replica, ReplicaState};
use crate::session::Message;
use crate::sys::{process, unix_ms};

/// No signal has this number.
const NONE: i32 = 0;

/// Told if the server goes on after all.
type Failed = Box<dyn FnOnce(&Server) + Send>;

/// What has asked for the end, and what it waits for.
#[derive(Debug, Default)]
pub struct Shutdown {
    signal: AtomicI32,
    waiting: Mutex<Option<Waiting>>,
}

/// An end that waits for replicas.
struct Waiting {
    flags: ShutdownFlags,
    /// Unix milliseconds.
    deadline_ms: u64,
    /// Nothing is written any more, so the end of the log is known.
    is_still: bool,
    /// A replica was told to take over.
    has_heir: bool,
    failed: Vec<Failed>,
}

impl fmt::Debug for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Waiting({:?}, {})", self.flags, self.deadline_ms)
    }
}

impl Shutdown {
    /// Whether a signal has asked for the end and nobody has looked at it yet.
    pub fn is_asked(&self) -> bool {
        self.signal.load(Ordering::Relaxed) != NONE
    }

    /// Takes the request of a signal back. `false`: there is none.
    fn forget_signal(&self) -> bool {
        self.signal.swap(NONE, Ordering::Relaxed) != NONE
    }

    /// Until when the end waits for replicas, if it does.
    pub fn deadline_ms(&self) -> Option<u64> {
        self.waiting.lock().as_ref().map(|waiting| waiting.deadline_ms)
    }
}

/// How the end has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The loops are told.
    Begun,
    /// As soon as replicas have everything and the data are saved; if that fails, the server goes on.
    Later,
    Refused,
}

impl Server {
    /// Ends the server if a signal asked for it or replicas have caught up: for the cron of the first core.
    pub fn heed_shutdown(&self) {
        if self.shutdown.is_asked() && self.shutdown.deadline_ms().is_none() {
            let flags = match self.shutdown.signal.swap(NONE, Ordering::Relaxed) {
                SIGINT => self.config.shutdown_on_sigint.get(),
                _ => self.config.shutdown_on_sigterm.get(),
            };
            self.shut_down(flags, "", |_| {});
        }
        let mut waiting = self.shutdown.waiting.lock();
        let is_over = |waiting: &mut Waiting| {
            if waiting.deadline_ms <= unix_ms() {
                // Some replicas lack something. One that does not can take over all the same.
                self.hands_over(waiting);
                return true;
            }
            waiting.has_heir && !self.is_voting_primary()
                || waiting.is_still && self.lagging_replicas() == 0 && !self.hands_over(waiting)
        };
        if let Some(Waiting { flags, failed, .. }) = waiting.take_if(is_over) {
            drop(waiting);
            self.save_and_end(flags, failed);
        }
    }

    /// Begins the end. `by` says who wants it, if that is a client. `failed` is told if the server goes on, since it
    /// cannot save or somebody has changed his mind.
    pub fn shut_down(
        &self,
        flags: ShutdownFlags,
        by: &str,
        failed: impl FnOnce(&Server) + Send + 'static,
    ) -> End {
        let mut waiting = self.shutdown.waiting.lock();
        if let Some(waiting) = &mut *waiting {
            // It is as good as his own.
            waiting.failed.push(Box::new(failed));
            return End::Later;
        }
        tracing::info!("User requested shutdown...{by}");
        let is_forced = flags.has(ShutdownFlags::FORCE);
        if flags.has(ShutdownFlags::SAFE) && self.is_voting_primary() {
            let fate = if is_forced { "Exit anyway." } else { "Can't exit." };
            tracing::warn!(
                "This is a voting primary. Shutting down may cause the cluster to go down. {fate}"
            );
            if !is_forced {
                tell_of_refusal();
                return End::Refused;
            }
        }
        let patience_ms = self.config.shutdown_timeout.get() as u64 * 1000;
        let has_replicas = !self.replication.replicas().is_empty();
        if flags.has(ShutdownFlags::NOW) || patience_ms == 0 || !has_replicas {
            drop(waiting);
            if flags.has(ShutdownFlags::FAILOVER) && self.is_voting_primary() {
                self.name_heir();
            }
            return self.save_and_end(flags, vec![Box::new(failed)]);
        }
        let deadline_ms = unix_ms() + patience_ms;
        let failed: Vec<Failed> = vec![Box::new(failed)];
        *waiting = Some(Waiting { flags, deadline_ms, is_still: false, has_heir: false, failed });
        drop(waiting);
        self.pause.hold_for(PauseFor::Shutdown, PauseKind::Write);
        // Whoever is about to write has done so once the gate was closed.
        let work = Work::new(|core| core.with_gate(|core| core.server.await_replicas()));
        self.post(0, Message::Work(work));
        End::Later
    }

    /// Nothing is written any more: has replicas say when they have everything.
    fn await_replicas(&self) {
        if let Some(waiting) = &mut *self.shutdown.waiting.lock() {
            waiting.is_still = true;
            if self.lagging_replicas() > 0 {
                tracing::info!("Waiting for replicas before shutting down.");
                self.replication.ask_how_far();
            }
        }
    }

    /// Whether this node still has slots that a replica is to have. It is told to take over, once.
    fn hands_over(&self, waiting: &mut Waiting) -> bool {
        if !waiting.flags.has(ShutdownFlags::FAILOVER) || !self.is_voting_primary() {
            return false;
        }
        waiting.has_heir = waiting.has_heir || self.name_heir();
        waiting.has_heir
    }

    /// Tells a replica that has everything to take over. `false`: there is none.
    fn name_heir(&self) -> bool {
        let end = self.oplog.end();
        let replicas = self.replication.replicas();
        // Who does not say which node it is does not understand the order either, and would stumble over it.
        let is_old = replicas.iter().any(|replica| replica.node.is_none());
        let is_whole = |replica: &&Arc<Replica>| {
            replica.state() == ReplicaState::Online && replica.acked() == end
        };
        let heir = replicas.iter().find(is_whole).and_then(|replica| replica.node);
        let Some(heir) = heir.filter(|_| !is_old) else {
            let why = match is_old {
                true => {
                    "Unable to perform auto failover on shutdown since there are legacy replicas."
                }
                false => "Unable to find a replica to perform the auto failover on shutdown.",
            };
            tracing::warn!("{why}");
            return false;
        };
        tracing::info!("Perform auto failover to replica {heir} on shutdown.");
        self.replication.hand_over_to(heir);
        true
    }

    /// Replicas that have not said that they have everything.
    fn lagging_replicas(&self) -> usize {
        let end = self.oplog.end();
        self.replication.replicas().iter().filter(|replica| replica.acked() != end).count()
    }

    /// SHUTDOWN ABORT. `false`: the server is not about to end, or cannot be held back.
    pub fn abort_shutdown(&self) -> bool {
        let waiting = self.shutdown.waiting.lock().take();
        let Some(Waiting { failed, .. }) = waiting else { return self.shutdown.forget_signal() };
        self.go_on(failed);
        true
    }

    /// The server does not end after all.
    fn go_on(&self, failed: Vec<Failed>) {
        self.end_pause(PauseFor::Shutdown);
        failed.into_iter().for_each(|failed| failed(self));
    }

    /// The last steps, whatever replicas have.
    fn save_and_end(&self, flags: ShutdownFlags, failed: Vec<Failed>) -> End {
        self.tell_of_replicas();
        let is_forced = flags.has(ShutdownFlags::FORCE);
        let is_loading = !self.has_complete_data();
        let aof = &self.persistence.aof;
        if self.config.appendonly.get() && !is_loading && aof.is_writing_first_base() {
            // Nothing could be loaded from what there is of the file.
            let fate = if is_forced { ". Exit anyway." } else { ", can't exit." };
            tracing::warn!("Writing initial AOF{fate}");
            if !is_forced {
                tell_of_refusal();
                self.go_on(failed);
                return End::Refused;
            }
        }
        let wants_save = flags.has(ShutdownFlags::SAVE)
            || !flags.has(ShutdownFlags::NOSAVE) && !self.config.save.get().is_empty();
        // What is not loaded yet is still in the file, and what is there is not all.
        if !wants_save || is_loading {
            self.end();
            return End::Begun;
        }
        // The final snapshot must not wait for the copy of a slot.
        self.migration.slots.cancel();
        self.save_at_end(move |server, is_saved| {
            if is_saved || is_forced {
                server.end();
                return;
            }
            tracing::warn!("Error trying to save the DB, can't exit.");
            tell_of_refusal();
            server.go_on(failed);
        });
        End::Later
    }

    /// Logs which replicas lack something.
    fn tell_of_replicas(&self) {
        let end = self.oplog.end();
        let replicas = self.replication.replicas();
        for replica in replicas.iter().filter(|replica| replica.acked() != end) {
            tracing::info!(
                "Lagging replica {}:{} reported offset {} behind master, lag={}, state={}.",
                replica.ip,
                replica.port,
                end.saturating_sub(replica.acked()),
                replica.lag_s(),
                replica.state().name()
            );
        }
        if !replicas.is_empty() {
            let count = replicas.len() - self.lagging_replicas().min(replicas.len());
            tracing::info!(
                "{count} of {} replicas are in sync when shutting down.",
                replicas.len()
            );
        }
    }

    fn end(&self) {
        process::notify_stopping(&self.config);
        self.stop();
    }

    /// Whether the cluster may go down without this node.
    fn is_voting_primary(&self) -> bool {
        let me = |cluster: &mut Cluster, _| cluster.node(cluster.my_key()).is_voting();
        self.cluster.as_ref().is_some_and(|cluster| cluster.with(me))
    }
}

fn tell_of_refusal() {
    tracing::warn!("Errors trying to shut down the server. Check the logs for more information.");
}

/// Has SIGTERM and SIGINT end the server. A second SIGINT ends the process at once.
pub(super) fn follow_signals(server: Arc<Server>) -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGALRM])?;
    // A file that may not grow is an error, as is a full disk, and not the end of the process.
    signal_hook::flag::register(SIGXFSZ, Arc::default())?;
    std::thread::Builder::new().name("signals".into()).spawn(move || {
        for signal in signals.forever() {
            if signal == SIGALRM {
                let threads = crash::threads().unwrap_or_default();
                tracing::warn!("Received SIGALRM. The threads:\n{}", threads.trim_end());
                continue;
            }
            let name = if signal == SIGINT { "SIGINT" } else { "SIGTERM" };
            let is_under_way = server.shutdown.is_asked()
                || server.shutdown.deadline_ms().is_some()
                || server.pause.purpose() == Some(PauseFor::Work)
                || server.is_stopping();
            if signal == SIGINT && is_under_way {
                tracing::warn!("You insist... exiting now.");
                clear_away(&server);
                std::process::exit(1);
            }
            tracing::warn!("Received {name} scheduling shutdown...");
            server.shutdown.signal.store(signal, Ordering::Relaxed);
        }
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_is_there_can_be_taken_back() {
        let shutdown = Shutdown::default();
        assert!(!shutdown.forget_signal());
        shutdown.signal.store(SIGTERM, Ordering::Relaxed);
        assert!(shutdown.is_asked());
        assert!(shutdown.forget_signal());
        assert!(!shutdown.is_asked());
        assert!(!shutdown.forget_signal());
    }
}
