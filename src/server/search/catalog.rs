//! The names of the indexes, aliases and dictionaries, and the form in which snapshots store them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tsubame_base::protocol::{Args, ParseStatus, RequestLimits, parse_request};
use tsubame_search::{Definition, Dictionary, Name, Words, wire};
use tsubame_storage::oplog::write_command;

use super::entries::History;
use super::flushes::Flushes;
use super::{Entries, Index, MERGE_COMMAND};

const INDEXES_MAX: usize = 10_000;
const ALIASES_MAX: usize = 100_000;
const NAME_BYTES_MAX: usize = 4096;
const DICTIONARY_BYTES_MAX: usize = 64 << 20;

/// A word of a dictionary counts as this much more than its length.
const WORD_BYTES: usize = 96;

/// The messages are those of Redis Stack, which clients match on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    #[error("Index already exists")]
    IndexExists,
    #[error("Unknown index name")]
    NoIndex,
    #[error("Unknown index name (or name is an alias itself)")]
    NoAliasTarget,
    #[error("Alias already exists")]
    AliasExists,
    #[error("Alias conflicts with an existing index name")]
    AliasIsIndex,
    #[error("Alias does not exist")]
    NoAlias,
    #[error("The server is limited to {INDEXES_MAX} indexes and {ALIASES_MAX} aliases")]
    TooMany,
    #[error("A name is limited to {NAME_BYTES_MAX} bytes")]
    LongName,
    #[error("The dictionaries are limited to {DICTIONARY_BYTES_MAX} bytes")]
    LargeDictionaries,
    #[error("The statement is not a definition of an index")]
    Malformed,
    #[error(transparent)]
    Definition(#[from] tsubame_search::Error),
}

/// A clone shares the indexes.
#[derive(Clone, Default)]
pub struct Catalog {
    pub(super) indexes: BTreeMap<Name, Arc<Index>>,
    /// The name of the index of each alias. In a cluster, that index may be missing.
    pub(super) aliases: BTreeMap<Name, Name>,
    /// None is empty.
    pub(super) dictionaries: BTreeMap<Name, Dictionary>,
    dictionary_bytes: usize,
    /// In a cluster, the versions of each [entry](super::Entries), including the deleted ones.
    pub(super) versions: BTreeMap<Name, History>,
    pub(super) flushes: Flushes,
}

impl Catalog {
    /// Returns the indexes, ordered by name.
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = &Arc<Index>> {
        self.indexes.values()
    }

