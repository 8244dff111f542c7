//! The user registry and authentication.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use parking_lot::RwLock;
use tsubame_base::protocol::escape_arg;

use super::account::Account;
use super::log::AclLog;
use super::role;
use super::rule::{RuleContext, RuleError, UserDeclaration, merge_selector_args};
use super::user::User;

/// The name of the user that new connections start as.
pub const DEFAULT_USER: &str = "default";

/// An error in a command or a line of the configuration file that changes users or roles.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetUserError {
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    UnmatchedParenthesis(String),
    #[error("Error in ACL SETUSER modifier '{0}': {1}")]
    Rule(String, RuleError),
    #[error("Error loading ACL rule '{rule}' for the user named '{user}': {error}")]
    Declared { user: String, rule: String, error: RuleError },
    #[error("Error in ACL SETROLE modifier '{0}': {1}")]
    RoleRule(String, RuleError),
    #[error("Role names can't contain spaces, commas or null characters, or be empty")]
    RoleName,
    #[error("Cannot assign '{role}' to the user '{user}': the role does not exist")]
    NoSuchRole { user: String, role: String },
    #[error("Role '{0}' is assigned to one or more users. Remove it from them first.")]
    RoleInUse(String),
}

/// A user that a change has left disabled, or that may have lost permissions. Its clients must be
/// checked again.
#[derive(Debug, Clone)]
pub struct Revocation {
    pub user: Arc<User>,
}

/// The effects of ACL LOAD on connected clients.
#[derive(Debug, Default)]
pub struct ReloadOutcome {
    pub revocations: Vec<Revocation>,
    /// The names of the deleted users.
    pub deleted_users: Vec<Vec<u8>>,
}

type Accounts = BTreeMap<Vec<u8>, Arc<Account>>;

/// All users and roles of the server.
#[derive(Debug)]
pub struct Users {
    /// The accounts by name. Always contains the default user.
    accounts: RwLock<Accounts>,
    default_account: Arc<Account>,
    /// Whether new connections are authenticated automatically. Read once per connection.
    allows_anonymous: AtomicBool,
    /// The thread that is unparked after each change.
    watcher: OnceLock<Thread>,
    pub log: AclLog,
}

/// Builds the users that the configuration file declares.
pub fn declared_users(
    declared: &[UserDeclaration],
    context: RuleContext<'_>,
) -> Result<Vec<User>, SetUserError> {
    let parse = |UserDeclaration { name, rules }: &UserDeclaration| {
        let mut user = User::new(name, context);
        user.apply_all(rules, context).map_err(|(at, error)| {
            let (user, rule) = (escape_arg(name), escape_arg(&rules[at]));
            SetUserError::Declared { user, rule, error }
        })?;
        Ok(user)
    };
    declared.iter().map(parse).collect()
}

impl Users {
    /// Creates the registry. A default user in `users` overrides `requirepass`.
    pub fn new(users: Vec<User>, requirepass: &[u8]) -> Self {
        let mut default_user = User::default_user(DEFAULT_USER);
        default_user.set_password(requirepass);
        let default_account = Arc::new(Account::new(default_user));
        let name = DEFAULT_USER.as_bytes().to_vec();
        let accounts = RwLock::new([(name, default_account.clone())].into());
        let allows_anonymous = AtomicBool::new(false);
        let (watcher, log) = Default::default();
        let this = Self { accounts, default_account, allows_anonymous, watcher, log };
        this.replace_all(users, requirepass);
        this
    }

    // Authentication

    /// Returns `true` if clients need not authenticate, because the default user is enabled and
    /// `nopass`.
    #[inline]
    pub fn allows_anonymous(&self) -> bool {
        self.allows_anonymous.load(Ordering::Relaxed)
    }

    /// Returns `true` if the default user is `nopass`, in which case AUTH with only a password is
    /// an error.
    pub fn is_default_nopass(&self) -> bool {
        self.default_account.user().is_nopass()
    }

    /// Returns the account that a new connection starts with.
    pub fn default_account(&self) -> Arc<Account> {
        self.default_account.clone()
    }

