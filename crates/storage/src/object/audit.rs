//! An *audit* compares the text that values share with the values that exist.
//!
//! It keeps a piece of a dictionary, or a template, only if it has seen a value that contains it.
//! Seeing too few values therefore costs compression, but never keeps deleted text. See
//! `docs/internals/compact-entries.md`.

use std::sync::Arc;

use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_types::codec;
use tsubame_types::shared_text::{PieceSearch, SAMPLE_BYTES_MAX, Samples};

use super::dictionary::{Codec, Dictionary};
use super::entry::Entry;
use super::template::Template;

/// The samples of one dictionary take at most this multiple of its size, within these bounds.
const SAMPLES_FACTOR: usize = 32;
const SAMPLES_BYTES: (usize, usize) = (4 << 20, 12 << 20);
/// Those of all dictionaries take at most this part of the memory limit, within these bounds.
const ALL_SAMPLES_DIVISOR: u64 = 4;
const ALL_SAMPLES_BYTES: (u64, u64) = (4 << 20, 64 << 20);

/// So many dictionaries of an earlier version are replaced at a time, so that each has enough.
const REPLACEMENTS_MAX: usize = 4;

/// If erasing makes this many samples larger by this factor, another dictionary is trained.
const COMPARED_SAMPLES: usize = 256;
const GROWTH_MAX: f64 = 1.05;

/// The dictionaries and templates that are being audited, and what has been seen of them.
pub struct Audit {
    /// The last one compresses new values.
    dictionaries: Vec<DictionaryAudit>,
    /// Sorted by address, each with whether a hash has it.
    templates: Vec<(Arc<Template>, bool)>,
    unseen_templates: usize,
    memory_limit: u64,
}

struct DictionaryAudit {
    dictionary: Arc<Dictionary>,
    /// A value that it compresses has been seen.
    is_used: bool,
    /// With the position of the shared text. `None` if an earlier version has copied whole values
    /// into the dictionary.
    search: Option<(usize, PieceSearch)>,
    /// Dropped when all pieces have been found.
    samples: EvenSamples,
}

/// Samples that are spread evenly over all values that have been offered.
#[derive(Default)]
struct EvenSamples {
    texts: Samples,
    bytes_max: usize,
    offered: usize,
    /// One in 2^N values is taken.
    halvings: u32,
    memory: TemporaryMemory<kind::Compaction>,
}

/// A dictionary in memory, and the same without the text of deleted values.
pub(crate) type Audited = (Arc<Dictionary>, Arc<Dictionary>);

impl Audit {
    /// No dictionary may be retired. A `memory_limit` of 0 means none.
    pub(crate) fn new(
        dictionaries: Vec<Arc<Dictionary>>,
        mut templates: Vec<Arc<Template>>,
        memory_limit: u64,
    ) -> Self {
        let (min, max) = ALL_SAMPLES_BYTES;
        let total = match memory_limit {
            0 => max,
            limit => (limit / ALL_SAMPLES_DIVISOR).clamp(min, max),
        };
        let share = total as usize / dictionaries.len().max(1);
        templates.sort_unstable_by_key(Arc::as_ptr);
        Self {
            dictionaries: dictionaries
                .into_iter()
                .map(|it| DictionaryAudit::new(it, share))
                .collect(),
            unseen_templates: templates.len(),
            templates: templates.into_iter().map(|it| (it, false)).collect(),
            memory_limit,
        }
    }

    pub(super) fn for_retirement(
        mut dictionaries: Vec<Arc<Dictionary>>,
        memory_limit: u64,
    ) -> Self {
        let mut old = 0;
        dictionaries.retain(|it| {
            old += usize::from(is_old(it));
            old <= REPLACEMENTS_MAX || !is_old(it)
        });
        Self::new(dictionaries, Vec::new(), memory_limit)
    }

    /// Returns `true` if more values would not change the result.
    pub fn is_complete(&self) -> bool {
        self.unseen_templates == 0 && self.dictionaries.iter().all(DictionaryAudit::is_complete)
    }