    /// Returns the index with this name or alias.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<Index>> {
        self.indexes.get(name).or_else(|| self.indexes.get(self.aliases.get(name)?))
    }

    pub fn aliases_of<'a>(&'a self, index: &'a Index) -> impl Iterator<Item = &'a [u8]> {
        self.aliases.iter().filter(|alias| *alias.1 == index.name).map(|alias| &**alias.0)
    }

    /// Adds an index. `words` follow its name in `FT.CREATE`.
    pub fn create(&mut self, name: &[u8], words: &[&[u8]]) -> Result<Arc<Index>, CatalogError> {
        if self.get(name).is_some() {
            return Err(CatalogError::IndexExists);
        }
        check_room(name, self.indexes.len() < INDEXES_MAX)?;
        let statement = statement(&[&[b"FT.CREATE", name], words].concat());
        let index =
            Arc::new(Index::new(name, Definition::parse(Words(words))?.into(), vec![statement]));
        // An alias that has lost its index does not reserve its name.
        self.aliases.remove(name);
        self.indexes.insert(name.into(), index.clone());
        Ok(index)
    }

    /// Adds fields to an index, in place. `words` follow `SCHEMA ADD` in `FT.ALTER`.
    pub fn alter(
        &self,
        name: &[u8],
        words: &[&[u8]],
        skips_scan: bool,
    ) -> Result<(), CatalogError> {
        let index = self.get(name).ok_or(CatalogError::NoIndex)?;
        let definition = Definition::clone(&index.definition()).with_fields(Words(words))?;
        let statement =
            statement(&[&[b"FT.ALTER", &*index.name, b"SCHEMA", b"ADD"], words].concat());
        index.alter(definition.into(), statement, skips_scan);
        Ok(())
    }

    /// Adds words to a group of synonyms of an index, in place.
    pub fn add_synonyms(
        &self,
        name: &[u8],
        group: &[u8],
        words: &[&[u8]],
    ) -> Result<(), CatalogError> {
        let index = self.get(name).ok_or(CatalogError::NoIndex)?;
        let mut definition = Definition::clone(&index.definition());
        let added = definition.synonyms.add(group, words)?;
        if !added.is_empty() {
            // Without the option, a word with its name would be taken for it.
            let start: [&[u8]; 4] = [b"FT.SYNUPDATE", &index.name, group, b"SKIPINITIALSCAN"];
            let words = Vec::from_iter(start.into_iter().chain(added.iter().map(|it| &**it)));
            index.redefine(definition.into(), statement(&words));
        }
        Ok(())
    }

    /// Returns a dictionary for `FT.SPELLCHECK`. A missing one is empty.
    pub fn dictionary(&self, name: &[u8]) -> Dictionary {
        self.dictionaries.get(name).cloned().unwrap_or_default()
    }

    /// Adds words to a dictionary, or removes them. Returns the number of changes.
    pub fn change_dictionary(
        &mut self,
        name: &[u8],
        words: &[&[u8]],
        adds: bool,
    ) -> Result<usize, CatalogError> {
        check_room(name, self.dictionaries.len() < ALIASES_MAX || !adds)?;
        let mut dictionary = self.dictionary(name);
        let len_before = dictionary.size();
        for word in words {
            if !adds && dictionary.remove_mut(*word) {
                self.dictionary_bytes -= WORD_BYTES + word.len();
            } else if adds && !dictionary.contains(*word) {
                self.dictionary_bytes += WORD_BYTES + word.len();
                if self.dictionary_bytes > DICTIONARY_BYTES_MAX {
                    return Err(CatalogError::LargeDictionaries);
                }
                dictionary.insert_mut((*word).into());
            }
        }
        let changes = dictionary.size().abs_diff(len_before);
        match dictionary.is_empty() {
            true => self.dictionaries.remove(name),
            false => self.dictionaries.insert(name.into(), dictionary),
        };
        Ok(changes)
    }

    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.aliases.is_empty() && self.dictionaries.is_empty()
    }

    /// Removes an index with its aliases.
    pub fn remove(&mut self, index: &Index) {
        self.indexes.remove(&index.name);
        self.aliases.retain(|_, name| *name != index.name);
    }

    pub fn add_alias(&mut self, alias: &[u8], name: &[u8]) -> Result<(), CatalogError> {
        if !self.indexes.contains_key(name) {
            return Err(CatalogError::NoAliasTarget);
        } else if self.aliases.contains_key(alias) {
            return Err(CatalogError::AliasExists);
        } else if self.indexes.contains_key(alias) {
            return Err(CatalogError::AliasIsIndex);
        }
        check_room(alias, self.aliases.len() < ALIASES_MAX)?;
        self.aliases.insert(alias.into(), name.into());
        Ok(())
    }

    pub fn remove_alias(&mut self, alias: &[u8]) -> Result<(), CatalogError> {
        self.aliases.remove(alias).map(drop).ok_or(CatalogError::NoAlias)
    }

    /// Returns the commands that recreate the catalog, each in RESP.
    pub fn statements(&self) -> Vec<Vec<u8>> {
        let aliases = self.aliases.iter().filter(|it| self.indexes.contains_key(it.1));
        let mut statements = Vec::from_iter(self.indexes().flat_map(|index| index.statements()));
        statements.extend(aliases.map(|(alias, name)| alias_statement(alias, name)));
        statements
            .extend(self.dictionaries.iter().map(|(name, it)| dictionary_statement(name, it)));
        if self.has_versions() {
            statements.push(statement(&[MERGE_COMMAND.as_bytes(), &self.entries().encode()]));
        }
        statements
    }

    /// Applies an item of [`Catalog::statements`]. Every index is built from all existing keys.
    pub fn restore(&mut self, statement: Vec<u8>) -> Result<(), CatalogError> {
        with_words(statement, |words| match *words {
            [name, entries] if name == MERGE_COMMAND.as_bytes() => {
                self.merge(Entries::decode(entries)?, false).map(drop)
            }
            _ => self.define(words),
        })
    }

    /// Applies the words of a statement that concerns one name.
    pub(super) fn define(&mut self, words: &[&[u8]]) -> Result<(), CatalogError> {
        match *words {
            [b"FT.CREATE", name, ref words @ ..] => self.create(name, words).map(drop),
            [b"FT.ALTER", name, b"SCHEMA", b"ADD", ref words @ ..] => {
                self.alter(name, words, false)
            }
            [b"FT.SYNUPDATE", name, group, _, ref words @ ..] => {
                self.add_synonyms(name, group, words)
            }
            [b"FT.ALIASADD", alias, name] => self.add_alias(alias, name),
            [b"FT.DICTADD", name, ref words @ ..] => {
                self.change_dictionary(name, words, true).map(drop)
            }
            _ => Err(CatalogError::Malformed),
        }
    }

    /// Passes the graphs of the vector fields to `write`, in pieces of about 1 MiB.
    pub fn save_graphs<E>(&self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.indexes().try_for_each(|index| {
            index.save_graphs(|field, piece| write(&wire::encode(&(&index.name, field, piece))))
        })
    }

    /// Keeps a piece of [`Catalog::save_graphs`] for its index. A graph only saves time, so a piece
    /// that does not fit is ignored.
    pub fn restore_graph(&self, piece: &[u8]) {
        if let Ok((name, field, piece)) = wire::decode::<GraphPiece>(piece)
            && let Some(index) = self.indexes.get(&name)
        {
            index.restore_graph(field, &piece);
        }
    }

    /// Returns the same definitions with indexes that are still to be built.
    pub(super) fn rebuilt(&self) -> Self {
        let new = |old: &Index| Index::new(&old.name, old.definition(), old.statements());
        let indexes = self.indexes().map(|index| (index.name.clone(), new(index).into())).collect();
        Self { indexes, ..self.clone() }
    }

    /// Returns the catalog for the keys of another database. A `TEMPORARY` index is removed, because
    /// it would delete those.
    pub(super) fn swapped(&self) -> Self {
        let mut swapped = self.rebuilt();
        let temporary = self.indexes().filter(|index| index.definition().idle_max.is_some());
        temporary.for_each(|index| swapped.remove(index));
        swapped
    }
}