    /// Returns the account if the user exists, is enabled and accepts the password.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<Arc<Account>> {
        let account = self.accounts.read().get(name).cloned()?;
        let is_accepted = account.user().accepts_password(password);
        is_accepted.then_some(account)
    }

    /// Returns the account of an enabled user without checking a password. The caller has verified
    /// the identity, for example by a client certificate.
    pub fn authenticate_trusted(&self, name: &[u8]) -> Option<Arc<Account>> {
        self.accounts.read().get(name).filter(|account| account.user().is_enabled()).cloned()
    }

    // Queries

    pub fn exists(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    pub fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        find(&self.accounts.read(), name).filter(|user| !user.is_role())
    }

    pub fn role(&self, name: &[u8]) -> Option<Arc<User>> {
        find(&self.accounts.read(), &role::stored_name(name))
    }

    /// Returns all users and roles, sorted by their stored names.
    pub fn all(&self) -> Vec<Arc<User>> {
        self.accounts.read().values().map(|account| account.user().clone()).collect()
    }

    // Updates

    /// Unparks `thread` after each later change of a user or a role. There is only one such thread.
    pub fn watch(&self, thread: Thread) {
        assert!(self.watcher.set(thread).is_ok(), "the users already have a watcher");
    }

    /// Implements CONFIG SET requirepass.
    pub fn set_default_password(&self, password: &[u8]) {
        let _accounts = self.accounts.write();
        let mut user = User::clone(&self.default_account.user());
        user.set_password(password);
        self.default_account.replace_user(user);
        self.finish_change();
    }

    /// Implements ACL SETUSER: applies the rules atomically, creating the user if necessary.
    pub fn set_user(
        &self,
        name: &[u8],
        rules: &[&[u8]],
        context: RuleContext<'_>,
    ) -> Result<Option<Revocation>, SetUserError> {
        // Hold the lock across the read and the write, so that concurrent changes are not lost.
        let mut accounts = self.accounts.write();
        let revocation = apply_rules(&mut accounts, name, rules, context)?;
        self.finish_change();
        Ok(revocation)
    }

    /// Implements ACL SETROLE, and updates the users of the role.
    pub fn set_role(
        &self,
        name: &[u8],
        rules: &[&[u8]],
        context: RuleContext<'_>,
    ) -> Result<Vec<Revocation>, SetUserError> {
        role::check_name(name)?;
        let mut accounts = self.accounts.write();
        apply_rules(&mut accounts, &role::stored_name(name), rules, context)?;
        let mut revocations = Vec::new();
        for account in accounts.values().filter(|it| it.user().roles().contains(name)) {
            let mut user = User::clone(&account.user());
            user.resolve_roles(|name| find(&accounts, name))?;
            revocations.extend(update_account(account, user));
        }
        self.finish_change();
        Ok(revocations)
    }

    /// Implements ACL DELROLE. Deletes nothing if a user has one of the roles. Returns the number
    /// of deleted roles.
    pub fn delete_roles(&self, names: &BTreeSet<Vec<u8>>) -> Result<usize, SetUserError> {
        let mut accounts = self.accounts.write();
        for user in accounts.values().map(|account| account.user()) {
            if let Some(name) = user.roles().intersection(names).next() {
                return Err(SetUserError::RoleInUse(escape_arg(name)));
            }
        }
        Ok(names.iter().filter_map(|name| accounts.remove(&role::stored_name(name))).count())
    }

    /// Implements ACL DELUSER. Returns `true` if the user was deleted. The default user cannot be
    /// deleted.
    pub fn delete(&self, name: &[u8]) -> bool {
        let mut accounts = self.accounts.write();
        if name == DEFAULT_USER.as_bytes() {
            return false;
        }
        let removed = accounts.remove(name);
        if let Some(account) = &removed {
            account.mark_deleted();
            self.finish_change();
        }
        removed.is_some()
    }

    /// Implements ACL LOAD: replaces all users. A default user that is missing from `users` is
    /// reset, with `requirepass` as its password. The caller has called [`role::resolve_all`].
    pub fn replace_all(&self, mut users: Vec<User>, requirepass: &[u8]) -> ReloadOutcome {
        if !users.iter().any(|user| user.name == DEFAULT_USER.as_bytes()) {
            let mut user = User::default_user(DEFAULT_USER);
            user.set_password(requirepass);
            users.push(user);
        }
        users.sort_by(|a, b| a.name.cmp(&b.name));
        let mut outcome = ReloadOutcome::default();
        let mut accounts = self.accounts.write();
        accounts.retain(|name, account| {
            let is_kept = next_version(&users, &account.user()).is_some();
            if !is_kept {
                account.mark_deleted();
                outcome.deleted_users.push(name.clone());
            }
            is_kept
        });
        for user in users {
            match accounts.get(&user.name) {
                Some(account) => outcome.revocations.extend(update_account(account, user)),
                None => {
                    accounts.insert(user.name.clone(), Arc::new(Account::new(user)));
                }
            }
        }
        self.finish_change();
        outcome
    }

    /// Rejects the logins that `users` would reject, but changes no permission, so that running
    /// scripts are not affected. `users` is sorted by name. Reports the users that it lacks.
    pub fn restrict_logins(&self, users: &[User]) -> ReloadOutcome {
        let (accounts, mut outcome) = (self.accounts.write(), ReloadOutcome::default());
        for (name, account) in accounts.iter() {
            let mut user = User::clone(&account.user());
            let new = next_version(users, &user);
            outcome.deleted_users.extend(new.is_none().then(|| name.clone()));
            user.restrict_login(new);
            account.replace_user(user);
        }
        self.finish_change();
        outcome
    }

    /// Recomputes `allows_anonymous`, and wakes the watcher. The caller holds the `accounts` lock,
    /// so both see the latest change.
    fn finish_change(&self) {
        let user = self.default_account.user();
        self.allows_anonymous.store(user.is_enabled() && user.is_nopass(), Ordering::Release);
        self.watcher.get().inspect(|thread| thread.unpark());
    }
}

