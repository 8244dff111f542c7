//! Replication IDs, which decide whether a partial resynchronization is possible.
//!
//! A *replication ID* identifies a history of writes. A replica uses its primary's ID. A promoted
//! replica generates a new ID and remembers the old one, which stays valid up to the offset of the
//! promotion.

use std::fmt;

use rand::Rng;
use tsubame_cluster::TermStart;

/// A replication ID: 40 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ReplId([u8; 40]);

impl ReplId {
    /// The all-zero ID, which identifies no history.
    pub const NONE: Self = Self([b'0'; 40]);

    pub fn random() -> Self {
        let mut rng = rand::rng();
        Self([(); 40].map(|()| b"0123456789abcdef"[rng.random_range(0..16)]))
    }

    pub fn parse(text: &[u8]) -> Option<Self> {
        let digits = <[u8; 40]>::try_from(text).ok()?;
        digits.iter().all(u8::is_ascii_hexdigit).then_some(Self(digits))
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("hexadecimal digits")
    }
}

impl Default for ReplId {
    fn default() -> Self {
        Self::NONE
    }
}

impl fmt::Display for ReplId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ReplId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The current and the previous replication ID (`replid` and `replid2` in Redis).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplHistory {
    pub id: ReplId,
    /// The previous ID, and the offset up to which it is valid.
    pub previous: Option<(ReplId, u64)>,
}

impl Default for ReplHistory {
    fn default() -> Self {
        Self { id: ReplId::random(), previous: None }
    }
}

impl ReplHistory {
    /// Starts a new history at `offset`, after a promotion. `term` is that of strong consistency.
    pub fn branch(&mut self, offset: u64, term: Option<u64>) {
        self.previous = Some((self.id, offset));
        let id = term.map(|term| TermStart { term, offset }.to_id(rand::random()));
        self.id = id.and_then(|id| ReplId::parse(id.as_bytes())).unwrap_or_else(ReplId::random);
    }

    /// Switches to the primary's new ID at `offset`.
    pub fn switch_id(&mut self, id: ReplId, offset: u64) {
        if id != self.id {
            self.previous = Some((std::mem::replace(&mut self.id, id), offset));
        }
    }

    /// Starts a new history for a restarted primary whose data is at `offset` of the history `id`.
    pub fn resume(&mut self, id: ReplId, offset: u64) {
        *self = Self { id: ReplId::random(), previous: Some((id, offset)) };
    }

    /// Adopts the primary's ID after its data has been copied.
    pub fn adopt(&mut self, id: ReplId) {
        *self = Self { id, previous: None };
    }

    /// Returns `true` if the history `id` up to `offset` matches this server's history.
    pub fn covers(&self, id: &[u8], offset: u64) -> bool {
        let is = |known: &ReplId| known.as_str().as_bytes().eq_ignore_ascii_case(id);
        is(&self.id) || self.previous.as_ref().is_some_and(|(old, end)| is(old) && offset <= *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_id_is_valid_up_to_the_promotion_offset() {
        let mut history = ReplHistory::default();
        let old = history.id;
        history.branch(100, Some(7));
        let new = history.id;
        assert_eq!(TermStart::from_id(new.as_str()), Some(TermStart { term: 7, offset: 100 }));
        assert!(history.covers(old.as_str().as_bytes(), 100));
        assert!(!history.covers(old.as_str().as_bytes(), 101));
        assert!(history.covers(new.as_str().as_bytes(), 200));
        assert!(!history.covers(ReplId::NONE.as_str().as_bytes(), 0));
        history.switch_id(new, 300);
        assert_eq!(history.previous, Some((old, 100)), "switching to the same ID changes nothing");
        history.switch_id(old, 300);
        assert_eq!(history, ReplHistory { id: old, previous: Some((new, 300)) });
    }

    #[test]
    fn ids_are_40_hex_digits() {
        assert!(ReplId::parse(b"?").is_none());
        assert!(ReplId::parse(&[b'g'; 40]).is_none());
        let id = ReplId::random();
        assert_eq!(ReplId::parse(id.as_str().as_bytes()), Some(id));
    }
}
