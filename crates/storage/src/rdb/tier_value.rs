//! The serialized form of a value on the SSD tier.
//!
//! ```text
//! text        00 bytes
//! integer     01 i64, little-endian
//! collection  02 or 03, RDB type, RDB value       02 if the value has a compact encoding
//! ```
//!
//! Unlike RDB, this restores the encoding that the value had, whatever the settings are now.

use tsubame_types::hash::HashLimits;
use tsubame_types::list::NodeLimit;
use tsubame_types::set::SetLimits;
use tsubame_types::{Limits, zset};

use super::code::{Dialect, Format, RdbType};
use super::decode::{Decoded, decode_entry, decode_list_nodes};
use super::encoder::Encoder;
use super::error::RdbError;
use super::reader::Reader;
use crate::object::{Entry, Obj, ValueRef};

const TEXT: u8 = 0;
const INTEGER: u8 = 1;
const COMPACT: u8 = 2;
const GENERAL: u8 = 3;

const INVALID: RdbError = RdbError::Malformed("invalid record");

/// Appends a value to `out`.
pub(crate) fn encode(out: &mut Vec<u8>, value: ValueRef<'_>) {
    match value {
        ValueRef::Bytes(bytes) => {
            out.push(TEXT);
            out.extend_from_slice(bytes);
        }
        ValueRef::Int(int) => {
            out.push(INTEGER);
            out.extend_from_slice(&int.to_le_bytes());
        }
        ValueRef::Obj(obj) => {
            let is_compact = matches!(obj.encoding(), "listpack" | "intset");
            out.push(if is_compact { COMPACT } else { GENERAL });
            let encoder = Encoder { format: Format::Valkey80, compress: false };
            encoder.typed_value(out, value, |_, _| {}).expect("this format supports every value");
        }
    }
}

/// Decodes a value into an entry for `key`. `list` configures the nodes of a list.
pub(crate) fn decode(
    bytes: &[u8],
    key: &[u8],
    expires_at_ms: Option<u64>,
    list: NodeLimit,
) -> Result<Entry, RdbError> {
    let (is_compact, code, rest) = match bytes {
        [TEXT, text @ ..] => return Ok(Entry::text(key, text, expires_at_ms)),
        [INTEGER, int @ ..] => {
            let int = i64::from_le_bytes(int.try_into().map_err(|_| INVALID)?);
            return Ok(Entry::int(key, int, expires_at_ms));
        }
        [tag @ (COMPACT | GENERAL), code, rest @ ..] => (*tag == COMPACT, *code, rest),
        _ => return Err(INVALID),
    };
    let kind = RdbType::from_code(code, Dialect::Valkey).ok_or(RdbError::UnknownType(code))?;
    let reader = &mut Reader::new(rest);
    if kind == RdbType::ListQuicklist2 {
        let list = decode_list_nodes(kind, reader, list)?.finish_as(is_compact);
        return Ok(Entry::object(key, Obj::List(list), expires_at_ms));
    }
    // These limits admit every value to the compact encodings, or none.
    let max = if is_compact { usize::MAX } else { 0 };
    let limits = Limits {
        list,
        set: SetLimits { intset_entries: max, listpack_entries: max, listpack_value: max },
        zset: zset::Limits { entries: max, value_bytes: max },
        hash: HashLimits { listpack_entries: max, listpack_value: max },
        bitmap_bytes: 0,
    };
    match decode_entry(kind, key, expires_at_ms, reader, &limits, 0)? {
        Decoded::Entry(mut entry) => {
            if let (RdbType::Stream4, Some(Obj::Stream(stream))) = (kind, entry.obj_mut()) {
                // The RDB decoder drops a producer state that has only default values.
                stream.producers_mut();
            }
            Ok(entry)
        }
        Decoded::Empty | Decoded::Expired => Err(INVALID),
    }
}
