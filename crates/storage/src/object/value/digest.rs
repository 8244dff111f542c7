//! The digest of `DEBUG DIGEST`: a hash that is equal for equal data.
//!
//! For the built-in types it matches the digest of Valkey and Redis, so a dataset can be compared
//! with the server that it was copied from.

use sha1::{Digest as _, Sha1};
use tsubame_types::listpack::Value;
use tsubame_types::node_tiering::NodeError;
use tsubame_types::stream::{IdmpLimits, Stream, StreamPart};

use super::TypeDescriptor;
use crate::object::{KeyRef, Obj, ValueRef};

/// A SHA-1 digest under construction.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 20]);

impl Digest {
    /// XORs the hash of `part` into the digest. The order of calls does not matter.
    pub fn xor(&mut self, part: &[u8]) {
        let hash: [u8; 20] = Sha1::digest(part).into();
        self.0.iter_mut().zip(hash).for_each(|(a, b)| *a ^= b);
    }

    /// Mixes `part` into the digest. The order of calls matters.
    pub fn mix(&mut self, part: &[u8]) {
        self.xor(part);
        self.0 = Sha1::digest(self.0).into();
    }

    /// Like [`Digest::mix`], for the concatenation of what `write` passes to its argument.
    pub fn mix_parts(&mut self, write: impl FnOnce(&mut dyn FnMut(&[u8]))) {
        let mut hasher = Sha1::new();
        write(&mut |part| hasher.update(part));
        self.0.iter_mut().zip(hasher.finalize()).for_each(|(a, b)| *a ^= b);
        self.0 = Sha1::digest(self.0).into();
    }

    /// Adds a name-value pair. The order of pairs does not matter.
    pub fn xor_pair(&mut self, name: &[u8], value: &[u8]) {
        let mut pair = Self::default();
        pair.mix(name);
        pair.mix(value);
        self.xor(&pair.0);
    }

    /// Mixes in the type of a value. Extension types share one tag, so their name follows it.
    pub fn mix_type(&mut self, descriptor: &TypeDescriptor) {
        self.mix(&descriptor.digest_tag.to_be_bytes());
        if descriptor.is_extension() {
            self.mix(descriptor.name.as_bytes());
        }
    }

    /// Returns the digest of a resident value. Unlike `DEBUG DIGEST`, it covers consumer groups and
    /// the expiry times of elements. It omits what expires by `cutoff_ms`. Cold nodes are read with
    /// blocking calls.
    pub fn of_contents(found: KeyRef<'_>, cutoff_ms: u64) -> Result<Self, NodeError> {
        let mut digest = Self::of_type(found.kind().descriptor());
        digest.add_contents(found, cutoff_ms).map(|()| digest)
    }

    pub(crate) fn of_type(descriptor: &TypeDescriptor) -> Self {
        let mut digest = Self::default();
        digest.mix_type(descriptor);
        digest
    }

    /// Adding the consecutive parts of a collection gives the same result as adding all of it.
    pub(crate) fn add_contents(
        &mut self,
        found: KeyRef<'_>,
        cutoff_ms: u64,
    ) -> Result<(), NodeError> {
        match found.value() {
            ValueRef::Int(int) => self.mix(itoa::Buffer::new().format(int).as_bytes()),
            ValueRef::Bytes(bytes) => self.mix(bytes),
            ValueRef::Obj(obj) => obj.digest_with_cold_nodes(self, cutoff_ms)?,
        }
        match found.obj() {
            Some(Obj::Stream(stream)) => add_stream_state(self, stream, cutoff_ms),
            Some(Obj::Hash(hash)) => {
                hash.iter_all().for_each(|(name, _, at)| self.add_expiry(name, at, cutoff_ms));
            }
            Some(Obj::Set(set)) if set.is_volatile() => {
                set.entries().for_each(|(member, at)| self.add_expiry(member, at, cutoff_ms));
            }
            _ => {}
        }
        Ok(())
    }

    fn add_expiry(&mut self, name: Value<'_>, expires_at_ms: Option<u64>, cutoff_ms: u64) {
        if let Some(at) = expires_at_ms.filter(|at| *at > cutoff_ms) {
            self.xor(&[&at.to_be_bytes(), name.bytes(&mut itoa::Buffer::new())].concat());
        }
    }
}

/// Adds all but the entries of a stream and what commands cannot always set: the times of its
/// consumers, and its highest deleted ID.
fn add_stream_state(digest: &mut Digest, stream: &Stream, now_ms: u64) {
    let (mut group, mut cutoff_ms) = (Vec::new(), 0);
    stream.for_each_part(|part| {
        let text = match part {
            StreamPart::Metadata(it, _) => {
                format!("{:?}", (it.last_id, it.entries_added))
            }
            StreamPart::Group { name, last_id, entries_read, .. } => {
                name.clone_into(&mut group);
                format!("{:?}", (name, last_id, entries_read.filter(|read| *read >= 0)))
            }
            StreamPart::Consumer { name: name @ [_, ..], .. } => format!("{:?}", (&group, name)),
            StreamPart::Pending(id, at_ms, count, owner) => {
                format!("{:?}", (&group, id, at_ms, count, owner))
            }
            StreamPart::Producers(producers) => {
                cutoff_ms = producers.limits.cutoff_ms(now_ms);
                if producers.limits == IdmpLimits::default() {
                    return;
                }
                format!("{:?}", producers.limits)
            }
            StreamPart::Producer(name, ids) => {
                let ids = ids.iter().filter(|(_, id)| id.ms >= cutoff_ms);
                return ids.for_each(|id| digest.xor(format!("{:?}", (name, id)).as_bytes()));
            }
            _ => return,
        };
        digest.xor(text.as_bytes());
    });
}
