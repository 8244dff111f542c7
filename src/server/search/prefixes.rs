//! Finds the indexes that cover a key, with one lookup for each distinct length of a prefix.

use std::collections::BTreeMap;
use std::sync::Arc;

use tsubame_search::Name;

use super::Index;

#[derive(Default)]
pub(super) struct Prefixes(BTreeMap<usize, BTreeMap<Name, Vec<Arc<Index>>>>);

impl Prefixes {
    pub(super) fn new<'a>(indexes: impl Iterator<Item = &'a Arc<Index>>) -> Self {
        let mut this = Self::default();
        for index in indexes {
            for prefix in &index.definition().prefixes {
                this.0
                    .entry(prefix.len())
                    .or_default()
                    .entry(prefix.clone())
                    .or_default()
                    .push(index.clone());
            }
        }
        this
    }

    /// An index appears once for each of its prefixes that matches.
    pub(super) fn covering<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Arc<Index>> {
        self.0.iter().map_while(|(len, it)| Some(it.get(key.get(..*len)?))).flatten().flatten()
    }
}
