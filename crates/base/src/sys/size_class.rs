//! The allocator's size classes.

/// Returns the size that the allocator uses for `len` bytes. The classes follow jemalloc's: steps
/// of 16 up to 128, then four per doubling. Rounding up here wastes nothing, because the allocator
/// would round anyway.
pub const fn size_class(len: usize) -> usize {
    match len {
        0..=8 => 8,
        9..=128 => (len + 15) & !15,
        _ => {
            let step = 1 << ((usize::BITS - 1 - (len - 1).leading_zeros()) - 2);
            (len + step - 1) & !(step - 1)
        }
    }
}
