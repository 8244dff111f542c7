//! Reads text files in the forms in which editors and shells save them, and keeps text on one line.

use std::borrow::Cow;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// The reason why a file is not text in a supported encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    #[error(
        "the file has the byte-order mark of UTF-16, but is not valid UTF-16. Save it as UTF-8"
    )]
    InvalidUtf16,
    #[error(
        "line {0} has a NUL byte, as in UTF-32 or in UTF-16 without a byte-order mark. Save the \
         file as UTF-8"
    )]
    Nul(usize),
}

/// Returns the content of a text file with LF line ends and without byte-order marks. UTF-16 is
/// converted to UTF-8. Other bytes do not change, because a password need not be UTF-8.
pub fn normalize(content: &[u8]) -> Result<Vec<u8>, TextError> {
    let content = match content {
        [0xff, 0xfe, units @ ..] => &from_utf16(units, u16::from_le_bytes)?,
        [0xfe, 0xff, units @ ..] => &from_utf16(units, u16::from_be_bytes)?,
        _ => content,
    };
    let line_end = if content.trim_ascii_end().contains(&b'\n') { b'\n' } else { b'\r' };
    // Concatenated files have a mark at the start of each part.
    let lines = content.split(|byte| *byte == line_end).map(|line| {
        let line = line.strip_prefix(UTF8_MARK).unwrap_or(line);
        line.strip_suffix(b"\r").unwrap_or(line)
    });
    let text = Vec::from_iter(lines).join(&b'\n');
    // A NUL byte ends a line of a configuration file, so it would hide the text after it.
    let text_len = text.iter().rposition(|byte| *byte != 0 && !byte.is_ascii_whitespace());
    match memchr::memchr(0, &text[..text_len.unwrap_or(0)]) {
        Some(at) => Err(TextError::Nul(memchr::memchr_iter(b'\n', &text[..at]).count() + 1)),
        None => Ok(text),
    }
}

/// Like [`normalize`], for a file that the server wrote in UTF-8.
pub fn normalize_to_string(content: &[u8]) -> std::io::Result<String> {
    let text = normalize(content).map_err(std::io::Error::other)?;
    String::from_utf8(text).map_err(std::io::Error::other)
}

/// Escapes the characters that could end a line or control a terminal, as in `\n` and `\u{1b}`.
pub fn one_line(text: &str) -> Cow<'_, str> {
    // Python and JavaScript also end a line at the two separators.
    let is_special =
        |it: char| it.is_control() && it != '\t' || matches!(it, '\u{2028}' | '\u{2029}');
    if !text.contains(is_special) {
        return text.into();
    }
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        match is_special(character) {
            true => line.extend(character.escape_default()),
            false => line.push(character),
        }
    }
    line.into()
}

fn from_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Result<Vec<u8>, TextError> {
    let (pairs, []) = bytes.as_chunks() else { return Err(TextError::InvalidUtf16) };
    let text = String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(to_unit)));
    text.map(String::into_bytes).map_err(|_| TextError::InvalidUtf16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn encodings_and_line_ends_give_the_same_text() {
        let marked = "\u{feff}# é\r\nhz 5\r\n";
        for content in [
            marked.into(),
            utf16(marked, u16::to_le_bytes),
            utf16(marked, u16::to_be_bytes),
            "# é\rhz 5\r".into(),
            "# é\n\u{feff}hz 5\r\n".into(),
        ] {
            assert_eq!(normalize(&content).unwrap(), "# é\nhz 5\n".as_bytes(), "{content:?}");
        }
    }

    #[test]
    fn other_bytes_do_not_change() {
        for content in [&b""[..], b"requirepass caf\xe9\n", b"a\rb\nc", b"hz 5\n\0\0\0"] {
            assert_eq!(normalize(content).unwrap(), content);
        }
    }

    #[test]
    fn text_that_would_be_misread_is_refused() {
        let unmarked = utf16("requirepass a\r\n", u16::to_be_bytes);
        assert_eq!(normalize(&unmarked), Err(TextError::Nul(1)));
        assert_eq!(normalize(&[b"hz 5\n", &unmarked[..]].concat()), Err(TextError::Nul(2)));
        assert_eq!(normalize(b"\xff\xfe\0\0h\0\0\0z\0\0\0"), Err(TextError::Nul(1)));
        assert_eq!(normalize(b"\xff\xfeh\0z"), Err(TextError::InvalidUtf16));
        assert_eq!(normalize(b"\xff\xfe\0\xd8h\0"), Err(TextError::InvalidUtf16));
    }
}
