//! Finds the end of a value in canonical text. Every lookup spends most of its time here, so the
//! text is examined eight bytes at a time.

/// The lowest bit of each byte of a word. A *mask* has that bit set for the bytes that it selects.
const ONES: u64 = 0x0101_0101_0101_0101;

/// Beyond this length, `memchr` finds the end of a string faster.
const SHORT_STRING_BYTES: usize = 32;

/// Returns the length of the value at the start of `text`.
#[inline]
pub(crate) fn value_len(text: &[u8]) -> usize {
    try_value_len(text).expect("canonical text is complete")
}

/// Returns the length of the value at the start of `text`, or `None` if it is a string or a
/// container that does not end there.
#[inline]
pub(crate) fn try_value_len(text: &[u8]) -> Option<usize> {
    match *text.first()? {
        b'"' => string_len(text),
        b'[' | b'{' => container_len(text),
        _ => {
            let end = text.iter().position(|byte| matches!(byte, b',' | b']' | b'}'));
            Some(end.unwrap_or(text.len()))
        }
    }
}

/// Returns the length of the string at the start of `text`, with its quotes.
#[inline]
pub(crate) fn string_len(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        if at > SHORT_STRING_BYTES {
            at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        }
        let word = word_at(text, at)?;
        let stops = mask(word, b'"') | mask(word, b'\\');
        at += first_selected(stops);
        if stops != 0 {
            if text[at] == b'"' {
                return Some(at + 1);
            }
            at += 2;
        }
    }
}

fn container_len(text: &[u8]) -> Option<usize> {
    // `in_string` is `ONES` if the word at `at` starts inside a string, and otherwise 0.
    let (mut at, mut depth, mut in_string) = (0, 0_usize, 0);
    loop {
        let (mut word, mut step) = (word_at(text, at)?, 8);
        let backslashes = mask(word, b'\\');
        if backslashes != 0 {
            // Examine the bytes before the escape now, and continue after it.
            word &= (1 << backslashes.trailing_zeros()) - 1;
            step = first_selected(backslashes) + 2;
        }
        // The product sums the quotes up to each byte, and an odd sum is inside a string.
        let strings = (mask(word, b'"').wrapping_mul(ONES) & ONES) ^ in_string;
        // Square and curly brackets differ in one bit.
        let folded = word | (ONES * 0x20);
        let opening = mask(folded, b'{');
        let mut brackets = (opening | mask(folded, b'}')) & !strings;
        while brackets != 0 {
            let bracket = brackets & brackets.wrapping_neg();
            depth = if bracket & opening != 0 { depth + 1 } else { depth - 1 };
            if depth == 0 {
                return Some(at + first_selected(bracket) + 1);
            }
            brackets ^= bracket;
        }
        in_string = (strings >> 56) * ONES;
        at += step;
    }
}

/// Returns the eight bytes from `at` on, padded with zeros, or `None` at the end of `text`.
#[inline]
fn word_at(text: &[u8], at: usize) -> Option<u64> {
    let rest = text.get(at..).filter(|rest| !rest.is_empty())?;
    Some(match rest.first_chunk() {
        Some(bytes) => u64::from_le_bytes(*bytes),
        None => rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    })
}

/// Selects the bytes of `word` that equal `byte`.
#[inline]
fn mask(word: u64, byte: u8) -> u64 {
    let (difference, low_bits) = (word ^ (ONES * u64::from(byte)), ONES * 0x7F);
    !(((difference & low_bits) + low_bits) | difference) >> 7 & ONES
}

/// Returns the index of the first byte that `mask` selects, or 8.
#[inline]
fn first_selected(mask: u64) -> usize {
    mask.trailing_zeros() as usize / 8
}
