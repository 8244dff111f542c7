//! The process-wide keyed hash function of the tables.
//!
//! Clients choose the keys, so without a secret they could force collisions (hash flooding).

use std::hash::{BuildHasher, Hasher};
use std::sync::OnceLock;

use ahash::RandomState;

static STATE: OnceLock<RandomState> = OnceLock::new();

fn state_from_seed(seed: u64) -> RandomState {
    // Expand the seed to four words with splitmix64.
    let mut x = seed;
    let mut next = || {
        x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    };
    RandomState::with_seeds(next(), next(), next(), next())
}

/// Sets the hash key, to make runs reproducible (`hash-seed`). Returns `false` and has no effect if
/// a seed was already set or a hash was already computed.
pub fn set_hash_seed(seed: u64) -> bool {
    STATE.set(state_from_seed(seed)).is_ok()
}

/// Returns the table hash of `bytes`. The hash key is random per process unless [`set_hash_seed`]
/// was called first.
#[inline]
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    let mut hasher = STATE.get_or_init(|| state_from_seed(rand::random())).build_hasher();
    hasher.write(bytes);
    hasher.finish()
}
