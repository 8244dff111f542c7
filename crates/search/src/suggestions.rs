//! A weighted set of strings that completes prefixes. It is independent of any index.

use std::ops::Bound;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use crate::search::TopK;
use crate::text::lowercase;

/// The score of a string that is exactly the prefix, as in Redis.
const EXACT_SCORE: f32 = 2_147_483_648.0;

/// The size of the allocations of an entry, besides its strings.
const ENTRY_BYTES: usize = 140;

/// A string in lowercase, and as it was added. The two are often one allocation.
type Key = (Arc<[u8]>, Arc<[u8]>);

/// A weight and a payload.
type Details = (f32, Option<Arc<[u8]>>);

/// A clone shares the memory of its original until one of them changes.
#[derive(Debug, Clone, Default)]
pub struct Suggestions {
    entries: RedBlackTreeMapSync<Key, Details>,
    string_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
pub struct Suggestion<'a> {
    pub text: &'a [u8],
    /// The weight, or in a completion the score.
    pub weight: f32,
    pub payload: Option<&'a [u8]>,
}

impl Suggestions {
    /// The longest string, in bytes.
    pub const TEXT_BYTES_MAX: usize = 1024;

    pub fn len(&self) -> usize {
        self.entries.size()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn heap_bytes(&self) -> usize {
        // The allocator rounds up by a twelfth on average.
        self.len() * ENTRY_BYTES + self.string_bytes * 13 / 12
    }

    /// Returns the entry of a string. Case matters.
    pub fn get(&self, text: &[u8]) -> Option<Suggestion<'_>> {
        self.entries.get_key_value(&key(text)).map(suggestion)
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, Suggestion { text, weight, payload }: Suggestion<'_>) {
        self.remove(text);
        self.string_bytes += text.len() + payload.map_or(0, <[u8]>::len);
        self.entries.insert_mut(key(text), (weight, payload.map(Arc::from)));
    }

    /// Returns `true` if the string had an entry.
    pub fn remove(&mut self, text: &[u8]) -> bool {
        let Some(old) = self.get(text) else { return false };
        self.string_bytes -= text.len() + old.payload.map_or(0, <[u8]>::len);
        self.entries.remove_mut(&key(text))
    }

    /// Returns the entries in a fixed order, starting after the one with the string `last`.
    pub fn iter_after(
        &self,
        last: Option<&[u8]>,
    ) -> impl Iterator<Item = Suggestion<'_>> + use<'_> {
        let start = last.map_or(Bound::Unbounded, |last| Bound::Excluded(key(last)));
        self.entries.range((start, Bound::Unbounded)).map(suggestion)
    }

    /// Returns the entries that a completion examines.
    pub fn candidates(
        &self,
        prefix: &[u8],
        is_fuzzy: bool,
    ) -> impl Iterator<Item = (&[u8], Suggestion<'_>)> + use<'_> {
        let start: Arc<[u8]> =
            if is_fuzzy { Arc::default() } else { lowercase(prefix.into()).into() };
        let entries = self.entries.range((start.clone(), Arc::default())..);
        entries
            .take_while(move |it| it.0.0.starts_with(&start))
            .map(|it| (&*it.0.0, suggestion(it)))
    }

    /// Returns the best `count` strings that start with `prefix`, ignoring case. If `is_fuzzy`, their
    /// start may differ from it by one edit.
    pub fn complete(&self, prefix: &[u8], is_fuzzy: bool, count: usize) -> Vec<Suggestion<'_>> {
        let wanted = Vec::from_iter(characters(&lowercase(prefix.into())).map(<[u8]>::to_vec));
        let mut best = TopK::new(count, |a: &Suggestion<'_>, b: &Suggestion<'_>| {
            b.weight.total_cmp(&a.weight).then(a.text.cmp(b.text))
        });
        for (folded, entry) in self.candidates(prefix, is_fuzzy) {
            let Some(edits) = prefix_edits(&wanted, folded) else { continue };
            let extra = characters(folded).count().abs_diff(wanted.len());
            let weight = if entry.text == prefix { EXACT_SCORE } else { entry.weight };
            let score = f64::from(weight) * (-2.0 * edits).exp() / (1.0 + extra as f64).sqrt();
            best.push(Suggestion { weight: score as f32, ..entry });
        }
        best.finish()
    }
}

fn key(text: &[u8]) -> Key {
    let (folded, text) = (lowercase(text.into()), Arc::<[u8]>::from(text));
    (if *folded == *text { text.clone() } else { folded.into() }, text)
}

fn suggestion<'a>((key, (weight, payload)): (&'a Key, &'a Details)) -> Suggestion<'a> {
    Suggestion { text: &key.1, weight: *weight, payload: payload.as_deref() }
}

/// Splits UTF-8 into its characters.
fn characters(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.chunk_by(|_, next| next & 0xc0 == 0x80)
}

/// Returns the number of edits that make `prefix` a start of `text`, if that is 0 or 1.
fn prefix_edits(prefix: &[Vec<u8>], text: &[u8]) -> Option<f64> {
    let same = prefix.iter().zip(characters(text)).take_while(|(a, b)| a[..] == **b).count();
    let matches_after = |(in_prefix, in_text): (usize, usize)| {
        let mut rest = characters(text).skip(same + in_text);
        prefix[same + in_prefix..].iter().all(|it| rest.next() == Some(it))
    };
    match same == prefix.len() {
        true => Some(0.0),
        false => [(1, 1), (1, 0), (0, 1)].into_iter().any(matches_after).then_some(1.0),
    }
}
