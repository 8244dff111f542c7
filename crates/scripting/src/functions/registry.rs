//! The registry of all function libraries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};

use super::engine::FunctionEngine;
use super::error::LibraryError;
use super::library::{Function, Library, LibrarySource};
use crate::context::Environment;
use crate::libraries::cjson::SharedSettings;

/// An immutable snapshot of all libraries. Functions are indexed by lowercase name, because FCALL
/// ignores case. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub struct Registry {
    libraries: RedBlackTreeMapSync<Box<str>, Arc<Library>>,
    functions: HashTrieMapSync<Box<[u8]>, (Arc<Library>, usize)>,
    lineage: Lineage,
}

/// Identifies a sequence of registries in which libraries were only added, so that each is a
/// superset of the earlier ones.
#[derive(Debug, Clone, Default)]
pub(super) struct Lineage(Arc<()>);

impl PartialEq for Lineage {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Registry {
    pub fn libraries(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.libraries.values()
    }

    pub fn library(&self, name: &str) -> Option<&Arc<Library>> {
        self.libraries.get(name)
    }

    pub fn function_count(&self) -> usize {
        self.functions.size()
    }

    pub(super) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Looks up a function by name, ignoring case.
    pub fn function(&self, name: &[u8]) -> Option<&Function> {
        let (library, index) = self.locate(&name.to_ascii_lowercase())?;
        Some(&library.functions[index])
    }

    /// Returns the library and the index of the function with the lowercase `name`.
    pub(super) fn locate(&self, name: &[u8]) -> Option<(&Arc<Library>, usize)> {
        self.functions.get(name).map(|(library, index)| (library, *index))
    }

    /// Returns `true` if the registry contains this exact library, compared by pointer.
    pub(super) fn contains(&self, library: &Arc<Library>) -> bool {
        self.library(&library.name).is_some_and(|known| Arc::ptr_eq(known, library))
    }

    /// Returns the memory used by all libraries outside the interpreters, in bytes.
    pub fn bytes(&self) -> usize {
        let names =
            self.functions.iter().map(|(name, location)| name.len() + size_of_val(location));
        self.libraries().map(|library| library.bytes()).sum::<usize>() + names.sum::<usize>()
    }

    /// Returns a copy with `library` added. An existing library of that name is an error unless
    /// `replace` is set.
    pub fn with_library(&self, library: Arc<Library>, replace: bool) -> Result<Self, LibraryError> {
        if !replace && self.libraries.contains_key(&library.name) {
            return Err(LibraryError::LibraryExists(library.name.clone()));
        }
        let mut next = self.clone();
        next.remove(&library.name);
        next.add(library)?;
        Ok(next)
    }

    /// Loads `code` in `engine` and returns a copy with the resulting library added.
    pub fn with_source(
        &self,
        engine: &mut FunctionEngine,
        code: &[u8],
        timeout: Duration,
        replace: bool,
    ) -> Result<Self, LibraryError> {
        let source = LibrarySource::parse(code)?;
        if !replace && self.libraries.contains_key(&source.name) {
            return Err(LibraryError::LibraryExists(source.name));
        }
        self.with_library(engine.create_library(&source, timeout)?, replace)
    }

    /// Returns a copy with all libraries of `others` added.
    pub fn merged(&self, others: &Self, replace: bool) -> Result<Self, LibraryError> {
        let mut next = self.clone();
        for library in others.libraries() {
            if next.remove(&library.name) && !replace {
                return Err(LibraryError::RestoredLibraryExists(library.name.clone()));
            }
        }
        others.libraries().try_for_each(|library| next.add(library.clone()))?;
        Ok(next)
    }

    /// Returns a copy without the named library, or `None` if there is no such library.
    pub fn without_library(&self, name: &str) -> Option<Self> {
        let mut next = self.clone();
        next.remove(name).then_some(next)
    }

    fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.libraries.get(name).cloned() else { return false };
        self.libraries.remove_mut(name);
        for function in &library.functions {
            self.functions.remove_mut(function.name.to_ascii_lowercase().as_bytes());
        }
        self.lineage = Lineage::default();
        true
    }

    fn add(&mut self, library: Arc<Library>) -> Result<(), LibraryError> {
        for (index, function) in library.functions.iter().enumerate() {
            let name = function.name.to_ascii_lowercase().into_bytes();
            if self.functions.contains_key(&*name) {
                return Err(LibraryError::FunctionExists(function.name.clone()));
            }
            self.functions.insert_mut(name.into(), (library.clone(), index));
        }
        self.libraries.insert_mut(library.name.clone(), library);
        Ok(())
    }
}

/// The current registry, shared by all workers, with counters that let engines detect changes.
///
/// It is changed only while all shards are latched, so changes are serialized.
#[derive(Debug, Default)]
pub struct SharedRegistry {
    registry: ArcSwap<Registry>,
    /// Incremented by every change.
    epoch: AtomicU64,
    /// Incremented by changes that require the engines to be recreated.
    generation: AtomicU64,
    /// The environment of the engines of this generation.
    environment: Mutex<Environment>,
    pub(super) cjson: SharedSettings,
}

impl SharedRegistry {
    pub fn get(&self) -> Arc<Registry> {
        self.registry.load_full()
    }

    /// Publishes a new registry. Returns the previous one, so that the caller can choose where to
    /// free it.
    pub fn replace(&self, registry: Registry) -> Arc<Registry> {
        let previous = self.registry.swap(Arc::new(registry));
        self.epoch.fetch_add(1, Ordering::Release);
        previous
    }

    /// Returns to an earlier result of [`SharedRegistry::get`].
    pub fn rollback_to(&self, earlier: &Arc<Registry>) {
        if !Arc::ptr_eq(earlier, &self.registry.load()) {
            // Libraries may be removed, so the lineage ends.
            self.replace(Registry { lineage: Lineage::default(), ..Registry::clone(earlier) });
        }
    }

    /// FUNCTION FLUSH: removes all libraries and discards all state in the engines.
    pub fn flush(&self) -> Arc<Registry> {
        self.cjson.store(Arc::default());
        self.generation.fetch_add(1, Ordering::Release);
        self.replace(Registry::default())
    }

    /// If it differs, the engines are recreated with the same libraries, which lose their state.
    pub(crate) fn set_environment(&self, environment: Environment) {
        if std::mem::replace(&mut *self.environment.lock(), environment.clone()) == environment {
            return;
        }
        self.generation.fetch_add(1, Ordering::Release);
        self.epoch.fetch_add(1, Ordering::Release);
    }

    pub(super) fn environment(&self) -> Environment {
        self.environment.lock().clone()
    }

    #[inline]
    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }
}
