//! The catalog as the nodes of a cluster exchange it: one versioned entry per name.
//!
//! Of two entries for a name, the greater one wins, so all nodes converge in whatever order they
//! merge. A deleted name keeps its version.
//!
//! A flush removes the entries of one node only. It leaves a *flush record* with the versions that
//! it had. A version is deleted once every owner of slots has such a record of it.

use std::collections::{BTreeMap, HashSet};

use tsubame_base::CompactSort;
use tsubame_cluster::slot_map::SlotMap;
use tsubame_search::{Name, wire};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{alias_statement, dictionary_statement, with_words};
use super::{Catalog, CatalogError};

/// The command that applies entries, on other primaries, on replicas and from an AOF.
pub const MERGE_COMMAND: &str = "FT._MERGE";

/// The first byte of the key of an entry. Indexes and aliases share their names.
const INDEX: u8 = b'i';
const DICTIONARY: u8 = b'd';

/// The key of a flush record continues with the ID of its node. Its history has a time with a digest
/// of the owners of slots, followed by the flushed versions.
const FLUSH: u8 = b'f';

/// Only the latest deletions are remembered.
const DELETED_MAX: usize = 10_000;

/// The number of versions that an entry remembers.
const HISTORY_MAX: usize = 32;

/// A time in Unix milliseconds, and the random ID of a change.
type Version = (u64, u64);

/// The version of an entry, followed by those that it derives from.
pub(super) type History = Vec<Version>;

