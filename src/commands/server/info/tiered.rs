//! The tiered section of INFO.

use std::sync::atomic::Ordering;

use super::InfoWriter;

/// Writes the state of tiered storage.
pub(super) fn tiered(out: &mut InfoWriter<'_>) {
    out.section("Tiered");
    out.field("tiered_enabled", u8::from(out.server.tiering.is_some()));
    let Some(tiering) = &out.server.tiering else { return };
    let (tier, stats) = (tiering.tier, &tiering.tier.stats);
    let (usage, block_bytes) = (tier.log.usage(), tier.log.block_bytes() as u64);
    out.field("tiered_status", tiering.status().name());
    out.field("tiered_exhausted", u8::from(tiering.is_exhausted(out.server.memory_above(0))));
    out.field("tiered_read_method", tiering.read_method);
    out.field("tiered_direct_io", u8::from(tiering.is_direct));
    out.field("tiered_size_bytes", u64::from(usage.blocks) * block_bytes);
    out.field("tiered_used_bytes", usage.live_bytes);
    out.field("tiered_free_bytes", u64::from(usage.free_blocks) * block_bytes);
    out.field("tiered_value_max_bytes", tier.value_bytes_max());
    out.field("tiered_immovable_bytes", tiering.immovable.lock().bytes);
    out.field("tiered_pending_bytes", tiering.pending_bytes.get());
    out.field("tiered_cold_keys", stats.stubs.get());
    out.field("tiered_stored_nodes", tier.nodes.count());
    out.field("tiered_reads", stats.reads.get());
    out.field("tiered_blocking_reads", stats.blocking_reads.get());
    out.field("tiered_read_errors", stats.read_errors.get());
    out.field("tiered_writes", stats.writes.get());
    out.field("tiered_written_bytes", stats.written_bytes.get());
    out.field("tiered_defrag_bytes", stats.moved_bytes.get());
    out.field("tiered_defrag_errors", stats.defrag_errors.get());
    out.field("tiered_write_errors", stats.write_errors.get());
    let (archive, stats) = (&tier.archive, &tier.archive.stats);
    if archive.is_enabled() {
        out.field("tiered_archive_failing", u8::from(archive.is_failing.load(Ordering::Relaxed)));
        out.field("tiered_archive_chunks", stats.chunks.get());
        out.field("tiered_archive_bytes", stats.segment_bytes.get());
        out.field("tiered_archive_pending_bytes", stats.pending_bytes.get());
        out.field("tiered_archive_reads", stats.reads.get());
        out.field("tiered_archive_read_errors", stats.read_errors.get());
        out.field("tiered_archive_write_errors", stats.write_errors.get());
    }
}
