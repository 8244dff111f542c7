//! Numbers in bytes of seven bits, the lowest first; all bytes but the last have their top bit set.

const MORE: u8 = 0x80;

#[inline]
pub(super) fn size(number: u64) -> usize {
    if number < u64::from(MORE) { 1 } else { number.ilog2() as usize / 7 + 1 }
}

/// Writes to the beginning of `to`; answers the rest of it.
#[inline]
pub(super) fn write(mut to: &mut [u8], mut number: u64) -> &mut [u8] {
    while number >= u64::from(MORE) {
        to[0] = number as u8 | MORE;
        (to, number) = (&mut to[1..], number >> 7);
    }
    to[0] = number as u8;
    &mut to[1..]
}

/// The number at `at`, which is moved behind it.
#[inline]
pub(super) fn read(bytes: &[u8], at: &mut usize) -> u64 {
    gather(|| {
        *at += 1;
        bytes[*at - 1]
    })
}

/// The number whose bytes stand in reverse before `at`, which is moved before them.
#[inline]
pub(super) fn read_back(bytes: &[u8], at: &mut usize) -> u64 {
    gather(|| {
        *at -= 1;
        bytes[*at]
    })
}

/// 0, -1, 1, -2 … as 0, 1, 2, 3 …, so that what is near zero is short.
pub(super) fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

pub(super) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

#[inline]
fn gather(mut next: impl FnMut() -> u8) -> u64 {
    let mut byte = next();
    let (mut number, mut shift) = (u64::from(byte & !MORE), 0);
    while byte & MORE != 0 {
        (byte, shift) = (next(), shift + 7);
        number |= u64::from(byte & !MORE) << shift;
    }
    number
}
