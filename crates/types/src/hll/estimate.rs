//! Cardinality estimation, following O. Ertl, "New cardinality estimation algorithms for
//! HyperLogLog sketches", 2017.
//!
//! Each step rounds as in Redis and Valkey, so the same registers give the same count.

use super::{RANK_MAX, REGISTERS};

/// Estimates the cardinality. `histogram[n]` is the number of registers with value `n`.
pub(super) fn estimate(histogram: &[u32; 64]) -> u64 {
    /// 1 / (2 ln 2).
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let m = REGISTERS as f64;
    let mut sum = m * tau((m - f64::from(histogram[RANK_MAX])) / m);
    for &registers in histogram[1..RANK_MAX].iter().rev() {
        sum = (sum + f64::from(registers)) * 0.5;
    }
    sum += m * sigma(f64::from(histogram[0]) / m);
    (ALPHA * m * m / sum).round() as u64
}

/// The correction term for registers that are still zero.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let previous = z;
        z += x * y;
        y += y;
        if z == previous {
            return z;
        }
    }
}

/// The correction term for saturated registers.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let previous = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z == previous {
            return z / 3.0;
        }
    }
}
