//! Scratch buffers: vectors whose whole length is space to write to. They grow on demand, and
//! [`CapacityCheck::visit_scratch`](super::CapacityCheck::visit_scratch) shrinks them.

use std::io;

/// The least space that is worth a system call.
const READ_BYTES_MIN: usize = 1024;

/// Makes `buffer` at least `len` bytes long.
#[inline]
pub fn reserve(buffer: &mut Vec<u8>, len: usize) {
    if buffer.len() < len {
        grow(buffer, len.next_power_of_two());
    }
}

/// Reads at most `max` bytes into `buffer` at `start`, and returns their number. A read that fills
/// the buffer is continued in a larger one, so the result does not depend on its size.
#[inline]
pub fn read(
    buffer: &mut Vec<u8>,
    start: usize,
    max: usize,
    mut read: impl FnMut(&mut [u8]) -> io::Result<usize>,
) -> io::Result<usize> {
    let (mut end, limit) = (start, start + max);
    loop {
        reserve(buffer, limit.min(end + READ_BYTES_MIN));
        let space_end = limit.min(buffer.len());
        match read(&mut buffer[end..space_end]) {
            Ok(len) => end += len,
            // A broken connection also causes a readiness event.
            Err(_) if end > start => {}
            Err(error) => return Err(error),
        }
        if end < space_end || end == limit {
            return Ok(end - start);
        }
    }
}

#[cold]
fn grow(buffer: &mut Vec<u8>, len: usize) {
    buffer.reserve_exact(len - buffer.len());
    buffer.resize(len, 0);
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn result_does_not_depend_on_the_size_of_the_buffer() {
        const MAX: usize = 5000;
        for size in [3, 1024, 2048, 8192] {
            for available in [1, 2045, 2046, MAX, 9000] {
                let input: Vec<u8> = (0..available).map(|at| (at % 251) as u8).collect();
                let (mut buffer, mut rest) = (vec![7; size], &input[..]);
                let len = read(&mut buffer, 3, MAX, |space| match rest.read(space)? {
                    0 => Err(io::ErrorKind::WouldBlock.into()),
                    len => Ok(len),
                });
                let len = len.expect("input is available");
                assert_eq!(buffer[..3 + len], [&[7; 3], &input[..available.min(MAX)]].concat());
            }
        }
    }
}
