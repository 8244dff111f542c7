//! Requests: building commands, batches and transactions, and executing them.

mod atomic;
mod batch;
mod body;
mod command;
mod fanout;
mod pending;
mod pipeline;
mod retry;
mod time;
pub(crate) mod wait;

use std::time::Duration;

pub use atomic::Atomic;
#[cfg(feature = "compat-redis-rs")]
pub(crate) use atomic::execute_transaction;
pub(crate) use atomic::{ExecResult, common_slot, read as read_exec, route as route_slot};
pub use batch::{Batch, Replies, Ticket};
pub(crate) use body::{Body, KeySlot};
pub use command::{Command, Detached, Plain, RawKind, Route};
pub(crate) use fanout::resolve_route;
pub use pending::Pending;
pub(crate) use pipeline::pipeline;
pub(crate) use retry::{Action, RetryState, classify, run_to_completion, send_with_retries};

use crate::error::{Error, Result, ServerError};
use crate::observe::OperationHandle;
use crate::replicas::ReadFrom;
use crate::router::RouteQuery;
use crate::slot::Slot;
use crate::table::{CommandInfo, Flags, KeySpec, first_stream_option, known, lookup};
use crate::value::{Arg, ArgWriter, Value};

/// A command with its arguments and per-request options.
#[derive(Debug, Clone, Default)]
pub(crate) struct Request {
    pub(crate) info: Option<&'static CommandInfo>,
    pub(crate) body: Body,
    /// Whether the caller marked the keys, so that the command table is not used to find them.
    keys_marked: bool,
    /// The byte offset in `body` at which the next option is inserted. `None` appends it.
    options_at: Option<usize>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) idempotent: bool,
    pub(crate) no_retry: bool,
    pub(crate) non_atomic: bool,
    pub(crate) route: Option<Route>,
    pub(crate) read_from: Option<ReadFrom>,
    /// The operation that this request belongs to, for tracing and metrics.
    pub(crate) operation: OperationHandle,
}

impl Request {
    pub(crate) fn new(info: &'static CommandInfo) -> Self {
        // Typed commands mark their own keys.
        Self { info: Some(info), body: Body::new(info), keys_marked: true, ..Self::default() }
    }

    /// Creates a request from a command name. Further whitespace-separated words become arguments.
    pub(crate) fn raw(name: &str) -> Self {
        let mut request = Self::default();
        name.split_ascii_whitespace().for_each(|arg| request.body.push(arg.as_bytes()));
        request
    }

    pub(crate) fn arg(&mut self, arg: impl Arg) {
        arg.write(ArgWriter::new(&mut self.body));
    }

    pub(crate) fn key(&mut self, key: impl Arg) {
        self.key_ref(&key);
    }

    pub(crate) fn key_ref(&mut self, key: &(impl Arg + ?Sized)) {
        key.write(ArgWriter::for_key(&mut self.body));
        self.keys_marked = true;
    }

    /// Marks the current end of the arguments as the position of the command's options.
    pub(crate) fn mark_options(&mut self) {
        self.options_at = Some(self.body.bytes().len());
    }

    /// Adds the option that `write` appends, after any earlier options. The option is moved to the
    /// [marked position](Self::mark_options) if there is one.
    pub(crate) fn option(&mut self, write: impl FnOnce(&mut Self)) {
        let start = self.body.bytes().len();
        write(self);
        if let Some(at) = &mut self.options_at {
            self.body.move_tail(start, *at);
            *at += self.body.bytes().len() - start;
        }
    }

    /// Appends the elements of a tuple as arguments.
    pub(crate) fn parts<const N: usize>(&mut self, parts: [&dyn Arg; N]) {
        parts.iter().for_each(|part| part.write(ArgWriter::new(&mut self.body)));
    }

    /// Appends a key and its value.
    pub(crate) fn keyed(&mut self, [key, value]: [&dyn Arg; 2]) {
        self.key_ref(key);
        self.parts([value]);
    }

