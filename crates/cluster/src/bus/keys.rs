//! The keys that authenticate a node: its secrets, and those derived from its passwords.

use std::num::NonZeroU32;

use ring::{hmac, pbkdf2};

use crate::state::{Admission, Proof};

/// A node has keys for at most this many current passwords.
pub const PASSWORDS_MAX: usize = 8;
/// A node keeps the keys of at most this many removed passwords.
pub const RETIRED_PASSWORDS_MAX: usize = 4;

pub(super) const TAG_BYTES: usize = 32;
/// One tag for each of the two secrets, and for each password.
pub(super) const TAGS_MAX: usize = 2 + PASSWORDS_MAX + RETIRED_PASSWORDS_MAX;

/// Differs from the prefix of a record, so that the answer to a challenge is never its tag.
const PROOF_PREFIX: &[u8] = b"TSBLINK1";

/// All versions must agree on the salt and the iterations.
const SALT: &[u8] = b"tsubame cluster bus 1";
const ITERATIONS: NonZeroU32 = NonZeroU32::new(250_000).expect("it is not zero");

/// The key for one password.
#[derive(Clone)]
pub struct PasswordKey(hmac::Key);

impl PasswordKey {
    /// Takes the hash as `ACL LIST` shows it. This is slow on purpose, so no worker may call it.
    pub fn derive(password_hash: &str) -> Self {
        let (mut key, secret) = ([0; 32], password_hash.as_bytes());
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, SALT, secret, &mut key);
        Self(hmac::Key::new(hmac::HMAC_SHA256, &key))
    }
}

/// The keys of this node, and whether peers must prove that they have one.
#[derive(Default)]
pub struct AuthPolicy {
    /// The current keys, followed by the retired ones.
    keys: Vec<hmac::Key>,
    retired_count: usize,
    is_required: bool,
    admission: Admission,
}

impl AuthPolicy {
    /// Empty secrets are ignored. Without any secret, authentication is off.
    pub fn new(secrets: [&[u8]; 2], is_required: bool) -> Self {
        let secrets = secrets.into_iter().filter(|secret| !secret.is_empty());
        let keys: Vec<_> = secrets.map(|key| hmac::Key::new(hmac::HMAC_SHA256, key)).collect();
        Self { is_required: is_required && !keys.is_empty(), keys, ..Self::default() }
    }

    /// Adds the keys of passwords to those of the secrets.
    pub fn with_passwords<'a>(
        mut self,
        current: impl Iterator<Item = &'a PasswordKey>,
        retired: impl Iterator<Item = &'a PasswordKey>,
        admission: Admission,
    ) -> Self {
        self.keys.extend(current.take(PASSWORDS_MAX).map(|key| key.0.clone()));
        let current_count = self.keys.len();
        self.keys.extend(retired.take(RETIRED_PASSWORDS_MAX).map(|key| key.0.clone()));
        Self { retired_count: self.keys.len() - current_count, admission, ..self }
    }

    /// Returns `true` if this node can authenticate connections.
    pub fn is_enabled(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Returns `true` if this node rejects all connections without `cluster-bus-secret`.
    pub fn is_required(&self) -> bool {
        self.is_required
    }

    pub fn admission(&self) -> Admission {
        self.admission
    }

    /// Answers the challenge of a node on another kind of connection, with a tag for each key.
    pub fn prove(&self, challenge: &[u8]) -> Vec<u8> {
        let mut proof = Vec::new();
        self.sign(&[PROOF_PREFIX, challenge].concat(), &mut proof);
        proof
    }

    /// Returns `true` if `proof` answers `challenge` with one of the keys.
    pub fn accepts(&self, challenge: &[u8], proof: &[u8]) -> bool {
        has_valid_tag(&self.keys, &[PROOF_PREFIX, challenge].concat(), proof)
    }

    /// Returns the number of all tags that [`Self::sign`] appends, and that of the retired ones.
    pub(super) fn tag_counts(&self) -> (usize, usize) {
        (self.keys.len(), self.retired_count)
    }

    pub(super) fn sign(&self, input: &[u8], out: &mut Vec<u8>) {
        self.keys.iter().for_each(|key| out.extend_from_slice(hmac::sign(key, input).as_ref()));
    }

    /// Checks the tags of a peer, of which the last `retired_count` are those of retired keys.
    pub(super) fn verify(&self, input: &[u8], tags: &[u8], retired_count: usize) -> Proof {
        let own = &self.keys[..self.keys.len() - self.retired_count];
        let theirs = &tags[..tags.len() - retired_count * TAG_BYTES];
        let Admission { needs_password, generation } = self.admission;
        if has_valid_tag(own, input, theirs) {
            Proof::Current { generation }
        } else if !has_valid_tag(&self.keys, input, tags) {
            Proof::None
        } else if own.is_empty() && theirs.is_empty() && !needs_password {
            // Both nodes have removed their last password.
            Proof::Current { generation }
        } else {
            Proof::Retired
        }
    }
}

/// Returns a text that identifies a secret, and from which no key follows. It is empty for no secret.
pub fn fingerprint(secret: &[u8]) -> String {
    let tag = AuthPolicy::new([secret, b""], false).prove(b"fingerprint");
    tag.first_chunk()
        .map_or_else(String::new, |it| format!("(hidden:{:016x})", u64::from_be_bytes(*it)))
}

fn has_valid_tag(keys: &[hmac::Key], input: &[u8], tags: &[u8]) -> bool {
    // `hmac::verify` compares in constant time.
    let is_valid = |tag| keys.iter().any(|key| hmac::verify(key, input, tag).is_ok());
    tags.chunks(TAG_BYTES).take(TAGS_MAX).any(is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_current_only_if_the_key_is_current_on_both_sides() {
        let [old, new, other] = ["old", "new", "other"].map(PasswordKey::derive);
        let policy = |current: Option<&PasswordKey>, retired: Option<&PasswordKey>| {
            let admission = Admission { needs_password: current.is_some(), generation: 7 };
            AuthPolicy::default().with_passwords(
                current.into_iter(),
                retired.into_iter(),
                admission,
            )
        };
        let check = |sender: &AuthPolicy, receiver: &AuthPolicy| {
            let mut tags = Vec::new();
            sender.sign(b"input", &mut tags);
            receiver.verify(b"input", &tags, sender.tag_counts().1)
        };
        let (before, after) = (policy(Some(&old), None), policy(Some(&new), Some(&old)));
        let (reverted, removed) = (policy(Some(&old), Some(&new)), policy(None, Some(&old)));
        let current = Proof::Current { generation: 7 };
        assert_eq!(check(&after, &after), current);
        assert_eq!(check(&removed, &removed), current);
        for (a, b) in [(&before, &after), (&reverted, &after), (&before, &removed)] {
            assert_eq!([check(a, b), check(b, a)], [Proof::Retired; 2]);
        }
        assert_eq!(check(&policy(Some(&other), None), &after), Proof::None);
    }
}
