//! Inspects the compiled form of a function, as `lua_dump` of Lua 5.1 writes it.
//!
//! ```text
//! chunk:    header (12 bytes), function
//! function: source (string), lines and sizes (12 bytes), instructions, constants, functions,
//!           line numbers, local variables, upvalue names
//! ```
//! Each list starts with its length as an `int`, and each string with its length as a `size_t`.

const HEADER_BYTES: usize = 12;

/// The opcode of an assignment to a global variable, and its bits in an instruction.
const OP_SETGLOBAL: u32 = 7;
const OPCODE_MASK: u32 = 0x3f;

/// Returns `true` if no function in the chunk assigns a global variable. Returns `false` if the
/// chunk cannot be parsed.
pub(super) fn only_reads_globals(chunk: &[u8]) -> bool {
    let mut reader = Reader(chunk);
    reader.skip(HEADER_BYTES).and_then(|()| reader.function()).is_some() && reader.0.is_empty()
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    /// Skips a function. Returns `None` at an assignment to a global variable.
    fn function(&mut self) -> Option<()> {
        self.string()?;
        self.skip(12)?;
        self.list(|it| {
            (u32::from_ne_bytes(it.take()?) & OPCODE_MASK != OP_SETGLOBAL).then_some(())
        })?;
        self.list(|it| match it.take()? {
            // Nil, boolean, number and string.
            [0] => Some(()),
            [1] => it.skip(1),
            [3] => it.skip(size_of::<f64>()),
            [4] => it.string(),
            _ => None,
        })?;
        self.list(Self::function)?;
        self.list(|it| it.skip(4))?;
        self.list(|it| it.string().and_then(|()| it.skip(8)))?;
        self.list(Self::string)
    }

    fn list(&mut self, item: fn(&mut Self) -> Option<()>) -> Option<()> {
        (0..u32::from_ne_bytes(self.take()?)).try_for_each(|_| item(self))
    }

    fn string(&mut self) -> Option<()> {
        let len = usize::from_ne_bytes(self.take()?);
        self.skip(len)
    }

    fn skip(&mut self, len: usize) -> Option<()> {
        self.0.split_off(..len).map(drop)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}