    /// Completes the request for sending. No argument may be added afterwards.
    #[inline]
    pub(crate) fn resolve(&mut self) {
        self.body.finish();
        if self.info.is_none() {
            self.look_up();
        }
    }

    /// Looks up a raw command in the command table and computes its slot.
    fn look_up(&mut self) {
        let args: Vec<&[u8]> = self.body.args().collect();
        let Some((name, rest)) = args.split_first() else { return };
        self.info = lookup(name, rest.first().copied());
        if let Some(info) = self.info.filter(|_| !self.keys_marked) {
            let mut slot = KeySlot::None;
            let key = |index: usize| args.get(index).copied();
            info.keys.for_each_key(args.len(), key, |index| {
                slot.add(Slot::of(key(index).unwrap_or_default()))
            });
            self.body.slot = slot;
        }
    }

    /// Returns the input for the router, resolving the command first if necessary.
    pub(crate) fn query(&mut self) -> RouteQuery {
        self.resolve();
        let mut is_blocking = self.info.is_some_and(|info| info.flags.has(Flags::BLOCKING));
        if is_blocking && self.info.is_some_and(|info| info.keys == KeySpec::Streams) {
            // `XREAD` and `XREADGROUP` block only with the `BLOCK` option.
            is_blocking = self
                .body
                .args()
                .skip(first_stream_option(self.body.args().nth(1)))
                .take_while(|arg| !arg.eq_ignore_ascii_case(b"streams"))
                .any(|arg| arg.eq_ignore_ascii_case(b"block"));
        }
        RouteQuery { info: self.info, slot: self.body.slot, is_blocking, channel: self.channel() }
    }

    /// For `PUBLISH` and `SPUBLISH`, returns the hash slot of the channel. It is only a routing
    /// preference and never causes a cross-slot error.
    pub(crate) fn channel(&self) -> Option<Slot> {
        let publishes =
            |it| std::ptr::eq(it, &known::PUBLISH) || std::ptr::eq(it, &known::SPUBLISH);
        let info = self.info.filter(|info| publishes(*info));
        info.and_then(|_| self.body.args().nth(1)).map(Slot::of)
    }

    pub(crate) fn slot(&self) -> Option<Slot> {
        match self.body.slot {
            KeySlot::One(slot) => Some(slot),
            _ => None,
        }
    }

    /// Returns the keys according to the command table. Empty for an unknown command.
    pub(crate) fn keys(&self) -> Vec<bytes::Bytes> {
        let args: Vec<&[u8]> = self.body.args().collect();
        let mut keys = Vec::new();
        if let Some(info) = self.info {
            info.keys.for_each_key(
                args.len(),
                |index| args.get(index).copied(),
                |index| keys.extend(args.get(index).map(|key| bytes::Bytes::copy_from_slice(key))),
            );
        }
        keys
    }

    /// Records in an error reply to this request whether it may follow writes.
    pub(crate) fn mark_error(&self, error: &mut ServerError) {
        if self.info.is_some_and(CommandInfo::is_script) {
            error.mark_as_reply_to_script();
        }
    }

    /// Like [`Request::mark_error`], for the results of a transaction.
    pub(crate) fn mark_errors(requests: &[Self], results: &mut [Result<Value>]) {
        for (request, result) in requests.iter().zip(results) {
            if let Err(Error::Server(error)) = result {
                request.mark_error(error);
            }
        }
    }

    /// Returns `true` for a write, a script that is not read-only, and an unknown command.
    pub(crate) fn may_write(&self) -> bool {
        self.info.is_none_or(|info| info.flags.has(Flags::WRITE) || info.is_script())
    }

    /// Returns `true` if the request may be sent again even though it may already have been
    /// executed.
    pub(crate) fn is_repeatable(&self) -> bool {
        !self.no_retry && (self.idempotent || self.info.is_some_and(CommandInfo::is_repeatable))
    }
}
