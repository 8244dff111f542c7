//! The result buffer of `gsub`, which stays valid across calls into Lua.

use crate::lua::{Frame, Raised};

const TAIL_MAX: usize = 256;

/// Copying this many bytes counts as one step for [`Frame::charge_steps`].
const BYTES_PER_STEP: usize = 64;

/// A string builder that keeps its last bytes inline and the earlier pieces in a Lua table on top
/// of the stack.
///
/// It owns no heap memory, so nothing leaks when a Lua error unwinds past it without running
/// destructors.
#[derive(Clone, Copy)]
pub(super) struct ResultBuffer {
    tail: [u8; TAIL_MAX],
    tail_len: usize,
    /// The table exists only if this is nonzero.
    piece_count: i32,
    /// Total length of the pieces in the table.
    pieces_len: usize,
}

impl ResultBuffer {
    pub(super) fn new() -> ResultBuffer {
        ResultBuffer { tail: [0; TAIL_MAX], tail_len: 0, piece_count: 0, pieces_len: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tail_len == 0 && self.piece_count == 0
    }

    pub(super) fn push(&mut self, frame: &mut Frame<'_>, text: &[u8]) -> Result<(), Raised> {
        if text.len() > TAIL_MAX - self.tail_len {
            let (tail, len) = (self.tail, std::mem::take(&mut self.tail_len));
            self.append_piece(frame, &tail[..len])?;
            if text.len() > TAIL_MAX {
                return self.append_piece(frame, text);
            }
        }
        self.tail[self.tail_len..][..text.len()].copy_from_slice(text);
        self.tail_len += text.len();
        Ok(())
    }

    fn append_piece(&mut self, frame: &mut Frame<'_>, piece: &[u8]) -> Result<(), Raised> {
        if self.piece_count == 0 {
            frame.push_table(0, 0);
        }
        self.piece_count += 1;
        self.pieces_len += piece.len();
        frame.push_bytes(piece);
        frame.raw_set_item(-2, self.piece_count);
        frame.charge_steps(piece.len() / BYTES_PER_STEP)
    }

    /// Pushes the complete string.
    pub(super) fn finish(&self, frame: &mut Frame<'_>) -> Result<(), Raised> {
        let tail = &self.tail[..self.tail_len];
        if self.piece_count == 0 {
            frame.push_bytes(tail);
            return Ok(());
        }
        let mut text = Vec::with_capacity(self.pieces_len + tail.len());
        for n in 1..=self.piece_count {
            frame.raw_get_item(-1, n);
            let piece = frame.bytes(-1).unwrap_or_default();
            text.extend_from_slice(piece);
            frame.charge_steps(piece.len() / BYTES_PER_STEP)?;
            frame.pop(1);
        }
        text.extend_from_slice(tail);
        frame.push_bytes(&text);
        Ok(())
    }
}
