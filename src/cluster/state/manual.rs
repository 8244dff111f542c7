//! Failovers that an operator orders while the primary is well: nothing that was acknowledged is lost.
//!
//! The replica asks its primary to hold writes back. That one does, and says how far its log has come; the
//! replica follows it to there and then has itself elected. If that does not come about in time, all goes on
//! as before. `FORCE` does without the primary, `TAKEOVER` also without the votes.

use super::{AdminError, Cluster, Output};
use crate::cluster::message::{Beat, Body, Header, MessageFlags, NodeFlags};
use crate::cluster::node::NodeKey;
use crate::cluster::settings::Millis;

/// Writes are held back for so many times as long as the failover may take: the replica may have been elected in the last
/// moment, and what clients write here before that is heard of the new primary never gets. Valkey's go on at once.
const PAUSE_FACTOR: Millis = 2;

/// How often a primary is asked that does not answer: who has just started may have no connection to it yet.
const ASK_AGAIN: Millis = 500;

/// What CLUSTER FAILOVER asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverOrder {
    Agreed,
    Force,
    /// As `Force`, by the primary, which is about to end.
    Inherit,
    Takeover,
}

/// This node's part in such a failover.
#[derive(Debug)]
pub(super) struct ManualFailover {
    /// When it is given up.
    until: Millis,
    part: Part,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// To take over, once the primary has said how far its log is, for which it was last asked then.
    WaitsForOffset { asked: Millis },
    /// To take over, once this node has come as far.
    Catches(u64),
    /// To take over now.
    Ready,
    /// To give way to a replica. Writes are held back since the log was so long.
    GivesWay { to: NodeKey, paused_at: Option<u64> },
}

impl Cluster {
    /// CLUSTER FAILOVER, which is for replicas.
    pub fn fail_over(&mut self, now: Millis, order: FailoverOrder) -> Result<(), AdminError> {
        self.now = now;
        if self.myself().is_primary() {
            return Err(AdminError::FailoverOfPrimary);
        }
        let primary = self.myself().replica_of.ok_or(AdminError::PrimaryUnknown)?;
        let node = self.node(primary);
        let is_up = !node.is(NodeFlags::FAIL) && node.link.is_some();
        if order == FailoverOrder::Agreed && !is_up {
            return Err(AdminError::PrimaryDown);
        }
        self.end_manual_failover();
        self.election = None;
        let part = match order {
            FailoverOrder::Agreed => Part::WaitsForOffset { asked: now },
            _ => Part::Ready,
        };
        let until = now + self.settings.manual_failover_timeout;
        self.manual_failover = Some(ManualFailover { until, part });
        match order {
            FailoverOrder::Agreed => {
                tracing::info!("Manual failover user request accepted.");
                self.ask_for_pause();
            }
            FailoverOrder::Force => tracing::info!("Forced failover user request accepted."),
            FailoverOrder::Inherit => tracing::info!("Forced failover primary request accepted."),
            FailoverOrder::Takeover => {
                tracing::info!("Taking over the primary (user request).");
                self.current_epoch = self.max_epoch() + 1;
                self.promote(self.current_epoch);
            }
        }
        Ok(())
    }

    fn ask_for_pause(&mut self) {
        let primary = self.myself().replica_of;
        if let Some(link) = primary.and_then(|primary| self.node(primary).link) {
            let message = self.message(Body::MfStart);
            self.send(link, &message);
        }
    }

    /// Whether this node is to be elected though its primary is well.
    pub(super) fn may_replace_by_order(&self) -> bool {
        self.manual_failover.as_ref().is_some_and(|failover| failover.part == Part::Ready)
    }

