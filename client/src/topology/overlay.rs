//! Slot owners learned from `MOVED` redirections since the snapshot was taken.

use crate::slot::Slot;

/// A bounded map from slots to their owners. When it is full, requests for further moved slots go
/// to the owner in the snapshot, which redirects them again.
#[derive(Debug, Clone)]
pub(crate) struct SlotOverlay<T> {
    entries: Vec<(Slot, T)>,
}

impl<T> Default for SlotOverlay<T> {
    fn default() -> Self {
        Self { entries: Vec::new() }
    }
}

impl<T: Clone> SlotOverlay<T> {
    /// Maximum number of slots.
    pub(crate) const LEN_MAX: usize = 1024;

    pub(crate) fn get(&self, slot: Slot) -> Option<&T> {
        // Fast path: the overlay is almost always empty.
        if self.entries.is_empty() {
            return None;
        }
        let index = self.entries.binary_search_by_key(&slot, |entry| entry.0).ok()?;
        Some(&self.entries[index].1)
    }

    pub(crate) fn set(&mut self, slot: Slot, owner: T) {
        match self.entries.binary_search_by_key(&slot, |entry| entry.0) {
            Ok(index) => self.entries[index].1 = owner,
            Err(index) if self.entries.len() < Self::LEN_MAX => {
                self.entries.insert(index, (slot, owner))
            }
            Err(_) => {}
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &T)> {
        self.entries.iter().map(|(slot, owner)| (*slot, owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_owner_wins_and_size_is_bounded() {
        let slot = |n: usize| Slot::new(n as u16).unwrap();
        let mut overlay = SlotOverlay::default();
        for n in (0..2 * SlotOverlay::<usize>::LEN_MAX).rev() {
            overlay.set(slot(n), n);
        }
        let first = SlotOverlay::<usize>::LEN_MAX;
        assert_eq!(overlay.iter().count(), SlotOverlay::<usize>::LEN_MAX);
        overlay.set(slot(first + 1), 7);
        assert_eq!((overlay.get(slot(first + 1)), overlay.get(slot(3))), (Some(&7), None));
    }
}
