//! The connection of a subscription to one node.
//!
//! Each command names one channel, so it has exactly one reply: a confirmation or an error. A link
//! does not reconnect, and does not know about routing.

use std::collections::{HashSet, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::BoxFuture;
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Sleep, sleep};

use super::Message;
use super::channel::{CHANNELS_MAX, Channel, ChannelKind};
use crate::builder::Config;
use crate::error::ServerError;
use crate::net::{ConnectOptions, Connection};
use crate::node::{Grant, NodeHandle, Usage};
use crate::protocol::{error_text, next_value};
use crate::request::Body;
use crate::table::{CommandInfo, known};
use crate::value::Value;

/// A link fails if more commands than this await their reply.
const UNANSWERED_MAX: usize = 4 * CHANNELS_MAX;

pub(super) struct Link {
    pub(super) node: Arc<NodeHandle>,
    /// The channels that are subscribed, or that await their confirmation.
    pub(super) channels: HashSet<Channel>,
    state: State,
    out: BytesMut,
    /// The commands that await their reply, in wire order.
    unanswered: VecDeque<Command>,
    has_sent_sunsubscribe: bool,
    idle_timeout: Duration,
    /// When the last value arrived, or when the link last began to wait for a reply.
    active_at: Instant,
    /// Limits the idle time. It may fire early.
    timer: Pin<Box<Sleep>>,
}

