//! What one core has to say to the log, until it gives back the shards that it has changed.

use super::Oplog;
use crate::protocol::Args;
use crate::sys::RoomCheck;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// Commands as they travel, with the transactions that several changes of one step are.
#[derive(Debug, Default)]
pub struct Record {
    /// Whether anybody reads the log; a core asks when it begins a batch.
    pub is_on: bool,
    /// Whether messages travel, too.
    pub has_messages: bool,
    /// A script wants nobody to be told what it does now.
    pub is_muted: bool,
    /// Each command is a step by itself now, though one client's command has them all done.
    pub is_apart: bool,
    /// What the running command has done that concerns the log.
    step: Step,
    /// Whether it is wanted of which keys the record is, and of which it is, if so.
    notes_keys: bool,
    keys: Vec<Changed>,
    bytes: Vec<u8>,
    /// The database of the first command, and where that begins: the log may have to choose it first.
    first: Option<(u16, usize)>,
    /// The database of the last.
    db: u16,
    /// Where the running unit (a command, transaction or script) began.
    unit_start: usize,
    unit_commands: usize,
}

/// What a command has done until now.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Step(u8);

impl Step {
    /// Something, be it that an expired key went.
    const ANYTHING: u8 = 1;
    /// A change that counts.
    const CHANGE: u8 = 2;
    /// It has said as what that travels.
    const TOLD: u8 = 4;
}

/// What a record is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    /// The key with this hash.
    Key(u64),
    /// Whole databases.
    Everything,
}

/// A place in a record to which it can be taken back.
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    len: usize,
    first: Option<(u16, usize)>,
    db: u16,
}

impl Record {
    /// Looks whether there is a log. That changes only with every shard held.
    #[inline]
    pub fn follow(&mut self, oplog: &Oplog) {
        self.is_on = oplog.is_on();
        self.has_messages = oplog.has_messages();
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether the keys are noted from now on that are changed.
    pub fn notes_keys(&mut self, notes: bool) {
        self.notes_keys = notes;
        self.keys.clear();
    }

    /// Notes a key that is changed.
    #[inline]
    pub fn note_key(&mut self, changed: Changed) {
        if self.notes_keys {
            self.keys.push(changed);
        }
    }

    /// Forgets the keys that were noted, and tells of each.
    pub fn take_keys(&mut self, tell: impl FnMut(Changed)) {
        self.keys.drain(..).for_each(tell);
    }

    /// Takes over what was recorded elsewhere, whole units, and has said nothing itself.
    pub fn adopt(&mut self, other: Record) {
        debug_assert!(self.is_empty() && other.unit_commands == 0);
        let Record { bytes, first, db, unit_start, .. } = other;
        (self.bytes, self.first, self.db, self.unit_start) = (bytes, first, db, unit_start);
    }

    /// The running command has changed something: it travels as it came, unless it says as what else.
    #[inline]
    pub fn note_change(&mut self) {
        if self.is_on {
            self.step.0 |= Step::CHANGE;
        }
    }

    /// The running command has said as what it travels, if at all.
    pub fn note_told(&mut self) {
        self.step.0 |= Step::TOLD;
    }

    /// Whether [`Record::end_command`] has something to do.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.step.0 != 0
    }

    /// Ends a command that was run in `db` with these arguments.
    pub fn end_command(&mut self, db: u16, args: &Args<'_>) {
        let step = std::mem::take(&mut self.step).0;
        if step & (Step::CHANGE | Step::TOLD) != Step::CHANGE || self.is_muted {
            return;
        }
        match args.wire() {
            Some(request) => {
                self.begin(db);
                self.bytes.extend_from_slice(request);
            }
            None => self.push(db, args.iter()),
        }
    }

    /// A command that does to `db` what has been done.
    pub fn push<'a>(&mut self, db: u16, args: impl ExactSizeIterator<Item = &'a [u8]>) {
        self.begin(db);
        write_command(&mut self.bytes, args);
    }

    /// As [`Record::push`], word by word.
    pub fn compose(&mut self, db: u16, words: impl FnOnce(Words<'_>) -> Words<'_>) {
        self.begin(db);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(b"*0\r\n");
        let count = words(Words { out: &mut self.bytes, count: 0 }).count;
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(count).bytes();
        self.bytes.splice(start + 1..start + 2, digits);
    }

    fn begin(&mut self, db: u16) {
        self.step.0 |= Step::ANYTHING;
        if self.is_apart {
            (self.unit_start, self.unit_commands) = (self.bytes.len(), 0);
        } else if self.unit_commands == 1 {
            self.open_transaction();
        }
        self.unit_commands += 1;
        match self.first {
            None => self.first = Some((db, self.bytes.len())),
            Some(_) if db != self.db => write_select(&mut self.bytes, db),
            Some(_) => {}
        }
        self.db = db;
    }

    /// The unit turns out to have a second command: they belong together.
    fn open_transaction(&mut self) {
        self.bytes.splice(self.unit_start..self.unit_start, MULTI.iter().copied());
        if let Some((_, at)) = &mut self.first
            && *at >= self.unit_start
        {
            *at += MULTI.len();
        }
    }

    /// Ends what is one step for everybody else.
    #[inline]
    pub fn end_unit(&mut self) {
        if self.unit_commands > 1 {
            self.bytes.extend_from_slice(EXEC);
        }
        self.unit_commands = 0;
        self.unit_start = self.bytes.len();
        self.step = Step::default();
    }

    /// Where a unit begins that may have to be undone.
    pub fn mark(&self) -> Mark {
        debug_assert_eq!(self.unit_commands, 0, "a unit is undone from its start");
        Mark { len: self.bytes.len(), first: self.first, db: self.db }
    }

    /// Forgets what came after `mark`.
    pub fn rewind(&mut self, mark: Mark) {
        self.bytes.truncate(mark.len);
        (self.first, self.db) = (mark.first, mark.db);
        (self.unit_start, self.unit_commands) = (mark.len, 0);
        self.step = Step::default();
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends to `out`, in which `db` is chosen, what comes before the first command, with the choice of
    /// its database if that is another. Answers which is chosen after all commands, and where the rest begins.
    pub(super) fn write_head(
        &mut self,
        out: &mut Vec<u8>,
        db: Option<u16>,
    ) -> (Option<u16>, usize) {
        debug_assert_eq!(self.unit_commands, 0, "only whole units are logged");
        let Some((first_db, at)) = self.first.take() else { return (db, 0) };
        if db == Some(first_db) {
            return (Some(self.db), 0);
        }
        out.extend_from_slice(&self.bytes[..at]);
        write_select(out, first_db);
        (Some(self.db), at)
    }

    /// Appends the rest, and is empty again.
    pub(super) fn write_rest(&mut self, out: &mut Vec<u8>, from: usize) {
        out.extend_from_slice(&self.bytes[from..]);
        self.bytes.clear();
        self.unit_start = 0;
    }

    /// Gives all bytes away, and is empty again.
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.unit_start = 0;
        std::mem::take(&mut self.bytes)
    }

    pub fn check_room(&mut self, check: &mut RoomCheck) {
        check.look(&mut self.bytes);
        check.look(&mut self.keys);
    }
}

