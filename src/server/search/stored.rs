//! Copies documents out of the keyspace.

use tsubame_json::Document;
use tsubame_search::{Contents, Definition, HashFields, KeyType, Selection, Source};
use tsubame_storage::keyspace::value::TypeDescriptor;
use tsubame_storage::keyspace::{Entry, Key, Keyspace, Obj, ObjType, SEARCH_DB, Store, Typed};
use tsubame_storage::tier::ColdReadError;
use tsubame_types::hash::Hash;
use tsubame_types::listpack::Value;

use super::SearchIndexes;

/// The number of cold values that are read at once.
pub const LOAD_BATCH_KEYS: usize = 32;

/// The JSON type, which a higher layer implements.
#[derive(Clone, Copy)]
pub struct JsonType {
    pub descriptor: &'static TypeDescriptor,
    pub document: fn(&Obj) -> Option<&Document>,
}

/// What a key holds for an index.
#[derive(Debug)]
pub enum Stored {
    /// The key is missing, or has another type.
    Nothing,
    Resident(Source),
    /// A copy of the stub of a value in tiered storage. It keeps the record readable.
    Cold(Entry),
}

/// Says which keys are documents, and how much of them to copy.
#[derive(Clone, Copy)]
pub(super) struct Copier<'a> {
    pub json: JsonType,
    pub key_type: KeyType,
    pub selection: &'a Selection,
    /// Fields that expire up to this time are left out.
    pub now_ms: u64,
}

impl Clone for Stored {
    fn clone(&self) -> Self {
        match self {
            Self::Nothing => Self::Nothing,
            Self::Resident(source) => Self::Resident(source.clone()),
            Self::Cold(stub) => Self::Cold(stub.copy_of_stub().expect("the entry is a stub")),
        }
    }
}

impl Stored {
    /// Returns about the memory that the value takes when it has been read.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Nothing => 0,
            Self::Resident(source) => source.heap_bytes(),
            Self::Cold(stub) => stub.stub_location().map_or(0, |location| location.size()),
        }
    }

    pub(super) fn source(&self) -> Option<&Source> {
        if let Self::Resident(source) = self { Some(source) } else { None }
    }

    /// Returns `true` if nothing is allocated for the copy alone.
    pub(super) fn is_shared(&self) -> bool {
        !matches!(self, Self::Resident(Source { contents: Contents::Hash(_), .. }))
    }
}

impl SearchIndexes {
    /// Copies the value of a key whose shard is latched, unless it has expired at `ks.now_ms`.
    pub fn copy(&self, ks: &Keyspace<'_>, key: &Key<'_>, wanted: (KeyType, &Selection)) -> Stored {
        let (key_type, selection) = wanted;
        let stored =
            Copier { json: self.json, key_type, selection, now_ms: ks.now_ms }.copy(ks, key);
        let expires_at_ms = match &stored {
            Stored::Nothing => None,
            Stored::Resident(source) => source.expires_at_ms,
            Stored::Cold(stub) => stub.expires_at_ms(),
        };
        if expires_at_ms.is_some_and(|at| at <= ks.now_ms) { Stored::Nothing } else { stored }
    }

    /// Copies the fields of a hash that an index needs. Returns `None` if all fields have expired.
    pub fn copy_hash(&self, hash: &Hash, definition: &Definition, now_ms: u64) -> Option<Source> {
        let (contents, stale_at_ms) = Copier::new(self.json, definition, now_ms).copy_hash(hash)?;
        Some(Source { contents, expires_at_ms: None, stale_at_ms })
    }
}

/// Finishes the copies of [`SearchIndexes::copy`], with blocking reads for cold values.
///
/// # Errors
///
/// Fails if a record cannot be read.
pub fn read_sources(
    (indexes, store): (&SearchIndexes, &Store),
    mut copies: Vec<Stored>,
    (key_type, selection): (KeyType, &Selection),
    now_ms: u64,
) -> Result<Vec<Option<Source>>, ColdReadError> {
    Copier { json: indexes.json, key_type, selection, now_ms }.load(store, copies.iter_mut())?;
    let source = |stored| if let Stored::Resident(source) = stored { Some(source) } else { None };
    Ok(copies.into_iter().map(source).collect())
}

impl<'a> Copier<'a> {
    pub(super) fn new(json: JsonType, definition: &'a Definition, now_ms: u64) -> Self {
        Self { json, key_type: definition.key_type, selection: definition.selection(), now_ms }
    }

    /// Copies the value of a key whose shard is latched, even if it has expired.
    pub(super) fn copy(self, ks: &Keyspace<'_>, key: &Key<'_>) -> Stored {
        let found = ks.shard(ks.store.shards.of_slot(key.slot)).db(SEARCH_DB).find(key);
        found.map_or(Stored::Nothing, |entry| self.copy_entry(&entry))
    }

