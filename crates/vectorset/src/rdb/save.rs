//! Serializing a set in steps.

use tsubame_hnsw::Candidate;

use super::{ELEMENT_INTEGERS, HAS_ATTRIBUTES, HAS_PROJECTION, Item, LAYER_INTEGERS, LEVEL_TAG};
use crate::{Id, VectorSet};

/// The size of one chunk of a projection matrix, and of the text that counts as one element.
const CHUNK_BYTES: usize = 1024;

/// The progress of [`VectorSet::save_step`].
#[derive(Debug, Default)]
pub struct SaveCursor {
    has_header: bool,
    matrix_bytes: usize,
    next: Id,
}

impl VectorSet {
    /// Writes about `count` more elements, or fewer if they are large. Returns `true` if the set is
    /// complete. The set must not change between the steps of one cursor.
    pub fn save_step(
        &self,
        cursor: &mut SaveCursor,
        mut count: usize,
        write: &mut dyn FnMut(Item<'_>),
    ) -> bool {
        if !std::mem::replace(&mut cursor.has_header, true) {
            self.save_header(write);
        }
        let matrix = self.projection().map_or(&[][..], |it| &it.as_bytes()[cursor.matrix_bytes..]);
        for chunk in matrix.chunks(CHUNK_BYTES) {
            if count == 0 {
                return false;
            }
            write(Item::BytesChunk(chunk));
            (cursor.matrix_bytes, count) = (cursor.matrix_bytes + chunk.len(), count - 1);
        }
        while count > 0 && cursor.next < self.graph.len() {
            let text_bytes = self.save_element(cursor.next, write);
            count = count.saturating_sub(self.distance_steps() + text_bytes / CHUNK_BYTES);
            cursor.next += 1;
        }
        cursor.next == self.graph.len()
    }

    fn save_header(&self, write: &mut dyn FnMut(Item<'_>)) {
        let settings = self.settings();
        let encoding = settings.quantization as u64 | (settings.m as u64) << 8;
        let flags = self.projection().map_or(0, |_| HAS_PROJECTION)
            | if self.attribute_count() > 0 { HAS_ATTRIBUTES } else { 0 };
        for number in [settings.dimensions as u64, self.len() as u64, encoding, flags] {
            write(Item::Unsigned(number));
        }
        if let Some(projection) = self.projection() {
            write(Item::Unsigned(projection.input_dimensions as u64));
            write(Item::BytesHeader(projection.as_bytes().len() as u64));
        }
    }

    /// Returns the length of the name and the attribute.
    fn save_element(&self, id: Id, write: &mut dyn FnMut(Item<'_>)) -> usize {
        let element = self.at(id as usize);
        let (vector, level) = (element.vector(), element.level());
        let attribute = element.attribute().unwrap_or_default();
        write(Item::Bytes(element.name()));
        if self.attribute_count() > 0 {
            write(Item::Bytes(attribute));
        }
        write(Item::Bytes(vector.code()));

        let mut number = |number: u64| write(Item::Unsigned(number));
        let layers = (0..=level).map(|layer| LAYER_INTEGERS + self.graph.links(id, layer).len());
        number((ELEMENT_INTEGERS + layers.sum::<usize>()) as u64);
        number(self.saved_id(id));
        number(level as u64 | LEVEL_TAG);
        for layer in 0..=level {
            let links = self.graph.links(id, layer);
            number(links.len() as u64);
            number(self.settings().m as u64 * if layer == 0 { 2 } else { 1 });
            links.iter().for_each(|link| number(self.saved_id(*link)));
            // Only Redis uses the farthest link, so it is not kept in memory.
            let distances = element.links(layer).zip(0..);
            let farthest = distances.map(|(link, at)| Candidate::new(link.distance, at)).max();
            number(farthest.map_or(0, |it| pack(it.distance(), it.id())));
        }
        number(pack(vector.range(), vector.norm().to_bits()));
        element.name().len() + attribute.len()
    }

    /// The entry point gets the lowest ID, by which the decoder recognizes it.
    fn saved_id(&self, id: Id) -> u64 {
        if id == self.graph.entry { 1 } else { u64::from(id) + 2 }
    }
}

fn pack(high: f32, low: u32) -> u64 {
    (u64::from(high.to_bits()) << 32) | u64::from(low)
}