    /// Examines an entry of the keyspace. Returns the bytes that it has read or decompressed.
    pub(crate) fn observe(&mut self, entry: &Entry) -> usize {
        let uncompressed = entry.uncompressed_parts();
        let Some(parts) = entry.is_compact().then(|| entry.parts()).or(uncompressed) else {
            return 0;
        };
        if let Some(address) = parts.template.map(|it| std::ptr::from_ref(it.get()))
            && let Ok(at) = self.templates.binary_search_by_key(&address, |it| Arc::as_ptr(&it.0))
            && !std::mem::replace(&mut self.templates[at].1, true)
        {
            self.unseen_templates -= 1;
        }
        let audit = match parts.dictionary.map(|it| it.get().latest()) {
            Some(own) => self.dictionaries.iter_mut().find(|it| std::ptr::eq(&*it.dictionary, own)),
            // The current dictionary may have been trained on it, and will compress it.
            None => self.dictionaries.last_mut().filter(|_| uncompressed.is_some()),
        };
        let Some(audit) = audit else { return 0 };
        audit.is_used |= parts.dictionary.is_some();
        if audit.has_found_all() {
            return 0;
        }
        let text = parts.text();
        if let Some((start, search)) = &mut audit.search {
            search.observe(&audit.dictionary.prepared.content()[*start..], &text);
        }
        if audit.has_found_all() {
            audit.samples = EvenSamples::default();
        } else if parts.dictionary.is_some() {
            audit.samples.offer(&text);
        }
        text.len()
    }

    /// Returns the dictionaries and the templates that values use. The latter are sorted by address.
    pub(crate) fn into_used(self) -> (Vec<Audited>, Vec<Arc<Template>>) {
        let audited = |audit: DictionaryAudit| {
            let new = audit.replacement(self.memory_limit);
            (audit.dictionary.clone(), new.unwrap_or(audit.dictionary))
        };
        let dictionaries = self.dictionaries.into_iter().filter(|it| it.is_used).map(audited);
        let templates = self.templates.into_iter().filter_map(|it| it.1.then_some(it.0));
        (dictionaries.collect(), templates.collect())
    }

    /// Returns the dictionaries that must be retired, each with its successor.
    pub(super) fn into_successors(self) -> impl Iterator<Item = (Arc<Dictionary>, Codec)> {
        self.dictionaries.into_iter().filter_map(move |audit| {
            let successor = Codec::new(audit.replacement(self.memory_limit)?, self.memory_limit)?;
            Some((audit.dictionary, successor))
        })
    }
}

impl DictionaryAudit {
    fn new(dictionary: Arc<Dictionary>, sample_bytes_max: usize) -> Self {
        let content = dictionary.prepared.content();
        let search = codec::shared_text_start(content)
            .and_then(|start| Some((start, PieceSearch::new(&content[start..])?)));
        let bytes_max = (SAMPLES_FACTOR * content.len()).clamp(SAMPLES_BYTES.0, SAMPLES_BYTES.1);
        let bytes_max = bytes_max.min(sample_bytes_max);
        let samples = EvenSamples { bytes_max, ..EvenSamples::default() };
        Self { dictionary, is_used: false, search, samples }
    }

    fn is_complete(&self) -> bool {
        self.has_found_all() && self.is_used
    }

    fn has_found_all(&self) -> bool {
        self.search.as_ref().is_some_and(|(_, search)| search.is_complete())
    }

    /// Returns a dictionary with only text that has been seen, unless this is one.
    fn replacement(&self, memory_limit: u64) -> Option<Arc<Dictionary>> {
        if self.has_found_all() {
            return None;
        }
        let (samples, content) =
            (self.samples.texts.as_slice(), self.dictionary.prepared.content());
        // These codecs have copies, because dropping one marks its dictionary as replaced.
        let prepare = |content: Vec<u8>| Codec::new(Dictionary::new(content)?, memory_limit);
        let erased = self.search.as_ref().and_then(|(start, search)| {
            let mut content = content.to_vec();
            search.erase_missing(&mut content[*start..]);
            prepare(content)
        });
        // Values may need most of a piece that none has whole, as when a date in it has changed.
        let (compared, _) = samples.split_at(samples.lens().len().min(COMPARED_SAMPLES));
        let old_ratio = prepare(content.to_vec()).map_or(0.0, |it| it.ratio(compared));
        let best = match erased {
            Some(erased) if erased.ratio(compared) <= GROWTH_MAX * old_ratio => erased,
            erased => {
                let (trained, test) = Codec::train(samples, memory_limit);
                erased.filter(|it| it.ratio(test) <= trained.ratio(test)).unwrap_or(trained)
            }
        };
        Some(Dictionary::new(best.dictionary.prepared.content().to_vec()).expect("it was valid"))
    }
}

impl EvenSamples {
    fn offer(&mut self, text: &[u8]) {
        self.offered += 1;
        if self.offered.trailing_zeros() < self.halvings {
            return;
        } else if self.texts.text_bytes() + SAMPLE_BYTES_MAX > self.bytes_max {
            self.texts.halve();
            self.halvings += 1;
        }
        self.texts.push(text);
        self.memory.set(self.texts.heap_bytes());
    }
}

/// Returns `true` if an earlier version has trained the dictionary.
fn is_old(dictionary: &Dictionary) -> bool {
    codec::shared_text_start(dictionary.prepared.content()).is_none()
}