    /// One of this node's replicas wants to take over.
    pub(super) fn received_mf_start(&mut self, replica: NodeKey) {
        if self.node(replica).replica_of != Some(self.myself) {
            return;
        }
        let part = self.manual_failover.as_ref().map(|failover| failover.part);
        // Whoever asks again has not heard the answer; writes are held back all the time.
        if !matches!(part, Some(Part::GivesWay { to, .. }) if to == replica) {
            self.end_manual_failover();
        }
        tracing::info!("Manual failover requested by replica {}.", self.node(replica));
        let most = self.settings.manual_failover_timeout * PAUSE_FACTOR;
        let part = Part::GivesWay { to: replica, paused_at: None };
        self.manual_failover = Some(ManualFailover { until: self.now + most, part });
        self.outputs.push(Output::HoldWrites { most });
    }

    /// The engine holds writes back; its log ends at `offset`.
    pub fn writes_are_held(&mut self, now: Millis, offset: u64) {
        self.now = now;
        self.engine.offset = offset;
        let Some(ManualFailover { part: Part::GivesWay { to, paused_at }, .. }) =
            &mut self.manual_failover
        else {
            return;
        };
        *paused_at = Some(offset);
        let to = *to;
        self.tell_paused(to);
    }

    /// Whether messages are to say that writes are held back at the offset that they name.
    pub(super) fn has_paused(&self) -> bool {
        let part = self.manual_failover.as_ref().map(|failover| failover.part);
        matches!(part, Some(Part::GivesWay { paused_at: Some(_), .. }))
    }

    /// How long the log was that `successor` had to have before it could take over from this node, if that has gone in
    /// an orderly way: it has said that it had all. Others may have held this node for failed meanwhile, and elected it
    /// with less.
    pub(super) fn handed_over_to(&self, successor: NodeKey) -> Option<u64> {
        let said = self.node(successor).repl_offset;
        match self.manual_failover.as_ref()?.part {
            Part::GivesWay { to, paused_at } if to == successor && self.is_ok() => {
                paused_at.filter(|offset| said >= *offset)
            }
            _ => None,
        }
    }

    fn tell_paused(&mut self, replica: NodeKey) {
        if let Some(link) = self.node(replica).link {
            self.send_beat(link, Beat::Ping);
        }
    }

    /// Every message of a primary that holds writes back says how far its log is.
    pub(super) fn note_paused_primary(&mut self, sender: NodeKey, header: &Header) {
        let is_paused = header.message_flags.any(MessageFlags::PAUSED);
        if !is_paused || self.myself().replica_of != Some(sender) {
            return;
        }
        let (Some(failover), offset) = (&mut self.manual_failover, header.repl_offset) else {
            return;
        };
        let is_news = match failover.part {
            Part::WaitsForOffset { .. } => true,
            // What is no write still goes into the log: that slots begin to move, say. This node may be past the first word.
            Part::Catches(said) => offset > said,
            Part::Ready | Part::GivesWay { .. } => false,
        };
        if is_news {
            tracing::info!(
                "Received replication offset for paused primary manual failover: {offset}"
            );
            failover.part = Part::Catches(offset);
        }
    }

    /// Notices that this node has caught up with its primary, or that the time is over.
    pub(super) fn watch_manual_failover(&mut self) {
        let (now, offset) = (self.now, self.engine.offset);
        let Some(failover) = &mut self.manual_failover else { return };
        if now > failover.until {
            tracing::warn!("Manual failover timed out.");
            self.end_manual_failover();
        } else if failover.part == Part::Catches(offset) {
            tracing::info!("All primary replication stream processed, manual failover can start.");
            failover.part = Part::Ready;
        } else if let Part::WaitsForOffset { asked } = &mut failover.part
            && now - *asked >= ASK_AGAIN
        {
            *asked = now;
            self.ask_for_pause();
        }
    }

    /// A ping may be lost, and with it the word that writes are held back.
    pub(super) fn remind_of_pause(&mut self) {
        let part = self.manual_failover.as_ref().map(|failover| failover.part);
        if let Some(Part::GivesWay { to, paused_at: Some(_) }) = part {
            self.tell_paused(to);
        }
    }

    pub(super) fn end_manual_failover(&mut self) {
        let ended = self.manual_failover.take();
        if ended.is_some_and(|failover| matches!(failover.part, Part::GivesWay { .. })) {
            self.outputs.push(Output::ReleaseWrites);
        }
    }
}
