//! The parts of replies that queries share.

use tsubame_base::protocol::Reply;
use tsubame_json::{DEPTH_MAX, Document, Kind, Number};
use tsubame_search::{Name, Value};
use tsubame_types::double::format_double;

/// How values are returned in RESP3.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Format {
    #[default]
    Text,
    /// JSON becomes maps, arrays and numbers.
    Expand,
}

/// Writes the RESP3 map of a result. `write_rows` writes the items of an array of `row_count`.
pub(super) fn write_result_map(
    reply: &mut Reply<'_>,
    (total, format): (u64, Format),
    row_count: usize,
    write_rows: impl FnOnce(&mut Reply<'_>),
) {
    reply.map(5);
    reply.simple("attributes");
    reply.array(0);
    reply.simple("total_results");
    reply.int(total as i64);
    reply.simple("format");
    reply.simple(if format == Format::Expand { "EXPAND" } else { "STRING" });
    reply.simple("results");
    reply.array(row_count);
    write_rows(reply);
    reply.simple("warning");
    reply.array(0);
}

/// Writes a map in RESP3, and a flat array in RESP2.
pub(super) fn write_properties(
    reply: &mut Reply<'_>,
    properties: &[(Name, Value)],
    format: Format,
) {
    reply.map(properties.len());
    for (name, value) in properties {
        reply.bulk(name);
        write_value(reply, value, format);
    }
}

pub(super) fn write_value(reply: &mut Reply<'_>, value: &Value, format: Format) {
    match (value, format) {
        (Value::List(items), _) => {
            reply.array(items.len());
            items.iter().for_each(|item| write_value(reply, item, format));
        }
        (Value::Number(number) | Value::Exact(number), Format::Expand) => {
            write_double(reply, *number)
        }
        (Value::Json(json), Format::Expand) => match Document::parse(&json.1, DEPTH_MAX) {
            Ok(document) => write_json(reply, document.root()),
            Err(_) => reply.bulk(&json.1),
        },
        _ => match value.to_text() {
            Some(text) => reply.bulk(&text),
            None => reply.null(),
        },
    }
}

pub(super) fn write_double(reply: &mut Reply<'_>, number: f64) {
    reply.double_text(format_double(number).as_bytes());
}

fn write_json(reply: &mut Reply<'_>, value: tsubame_json::Value<'_>) {
    match (value.kind(), value.as_number()) {
        (_, Some(Number::Integer(integer))) if i64::try_from(integer).is_ok() => {
            reply.int(integer as i64)
        }
        (_, Some(number)) => write_double(reply, number.to_f64()),
        (Kind::Boolean, _) => reply.int((value.as_bool() == Some(true)).into()),
        (Kind::String, _) => reply.bulk(&value.as_string().unwrap_or_default()),
        (kind @ (Kind::Array | Kind::Object), _) => {
            if kind == Kind::Array {
                reply.array(value.count())
            } else {
                reply.map(value.count())
            }
            for entry in value.entries() {
                entry.name.iter().for_each(|name| reply.bulk(&name.unescaped()));
                write_json(reply, entry.value);
            }
        }
        _ => reply.null(),
    }
}
