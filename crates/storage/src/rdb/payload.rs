//! DUMP payloads, which hold one serialized value.
//!
//! ```text
//! type value version:u16 CRC64:u64, of everything before it      both little-endian
//! ```

use std::io::{self, Read, Seek, SeekFrom};

use tsubame_types::Limits;
use tsubame_types::hash::Hash;
use tsubame_types::list::NodeRef;
use tsubame_types::listpack::with_wider_backlens;
use tsubame_types::set::Set;

use super::code::{Dialect, Format, REDIS_VERSION_MAX, RdbType};
use super::decode::{self, Decoded};
use super::encoder::{Encoder, Unsupported};
use super::error::RdbError;
use super::layout::{Scanner, value_layout};
use super::parser::Parser;
use super::reader::Reader;
use crate::checksum::Checksum;
use crate::object::value::{TypeDescriptor, find_module_type};
use crate::object::{Obj, ValueRef};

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
    let has_short_backlen = encoder.typed_value(&mut out, value, |_, _| {})?;
    let format = match footer_format(encoder, value) {
        format if has_short_backlen => format.with_short_backlens(encoder.format),
        format => format,
    };
    append_footer(&mut out, format);
    Ok(out)
}

/// Like [`dump`], for the replication stream, which Redis 8.8 and Valkey 9.1 must both read. Leaves
/// out the expiry times of hash fields and the producers of a stream. A set with member TTLs stays
/// complete, because those servers are not sent one.
pub fn dump_portable(encoder: &Encoder, value: ValueRef<'_>) -> Vec<u8> {
    const SUPPORTED: &str = "only the expiry times of elements depend on the format";
    // Of the formats with current backlens, only this one has no later type for a stream.
    let is_current = encoder.format >= Format::Redis14;
    let format = if is_current { Format::Valkey80Plain } else { encoder.format };
    let (encoder, mut out) = (&Encoder { format, ..*encoder }, Vec::new());
    match value {
        ValueRef::Obj(Obj::Extension(_)) => return dump(encoder, value).expect(SUPPORTED),
        ValueRef::Obj(Obj::Set(set)) if set.is_volatile() => {
            return dump(&Encoder { format: Format::Redis17, ..*encoder }, value).expect(SUPPORTED);
        }
        ValueRef::Obj(Obj::Hash(hash)) if hash.is_volatile() => {
            out.push(RdbType::Hash.code());
            encoder.hash_header(&mut out, RdbType::Hash, hash, 0);
            for (name, value, _) in hash.iter_all() {
                encoder.field(&mut out, (RdbType::Hash, 0), name, value, None);
            }
            append_footer(&mut out, Format::Redis10);
        }
        _ => {
            encoder.typed_value(&mut out, value, |_, _| {}).expect(SUPPORTED);
            append_footer(&mut out, format.min(Format::Redis11));
        }
    }
    out
}

/// Like [`dump`], for a receiver of unknown age. It either reads the payload correctly or refuses
/// it, and can then be sent [another format](convert).
pub fn dump_for_migration(encoder: &Encoder, value: ValueRef<'_>) -> Result<Vec<u8>, Unsupported> {
    // Redis would accept the placeholder for released entries as a consumer, so its own form of a
    // stream comes first.
    let encoder = &match (encoder.format, value) {
        (Format::Valkey80, ValueRef::Obj(Obj::Stream(_))) => {
            Encoder { format: Format::Redis14, ..*encoder }
        }
        _ => *encoder,
    };
    dump(encoder, value)
}

/// The formats that [`convert`] should try, in this order. The older ones come last, because a
/// current server would accept their version and misread their listpacks.
pub const FALLBACK_FORMATS: [Format; 4] =
    [Format::Redis14, Format::Valkey80Plain, Format::Redis12, Format::Redis10];

/// Encodes a refused payload in another format. Returns `None` if that would lose data or cannot
/// help.
pub fn convert(payload: &[u8], encoder: &Encoder, limits: &Limits) -> Option<Vec<u8>> {
    if is_portable(payload) && encoder.format != Format::Redis10 {
        return None;
    }
    let Ok(Decoded::Entry(entry)) = restore(payload, b"", None, limits, 0, false) else {
        return None;
    };
    let value = Some(entry.value()).filter(|value| encoder.format.represents(*value))?;
    dump_for_migration(encoder, value).ok().filter(|converted| converted != payload)
}

