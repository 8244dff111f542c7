//! Groups of synonyms. They expand the words of a query, so a change needs no new index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::Error;
use crate::error::invalid;
use crate::text::lowercase;

const BYTES_MAX: usize = 16 << 20;

/// Each membership counts as this much besides its names.
const ENTRY_BYTES: usize = 128;

/// Words or groups by group or word.
type Members = RedBlackTreeMapSync<Arc<[u8]>, RedBlackTreeSetSync<Arc<[u8]>>>;

/// A clone shares the memory of its original.
#[derive(Debug, Clone, Default)]
pub struct Synonyms {
    words: Members,
    groups: Members,
    bytes: usize,
}

impl Synonyms {
    /// Adds words to a group. Returns those that are new, in lowercase.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] beyond about 100,000 words. Some of them may have been added.
    pub fn add(&mut self, group: &[u8], words: &[&[u8]]) -> Result<Vec<Arc<[u8]>>, Error> {
        let (group, mut added) = (Arc::<[u8]>::from(group), Vec::new());
        for word in words.iter().map(|word| Arc::<[u8]>::from(lowercase((*word).into()))) {
            if insert(&mut self.words, &group, &word) {
                insert(&mut self.groups, &word, &group);
                self.bytes += ENTRY_BYTES + group.len() + word.len();
                added.push(word);
            }
            if self.bytes > BYTES_MAX {
                return Err(invalid!("The synonyms of an index are limited to {BYTES_MAX} bytes"));
            }
        }
        Ok(added)
    }

    /// Returns the approximate memory in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the groups of each word.
    pub fn groups(&self) -> BTreeMap<&[u8], Vec<&[u8]>> {
        let groups = self.groups.iter();
        groups.map(|(word, all)| (&**word, all.iter().map(|it| &**it).collect())).collect()
    }

    /// Returns the other words in the groups of a word.
    pub(crate) fn of<'a>(&'a self, word: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let groups = self.groups.get(word).into_iter().flatten();
        let words = groups.flat_map(|group| self.words.get(group)).flatten().map(|it| &**it);
        words.filter(|it| *it != word).collect::<BTreeSet<_>>().into_iter()
    }
}

/// Returns `true` if the member is new.
fn insert(members: &mut Members, name: &Arc<[u8]>, member: &Arc<[u8]>) -> bool {
    let set = members.get(name).cloned().unwrap_or_default();
    let is_new = !set.contains(member);
    if is_new {
        members.insert_mut(name.clone(), set.insert(member.clone()));
    }
    is_new
}
