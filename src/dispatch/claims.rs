//! Who is overtaken again and again goes first.
//!
//! Where long steps follow each other on several keys, these are never all back at once. A client that has seen some loans
//! of its keys end in vain *claims* the keys: nothing that could take them along begins before it. Whoever waits for one long
//! step claims nothing, so its other keys stay free. Of two claims the older holds, hence no deadlock.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::core::Core;
use crate::session::Client;
use crate::shard::Release;

/// Loans that a client waits for, one after the other, before it claims its keys.
const LOANS_MAX: u8 = 3;

/// Who has not tried again for so long has gone.
const FORGOTTEN_MS: u64 = 300;

/// The claims of all clients, the oldest first.
#[derive(Debug, Default)]
pub struct Claims {
    is_any: AtomicBool,
    all: Mutex<Vec<Claim>>,
}

#[derive(Debug)]
struct Claim {
    client: u64,
    /// Of its keys, ascending.
    hashes: Vec<u64>,
    tried_ms: u64,
}

impl Claims {
    fn change<R>(&self, now_ms: u64, change: impl FnOnce(&mut Vec<Claim>) -> R) -> R {
        let mut all = self.all.lock();
        let result = change(&mut all);
        all.retain(|claim| now_ms.saturating_sub(claim.tried_ms) < FORGOTTEN_MS);
        self.is_any.store(!all.is_empty(), Ordering::Relaxed);
        result
    }
}

/// Whether another client goes first for one of the noted keys.
#[inline]
pub(super) fn goes_first(core: &Core, client: &Client) -> bool {
    let claims = &core.server.claims;
    let meets =
        |claim: &Claim| core.keys.iter().any(|key| claim.hashes.binary_search(&key.hash).is_ok());
    claims.is_any.load(Ordering::Relaxed)
        && claims.change(core.now_ms, |all| {
            all.iter().take_while(|claim| claim.client != client.id).any(meets)
        })
}

/// A client whose keys are noted is put aside.
#[cold]
pub(super) fn note_wait(core: &Core, client: &mut Client) {
    // A command on one key may end in a window, where nobody would take its claim away.
    if core.keys.len() == 1 && !core.is_step {
        return;
    }
    let hashes = || core.keys.iter().map(|key| key.hash);
    let (last, count) = &mut client.loans_awaited;
    if let Some(oldest) = core.server.store.leaving.oldest_mark(hashes())
        && std::mem::replace(last, oldest) != oldest
    {
        *count = count.saturating_add(1);
    }
    if *count < LOANS_MAX {
        return;
    }
    core.server.claims.change(core.now_ms, |all| {
        if let Some(claim) = all.iter_mut().find(|claim| claim.client == client.id) {
            claim.tried_ms = core.now_ms;
            return;
        }
        let mut hashes: Vec<u64> = hashes().collect();
        hashes.sort_unstable();
        all.push(Claim { client: client.id, hashes, tried_ms: core.now_ms });
    });
}

/// A client's command is over.
#[inline]
pub(super) fn end_wait(core: &Core, client: &mut Client) {
    if std::mem::take(&mut client.loans_awaited).1 >= LOANS_MAX {
        core.server.claims.change(core.now_ms, |all| all.retain(|claim| claim.client != client.id));
        core.server.tell(Release::ALL);
    }
}
