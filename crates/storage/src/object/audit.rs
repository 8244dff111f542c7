//! An *audit* compares the text that values share with the values that exist.
//!
//! It keeps a piece of a dictionary, or a template, only if it has seen a value that contains it.
//! Seeing too few values therefore costs compression, but never keeps deleted text. See
//! `docs/internals/compact-entries.md`.

use std::sync::Arc;

use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_types::codec;
use tsubame_types::shared_text::{PieceSearch, Samples};

use super::dictionary::{Codec, Dictionary};
use super::entry::Entry;
use super::template::Template;

/// The samples for replacing the dictionaries of an earlier version: in all, and as a multiple of
/// the size of each.
const SAMPLES_BYTES_MAX: usize = 12 << 20;
const SAMPLES_FACTOR: usize = 48;

/// So many of them are replaced at a time, so that each has enough samples.
const REPLACEMENTS_MAX: usize = 4;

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
    evidence: Evidence,
}

enum Evidence {
    /// The shared text starts at this position.
    Pieces(usize, PieceSearch),
    /// An earlier version has copied whole values into the dictionary. Another one is trained.
    Samples { samples: Samples, bytes_max: usize, memory: TemporaryMemory<kind::Compaction> },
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
        let share = SAMPLES_BYTES_MAX / dictionaries.iter().filter(|it| is_old(it)).count().max(1);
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
        if audit.has_enough_evidence() {
            return 0;
        }
        let text = parts.text();
        match &mut audit.evidence {
            Evidence::Pieces(start, search) => {
                search.observe(&audit.dictionary.prepared.content()[*start..], &text);
            }
            Evidence::Samples { samples, memory, .. } if parts.dictionary.is_some() => {
                samples.push(&text);
                memory.set(samples.heap_bytes());
            }
            Evidence::Samples { .. } => return 0,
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
        let search = |start| Some(Evidence::Pieces(start, PieceSearch::new(&content[start..])?));
        let evidence = codec::shared_text_start(content).and_then(search).unwrap_or_else(|| {
            let bytes_max = sample_bytes_max.min(SAMPLES_FACTOR * content.len());
            Evidence::Samples { samples: Samples::default(), bytes_max, memory: Default::default() }
        });
        Self { dictionary, is_used: false, evidence }
    }

    fn is_complete(&self) -> bool {
        self.has_enough_evidence() && self.is_used
    }

    fn has_enough_evidence(&self) -> bool {
        match &self.evidence {
            Evidence::Pieces(_, search) => search.is_complete(),
            Evidence::Samples { samples, bytes_max, .. } => samples.text_bytes() >= *bytes_max,
        }
    }

    /// Returns a dictionary with only text that has been seen, unless this is one.
    fn replacement(&self, memory_limit: u64) -> Option<Arc<Dictionary>> {
        match &self.evidence {
            Evidence::Pieces(_, search) if search.is_complete() => None,
            Evidence::Pieces(start, search) => {
                let mut content = self.dictionary.prepared.content().to_vec();
                search.erase_missing(&mut content[*start..]);
                Some(Dictionary::new(content).expect("the header is unchanged"))
            }
            Evidence::Samples { samples, .. } => {
                let (codec, _) = Codec::train(samples.as_slice(), memory_limit);
                // Dropping the codec marks its own dictionary as replaced.
                let content = codec.dictionary.prepared.content().to_vec();
                Some(Dictionary::new(content).expect("it was valid"))
            }
        }
    }
}

/// Returns `true` if an earlier version has trained the dictionary.
fn is_old(dictionary: &Dictionary) -> bool {
    codec::shared_text_start(dictionary.prepared.content()).is_none()
}
