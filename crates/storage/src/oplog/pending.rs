//! Buffers the commands that a worker appends to the log before it releases its latches.

use tsubame_base::protocol::Args;
use tsubame_base::sys::CapacityCheck;

use super::{FeedMessages, Oplog};
use crate::extension::LogExtension;
use crate::feed::Message;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// Commands to propagate, encoded as RESP. If one command, transaction or script produces several,
/// they are wrapped in `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub struct PendingWrites {
    /// Whether the log is enabled. Refreshed at the start of each batch.
    pub is_enabled: bool,
    /// Keeps the log disabled for this executor, because its commands come from a file.
    pub is_loading: bool,
    /// Whether Pub/Sub messages are propagated too.
    pub logs_messages: bool,
    /// Suppresses the `MULTI` and `EXEC` around the commands that one client command produces, so
    /// that they are applied independently.
    pub skip_multi: bool,
    /// The commit applies these to the outboxes. If the log is enabled, it has them too.
    pub feed: FeedMessages,
    /// The propagation state of the running command.
    flags: PropagationFlags,
    /// Whether `bytes` has nothing but Pub/Sub messages. Meaningless while it is empty.
    has_only_messages: bool,
    /// Whether the modified keys are collected in `keys`.
    tracks_keys: bool,
    keys: Vec<ChangeScope>,
    bytes: Vec<u8>,
    /// The [`PendingWrites::meter`] reading at the start of `bytes`.
    meter_base: i64,
    /// The database and byte offset of the first command. The log may have to insert a `SELECT`
    /// there.
    first: Option<(u16, usize)>,
    /// The database of the last command.
    db: u16,
    /// The byte offset at which the current command, transaction or script began.
    transaction_start: usize,
    transaction_commands: usize,
}

/// Flags that decide how the running command is propagated.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct PropagationFlags(u8);

impl PropagationFlags {
    /// A command was added to the buffer. This may be just the deletion of an expired key.
    const LOGGED: u8 = 1;
    /// The command has modified data.
    const DIRTY: u8 = 2;
    /// The command has replaced or prevented its verbatim propagation.
    const REWRITTEN: u8 = 4;
}

/// The data that a logged write affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeScope {
    /// The key with this hash.
    Key(u64),
    /// Whole databases.
    Everything,
}

/// A position to which [`PendingWrites`] can be rolled back.
#[derive(Debug, Clone, Copy)]
pub struct Savepoint {
    len: usize,
    first: Option<(u16, usize)>,
    db: u16,
    feed_count: usize,
}

impl PendingWrites {
    /// Copies the log's current settings. The log is enabled or disabled only while all shards are
    /// held.
    #[inline]
    pub fn refresh(&mut self, oplog: &Oplog) {
        self.is_enabled = oplog.is_enabled() && !self.is_loading;
        self.logs_messages = oplog.logs_messages();
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns `true` if the buffered commands are Pub/Sub messages, which change no data.
    pub fn has_only_messages(&self) -> bool {
        self.has_only_messages
    }

    /// Returns a reading of the bytes buffered so far, for [`PendingWrites::claim_bytes_since`].
    #[inline]
    pub fn meter(&self) -> i64 {
        self.meter_base + self.bytes.len() as i64
    }

    /// Returns the number of bytes buffered since `reading`, and deducts them from the meter. An
    /// enclosing measurement therefore does not count them again.
    pub fn claim_bytes_since(&mut self, reading: i64) -> u64 {
        let bytes = (self.meter() - reading).max(0);
        self.meter_base -= bytes;
        bytes as u64
    }

    /// Sets whether modified keys are collected, and clears the collected ones.
    pub fn set_tracks_keys(&mut self, enabled: bool) {
        self.tracks_keys = enabled;
        self.keys.clear();
    }

    /// Records a modified key, if keys are being collected.
    #[inline]
    pub fn record_key(&mut self, changed: ChangeScope) {
        if self.tracks_keys {
            self.keys.push(changed);
        }
    }

    /// Drains the collected keys into `f`.
    pub fn take_keys(&mut self, f: impl FnMut(ChangeScope)) {
        self.keys.drain(..).for_each(f);
    }

    /// Takes over the complete transactions of another buffer. This buffer must be empty.
    pub fn adopt(&mut self, other: PendingWrites) {
        debug_assert!(self.is_empty() && other.transaction_commands == 0);
        self.has_only_messages = other.has_only_messages;
        let PendingWrites { bytes, first, db, transaction_start, .. } = other;
        (self.bytes, self.first, self.db, self.transaction_start) =
            (bytes, first, db, transaction_start);
    }

    /// Marks the running command as a write. It is propagated verbatim unless it is also marked as
    /// rewritten.
    #[inline]
    pub fn mark_dirty(&mut self) {
        if self.is_enabled {
            self.flags.0 |= PropagationFlags::DIRTY;
        }
    }

    /// Prevents verbatim propagation of the running command.
    pub fn mark_rewritten(&mut self) {
        self.flags.0 |= PropagationFlags::REWRITTEN;
    }

    /// Returns `true` if [`PendingWrites::end_command`] must be called.
    #[inline]
    pub fn needs_end_command(&self) -> bool {
        self.flags.0 != 0
    }

    /// Ends a command that ran in `db`, and buffers it verbatim if it modified data and was not
    /// rewritten.
    pub fn end_command(&mut self, db: u16, args: &Args<'_>) {
        let flags = std::mem::take(&mut self.flags).0;
        let flags = flags & (PropagationFlags::DIRTY | PropagationFlags::REWRITTEN);
        if flags != PropagationFlags::DIRTY {
            return;
        }
        match args.raw_request() {
            Some(request) => {
                self.start_command(db);
                self.bytes.extend_from_slice(request);
            }
            None => self.push(db, args.iter()),
        }
    }

    /// Buffers a command for database `db`.
    pub fn push<'a>(&mut self, db: u16, args: impl ExactSizeIterator<Item = &'a [u8]>) {
        self.start_command(db);
        write_command(&mut self.bytes, args);
    }

