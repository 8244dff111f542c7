//! A backtracking matcher for Lua patterns.
//!
//! The matcher processes the pattern item by item. Where an item has alternatives it pushes a
//! [`Backtrack`] entry, and it resumes from the last entry after a mismatch. The entries are on an
//! explicit stack, at most one per pattern item, so no input can overflow the thread's stack.
//!
//! Backtracking can take exponential time. The matcher therefore counts its steps and periodically
//! lets the host suspend or stop the script, like the instruction hook.
//!
//! A malformed pattern is an error only once the matcher reaches the invalid item.

use smallvec::SmallVec;

use super::bytes::{ByteSet, class};
use crate::lua::{Frame, Raised};

/// Maximum number of captures in a pattern.
const CAPTURES_MAX: usize = 32;

/// Maximum depth of the backtrack stack. Lua's own matcher overflows the thread's stack before it
/// reaches this depth.
const BACKTRACK_DEPTH_MAX: usize = 1 << 18;

/// Steps are passed to [`Frame::charge_steps`] in batches of this size.
const STEPS_PER_REPORT: usize = 200;

/// Scanning this many bytes, with one test each, is charged as one step.
const BYTES_PER_STEP: usize = 4;

/// Maximum number of bytes that are scanned before steps are counted.
const SCAN_BYTES_MAX: usize = STEPS_PER_REPORT * BYTES_PER_STEP;

/// Number of start offsets that are tried before skipping ahead to likely ones is worthwhile.
const ATTEMPTS_BEFORE_SKIP: usize = 3;

/// Comparing this many bytes is charged as one step.
const BYTES_COMPARED_PER_STEP: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern<'l> {
    items: &'l [u8],
    /// The pattern can match only at the start offset of the search.
    pub(super) is_anchored: bool,
}

impl<'l> Pattern<'l> {
    /// Creates a pattern in which a leading `^` is an anchor.
    pub(super) fn new(text: &'l [u8]) -> Pattern<'l> {
        match text.strip_prefix(b"^") {
            Some(rest) => Pattern { is_anchored: true, ..Pattern::unanchored(rest) },
            None => Pattern::unanchored(text),
        }
    }

    /// Creates a pattern in which a leading `^` is a literal.
    pub(super) fn unanchored(text: &'l [u8]) -> Pattern<'l> {
        // Lua 5.1 treats the pattern as a C string.
        Pattern { items: crate::errors::until_nul(text), is_anchored: false }
    }
}

/// Returns `true` if this byte prevents a pattern from being a plain substring search.
pub(super) fn is_special(byte: u8) -> bool {
    matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-')
}

/// The state of a capture, as offsets into the subject.
#[derive(Debug, Clone, Copy)]
enum Capture {
    /// The closing parenthesis has not been reached yet.
    Open(usize),
    Closed(usize, usize),
    /// `()`: a position capture.
    Position(usize),
}

/// The value of a capture, as returned to the script.
pub(super) enum CaptureValue<'l> {
    Text(&'l [u8]),
    /// One-based.
    Position(usize),
}

/// The span and the captures of a match.
pub(super) struct Match<'l> {
    subject: &'l [u8],
    pub(super) start: usize,
    pub(super) end: usize,
    captures: SmallVec<[Capture; 4]>,
}

impl<'l> Match<'l> {
    pub(super) fn text(&self) -> &'l [u8] {
        &self.subject[self.start..self.end]
    }

    /// Returns the offset for the next search, which advances past an empty match.
    pub(super) fn next_start(&self) -> usize {
        self.end + usize::from(self.end == self.start)
    }

    /// Returns the number of captures in the pattern.
    pub(super) fn capture_count(&self) -> usize {
        self.captures.len()
    }