/// The name of an index, the position of a field, and a part of its saved graph.
type GraphPiece = (Name, usize, Name);

/// Calls `f` with the words of a statement.
pub(super) fn with_words<R>(
    mut statement: Vec<u8>,
    f: impl FnOnce(&[&[u8]]) -> Result<R, CatalogError>,
) -> Result<R, CatalogError> {
    let limits = RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true };
    let mut spans = Vec::new();
    match parse_request(&mut statement, &mut 0, &mut spans, limits, &mut None) {
        Ok(ParseStatus::Request) => f(&Vec::from_iter(Args::new(&statement, &spans).iter())),
        _ => Err(CatalogError::Malformed),
    }
}

pub(super) fn alias_statement(alias: &[u8], name: &[u8]) -> Vec<u8> {
    statement(&[b"FT.ALIASADD", alias, name])
}

pub(super) fn dictionary_statement(name: &[u8], dictionary: &Dictionary) -> Vec<u8> {
    statement(&Vec::from_iter(
        [b"FT.DICTADD", name].into_iter().chain(dictionary.iter().map(|it| &**it)),
    ))
}

fn check_room(name: &[u8], has_room: bool) -> Result<(), CatalogError> {
    match name.len() {
        ..=NAME_BYTES_MAX => has_room.then_some(()).ok_or(CatalogError::TooMany),
        _ => Err(CatalogError::LongName),
    }
}

fn statement(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, words.iter().copied());
    bytes
}
