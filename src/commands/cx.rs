//! What a running command is given.

use super::error::CommandError;
use super::goal::LogGoal;
use super::spec::{CommandSpec, Run};
use crate::config::ClientClass;
use crate::keyspace::{BlockedKind, Keyspace, StrRef};
use crate::protocol::{Args, OwnedArgs, Reply, parse_i64};
use crate::server::Server;
use crate::session::{Client, ClientFlags, REPLY_ROOM_MAX};

/// What running a command comes to. On `Err` the error is the reply, and nothing was changed.
pub type CommandResult = Result<(), CommandError>;

/// What a blocked client is told when its time is up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutReply {
    Null,
    NullArray,
    /// WAIT and WAITAOF: who has the client's changes by then.
    Progress(LogGoal),
}

/// A wish to wait for keys.
#[derive(Debug, Clone)]
pub struct BlockRequest {
    pub keys: Vec<Box<[u8]>>,
    pub kind: BlockedKind,
    /// Unix milliseconds; `None` waits for ever.
    pub deadline_ms: Option<u64>,
    pub on_timeout: TimeoutReply,
    /// What is run again, if not the command as it came.
    pub args: Option<OwnedArgs>,
    /// When it is to be run again though no key was changed, in Unix milliseconds.
    pub retry_ms: Option<u64>,
}

/// The context of one command. The fields are apart so that they can be borrowed apart.
pub struct Cx<'a> {
    pub ks: Keyspace<'a>,
    pub reply: Reply<'a>,
    pub client: &'a mut Client,
    pub server: &'a Server,
    pub spec: &'static CommandSpec,
    /// The core that runs the command.
    pub core: usize,
    /// Not inside MULTI or a script: the client may be made to wait.
    pub can_block: bool,
    /// It may run on a thread of its own, if it says that it is heavy.
    pub can_go_apart: bool,
    /// Set by [`Cx::block`]; dispatch does the rest.
    pub blocked: Option<BlockRequest>,
}

/// What an element of a reply takes at least.
const ELEMENT_BYTES_MIN: u64 = 6;

impl<'a> Cx<'a> {
    /// As [`Keyspace::untouched`], for code that needs the whole context.
    pub fn untouched<R>(&mut self, f: impl FnOnce(&mut Self) -> R) -> R {
        let before = std::mem::replace(&mut self.ks.no_touch, true);
        let result = f(self);
        self.ks.no_touch = before;
        result
    }

    /// For a heavy command on its own thread: it runs to its end.
    pub fn apart(
        ks: Keyspace<'a>,
        reply: Reply<'a>,
        client: &'a mut Client,
        server: &'a Server,
        spec: &'static CommandSpec,
        core: usize,
    ) -> Self {
        Self {
            ks,
            reply,
            client,
            server,
            spec,
            core,
            can_block: false,
            can_go_apart: false,
            blocked: None,
        }
    }

    /// Makes the client wait for one of `keys`: the command is run again when one of them gets a
    /// value of `kind`. Where nobody may wait it answers as if the time was up.
    pub fn block<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        kind: BlockedKind,
        deadline_ms: Option<u64>,
        on_timeout: TimeoutReply,
    ) {
        if !self.can_block {
            write_timeout(&mut self.reply, on_timeout, self.server);
            return;
        }
        let keys = keys.into_iter().map(Box::from).collect();
        self.blocked =
            Some(BlockRequest { keys, kind, deadline_ms, on_timeout, args: None, retry_ms: None });
    }

    /// Has the keys that `names` tells of held beside those among the arguments, for a command that finds
    /// out on its way which they are ([`Run::Reaching`]). It asks before it changes anything. On `Err` it
    /// returns at once: they are in other hands, and it runs again from its start, with all of them.
    pub fn reach(&mut self, names: impl FnOnce(&mut dyn FnMut(&[u8]))) -> CommandResult {
        debug_assert!(matches!(self.spec.run, Run::Reaching(_)), "{} may not", self.spec.name);
        // Nobody sees this reply.
        if self.ks.reach(names) { Ok(()) } else { Err(CommandError::Replied) }
    }

    /// The length of the output from which on the client will be closed instead of answered, so that
    /// writing more is in vain. Scripts read their replies themselves.
    pub fn reply_len_max(&self) -> usize {
        if self.client.flags.has(ClientFlags::PROXY) {
            return usize::MAX;
        }
        match self.server.output_bytes_max(&self.client.info, ClientClass::Normal) {
            0 => usize::MAX,
            hard => self.reply.len() + hard as usize + 2 * REPLY_ROOM_MAX as usize,
        }
    }

    /// As [`Cx::reply_len_max`] for a reply of as many elements as the caller likes. It is no longer than
    /// a string may be: nobody takes all the memory with one short command.
    pub fn drawn_len_max(&self, elements: u64) -> Result<usize, CommandError> {
        let (len_max, bytes_max) =
            (self.reply_len_max(), self.server.config.proto_max_bulk_len.get());
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let bytes = elements.saturating_mul(ELEMENT_BYTES_MIN);
        if len_max == usize::MAX && bytes > bytes_max as u64 {
            return Err(CommandError::OutOfRange);
        }
        Ok(len_max.min(self.reply.len().saturating_add(bytes_max)))
    }

    /// Ends a reply that began at `start` and has passed [`Cx::drawn_len_max`]: a client with a limit is
    /// closed for it, others are told.
    pub fn refuse_drawn(&mut self, start: usize) -> CommandResult {
        if self.reply_len_max() != usize::MAX {
            return Ok(());
        }
        self.reply.truncate(start);
        Err(CommandError::OutOfRange)
    }

    /// The value of a string key, as a bulk string.
    pub fn bulk_str_ref(reply: &mut Reply<'_>, value: StrRef<'_>) {
        match value {
            StrRef::Bytes(bytes) => reply.bulk(bytes),
            StrRef::Long(bytes) => reply.shared_bulk(bytes),
            StrRef::Int(int) => reply.bulk_int(int),
        }
    }
}

/// Writes what a client whose time is up is told.
pub fn write_timeout(reply: &mut Reply<'_>, kind: TimeoutReply, server: &Server) {
    match kind {
        TimeoutReply::Null => reply.null(),
        TimeoutReply::NullArray => reply.null_array(),
        TimeoutReply::Progress(goal) => goal.write(server, reply),
    }
}

/// The number of a database, which Valkey holds in 32 bits; whether it exists is another question.
pub fn db_arg(args: &Args<'_>, index: usize) -> Result<i64, CommandError> {
    let number = int_arg(args, index)?;
    if i32::try_from(number).is_err() {
        return Err(CommandError::err(
            "value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    Ok(number)
}

/// An integer argument, or "value is not an integer or out of range".
pub fn int_arg(args: &Args<'_>, index: usize) -> Result<i64, CommandError> {
    parse_i64(args.at(index)).ok_or(CommandError::NotInteger)
}