    /// Returns the zero-based capture `n`. If the pattern has none, capture 0 is the whole match.
    pub(super) fn capture(&self, frame: &Frame<'_>, n: usize) -> Result<CaptureValue<'l>, Raised> {
        match self.captures.get(n) {
            Some(&Capture::Closed(start, end)) => Ok(CaptureValue::Text(&self.subject[start..end])),
            Some(&Capture::Position(at)) => Ok(CaptureValue::Position(at + 1)),
            Some(Capture::Open(_)) => Err(frame.raise("unfinished capture")),
            None if n == 0 => Ok(CaptureValue::Text(self.text())),
            None => Err(frame.raise("invalid capture index")),
        }
    }
}

/// Returns the first match that starts at or after `from`.
pub(super) fn search<'s>(
    frame: &Frame<'_>,
    subject: &'s [u8],
    pattern: Pattern<'_>,
    from: usize,
) -> Result<Option<Match<'s>>, Raised> {
    let mut matcher = Matcher {
        frame,
        steps: 0,
        subject,
        pattern: pattern.items,
        captures: SmallVec::new(),
        backtrack_stack: SmallVec::new(),
        last_set: None,
    };
    let (mut start, mut first_class) = (from, None);
    while start <= subject.len() {
        if let Some(end) = matcher.match_at(start)? {
            frame.charge_steps(matcher.steps)?;
            return Ok(Some(Match { subject, start, end, captures: matcher.captures }));
        }
        if pattern.is_anchored || start == subject.len() {
            break;
        }
        if start < from + ATTEMPTS_BEFORE_SKIP {
            start += 1;
            continue;
        }
        let first_class = match first_class {
            Some(first_class) => first_class,
            None => *first_class.insert(matcher.first_byte_class()?),
        };
        start = match first_class {
            None | Some(ByteClass::Any) => start + 1,
            Some(ByteClass::Byte(byte)) => match memchr::memchr(byte, &subject[start + 1..]) {
                Some(skipped) => start + 1 + skipped,
                None => break,
            },
            Some(byte_class) => matcher.skip_while(start + 1, |byte| !byte_class.accepts(byte))?,
        };
    }
    frame.charge_steps(matcher.steps)?;
    Ok(None)
}

/// A pattern item that matches one byte.
#[derive(Debug, Clone, Copy)]
enum ByteClass {
    Any,
    Byte(u8),
    /// `[^x]`, a special case because it is commonly used to split strings.
    Not(u8),
    Set(ByteSet),
}

impl ByteClass {
    #[inline]
    fn accepts(&self, byte: u8) -> bool {
        match self {
            ByteClass::Any => true,
            ByteClass::Byte(wanted) => *wanted == byte,
            ByteClass::Not(unwanted) => *unwanted != byte,
            ByteClass::Set(set) => set.contains(byte),
        }
    }
}

/// An offset into the subject and an offset into the pattern.
type MatchPosition = (usize, usize);

/// An alternative to try, or a change to undo, when the rest of the pattern does not match.
#[derive(Debug, Clone, Copy)]
enum Backtrack {
    /// A greedy repetition that matched up to `end` and can shrink down to `min_end`.
    Greedy { min_end: usize, end: usize, rest: usize, next: Option<u8> },
    /// A lazy repetition that matched up to `end` and can be extended.
    Lazy { byte_class: ByteClass, end: usize, rest: usize, next: Option<u8> },
    /// Undo: remove the last capture.
    Opened,
    /// Undo: reopen this capture.
    Closed(usize),
}

struct Matcher<'m, 'l> {
    frame: &'m Frame<'l>,
    /// Steps that have not been reported yet.
    steps: usize,
    subject: &'m [u8],
    pattern: &'m [u8],
    captures: SmallVec<[Capture; 4]>,
    backtrack_stack: SmallVec<[Backtrack; 4]>,
    /// The last parsed set, with its start and end offsets in the pattern.
    last_set: Option<(usize, ByteSet, usize)>,
}

impl Matcher<'_, '_> {
    #[inline]
    fn add_steps(&mut self, steps: usize) -> Result<(), Raised> {
        self.steps += steps;
        if self.steps < STEPS_PER_REPORT {
            return Ok(());
        }
        self.frame.charge_steps(std::mem::take(&mut self.steps))
    }

