//! The dictionaries and templates of a snapshot. Each is an aux field that precedes the keys, and
//! compact entries refer to it by its position.

use std::io;
use std::sync::Arc;

use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_types::codec;
use tsubame_types::listpack::Stripped;

use super::decode::check_unique;
use super::encoder::Encoder;
use super::error::RdbError;
use crate::extension::RdbExtension;
use crate::object::{
    Audit, Dictionaries, Dictionary, RestoredDictionaries, TEMPLATES_MAX, Template,
};

/// Each one costs a load some time for each value, and up to ten times its size in memory.
const DICTIONARIES_MAX: usize = 64;
const DICTIONARIES_BYTES_MAX: usize = 8 << 20;

/// What the values of a snapshot share. It keeps all of that allocated.
#[derive(Default)]
pub struct SharedData {
    pub(super) dictionaries: Vec<Arc<Dictionary>>,
    /// For writing: the dictionaries in memory that those stand for. They may have more text.
    originals: Vec<Arc<Dictionary>>,
    /// With the number of their fields. For writing, they are sorted by address.
    pub(super) templates: Vec<(Arc<Template>, usize)>,
    /// Covers the dictionaries that differ from their originals.
    _memory: TemporaryMemory<kind::Snapshots>,
}

impl SharedData {
    /// Starts the audit of what a snapshot could write,.
    pub fn audit(dictionaries: Option<&Dictionaries>, has_templates: bool, limit: u64) -> Audit {
        let in_use = |it: &Dictionaries| it.in_use(DICTIONARIES_MAX, DICTIONARIES_BYTES_MAX);
        let templates = if has_templates { Template::all() } else { Vec::new() };
        Audit::new(dictionaries.map_or(Vec::new(), in_use), templates, limit)
    }

    /// Returns the text that the audit has found in values. Other values have other dictionaries and
    /// templates.
    pub fn from_audit(audit: Audit) -> Self {
        let (dictionaries, templates) = audit.into_used();
        let copies = dictionaries.iter().filter(|(original, it)| !Arc::ptr_eq(original, it));
        let _memory = TemporaryMemory::new(copies.map(|(_, it)| it.heap_bytes()).sum());
        let (originals, dictionaries) = dictionaries.into_iter().unzip();
        let templates = templates.into_iter().map(|it| (it, 0)).collect();
        Self { dictionaries, originals, templates, _memory }
    }

    /// Passes each aux field to `write`.
    pub fn write(
        &self,
        encoder: Encoder,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let dictionaries = (self.dictionaries.iter())
            .map(|it| (RdbExtension::Dictionary, [&[0], it.prepared.content()].concat()));
        let templates =
            self.templates.iter().map(|it| (RdbExtension::Template, it.0.names().into()));
        dictionaries.chain(templates).try_for_each(|(extension, value)| {
            let mut field = Vec::new();
            encoder.aux(&mut field, extension.tag(), value);
            write(&field)
        })
    }

    /// Adds an aux field if it is a dictionary or a template.
    ///
    /// # Errors
    /// If its value is invalid, or there are too many.
    pub fn add(&mut self, extension: RdbExtension, value: &[u8]) -> Result<(), RdbError> {
        if extension == RdbExtension::Dictionary {
            let content =
                value.strip_prefix(&[0]).filter(|_| self.dictionaries.len() < DICTIONARIES_MAX);
            let dictionary = content.and_then(|it| Dictionary::new(it.to_vec()));
            self.dictionaries.push(dictionary.ok_or(RdbError::Malformed("invalid dictionary"))?);
        } else if extension == RdbExtension::Template {
            let count = Stripped(value).validate().filter(|_| self.templates.len() < TEMPLATES_MAX);
            let count = count.ok_or(RdbError::Malformed("invalid template"))?;
            check_unique(Stripped(value))?;
            self.templates.push((Template::for_names(value), count));
        }
        Ok(())
    }

    /// Returns the dictionaries for compression on a server with this limit in bytes, or 0.
    pub fn restore_dictionaries(&self, memory_limit: u64) -> RestoredDictionaries {
        RestoredDictionaries::new(&self.dictionaries, memory_limit)
    }

    /// Returns the position of the dictionary for a `payload` that `own` has compressed. Returns
    /// `None` if the payload needs text that the snapshot lacks.
    pub(super) fn dictionary_index(&self, own: &Dictionary, payload: &[u8]) -> Option<usize> {
        let is_original = |it: &Arc<Dictionary>| std::ptr::eq(it.latest(), own.latest());
        let index = self.originals.iter().position(is_original)?;
        let saved = &*self.dictionaries[index];
        let has_same_text = || {
            let mut texts = vec![0; 2 * codec::original_len(payload)];
            let (text, saved_text) = texts.split_at_mut(codec::original_len(payload));
            own.decompress(payload, text);
            saved.prepared.decompress(payload, saved_text) && text == saved_text
        };
        (std::ptr::eq(saved, own) || has_same_text()).then_some(index)
    }

    pub(super) fn template_index(&self, template: &Template) -> Option<usize> {
        self.templates
            .binary_search_by_key(&std::ptr::from_ref(template), |it| Arc::as_ptr(&it.0))
            .ok()
    }
}
