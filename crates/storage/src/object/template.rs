//! Templates: the field names that compact hashes share.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tsubame_types::table::hash_bytes;

use super::template_cache::{self, CachedTemplate};

/// Beyond this many templates, hashes keep their own names.
pub(crate) const TEMPLATES_MAX: usize = 16_384;

/// Shorter names take no more space than the address of a template.
const NAMES_BYTES_MIN: usize = 8;

/// A template is created for the hash that has the same names as this many others before it.
const SIGHTINGS_MIN: u64 = 3;

/// After this many new hashes in a row without a template, only 1/N of them are searched for one.
const MISSES_MAX: u32 = 256;
const PROBE_DIVISOR: u64 = 16;

/// The templates by the hash of their names.
static TEMPLATES: Mutex<BTreeMap<u64, Weak<Template>>> = Mutex::new(BTreeMap::new());

/// Recently seen names, so that unique ones take neither a template nor the lock. A slot holds 32
/// bits of their hash, 24 bits of the hash of the last key, and a count. A file has the hashes of all
/// templates in mixed order, so there are two slots for each. Unused pages take no memory.
static SIGHTINGS: [[AtomicU64; WAYS]; SETS] = [const { [const { AtomicU64::new(0) }; WAYS] }; SETS];
const WAYS: usize = 16;
const SETS: usize = 2 * TEMPLATES_MAX / WAYS;

/// The count of names that have a template. Other names do not displace them.
const HAS_TEMPLATE: u64 = 0xFF;

thread_local! {
    /// The hashes that were created since this thread last found a template.
    static CREATED: Cell<u32> = const { Cell::new(0) };
}

/// A sequence of field names. It is freed when no hash uses it and no thread caches it.
#[derive(Debug)]
pub(crate) struct Template {
    hash: u64,
    /// Stripped listpack entries.
    names: Box<[u8]>,
}

/// The use of templates in this process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TemplateStats {
    pub templates: usize,
    /// The hashes that use a template.
    pub hashes: usize,
    /// The size of the names that these hashes do not store themselves.
    pub saved_bytes: usize,
}

impl Template {
    /// Counts a new hash at `key`. Returns `false` if its names are probably unique, like those of the
    /// previous ones. A sweep still tries it when it is idle.
    pub(crate) fn is_likely(key: &[u8]) -> bool {
        CREATED.replace(CREATED.get().saturating_add(1)) < MISSES_MAX
            || hash_bytes(key).is_multiple_of(PROBE_DIVISOR)
    }

    /// Returns the template for the `names` of the hash at `key`, if other hashes have them too.
    pub(crate) fn find(names: &[u8], key: &[u8]) -> Option<CachedTemplate> {
        if names.len() < NAMES_BYTES_MIN {
            return None;
        }
        let template = CachedTemplate::find(names).or_else(|| {
            let hash = hash_bytes(names);
            let template = is_common(hash, key).then(|| Self::find_or_insert(hash, names))??;
            (*template.names == *names).then(|| CachedTemplate::insert(template))
        })?;
        CREATED.set(0);
        Some(template)
    }

    /// Returns a template for `names`, even if no other hash has them.
    pub(crate) fn for_names(names: &[u8]) -> Arc<Self> {
        let hash = hash_bytes(names);
        let listed = Self::find_or_insert(hash, names).filter(|it| *it.names == *names);
        listed.unwrap_or_else(|| Arc::new(Self { hash, names: names.into() }))
    }

    /// Returns the templates that are in use.
    pub(crate) fn all() -> Vec<Arc<Self>> {
        template_cache::clear_all();
        // Dropping the last reference takes the lock, so nothing may be dropped here.
        TEMPLATES.lock().values().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn names(&self) -> &[u8] {
        &self.names
    }

    fn find_or_insert(hash: u64, names: &[u8]) -> Option<Arc<Self>> {
        let mut templates = TEMPLATES.lock();
        templates.get(&hash).and_then(Weak::upgrade).or_else(|| {
            let new = || Arc::new(Self { hash, names: names.into() });
            let template = (templates.len() < TEMPLATES_MAX).then(new)?;
            templates.insert(hash, Arc::downgrade(&template));
            set_count(hash, HAS_TEMPLATE);
            Some(template)
        })
    }
}

impl Drop for Template {
    fn drop(&mut self) {
        let mut templates = TEMPLATES.lock();
        // Another thread may have created a successor.
        if templates.get(&self.hash).is_some_and(|template| template.strong_count() == 0) {
            templates.remove(&self.hash);
            set_count(self.hash, SIGHTINGS_MIN);
        }
    }
}

impl TemplateStats {
    /// Visits all templates.
    pub fn read() -> Self {
        let templates = Template::all();
        let mut stats = Self { templates: templates.len(), ..Self::default() };
        for template in templates {
            let hashes = Arc::strong_count(&template) - 1;
            stats.hashes += hashes;
            stats.saved_bytes += hashes.saturating_sub(1) * template.names.len();
        }
        stats
    }
}

/// Counts a sighting of the names with this hash. Races only lose sightings.
fn is_common(hash: u64, key: &[u8]) -> bool {
    let slot = find_slot(hash);
    let (old, new) = (slot.load(Ordering::Relaxed), hash >> 32 << 32 | hash_bytes(key) >> 40 << 8);
    let count = if old >> 32 == new >> 32 { old & 0xFF } else { 0 };
    if count < SIGHTINGS_MIN && old >> 8 != new >> 8 {
        slot.store(new | (count + 1), Ordering::Relaxed);
    }
    count >= SIGHTINGS_MIN
}

fn set_count(hash: u64, count: u64) {
    find_slot(hash).store(hash >> 32 << 32 | count, Ordering::Relaxed);
}

/// Returns the slot of the names with this hash, or else the one that they replace.
fn find_slot(hash: u64) -> &'static AtomicU64 {
    let set = &SIGHTINGS[hash as usize % SETS];
    let load = |slot: &AtomicU64| slot.load(Ordering::Relaxed);
    // Slots fill in order, and are never emptied.
    set.iter().find(|slot| load(slot) >> 32 == hash >> 32 || load(slot) == 0).unwrap_or_else(|| {
        let first = rand::random_range(0..WAYS);
        let mut slots = set[first..].iter().chain(set);
        slots.find(|slot| load(slot) & 0xFF != HAS_TEMPLATE).unwrap_or(&set[first])
    })
}
