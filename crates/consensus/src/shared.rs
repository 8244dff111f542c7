//! The part of the metadata that holds the shared configuration. The server defines what the names
//! and values mean; see `docs/internals/shared-configuration.md`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

use crate::env;

/// The limit for the names and values of one section. The metadata is sent and saved as a whole.
pub const SHARED_BYTES_MAX: usize = 1 << 20;

/// The number of recent changes whose request IDs are kept.
const REQUESTS_MAX: usize = 64;

/// A kind of configuration that is shared as a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Section {
    Users,
    Functions,
    Settings,
}

/// The values of a section, by name.
pub type Entries = BTreeMap<Blob, Blob>;

/// A byte string that is cheap to clone. It is Base64 in JSON, and never appears in a log.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Blob(Arc<[u8]>);

/// The users, functions and settings that all nodes use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedConfig {
    /// The number of changes so far.
    pub version: u64,
    sections: BTreeMap<Section, Entries>,
    /// The request IDs of the last changes, the newest first.
    requests: VecDeque<u64>,
}

/// A change to one section. It has no effect on any other version than the one that it names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedChange {
    version: u64,
    request: u64,
    section: Section,
    /// The entries to set or remove. `None` ends the sharing of the section.
    differences: Option<Vec<(Blob, Option<Blob>)>>,
}

impl Section {
    pub const ALL: [Self; 3] = [Self::Users, Self::Functions, Self::Settings];

    pub fn name(self) -> &'static str {
        match self {
            Self::Users => "users",
            Self::Functions => "functions",
            Self::Settings => "settings",
        }
    }
}

impl SharedConfig {
    /// Returns `None` if the section is not shared.
    pub fn get(&self, section: Section) -> Option<&Entries> {
        self.sections.get(&section)
    }

    pub fn has_setting(&self, name: &str) -> bool {
        self.get(Section::Settings).is_some_and(|it| it.contains_key(name.as_bytes()))
    }

    /// Returns `true` if nothing is shared now.
    pub fn is_empty(&self) -> bool {
        self.sections.is_empty()
    }

    /// Returns `true` if anything has ever been shared. The Raft logs may still contain it.
    pub fn has_been_used(&self) -> bool {
        self.version > 0
    }

    /// Identifies the contents. The version alone can repeat after `RESET-VOTERS`.
    pub(crate) fn id(&self) -> (u64, Option<u64>) {
        (self.version, self.requests.front().copied())
    }

    /// Returns the change that gives a section new entries, or `None` if they are too large.
    pub(crate) fn change(&self, section: Section, new: Option<&Entries>) -> Option<SharedChange> {
        let sizes = new.into_iter().flatten().map(|(name, value)| name.len() + value.len());
        if sizes.sum::<usize>() > SHARED_BYTES_MAX {
            return None;
        }
        let empty = Entries::new();
        let old = self.get(section).unwrap_or(&empty);
        let differences = new.map(|new| {
            let names = old.keys().filter(|name| !new.contains_key(*name)).chain(new.keys());
            let changed = names.filter(|name| old.get(*name) != new.get(*name));
            changed.map(|name| (name.clone(), new.get(name).cloned())).collect()
        });
        Some(SharedChange { version: self.version, request: env::random(), section, differences })
    }

    /// Returns `None` if the change has no effect.
    pub(crate) fn apply(&mut self, change: SharedChange) -> Option<()> {
        self.version = self.version.checked_add(1).filter(|_| change.version == self.version)?;
        self.requests.truncate(REQUESTS_MAX - 1);
        self.requests.push_front(change.request);
        let Some(differences) = change.differences else {
            self.sections.remove(&change.section);
            return Some(());
        };
        let entries = self.sections.entry(change.section).or_default();
        for (name, value) in differences {
            match value {
                Some(value) => entries.insert(name, value),
                None => entries.remove(&name),
            };
        }
        Some(())
    }

    /// Returns whether `change` has taken effect, or `None` if this state does not tell.
    pub(crate) fn includes(&self, change: &SharedChange) -> Option<bool> {
        let age = self.version.checked_sub(change.version)?.checked_sub(1)?;
        Some(*self.requests.get(usize::try_from(age).ok()?)? == change.request)
    }
}

impl Blob {
    pub fn new(bytes: impl AsRef<[u8]>) -> Self {
        Self(bytes.as_ref().into())
    }
}

impl std::ops::Deref for Blob {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl std::borrow::Borrow<[u8]> for Blob {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.len())
    }
}

impl From<Blob> for String {
    fn from(blob: Blob) -> Self {
        BASE64_STANDARD.encode(blob.0)
    }
}

impl TryFrom<String> for Blob {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_users(shared: &SharedConfig, names: &[&str]) -> SharedChange {
        let entries = names.iter().map(|name| (Blob::new(name), Blob::new("on"))).collect();
        shared.change(Section::Users, Some(&entries)).unwrap()
    }

    #[test]
    fn repeated_proposal_does_not_restore_a_deleted_entry() {
        let mut shared = SharedConfig::default();
        let create = set_users(&shared, &["alice"]);
        shared.apply(create.clone()).unwrap();
        shared.apply(set_users(&shared, &[])).unwrap();
        assert_eq!(shared.apply(create), None);
        assert_eq!(shared.get(Section::Users), Some(&Entries::new()));
    }

    #[test]
    fn request_ids_distinguish_a_conflict_from_a_lost_response() {
        let mut shared = SharedConfig::default();
        let [winner, loser] = [(); 2].map(|()| set_users(&shared, &["alice"]));
        assert_eq!(shared.includes(&winner), None);
        shared.apply(winner.clone()).unwrap();
        for _ in 0..REQUESTS_MAX {
            assert_eq!(shared.includes(&winner), Some(true));
            assert_eq!(shared.includes(&loser), Some(false));
            shared.apply(set_users(&shared, &[])).unwrap();
        }
        assert_eq!(shared.includes(&winner), None);
    }
}
