//! The value interface of a series: rollback, snapshots, defragmentation and serialization.

use std::fmt;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use tsubame_storage::keyspace::value::{
    Defrag, DefragCursor, Digest, Extension, ModuleItem, TypeDescriptor, Value, allocation_bytes,
};
use tsubame_storage::keyspace::{Labels, NotifyClass};
use tsubame_types::node_tiering::{NodeError, NodeLoader, ReadMode, TieredNodes};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

use crate::chunk::Chunk;
use crate::series::{Links, Meta, Series};
use crate::{Rule, TIMESTAMP_MAX, rdb};

pub static TYPE: TypeDescriptor =
    TypeDescriptor::extension("TSDB-TYPE", rdb::VERSION, NotifyClass::MODULE, |input, version| {
        Ok(Box::new(Series::load(input, version)?))
    })
    .with_labels()
    .with_nodes();

/// Serializing a chunk takes about as long as serializing this many elements of a collection.
const ELEMENTS_PER_CHUNK: usize = 64;

/// A series with more chunks is saved incrementally.
const SMALL_CHUNKS_MAX: usize = 4;

/// A snapshot in progress. It shares the sealed chunks with the series, so writes ignore it.
pub(crate) struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    series: Series,
    remaining_chunks: Range<usize>,
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Snapshot({:?})", self.remaining_chunks)
    }
}

impl Series {
    /// Returns a copy that shares the sealed chunks.
    fn copy(&self) -> Self {
        Self { meta: self.meta.clone(), samples: self.samples.clone(), ..Self::default() }
    }
}

impl Value for Series {
    fn descriptor(&self) -> &'static TypeDescriptor {
        &TYPE
    }

    /// Includes the expired samples of a stored chunk, which may be cold.
    fn element_count(&self) -> usize {
        self.samples.count(self.saved_range()) as usize
    }

    fn heap_bytes(&self, samples: usize) -> usize {
        let Meta { key, settings, links } = &self.meta;
        let destinations = links.rules.iter().map(|rule| &rule.destination);
        let names = [key].into_iter().chain(&links.source).chain(destinations);
        allocation_bytes(size_of::<Self>())
            + names.map(|name| allocation_bytes(2 * size_of::<usize>() + name.len())).sum::<usize>()
            + links.rules.capacity() * size_of::<Rule>()
            + settings.labels.heap_bytes()
            + self.samples.heap_bytes(samples)
    }

    /// This also decides whether `DUMP` is offloaded, which has to encode every chunk again.
    fn free_effort(&self) -> usize {
        1 + (self.samples.chunk_count() - 1) * ELEMENTS_PER_CHUNK
    }

    fn digest(&self, digest: &mut Digest, _: u64) {
        self.digest_with_cold_nodes(digest).expect("only a series without stored chunks gets here");
    }

    fn start_undo_log(&mut self) -> bool {
        if self.undo.is_none() {
            self.undo = Some(Box::new(self.meta.clone()));
            self.samples.start_undo_log();
        }
        true
    }

    fn has_undo_log(&self) -> bool {
        self.undo.is_some()
    }

    fn commit(&mut self) {
        self.undo = None;
        self.samples.commit();
    }

    fn rollback(&mut self) {
        if let Some(meta) = self.undo.take() {
            self.meta = *meta;
            self.samples.rollback();
        }
    }

    fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
        let is_complete = cursor.resume(|next: &mut usize| self.samples.defragment(defrag, next));
        if is_complete {
            defrag.vec(&mut self.meta.links.rules);
            if !self.meta.key.is_empty() && defrag.should_copy(&self.meta.key) {
                self.meta.key = Arc::from(&*self.meta.key);
            }
        }
        is_complete
    }

    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(self)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(self)
    }
}

impl Extension for Series {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.copy())
    }

    fn unshare(&mut self) {
        self.samples.unshare();
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        self.save_header(write).for_each(|index| self.save_chunk(index, write));
    }

    fn tiered_nodes(&self) -> Option<&dyn TieredNodes> {
        Some(&self.samples)
    }

    fn tiered_nodes_mut(&mut self) -> Option<&mut dyn TieredNodes> {
        Some(&mut self.samples)
    }

    /// The copy keeps the last sample, which is part of the metadata in the RDB format. Importing
    /// the chunks replaces it.
    fn without_nodes(&self) -> Box<dyn Extension> {
        let mut copy = Self { meta: self.meta.clone(), ..Self::default() };
        copy.samples.set_open(self.last().as_slice());
        Box::new(copy)
    }

    fn digest_with_cold_nodes(&self, digest: &mut Digest) -> Result<(), NodeError> {
        // The first item is the name of the key, which is not part of the value.
        let mut is_key = true;
        self.save_meta(0, &mut |item| match item {
            _ if std::mem::take(&mut is_key) => {}
            ModuleItem::Bytes(bytes) => digest.mix(bytes),
            other => digest.mix(format!("{other:?}").as_bytes()),
        });
        let mut block = Vec::new();
        let (range, loader) =
            (self.stored_from()..=TIMESTAMP_MAX, &mut NodeLoader::unlimited(ReadMode::OnWorker));
        self.samples.read_samples(&range, false, loader, |samples| {
            for sample in samples {
                // The bits of a computed NaN depend on the processor.
                let value = if sample.value.is_nan() { f64::NAN } else { sample.value };
                block.extend(sample.timestamp.to_le_bytes().into_iter().chain(value.to_le_bytes()));
                if block.len() >= 4096 {
                    digest.mix(&std::mem::take(&mut block));
                }
            }
            ControlFlow::Continue(())
        })?;
        digest.mix(&block);
        Ok(())
    }

    fn labels(&self) -> Option<&Labels> {
        Some(&self.settings().labels)
    }

    /// The other ends of the rules still name the old key, so a copy has no rules.
    fn set_key(&mut self, key: &[u8]) {
        if *self.meta.key != *key {
            self.meta.key = key.into();
            self.meta.links = Links::default();
        }
    }
}

impl IncrementalSnapshot for Series {
    fn is_large(&self) -> bool {
        self.samples.chunk_count() > SMALL_CHUNKS_MAX || self.samples.has_stored_nodes()
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        let remaining_chunks =
            self.save_header(&mut |item| sink.write_part(SnapshotPart::Module(item)));
        self.snapshot = Some(Box::new(Snapshot { sink, series: self.copy(), remaining_chunks }));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Some(Snapshot { sink, series, remaining_chunks }) = self.snapshot.as_deref_mut() else {
            return true;
        };
        for index in remaining_chunks.take(count.div_ceil(ELEMENTS_PER_CHUNK)) {
            let mut write = |part: SnapshotPart<'_>| sink.write_part(part);
            match series.samples.sealed(index).and_then(Chunk::stored) {
                Some(stored) => {
                    stored.visit_part(series.settings().is_uncompressed.into(), &mut write)
                }
                None => series.save_chunk(index, &mut |item| write(SnapshotPart::Module(item))),
            }
        }
        Range::is_empty(remaining_chunks)
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}
