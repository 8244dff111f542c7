//! An ACL user: credentials and permissions.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};
use tsubame_base::Identity;
use tsubame_base::protocol::escape_arg;

use super::access::{AccessRequest, Denial, KeyAccess};
use super::permissions::Permissions;
use super::role;
use super::rule::{RuleContext, RuleError};
use super::users::SetUserError;

/// The SHA-256 hash of a password. The password itself is not stored.
type PasswordHash = [u8; 32];

/// The start of the rule that replaces the roles of a user.
const ROLES_RULE: &[u8] = b"role=";

/// What a client has presented to log in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credential {
    Anonymous,
    Password(PasswordHash),
    /// A verified client certificate with the name of the user.
    Certificate,
}

impl Credential {
    pub fn password(password: &[u8]) -> Self {
        Self::Password(Sha256::digest(password).into())
    }
}

/// A user or a [role] with its compiled rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub name: Vec<u8>,
    /// Distinguishes a shared user from a deleted one of the same name. 0 if created locally.
    pub creation_id: u64,
    is_enabled: bool,
    is_nopass: bool,
    /// The flag `skip-sanitize-payload` of Redis. It has no effect: payloads are always validated.
    skips_sanitization: bool,
    hashes: Vec<PasswordHash>,
    /// Each selector is checked on its own. The first is the root selector, from the rules outside
    /// parentheses.
    selectors: Vec<Permissions>,
    roles: BTreeSet<Vec<u8>>,
    /// The number of selectors at the end of `selectors` that are copies from the roles.
    inherited_count: usize,
}

impl User {
    /// Creates a user like the initial default user: enabled, `nopass` and unrestricted.
    pub(super) fn default_user(name: &str) -> Self {
        let name = name.as_bytes().to_vec();
        let selectors = vec![Permissions::all()];
        Self {
            name,
            creation_id: 0,
            is_enabled: true,
            is_nopass: true,
            skips_sanitization: false,
            hashes: Vec::new(),
            roles: BTreeSet::new(),
            inherited_count: 0,
            selectors,
        }
    }

    /// Creates a disabled user that may run no command.
    pub fn new(name: &[u8], context: RuleContext<'_>) -> Self {
        Self {
            name: name.to_vec(),
            creation_id: 0,
            is_enabled: false,
            is_nopass: false,
            skips_sanitization: false,
            hashes: Vec::new(),
            roles: BTreeSet::new(),
            inherited_count: 0,
            selectors: vec![Permissions::new(context.all_channels)],
        }
    }

    /// Returns a nameless placeholder user without any permissions.
    pub fn deny_all() -> Arc<Self> {
        Arc::new(Self::default_user("").without_permissions())
    }

