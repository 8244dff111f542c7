//! Unpacked registers, one byte each, for merging and counting.

use super::dense::{self, DENSE_BYTES};
use super::estimate::estimate;
use super::{
    Corrupt, DENSE, ENCODING_OFFSET, HEADER_BYTES, REGISTERS, is_dense, sparse, update_register,
};

/// The union of any number of HyperLogLogs.
pub struct Registers([u8; REGISTERS]);

impl Default for Registers {
    fn default() -> Self {
        Self::new()
    }
}

impl Registers {
    pub fn new() -> Self {
        Self([0; REGISTERS])
    }

    pub fn as_array(&self) -> &[u8; REGISTERS] {
        &self.0
    }

    pub(super) fn as_array_mut(&mut self) -> &mut [u8; REGISTERS] {
        &mut self.0
    }

    /// Merges an encoded HyperLogLog into these registers.
    pub fn merge(&mut self, value: &[u8]) -> Result<(), Corrupt> {
        let encoded = &value[HEADER_BYTES..];
        if is_dense(value) {
            let registers = encoded.first_chunk().ok_or(Corrupt)?;
            dense::merge(&mut self.0, registers);
            return Ok(());
        }
        sparse::for_each_run(encoded, |first, run| {
            if run.rank > 0 {
                for register in &mut self.0[first..first + run.len] {
                    *register = run.rank.max(*register);
                }
            }
        })
    }

    /// Estimates the number of distinct elements.
    pub fn count(&self) -> u64 {
        // Four histograms avoid a store-to-load dependency between consecutive equal registers.
        let mut histograms = [[0u32; 64]; 4];
        for group in self.0.as_chunks::<4>().0 {
            for (histogram, register) in histograms.iter_mut().zip(group) {
                histogram[usize::from(register & 63)] += 1;
            }
        }
        estimate(&std::array::from_fn(|rank| histograms.iter().map(|partial| partial[rank]).sum()))
    }

    /// Merges these registers into an encoded HyperLogLog one at a time, so that the sparse runs
    /// match those of Redis and Valkey.
    pub fn merge_into(&self, value: &mut Vec<u8>, sparse_bytes_max: usize) -> Result<(), Corrupt> {
        for (index, &rank) in self.0.iter().enumerate().filter(|(_, rank)| **rank > 0) {
            update_register(value, index, rank, sparse_bytes_max)?;
        }
        Ok(())
    }

    /// Replaces the registers of `value` with these, in the dense encoding.
    pub fn write_dense(&self, value: &mut Vec<u8>) {
        value[ENCODING_OFFSET] = DENSE;
        value.truncate(HEADER_BYTES);
        value.reserve_exact(DENSE_BYTES);
        value.resize(HEADER_BYTES + DENSE_BYTES, 0);
        let registers =
            value[HEADER_BYTES..].first_chunk_mut().expect("the value was just resized");
        dense::write(&self.0, registers);
    }
}
