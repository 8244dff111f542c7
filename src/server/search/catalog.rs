//! The names of the indexes and their aliases, and the form in which snapshots store them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tsubame_base::protocol::{Args, ParseStatus, RequestLimits, parse_request};
use tsubame_search::{Definition, Name, Words};
use tsubame_storage::oplog::write_command;

use super::Index;

const INDEXES_MAX: usize = 10_000;
const ALIASES_MAX: usize = 100_000;
const NAME_BYTES_MAX: usize = 4096;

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
    #[error("The statement is not a definition of an index")]
    Malformed,
    #[error(transparent)]
    Definition(#[from] tsubame_search::Error),
}

/// A clone shares the indexes.
#[derive(Clone, Default)]
pub struct Catalog {
    indexes: BTreeMap<Name, Arc<Index>>,
    /// The name of the index of each alias.
    aliases: BTreeMap<Name, Name>,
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

    /// Adds an index. `words` follow its name in `FT.CREATE`.
    pub fn create(&mut self, name: &[u8], words: &[&[u8]]) -> Result<Arc<Index>, CatalogError> {
        if self.get(name).is_some() {
            return Err(CatalogError::IndexExists);
        }
        check_room(name, self.indexes.len() < INDEXES_MAX)?;
        let statement = statement(&[&[b"FT.CREATE", name], words].concat());
        let index =
            Arc::new(Index::new(name, Definition::parse(Words(words))?.into(), vec![statement]));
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
        let aliases =
            self.aliases.iter().map(|(alias, name)| statement(&[b"FT.ALIASADD", alias, name]));
        self.indexes().flat_map(|index| index.statements()).chain(aliases).collect()
    }

    /// Applies an item of [`Catalog::statements`]. Every index is built from all existing keys.
    pub fn restore(&mut self, mut statement: Vec<u8>) -> Result<(), CatalogError> {
        let limits = RequestLimits { bulk_bytes_max: i64::MAX, authenticated: true };
        let mut spans = Vec::new();
        if parse_request(&mut statement, &mut 0, &mut spans, limits, &mut None)
            != Ok(ParseStatus::Request)
        {
            return Err(CatalogError::Malformed);
        }
        match Args::new(&statement, &spans).iter().collect::<Vec<_>>()[..] {
            [b"FT.CREATE", name, ref words @ ..] => self.create(name, words).map(drop),
            [b"FT.ALTER", name, b"SCHEMA", b"ADD", ref words @ ..] => {
                self.alter(name, words, false)
            }
            [b"FT.ALIASADD", alias, name] => self.add_alias(alias, name),
            _ => Err(CatalogError::Malformed),
        }
    }

    /// Returns the same definitions with indexes that are still to be built.
    pub(super) fn emptied(&self) -> Self {
        let new = |old: &Index| Index::new(&old.name, old.definition(), old.statements());
        let indexes = self.indexes().map(|index| (index.name.clone(), new(index).into())).collect();
        Self { indexes, aliases: self.aliases.clone() }
    }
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
