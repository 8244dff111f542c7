//! The handle through which connections refer to their user.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use arc_swap::{ArcSwap, Guard};

use super::user::User;

/// The user has all permissions, so no further checks are needed.
const UNRESTRICTED: u8 = 0;
const RESTRICTED: u8 = 1;
/// The user was deleted. Clients that are authenticated as this user are disconnected.
const DELETED: u8 = 2;

/// A shared handle to the current version of a user.
///
/// Every command reads it, so it is aligned to avoid false sharing with the `Arc` reference count,
/// which changes with each connection.
#[derive(Debug)]
#[repr(align(128))]
pub struct Account {
    status: AtomicU8,
    user: ArcSwap<User>,
}

impl Account {
    /// Creates an account that no ACL command can find or change.
    pub fn new(user: User) -> Self {
        let status = AtomicU8::new(status_of(&user));
        Self { status, user: ArcSwap::from_pointee(user) }
    }

    /// Creates the unrestricted account for replayed commands, which were authorized when they
    /// first ran.
    pub fn superuser() -> Self {
        Self::new(User::default_user("(superuser)"))
    }

    /// Returns `true` if the user has all permissions.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.status.load(Ordering::Relaxed) == UNRESTRICTED
    }

    pub fn is_deleted(&self) -> bool {
        self.status.load(Ordering::Relaxed) == DELETED
    }

    /// Returns the current version of the user.
    pub fn user(&self) -> Guard<Arc<User>> {
        self.user.load()
    }

    /// The fast permission check for a single-key command. `false` is not a denial: the full check
    /// must decide.
    #[inline]
    pub fn allows_key_fast(&self, command: usize, database: u16, key: &[u8]) -> bool {
        self.is_unrestricted() || self.user.load().allows_key_fast(command, database, key)
    }

    /// Replaces the user and returns the previous version.
    pub(super) fn replace_user(&self, user: User) -> Arc<User> {
        let status = status_of(&user);
        let previous = self.user.swap(Arc::new(user));
        self.status.store(status, Ordering::Release);
        previous
    }

    /// Permanently revokes all permissions.
    pub(super) fn mark_deleted(&self) {
        self.user.store(Arc::new(self.user.load().without_permissions()));
        self.status.store(DELETED, Ordering::Release);
    }
}

fn status_of(user: &User) -> u8 {
    if user.is_unrestricted() { UNRESTRICTED } else { RESTRICTED }
}
