//! Varints: seven bits per byte, least significant first. The top bit is set in all bytes but the
//! last.

const CONTINUATION: u8 = 0x80;

#[inline]
pub(super) fn size(number: u64) -> usize {
    if number < u64::from(CONTINUATION) { 1 } else { number.ilog2() as usize / 7 + 1 }
}

/// Writes `number` at the start of `to` and returns the rest of the slice.
#[inline]
pub(super) fn write(mut to: &mut [u8], mut number: u64) -> &mut [u8] {
    while number >= u64::from(CONTINUATION) {
        to[0] = number as u8 | CONTINUATION;
        (to, number) = (&mut to[1..], number >> 7);
    }
    to[0] = number as u8;
    &mut to[1..]
}

/// Reads the number at `at` and advances `at` past it.
#[inline]
pub(super) fn read(bytes: &[u8], at: &mut usize) -> u64 {
    decode(|| {
        *at += 1;
        bytes[*at - 1]
    })
}

/// Removes the first number of untrusted input.
pub(super) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(size(u64::MAX)).position(|byte| byte & CONTINUATION == 0)?;
    Some(read(bytes.split_off(..=last)?, &mut 0))
}

/// Reads the number that is stored in reverse before `at`, and moves `at` to its start.
#[inline]
pub(super) fn read_back(bytes: &[u8], at: &mut usize) -> u64 {
    decode(|| {
        *at -= 1;
        bytes[*at]
    })
}

/// Maps 0, -1, 1, -2 … to 0, 1, 2, 3 …, so that numbers near zero have short encodings.
pub(super) fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

pub(super) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

#[inline]
fn decode(mut next: impl FnMut() -> u8) -> u64 {
    let mut byte = next();
    let (mut number, mut shift) = (u64::from(byte & !CONTINUATION), 0);
    while byte & CONTINUATION != 0 {
        (byte, shift) = (next(), shift + 7);
        number |= u64::from(byte & !CONTINUATION) << shift;
    }
    number
}
