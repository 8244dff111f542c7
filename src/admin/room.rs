//! Room for connections. A newcomer may be a probe, which must not wait: where all places are taken, who has asked nothing for
//! the longest time has to go. Knows nothing of HTTP.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::AbortHandle;

/// Connections at a time.
const CONNECTIONS_MAX: usize = 256;

/// Places that cannot be taken away. So few that many have to come before a newcomer is the one to go.
const HELD_MAX: usize = 64;

/// The connections that there are.
pub(super) struct Room {
    places: Mutex<Vec<(Arc<Place>, AbortHandle)>>,
    holds: Semaphore,
}

/// That of a connection: since when it has asked nothing. `None`: it is held.
#[derive(Debug)]
pub(super) struct Place(Mutex<Option<Instant>>);

/// Keeps a place until it is dropped.
pub(super) struct Hold<'a> {
    place: &'a Place,
    _permit: SemaphorePermit<'a>,
}

impl Room {
    pub(super) fn new() -> Self {
        Self { places: Mutex::default(), holds: Semaphore::new(HELD_MAX) }
    }

    /// Has a connection served by the task that `spawn` starts, until that ends or its place is needed.
    pub(super) fn admit(&self, spawn: impl FnOnce(Arc<Place>) -> AbortHandle) {
        let mut places = self.places.lock();
        places.retain(|(_, task)| !task.is_finished());
        let idle = places.iter().enumerate();
        let idle = idle.filter_map(|(at, (place, _))| Some(((*place.0.lock())?, at)));
        if places.len() >= CONNECTIONS_MAX
            && let Some((_, at)) = idle.min()
        {
            places.remove(at).1.abort();
        }
        let place = Arc::new(Place(Mutex::new(Some(Instant::now()))));
        places.push((place.clone(), spawn(place)));
    }

    /// For work that strangers must not cut short. Waits while too many places are held.
    pub(super) async fn hold<'a>(&'a self, place: &'a Place) -> Hold<'a> {
        let permit = self.holds.acquire().await.expect("nobody closes it");
        *place.0.lock() = None;
        Hold { place, _permit: permit }
    }
}

impl Place {
    /// It is the last to go, for now.
    pub(super) fn renew(&self) {
        *self.0.lock() = Some(Instant::now());
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.place.renew();
    }
}
