//! The body of `POST /api/commands`, translated from JSON to RESP while it is parsed.
//!
//! The body is a list of commands, each a list of arguments. An argument is a string, an integer or
//! `{"base64": …}`. No tree is built, since that would take up to 30 times the size of the body.
//!
//! A command can also be `{"command": […], "expect": reply}`, where the reply is `null` or has the
//! form of an argument. The batch ends at such a command if its reply is a different one.

use std::fmt;
use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::reply_json;

/// Parsing takes at most this many bytes for each byte of the body. `1,` becomes seven bytes of
/// RESP, which exist once in the command and once in the batch, in vectors that grow by doubling.
pub(super) const PARSING_FACTOR: usize = 12;

/// A list of RESP-encoded commands.
#[derive(Default)]
pub(super) struct Batch {
    wire: Vec<u8>,
    /// The offset in `wire` at which each command ends.
    ends: Vec<u32>,
    /// The expected replies, with the indexes of their commands in ascending order.
    expected: Vec<(usize, Expected)>,
    /// Whether a command is empty or has an argument that is not valid Base64.
    pub(super) is_invalid: bool,
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let replies = self.expected.iter().map(|(_, reply)| reply.json.capacity());
        self.wire.capacity()
            + self.ends.capacity() * size_of::<u32>()
            + self.expected.capacity() * size_of::<(usize, Expected)>()
            + replies.sum::<usize>()
    }

    /// Splits the batch into groups of up to `size` commands. A command with an expected reply ends
    /// its group.
    pub(super) fn groups(&self, size: usize) -> impl Iterator<Item = Group<'_>> {
        let (mut first, mut start) = (0, 0);
        let mut pending = self.expected.iter().peekable();
        std::iter::from_fn(move || {
            if first == self.len() {
                return None;
            }
            let last = (first + size).min(self.len()) - 1;
            let checked = pending.next_if(|(index, _)| *index <= last);
            let last = checked.map_or(last, |(index, _)| *index);
            let end = self.ends[last] as usize;
            let group = Group {
                count: last + 1 - first,
                wire: &self.wire[start..end],
                expected: checked.map(|(_, reply)| reply),
            };
            (first, start) = (last + 1, end);
            Some(group)
        })
    }
}

/// Consecutive commands that are sent together.
pub(super) struct Group<'a> {
    pub(super) count: usize,
    pub(super) wire: &'a [u8],
    /// The reply that the last command must have for the batch to continue.
    pub(super) expected: Option<&'a Expected>,
}

/// The reply that a command is expected to have.
pub(super) struct Expected {
    json: Vec<u8>,
    /// A numeric reply is compared by value, because `1` and `1.0` are the same score.
    number: Option<f64>,
}

impl Expected {
    /// `None` stands for the null reply.
    fn new(bytes: Option<&[u8]>) -> std::io::Result<Self> {
        let mut json = Vec::new();
        match bytes {
            Some(bytes) => reply_json::write_string(&mut json, bytes)?,
            None => json.extend_from_slice(b"null"),
        }
        Ok(Self { json, number: bytes.and_then(parse_number) })
    }

    /// Returns `true` if `json` is the translation of the expected reply.
    pub(super) fn matches(&self, json: &[u8]) -> bool {
        json == self.json || self.number.is_some_and(|number| parse_number(json) == Some(number))
    }
}

fn parse_number(text: &[u8]) -> Option<f64> {
    std::str::from_utf8(text).ok()?.parse().ok()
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
        while let Some(Step(command, expected)) = commands.next_element()? {
            if let Some(reply) = expected {
                self.expected.push((self.len(), reply));
            }
            self.is_invalid |= command.is_invalid || command.arg_count == 0;
            write!(self.wire, "*{}\r\n", command.arg_count).map_err(A::Error::custom)?;
            self.wire.extend_from_slice(&command.wire);
            self.ends.push(self.wire.len().try_into().map_err(A::Error::custom)?);
        }
        Ok(self)
    }
}

/// A command, with its expected reply if it has one.
struct Step(Command, Option<Expected>);

impl<'de> Deserialize<'de> for Step {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(StepVisitor)
    }
}

struct StepVisitor;

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckedCommand {
    command: Command,
    /// The attribute makes the field mandatory.
    #[serde(deserialize_with = "Option::deserialize")]
    expect: Option<Arg>,
}

impl<'de> Visitor<'de> for StepVisitor {
    type Value = Step;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(r#"a list of arguments or {"command": list, "expect": reply}"#)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, args: A) -> Result<Step, A::Error> {
        Ok(Step(Command::default().visit_seq(args)?, None))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Step, A::Error> {
        let CheckedCommand { mut command, expect } =
            CheckedCommand::deserialize(MapAccessDeserializer::new(fields))?;
        command.is_invalid |= matches!(expect, Some(Arg(None)));
        let reply = Expected::new(expect.and_then(|Arg(bytes)| bytes).as_deref());
        Ok(Step(command, Some(reply.map_err(A::Error::custom)?)))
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
