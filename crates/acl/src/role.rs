//! Roles, from Valkey 9.2: named sets of selectors that several users can have.
//!
//! A role is a [`User`] that cannot log in. Its stored name starts with a prefix that no user name
//! can have, so one list carries both through files, reloads and the shared configuration. A user
//! has copies of the selectors of its roles, so that permission checks need no lookup.

use std::collections::HashMap;

use super::user::User;
use super::users::SetUserError;

const PREFIX: &[u8] = b"role ";

/// Returns the name under which a role is stored.
pub fn stored_name(name: &[u8]) -> Vec<u8> {
    [PREFIX, name].concat()
}

/// Reverses [`stored_name`]. Returns `None` for the name of a user.
pub fn plain_name(stored: &[u8]) -> Option<&[u8]> {
    stored.strip_prefix(PREFIX)
}

/// Fails unless the name can be written to a file and listed in the rule `role=`.
pub fn check_name(name: &[u8]) -> Result<(), SetUserError> {
    let is_valid = User::is_valid_name(name) && !name.is_empty() && !name.contains(&b',');
    if is_valid { Ok(()) } else { Err(SetUserError::RoleName) }
}

/// Calls [`User::resolve_roles`] for every user with the roles in the list, also after an error.
pub fn resolve_all(users: &mut [User]) -> Result<(), SetUserError> {
    let roles = users.iter().filter(|user| user.is_role());
    let roles: HashMap<_, _> = roles.map(|role| (role.name.clone(), role.clone())).collect();
    let mut result = Ok(());
    for user in users {
        result = result.and(user.resolve_roles(|name| roles.get(name)));
    }
    result
}