    /// Tries to match at `start` and returns the end of the match.
    fn match_at(&mut self, start: usize) -> Result<Option<usize>, Raised> {
        self.captures.clear();
        let (mut at, mut item) = (start, 0);
        loop {
            self.add_steps(1)?;
            let Some(&byte) = self.pattern.get(item) else {
                self.backtrack_stack.clear();
                return Ok(Some(at));
            };
            let next = match byte {
                b'(' => Some(self.open_capture(at, item)?),
                b')' => Some(self.close_capture(at, item)?),
                b'$' if item + 1 == self.pattern.len() => {
                    (at == self.subject.len()).then_some((at, item + 1))
                }
                b'%' => match self.pattern.get(item + 1) {
                    Some(b'b') => self.balanced(at, item)?,
                    Some(b'f') => self.frontier(at, item)?,
                    Some(digit @ b'0'..=b'9') => self.back_reference(at, item, *digit)?,
                    _ => self.repetition(at, item)?,
                },
                _ => self.repetition(at, item)?,
            };
            let Some(position) = next.or_else(|| self.backtrack()) else { return Ok(None) };
            (at, item) = position;
        }
    }

    /// Returns the first item at or after `item` that is not a parenthesis. Parentheses consume no
    /// input, and any error in them is raised by the first attempt.
    #[inline]
    fn after_parentheses(&self, mut item: usize) -> usize {
        while let Some(b'(' | b')') = self.pattern.get(item) {
            item += 1;
        }
        item
    }

    /// Returns the class of the byte that every match must start with, if there is one. Called only
    /// after the first attempt.
    fn first_byte_class(&mut self) -> Result<Option<ByteClass>, Raised> {
        let item = self.after_parentheses(0);
        match self.pattern[item..] {
            [] | [b'$'] | [b'%', b'b' | b'f' | b'0'..=b'9', ..] => return Ok(None),
            _ => {}
        }
        let (byte_class, suffix) = self.parse_class(item)?;
        let is_needed = !matches!(self.pattern.get(suffix), Some(b'*' | b'?' | b'-'));
        Ok(is_needed.then_some(byte_class))
    }

    /// Returns the literal byte that a match at `item` must start with, if that is easy to
    /// determine.
    #[inline]
    fn next_byte(&self, item: usize) -> Option<u8> {
        match self.pattern[self.after_parentheses(item)..] {
            [_, b'*' | b'?' | b'-', ..] => None,
            [byte, ..] if !is_special(byte) => Some(byte),
            _ => None,
        }
    }

    #[inline]
    fn push_backtrack(&mut self, entry: Backtrack) -> Result<(), Raised> {
        if self.backtrack_stack.len() == BACKTRACK_DEPTH_MAX {
            return Err(self.frame.raise("pattern too complex"));
        }
        self.backtrack_stack.push(entry);
        Ok(())
    }

    /// Returns the next position to try after a mismatch, or `None` if no alternatives remain.
    fn backtrack(&mut self) -> Option<MatchPosition> {
        while let Some(entry) = self.backtrack_stack.last_mut() {
            match entry {
                Backtrack::Greedy { min_end, end, rest, next } if *end > *min_end => {
                    let window =
                        &self.subject[(*min_end).max(end.saturating_sub(SCAN_BYTES_MAX))..*end];
                    let skipped = match next {
                        Some(next) => window.iter().rev().position(|byte| byte == next),
                        None => Some(0),
                    };
                    *end -= skipped.map_or(window.len(), |skipped| skipped + 1);
                    self.steps += skipped.unwrap_or(window.len()) / BYTES_PER_STEP;
                    return Some((*end, *rest));
                }
                Backtrack::Lazy { byte_class, end, rest, next } => {
                    let window = &self.subject[*end..];
                    let window = &window[..window.len().min(SCAN_BYTES_MAX)];
                    let mut taken = 0;
                    while window.get(taken).is_some_and(|&byte| byte_class.accepts(byte)) {
                        taken += 1;
                        if next.is_none() || window.get(taken).copied() == *next {
                            break;
                        }
                    }
                    if taken > 0 {
                        *end += taken;
                        self.steps += taken / BYTES_PER_STEP;
                        return Some((*end, *rest));
                    }
                }
                Backtrack::Greedy { .. } => {}
                Backtrack::Opened => {
                    self.captures.pop();
                }
                Backtrack::Closed(n) => {
                    if let Capture::Closed(start, _) = self.captures[*n] {
                        self.captures[*n] = Capture::Open(start);
                    }
                }
            }
            self.backtrack_stack.pop();
        }
        None
    }