enum State {
    Connecting(BoxFuture<'static, Result<Granted, Arc<str>>>),
    Open { connection: Box<Connection>, revoked: BoxFuture<'static, ()> },
}

type Granted = (Connection, Arc<Grant>);

enum Command {
    Subscribe(Channel, RequestId),
    Unsubscribe(Channel),
    Ping,
}

/// Distinguishes the subscribe commands for a channel that was removed and added again.
pub(super) type RequestId = u64;

pub(super) enum LinkEvent {
    /// A message, and the channel or pattern through which it arrived.
    Message(Channel, Message),
    /// The reply to a subscribe command.
    Reply(Channel, RequestId, Result<(), ServerError>),
    /// The server ended the subscription to a shard channel, because its slot moved.
    Ended(Channel),
}

impl Link {
    /// Creates a link that connects when it is polled.
    pub(super) fn new(node: Arc<NodeHandle>, config: &Arc<Config>) -> Self {
        let connecting = {
            let (node, config, options) = (node.clone(), config.clone(), ConnectOptions::default());
            let usage = Usage::Subscription;
            async move { node.info.connect(node.addr(), &config, options, usage).await }
        };
        Self {
            node,
            channels: HashSet::new(),
            state: State::Connecting(Box::pin(connecting)),
            out: BytesMut::new(),
            unanswered: VecDeque::new(),
            has_sent_sunsubscribe: false,
            idle_timeout: config.unresponsive_after,
            active_at: Instant::now(),
            timer: Box::pin(sleep(config.unresponsive_after)),
        }
    }

    pub(super) fn subscribe(&mut self, channel: &Channel, id: RequestId) {
        self.channels.insert(channel.clone());
        self.queue(Command::Subscribe(channel.clone(), id));
    }

    /// Unsubscribes from `channel`, unless the server has already refused or ended it.
    pub(super) fn unsubscribe(&mut self, channel: &Channel) {
        if self.channels.remove(channel) {
            self.has_sent_sunsubscribe |= channel.kind == ChannelKind::Shard;
            self.queue(Command::Unsubscribe(channel.clone()));
        }
    }

    /// Drives the connection until the next event. After an error, the link must be dropped.
    /// Unless `may_read` is set, it only checks its limit.
    pub(super) fn poll(
        &mut self,
        may_read: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<LinkEvent, Arc<str>>> {
        if self.unanswered.len() > UNANSWERED_MAX {
            return Poll::Ready(Err("too many commands await a reply".into()));
        }
        if !may_read {
            return Poll::Pending;
        }
        loop {
            match self.poll_value(cx)? {
                Poll::Ready(value) => {
                    self.active_at = Instant::now();
                    if let Some(event) = self.handle(value)? {
                        return Poll::Ready(Ok(event));
                    }
                }
                Poll::Pending => {
                    let State::Open { revoked, .. } = &mut self.state else { return Poll::Pending };
                    if revoked.as_mut().poll(cx).is_ready() {
                        return Poll::Ready(Err("the node was replaced".into()));
                    }
                    ready!(self.timer.as_mut().poll(cx));
                    self.handle_timer()?;
                }
            }
        }
    }

    fn queue(&mut self, command: Command) {
        let (info, channel) = command.parts();
        let mut body = Body::new(info);
        channel.iter().for_each(|channel| body.push(&channel.name));
        body.write_frame(&mut self.out);
        if self.unanswered.is_empty() {
            self.active_at = Instant::now();
        }
        self.unanswered.push_back(command);
    }

    /// Connects, writes what the socket accepts, and reads one value.
    fn poll_value(&mut self, cx: &mut Context<'_>) -> Poll<Result<Value, Arc<str>>> {
        let Connection { stream, reader, .. } = match &mut self.state {
            State::Open { connection, .. } => &mut **connection,
            State::Connecting(connecting) => {
                let (connection, grant) = ready!(connecting.as_mut().poll(cx))?;
                let revoked = Box::pin(async move { grant.revoked().await });
                self.state = State::Open { connection: Box::new(connection), revoked };
                self.active_at = Instant::now();
                self.timer.set(sleep(self.idle_timeout));
                return self.poll_value(cx);
            }
        };
        while !self.out.is_empty() {
            match Pin::new(&mut *stream).poll_write(cx, &self.out).map_err(error_text)? {
                Poll::Ready(0) => return Poll::Ready(Err("the socket accepted no data".into())),
                Poll::Ready(written) => self.out.advance(written),
                Poll::Pending => break,
            }
        }
        if !self.unanswered.is_empty() {
            let _ = Pin::new(&mut *stream).poll_flush(cx).map_err(error_text)?;
        }
        pin!(next_value(stream, reader)).poll(cx)
    }

    fn handle_timer(&mut self) -> Result<(), Arc<str>> {
        if self.active_at.elapsed() >= self.idle_timeout {
            if !self.unanswered.is_empty() {
                return Err("the server is not responding".into());
            }
            // No reply is outstanding, so only a `PING` can detect a dead connection.
            self.queue(Command::Ping);
        }
        self.timer.set(sleep(self.idle_timeout.saturating_sub(self.active_at.elapsed())));
        Ok(())
    }

    fn handle(&mut self, value: Value) -> Result<Option<LinkEvent>, Arc<str>> {
        let Value::Push(items) = value else { return self.handle_reply(value) };
        let kind = items.first().and_then(Value::as_str).unwrap_or_default();
        if let Some((channel, message)) = parse_message(kind, &items) {
            return Ok(Some(LinkEvent::Message(channel, message)));
        }
        let name = items.get(1).and_then(Value::as_bytes);
        let is_confirmation = self.unanswered.front().is_some_and(|command| {
            let (info, channel) = command.parts();
            info.name.eq_ignore_ascii_case(kind) && channel.map(|it| &it.name) == name
        });
        if is_confirmation {
            return Ok(match self.unanswered.pop_front() {
                Some(Command::Subscribe(channel, id)) => {
                    Some(LinkEvent::Reply(channel, id, Ok(())))
                }
                _ => None,
            });
        }
        match (kind, name) {
            ("sunsubscribe", Some(name)) => {
                Ok(Some(LinkEvent::Ended(Channel { kind: ChannelKind::Shard, name: name.clone() })))
            }
            _ if kind.ends_with("subscribe") => Err("received an unexpected confirmation".into()),
            _ => Ok(None),
        }
    }

    /// Handles a value that is not a push message.
    ///
    /// The server's own `sunsubscribe` looks like the confirmation of `SUNSUBSCRIBE`. If they cross,
    /// the real reply is a `MOVED` that belongs to no unanswered command.
    fn handle_reply(&mut self, value: Value) -> Result<Option<LinkEvent>, Arc<str>> {
        let Some(command) = self.unanswered.front() else { return Ok(None) };
        let redirected_slot = match &value {
            Value::Error(error) if self.has_sent_sunsubscribe => {
                error.redirection(self.node.addr()).map(|(slot, _)| slot)
            }
            _ => None,
        };
        if redirected_slot.is_some() && redirected_slot != command.parts().1.and_then(Channel::slot)
        {
            return Ok(None);
        }
        match (self.unanswered.pop_front(), value) {
            (Some(Command::Subscribe(channel, id)), Value::Error(error)) => {
                Ok(Some(LinkEvent::Reply(channel, id, Err(error))))
            }
            // Any reply to `PING` shows that the server is alive. If unsubscribing failed, the task
            // discards the messages.
            (Some(Command::Ping), _) | (_, Value::Error(_)) => Ok(None),
            _ => Err("received an unexpected reply".into()),
        }
    }
}

impl Command {
    fn parts(&self) -> (&'static CommandInfo, Option<&Channel>) {
        match self {
            Self::Subscribe(channel, _) => (channel.kind.subscribe_command(), Some(channel)),
            Self::Unsubscribe(channel) => (channel.kind.unsubscribe_command(), Some(channel)),
            Self::Ping => (&known::PING, None),
        }
    }
}

fn parse_message(kind: &str, items: &[Value]) -> Option<(Channel, Message)> {
    let kind = match kind {
        "message" => ChannelKind::Plain,
        "pmessage" => ChannelKind::Pattern,
        "smessage" => ChannelKind::Shard,
        _ => return None,
    };
    let mut fields = items.iter().skip(1).filter_map(|value| value.as_bytes().cloned());
    let pattern = if kind == ChannelKind::Pattern { Some(fields.next()?) } else { None };
    let message = Message { pattern, channel: fields.next()?, payload: fields.next()? };
    let name = message.pattern.as_ref().unwrap_or(&message.channel).clone();
    Some((Channel { kind, name }, message))
}