    /// Returns `true` if `name` has no whitespace or NUL, which could not be written to an ACL
    /// file.
    pub fn is_valid_name(name: &[u8]) -> bool {
        !name.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b))
    }

    /// Returns a disabled user with the same name and no permissions.
    pub(super) fn without_permissions(&self) -> Self {
        Self {
            name: self.name.clone(),
            creation_id: self.creation_id,
            is_enabled: false,
            is_nopass: false,
            skips_sanitization: false,
            hashes: Vec::new(),
            roles: BTreeSet::new(),
            inherited_count: 0,
            selectors: vec![Permissions::new(false)],
        }
    }

    /// Returns `true` if `old` has been deleted, and this user has then been created in its place.
    pub fn replaces(&self, old: &User) -> bool {
        self.creation_id != 0 && self.creation_id != old.creation_id
    }

    /// Removes the credentials that `new` does not accept. `None` stands for a deleted user.
    pub(super) fn restrict_login(&mut self, new: Option<&User>) {
        self.is_enabled &= new.is_some_and(User::is_enabled);
        match new.filter(|new| !new.is_nopass) {
            Some(new) if self.is_nopass => {
                (self.is_nopass, self.hashes) = (false, new.hashes.clone())
            }
            Some(new) => self.hashes.retain(|hash| new.hashes.contains(hash)),
            None => {}
        }
    }

    // Roles

    pub fn is_role(&self) -> bool {
        role::plain_name(&self.name).is_some()
    }

    /// Returns the first word of its line in a file.
    pub fn keyword(&self) -> &'static str {
        if self.is_role() { "role" } else { "user" }
    }

    /// Returns the name that commands and files use.
    pub fn plain_name(&self) -> &[u8] {
        role::plain_name(&self.name).unwrap_or(&self.name)
    }

    /// Returns the plain names of the user's roles.
    pub fn roles(&self) -> &BTreeSet<Vec<u8>> {
        &self.roles
    }

    /// Copies the selectors of the user's roles, which `find` looks up by stored name. A role
    /// that does not exist is removed from the user and reported.
    pub fn resolve_roles<R: Borrow<User>>(
        &mut self,
        find: impl Fn(&[u8]) -> Option<R>,
    ) -> Result<(), SetUserError> {
        self.remove_inherited();
        let mut result = Ok(());
        for name in std::mem::take(&mut self.roles) {
            let Some(found) = find(&role::stored_name(&name)) else {
                let (user, role) = (escape_arg(&self.name), escape_arg(&name));
                result = Err(SetUserError::NoSuchRole { user, role });
                continue;
            };
            let selectors = User::selectors(found.borrow());
            self.selectors.extend_from_slice(selectors);
            self.inherited_count += selectors.len();
            self.roles.insert(name);
        }
        result
    }

    fn remove_inherited(&mut self) {
        self.selectors.truncate(self.selectors().len());
        self.inherited_count = 0;
    }

    fn roles_rule(&self) -> Option<Vec<u8>> {
        let names = Vec::from_iter(self.roles.iter().map(Vec::as_slice));
        (!names.is_empty()).then(|| [ROLES_RULE, &names.join(&b',')].concat())
    }

    // Rules ---------------------------------------------------------------------------------------

    /// Applies rules in order. An error includes the index of its rule.
    pub(super) fn apply_all(
        &mut self,
        rules: &[Vec<u8>],
        context: RuleContext<'_>,
    ) -> Result<(), (usize, RuleError)> {
        let mut rules = rules.iter().enumerate();
        rules.try_for_each(|(at, rule)| self.apply(rule, context).map_err(|error| (at, error)))
    }

    /// Applies one rule. The roles have no effect until [`User::resolve_roles`] is called.
    pub(super) fn apply(&mut self, rule: &[u8], context: RuleContext<'_>) -> Result<(), RuleError> {
        self.remove_inherited();
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"clearselectors" => self.selectors.truncate(1),
            // A role has nothing but selectors.
            _ if self.is_role() && !rule.starts_with(b"(") => {
                self.selectors[0].apply(rule, context)?
            }
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"nopass" => self.set_password(b""),
            b"resetpass" => {
                self.is_nopass = false;
                self.hashes.clear();
            }
            b"reset" => {
                *self = Self { creation_id: self.creation_id, ..Self::new(&self.name, context) }
            }
            b"resetroles" => self.roles.clear(),
            lowercase if lowercase.starts_with(ROLES_RULE) => {
                let names = rule[ROLES_RULE.len()..].split(|byte| *byte == b',');
                names.clone().try_for_each(role::check_name).map_err(|_| RuleError::Syntax)?;
                self.roles = names.map(Vec::from).collect();
            }
            b"sanitize-payload" => self.skips_sanitization = false,
            b"skip-sanitize-payload" => self.skips_sanitization = true,
            _ => match rule {
                [b'>', password @ ..] => self.add_password(Sha256::digest(password).into()),
                [b'#', hash @ ..] => self.add_password(parse_hash(hash)?),
                [b'<', password @ ..] => self.remove_password(Sha256::digest(password).into())?,
                [b'!', hash @ ..] => self.remove_password(parse_hash(hash)?)?,
                [b'(', inner @ .., b')'] => {
                    let mut selector = Permissions::new(context.all_channels);
                    let tokens =
                        inner.split(u8::is_ascii_whitespace).filter(|token| !token.is_empty());
                    for token in tokens {
                        selector.apply(token, context)?;
                    }
                    self.selectors.push(selector);
                }
                _ => self.selectors[0].apply(rule, context)?,
            },
        }
        Ok(())
    }

    fn add_password(&mut self, hash: PasswordHash) {
        self.is_nopass = false;
        if !self.hashes.contains(&hash) {
            self.hashes.push(hash);
        }
    }

    fn remove_password(&mut self, hash: PasswordHash) -> Result<(), RuleError> {
        let at = self.hashes.iter().position(|stored| *stored == hash);
        self.hashes.remove(at.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    /// Replaces all passwords with `password`. An empty password sets `nopass`.
    pub(super) fn set_password(&mut self, password: &[u8]) {
        self.hashes.clear();
        self.is_nopass = password.is_empty();
        if !password.is_empty() {
            self.add_password(Sha256::digest(password).into());
        }
    }

    // Permission checks

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub fn is_nopass(&self) -> bool {
        self.is_nopass
    }

    /// Returns `true` if the user is enabled and accepts `password`.
    pub fn accepts_password(&self, password: &[u8]) -> bool {
        self.accepts(Credential::password(password))
    }

    /// Returns `true` if a client can log in as this user with `credential`.
    pub fn accepts(&self, credential: Credential) -> bool {
        let is_known = match credential {
            Credential::Anonymous => false,
            // Compare all hashes in constant time, so that timing reveals nothing about a password.
            Credential::Password(hash) => {
                self.hashes.iter().fold(Choice::from(0), |known, it| known | it.ct_eq(&hash)).into()
            }
            Credential::Certificate => true,
        };
        self.is_enabled && (self.is_nopass || is_known)
    }

    /// Returns `true` if the user has all permissions.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.selectors.iter().any(Permissions::is_unrestricted)
    }

    /// Checks that at least one selector allows the whole request.
    pub fn check(&self, request: &AccessRequest<'_>) -> Result<(), Denial> {
        let mut worst = None;
        for selector in &self.selectors {
            match selector.check(request) {
                Ok(()) => return Ok(()),
                Err(denial) => worst = worst.max(Some(denial)),
            }
        }
        worst.map_or(Ok(()), Err)
    }

    /// The fast permission check for a single-key command. `false` is not a denial: [`Self::check`]
    /// must decide.
    #[inline]
    pub(super) fn allows_key_fast(&self, command: usize, database: u16, key: &[u8]) -> bool {
        self.selectors.iter().any(|selector| selector.allows_read_write(command, database, key))
    }

    /// Returns the database of a user whose selectors allow exactly one.
    pub fn only_database(&self) -> Option<u32> {
        // A user or a role can have an empty root selector, which allows all databases.
        let used = self.selectors.iter().filter(|it| it.describe_commands() != b"-@all");
        let sets: Option<Vec<_>> = used.map(|it| it.databases()).collect();
        let mut numbers = sets?.into_iter().flatten().copied();
        numbers.next().filter(|first| numbers.all(|number| number == *first))
    }

    /// Returns `true` if one selector allows both the request and reading any key, as SORT with BY
    /// or GET requires.
    pub fn allows_with_all_keys_readable(&self, request: &AccessRequest<'_>) -> bool {
        let mut selectors = self.selectors.iter();
        selectors.any(|selector| selector.can_read_all_keys() && selector.check(request).is_ok())
    }

    /// Returns `true` if one selector allows both the request and every key that starts with the
    /// name of an item of `prefixes`, as a search index requires.
    pub fn allows_with_prefixes(
        &self,
        request: &AccessRequest<'_>,
        prefixes: &[KeyAccess<'_>],
    ) -> bool {
        self.selectors.iter().any(|selector| {
            prefixes.iter().all(|it| selector.allows_prefix(it)) && selector.check(request).is_ok()
        })
    }

    /// Returns `true` if one selector allows both the request and reading every key that matches
    /// one of the glob `patterns`, as a change feed requires.
    pub fn allows_with_patterns(&self, request: &AccessRequest<'_>, patterns: &[&[u8]]) -> bool {
        self.selectors.iter().any(|selector| {
            patterns.iter().all(|it| selector.allows_reading_matches(it))
                && selector.check(request).is_ok()
        })
    }

    /// Returns `true` if the user may subscribe to the channel or pattern.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    /// Returns all selectors, including those of roles.
    pub(super) fn permissions(&self) -> &[Permissions] {
        &self.selectors
    }

    // Formatting

    /// Returns the flags that ACL GETUSER reports.
    pub fn flags(&self, identity: Identity) -> impl Iterator<Item = &'static str> {
        let nopass = self.is_nopass.then_some("nopass");
        let payload =
            if self.skips_sanitization { "skip-sanitize-payload" } else { "sanitize-payload" };
        let payload = identity.is_redis().then_some(payload);
        let state = if self.is_enabled { "on" } else { "off" };
        [state].into_iter().chain(nopass).chain(payload).filter(|_| !self.is_role())
    }

    /// Returns the password hashes in hexadecimal.
    pub fn passwords(&self) -> impl ExactSizeIterator<Item = String> {
        self.hashes.iter().map(hex::encode)
    }

    /// Returns the root selector, followed by the additional selectors. Omits those of roles.
    pub fn selectors(&self) -> &[Permissions] {
        &self.selectors[..self.selectors.len() - self.inherited_count]
    }

    /// Returns the creation ID and the rules of this user, one per line. Omits repeated selectors.
    pub fn to_lines(&self) -> Vec<u8> {
        let mut lines = vec![self.creation_id.to_string().into_bytes()];
        lines.extend(self.flags(self.stored_identity()).map(Vec::from));
        lines.extend(self.passwords().map(|hash| format!("#{hash}").into_bytes()));
        lines.extend(self.selectors[0].serialize().split(|byte| *byte == b' ').map(Vec::from));
        for selector in &self.selectors()[1..] {
            let line = [b"(".as_slice(), &selector.serialize(), b")"].concat();
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        lines.extend(self.roles_rule());
        lines.join(&b'\n')
    }

    /// Reverses [`User::to_lines`].
    pub fn from_lines(
        name: &[u8],
        lines: &[u8],
        context: RuleContext<'_>,
    ) -> Result<Self, RuleError> {
        let mut lines = lines.split(|byte| *byte == b'\n');
        let id = lines.next().and_then(|line| str::from_utf8(line).ok()?.parse().ok());
        let mut user =
            Self { creation_id: id.ok_or(RuleError::Syntax)?, ..Self::new(name, context) };
        lines.try_for_each(|rule| user.apply(rule, context))?;
        Ok(user)
    }

    /// Formats the name and rules for ACL LIST.
    pub fn describe(&self, identity: Identity) -> Vec<u8> {
        self.format_with(identity, Permissions::describe)
    }

    /// Formats the name and rules for a file.
    pub fn serialize(&self) -> Vec<u8> {
        self.format_with(self.stored_identity(), Permissions::serialize)
    }

    /// Returns the identity whose flags are stored. The default flag of Redis is implied, and
    /// Valkey ignores the other one.
    fn stored_identity(&self) -> Identity {
        if self.skips_sanitization { Identity::Redis } else { Identity::Valkey }
    }

    fn format_with(&self, identity: Identity, format: fn(&Permissions) -> Vec<u8>) -> Vec<u8> {
        let mut tokens = vec![self.plain_name().to_vec()];
        tokens.extend(self.flags(identity).map(|flag| flag.as_bytes().to_vec()));
        tokens.extend(self.passwords().map(|hash| format!("#{hash}").into_bytes()));
        for (index, selector) in self.selectors().iter().enumerate() {
            let rules = format(selector);
            tokens.push(if index == 0 { rules } else { [b"(".as_slice(), &rules, b")"].concat() });
        }
        tokens.extend(self.roles_rule());
        tokens.join(&b' ')
    }
}

fn parse_hash(text: &[u8]) -> Result<PasswordHash, RuleError> {
    // As in Valkey, uppercase digits are rejected.
    if text.iter().any(u8::is_ascii_uppercase) {
        return Err(RuleError::BadHash);
    }
    hex::FromHex::from_hex(text).map_err(|_| RuleError::BadHash)
}

#[cfg(test)]
pub(super) mod tests;