    /// Buffers a command that publishes a message, if messages are propagated.
    pub fn push_message(&mut self, db: u16, command: [&[u8]; 3]) {
        if self.is_enabled && self.logs_messages {
            let has_only_messages = self.is_empty() || self.has_only_messages;
            self.push(db, command.into_iter());
            self.has_only_messages = has_only_messages;
        }
    }

    /// Like [`PendingWrites::push`], but builds the command one argument at a time.
    pub fn push_with(
        &mut self,
        db: u16,
        build: impl FnOnce(CommandBuilder<'_>) -> CommandBuilder<'_>,
    ) {
        self.start_command(db);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(b"*0\r\n");
        let count = build(CommandBuilder { out: &mut self.bytes, count: 0 }).count;
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(count).bytes();
        self.bytes.splice(start + 1..start + 2, digits);
    }

    /// Buffers a record that only Tsubame applies.
    pub(crate) fn push_extension(&mut self, db: u16, extension: LogExtension, payload: &[u8]) {
        self.start_command(db);
        extension.write(&mut self.bytes, payload);
    }

    /// Buffers `BLESS SET` or `BLESS CLEAR` instead of the running command, if the log is enabled.
    pub(crate) fn rewrite_as_bless(&mut self, db: u16, key: &[u8], is_blessed: bool) {
        if self.is_enabled {
            self.mark_rewritten();
            self.push_extension(db, LogExtension::Command, &bless_command(key, is_blessed));
        }
    }

    /// Buffers a message for an outbox, as a part of the current transaction.
    pub fn push_feed_message(&mut self, message: Message<'_>) {
        let mut encoded = self.feed.take_buffer();
        message.write(&mut encoded);
        self.push_encoded_feed_message(message.db, encoded);
    }

    pub(crate) fn push_encoded_feed_message(&mut self, db: u16, message: Vec<u8>) {
        if self.is_enabled {
            // A record and its change must not be applied independently.
            self.skip_multi = false;
            self.push_extension(db, LogExtension::Feed, &message);
        }
        self.feed.push(message);
    }

    /// Buffers a command that uses no database before the current transaction, unless propagation is
    /// off. A replica that does not know the command would otherwise discard the whole transaction.
    pub fn push_before_transaction(&mut self, args: &[&[u8]]) {
        if self.is_enabled {
            let mut command = Vec::new();
            write_command(&mut command, args.iter().copied());
            self.insert_at_transaction_start(&command);
            self.transaction_start += command.len();
            self.has_only_messages = false;
        }
    }

    fn start_command(&mut self, db: u16) {
        self.flags.0 |= PropagationFlags::LOGGED;
        self.has_only_messages = false;
        if self.skip_multi {
            (self.transaction_start, self.transaction_commands) = (self.bytes.len(), 0);
        } else if self.transaction_commands == 1 {
            self.insert_at_transaction_start(MULTI);
        }
        self.transaction_commands += 1;
        match self.first {
            None => self.first = Some((db, self.bytes.len())),
            Some(_) if db != self.db => write_select(&mut self.bytes, db),
            Some(_) => {}
        }
        self.db = db;
    }

    fn insert_at_transaction_start(&mut self, bytes: &[u8]) {
        self.bytes.splice(self.transaction_start..self.transaction_start, bytes.iter().copied());
        if let Some((_, at)) = &mut self.first
            && *at >= self.transaction_start
        {
            *at += bytes.len();
        }
    }

    /// Ends the current atomic group of commands, and appends `EXEC` if it has more than one.
    #[inline]
    pub fn end_transaction(&mut self) {
        if self.transaction_commands > 1 {
            self.bytes.extend_from_slice(EXEC);
        }
        self.transaction_commands = 0;
        self.transaction_start = self.bytes.len();
        self.flags = PropagationFlags::default();
    }

    /// Returns a savepoint. Must be called between transactions.
    pub fn savepoint(&self) -> Savepoint {
        debug_assert_eq!(
            self.transaction_commands, 0,
            "a savepoint must be at the start of a transaction"
        );
        Savepoint {
            len: self.bytes.len(),
            first: self.first,
            db: self.db,
            feed_count: self.feed.count(),
        }
    }

    /// Discards everything buffered after `savepoint`.
    pub fn rollback_to(&mut self, savepoint: Savepoint) {
        self.bytes.truncate(savepoint.len);
        self.feed.truncate(savepoint.feed_count);
        (self.first, self.db) = (savepoint.first, savepoint.db);
        (self.transaction_start, self.transaction_commands) = (savepoint.len, 0);
        self.flags = PropagationFlags::default();
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// If the first command needs a database other than `db`, which is selected at the end of
    /// `out`, appends its leading `MULTI` (if any) and a `SELECT` to `out`. Returns the database
    /// selected after all commands, and the offset of the remaining bytes.
    pub(super) fn write_head(
        &mut self,
        out: &mut Vec<u8>,
        db: Option<u16>,
    ) -> (Option<u16>, usize) {
        debug_assert_eq!(self.transaction_commands, 0, "only complete transactions are logged");
        let Some((first_db, at)) = self.first.take() else { return (db, 0) };
        if db == Some(first_db) {
            return (Some(self.db), 0);
        }
        out.extend_from_slice(&self.bytes[..at]);
        write_select(out, first_db);
        (Some(self.db), at)
    }

    /// Appends the bytes starting at `from` to `out`, and clears the buffer.
    pub(super) fn write_rest(&mut self, out: &mut Vec<u8>, from: usize) {
        out.extend_from_slice(&self.bytes[from..]);
        self.meter_base = self.meter();
        self.bytes.clear();
        self.transaction_start = 0;
    }

    /// Takes all bytes, leaving the buffer empty.
    pub(super) fn take(&mut self) -> Vec<u8> {
        (self.transaction_start, self.meter_base) = (0, self.meter());
        std::mem::take(&mut self.bytes)
    }

    pub fn check_capacity(&mut self, check: &mut CapacityCheck) {
        check.visit(&mut self.bytes);
        check.visit(&mut self.keys);
        self.feed.check_capacity(check);
    }
}

/// Maximum RESP framing overhead of a bulk string.
const BULK_OVERHEAD_BYTES_MAX: usize = 25;

/// Builds a command one argument at a time.
#[derive(Debug)]
pub struct CommandBuilder<'r> {
    out: &'r mut Vec<u8>,
    count: usize,
}

impl CommandBuilder<'_> {
    pub fn arg(mut self, arg: impl AsRef<[u8]>) -> Self {
        self.count += 1;
        write_bulk(self.out, arg.as_ref());
        self
    }

