//! The task of a subscription. It owns the set of channels and keeps each subscribed on its node.
//!
//! ```text
//! Waiting -> Requested -> Active
//!    ^-----------+-----------+     a failure, a refusal or a slot move
//! ```
//!
//! # Invariants
//! - A channel that is `Requested` or `Active` is in the link to its node, and in no other link.
//! - If a channel is `Waiting`, a retry is scheduled.
//! - Every channel is committed, or belongs to a call that waits for its confirmation.

use std::collections::{HashMap, HashSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::channel::{CHANNELS_MAX, Channel};
use super::handle::{Action, Change};
use super::link::{Link, LinkEvent, RequestId};
use super::outbox::Outbox;
use crate::addr::NodeAddr;
use crate::error::{Error, Result, ServerError};
use crate::events::TopologyEvent;
use crate::node::Backoff;
use crate::protocol::error_text;
use crate::topology::Kind;
use crate::topology::hints::Hint;
use crate::view::Core;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum number of calls that wait for confirmations. Further calls stay in their queue.
const CALLS_MAX: usize = 1024;
/// The error codes after which a subscribe command is sent again.
const RETRIED_ERRORS: [&str; 7] =
    ["ASK", "BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MOVED", "TRYAGAIN"];

pub(super) struct SubscriptionTask {
    core: Arc<Core>,
    outbox: Outbox,
    entries: HashMap<Channel, Entry>,
    links: VecDeque<Link>,
    /// The node for the channels and patterns that have no slot.
    home: Option<NodeAddr>,
    calls: Vec<Call>,
    last_request: RequestId,
    backoff: Backoff,
    retry_at: Option<Instant>,
    /// When a channel last became `Waiting`.
    failed_at: Instant,
}

#[derive(Default)]
struct Entry {
    state: State,
    /// Whether a call that added the channel has succeeded.
    is_committed: bool,
    /// The node that last confirmed the channel.
    confirmed_by: Option<NodeAddr>,
    /// The owner according to the topology when it was last checked. It differs from the channel's
    /// node after a redirection.
    routed_to: Option<NodeAddr>,
    redirects: u32,
}

#[derive(Default)]
enum State {
    #[default]
    Waiting,
    Requested(NodeAddr, RequestId),
    /// Confirmed by this node at this time.
    Active(NodeAddr, Instant),
}

/// A call that adds channels and waits for their confirmations.
struct Call {
    change: Change,
    unconfirmed: HashSet<Channel>,
}

enum Progress {
    Link(NodeAddr, Result<LinkEvent, Arc<str>>),
    /// The caller of the call with this index no longer waits.
    Cancelled(usize),
}

impl SubscriptionTask {
    pub(super) fn new(core: Arc<Core>, outbox: Outbox) -> Self {
        Self {
            core,
            outbox,
            entries: HashMap::new(),
            links: VecDeque::new(),
            home: None,
            calls: Vec::new(),
            last_request: 0,
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            retry_at: None,
            failed_at: Instant::now(),
        }
    }

    /// Runs until the subscription is dropped or the client is closed.
    pub(super) async fn run(mut self, mut changes: mpsc::Receiver<Change>) {
        let mut topology = self.core.events.subscribe();
        loop {
            self.links.retain(|link| !link.channels.is_empty());
            let (retry_at, accepts_calls) = (self.retry_at, self.calls.len() < CALLS_MAX);
            let retry = async {
                match retry_at {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let may_read = self.outbox.has_room(!self.calls.is_empty());
            tokio::select! {
                () = self.outbox.closed() => return,
                () = self.outbox.drained(), if !may_read => {}
                // `select!` chooses at random, and a call after the drop must fail.
                Some(change) = changes.recv(), if accepts_calls => match self.outbox.is_closed() {
                    true => return,
                    false => self.apply(change),
                },
                Some(event) = topology.next() => self.follow_topology(&event),
                () = retry => self.retry(),
                progress = poll_fn(|cx| {
                    poll_progress(&mut self.links, &mut self.calls, may_read, cx)
                }) => {
                    match progress {
                        Progress::Link(node, Ok(event)) => self.handle_event(&node, event),
                        Progress::Link(node, Err(reason)) => self.handle_failure(&node, &reason),
                        Progress::Cancelled(index) => self.finish(index, Err(Error::Closed)),
                    }
                }
            }
        }
    }

    fn apply(&mut self, change: Change) {
        match change.action {
            Action::Add => self.add(change),
            Action::Remove => {
                for channel in &change.channels {
                    self.remove(channel);
                    // A call that waits for the channel counts as having come first.
                    for call in &mut self.calls {
                        call.change.channels.remove(channel);
                    }
                    self.settle(channel, None);
                }
                let _ = change.reply.send(Ok(None));
            }
        }
    }

    fn add(&mut self, change: Change) {
        let new = change.channels.iter().filter(|it| !self.entries.contains_key(it)).count();
        if self.entries.len() + new > CHANNELS_MAX {
            let message = format!("a subscription is limited to {CHANNELS_MAX} channels");
            let _ = change.reply.send(Err(Error::Config(message)));
            return;
        }
        let mut unconfirmed = HashSet::new();
        for channel in &change.channels {
            match self.entries.get(channel).map(|entry| &entry.state) {
                Some(State::Active(..)) => continue,
                Some(_) => {}
                None => {
                    self.entries.insert(channel.clone(), Entry::default());
                    self.assign(channel);
                }
            }
            unconfirmed.insert(channel.clone());
        }
        let is_done = unconfirmed.is_empty();
        self.calls.push(Call { change, unconfirmed });
        if is_done {
            self.finish(self.calls.len() - 1, Ok(None));
        }
    }

    fn remove(&mut self, channel: &Channel) {
        self.detach(channel);
        self.entries.remove(channel);
    }

    /// Records that no call needs to wait for `channel` any longer, and finishes those that can.
    fn settle(&mut self, channel: &Channel, node: Option<&NodeAddr>) {
        for index in (0..self.calls.len()).rev() {
            let unconfirmed = &mut self.calls[index].unconfirmed;
            if unconfirmed.remove(channel) && unconfirmed.is_empty() {
                self.finish(index, Ok(node.cloned()));
            }
        }
    }

    /// Replies to a call. Commits its channels if it succeeded, and otherwise removes those that
    /// only this call wanted.
    fn finish(&mut self, index: usize, result: Result<Option<NodeAddr>>) {
        let Change { channels, reply, .. } = self.calls.swap_remove(index).change;
        let is_ok = result.is_ok();
        let has_succeeded = reply.send(result).is_ok() && is_ok;
        for channel in &channels {
            let Some(entry) = self.entries.get_mut(channel) else { continue };
            entry.is_committed |= has_succeeded;
            let is_wanted = |call: &Call| call.change.channels.contains(channel);
            if !entry.is_committed && !self.calls.iter().any(is_wanted) {
                self.remove(channel);
            }
        }
    }

    /// Subscribes to a waiting channel on its owner according to the topology.
    fn assign(&mut self, channel: &Channel) {
        match self.owner(channel) {
            Ok(node) => {
                let Some(entry) = self.entries.get_mut(channel) else { return };
                (entry.routed_to, entry.redirects) = (Some(node.clone()), 0);
                self.request(channel, node);
            }
            Err(error) => {
                if matches!(error, Error::SlotNotCovered(_)) {
                    self.core.hints.raise(Hint::Uncovered);
                }
                self.fail(channel, &error_text(error));
            }
        }
    }

    fn owner(&mut self, channel: &Channel) -> Result<NodeAddr> {
        let view = self.core.view.load();
        if let Some(slot) = channel.slot() {
            return view.owner(slot).cloned().ok_or(Error::SlotNotCovered(slot));
        }
        // Every node of a cluster receives these messages, so keep the node until it leaves.
        let is_cluster = view.snapshot.kind() == Kind::Cluster;
        let is_known = |addr: &NodeAddr| view.snapshot.nodes().iter().any(|it| it.addr == *addr);
        let home = match self.home.take().filter(|home| is_cluster && is_known(home)) {
            Some(home) => home,
            None => view.any_primary(None)?.addr().clone(),
        };
        Ok(self.home.insert(home).clone())
    }

    fn request(&mut self, channel: &Channel, node: NodeAddr) {
        let handle = match self.core.redirect_target(&node) {
            Ok(handle) => handle,
            Err(error) => return self.fail(channel, &error_text(error)),
        };
        let Some(entry) = self.entries.get_mut(channel) else { return };
        self.last_request += 1;
        entry.state = State::Requested(node.clone(), self.last_request);
        let index = self.link_to(&node).unwrap_or_else(|| {
            self.links.push_back(Link::new(handle, &self.core.config));
            self.links.len() - 1
        });
        self.links[index].subscribe(channel, self.last_request);
    }

    fn link_to(&self, node: &NodeAddr) -> Option<usize> {
        self.links.iter().position(|link| link.node.addr() == node)
    }

    /// Takes a channel out of its link and makes it `Waiting`. Returns its previous state.
    fn detach(&mut self, channel: &Channel) -> State {
        self.links.iter_mut().for_each(|link| link.unsubscribe(channel));
        let entry = self.entries.get_mut(channel);
        entry.map(|entry| std::mem::take(&mut entry.state)).unwrap_or_default()
    }

    /// Detaches a channel, and reports a gap if the reader expects its messages.
    fn interrupt(&mut self, channel: &Channel, reason: &Arc<str>) {
        self.detach(channel);
        if self.entries.get(channel).is_some_and(|entry| entry.confirmed_by.is_some()) {
            self.outbox.gap(reason);
        }
    }

    /// Interrupts a channel and schedules a retry.
    fn fail(&mut self, channel: &Channel, reason: &Arc<str>) {
        self.interrupt(channel, reason);
        let now = Instant::now();
        if self.retry_at.is_none() {
            // Reset the backoff only after a quiet period, to avoid a reconnect loop.
            if now - self.failed_at >= 2 * BACKOFF_MAX {
                self.backoff.reset();
            }
            self.retry_at = Some(now + self.backoff.next_delay());
        }
        self.failed_at = now;
    }

    fn retry(&mut self) {
        self.retry_at = None;
        self.outbox.allow_repetition();
        for channel in self.channels_where(|state| matches!(state, State::Waiting)) {
            self.assign(&channel);
        }
    }

    fn channels_where(&self, predicate: impl Fn(&State) -> bool) -> Vec<Channel> {
        let entries = self.entries.iter().filter(|(_, entry)| predicate(&entry.state));
        entries.map(|(channel, _)| channel.clone()).collect()
    }

    fn follow_topology(&mut self, event: &TopologyEvent) {
        // Redirections also move slots. They must not restart the attempts that caused them,
        // because nodes that disagree would then cause a loop without backoff.
        let is_new_topology = match event {
            TopologyEvent::Down { .. } | TopologyEvent::Up { .. } => return,
            TopologyEvent::SlotsMoved(_) => false,
            _ => true,
        };
        let affected = |state: &State| match state {
            State::Waiting => false,
            State::Requested(..) => is_new_topology,
            State::Active(..) => true,
        };
        for channel in self.channels_where(affected) {
            self.move_if_needed(&channel);
        }
        if is_new_topology && self.retry_at.is_some() {
            self.retry();
        }
    }

    /// Moves a channel if the topology has assigned it to another node. Returns `true` if it did.
    fn move_if_needed(&mut self, channel: &Channel) -> bool {
        let Ok(owner) = self.owner(channel) else { return false };
        let Some(entry) = self.entries.get_mut(channel) else { return false };
        let is_new = entry.routed_to.replace(owner.clone()).as_ref() != Some(&owner);
        let has_moved = is_new && entry.state.node() != Some(&owner);
        if has_moved {
            let is_cluster = self.core.view.load().snapshot.kind() == Kind::Cluster;
            let reason = match (is_cluster, channel.slot()) {
                (false, _) => "the primary changed",
                (true, Some(_)) => "the slot moved",
                (true, None) => "the node left the cluster",
            };
            self.interrupt(channel, &reason.into());
            self.assign(channel);
        }
        has_moved
    }

    fn handle_failure(&mut self, node: &NodeAddr, reason: &Arc<str>) {
        self.home.take_if(|home| home == node);
        if self.core.config.uses_sentinel() {
            self.core.hints.raise(Hint::Sentinel);
        }
        let Some(link) = self.link_to(node).and_then(|it| self.links.remove(it)) else { return };
        link.node.info.health.request_heartbeat();
        link.channels.iter().for_each(|channel| self.fail(channel, reason));
    }

    fn handle_event(&mut self, node: &NodeAddr, event: LinkEvent) {
        let (LinkEvent::Message(channel, _)
        | LinkEvent::Reply(channel, ..)
        | LinkEvent::Ended(channel)) = &event;
        let Some(entry) = self.entries.get(channel) else { return };
        match (event, &entry.state) {
            (LinkEvent::Message(_, message), State::Active(on, _)) if on == node => {
                self.outbox.message(message);
            }
            (LinkEvent::Reply(channel, id, result), State::Requested(_, sent)) if id == *sent => {
                match result {
                    Ok(()) => self.handle_confirmation(&channel, node),
                    Err(error) => self.handle_refusal(&channel, node, error),
                }
            }
            (LinkEvent::Ended(channel), State::Active(on, since)) if on == node => {
                // Skip the backoff only after a long-lived subscription, to avoid a loop.
                let (was_stable, reason) =
                    (since.elapsed() >= BACKOFF_MAX, "the slot moved".into());
                self.forget(&channel);
                if was_stable {
                    self.interrupt(&channel, &reason);
                    self.assign(&channel);
                } else {
                    self.fail(&channel, &reason);
                }
            }
            // The channel has been removed or moved since the server sent this.
            _ => {}
        }
    }

    /// Takes a channel that the server does not have out of its link, without a command.
    fn forget(&mut self, channel: &Channel) {
        for link in &mut self.links {
            link.channels.remove(channel);
        }
    }

    fn handle_confirmation(&mut self, channel: &Channel, node: &NodeAddr) {
        // The topology may have changed while the command was in flight.
        if self.move_if_needed(channel) {
            return;
        }
        let Some(entry) = self.entries.get_mut(channel) else { return };
        entry.state = State::Active(node.clone(), Instant::now());
        match entry.confirmed_by.replace(node.clone()) {
            Some(previous) if previous != *node => self.outbox.moved(node),
            _ => self.outbox.allow_repetition(),
        }
        self.settle(channel, Some(node));
    }

    fn handle_refusal(&mut self, channel: &Channel, node: &NodeAddr, error: ServerError) {
        self.forget(channel);
        let Some(entry) = self.entries.get_mut(channel) else { return };
        if let Some((slot, target)) = error.redirection(node).filter(|_| error.code() == "MOVED") {
            self.core.hints.record_moved(slot, target.clone());
            if channel.slot().is_none() {
                // Only a node that has left the cluster redirects such a channel.
                self.home = Some(target.clone());
            }
            entry.redirects += 1;
            return match entry.redirects <= self.core.config.redirects_max {
                true => self.request(channel, target),
                false => self.fail(channel, &"too many redirections".into()),
            };
        }
        if let Some(index) = self.link_to(node).filter(|_| error.is_slot_not_served()) {
            self.core.hints.raise(Hint::Uncovered);
            self.links[index].node.info.health.request_heartbeat();
        }
        // A committed channel reports a gap and keeps trying, even if it is refused.
        self.fail(channel, &error_text(&error));
        if !RETRIED_ERRORS.contains(&error.code()) {
            while let Some(index) =
                self.calls.iter().position(|it| it.unconfirmed.contains(channel))
            {
                self.finish(index, Err(Error::Server(error.clone())));
            }
        }
    }
}

impl State {
    fn node(&self) -> Option<&NodeAddr> {
        match self {
            State::Waiting => None,
            State::Requested(node, _) | State::Active(node, _) => Some(node),
        }
    }
}

fn poll_progress(
    links: &mut VecDeque<Link>,
    calls: &mut [Call],
    may_read: bool,
    cx: &mut Context<'_>,
) -> Poll<Progress> {
    let is_cancelled = |call: &mut Call| call.change.reply.poll_closed(cx).is_ready();
    if let Some(index) = calls.iter_mut().position(is_cancelled) {
        return Poll::Ready(Progress::Cancelled(index));
    }
    for index in 0..links.len() {
        if let Poll::Ready(result) = links[index].poll(may_read, cx) {
            let node = links[index].node.addr().clone();
            // Start with the next link next time, so that a busy node cannot starve the others.
            links.rotate_left(index + 1);
            return Poll::Ready(Progress::Link(node, result));
        }
    }
    Poll::Pending
}
