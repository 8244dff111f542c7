//! Where values end: each kind as a sequence of strings, lengths and fixed fields.
//!
//! A [`Walk`] goes through a value part by part and can wait for more bytes between any two, so that a value
//! of gigabytes that arrives in pieces is gone through once.

use super::code::{Kind, op};
use super::reader::{Flaw, Reader, Text};

/// A part of a value.
#[derive(Debug)]
pub(super) enum Part {
    String,
    Length,
    Bytes(u64),
    ScoreText,
    /// A length, and as many times these parts.
    Many(&'static [Part]),
    /// What a module wrote: items, each behind the number of its type, up to a zero.
    Items,
}

use Part::{Bytes, Items, Length, Many, ScoreText, String};

/// Parts of streams: nodes, number of entries, last ID; then, from version 2 on, first ID, greatest deleted
/// ID and number of entries ever added; then groups; from version 4 on what is known of producers.
const STREAM_1: &[Part] = &[NODES, Length, Length, Length, GROUPS_1];
const STREAM_2: &[Part] =
    &[NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS_2];
const STREAM_3: &[Part] =
    &[NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS_3];
const STREAM_4: &[Part] = &[
    NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS_3, Length,
    Length, PRODUCERS, Length, Length,
];
const STREAM_5: &[Part] = &[
    NODES, Length, Length, Length, Length, Length, Length, Length, Length, GROUPS_5, Length,
    Length, PRODUCERS, Length, Length,
];
const NODES: Part = Many(&[String, String]);
/// Name, last ID, entries read (from version 2 on), pending entries, consumers, IDs that were given back (version 5).
const GROUPS_1: Part = Many(&[String, Length, Length, PENDING, CONSUMERS_1]);
const GROUPS_2: Part = Many(&[String, Length, Length, Length, PENDING, CONSUMERS_1]);
const GROUPS_3: Part = Many(&[String, Length, Length, Length, PENDING, CONSUMERS_3]);
const GROUPS_5: Part = Many(&[String, Length, Length, Length, PENDING, CONSUMERS_3, IDS]);
/// ID, time, deliveries.
const PENDING: Part = Many(&[Bytes(16), Bytes(8), Length]);
/// Name, time seen, time active (from version 3 on), IDs pending.
const CONSUMERS_1: Part = Many(&[String, Bytes(8), IDS]);
const CONSUMERS_3: Part = Many(&[String, Bytes(16), IDS]);
const IDS: Part = Many(&[Bytes(16)]);
/// Name, and marks with the ids of their entries.
const PRODUCERS: Part = Many(&[String, Many(&[String, Length, Length])]);

/// What follows an operation. Before a key, its deadline and use are operations of their own.
pub(super) fn parts_of_operation(code: u8) -> Option<&'static [Part]> {
    Some(match code {
        op::AUX => &[String, String],
        op::DATABASE | op::IDLE => &[Length],
        op::FREQUENCY => &[Bytes(1)],
        op::DEADLINE_MS => &[Bytes(8)],
        op::DEADLINE_S => &[Bytes(4)],
        op::SIZES => &[Length, Length],
        op::SLOT_SIZES => &[Length, Length, Length],
        op::SLOT_IMPORT => &[String, Many(&[Length, Length])],
        op::FUNCTION => &[String],
        op::MODULE_AUX => &[Length, Length, Length, Items],
        _ => return None,
    })
}

/// The parts of a value; `None` if only a module would know.
pub(super) fn parts_of(kind: Kind) -> Option<&'static [Part]> {
    Some(match kind {
        Kind::String
        | Kind::HashZipmap
        | Kind::ListZiplist
        | Kind::SetIntset
        | Kind::ZsetZiplist
        | Kind::HashZiplist
        | Kind::HashListpack
        | Kind::ZsetListpack
        | Kind::SetListpack
        | Kind::HashListpackTtlsPreGa => &[String],
        Kind::HashListpackTtls => &[Bytes(8), String],
        Kind::List | Kind::Set | Kind::ListZiplists => &[Many(&[String])],
        Kind::ListNodes => &[Many(&[Length, String])],
        Kind::ZsetText => &[Many(&[String, ScoreText])],
        Kind::Zset => &[Many(&[String, Bytes(8)])],
        Kind::Hash => &[Many(&[String, String])],
        Kind::HashDeadlines => &[Many(&[String, String, Bytes(8)])],
        Kind::HashTtlsPreGa => &[Many(&[Length, String, String])],
        Kind::HashTtls => &[Bytes(8), Many(&[Length, String, String])],
        Kind::Stream1 => STREAM_1,
        Kind::Stream2 => STREAM_2,
        Kind::Stream3 => STREAM_3,
        Kind::Stream4 => STREAM_4,
        Kind::Stream5 => STREAM_5,
        Kind::Module => &[Length, Items],
        Kind::ModulePreGa => return None,
    })
}

/// Parts that are gone through `left` times more, this time included.
#[derive(Debug)]
struct Level {
    parts: &'static [Part],
    next: usize,
    left: u64,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Walk {
    levels: Vec<Level>,
}

impl Walk {
    pub(super) fn new() -> Self {
        Self { levels: Vec::new() }
    }

    /// Has still to go through `parts`, before what was there before.
    pub(super) fn begin(&mut self, parts: &'static [Part]) {
        self.levels.push(Level { parts, next: 0, left: 1 });
    }

    pub(super) fn is_done(&self) -> bool {
        self.levels.is_empty()
    }

    /// Goes on to the end of the value. If that fails, `reader` is before the part that failed.
    pub(super) fn go_on(&mut self, reader: &mut Reader<'_>) -> Result<(), Flaw> {
        while let Some(level) = self.levels.last_mut() {
            let Some(part) = level.parts.get(level.next) else {
                level.left -= 1;
                level.next = 0;
                if level.left == 0 {
                    self.levels.pop();
                }
                continue;
            };
            let mut ahead = *reader;
            let mut is_done = true;
            let mut inner = None;
            match part {
                String => _ = ahead.text()?,
                Length => _ = ahead.length()?,
                Bytes(len) => _ = ahead.take(*len)?,
                ScoreText => match ahead.byte()? {
                    253..=255 => {}
                    len => _ = ahead.take(len.into())?,
                },
                Many(parts) => {
                    let left = ahead.length()?;
                    inner = (left > 0).then_some(Level { parts, next: 0, left });
                }
                Items => is_done = read_item(&mut ahead)?.is_none(),
            }
            *reader = ahead;
            level.next += usize::from(is_done);
            self.levels.extend(inner);
        }
        Ok(())
    }
}

/// Whether all remaining items of a module are zero or an empty string.
pub(super) fn are_items_empty(reader: &mut Reader<'_>) -> Result<bool, Flaw> {
    loop {
        match read_item(reader)? {
            Some(true) => {}
            Some(false) => return Ok(false),
            None => return Ok(true),
        }
    }
}

/// Reads one item of a module. Returns whether it is zero or an empty string, or `None` at the end.
fn read_item(reader: &mut Reader<'_>) -> Result<Option<bool>, Flaw> {
    Ok(Some(match reader.length()? {
        0 => return Ok(None),
        1 | 2 => reader.length()? == 0,
        3 => reader.array()? == [0; 4],
        4 => reader.array()? == [0; 8],
        5 => reader.text()? == Text::Bytes(b""),
        _ => return Err(Flaw::Malformed("a module's value is damaged")),
    }))
}
