//! The digest of `DEBUG DIGEST`: a hash that is equal for equal data.
//!
//! For the built-in types it matches the digest of Valkey and Redis, so a dataset can be compared
//! with the server that it was copied from.

use sha1::{Digest as _, Sha1};

use super::TypeDescriptor;

/// A SHA-1 digest under construction.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 20]);

impl Digest {
    /// XORs the hash of `part` into the digest. The order of calls does not matter.
    pub fn xor(&mut self, part: &[u8]) {
        let hash: [u8; 20] = Sha1::digest(part).into();
        self.0.iter_mut().zip(hash).for_each(|(a, b)| *a ^= b);
    }

    /// Mixes `part` into the digest. The order of calls matters.
    pub fn mix(&mut self, part: &[u8]) {
        self.xor(part);
        self.0 = Sha1::digest(self.0).into();
    }

    /// Adds a name-value pair. The order of pairs does not matter.
    pub fn xor_pair(&mut self, name: &[u8], value: &[u8]) {
        let mut pair = Self::default();
        pair.mix(name);
        pair.mix(value);
        self.xor(&pair.0);
    }

    /// Mixes in the type of a value. Extension types share one tag, so their name follows it.
    pub fn mix_type(&mut self, descriptor: &TypeDescriptor) {
        self.mix(&descriptor.digest_tag.to_be_bytes());
        if descriptor.is_extension() {
            self.mix(descriptor.name.as_bytes());
        }
    }
}
