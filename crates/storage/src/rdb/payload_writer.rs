//! Serializes a value with stored nodes into a `DUMP` payload, a few nodes at a time.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tsubame_base::sys::temporary::counted_balance;
use tsubame_base::sys::{TemporaryMemory, kind};
use tsubame_types::node_tiering::{ColdNode, NodeError};
use tsubame_types::snapshot::{IncrementalSnapshot, SnapshotPart, SnapshotSink};

use super::code::Format;
use super::encoder::Encoder;
use super::parts::PartEncoder;
use super::payload::{dump, footer_format};
use crate::checksum::Checksum;
use crate::object::{Obj, ValueRef};

/// A piece ends when it reaches either limit. Cold nodes count with the size of their records.
const PIECE_BYTES: usize = 256 << 10;
const PIECE_COLD_NODES: usize = 32;

const ENCODER: Encoder = Encoder { format: Format::Valkey80, compress: false };

/// Returns the payload of a value as of its start, whatever happens to the key afterwards.
pub struct PayloadWriter {
    /// `None` after the last bytes of the payload, and after an error.
    rest: Option<Rest>,
    offset: Option<u64>,
}

struct Rest {
    /// A copy that shares the records of the value. It is the subject of a snapshot.
    value: Obj,
    sink: Arc<Sink>,
    format: Format,
    checksum: Checksum,
    _copy_memory: TemporaryMemory<kind::Migrations>,
}

struct Sink {
    encoder: PartEncoder,
    piece: Mutex<Piece>,
    has_short_backlen: AtomicBool,
}

#[derive(Default)]
struct Piece {
    bytes: Vec<u8>,
    /// Each with the position in `bytes` at which it belongs.
    cold_nodes: Vec<(usize, ColdNode)>,
}

impl PayloadWriter {
    /// Returns the writer and the first piece, which is all of a value without stored nodes. Reads
    /// no node.
    pub fn start(value: ValueRef<'_>) -> (Self, Vec<u8>) {
        const SUPPORTED: &str = "this format supports every value";
        let (rest, piece) = match value {
            ValueRef::Obj(obj) if obj.has_stored_nodes() => {
                let (format, balance, mut header) =
                    (footer_format(&ENCODER, value), counted_balance(), Vec::new());
                let (mut value, memory) = (obj.clone(), TemporaryMemory::default());
                let encoder =
                    PartEncoder::start_value(ENCODER, &mut header, &value, |out, kind| {
                        out.push(kind.code());
                    });
                let encoder = encoder.expect(SUPPORTED).expect("a string has no nodes");
                let sink = Arc::new(Sink {
                    encoder,
                    piece: Mutex::default(),
                    has_short_backlen: false.into(),
                });
                value.start_snapshot(sink.clone());
                memory.set((counted_balance() - balance).max(0) as usize);
                let mut checksum = Checksum::new();
                checksum.update(&header);
                (Some(Rest { value, sink, format, checksum, _copy_memory: memory }), header)
            }
            _ => (None, dump(&ENCODER, value).expect(SUPPORTED)),
        };
        (Self { rest, offset: Some(piece.len() as u64) }, piece)
    }

    /// Returns `true` until the last bytes of the payload have been returned.
    pub fn holds_copy(&self) -> bool {
        self.rest.is_some()
    }

    /// Returns the size of the pieces so far, or `None` after an error.
    pub fn offset(&self) -> Option<u64> {
        self.offset
    }

    /// Returns the next piece, which is empty after the end. Blocks while it reads cold nodes, and
    /// fails if one is unreadable.
    pub fn next_piece(&mut self) -> Result<Vec<u8>, NodeError> {
        let Some(mut rest) = self.rest.take() else { return Ok(Vec::new()) };
        let (offset, mut is_done) = (self.offset.take(), false);
        while !is_done && !rest.sink.piece.lock().is_full() {
            is_done = rest.value.snapshot_step(1);
        }
        let mut bytes = rest.sink.take_piece()?;
        if is_done {
            rest.sink.encoder.finish(&mut bytes);
            if rest.sink.has_short_backlen.load(Ordering::Relaxed) {
                rest.format = rest.format.with_short_backlens(ENCODER.format);
            }
            bytes.extend(rest.format.version().to_le_bytes());
        }
        rest.checksum.update(&bytes);
        if is_done {
            bytes.extend(rest.checksum.value().to_le_bytes());
        } else {
            self.rest = Some(rest);
        }
        self.offset = offset.map(|offset| offset + bytes.len() as u64);
        Ok(bytes)
    }
}

impl fmt::Debug for PayloadWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PayloadWriter({:?})", self.offset)
    }
}

impl Piece {
    fn is_full(&self) -> bool {
        let cold_bytes: usize = self.cold_nodes.iter().map(|(_, node)| node.bytes()).sum();
        self.bytes.len() + cold_bytes >= PIECE_BYTES || self.cold_nodes.len() >= PIECE_COLD_NODES
    }
}

impl Sink {
    fn encode(&self, out: &mut Vec<u8>, part: SnapshotPart<'_>) {
        if self.encoder.write(out, part) {
            self.has_short_backlen.store(true, Ordering::Relaxed);
        }
    }

    /// Removes the parts so far, and serializes their cold nodes.
    fn take_piece(&self) -> Result<Vec<u8>, NodeError> {
        let Piece { bytes, cold_nodes } = std::mem::take(&mut *self.piece.lock());
        let records = ColdNode::read_records(cold_nodes.iter().map(|(_, node)| node))?;
        let (mut out, mut start) = (Vec::new(), 0);
        for ((position, node), record) in cold_nodes.iter().zip(records) {
            out.extend_from_slice(&bytes[std::mem::replace(&mut start, *position)..*position]);
            node.visit(&record, &mut |part| self.encode(&mut out, part));
        }
        out.extend_from_slice(&bytes[start..]);
        Ok(out)
    }
}

impl SnapshotSink for Sink {
    fn write_part(&self, part: SnapshotPart<'_>) {
        let Piece { bytes, cold_nodes } = &mut *self.piece.lock();
        match part {
            SnapshotPart::ColdNode(node) => cold_nodes.push((bytes.len(), node.clone())),
            part => self.encode(bytes, part),
        }
    }

    // The copy is not in the keyspace, which alone calls these.
    fn on_rename(&self, _: &[u8]) {}

    fn take_ownership(&self, _: Box<dyn IncrementalSnapshot + Send>, _: usize) {}
}
