//! Formatting of JSON with whitespace.

use crate::{BYTES_MAX, Budget, Error, scan};

/// The strings that separate the parts of formatted JSON. The default gives canonical text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Format<'a> {
    /// Precedes a line once per level of nesting.
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// Follows the colon of a member.
    pub space: &'a [u8],
}

impl Format<'_> {
    /// Formats canonical text. An empty array or object stays on one line.
    pub fn apply(&self, text: &[u8], budget: &mut Budget) -> Result<Vec<u8>, Error> {
        budget.charge(text.len() / 8)?;
        let (mut out, mut at, mut depth) = (Vec::with_capacity(text.len()), 0, 0);
        while at < text.len() {
            let len = match text[at..] {
                [b'"', ..] => scan::value_len(&text[at..]),
                [b'[', b']', ..] | [b'{', b'}', ..] => 2,
                _ => 1,
            };
            let token = &text[at..at + len];
            at += len;
            if matches!(token, b"]" | b"}") {
                depth -= 1;
                self.break_line(&mut out, depth, budget)?;
            }
            out.extend_from_slice(token);
            depth += usize::from(matches!(token, b"[" | b"{"));
            match token {
                b"[" | b"{" | b"," => self.break_line(&mut out, depth, budget)?,
                b":" => repeat(&mut out, self.space, 1, budget)?,
                _ => {}
            }
        }
        Ok(out)
    }

    fn break_line(
        &self,
        out: &mut Vec<u8>,
        depth: usize,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        repeat(out, self.newline, 1, budget)?;
        repeat(out, self.indent, depth, budget)
    }
}

fn repeat(out: &mut Vec<u8>, part: &[u8], times: usize, budget: &mut Budget) -> Result<(), Error> {
    if part.is_empty() {
        return Ok(());
    }
    let len = part.len().saturating_mul(times);
    if out.len().saturating_add(len) > BYTES_MAX {
        return Err(Error::TooLong);
    }
    budget.charge_scan(len)?;
    (0..times).for_each(|_| out.extend_from_slice(part));
    Ok(())
}
