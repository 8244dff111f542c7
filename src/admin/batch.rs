//! The body of `POST /api/commands`, translated from JSON to RESP while it is parsed.
//!
//! The body is a list of commands, each a list of words. A word is a string, an integer or
//! `{"base64": …}`. No tree is built, since that would take up to 30 times the size of the body.

use std::fmt;
use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Parsing takes at most this many bytes for each byte of the body. `1,` becomes seven bytes of
/// RESP, which exist once in the command and once in the batch, in vectors that grow by doubling.
pub(super) const PARSING_FACTOR: usize = 12;

/// Commands in RESP.
#[derive(Default)]
pub(super) struct Batch {
    wire: Vec<u8>,
    /// The offset in `wire` at which each command ends.
    ends: Vec<u32>,
    /// Whether a command is empty or has a word that is not valid Base64.
    pub(super) is_invalid: bool,
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.wire.capacity() + self.ends.capacity() * size_of::<u32>()
    }

    /// Groups of up to `size` commands: how many they are, and their bytes.
    pub(super) fn groups(&self, size: usize) -> impl Iterator<Item = (usize, &[u8])> {
        let mut start = 0;
        self.ends.chunks(size).map(move |ends| {
            let end = ends[ends.len() - 1] as usize;
            (ends.len(), &self.wire[std::mem::replace(&mut start, end)..end])
        })
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for Batch {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a list of commands")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut commands: A) -> Result<Self, A::Error> {
        while let Some(command) = commands.next_element::<Command>()? {
            self.is_invalid |= command.is_invalid || command.words == 0;
            write!(self.wire, "*{}\r\n", command.words).map_err(A::Error::custom)?;
            self.wire.extend_from_slice(&command.wire);
            self.ends.push(self.wire.len().try_into().map_err(A::Error::custom)?);
        }
        Ok(self)
    }
}

/// The words of one command as bulk strings.
#[derive(Default)]
struct Command {
    wire: Vec<u8>,
    words: usize,
    is_invalid: bool,
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for Command {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a list of words")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut words: A) -> Result<Self, A::Error> {
        while let Some(Word(word)) = words.next_element()? {
            self.is_invalid |= word.is_none();
            let word = word.unwrap_or_default();
            write!(self.wire, "${}\r\n", word.len()).map_err(A::Error::custom)?;
            self.wire.extend_from_slice(&word);
            self.wire.extend_from_slice(b"\r\n");
            self.words += 1;
        }
        Ok(self)
    }
}

/// The bytes of a word, or `None` if its Base64 is invalid.
struct Word(Option<Vec<u8>>);

impl<'de> Deserialize<'de> for Word {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(WordVisitor)
    }
}

struct WordVisitor;

impl<'de> Visitor<'de> for WordVisitor {
    type Value = Word;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(r#"a string, an integer or {"base64": string}"#)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Word, E> {
        Ok(Word(Some(text.into())))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Word, E> {
        self.visit_str(itoa::Buffer::new().format(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Word, E> {
        self.visit_str(itoa::Buffer::new().format(number))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Word, A::Error> {
        match fields.next_entry::<String, String>()? {
            Some((name, text)) if name == "base64" => Ok(Word(BASE64_STANDARD.decode(text).ok())),
            _ => Err(A::Error::missing_field("base64")),
        }
    }
}
