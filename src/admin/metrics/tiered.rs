//! The metrics of tiered storage, from `INFO tiered`.

use super::exposition::Exposition;
use super::exposition::MetricType::{self, Counter, Gauge};
use super::render::{Fields, write_field};

/// The metric of each field is the field's name with the prefix `tsubame_`. That of a counter also
/// has the suffix `_total`.
const FIELDS: &[(&str, MetricType)] = &[
    ("tiered_exhausted", Gauge),
    ("tiered_size_bytes", Gauge),
    ("tiered_used_bytes", Gauge),
    ("tiered_free_bytes", Gauge),
    ("tiered_immovable_bytes", Gauge),
    ("tiered_pending_bytes", Gauge),
    ("tiered_cold_keys", Gauge),
    ("tiered_stored_nodes", Gauge),
    ("tiered_reads", Counter),
    ("tiered_blocking_reads", Counter),
    ("tiered_read_errors", Counter),
    ("tiered_writes", Counter),
    ("tiered_written_bytes", Counter),
    ("tiered_defrag_bytes", Counter),
    ("tiered_defrag_errors", Counter),
    ("tiered_write_errors", Counter),
    ("tiered_archive_failing", Gauge),
    ("tiered_archive_chunks", Gauge),
    ("tiered_archive_bytes", Gauge),
    ("tiered_archive_pending_bytes", Gauge),
    ("tiered_archive_reads", Counter),
    ("tiered_archive_read_errors", Counter),
    ("tiered_archive_write_errors", Counter),
];

/// Writes nothing if tiered storage is disabled.
pub(super) fn write(page: &mut Exposition, fields: &Fields<'_>) {
    let get = |field| fields.get(field).copied().unwrap_or_default();
    if get("tiered_enabled") != "1" {
        return;
    }
    let labels =
        [("read_method", get("tiered_read_method")), ("direct_io", get("tiered_direct_io"))];
    page.family("tsubame_tiered_info", Gauge, "How tiered storage accesses its device.")
        .sample(&labels, 1);
    for (status, help) in [
        ("full", "Whether the device of tiered storage is full."),
        ("failing", "Whether writes to the device of tiered storage fail."),
    ] {
        let value = u8::from(get("tiered_status") == status);
        page.single(&format!("tsubame_tiered_{status}"), Gauge, help, value);
    }
    for (field, kind) in FIELDS {
        let suffix = if matches!(kind, Counter) { "_total" } else { "" };
        write_field(page, fields, field, &format!("tsubame_{field}{suffix}"), *kind);
    }
}
