//! The templates that each thread has used last, with spare references to them.
//!
//! All hashes with the same names share one reference count. A thread therefore takes and returns
//! references in batches, and the cache line of that count moves once for each batch.

use std::cell::OnceCell;
use std::ops::Deref;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::template::Template;

/// The number of templates in a cache.
const SLOTS: usize = 8;

/// The most references that are taken at once. A slot keeps up to twice as many.
const BATCH_MAX: usize = 32;

/// The caches of all threads. Other threads lock a cache only to empty it.
static CACHES: Mutex<Vec<Weak<Mutex<Cache>>>> = Mutex::new(Vec::new());

thread_local! {
    static OWN: OnceCell<Arc<Mutex<Cache>>> = const { OnceCell::new() };
}

/// A reference to a template that returns to the thread's cache.
#[derive(Debug)]
pub(crate) struct CachedTemplate(Option<Arc<Template>>);

#[derive(Default)]
#[repr(align(64))]
struct Cache {
    slots: [Option<Slot>; SLOTS],
    /// The slot that the next template replaces.
    next: usize,
}

struct Slot {
    template: Arc<Template>,
    spares: Vec<Arc<Template>>,
    /// The size of the next batch. It grows with use, because the slot may soon be replaced.
    batch: usize,
}

impl CachedTemplate {
    /// Returns the template for `names` if this thread has used it recently.
    pub(super) fn find(names: &[u8]) -> Option<Self> {
        with_slot(|it| it.names() == names, Slot::take).map(|it| Self(Some(it)))
    }

    /// Adds a template to this thread's cache.
    pub(super) fn insert(template: Arc<Template>) -> Self {
        let slot = Slot { template: template.clone(), spares: Vec::new(), batch: 1 };
        // This fails only while the thread ends.
        let _ = OWN.try_with(|own| {
            let cache = &mut *own.get_or_init(new_cache).lock();
            cache.slots[cache.next] = Some(slot);
            cache.next = (cache.next + 1) % SLOTS;
        });
        Self(Some(template))
    }
}

impl Deref for CachedTemplate {
    type Target = Arc<Template>;

    fn deref(&self) -> &Arc<Template> {
        self.0.as_ref().expect("it has not been dropped")
    }
}

impl Drop for CachedTemplate {
    fn drop(&mut self) {
        if let Some(template) = self.0.take() {
            give_back(template);
        }
    }
}

impl Slot {
    fn take(&mut self) -> Arc<Template> {
        self.spares.pop().unwrap_or_else(|| {
            self.spares.resize(self.batch - 1, self.template.clone());
            self.batch = BATCH_MAX.min(2 * self.batch);
            self.template.clone()
        })
    }
}

/// Returns a reference to `template` if it is in this thread's cache.
pub(super) fn take_spare(template: &Template) -> Option<Arc<Template>> {
    with_slot(|it| std::ptr::eq(it, template), Slot::take)
}

/// Drops a reference, or keeps it as a spare one.
pub(super) fn give_back(template: Arc<Template>) {
    let address = Arc::as_ptr(&template);
    let keep = |slot: &mut Slot| {
        if slot.spares.len() >= 2 * BATCH_MAX {
            slot.spares.truncate(BATCH_MAX);
        }
        slot.spares.push(template);
    };
    with_slot(|it| std::ptr::eq(it, address), keep);
}

/// Empties the caches of all threads, which frees the templates that no hash uses.
pub(super) fn clear_all() {
    for cache in CACHES.lock().iter().filter_map(Weak::upgrade) {
        *cache.lock() = Cache::default();
    }
}

fn with_slot<R>(
    matches: impl Fn(&Template) -> bool,
    work: impl FnOnce(&mut Slot) -> R,
) -> Option<R> {
    let search = |own: &OnceCell<Arc<Mutex<Cache>>>| {
        let mut cache = own.get()?.lock();
        cache.slots.iter_mut().flatten().find(|slot| matches(&slot.template)).map(work)
    };
    OWN.try_with(search).ok().flatten()
}

fn new_cache() -> Arc<Mutex<Cache>> {
    let (cache, mut all) = (Arc::default(), CACHES.lock());
    all.retain(|it| it.strong_count() > 0);
    all.push(Arc::downgrade(&cache));
    cache
}
