//! The body of `POST /api/commands`, translated from JSON to RESP while it is parsed.
//!
//! The body is a list of commands, each a list of arguments. An argument is a string, an integer or
//! `{"base64": …}`. No tree is built, since that would take up to 30 times the size of the body.

use std::fmt;
use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Parsing takes at most this many bytes for each byte of the body. `1,` becomes seven bytes of
/// RESP, which exist once in the command and once in the batch, in vectors that grow by doubling.
pub(super) const PARSING_FACTOR: usize = 12;

/// A list of RESP-encoded commands.
#[derive(Default)]
pub(super) struct Batch {
    wire: Vec<u8>,
    /// The offset in `wire` at which each command ends.
    ends: Vec<u32>,
    /// Whether a command is empty or has an argument that is not valid Base64.
    pub(super) is_invalid: bool,
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.wire.capacity() + self.ends.capacity() * size_of::<u32>()
    }

    /// Splits the batch into groups of up to `size` commands. Yields the command count and the
    /// bytes of each group.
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
            self.is_invalid |= command.is_invalid || command.arg_count == 0;
            write!(self.wire, "*{}\r\n", command.arg_count).map_err(A::Error::custom)?;
            self.wire.extend_from_slice(&command.wire);
            self.ends.push(self.wire.len().try_into().map_err(A::Error::custom)?);
        }
        Ok(self)
    }
}

/// The arguments of one command, encoded as bulk strings.
#[derive(Default)]
struct Command {
    wire: Vec<u8>,
    arg_count: usize,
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
        out.write_str("a list of arguments")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut args: A) -> Result<Self, A::Error> {
        while let Some(Arg(arg)) = args.next_element()? {
            self.is_invalid |= arg.is_none();
            let arg = arg.unwrap_or_default();
            write!(self.wire, "${}\r\n", arg.len()).map_err(A::Error::custom)?;
            self.wire.extend_from_slice(&arg);
            self.wire.extend_from_slice(b"\r\n");
            self.arg_count += 1;
        }
        Ok(self)
    }
}

/// The bytes of an argument, or `None` if its Base64 is invalid.
struct Arg(Option<Vec<u8>>);

impl<'de> Deserialize<'de> for Arg {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ArgVisitor)
    }
}

struct ArgVisitor;

impl<'de> Visitor<'de> for ArgVisitor {
    type Value = Arg;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(r#"a string, an integer or {"base64": string}"#)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Arg, E> {
        Ok(Arg(Some(text.into())))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Arg, E> {
        self.visit_str(itoa::Buffer::new().format(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Arg, E> {
        self.visit_str(itoa::Buffer::new().format(number))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Arg, A::Error> {
        match fields.next_entry::<String, String>()? {
            Some((name, text)) if name == "base64" => Ok(Arg(BASE64_STANDARD.decode(text).ok())),
            _ => Err(A::Error::missing_field("base64")),
        }
    }
}
