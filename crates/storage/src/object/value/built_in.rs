//! The value interface of the built-in types. Their RDB encodings are in `rdb/`.

use std::ops::ControlFlow;

use itoa::Buffer;
use tsubame_config::NotifyClass;
use tsubame_types::double::format_grisu;
use tsubame_types::hash::Hash;
use tsubame_types::list::{End, List};
use tsubame_types::node_tiering::{NodeError, NodeLoader, ReadMode};
use tsubame_types::set::Set;
use tsubame_types::snapshot::IncrementalSnapshot;
use tsubame_types::stream::Stream;
use tsubame_types::zset::Zset;

use super::{Defrag, DefragCursor, Digest, TypeDescriptor, Value};

pub static STRING: TypeDescriptor = TypeDescriptor::built_in("string", NotifyClass::STRING, 0);
pub static LIST: TypeDescriptor = TypeDescriptor::built_in("list", NotifyClass::LIST, 1);
pub static SET: TypeDescriptor = TypeDescriptor::built_in("set", NotifyClass::SET, 2);
pub static ZSET: TypeDescriptor = TypeDescriptor::built_in("zset", NotifyClass::ZSET, 3);
pub static HASH: TypeDescriptor = TypeDescriptor::built_in("hash", NotifyClass::HASH, 4);
pub static STREAM: TypeDescriptor = TypeDescriptor::built_in("stream", NotifyClass::STREAM, 6);

/// The methods that are the same for every built-in type.
macro_rules! built_in_methods {
    ($descriptor:ident) => {
        fn descriptor(&self) -> &'static TypeDescriptor {
            &$descriptor
        }

        fn start_undo_log(&mut self) -> bool {
            self.start_recording()
        }

        fn has_undo_log(&self) -> bool {
            self.is_recording()
        }

        fn commit(&mut self) {
            Self::commit(self);
        }

        fn rollback(&mut self) {
            Self::rollback(self);
        }

        fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
            Self::defragment(self, defrag, cursor)
        }

        #[inline]
        fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
            Some(self)
        }

        #[inline]
        fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
            Some(self)
        }
    };
}

impl Value for List {
    built_in_methods!(LIST);

    fn encoding(&self) -> &'static str {
        Self::encoding(self)
    }

    fn element_count(&self) -> usize {
        self.len()
    }

    fn heap_bytes(&self, samples: usize) -> usize {
        Self::heap_bytes(self, samples)
    }

    fn free_effort(&self) -> usize {
        self.node_count()
    }

    fn digest(&self, digest: &mut Digest, _: u64) {
        digest_list(self, digest).expect("no node is cold");
    }

    #[inline]
    fn prefetch(&self, depth: u32, _: Option<&[u8]>) -> bool {
        Self::prefetch(self, depth)
    }
}

impl Value for Set {
    built_in_methods!(SET);

    fn encoding(&self) -> &'static str {
        Self::encoding(self)
    }

    fn element_count(&self) -> usize {
        self.len()
    }

    fn heap_bytes(&self, samples: usize) -> usize {
        Self::heap_bytes(self, samples)
    }

    fn free_effort(&self) -> usize {
        Self::free_effort(self)
    }

    fn digest(&self, digest: &mut Digest, expiry_cutoff_ms: u64) {
        for member in self.live(expiry_cutoff_ms).iter() {
            digest.xor(member.bytes(&mut Buffer::new()));
        }
    }

    #[inline]
    fn prefetch(&self, depth: u32, element: Option<&[u8]>) -> bool {
        Self::prefetch(self, depth, element)
    }
}

impl Value for Zset {
    built_in_methods!(ZSET);

    fn encoding(&self) -> &'static str {
        Self::encoding(self)
    }

    fn element_count(&self) -> usize {
        self.len()
    }

    fn heap_bytes(&self, _: usize) -> usize {
        Self::heap_bytes(self)
    }

    fn free_effort(&self) -> usize {
        if self.as_listpack().is_some() { 1 } else { self.len() }
    }

    fn digest(&self, digest: &mut Digest, _: u64) {
        for (member, score) in self.iter(0..self.len()) {
            digest.xor_pair(member.bytes(&mut Buffer::new()), format_grisu(score).as_bytes());
        }
    }

    #[inline]
    fn prefetch(&self, depth: u32, element: Option<&[u8]>) -> bool {
        Self::prefetch(self, depth, element)
    }
}

impl Value for Hash {
    built_in_methods!(HASH);

    fn encoding(&self) -> &'static str {
        Self::encoding(self)
    }

    fn element_count(&self) -> usize {
        self.len()
    }

    fn heap_bytes(&self, samples: usize) -> usize {
        Self::heap_bytes(self, samples)
    }

    fn free_effort(&self) -> usize {
        Self::free_effort(self)
    }

    fn digest(&self, digest: &mut Digest, expiry_cutoff_ms: u64) {
        for (name, value) in self.iter(expiry_cutoff_ms) {
            digest.xor_pair(name.bytes(&mut Buffer::new()), value.bytes(&mut Buffer::new()));
        }
    }

    #[inline]
    fn prefetch(&self, depth: u32, element: Option<&[u8]>) -> bool {
        Self::prefetch(self, depth, element)
    }
}

impl Value for Stream {
    built_in_methods!(STREAM);

    fn encoding(&self) -> &'static str {
        "stream"
    }

    fn element_count(&self) -> usize {
        self.entries.metadata().len as usize
    }

    fn heap_bytes(&self, samples: usize) -> usize {
        Self::heap_bytes(self, samples)
    }

    fn free_effort(&self) -> usize {
        Self::free_effort(self)
    }

    fn digest(&self, digest: &mut Digest, _: u64) {
        digest_stream(self, digest).expect("no node is cold");
    }

    #[inline]
    fn prefetch(&self, depth: u32, _: Option<&[u8]>) -> bool {
        Self::prefetch(self, depth)
    }
}

pub(crate) fn digest_list(list: &List, digest: &mut Digest) -> Result<(), NodeError> {
    list.search(End::Head, &mut NodeLoader::unlimited(ReadMode::OnWorker), |item| {
        digest.mix(item.bytes(&mut Buffer::new()));
        ControlFlow::Continue(())
    })
}

pub(crate) fn digest_stream(stream: &Stream, digest: &mut Digest) -> Result<(), NodeError> {
    stream.entries.read_all(&mut NodeLoader::unlimited(ReadMode::OnWorker), |entry| {
        digest.mix(format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
        for (name, value) in entry.fields() {
            digest.mix(name.bytes(&mut Buffer::new()));
            digest.mix(value.bytes(&mut Buffer::new()));
        }
    })
}
