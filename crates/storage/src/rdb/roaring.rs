//! Expands a compressed bitmap of Redis 8.12 to a string.
//!
//! The value is its length in bytes, and a string in the portable 64-bit Roaring format. All
//! numbers in that string are little-endian.
//!
//! ```text
//! string    = count:64 (high bits:32 bucket)…
//! bucket    = header (middle bits:16 cardinality-1:16)… position:32… container…
//! header    = 12346:32 count:32 | 12347:16 count-1:16 a bit for each container that has runs
//! container = count:16 (first:16 length-1:16)… | low bits:16… | 65,536 bits
//! ```

use super::error::RdbError;
use super::reader::Reader;

const COOKIE: u64 = 12346;
const COOKIE_WITH_RUNS: u64 = 12347;
/// A bucket with runs omits the positions if it has fewer containers.
const POSITIONS_COUNT_MIN: u64 = 4;
/// A container with a higher cardinality is a bit set.
const ARRAY_LEN_MAX: u64 = 4096;
const BIT_SET_BYTES: u64 = 8192;

const CORRUPT: RdbError = RdbError::Malformed("corrupt compressed bitmap");

/// Returns the bytes of the next value. Fails if there would be more than `bytes_max`.
pub(super) fn decode(reader: &mut Reader<'_>, bytes_max: usize) -> Result<Vec<u8>, RdbError> {
    let (len, encoded, mut bitmap) = (reader.length()?, reader.string()?, Bitmap::default());
    if len > bytes_max as u64 || bitmap.bytes.try_reserve_exact(len as usize).is_err() {
        return Err(RdbError::Malformed("a compressed bitmap exceeds proto-max-bulk-len"));
    }
    bitmap.bytes.resize(len as usize, 0);
    let reader = &mut Reader::new(&encoded);
    for _ in 0..number(reader, 8)? {
        bitmap.read_bucket(number(reader, 4)? << 32, reader)?;
    }
    if reader.position == encoded.len() { Ok(bitmap.bytes) } else { Err(CORRUPT) }
}

#[derive(Default)]
struct Bitmap {
    bytes: Vec<u8>,
    /// The offset after the last set bit. Offsets must ascend, which also limits the work.
    end: u64,
}

impl Bitmap {
    fn read_bucket(&mut self, high: u64, reader: &mut Reader<'_>) -> Result<(), RdbError> {
        let (count, run_flags) = match (number(reader, 2)?, number(reader, 2)?) {
            (COOKIE, 0) => (number(reader, 4)?, None),
            (COOKIE_WITH_RUNS, last) => (last + 1, Some(reader.take(last / 8 + 1)?)),
            _ => return Err(CORRUPT),
        };
        let headers = &mut Reader::new(reader.take(4 * count)?);
        if run_flags.is_none() || count >= POSITIONS_COUNT_MIN {
            reader.take(4 * count)?;
        }
        for index in 0..count as usize {
            let (base, cardinality) = (high | number(headers, 2)? << 16, number(headers, 2)? + 1);
            if run_flags.is_some_and(|flags| flags[index / 8] >> (index % 8) & 1 != 0) {
                for _ in 0..number(reader, 2)? {
                    self.set(base | number(reader, 2)?, number(reader, 2)? + 1)?;
                }
            } else if cardinality <= ARRAY_LEN_MAX {
                (0..cardinality).try_for_each(|_| self.set(base | number(reader, 2)?, 1))?;
            } else {
                let bytes = reader.take(BIT_SET_BYTES)?;
                let is_set = |bit: &u64| bytes[*bit as usize / 8] >> (bit % 8) & 1 != 0;
                (0..8 * BIT_SET_BYTES)
                    .filter(is_set)
                    .try_for_each(|bit| self.set(base | bit, 1))?;
            }
        }
        Ok(())
    }

    /// Sets `count` bits. Offset 0 is the most significant bit of the first byte, as in `SETBIT`.
    fn set(&mut self, first: u64, count: u64) -> Result<(), RdbError> {
        let last = first.saturating_add(count - 1);
        let bytes = self.bytes.get_mut((first / 8) as usize..=(last / 8) as usize);
        let (head, tail) = (u8::MAX >> (first % 8), u8::MAX << (7 - last % 8));
        match bytes.filter(|_| first >= self.end) {
            Some([only]) => *only |= head & tail,
            Some([start, middle @ .., end]) => {
                *start |= head;
                middle.fill(u8::MAX);
                *end = tail;
            }
            _ => return Err(CORRUPT),
        }
        self.end = last + 1;
        Ok(())
    }
}

fn number(reader: &mut Reader<'_>, bytes: u64) -> Result<u64, RdbError> {
    Ok(reader.take(bytes)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
}
