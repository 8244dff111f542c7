//! Encrypts keys and values with ChaCha12, so that a released record cannot be read from the device.
//!
//! The key is random, and leaves memory only in the state of a seal. The nonce is the generation of
//! the block, and the position in the key stream is the offset of the record. No part of a block is
//! written twice in one generation.

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

pub(crate) type Key = [u8; 32];

const WORD_BYTES: usize = 4;

/// The key stream of one record.
#[derive(Clone, Copy)]
pub(crate) struct Cipher<'a> {
    pub(crate) key: &'a Key,
    pub(crate) generation: u64,
    /// The offset of the record on the device.
    pub(crate) offset: u64,
}

impl Cipher<'_> {
    /// Encrypts or decrypts the key and the value of the record.
    pub(crate) fn apply(self, bytes: &mut [u8]) {
        let mut stream = ChaCha12Rng::from_seed(*self.key);
        stream.set_stream(self.generation);
        stream.set_word_pos(u128::from(self.offset) / WORD_BYTES as u128);
        let mut buffer = [0; 1024];
        for chunk in bytes.chunks_mut(buffer.len()) {
            let mask = &mut buffer[..chunk.len()];
            stream.fill_bytes(mask);
            // Unoptimized builds would take long for single bytes.
            let ((words, rest), (masks, mask_rest)) = (chunk.as_chunks_mut(), mask.as_chunks());
            for (word, mask) in words.iter_mut().zip(masks) {
                *word = (u128::from_ne_bytes(*word) ^ u128::from_ne_bytes(*mask)).to_ne_bytes();
            }
            rest.iter_mut().zip(mask_rest).for_each(|(byte, mask)| *byte ^= mask);
        }
    }

    /// Returns the seed of the record's checksum.
    pub(crate) fn seed(self) -> u64 {
        self.generation.wrapping_add(self.offset)
    }
}
