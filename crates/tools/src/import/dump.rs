//! A value that has been read from the source, and its comparison with that of the target.

use std::sync::LazyLock;

use tsubame_config::Config;
use tsubame_storage::keyspace::value::Digest;
use tsubame_storage::keyspace::{Entry, FromConfig, KeyRef};
use tsubame_storage::rdb::{self, Decoded, Encoder, Format, Item};
use tsubame_types::Limits;

use super::export::Export;
use super::payloads::{FOOTER_BYTES, Payload};
use super::stored::StoredValue;
use crate::common::CompressionEstimate;

/// A larger value is never decoded as a whole.
pub(super) const LARGE_BYTES_MIN: usize = 4 << 20;
/// The memory of a key in the hash table, on average.
const TABLE_BYTES: usize = 16;
/// The number of elements from which the memory of a collection is estimated.
const MEMORY_SAMPLES: usize = 16;
/// At most this much of the payload of a string is framing, or the digits of an integer.
const STRING_OVERHEAD_BYTES: usize = 40;

pub(super) static LIMITS: LazyLock<Limits> =
    LazyLock::new(|| Limits::from_config(&Config::default()));

/// The state of a key that exists.
pub(super) struct Dump {
    pub(super) form: Form,
    /// The name that `TYPE` reports.
    pub(super) type_name: &'static str,
    /// In Unix milliseconds.
    pub(super) expires_at_ms: Option<u64>,
    /// `BLESS` protects the key from eviction.
    pub(super) is_blessed: bool,
    /// An estimate for Tsubame.
    pub(super) memory_bytes: u64,
    /// The least space of the uncompressed value in any target, in memory or on a device.
    pub(super) bytes_min: u64,
}

pub(super) enum Form {
    Small(Payload),
    /// A collection that is written and compared a few elements at a time.
    Large(Payload),
    /// A large string or module value. It has no elements to compare a few at a time. The target
    /// decodes the very bytes of the source, so it is copied again instead.
    Opaque(Payload),
    Commands(Box<Export>),
    Stored(Box<StoredValue>),
}

impl Dump {
    /// Returns `None` if Tsubame cannot decode the payload. `source_bytes` is the memory of the key
    /// on the source, or 0.
    pub(super) fn decode(key: &[u8], payload: Payload, source_bytes: u64) -> Option<Self> {
        let len = match payload.is_in_file() {
            true => payload.len(),
            false => rdb::uncompressed_len(&payload.bytes) as u64,
        };
        if len <= LARGE_BYTES_MIN as u64 {
            let entry = decode_entry(&payload.bytes, key, 0)??;
            return Some(Self::of_entry(&entry, len as usize, payload));
        }
        // The parser would hold a string whole. Its form is the same in every version.
        let type_name = match rdb::parse_payload(payload.open()).ok()? {
            _ if payload.is_string() => "string",
            _ if payload.is_module() => rdb::module_type(&payload.bytes)?.name,
            mut parser => match parser.next().ok()? {
                Item::Key(record) => record.type_name(),
                _ => return None,
            },
        };
        let is_opaque = payload.is_string() || payload.is_module();
        let form = if is_opaque { Form::Opaque(payload) } else { Form::Large(payload) };
        let memory_bytes = len.max(source_bytes);
        Some(Self {
            form,
            type_name,
            expires_at_ms: None,
            is_blessed: false,
            memory_bytes,
            bytes_min: len,
        })
    }

    /// `payload` is the serialized `entry`, and `len` is its length without compression.
    pub(super) fn of_entry(entry: &Entry, len: usize, payload: Payload) -> Self {
        let heap_bytes = |samples| entry.obj().map_or(0, |obj| obj.heap_bytes(samples));
        let bytes_min = match payload.is_string() {
            true => len.saturating_sub(STRING_OVERHEAD_BYTES),
            // The settings of the target may select a more compact encoding.
            false => heap_bytes(0).min(len) / 3,
        };
        let is_opaque = payload.is_string() && len > LARGE_BYTES_MIN;
        Self {
            form: if is_opaque { Form::Opaque(payload) } else { Form::Small(payload) },
            type_name: entry.kind().descriptor().name,
            expires_at_ms: None,
            is_blessed: false,
            memory_bytes: (TABLE_BYTES + entry.size() + heap_bytes(MEMORY_SAMPLES)) as u64,
            bytes_min: bytes_min as u64,
        }
    }

