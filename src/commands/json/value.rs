//! A JSON document as the value of a key.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use tsubame_json::{DEPTH_MAX, Document, IncrementalParser, Relocator, write_string};
use tsubame_storage::keyspace::NotifyClass;
use tsubame_storage::keyspace::value::{
    CorruptValue, Defrag, DefragCursor, Digest, Extension, ItemReader, ModuleItem, TypeDescriptor,
    Value,
};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

pub static TYPE: TypeDescriptor =
    TypeDescriptor::extension("ReJSON-RL", ENCODING_VERSION, NotifyClass::MODULE, Json::load)
        .with_text();

/// The version in which a value is one string of JSON.
const ENCODING_VERSION: u16 = 3;

/// A longer document is serialized in parts.
const LARGE_BYTES: usize = 64 * 1024;

/// The approximate size of a piece of a document, and so of one element of a snapshot.
const PIECE_BYTES: usize = 1024;

/// Copies of a document share its memory, so a rollback needs no undo log.
pub(super) struct Json {
    pub(super) document: Document,
    snapshot: Option<Box<Snapshot>>,
}

struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    /// The document as it was at the start of the snapshot.
    document: Document,
    written_bytes: usize,
}

impl Json {
    pub(super) fn new(document: Document) -> Self {
        Self { document, snapshot: None }
    }

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<Box<dyn Extension>, CorruptValue> {
        let (mut whole, mut parser) = (None, IncrementalParser::new(DEPTH_MAX));
        match version {
            0 => whole = Some(Document::parse(&tree_to_text(input)?, DEPTH_MAX)),
            1 => return Err(CorruptValue("unsupported encoding version 1 of a JSON value")),
            _ => input.bytes_in_parts(&mut |len, part| match part.len() == len {
                true => whole = Some(Document::parse(part, DEPTH_MAX)),
                false => parser.push(part),
            })?,
        }
        // Previews of RedisJSON 2.0 could add a document to a search index of their own.
        if version == 2 && input.unsigned()? != 0 {
            return Err(CorruptValue("a JSON value belongs to an index of a RedisJSON preview"));
        }
        match whole.unwrap_or_else(|| parser.finish()) {
            Ok(document) => Ok(Box::new(Self::new(document))),
            Err(_) => Err(CorruptValue("a JSON value is invalid or nested too deeply")),
        }
    }
}

/// Converts the nodes that RedisJSON 1.0 saves, in preorder. Each starts with its type.
fn tree_to_text(input: &mut dyn ItemReader) -> Result<Vec<u8>, CorruptValue> {
    const INVALID: CorruptValue = CorruptValue("invalid node in a JSON value");
    const MEMBER: u64 = 128;
    // The closing bracket of each open container, and the number of its unread children.
    let (mut text, mut open) = (Vec::new(), Vec::<(u8, u64)>::new());
    loop {
        if let Some((bracket, unread)) = open.last_mut() {
            *unread -= 1;
            if *bracket == b'}' {
                (input.unsigned()? == MEMBER).then_some(()).ok_or(INVALID)?;
                write_string(&mut text, &input.bytes()?);
                text.push(b':');
            }
        }
        match input.unsigned()? {
            1 => text.extend(b"null"),
            2 => write_string(&mut text, &input.bytes()?),
            4 => text.extend(format!("{:?}", input.double()?).bytes()),
            8 => text.extend((input.unsigned()? as i64).to_string().bytes()),
            16 => text.extend(if *input.bytes()? == *b"1" { "true" } else { "false" }.bytes()),
            kind @ (32 | 64) => {
                let [first, last] = *if kind == 32 { b"{}" } else { b"[]" };
                text.push(first);
                open.push((last, input.unsigned()?));
                if open.last().is_some_and(|(_, unread)| *unread > 0) {
                    continue;
                }
            }
            _ => return Err(INVALID),
        }
        while let Some((bracket, _)) = open.pop_if(|(_, unread)| *unread == 0) {
            text.push(bracket);
        }
        if open.is_empty() {
            return Ok(text);
        }
        text.push(b',');
    }
}