/// Returns `true` if both Redis and Valkey accept the type and the version of a valid payload.
pub fn is_portable(payload: &[u8]) -> bool {
    match payload {
        [code, .., low, high, _, _, _, _, _, _, _, _] => {
            *code <= RdbType::Stream3.code()
                && (1..=Format::Redis11.version()).contains(&u16::from_le_bytes([*low, *high]))
        }
        _ => false,
    }
}

/// Returns `true` if servers before Redis 8.8 and Valkey 9.1 encode a listpack of `value`
/// differently.
pub fn has_disputed_backlen(value: ValueRef<'_>) -> bool {
    let differs = |bytes: &[u8]| with_wider_backlens(bytes).is_some();
    match value {
        ValueRef::Obj(Obj::Hash(Hash::Listpack(pack)) | Obj::Set(Set::Listpack(pack))) => {
            differs(pack.as_bytes())
        }
        ValueRef::Obj(Obj::Zset(it)) => it.as_listpack().is_some_and(|it| differs(it.as_bytes())),
        ValueRef::Obj(Obj::Stream(it)) => it.entries.nodes().any(|it| differs(&it.1.to_listpack())),
        ValueRef::Obj(Obj::List(list)) => {
            let mut is_found = false;
            list.for_each_node(|node| {
                is_found |= matches!(node, NodeRef::Packed(pack) if differs(pack.as_bytes()));
            });
            is_found
        }
        _ => false,
    }
}

/// Returns the version for the footer. That of an extension type does not depend on the format.
pub(super) fn footer_format(encoder: &Encoder, value: ValueRef<'_>) -> Format {
    match encoder.format.is_complete() || matches!(value, ValueRef::Obj(Obj::Extension(_))) {
        true => encoder.required_format(value),
        false => encoder.format,
    }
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
    if !is_accepted(version, false) || checksum.value().to_le_bytes() != footer[2..] {
        return Err(INVALID);
    }
    payload.rewind()?;
    payload.read_exact(&mut code)?;
    let kind = RdbType::in_payload(code[0], version).ok_or(RdbError::UnknownType(code[0]))?;
    let header = match kind {
        RdbType::HashExpiry => (Format::Valkey80.version(), Dialect::Valkey),
        _ => (REDIS_VERSION_MAX, Dialect::Redis),
    };
    let source = io::Cursor::new([code[0], 0]).chain(payload.take(len));
    Ok(Parser::resume(source, header).splitting_all_values())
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

/// Verifies the footer and returns the content and its version. Returns `None` if the checksum is
/// wrong or the version is unknown. `accept_newer` allows newer versions.
pub(super) fn verify_footer(payload: &[u8], accept_newer: bool) -> Option<(&[u8], u16)> {
    let (content, footer) = payload.split_at(payload.len().checked_sub(FOOTER_BYTES)?);
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let is_valid = is_accepted(version, accept_newer)
        && Checksum::compute(&payload[..content.len() + 2]).to_le_bytes() == footer[2..];
    is_valid.then_some((content, version))
}

fn is_accepted(version: u16, accept_newer: bool) -> bool {
    accept_newer || version <= REDIS_VERSION_MAX || version == Format::Valkey80.version()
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
    let (content, version) = verify_footer(payload, accept_newer).ok_or(PayloadError::Footer)?;
    let mut reader = Reader::new(content);
    let content_error = |encoding| move |error| PayloadError::Content { encoding, error };
    let code = reader.byte().map_err(RdbError::from).map_err(content_error("Type"))?;
    let kind = RdbType::in_payload(code, version).ok_or(RdbError::UnknownType(code));
    let mut kind = kind.map_err(content_error("Type"))?;
    if code == RdbType::HashExpiry.code() {
        // The two layouts of this code differ enough to tell them apart.
        let candidates = [kind, RdbType::HashExpiry, RdbType::HashTtlsPreGa];
        kind = candidates
            .into_iter()
            .find(|it| has_layout(reader, *it, content.len()))
            .unwrap_or(kind);
    }
    decode::decode_entry(kind, key, expires_at_ms, &mut reader, limits, expiry_cutoff_ms)
        .map_err(content_error(kind.encoding_name()))
}

/// Returns `true` if a value of type `kind` would end exactly at `end`.
fn has_layout(mut reader: Reader<'_>, kind: RdbType, end: usize) -> bool {
    let mut scanner = Scanner::new();
    scanner.push(value_layout(kind).unwrap_or_default());
    scanner.advance(&mut reader).is_ok() && reader.position == end
}
