//! DUMP payloads, which hold one serialized value.
//!
//! ```text
//! type value version:u16 CRC64:u64, of everything before it      both little-endian
//! ```

use std::io::{self, Read, Seek, SeekFrom};

use tsubame_types::Limits;

use super::checksum::Checksum;
use super::code::{Dialect, Format, RdbType};
use super::decode::{self, Decoded};
use super::encoder::{Encoder, Unsupported};
use super::error::RdbError;
use super::layout::{Scanner, value_layout};
use super::parser::Parser;
use super::reader::Reader;
use crate::keyspace::value::{TypeDescriptor, find_module_type};
use crate::keyspace::{Obj, ValueRef};

pub(crate) const FOOTER_BYTES: usize = 10;

/// The reason that a payload was rejected.
#[derive(Debug, thiserror::Error)]
pub enum PayloadError {
    #[error("DUMP payload version or checksum are wrong")]
    Footer,
    #[error("Bad data format")]
    Content { encoding: &'static str, error: RdbError },
}

/// Serializes a value into a payload for [`restore`].
pub fn dump(encoder: &Encoder, value: ValueRef<'_>) -> Result<Vec<u8>, Unsupported> {
    let mut out = Vec::new();
    encoder.typed_value(&mut out, value, |_, _| {})?;
    append_footer(&mut out, footer_format(encoder, value));
    Ok(out)
}

/// Module values are the same in every format, and Redis accepts only its own versions.
pub(super) fn footer_format(encoder: &Encoder, value: ValueRef<'_>) -> Format {
    if matches!(value, ValueRef::Obj(Obj::Extension(_))) { Format::Redis10 } else { encoder.format }
}

/// Appends the RDB version and the checksum.
pub(super) fn append_footer(out: &mut Vec<u8>, format: Format) {
    out.extend_from_slice(&format.version().to_le_bytes());
    let checksum = Checksum::compute(out);
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// Returns the registered type of a module value, without decoding or verifying the payload.
pub fn module_type(payload: &[u8]) -> Option<&'static TypeDescriptor> {
    let content = payload.strip_prefix(&[RdbType::Module as u8])?;
    find_module_type(Reader::new(content).length().ok()?).map(|(descriptor, ..)| descriptor)
}

/// Verifies the footer of a payload, and returns a parser whose first item is its value, under an
/// empty key. Neither holds all of the payload.
pub fn parse_payload(mut payload: impl Read + Seek) -> Result<Parser<impl Read>, RdbError> {
    const INVALID: RdbError = RdbError::Malformed("DUMP payload version or checksum are wrong");
    let len =
        payload.seek(SeekFrom::End(0))?.checked_sub(FOOTER_BYTES as u64 + 1).ok_or(INVALID)?;
    let (mut checksum, mut code, mut footer) = (Checksum::new(), [0], [0; FOOTER_BYTES]);
    payload.rewind()?;
    io::copy(&mut payload.by_ref().take(len + 1), &mut checksum)?;
    payload.read_exact(&mut footer)?;
    checksum.update(&footer[..2]);
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let dialect = Dialect::from_version(version, false);
    let dialect =
        dialect.filter(|_| checksum.value().to_le_bytes() == footer[2..]).ok_or(INVALID)?;
    payload.rewind()?;
    payload.read_exact(&mut code)?;
    let source = io::Cursor::new([code[0], 0]).chain(payload.take(len));
    Ok(Parser::resume(source, (version, dialect)).splitting_all_values())
}

/// Returns about the size of a payload without compression. The payload is not verified.
pub fn uncompressed_len(payload: &[u8]) -> usize {
    let kind = |code| {
        RdbType::from_code(code, Dialect::Valkey).or(RdbType::from_code(code, Dialect::Redis))
    };
    let (mut reader, mut scanner) = (Reader::new(payload), Scanner::new());
    if let Some(parts) = reader.byte().ok().and_then(kind).and_then(value_layout) {
        scanner.push(parts);
        // The decoder reports an error.
        _ = scanner.advance(&mut reader);
    }
    payload.len().saturating_add(scanner.decompressed_bytes.try_into().unwrap_or(usize::MAX))
}

/// Returns a copy of `payload` with a recomputed checksum.
pub fn with_checksum(payload: &[u8]) -> Vec<u8> {
    let mut payload = payload[..payload.len().saturating_sub(8)].to_vec();
    let checksum = Checksum::compute(&payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
    payload
}

/// Verifies the footer and returns the content and its dialect. Returns `None` if the checksum is
/// wrong or the version is unknown. `accept_newer` allows newer versions.
pub(super) fn verify_footer(payload: &[u8], accept_newer: bool) -> Option<(&[u8], Dialect)> {
    let (content, footer) = payload.split_at(payload.len().checked_sub(FOOTER_BYTES)?);
    let dialect = Dialect::from_version(u16::from_le_bytes([footer[0], footer[1]]), accept_newer)?;
    let is_valid = Checksum::compute(&payload[..content.len() + 2]).to_le_bytes() == footer[2..];
    is_valid.then_some((content, dialect))
}

/// Decodes a payload into an entry for `key`. Hash fields that expire before `expiry_cutoff_ms` are
/// dropped. `accept_newer` allows unknown, newer RDB versions.
pub fn restore(
    payload: &[u8],
    key: &[u8],
    expires_at_ms: Option<u64>,
    limits: &Limits,
    expiry_cutoff_ms: u64,
    accept_newer: bool,
) -> Result<Decoded, PayloadError> {
    let (content, dialect) = verify_footer(payload, accept_newer).ok_or(PayloadError::Footer)?;
    let mut reader = Reader::new(content);
    let content_error = |encoding| move |error| PayloadError::Content { encoding, error };
    let code = reader.byte().map_err(RdbError::from).map_err(content_error("Type"))?;
    let kind = RdbType::from_code(code, dialect).ok_or(RdbError::UnknownType(code));
    let kind = kind.map_err(content_error("Type"))?;
    decode::decode_entry(kind, key, expires_at_ms, &mut reader, limits, expiry_cutoff_ms)
        .map_err(content_error(kind.encoding_name()))
}
