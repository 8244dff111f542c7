//! Decodes zipmaps, the encoding of small hashes up to Redis 2.4.
//!
//! ```text
//! count, (length, name, length, free, value, free bytes) …, 0xFF
//! count = a byte, 254 if unknown; length = a byte, or 254 and 4 little-endian bytes
//! ```

use tsubame_types::listpack::{Builder, Listpack};

use super::error::RdbError;
use super::reader::{ReadError, Reader};

const END: u8 = 0xFF;
const BIG_LEN: u8 = 254;

/// Converts a zipmap to a listpack of alternating names and values.
pub(super) fn to_listpack(bytes: &[u8]) -> Result<Listpack, RdbError> {
    convert(bytes).map_err(|_| RdbError::Malformed("corrupt zipmap"))
}

fn convert(bytes: &[u8]) -> Result<Listpack, ReadError> {
    let mut reader = Reader::new(bytes);
    let count = reader.byte()?;
    let (mut entries, mut found) = (Builder::new(), 0usize);
    while bytes.get(reader.position) != Some(&END) {
        let len = read_length(&mut reader)?;
        entries.push(reader.take(len)?);
        let len = read_length(&mut reader)?;
        let unused = reader.byte()?;
        entries.push(reader.take(len)?);
        reader.take(unused.into())?;
        found += 1;
    }
    // No server writes an empty zipmap, and Valkey rejects one.
    let is_count_valid = found > 0 && (count >= BIG_LEN || usize::from(count) == found);
    if reader.position + 1 != bytes.len() || !is_count_valid {
        return Err(ReadError::Incomplete);
    }
    Ok(entries.finish())
}

fn read_length(reader: &mut Reader<'_>) -> Result<u64, ReadError> {
    Ok(match reader.byte()? {
        BIG_LEN => match u32::from_le_bytes(reader.array()?) {
            // No server encodes a short length this way, and Valkey rejects it.
            len if len < BIG_LEN.into() => return Err(ReadError::Incomplete),
            len => len.into(),
        },
        len => len.into(),
    })
}