    /// Adds the value to `estimate`, with its memory or else its least space. One that has not been
    /// decoded counts as if it would shrink to nothing.
    pub(super) fn add_to(&self, key: &[u8], is_memory: bool, estimate: &mut CompressionEstimate) {
        let memory_bytes = self.memory_bytes.saturating_sub((TABLE_BYTES + key.len()) as u64);
        let bytes = if is_memory { memory_bytes } else { self.bytes_min };
        let contents = match &self.form {
            Form::Small(payload) => decode_entry(&payload.bytes, key, 0).flatten().and_then(|it| {
                rdb::dump(&Encoder { format: Format::Redis17, compress: false }, it.value()).ok()
            }),
            Form::Large(_) if self.type_name == "hash" => return,
            Form::Opaque(_) => return,
            Form::Stored(value) => return estimate.merge(&value.compression),
            Form::Large(_) | Form::Commands(_) => None,
        };
        let contents = contents.as_ref().map_or(&[][..], |it| &it[..it.len() - FOOTER_BYTES]);
        estimate.add(key, self.type_name, contents, bytes);
    }

    /// Like [`small_digest`]. Returns `None` for a form that has no such digest.
    pub(super) fn digest(&self, cutoff_ms: u64) -> Option<Digest> {
        match &self.form {
            Form::Small(payload) => small_digest(&payload.bytes, cutoff_ms),
            Form::Large(payload) => {
                let mut parser = rdb::parse_payload(payload.open()).ok()?;
                let Item::Key(record) = parser.next().ok()? else { return None };
                parser.digest(&record, &LIMITS, cutoff_ms).ok()
            }
            Form::Stored(value) => value.digest(cutoff_ms),
            Form::Opaque(_) | Form::Commands(_) => None,
        }
    }

    /// Returns the length of the longest string that the target must accept for the value.
    pub(super) fn longest_string(&self) -> u64 {
        match &self.form {
            Form::Small(payload) => payload.len(),
            Form::Opaque(payload) if payload.is_string() => payload.len(),
            Form::Large(_) | Form::Opaque(_) | Form::Stored(_) => 0,
            Form::Commands(export) => export.longest_string,
        }
    }
}

/// Compares two small payloads, without the parts that expire by `cutoff_ms`.
pub(super) fn is_same_value(a: &[u8], b: &[u8], cutoff_ms: u64) -> bool {
    let content = |payload: &[u8]| ..payload.len().saturating_sub(FOOTER_BYTES);
    a[content(a)] == b[content(b)]
        || small_digest(a, cutoff_ms).is_some_and(|it| Some(it) == small_digest(b, cutoff_ms))
}

/// Returns a hash of a payload that does not depend on its encoding or the order of its elements.
/// It is the default digest if nothing remains after `cutoff_ms`, and `None` for an invalid
/// payload.
fn small_digest(payload: &[u8], cutoff_ms: u64) -> Option<Digest> {
    match decode_entry(payload, b"", cutoff_ms)? {
        Some(entry) => Digest::of_contents(KeyRef::from(&entry), cutoff_ms).ok(),
        None => Some(Digest::default()),
    }
}

/// Returns `Some(None)` for a valid payload of which nothing remains after `cutoff_ms`.
fn decode_entry(payload: &[u8], key: &[u8], cutoff_ms: u64) -> Option<Option<Entry>> {
    match rdb::restore(payload, key, None, &LIMITS, cutoff_ms, false).ok()? {
        Decoded::Entry(entry) => Some(Some(entry)),
        Decoded::Empty | Decoded::Expired => Some(None),
    }
}