    pub fn number(self, number: impl itoa::Integer) -> Self {
        self.arg(itoa::Buffer::new().format(number))
    }

    pub fn args<'a>(self, args: impl IntoIterator<Item = &'a [u8]>) -> Self {
        args.into_iter().fold(self, Self::arg)
    }
}

/// Returns the payload of a [`LogExtension::Command`] that sets or clears the flag of `BLESS`.
pub(crate) fn bless_command(key: &[u8], is_blessed: bool) -> Vec<u8> {
    let (mut out, action) = (Vec::new(), if is_blessed { "SET" } else { "CLEAR" });
    write_command(&mut out, [b"BLESS", action.as_bytes(), key, b"NO-EVICT"].into_iter());
    out
}

fn write_select(out: &mut Vec<u8>, db: u16) {
    write_command(out, [&b"SELECT"[..], itoa::Buffer::new().format(db).as_bytes()].into_iter());
}

/// Encodes a command as a RESP array of bulk strings.
pub fn write_command<'a>(out: &mut Vec<u8>, args: impl ExactSizeIterator<Item = &'a [u8]>) {
    write_header(out, b'*', args.len());
    args.for_each(|arg| write_bulk(out, arg));
}

fn write_bulk(out: &mut Vec<u8>, arg: &[u8]) {
    // Reserve once, so that the trailing CRLF does not double the capacity after a long argument.
    out.reserve(arg.len() + BULK_OVERHEAD_BYTES_MAX);
    write_header(out, b'$', arg.len());
    out.extend_from_slice(arg);
    out.extend_from_slice(b"\r\n");
}

