//! Decodes ziplists, which Redis used before listpacks, up to version 6.2.
//!
//! ```text
//! ┌────────────┬─────────────┬────────────┬─────────┬───┬──────┐
//! │ total: u32 │ tail offset │ count: u16 │ entry 0 │ … │ 0xFF │   integers are little-endian
//! │            │ u32         │            │         │   │      │
//! └────────────┴─────────────┴────────────┴─────────┴───┴──────┘
//! entry = length of the previous entry (a byte, or FE and 4 bytes), then
//!   00llllll | 01llllll l×8 | 80 l×32, bytes     string with a big-endian length
//!   C0 | F0 | D0 | E0 | FE, payload              integer of 16, 24, 32, 64, 8 bits
//!   F1 to FD                                     integer 0 to 12
//! ```

use tsubame_types::listpack::{Builder, Listpack};

use super::error::RdbError;
use super::reader::{ReadError, Reader};

const HEADER_BYTES: usize = 10;
const END: u8 = 0xFF;
const COUNT_UNKNOWN: u16 = u16::MAX;

/// Converts a ziplist to a listpack.
pub(super) fn to_listpack(bytes: &[u8]) -> Result<Listpack, RdbError> {
    convert(bytes).map_err(|_| RdbError::Malformed("corrupt ziplist"))
}

const CORRUPT: ReadError = ReadError::Malformed("");

fn convert(bytes: &[u8]) -> Result<Listpack, ReadError> {
    let mut reader = Reader::new(bytes);
    let total = u32::from_le_bytes(reader.array()?) as usize;
    let tail_offset = u32::from_le_bytes(reader.array()?) as usize;
    let count = u16::from_le_bytes(reader.array()?);
    if total != bytes.len() {
        return Err(CORRUPT);
    }
    let mut entries = Builder::new();
    let (mut found, mut last, mut last_len) = (0usize, HEADER_BYTES, 0);
    while bytes.get(reader.position) != Some(&END) {
        let start = reader.position;
        let prev_len = match reader.byte()? {
            0xFE => u32::from_le_bytes(reader.array()?) as usize,
            len => len.into(),
        };
        if prev_len != last_len {
            return Err(CORRUPT);
        }
        read_entry(&mut reader, &mut entries)?;
        (last, last_len) = (start, reader.position - start);
        found += 1;
    }
    let is_valid = reader.position + 1 == total && last == tail_offset;
    if !is_valid || count != COUNT_UNKNOWN && usize::from(count) != found {
        return Err(CORRUPT);
    }
    Ok(entries.finish())
}

fn read_entry(reader: &mut Reader<'_>, entries: &mut Builder) -> Result<(), ReadError> {
    let encoding = reader.byte()?;
    let len = match encoding {
        0x00..=0x3F => u32::from(encoding),
        0x40..=0x7F => u32::from(encoding & 0x3F) << 8 | u32::from(reader.byte()?),
        0x80 => u32::from_be_bytes(reader.array()?),
        _ => {
            entries.push_int(match encoding {
                0xC0 => i16::from_le_bytes(reader.array()?).into(),
                0xD0 => i32::from_le_bytes(reader.array()?).into(),
                0xE0 => i64::from_le_bytes(reader.array()?),
                0xF0 => {
                    let [a, b, c] = reader.array()?;
                    i64::from(i32::from_le_bytes([0, a, b, c]) >> 8)
                }
                0xFE => i8::from_le_bytes(reader.array()?).into(),
                0xF1..=0xFD => i64::from(encoding & 0x0F) - 1,
                _ => return Err(CORRUPT),
            });
            return Ok(());
        }
    };
    entries.push(reader.take(len.into())?);
    Ok(())
}
