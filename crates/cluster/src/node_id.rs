//! The 40-character IDs of nodes and shards.

use std::fmt;

use rand::Rng;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A node ID or shard ID: always 40 lowercase letters or digits.
///
/// Generated IDs are hexadecimal. As in Valkey, the wider set is accepted from peers and operators.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId([u8; NodeId::LEN]);

impl NodeId {
    pub const LEN: usize = 40;

    /// Parses an ID. Returns `None` unless `text` is 40 lowercase letters or digits.
    pub fn parse(text: &[u8]) -> Option<NodeId> {
        let bytes: [u8; Self::LEN] = text.try_into().ok()?;
        let valid = bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        valid.then_some(NodeId(bytes))
    }

    /// Generates a random hexadecimal ID.
    pub fn random(rng: &mut impl Rng) -> NodeId {
        NodeId(std::array::from_fn(|_| b"0123456789abcdef"[rng.random_range(0..16)]))
    }

    pub fn as_bytes(&self) -> &[u8; Self::LEN] {
        &self.0
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("node IDs are ASCII")
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        NodeId::parse(text.as_bytes()).ok_or_else(|| de::Error::custom("invalid node ID"))
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn id_must_be_forty_lowercase_letters_or_digits() {
        assert!(NodeId::parse(&[b'z'; 40]).is_some());
        assert!(NodeId::parse(&[b'Z'; 40]).is_none());
        assert!(NodeId::parse(&[0; 40]).is_none());
        assert!(NodeId::parse(&[b'a'; 39]).is_none());
        assert!(NodeId::parse(&[b'a'; 41]).is_none());
    }

    #[test]
    fn random_id_round_trips() {
        let id = NodeId::random(&mut StdRng::seed_from_u64(7));
        assert_eq!(NodeId::parse(id.as_str().as_bytes()), Some(id));
    }
}