    /// Matches a single-byte item with an optional `*`, `+`, `-` or `?` quantifier.
    #[inline]
    fn repetition(&mut self, at: usize, item: usize) -> Result<Option<MatchPosition>, Raised> {
        let (byte_class, suffix) = self.parse_class(item)?;
        let rest = suffix + 1;
        let accepts_next = self.subject.get(at).is_some_and(|&byte| byte_class.accepts(byte));
        let (min_end, end) = match self.pattern.get(suffix) {
            Some(b'?') => (at, at + usize::from(accepts_next)),
            Some(b'*') => (at, self.skip_class(at, byte_class)?),
            Some(b'+') if accepts_next => (at + 1, self.skip_class(at + 1, byte_class)?),
            Some(b'+') => return Ok(None),
            Some(b'-') => {
                self.push_backtrack(Backtrack::Lazy {
                    byte_class,
                    end: at,
                    rest,
                    next: self.next_byte(rest),
                })?;
                return Ok(Some((at, rest)));
            }
            _ => return Ok(accepts_next.then_some((at + 1, suffix))),
        };
        // No backtracking is needed after the last item.
        if end > min_end && rest < self.pattern.len() {
            self.push_backtrack(Backtrack::Greedy {
                min_end,
                end,
                rest,
                next: self.next_byte(rest),
            })?;
        }
        Ok(Some((end, rest)))
    }

    /// Returns the end of the run of bytes in `byte_class` that starts at `at`.
    fn skip_class(&mut self, at: usize, byte_class: ByteClass) -> Result<usize, Raised> {
        match byte_class {
            ByteClass::Any => Ok(self.subject.len()),
            ByteClass::Byte(wanted) => self.skip_while(at, |byte| byte == wanted),
            ByteClass::Not(unwanted) => self.skip_while(at, |byte| byte != unwanted),
            ByteClass::Set(set) => self.skip_while(at, |byte| set.contains(byte)),
        }
    }

    fn skip_while(
        &mut self,
        at: usize,
        mut accepts: impl FnMut(u8) -> bool,
    ) -> Result<usize, Raised> {
        let mut end = at;
        for piece in self.subject[at..].chunks(SCAN_BYTES_MAX) {
            let skipped = piece.iter().position(|&byte| !accepts(byte)).unwrap_or(piece.len());
            end += skipped;
            self.add_steps(skipped / BYTES_PER_STEP)?;
            if skipped < piece.len() {
                break;
            }
        }
        Ok(end)
    }

    /// Parses the single-byte item at `item`. Returns it with its end offset.
    #[inline]
    fn parse_class(&mut self, item: usize) -> Result<(ByteClass, usize), Raised> {
        match self.pattern[item] {
            b'.' => Ok((ByteClass::Any, item + 1)),
            b'[' => match self.pattern[item + 1..] {
                [b'^', byte, b']', ..] if byte != b'%' => Ok((ByteClass::Not(byte), item + 4)),
                _ => self.parse_set(item).map(|(set, end)| (ByteClass::Set(set), end)),
            },
            b'%' => match self.pattern.get(item + 1) {
                Some(&letter) => {
                    Ok((class(letter).map_or(ByteClass::Byte(letter), ByteClass::Set), item + 2))
                }
                None => Err(self.frame.raise("malformed pattern (ends with '%')")),
            },
            byte => Ok((ByteClass::Byte(byte), item + 1)),
        }
    }

