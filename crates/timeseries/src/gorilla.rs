//! The chunk encoding of Redis time series, a variant of Gorilla compression. It can append one
//! sample at a time, so the open chunk uses it as well as RDB files.
//!
//! The first sample is in the [`Header`]. Each further one is a delta of deltas and an XOR with the
//! previous value. Bits are stored least significant first.
//!
//! ```text
//! timestamp  0 | 10 i5 | 110 i8 | 1110 i11 | 11110 i15 | 111110 i32 | 111111 i64
//! value      0 | 10 bits in the previous window | 11 leading zeros:5 length-1:6 bits
//! ```

use crate::Sample;

/// The widths of a delta of deltas, by the number of ones in its prefix.
const DELTA_BITS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];

/// The state of an encoder. Only `count`, `bit_len` and `first` are needed for decoding.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    pub(crate) count: u64,
    pub(crate) bit_len: u64,
    pub(crate) first: Sample,
    pub(crate) last: Sample,
    pub(crate) last_delta: u64,
    /// The zeros on both sides of the window of significant bits.
    pub(crate) leading: u32,
    pub(crate) trailing: u32,
}

impl Default for Header {
    fn default() -> Self {
        let (first, last) = Default::default();
        Self { count: 0, bit_len: 0, first, last, last_delta: 0, leading: 32, trailing: 32 }
    }
}

#[derive(Debug, Default, Clone)]
pub(crate) struct Encoder {
    pub(crate) header: Header,
    /// Whole 64-bit words. The bits after `header.bit_len` are zero.
    pub(crate) bytes: Vec<u8>,
}

impl Encoder {
    pub(crate) fn of(samples: &[Sample]) -> Self {
        let mut encoder = Self::default();
        samples.iter().for_each(|sample| encoder.push(*sample));
        encoder
    }

    pub(crate) fn push(&mut self, sample: Sample) {
        let Header { count, last, last_delta, .. } = self.header;
        if count == 0 {
            self.header.first = sample;
        } else {
            self.header.last_delta = sample.timestamp.wrapping_sub(last.timestamp);
            self.write_delta(self.header.last_delta.wrapping_sub(last_delta));
            self.write_xor(sample.value.to_bits() ^ last.value.to_bits());
        }
        (self.header.count, self.header.last) = (count + 1, sample);
    }

    /// Removes the samples that were pushed since the encoder had this header.
    pub(crate) fn truncate(&mut self, header: Header) {
        self.header = header;
        self.bytes.truncate(header.bit_len.div_ceil(64) as usize * 8);
        if let (used @ 1.., Some(word)) = (header.bit_len % 64, self.bytes.last_chunk_mut()) {
            *word = (u64::from_le_bytes(*word) & mask(used as u32)).to_le_bytes();
        }
    }

    fn write_delta(&mut self, delta: u64) {
        let fits = |bits: &u32| sign_extend(delta & mask(*bits), *bits) == delta;
        let ones = DELTA_BITS.iter().position(fits).expect("every delta fits in 64 bits");
        self.write(mask(ones as u32), (ones as u32 + 1).min(6));
        self.write(delta, DELTA_BITS[ones]);
    }

    fn write_xor(&mut self, xor: u64) {
        if xor == 0 {
            return self.write(0, 1);
        }
        let (leading, trailing) = (xor.leading_zeros().min(31), xor.trailing_zeros());
        let old = self.header;
        // A new window costs 11 bits.
        let fits = leading >= old.leading && trailing >= old.trailing;
        if fits && leading + trailing <= old.leading + old.trailing + 11 {
            self.write(0b01, 2);
        } else {
            self.write(u64::from(0b11 | leading << 2 | (63 - leading - trailing) << 7), 13);
            (self.header.leading, self.header.trailing) = (leading, trailing);
        }
        self.write(xor >> self.header.trailing, 64 - self.header.leading - self.header.trailing);
    }

    fn write(&mut self, bits: u64, len: u32) {
        let (bits, free) = (bits & mask(len), (self.header.bit_len.wrapping_neg() % 64) as u32);
        if let (1.., Some(word)) = (free, self.bytes.last_chunk_mut()) {
            *word = (u64::from_le_bytes(*word) | bits << (64 - free)).to_le_bytes();
        }
        if len > free {
            if self.bytes.len() == self.bytes.capacity() {
                // Doubling would waste too much: every series has an open chunk.
                self.bytes.reserve_exact((self.bytes.len() / 32 * 8).max(32));
            }
            self.bytes.extend_from_slice(&(bits >> free).to_le_bytes());
        }
        self.header.bit_len += u64::from(len);
    }
}

/// Passes `count` samples to `visit`. Returns `None` if `bytes` is too short or invalid, or as soon
/// as `visit` does. The timestamps are not checked.
pub(crate) fn decode(
    first: Sample,
    count: u64,
    bytes: &[u8],
    mut visit: impl FnMut(Sample) -> Option<()>,
) -> Option<()> {
    let mut input = BitReader { bytes, position: 0 };
    let (mut sample, mut delta, mut window_len, mut trailing) = (first, 0u64, 0, 32);
    for index in 0..count {
        if index > 0 {
            let ones = input.read_ones(6)?;
            let bits = DELTA_BITS[ones as usize];
            delta = delta.wrapping_add(sign_extend(input.read(bits)?, bits));
            sample.timestamp = sample.timestamp.wrapping_add(delta);
            let ones = input.read_ones(2)?;
            if ones == 2 {
                let window = input.read(11)? as u32;
                window_len = (window >> 5) + 1;
                trailing = 64u32.checked_sub((window & 31) + window_len)?;
            }
            if ones > 0 {
                let xor = input.read(window_len)? << trailing;
                sample.value = f64::from_bits(sample.value.to_bits() ^ xor);
            }
        }
        visit(sample)?;
    }
    Some(())
}

/// Like [`decode`], for the output of an [`Encoder`]. Appends the samples to `out`.
pub(crate) fn decode_into(first: Sample, count: u64, bytes: &[u8], out: &mut Vec<Sample>) {
    out.reserve(count as usize + 1);
    let push = |sample| {
        out.push(sample);
        Some(())
    };
    decode(first, count, bytes, push).expect("the encoder wrote these bytes");
}

struct BitReader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl BitReader<'_> {
    /// Returns the next 64 bits, padded with zeros.
    #[inline]
    fn peek(&self) -> u64 {
        let rest = &self.bytes[self.position / 8..];
        let window = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; 16];
            padded[..rest.len()].copy_from_slice(rest);
            padded
        });
        (u128::from_le_bytes(window) >> (self.position % 8)) as u64
    }

    #[inline]
    fn skip(&mut self, len: u32) -> Option<()> {
        let end = self.position + len as usize;
        (end <= self.bytes.len() * 8).then(|| self.position = end)
    }

    #[inline]
    fn read(&mut self, len: u32) -> Option<u64> {
        let bits = self.peek() & mask(len);
        self.skip(len).map(|()| bits)
    }

    /// Reads up to `max` ones, and the zero that ends a shorter run.
    #[inline]
    fn read_ones(&mut self, max: u32) -> Option<u32> {
        let ones = self.peek().trailing_ones().min(max);
        self.skip((ones + 1).min(max)).map(|()| ones)
    }
}

#[inline]
fn mask(len: u32) -> u64 {
    u64::MAX.unbounded_shr(64 - len)
}

#[inline]
fn sign_extend(bits: u64, len: u32) -> u64 {
    (bits.unbounded_shl(64 - len) as i64).unbounded_shr(64 - len) as u64
}