fn write_header(out: &mut Vec<u8>, prefix: u8, number: usize) {
    out.push(prefix);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(pending: &mut PendingWrites, db: u16, command: &str) {
        pending.push(db, command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    }

    /// Drains the buffer and formats its commands, separated by `|`.
    fn written(pending: &mut PendingWrites, db: Option<u16>) -> (String, Option<u16>) {
        let mut out = Vec::new();
        let (db, rest) = pending.write_head(&mut out, db);
        pending.write_rest(&mut out, rest);
        let text = String::from_utf8(out).expect("plain text");
        let words = text.split("\r\n").filter(|part| !part.starts_with('$'));
        let line = words.map(|arg| if arg.starts_with('*') { "|" } else { arg });
        (line.collect::<Vec<_>>().join(" "), db)
    }

    #[test]
    fn only_multiple_commands_are_wrapped_in_multi() {
        let mut pending = PendingWrites::default();
        push(&mut pending, 0, "SET a 1");
        pending.end_transaction();
        push(&mut pending, 0, "SET b 1");
        push(&mut pending, 0, "SET c 1");
        pending.end_transaction();
        pending.end_transaction();
        let (text, db) = written(&mut pending, Some(0));
        assert_eq!(text, "| SET a 1 | MULTI | SET b 1 | SET c 1 | EXEC ");
        assert_eq!(db, Some(0));
        assert!(pending.is_empty());
    }

    #[test]
    fn independent_commands_are_not_wrapped_in_multi() {
        let mut pending = PendingWrites { skip_multi: true, ..PendingWrites::default() };
        push(&mut pending, 0, "UNLINK a");
        push(&mut pending, 0, "UNLINK b");
        pending.skip_multi = false;
        pending.end_transaction();
        push(&mut pending, 0, "SET a 1");
        pending.end_transaction();
        assert_eq!(written(&mut pending, Some(0)).0, "| UNLINK a | UNLINK b | SET a 1 ");
    }

    #[test]
    fn select_directly_precedes_the_command_that_needs_it() {
        let mut pending = PendingWrites::default();
        push(&mut pending, 1, "SET a 1");
        push(&mut pending, 2, "SET b 1");
        pending.end_transaction();
        let (text, db) = written(&mut pending, Some(0));
        assert_eq!(text, "| MULTI | SELECT 1 | SET a 1 | SELECT 2 | SET b 1 | EXEC ");
        assert_eq!(db, Some(2));
        push(&mut pending, 2, "SET c 1");
        pending.end_transaction();
        assert_eq!(written(&mut pending, db), ("| SET c 1 ".into(), Some(2)));
    }

    #[test]
    fn rollback_discards_commands_after_the_savepoint() {
        let mut pending = PendingWrites::default();
        push(&mut pending, 0, "SET a 1");
        pending.end_transaction();
        let savepoint = pending.savepoint();
        push(&mut pending, 5, "SET b 1");
        push(&mut pending, 6, "SET b 1");
        pending.rollback_to(savepoint);
        push(&mut pending, 0, "SET c 1");
        pending.end_transaction();
        assert_eq!(written(&mut pending, Some(0)).0, "| SET a 1 | SET c 1 ");
    }
}