    /// Parses the bracketed set at `item`. Returns it with its end offset.
    fn parse_set(&mut self, item: usize) -> Result<(ByteSet, usize), Raised> {
        match self.last_set {
            Some((last, set, end)) if last == item => return Ok((set, end)),
            _ => {}
        }
        let is_complement = self.pattern.get(item + 1) == Some(&b'^');
        let first = item + 1 + usize::from(is_complement);
        // A `]` that comes first or follows a `%` does not close the set.
        let mut end = first;
        while end == first || self.pattern.get(end) != Some(&b']') {
            end += match self.pattern.get(end) {
                Some(b'%') => 2,
                Some(_) => 1,
                None => return Err(self.frame.raise("malformed pattern (missing ']')")),
            };
        }
        self.add_steps((end - first) / BYTES_PER_STEP)?;
        let (mut set, mut at) = (ByteSet::EMPTY, first);
        while at < end {
            // Both indexes are in bounds, because the closing bracket exists.
            let (byte, next) = (self.pattern[at], self.pattern[at + 1]);
            if byte == b'%' {
                match class(next) {
                    Some(class) => set = set.or(class),
                    None => set.insert(next),
                }
                at += 2;
            } else if next == b'-' && at + 2 < end {
                set = set.or(ByteSet::range(byte, self.pattern[at + 2]));
                at += 3;
            } else {
                set.insert(byte);
                at += 1;
            }
        }
        if is_complement {
            set = set.complement();
        }
        self.last_set = Some((item, set, end + 1));
        Ok((set, end + 1))
    }

    /// Handles `(` and `()`.
    fn open_capture(&mut self, at: usize, item: usize) -> Result<MatchPosition, Raised> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(self.frame.raise("too many captures"));
        }
        let is_position = self.pattern.get(item + 1) == Some(&b')');
        self.captures.push(if is_position { Capture::Position(at) } else { Capture::Open(at) });
        if !self.backtrack_stack.is_empty() {
            self.push_backtrack(Backtrack::Opened)?;
        }
        Ok((at, item + 1 + usize::from(is_position)))
    }

    /// Handles `)`, which closes the most recently opened capture.
    fn close_capture(&mut self, at: usize, item: usize) -> Result<MatchPosition, Raised> {
        for (n, capture) in self.captures.iter_mut().enumerate().rev() {
            if let Capture::Open(start) = *capture {
                *capture = Capture::Closed(start, at);
                if !self.backtrack_stack.is_empty() {
                    self.push_backtrack(Backtrack::Closed(n))?;
                }
                return Ok((at, item + 1));
            }
        }
        Err(self.frame.raise("invalid pattern capture"))
    }

    /// `%bxy`: matches from an `x` to its balancing `y`.
    fn balanced(&mut self, at: usize, item: usize) -> Result<Option<MatchPosition>, Raised> {
        let Some(&[opening, closing]) = self.pattern.get(item + 2..item + 4) else {
            return Err(self.frame.raise("unbalanced pattern"));
        };
        if self.subject.get(at) != Some(&opening) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        let end = self.skip_while(at + 1, |byte| {
            if byte == closing {
                depth -= 1;
            } else if byte == opening {
                depth += 1;
            }
            depth > 0
        })?;
        Ok((depth == 0).then_some((end + 1, item + 4)))
    }

    /// `%f[set]`: matches between a byte that is not in the set and one that is. The subject is
    /// treated as if surrounded by NULs.
    fn frontier(&mut self, at: usize, item: usize) -> Result<Option<MatchPosition>, Raised> {
        if self.pattern.get(item + 2) != Some(&b'[') {
            return Err(self.frame.raise("missing '[' after '%f' in pattern"));
        }
        let (set, rest) = self.parse_set(item + 2)?;
        let before = at.checked_sub(1).map_or(0, |before| self.subject[before]);
        let after = self.subject.get(at).copied().unwrap_or(0);
        Ok((!set.contains(before) && set.contains(after)).then_some((at, rest)))
    }

    /// `%1` to `%9`: matches the text of an earlier capture.
    fn back_reference(
        &mut self,
        at: usize,
        item: usize,
        digit: u8,
    ) -> Result<Option<MatchPosition>, Raised> {
        let n = usize::from(digit).checked_sub(usize::from(b'1'));
        match n.and_then(|n| self.captures.get(n)) {
            Some(&Capture::Closed(start, end)) => {
                let text = &self.subject[start..end];
                self.add_steps(text.len() / BYTES_COMPARED_PER_STEP)?;
                Ok(self.subject[at..].starts_with(text).then_some((at + text.len(), item + 2)))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(self.frame.raise("invalid capture index")),
        }
    }
}
