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

/// Returns the memory that an allocation of `len` bytes takes. Up to 64 bytes, the server's jemalloc
/// has finer classes than [`size_class`] relies on.
#[inline]
pub const fn allocation_bytes(len: usize) -> usize {
    if len <= 64 { len.next_multiple_of(8) } else { size_class(len) }
}
