//! Glob matching for `KEYS`, `SCAN`, `PSUBSCRIBE`, ACLs and `CONFIG GET`.
//!
//! `*` matches any bytes and `?` matches one byte. `[abc]` and `[^a-z]` are classes, and `\`
//! escapes the next byte. The running time is O(pattern × text) for any pattern, because only the
//! last `*` is backtracked.

/// Maximum number of `*` groups on the way to a match. Valkey's recursive matcher stops at this
/// depth, so a pattern with more matches nothing.
const STARS_MAX: usize = 1000;

/// Returns `true` if `pattern` matches all of `text`. As in Valkey, an empty text matches only the
/// empty pattern, not `*`.
#[inline(always)]
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    // Most of many patterns differ from the text before their first special character.
    for (expected, actual) in pattern.iter().zip(text) {
        match expected {
            b'*' | b'?' | b'[' | b'\\' => break,
            _ if expected != actual => return false,
            _ => {}
        }
    }
    Matcher::<false> { pattern }.run(text)
}

/// Like [`matches`], but ignores ASCII case.
pub fn matches_ignore_case(pattern: &[u8], text: &[u8]) -> bool {
    Matcher::<true> { pattern }.run(text)
}

/// Returns `true` if the text contains a wildcard (`*`, `?` or `[`).
pub fn is_pattern(text: &[u8]) -> bool {
    text.iter().any(|b| matches!(b, b'*' | b'?' | b'['))
}

struct Matcher<'a, const IGNORE_CASE: bool> {
    pattern: &'a [u8],
}

impl<const IGNORE_CASE: bool> Matcher<'_, IGNORE_CASE> {
    #[inline(never)]
    fn run(&self, text: &[u8]) -> bool {
        if text.is_empty() {
            return self.pattern.is_empty();
        }
        let (mut p, mut t) = (0, 0);
        // The backtracking point: the position after the last `*`, which consumes one more byte
        // after each mismatch.
        let mut retry: Option<(usize, usize)> = None;
        let mut stars = 0;
        while t < text.len() {
            if self.pattern.get(p) == Some(&b'*') {
                while self.pattern.get(p) == Some(&b'*') {
                    p += 1;
                }
                if p == self.pattern.len() {
                    return true;
                }
                stars += 1;
                if stars > STARS_MAX {
                    return false;
                }
                retry = Some((p, t));
                continue;
            }
            match self.match_element(p, text[t]) {
                Some(next) => {
                    p = next;
                    t += 1;
                }
                None => {
                    let Some((star, taken)) = retry else { return false };
                    retry = Some((star, taken + 1));
                    (p, t) = (star, taken + 1);
                }
            }
            if t == text.len() {
                if self.pattern[p..].iter().all(|b| *b == b'*') {
                    return true;
                }
                let Some((star, taken)) = retry else { return false };
                retry = Some((star, taken + 1));
                (p, t) = (star, taken + 1);
            }
        }
        false
    }

    /// Matches one byte against the pattern element at `p`. Returns the start of the next element
    /// on success.
    fn match_element(&self, p: usize, byte: u8) -> Option<usize> {
        match *self.pattern.get(p)? {
            b'?' => Some(p + 1),
            b'[' => self.match_class(p + 1, byte),
            b'\\' if p + 1 < self.pattern.len() => {
                self.bytes_equal(self.pattern[p + 1], byte).then_some(p + 2)
            }
            literal => self.bytes_equal(literal, byte).then_some(p + 1),
        }
    }

    /// Matches one byte against a class. An unterminated class extends to the end of the pattern.
    fn match_class(&self, mut p: usize, byte: u8) -> Option<usize> {
        let negated = self.pattern.get(p) == Some(&b'^');
        if negated {
            p += 1;
        }
        let mut found = false;
        loop {
            match &self.pattern[p..] {
                [] => break,
                [b'\\', literal, ..] => {
                    found |= *literal == byte;
                    p += 2;
                }
                [b']', ..] => {
                    p += 1;
                    break;
                }
                [first, b'-', last, ..] => {
                    found |= self.in_range(*first, *last, byte);
                    p += 3;
                }
                [literal, ..] => {
                    found |= self.bytes_equal(*literal, byte);
                    p += 1;
                }
            }
        }
        (found != negated).then_some(p)
    }

    fn bytes_equal(&self, a: u8, b: u8) -> bool {
        if IGNORE_CASE { a.eq_ignore_ascii_case(&b) } else { a == b }
    }

    /// Bytes are compared as signed values, like `char` in Valkey. The bounds may be in either
    /// order.
    fn in_range(&self, first: u8, last: u8, byte: u8) -> bool {
        let fold = |b: u8| (if IGNORE_CASE { b.to_ascii_lowercase() } else { b }) as i8;
        let (low, high) = if first as i8 > last as i8 { (last, first) } else { (first, last) };
        (fold(low)..=fold(high)).contains(&fold(byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pattern: &str, text: &str, expected: bool) {
        let got = matches(pattern.as_bytes(), text.as_bytes());
        assert_eq!(got, expected, "{pattern} against {text}");
    }

    #[test]
    fn stars_and_question_marks() {
        check("h?llo", "hello", true);
        check("h?llo", "hllo", false);
        check("h*llo", "heeello", true);
        check("*", "x", true);
        check("*", "", false);
        check("", "", true);
        check("a*b*c", "aXbYbZc", true);
        check("a*b*c", "aXbYbZ", false);
        check("a**", "a", true);
        check("*a", "ba", true);
        check("*a?", "ba", false);
    }

    #[test]
    fn classes() {
        check("h[ae]llo", "hallo", true);
        check("h[^e]llo", "hello", false);
        check("h[a-c]llo", "hbllo", true);
        check("h[c-a]llo", "hbllo", true);
        check("h[a-c", "hb", true);
        check("[\\]]", "]", true);
        check("[]", "a", false);
    }

    #[test]
    fn backslash_escapes_special_characters() {
        check("a\\*b", "a*b", true);
        check("a\\*b", "axb", false);
        check("a\\", "a\\", true);
    }

    #[test]
    fn matching_can_ignore_case() {
        assert!(matches_ignore_case(b"MAX[M]*", b"maxmemory"));
        assert!(matches_ignore_case(b"[A-C]", b"b"));
        assert!(!matches(b"MAX*", b"maxmemory"));
    }

    #[test]
    fn pattern_with_too_many_stars_matches_nothing() {
        let text = b"a".repeat(2000);
        assert!(matches(&b"*a".repeat(STARS_MAX), &text));
        assert!(!matches(&b"*a".repeat(STARS_MAX + 1), &text));
        assert!(matches(&b"*".repeat(50_000), &text), "consecutive stars count as one");
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = b"a*".repeat(50);
        let text = b"a".repeat(5000);
        assert!(matches(&pattern, &text));
        assert!(!matches(&[&pattern[..], b"b"].concat(), &text));
    }
}
