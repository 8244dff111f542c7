//! Decoded listpack entries, and comparisons with them.

/// A decoded entry. Integers are not converted to strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Value<'a> {
    Str(&'a [u8]),
    Int(i64),
}

impl<'a> Value<'a> {
    /// Returns the value as bytes. An integer is formatted into `digits`.
    pub fn bytes<'b>(self, digits: &'b mut itoa::Buffer) -> &'b [u8]
    where
        'a: 'b,
    {
        match self {
            Value::Str(bytes) => bytes,
            Value::Int(int) => digits.format(int).as_bytes(),
        }
    }

    /// Returns the form in which a listpack stores the value: a canonical decimal string becomes an
    /// integer.
    pub fn canonical(self) -> Self {
        match self {
            Value::Str(bytes) => canonical_int(bytes).map_or(self, Value::Int),
            Value::Int(_) => self,
        }
    }

    pub fn to_vec(self) -> Vec<u8> {
        self.bytes(&mut itoa::Buffer::new()).to_vec()
    }

    /// Appends the bytes to `out`.
    pub fn append_to(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.bytes(&mut itoa::Buffer::new()));
    }

    /// Returns the length of the string form in bytes.
    pub fn len(self) -> usize {
        self.bytes(&mut itoa::Buffer::new()).len()
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

impl PartialEq<[u8]> for Value<'_> {
    fn eq(&self, other: &[u8]) -> bool {
        self.bytes(&mut itoa::Buffer::new()) == other
    }
}

/// Parses a canonical decimal `i64`: an optional `-`, no `+`, no leading zeros, and within range.
pub fn canonical_int(bytes: &[u8]) -> Option<i64> {
    let (negative, digits) = match bytes {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, bytes),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let mut magnitude = 0u64;
    for &byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // 19 digits cannot overflow a u64.
        magnitude = magnitude * 10 + u64::from(digit);
    }
    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

/// A search value that is parsed once, instead of once per comparison.
pub struct Needle<'a> {
    bytes: &'a [u8],
    /// The last eight bytes of the value encoded as a short string: seven data bytes and the
    /// backlen. Names usually differ at the end.
    suffix: u64,
    /// The significant bits of `suffix`, because the value may be shorter than seven bytes.
    suffix_mask: u64,
    int: Option<i64>,
}

impl<'a> Needle<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        let last_bytes = match bytes.last_chunk() {
            Some(last) => u64::from_le_bytes(*last),
            None => bytes.iter().fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56),
        };
        let suffix = last_bytes >> 8 | (bytes.len() as u64 + 1) << 56;
        let suffix_mask = u64::MAX << (8 * 7usize.saturating_sub(bytes.len()));
        Self { bytes, suffix, suffix_mask, int: canonical_int(bytes) }
    }

    /// Returns `true` if a short string entry that ends with these bytes may equal the value.
    #[inline]
    pub(super) fn matches_suffix(&self, suffix: [u8; 8]) -> bool {
        u64::from_le_bytes(suffix) & self.suffix_mask == self.suffix
    }

    pub fn matches(&self, value: Value<'_>) -> bool {
        match value {
            Value::Str(bytes) => {
                bytes.last_chunk::<8>() == self.bytes.last_chunk() && bytes == self.bytes
            }
            Value::Int(int) => Some(int) == self.int,
        }
    }
}
