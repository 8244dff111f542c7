//! Decoding a set from untrusted input. No allocation depends on a declared count.

use std::sync::Arc;

use tsubame_hnsw::{LEVEL_MAX, SavedLinks};

use super::{
    Corrupt, ELEMENT_INTEGERS, HAS_ATTRIBUTES, HAS_PROJECTION, LAYER_INTEGERS, LEVEL_TAG, Source,
    ensure,
};
use crate::{DIMENSIONS_MAX, Id, M_RANGE, Projection, Quantization, Settings, VectorSet};

impl VectorSet {
    /// Decodes a set. Links that violate the invariants of the graph are dropped.
    pub fn load(input: &mut dyn Source) -> Result<Self, Corrupt> {
        let (dimensions, count) = (load_dimensions(input)?, input.unsigned()?);
        let (encoding, flags) = (input.unsigned()?, input.unsigned()?);
        let quantization = match encoding & 0xFF {
            0 => Quantization::Float32,
            1 => Quantization::Int8,
            2 => Quantization::Binary,
            _ => return Err(Corrupt("a vector set has an unknown quantization")),
        };
        let m = usize::try_from(encoding >> 8).unwrap_or(0);
        ensure(M_RANGE.contains(&m), "a vector set has an invalid M")?;
        ensure((1..=u64::from(Id::MAX)).contains(&count), "a vector set has an invalid size")?;
        ensure(flags & !(HAS_PROJECTION | HAS_ATTRIBUTES) == 0, "a vector set has unknown flags")?;
        let has_projection = flags & HAS_PROJECTION != 0;
        let projection = has_projection.then(|| load_projection(input, dimensions)).transpose()?;

        let mut set = Self::new(Settings { dimensions, quantization, m }, projection);
        let mut links = SavedLinks::default();
        for _ in 0..count {
            set.load_element(input, flags & HAS_ATTRIBUTES != 0, &mut links)?;
        }
        links.apply(&mut set.graph)?;
        Ok(set)
    }

    fn load_element(
        &mut self,
        input: &mut dyn Source,
        has_attribute: bool,
        links: &mut SavedLinks,
    ) -> Result<(), Corrupt> {
        let name: Arc<[u8]> = input.bytes()?.into();
        ensure(self.get(&name).is_none(), "a vector set has a duplicate element")?;
        let attribute = if has_attribute { input.bytes()? } else { Default::default() };
        let attribute = (!attribute.is_empty()).then(|| attribute.into());
        let code = input.bytes()?.into_owned();

        let (declared_integers, saved_id) = (input.unsigned()?, input.unsigned()?);
        let level = input.unsigned()? ^ LEVEL_TAG;
        ensure(level <= LEVEL_MAX as u64, "an element of a vector set has an invalid level")?;
        let mut integers = ELEMENT_INTEGERS as u64;
        links.start_element(saved_id);
        for _ in 0..=level {
            let (count, capacity) = (input.unsigned()?, input.unsigned()?);
            ensure(count <= capacity, "an element of a vector set has too many links")?;
            links.add_layer((0..count).map(|_| input.unsigned()))?;
            let _farthest_link = input.unsigned()?;
            integers += LAYER_INTEGERS as u64 + count;
        }
        ensure(integers == declared_integers, "an element of a vector set has a wrong length")?;

        let trailer = input.unsigned()?;
        let [range, norm] = [trailer >> 32, trailer].map(|bits| f32::from_bits(bits as u32));
        let row = self.vectors.format.import(&code, range, norm);
        self.push(name, attribute, &row.ok_or(Corrupt("a vector set has an invalid vector"))?);
        self.graph.push(level as usize);
        Ok(())
    }
}

fn load_dimensions(input: &mut dyn Source) -> Result<usize, Corrupt> {
    let dimensions = input.unsigned()?;
    let is_valid = (1..=DIMENSIONS_MAX as u64).contains(&dimensions);
    ensure(is_valid, "a vector set has an invalid number of dimensions")?;
    Ok(dimensions as usize)
}

fn load_projection(input: &mut dyn Source, dimensions: usize) -> Result<Projection, Corrupt> {
    let (input_dimensions, bytes) = (load_dimensions(input)?, input.bytes()?);
    let is_valid = bytes.len() as u64 == 4 * input_dimensions as u64 * dimensions as u64;
    ensure(is_valid, "the projection of a vector set has a wrong size")?;
    let matrix = bytes.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it)).collect();
    Ok(Projection { input_dimensions, matrix })
}