    pub(super) fn copy_entry(self, entry: &Entry) -> Stored {
        let kind = match self.key_type {
            KeyType::Hash => ObjType::Hash,
            KeyType::Json => ObjType::Extension(self.json.descriptor),
        };
        if entry.kind() != kind {
            return Stored::Nothing;
        } else if let Some(stub) = entry.copy_of_stub() {
            return Stored::Cold(stub);
        }
        let copied = self.copy_few_fields(entry).or_else(|| {
            entry.expanded().obj().and_then(|obj| match Hash::of(obj) {
                Some(hash) => self.copy_hash(hash),
                None => Some((Contents::Json((self.json.document)(obj)?.clone()), None)),
            })
        });
        copied.map_or(Stored::Nothing, |(contents, stale_at_ms)| {
            Stored::Resident(Source { contents, expires_at_ms: entry.expires_at_ms(), stale_at_ms })
        })
    }

    /// Copies from a compact hash without expanding it, if that is faster.
    fn copy_few_fields(self, entry: &Entry) -> Option<(Contents, Option<u64>)> {
        let Selection::Only(names) = self.selection else { return None };
        let is_suitable =
            names.len() <= 3 && entry.is_compact() && entry.min_field_expiry_ms().is_none();
        let hash = is_suitable.then(|| entry.as_compact_hash())??;
        let (mut fields, digits) =
            (HashFields::with_capacity(names.len(), 64), &mut itoa::Buffer::new());
        for name in names {
            hash.get(name, self.now_ms)
                .iter()
                .for_each(|value| fields.push(name, value.bytes(digits)));
        }
        Some((Contents::Hash(fields), None))
    }

    /// Replaces the cold copies by their values. Those that cannot be read stay cold.
    pub(super) fn load<'s>(
        self,
        store: &Store,
        copies: impl Iterator<Item = &'s mut Stored>,
    ) -> Result<(), ColdReadError> {
        let mut cold: Vec<_> = copies.filter(|it| matches!(it, Stored::Cold(_))).collect();
        let mut result = Ok(());
        for batch in cold.chunks_mut(LOAD_BATCH_KEYS) {
            let stub =
                |it: &&mut Stored| if let Stored::Cold(it) = it { it.copy_of_stub() } else { None };
            let mut entries: Vec<Entry> = batch.iter().filter_map(stub).collect();
            result = result.and(store.load_stubs(&mut entries));
            for (copy, entry) in batch.iter_mut().zip(&entries) {
                **copy = self.copy_entry(entry);
            }
        }
        result
    }

    /// Returns the fields and the time at which the copy becomes stale, or `None` if all fields
    /// have expired.
    fn copy_hash(self, hash: &Hash) -> Option<(Contents, Option<u64>)> {
        let digits = &mut [itoa::Buffer::new(), itoa::Buffer::new()];
        let live_fields = || {
            let fields = hash.iter_all().map(|(name, value, at)| (name, (value, at)));
            fields.filter(|(_, (_, at))| at.is_none_or(|at| at > self.now_ms))
        };
        let found: smallvec::SmallVec<[_; 16]> = match self.selection {
            Selection::All => live_fields().collect(),
            Selection::Only(names) if names.len() > hash.len().max(16) => {
                let is_selected = |name: &Value<'_>| {
                    names
                        .binary_search_by(|it| (**it).cmp(name.bytes(&mut itoa::Buffer::new())))
                        .is_ok()
                };
                live_fields().filter(|field| is_selected(&field.0)).collect()
            }
            Selection::Only(names) => {
                let get = |name| Some((Value::Str(name), hash.get_with_expiry(name, self.now_ms)?));
                names.iter().filter_map(|name| get(name)).collect()
            }
        };
        let bytes = found.iter().map(|(name, (value, _))| name.len() + value.len()).sum();
        let mut fields = HashFields::with_capacity(found.len(), bytes);
        for (name, (value, _)) in &found {
            let [name_digits, value_digits] = digits;
            fields.push(name.bytes(name_digits), value.bytes(value_digits));
        }
        let mut stale_at_ms = found.iter().filter_map(|(_, (_, at))| *at).min();
        if found.is_empty() && hash.volatile_len() == hash.len() {
            // The hash exists for at least as long as any of its fields.
            let mut times = hash.iter_all().filter_map(|(_, _, at)| at);
            stale_at_ms = Some(times.find(|at| *at > self.now_ms)?);
        }
        Some((Contents::Hash(fields), stale_at_ms))
    }
}
