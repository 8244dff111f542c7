//! Compresses values with few decimal places as integers.
//!
//! `pco` can find such a scale itself, but its search takes most of the time to seal a chunk, and
//! the result is slower to decode. See `docs/decisions/data-type-costs.md`.

use pco::standalone::{simple_compress, simple_decompress};
use pco::{ChunkConfig, DeltaSpec, ModeSpec};

const SCALES: [f64; 7] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];

/// Allows four ranges of differences. More ranges save about 5% and halve the speed.
const COMPRESSION_LEVEL: usize = 2;

/// Returns the number of decimal places and the compressed values, or `None` if the integers would
/// not restore every value bit for bit.
pub(crate) fn compress(values: &[f64]) -> Option<(u8, Vec<u8>)> {
    let (places, integers) = SCALES.iter().zip(0..).find_map(|(scale, places)| {
        let integers: Option<Vec<i64>> = values.iter().map(|it| to_integer(*it, *scale)).collect();
        Some((places, integers?))
    })?;
    let config = ChunkConfig::default()
        .with_compression_level(COMPRESSION_LEVEL)
        .with_mode_spec(ModeSpec::Classic)
        .with_delta_spec(DeltaSpec::TryConsecutive(1));
    Some((places, simple_compress(&integers, &config).expect("the configuration is valid")))
}

/// Decodes a result of [`compress`].
pub(crate) fn decompress(places: u8, bytes: &[u8]) -> Vec<f64> {
    let integers = simple_decompress::<i64>(bytes).expect("pco wrote these bytes");
    let scale = SCALES[usize::from(places)];
    integers.into_iter().map(|integer| integer as f64 / scale).collect()
}

/// Large integers are left to `pco`, which finds their common factors.
fn to_integer(value: f64, scale: f64) -> Option<i64> {
    let integer = (value * scale + 0.5f64.copysign(value)) as i64;
    let is_exact = (integer as f64 / scale).to_bits() == value.to_bits();
    (is_exact && integer.unsigned_abs() <= u64::from(u32::MAX)).then_some(integer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_decimals_become_integers() {
        for (values, places) in [
            (&[3.0][..], Some(0)),
            (&[20.0, -20.1, 20.07, 0.29], Some(2)),
            (&[0.000_001, 4000.0], Some(6)),
            (&[1.0, 0.1 + 0.2], None),
            (&[1.0, -0.0], None),
            (&[1.0, f64::NAN], None),
            (&[1.0, f64::INFINITY], None),
            (&[1.0, 1e300], None),
        ] {
            let compressed = compress(values);
            assert_eq!(compressed.as_ref().map(|(places, _)| *places), places, "{values:?}");
            if let Some((places, bytes)) = compressed {
                assert_eq!(decompress(places, &bytes), values);
            }
        }
    }
}