/// The statements define the name. A deleted name has none.
type Entry = (History, Vec<Name>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entries(BTreeMap<Name, Entry>);

impl Entries {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `true` if there is an index or an alias with this name.
    pub fn has_index(&self, name: &[u8]) -> bool {
        self.0.get(&key(INDEX, name)).is_some_and(|entry| !entry.1.is_empty())
    }

    /// Removes and returns the entries whose latest change has one of these IDs.
    pub fn extract(&mut self, ids: &[u64]) -> Self {
        let has_id = |it: &(Name, Entry)| it.1.0.first().is_some_and(|last| ids.contains(&last.1));
        let found;
        (found, self.0) = std::mem::take(&mut self.0).into_iter().partition(has_id);
        Self(found)
    }

    pub fn encode(&self) -> Vec<u8> {
        wire::encode(&self.0)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        Ok(Self(wire::decode(bytes)?))
    }
}

impl Catalog {
    /// Returns `true` unless one of `changes` has lost to a change that did not know of it.
    pub fn includes(&self, changes: &Entries) -> bool {
        changes.0.iter().all(|(key, (history, _))| {
            self.versions.get(key).is_some_and(|own| own.contains(&history[0]))
        })
    }

    pub fn entries(&self) -> Entries {
        let mut entries = BTreeMap::from_iter(
            self.versions.iter().map(|(key, it)| (key.clone(), (it.clone(), Vec::new()))),
        );
        let mut add = |kind, name: &[u8], statements: Vec<Vec<u8>>| {
            let entry = entries.entry(key(kind, name)).or_default();
            entry.1 = statements.into_iter().map(Name::from).collect();
        };
        self.indexes().for_each(|index| add(INDEX, &index.name, index.statements()));
        self.aliases
            .iter()
            .for_each(|(alias, it)| add(INDEX, alias, vec![alias_statement(alias, it)]));
        for (name, dictionary) in &self.dictionaries {
            add(DICTIONARY, name, vec![dictionary_statement(name, dictionary)]);
        }
        Entries(entries)
    }

    /// Returns `true` if there is anything to tell other nodes, even if only deletions.
    pub fn has_entries(&self) -> bool {
        !self.is_empty() || !self.versions.is_empty()
    }

    /// Returns a value that is the same on nodes with the same entries.
    pub fn digest(&self) -> u64 {
        let indexes = self.indexes.keys().chain(self.aliases.keys()).map(|name| (INDEX, name));
        let mut names = indexes.chain(self.dictionaries.keys().map(|name| (DICTIONARY, name)));
        // Definitions from the files of a standalone server have no versions.
        xxh3_64(&match names.all(|(kind, name)| self.versions.contains_key(&key(kind, name))) {
            true => wire::encode(&self.versions),
            false => self.entries().encode(),
        })
    }

    /// Gives a new version to each entry that differs from `before`, and returns those.
    pub fn record_changes(&mut self, before: &Entries, now_ms: u64, id: u64) -> Entries {
        let mut changes = self.entries().0;
        before.0.keys().for_each(|key| _ = changes.entry(key.clone()).or_default());
        changes.retain(|key, entry| before.0.get(key).map_or(&[][..], |it| &it.1) != entry.1);
        for (key, (history, _)) in &mut changes {
            let time = history.first().map_or(0, |last| last.0.saturating_add(1)).max(now_ms);
            history.insert(0, (time, id));
            history.truncate(HISTORY_MAX);
            self.versions.insert(key.clone(), history.clone());
        }
        self.forget_old_deletions();
        Entries(changes)
    }

    /// Returns those of `entries` that are greater than the own ones.
    pub fn newer(&self, mut entries: Entries) -> Entries {
        let own = self.entries().0;
        entries.0.retain(|key, entry| own.get(key).is_none_or(|own| *own < *entry));
        entries
    }

    /// Applies the entries that are greater than the own ones, and returns those. An index that
    /// only gains statements keeps its contents. With `skips_scan`, a single new `FT.ALTER` applies
    /// only to later writes.
    ///
    /// # Errors
    ///
    /// Fails without a change to any index if an entry is malformed.
    pub fn merge(&mut self, entries: Entries, skips_scan: bool) -> Result<Entries, CatalogError> {
        let (mut newer, mut extensions) = (self.newer(entries), Vec::new());
        for (key, (history, statements)) in &newer.0 {
            match key.split_first() {
                Some((&INDEX, name)) => extensions.extend(self.replace_index(name, statements)?),
                Some((&DICTIONARY, name)) => self.replace_dictionary(name, statements)?,
                Some((&FLUSH, _)) if statements.is_empty() => {}
                _ => return Err(CatalogError::Malformed),
            }
            self.versions.insert(key.clone(), history.clone());
        }
        for statement in &extensions {
            with_words(statement.to_vec(), |words| match *words {
                [b"FT.ALTER", name, _, _, ref words @ ..]
                    if skips_scan && extensions.len() == 1 =>
                {
                    self.alter(name, words, true)
                }
                _ => self.define(words),
            })?;
        }
        let deletions = self.flushed_everywhere();
        if !deletions.is_empty() {
            newer.0.extend(self.merge(deletions, false)?.0);
        }
        self.forget_old_deletions();
        Ok(newer)
    }

    /// Returns the catalog after `FLUSHALL`. A flush deletes nothing on the other nodes, so the
    /// names get no new versions, and return unless those nodes are flushed too. With a `map`, an owner
    /// of slots leaves a flush record.
    pub(super) fn flushed(&self, map: Option<&SlotMap>) -> Self {
        let mut flushed = Self::default();
        flushed.versions.extend(self.deletions().map(|(it, key)| (key.clone(), it.clone())));
        let versions = Vec::from_iter(self.defined().filter_map(|it| it.0.first().copied()));
        if let Some((map, newest)) = map.zip(versions.iter().max())
            && let owners = map.owner_ids()
            && owners.contains(map.my_id())
        {
            let history = flushed.versions.entry(key(FLUSH, map.my_id().as_bytes())).or_default();
            let time = history.first().map_or(0, |last| last.0.saturating_add(1)).max(newest.0);
            let owners = set_digest(owners.iter().map(|id| &id.as_bytes()[..]));
            *history = [(time, owners)].into_iter().chain(versions).collect();
        }
        flushed
    }

    /// Returns deletions for the entries that all owners of slots have flushed, and for their aliases.
    /// They are the same on every node.
    fn flushed_everywhere(&self) -> Entries {
        // The nodes that have flushed a version, by that version and the owners at the time.
        let mut nodes = BTreeMap::<(Version, u64), Vec<&[u8]>>::new();
        for (key, history) in &self.versions {
            if let ([FLUSH, node @ ..], [(_, owners), versions @ ..]) = (&**key, &history[..]) {
                versions.iter().for_each(|it| nodes.entry((*it, *owners)).or_default().push(node));
            }
        }
        nodes.retain(|(_, owners), nodes| set_digest(nodes.iter().copied()) == *owners);
        let flushed = HashSet::<Version>::from_iter(nodes.keys().map(|it| it.0));
        let is_flushed = |key: &[u8]| {
            self.versions.get(key).and_then(|it| it.first()).is_some_and(|it| flushed.contains(it))
        };
        let loses_index = |entry: &[u8]| {
            let target = entry.strip_prefix(&[INDEX]).and_then(|name| self.aliases.get(name));
            target.is_some_and(|name| {
                self.indexes.contains_key(name) && is_flushed(&key(INDEX, name))
            })
        };
        let deletion = |(history, key): (&History, &Name)| {
            let next = history.first().and_then(|(time, id)| Some((time.checked_add(1)?, *id)))?;
            let history = [next].into_iter().chain(history.iter().copied()).take(HISTORY_MAX);
            Some((key.clone(), (history.collect(), Vec::new())))
        };
        let deleted = self.defined().filter(|it| is_flushed(it.1) || loses_index(it.1));
        Entries(deleted.filter_map(deletion).collect())
    }

    /// Returns the statements that are still to be applied, because the index stays.
    fn replace_index<'a>(
        &mut self,
        name: &[u8],
        statements: &'a [Name],
    ) -> Result<&'a [Name], CatalogError> {
        let mut alone = Self::default();
        for statement in statements {
            with_words(statement.to_vec(), |words| match *words {
                [_, other, ..] if other != name => Err(CatalogError::Malformed),
                [b"FT.ALIASADD", _, target] if statements.len() == 1 => {
                    alone.aliases.insert(name.into(), target.into());
                    Ok(())
                }
                [b"FT.DICTADD", ..] => Err(CatalogError::Malformed),
                _ => alone.define(words),
            })?;
        }
        if let Some(own) = self.indexes.get(name).map(|index| index.statements())
            && let Some((known, rest)) = statements.split_at_checked(own.len())
            && known.iter().map(|it| &**it).eq(own.iter().map(Vec::as_slice))
        {
            return Ok(rest);
        }
        self.indexes.remove(name);
        self.aliases.remove(name);
        self.indexes.append(&mut alone.indexes);
        self.aliases.append(&mut alone.aliases);
        Ok(&[])
    }

    fn replace_dictionary(&mut self, name: &[u8], statements: &[Name]) -> Result<(), CatalogError> {
        let old = self.dictionary(name);
        self.change_dictionary(name, &Vec::from_iter(old.iter().map(|it| &**it)), false)?;
        statements.iter().try_for_each(|statement| {
            with_words(statement.to_vec(), |words| match *words {
                [b"FT.DICTADD", other, ..] if other == name => self.define(words),
                _ => Err(CatalogError::Malformed),
            })
        })
    }

    fn is_defined(&self, key: &[u8]) -> bool {
        match key.split_first() {
            Some((&DICTIONARY, name)) => self.dictionaries.contains_key(name),
            Some((&INDEX, name)) => {
                self.indexes.contains_key(name) || self.aliases.contains_key(name)
            }
            _ => false,
        }
    }

    fn defined(&self) -> impl Iterator<Item = (&History, &Name)> {
        self.versions.iter().filter(|it| self.is_defined(it.0)).map(|(key, history)| (history, key))
    }

    /// Includes the flush records.
    fn deletions(&self) -> impl Iterator<Item = (&History, &Name)> {
        self.versions
            .iter()
            .filter(|it| !self.is_defined(it.0))
            .map(|(key, history)| (history, key))
    }

    fn forget_old_deletions(&mut self) {
        let mut deletions =
            Vec::from_iter(self.deletions().map(|it| (it.0.first().copied(), it.1.clone())));
        deletions.compact_sort();
        deletions.iter().rev().skip(DELETED_MAX).for_each(|it| _ = self.versions.remove(&it.1));
    }
}

fn key(kind: u8, name: &[u8]) -> Name {
    [&[kind], name].concat().into()
}

/// The order of the items does not matter.
fn set_digest<'a>(items: impl Iterator<Item = &'a [u8]>) -> u64 {
    items.map(xxh3_64).fold(0, u64::wrapping_add)
}