impl fmt::Debug for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.document.fmt(f)
    }
}

impl Value for Json {
    fn descriptor(&self) -> &'static TypeDescriptor {
        &TYPE
    }

    fn element_count(&self) -> usize {
        1
    }

    fn heap_bytes(&self, _samples: usize) -> usize {
        size_of::<Self>() + self.document.heap_bytes()
    }

    fn free_effort(&self) -> usize {
        1 + self.document.heap_bytes() / PIECE_BYTES
    }

    fn digest(&self, digest: &mut Digest, _expiry_cutoff_ms: u64) {
        digest.mix_parts(|add| {
            let _: ControlFlow<()> = self.document.write_from(0, &mut |part| {
                add(part);
                ControlFlow::Continue(())
            });
        });
    }

    fn defragment(&mut self, defrag: &mut Defrag, cursor: &mut DefragCursor) -> bool {
        cursor.resume(|position| self.document.defragment(&mut Defragmenter(defrag), position))
    }

    fn incremental(&self) -> Option<&dyn IncrementalSnapshot> {
        Some(self)
    }

    fn incremental_mut(&mut self) -> Option<&mut dyn IncrementalSnapshot> {
        Some(self)
    }
}

impl Extension for Json {
    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(Self::new(self.document.clone()))
    }

    fn unshare(&mut self) {
        self.document = self.document.deep_copy();
    }

    fn to_text(&self, bytes_max: usize) -> Option<Vec<u8>> {
        (self.document.text_len() <= bytes_max).then(|| self.document.root().to_text().to_vec())
    }

    fn save(&self, write: &mut dyn FnMut(ModuleItem<'_>)) {
        if !self.is_large() {
            return write(ModuleItem::Bytes(&self.document.root().to_text()));
        }
        write(ModuleItem::BytesHeader(self.document.text_len() as u64));
        let _: ControlFlow<()> = self.document.write_from(0, &mut |part| {
            write(ModuleItem::BytesChunk(part));
            ControlFlow::Continue(())
        });
    }
}

impl IncrementalSnapshot for Json {
    fn is_large(&self) -> bool {
        self.document.text_len() > LARGE_BYTES
    }

    fn start_snapshot(&mut self, sink: Arc<dyn SnapshotSink>) {
        let document = self.document.clone();
        sink.write_part(SnapshotPart::Module(ModuleItem::BytesHeader(document.text_len() as u64)));
        self.snapshot = Some(Box::new(Snapshot { sink, document, written_bytes: 0 }));
    }

    fn snapshot_sink(&self) -> Option<&Arc<dyn SnapshotSink>> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.sink)
    }

    fn snapshot_step(&mut self, count: usize) -> bool {
        let Some(Snapshot { sink, document, written_bytes }) = self.snapshot.as_deref_mut() else {
            return true;
        };
        let len = count.saturating_mul(PIECE_BYTES).min(document.text_len() - *written_bytes);
        let mut chunk = Vec::with_capacity(len);
        let _: ControlFlow<()> = document.write_from(*written_bytes, &mut |part| {
            chunk.extend_from_slice(&part[..part.len().min(len - chunk.len())]);
            if chunk.len() < len { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        sink.write_part(SnapshotPart::Module(ModuleItem::BytesChunk(&chunk)));
        *written_bytes += len;
        *written_bytes == document.text_len()
    }

    fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}

struct Defragmenter<'a>(&'a mut Defrag);

impl Relocator for Defragmenter<'_> {
    fn has_budget(&self) -> bool {
        self.0.has_budget()
    }

    fn should_move<T: ?Sized>(&mut self, allocation: &Arc<T>) -> bool {
        self.0.should_copy(allocation)
    }
}
