//! Restricts a view to the hash slots that a node of a cluster answers for.

use crate::segment::{Bitmap, Doc, Segment, to_bitmap};
use crate::{Context, Error, Name, View};

/// In a segment with more documents, comparing all slots is faster than testing each one.
const BITS_DOCS_MIN: usize = 64;

/// A set of hash slots.
#[derive(Debug)]
pub struct Slots {
    bits: Vec<u8>,
    of_key: fn(&[u8]) -> u16,
}

/// The documents of a segment by slot.
#[derive(Debug)]
pub(crate) struct SlotIndex {
    slots: Bitmap,
    /// The same in the form of [`Slots`], for a segment with many slots.
    bits: Vec<u8>,
    /// Sorted.
    docs: Vec<(u16, Doc)>,
}

impl Slots {
    /// `bits` has one bit per slot, lowest first. `of_key` must be the same function in every call.
    pub fn new(bits: &[u8], of_key: fn(&[u8]) -> u16) -> Self {
        Self { bits: bits.into(), of_key }
    }

    fn covers(&self, index: &SlotIndex) -> bool {
        match self.bits.get(..index.bits.len()) {
            Some(bits @ [_, ..]) => {
                bits.iter().zip(&index.bits).fold(0, |rest, (own, it)| rest | it & !own) == 0
            }
            _ => index.docs.iter().all(|(slot, _)| {
                self.bits.get(usize::from(slot / 8)).is_some_and(|it| it >> (slot % 8) & 1 != 0)
            }),
        }
    }

    fn index<'a>(
        &self,
        segment: &'a Segment,
        cx: &mut Context<'_>,
    ) -> Result<&'a SlotIndex, Error> {
        cx.charge(if segment.by_slot.get().is_some() { 100 } else { 20 * segment.len() as usize })?;
        Ok(segment.by_slot.get_or_init(|| {
            let slot = |doc| ((self.of_key)(segment.keys.get(doc)), doc);
            let mut docs = Vec::from_iter((0..segment.len()).map(slot));
            docs.sort_unstable();
            let mut bits = Vec::new();
            if let Some((last, _)) = docs.last().filter(|_| docs.len() > BITS_DOCS_MIN) {
                bits.resize(usize::from(last / 8) + 1, 0);
                docs.iter().for_each(|(slot, _)| bits[usize::from(slot / 8)] |= 1 << (slot % 8));
            }
            SlotIndex { bits, slots: docs.iter().map(|it| u32::from(it.0)).collect(), docs }
        }))
    }
}

impl SlotIndex {
    fn docs_of(&self, slots: &Bitmap, cx: &mut Context<'_>) -> Result<Bitmap, Error> {
        let mut docs = Vec::new();
        for slot in slots.iter().map(|slot| slot as u16) {
            let (rest, len) =
                (&self.docs[self.docs.partition_point(|it| it.0 < slot)..], docs.len());
            docs.extend(rest.iter().take_while(|it| it.0 == slot).map(|it| it.1));
            cx.charge(20 + 5 * (docs.len() - len))?;
        }
        Ok(to_bitmap(docs, self.docs.len() as Doc))
    }
}

impl View {
    /// Returns the view with only the documents of these keys.
    ///
    /// # Errors
    ///
    /// Only those of the host.
    pub fn only(mut self, keys: &[Name], cx: &mut Context<'_>) -> Result<Self, Error> {
        cx.charge(3 * keys.len() * self.parts.len())?;
        let mut kept = vec![Bitmap::new(); self.parts.len()];
        keys.iter()
            .filter_map(|key| self.find(key))
            .for_each(|it| _ = kept[it.part as usize].insert(it.doc));
        self.parts.iter_mut().zip(kept).for_each(|(part, live)| part.keep(live));
        Ok(self.without_graphs())
    }

    /// Returns the view with only the documents of `slots`, and without those of `excluded`.
    ///
    /// # Errors
    ///
    /// Only those of the host.
    pub fn restricted(
        mut self,
        slots: &Slots,
        excluded: &[Name],
        cx: &mut Context<'_>,
    ) -> Result<Self, Error> {
        for part in &mut self.parts {
            let segment = part.segment.clone();
            let index = slots.index(&segment, cx)?;
            if slots.covers(index) {
                continue;
            }
            let set = Bitmap::from_lsb0_bytes(0, &slots.bits);
            let foreign = &index.slots - &set;
            if 2 * foreign.len() > index.slots.len() {
                part.keep(index.docs_of(&(&index.slots & &set), cx)? & &*part.live);
            } else {
                (index.docs_of(&foreign, cx)? & &*part.live)
                    .iter()
                    .for_each(|doc| part.remove(doc));
            }
        }
        for key in excluded {
            cx.charge(10 * self.parts.len())?;
            self.find(key).into_iter().for_each(|address| self.remove(address));
        }
        Ok(self)
    }
}
