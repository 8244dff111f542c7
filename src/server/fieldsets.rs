//! The lists of field names that a connection has declared with `HIMPORT PREPARE`.

use std::collections::HashMap;
use std::sync::Arc;

use tsubame_base::protocol::Args;

/// The limit for the memory of all fieldsets of a connection.
const BYTES_MAX: usize = 16 << 20;

/// The memory of a name, apart from its bytes.
const NAME_OVERHEAD_BYTES: usize = 64;

/// Each field name with the index of its value. As in Redis 8.10, they are sorted by length and
/// then by their bytes.
pub type Fieldset = Arc<[(Box<[u8]>, usize)]>;

/// The fieldsets of one connection, by name.
#[derive(Debug, Default, Clone)]
pub struct Fieldsets {
    /// Each with its memory in bytes.
    by_name: HashMap<Box<[u8]>, (Fieldset, usize)>,
    bytes: usize,
}

impl Fieldsets {
    /// Adds or replaces a fieldset. Fails with the error text, and changes nothing, if a field is
    /// repeated or the limit would be exceeded.
    pub fn insert(&mut self, name: &[u8], fields: Args<'_>) -> Result<(), &'static str> {
        let bytes = fields.iter().chain([name]).map(|it| it.len() + NAME_OVERHEAD_BYTES).sum();
        let total = self.bytes + bytes - self.by_name.get(name).map_or(0, |(_, old)| *old);
        if total > BYTES_MAX {
            return Err("the fieldsets of this connection would exceed 16 MiB; discard some");
        }
        let mut sorted: Vec<(Box<[u8]>, usize)> = fields.iter().map(Box::from).zip(0..).collect();
        sorted.sort_unstable_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
        if sorted.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err("duplicate field name in fieldset");
        }
        self.by_name.insert(name.into(), (sorted.into(), bytes));
        self.bytes = total;
        Ok(())
    }

    pub fn get(&self, name: &[u8]) -> Option<Fieldset> {
        self.by_name.get(name).map(|(fieldset, _)| fieldset.clone())
    }

    /// Returns `true` if the fieldset existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.by_name.remove(name).map(|(_, bytes)| self.bytes -= bytes).is_some()
    }

    /// Returns about the memory of the fieldsets.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn count(&self) -> usize {
        self.by_name.len()
    }
}
