//! Writes samples and labels.

use std::io::Write;

use tsubame_base::protocol::Reply;
use tsubame_timeseries::Sample;
use tsubame_types::double::format_double;

/// From here on, RESP2 replies have an exponent instead of trailing zeros.
const PLAIN_MAX: f64 = (1u64 << 52) as f64;

/// Writes `[timestamp, value]`, or an empty array.
pub(super) fn write_sample(reply: &mut Reply<'_>, sample: Option<&Sample>) {
    match sample {
        Some(sample) => write_values(reply, std::slice::from_ref(sample)),
        None => reply.array(0),
    }
}

/// Writes an array of `[timestamp, value, ...]`, each from `width` samples. Stops early if the
/// output exceeds `len_max`, at which the client is disconnected.
pub(super) fn write_samples(
    reply: &mut Reply<'_>,
    samples: &[Sample],
    width: usize,
    len_max: usize,
) {
    reply.array(samples.chunks(width).len());
    for values in samples.chunks(width) {
        if reply.len() > len_max {
            return;
        }
        write_values(reply, values);
    }
}

/// Writes one or more samples that have the same timestamp.
fn write_values(reply: &mut Reply<'_>, samples: &[Sample]) {
    reply.array(1 + samples.len());
    reply.int(samples[0].timestamp as i64);
    samples.iter().for_each(|sample| write_value(reply, sample.value));
}

#[inline]
pub(super) fn write_value(reply: &mut Reply<'_>, value: f64) {
    if reply.is_resp3() {
        write_double(reply, value);
    } else {
        reply.simple(format_value(value, &mut [0; 32]));
    }
}

pub(super) fn write_double(reply: &mut Reply<'_>, value: f64) {
    if value.is_nan() {
        reply.double_text(b"nan");
    } else {
        reply.double_text(format_double(value).as_bytes());
    }
}

/// Writes a map in RESP3, and an array of pairs in RESP2. A missing value is null.
pub(super) fn write_labels<'a>(
    reply: &mut Reply<'_>,
    labels: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) {
    let labels: Vec<_> = labels.collect();
    write_entries_header(reply, labels.len());
    for (name, value) in labels {
        write_entry_header(reply, name, 1, false);
        match value {
            Some(value) => reply.bulk(value),
            None => reply.null(),
        }
    }
}

/// Starts a map in RESP3, and an array of entries in RESP2.
pub(super) fn write_entries_header(reply: &mut Reply<'_>, len: usize) {
    if reply.is_resp3() { reply.map(len) } else { reply.array(len) }
}

/// Starts an entry with `len` fields. In RESP2 they follow the name in one array. In RESP3 they are
/// the value of the name, within an array if `is_array`.
pub(super) fn write_entry_header(reply: &mut Reply<'_>, name: &[u8], len: usize, is_array: bool) {
    if !reply.is_resp3() {
        reply.array(len + 1);
    }
    reply.bulk(name);
    if reply.is_resp3() && is_array {
        reply.array(len);
    }
}

/// Formats a value for RESP2 with the shortest digits: `12.5`, `2.5E-1`, `6.3E15`.
fn format_value(value: f64, buffer: &mut [u8; 32]) -> &str {
    if value.is_infinite() {
        return if value < 0.0 { "-Infinity" } else { "Infinity" };
    }
    let is_plain = value == 0.0
        || (1.0..PLAIN_MAX).contains(&value.abs())
        || (PLAIN_MAX..1e17).contains(&value.abs()) && !value.to_string().ends_with('0');
    let mut rest = &mut buffer[..];
    let result = if is_plain { write!(rest, "{value}") } else { write!(rest, "{value:E}") };
    result.expect("17 digits, two signs and an exponent fit");
    let unused = rest.len();
    str::from_utf8(&buffer[..buffer.len() - unused]).expect("a number is ASCII")
}
