//! Decides which key names a user is shown, in the replies and push messages that name keys which
//! the request did not.

use std::sync::Arc;

use super::account::Account;
use super::permissions::Permissions;
use super::user::User;

/// The key names that one command may show to one user: those of the keys that the user may read.
#[derive(Debug, Clone)]
pub struct KeyFilter {
    /// The user and the ID of the command. `None` if every name is shown.
    restriction: Option<(Arc<User>, usize)>,
}

impl KeyFilter {
    /// Shows every name.
    pub const ALL: Self = Self { restriction: None };

    /// Returns the filter for the present rules of a user. Without an account, it shows nothing.
    pub fn new(account: Option<&Account>, command: usize) -> Self {
        if account.is_some_and(Account::is_unrestricted) {
            return Self::ALL;
        }
        let user = account.map_or_else(User::deny_all, |account| account.user().clone());
        let filter = Self { restriction: Some((user, command)) };
        let reads_all = |it: &Permissions| it.can_read_all_keys() && it.databases().is_none();
        if filter.accepts(reads_all) { Self::ALL } else { filter }
    }

    /// Returns `true` if no name of any database is hidden.
    pub fn shows_all(&self) -> bool {
        self.restriction.is_none()
    }

    /// Returns `true` if the name of a key in the database `db` may be shown.
    #[inline(always)]
    pub fn shows(&self, db: u16, name: &[u8]) -> bool {
        match self.restriction {
            None => true,
            Some(_) => self.accepts(|it| it.allows_database(db) && it.can_read_key(name)),
        }
    }

    /// Like [`KeyFilter::shows`], for a name that belongs to no particular database.
    pub fn shows_name(&self, name: &[u8]) -> bool {
        self.accepts(|it| it.can_read_key(name))
    }

    #[inline(never)]
    fn accepts(&self, allows: impl Fn(&Permissions) -> bool) -> bool {
        self.restriction.as_ref().is_none_or(|(user, command)| {
            user.permissions().iter().any(|it| it.applies_to_names(*command) && allows(it))
        })
    }
}