/// What is written around a word at the most.
const WORD_FRAME_BYTES: usize = 25;

/// A command that is being put together.
#[derive(Debug)]
pub struct Words<'r> {
    out: &'r mut Vec<u8>,
    count: usize,
}

impl Words<'_> {
    pub fn word(mut self, word: impl AsRef<[u8]>) -> Self {
        self.count += 1;
        write_word(self.out, word.as_ref());
        self
    }

    pub fn number(self, number: impl itoa::Integer) -> Self {
        self.word(itoa::Buffer::new().format(number))
    }

    pub fn words<'a>(self, words: impl IntoIterator<Item = &'a [u8]>) -> Self {
        words.into_iter().fold(self, Self::word)
    }
}

fn write_select(out: &mut Vec<u8>, db: u16) {
    write_command(out, [&b"SELECT"[..], itoa::Buffer::new().format(db).as_bytes()].into_iter());
}

/// A command as an array of strings.
pub fn write_command<'a>(out: &mut Vec<u8>, args: impl ExactSizeIterator<Item = &'a [u8]>) {
    write_number(out, b'*', args.len());
    args.for_each(|arg| write_word(out, arg));
}

fn write_word(out: &mut Vec<u8>, word: &[u8]) {
    // What is long is not to take twice its room for the sake of two bytes behind it.
    out.reserve(word.len() + WORD_FRAME_BYTES);
    write_number(out, b'$', word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

fn write_number(out: &mut Vec<u8>, mark: u8, number: usize) {
    out.push(mark);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(record: &mut Record, db: u16, command: &str) {
        record.push(db, command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    }

    /// The commands of a stream, one a line.
    fn written(record: &mut Record, db: Option<u16>) -> (String, Option<u16>) {
        let mut out = Vec::new();
        let (db, rest) = record.write_head(&mut out, db);
        record.write_rest(&mut out, rest);
        let text = String::from_utf8(out).expect("plain text");
        let words = text.split("\r\n").filter(|part| !part.starts_with('$'));
        let line = words.map(|word| if word.starts_with('*') { "|" } else { word });
        (line.collect::<Vec<_>>().join(" "), db)
    }

    #[test]
    fn one_command_travels_alone_and_several_as_a_transaction() {
        let mut record = Record::default();
        push(&mut record, 0, "SET a 1");
        record.end_unit();
        push(&mut record, 0, "SET b 1");
        push(&mut record, 0, "SET c 1");
        record.end_unit();
        record.end_unit();
        let (text, db) = written(&mut record, Some(0));
        assert_eq!(text, "| SET a 1 | MULTI | SET b 1 | SET c 1 | EXEC ");
        assert_eq!(db, Some(0));
        assert!(record.is_empty());
    }

    #[test]
    fn what_does_not_belong_together_is_no_transaction() {
        let mut record = Record { is_apart: true, ..Record::default() };
        push(&mut record, 0, "UNLINK a");
        push(&mut record, 0, "UNLINK b");
        record.is_apart = false;
        record.end_unit();
        push(&mut record, 0, "SET a 1");
        record.end_unit();
        assert_eq!(written(&mut record, Some(0)).0, "| UNLINK a | UNLINK b | SET a 1 ");
    }

    #[test]
    fn the_database_is_chosen_right_before_the_command_that_needs_it() {
        let mut record = Record::default();
        push(&mut record, 1, "SET a 1");
        push(&mut record, 2, "SET b 1");
        record.end_unit();
        let (text, db) = written(&mut record, Some(0));
        assert_eq!(text, "| MULTI | SELECT 1 | SET a 1 | SELECT 2 | SET b 1 | EXEC ");
        assert_eq!(db, Some(2));
        push(&mut record, 2, "SET c 1");
        record.end_unit();
        assert_eq!(written(&mut record, db), ("| SET c 1 ".into(), Some(2)));
    }

    #[test]
    fn what_is_undone_leaves_no_trace() {
        let mut record = Record::default();
        push(&mut record, 0, "SET a 1");
        record.end_unit();
        let mark = record.mark();
        push(&mut record, 5, "SET b 1");
        push(&mut record, 6, "SET b 1");
        record.rewind(mark);
        push(&mut record, 0, "SET c 1");
        record.end_unit();
        assert_eq!(written(&mut record, Some(0)).0, "| SET a 1 | SET c 1 ");
    }
}