fn find(accounts: &Accounts, stored_name: &[u8]) -> Option<Arc<User>> {
    accounts.get(stored_name).map(|account| account.user().clone())
}

/// Applies all rules or none to a user or a role, and creates it if necessary.
fn apply_rules(
    accounts: &mut Accounts,
    stored_name: &[u8],
    rules: &[&[u8]],
    context: RuleContext<'_>,
) -> Result<Option<Revocation>, SetUserError> {
    let rules = merge_selector_args(rules)
        .map_err(|at| SetUserError::UnmatchedParenthesis(escape_arg(rules[at])))?;
    let account = accounts.get(stored_name);
    let mut user = match account {
        Some(account) => User::clone(&account.user()),
        None => User::new(stored_name, context),
    };
    let to_error = if user.is_role() { SetUserError::RoleRule } else { SetUserError::Rule };
    user.apply_all(&rules, context)
        .map_err(|(at, error)| to_error(escape_arg(&rules[at]), error))?;
    user.resolve_roles(|name| find(accounts, name))?;
    if let Some(account) = account {
        return Ok(update_account(account, user));
    }
    accounts.insert(stored_name.to_vec(), Arc::new(Account::new(user)));
    Ok(None)
}

/// Finds `old` in a list that is sorted by name. Returns `None` if it has been deleted.
fn next_version<'a>(users: &'a [User], old: &User) -> Option<&'a User> {
    let new = &users[users.binary_search_by(|user| user.name.cmp(&old.name)).ok()?];
    (old.name == DEFAULT_USER.as_bytes() || !new.replaces(old)).then_some(new)
}

