//! Byte sets for character classes such as `%a` and `[a-z]`.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ByteSet([u64; 4]);

impl ByteSet {
    pub(super) const EMPTY: ByteSet = ByteSet([0; 4]);

    /// Returns the inclusive range from `first` to `last`, which is empty if `first > last`.
    pub(super) const fn range(first: u8, last: u8) -> ByteSet {
        ByteSet::below(last as u32 + 1).and(ByteSet::below(first as u32).complement())
    }

    const fn below(limit: u32) -> ByteSet {
        let mut words = [0; 4];
        let mut n = 0;
        while n < 4 {
            let bits = limit.saturating_sub(64 * n as u32);
            words[n] = if bits >= 64 { u64::MAX } else { (1 << bits) - 1 };
            n += 1;
        }
        ByteSet(words)
    }

    pub(super) const fn or(self, other: ByteSet) -> ByteSet {
        let ([a, b, c, d], [e, f, g, h]) = (self.0, other.0);
        ByteSet([a | e, b | f, c | g, d | h])
    }

    const fn and(self, other: ByteSet) -> ByteSet {
        self.complement().or(other.complement()).complement()
    }

    pub(super) const fn complement(self) -> ByteSet {
        let [a, b, c, d] = self.0;
        ByteSet([!a, !b, !c, !d])
    }

    pub(super) fn insert(&mut self, byte: u8) {
        // Update all words so that they stay in registers: the set is usually copied next.
        for (n, word) in self.0.iter_mut().enumerate() {
            *word |= u64::from(n == usize::from(byte >> 6)) << (byte & 63);
        }
    }

    #[inline]
    pub(super) fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte >> 6)] >> (byte & 63) & 1 != 0
    }
}

const LOWER: ByteSet = ByteSet::range(b'a', b'z');
const UPPER: ByteSet = ByteSet::range(b'A', b'Z');
const DIGITS: ByteSet = ByteSet::range(b'0', b'9');
const LETTERS: ByteSet = LOWER.or(UPPER);
const ALPHANUMERIC: ByteSet = LETTERS.or(DIGITS);
const HEXADECIMAL: ByteSet = DIGITS.or(ByteSet::range(b'a', b'f')).or(ByteSet::range(b'A', b'F'));
const SPACE: ByteSet = ByteSet::range(b'\t', b'\r').or(ByteSet::range(b' ', b' '));
const CONTROL: ByteSet = ByteSet::range(0, 31).or(ByteSet::range(127, 127));
const PUNCTUATION: ByteSet = ByteSet::range(b'!', b'~').and(ALPHANUMERIC.complement());

/// Returns the class for a letter after `%`. An uppercase letter selects the complement.
pub(super) fn class(letter: u8) -> Option<ByteSet> {
    let class = match letter.to_ascii_lowercase() {
        b'a' => LETTERS,
        b'c' => CONTROL,
        b'd' => DIGITS,
        b'l' => LOWER,
        b'p' => PUNCTUATION,
        b's' => SPACE,
        b'u' => UPPER,
        b'w' => ALPHANUMERIC,
        b'x' => HEXADECIMAL,
        b'z' => ByteSet::range(0, 0),
        _ => return None,
    };
    Some(if letter.is_ascii_uppercase() { class.complement() } else { class })
}