fn update_account(account: &Account, user: User) -> Option<Revocation> {
    let previous = account.replace_user(user);
    let user = account.user().clone();
    let loses_nothing = user.is_unrestricted() || user.permissions() == previous.permissions();
    (!user.is_enabled() || !loses_nothing).then_some(Revocation { user })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user::tests::rule_context;

    fn split_rules(rules: &str) -> Vec<&[u8]> {
        rules.split_ascii_whitespace().map(str::as_bytes).collect()
    }

    fn users(lines: &[(&str, &str)], requirepass: &str) -> Users {
        let declared = lines.iter().map(|(name, rules)| {
            UserDeclaration::parse(name.as_bytes(), &split_rules(rules), false)
                .expect("valid rules")
        });
        let declared: Vec<UserDeclaration> = declared.collect();
        let users = declared_users(&declared, rule_context()).expect("valid rules");
        Users::new(users, requirepass.as_bytes())
    }

    #[test]
    fn default_user_line_overrides_requirepass() {
        let all = "~* &* +@all";
        let authenticates =
            |users: &Users, password: &[u8]| users.authenticate(b"default", password).is_some();
        let open = users(&[], "");
        assert!(open.allows_anonymous() && open.is_default_nopass() && authenticates(&open, b"x"));
        let closed = users(&[], "pw");
        assert!(!closed.allows_anonymous() && authenticates(&closed, b"pw"));
        let opened = users(&[("default", &format!("on nopass {all}"))], "pw");
        assert!(opened.allows_anonymous());
        let other = users(&[("default", &format!("on >a {all}"))], "pw");
        assert!(
            !other.allows_anonymous()
                && authenticates(&other, b"a")
                && !authenticates(&other, b"pw")
        );
        let off = users(&[("default", "off")], "");
        assert!(!off.allows_anonymous() && !off.is_default_nopass() && !authenticates(&off, b""));
    }

    #[test]
    fn requirepass_replaces_all_default_user_passwords() {
        let users = users(&[("default", "on >a >b ~* &* +@all")], "");
        users.set_default_password(b"c");
        assert!(
            users.authenticate(b"default", b"a").is_none()
                && users.authenticate(b"default", b"c").is_some()
        );
        users.set_default_password(b"");
        assert!(users.allows_anonymous());
    }

    #[test]
    fn authenticated_account_sees_user_changes() {
        let users = users(&[("bob", "on >x ~* &* +@all"), ("eve", "off nopass")], "");
        assert!(
            users.authenticate(b"eve", b"").is_none()
                && users.authenticate(b"mallory", b"x").is_none()
        );
        let bob = users.authenticate(b"bob", b"x").expect("correct password");
        assert!(bob.is_unrestricted() && bob.allows_key_fast(0, 0, b"k"));
        let set = |rules: &str| {
            users.set_user(b"bob", &split_rules(rules), rule_context()).expect("valid rules")
        };
        assert!(set("-@all +get db=1").is_some());
        assert!(
            !bob.is_unrestricted()
                && !bob.allows_key_fast(0, 0, b"k")
                && bob.allows_key_fast(0, 1, b"k")
        );
        assert!(set("resetkeys ~app:* %R~read:*").is_some());
        assert!(
            bob.allows_key_fast(0, 1, b"app:1")
                && !bob.allows_key_fast(0, 1, b"k")
                && !bob.allows_key_fast(1, 1, b"app:1")
        );
        // The fast check requires both read and write access.
        assert!(!bob.allows_key_fast(0, 1, b"read:1"));
        assert!(set("resetchannels &a").is_some());
        assert!(set("resetpass >new").is_none() && set("off on").is_none());
        assert!(set("off").is_some());
        assert!(users.delete(b"bob") && !users.delete(b"bob") && !users.delete(b"default"));
        assert!(bob.is_deleted() && !bob.is_unrestricted() && !bob.allows_key_fast(0, 1, b"app:1"));
        // Recreating the user does not revive the old account.
        assert!(set("on nopass ~* +@all &*").is_none() && bob.is_deleted());
    }

    #[test]
    fn invalid_rule_changes_nothing() {
        let users = users(&[], "");
        let error = |name: &str, rules: &str| {
            users
                .set_user(name.as_bytes(), &split_rules(rules), rule_context())
                .unwrap_err()
                .to_string()
        };
        let expected = "Error in ACL SETUSER modifier 'blah': Syntax error";
        assert_eq!(error("default", "off >x blah"), expected);
        assert!(users.allows_anonymous());
        let expected = "Unmatched parenthesis in acl selector starting at '(+get'.";
        assert_eq!(error("bob", "on (+get ~a"), expected);
        assert!(!users.exists(b"bob"));
    }

    #[test]
    fn file_without_default_user_keeps_requirepass() {
        let users = users(&[("default", "off"), ("bob", "on"), ("eve", "on &*")], "pw");
        let new = |name: &str| User::new(name.as_bytes(), rule_context());
        let outcome = users.replace_all(vec![new("eve"), new("zed")], b"pw");
        assert_eq!(outcome.deleted_users, [b"bob"]);
        assert_eq!(outcome.revocations.len(), 1);
        assert!(users.authenticate(b"default", b"pw").is_some() && !users.allows_anonymous());
        let names: Vec<Vec<u8>> = users.all().iter().map(|user| user.name.clone()).collect();
        assert_eq!(names, [b"default".as_slice(), b"eve", b"zed"]);
    }
}
