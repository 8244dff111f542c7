//! Computes how much free disk space spill files must leave for the AOF and the RDB file.

use tsubame_base::sys::SpillArea;

use crate::persistence::Persistence;
use crate::server::Server;

/// Returns the area for optional spill files. They leave space for one snapshot plus
/// `spill-disk-reserve`. They stop growing while another `spill-disk-reserve` is still free, so
/// that a file is not discarded as soon as it has been written.
pub fn spill_area(server: &Server) -> SpillArea {
    let reserve = server.config.spill_disk_reserve.get();
    let keep_reserve_bytes = snapshot_size_estimate(server).saturating_add(reserve);
    SpillArea {
        dir: server.config.dir.get(),
        write_reserve_bytes: keep_reserve_bytes.saturating_add(reserve),
        keep_reserve_bytes,
    }
}

/// Returns the area for the snapshot of a disk-based full sync, which fails without its file.
/// It only leaves space for the AOF to grow, and less of it on a small disk.
pub fn sync_file_area(server: &Server) -> SpillArea {
    let dir = server.config.dir.get();
    let mut area = SpillArea { dir, write_reserve_bytes: 0, keep_reserve_bytes: 0 };
    if Persistence::of(server).aof.is_on() {
        let reserve = server.config.spill_disk_reserve.get();
        area.keep_reserve_bytes = reserve.min(area.capacity_bytes() / 8);
        area.write_reserve_bytes = 2 * area.keep_reserve_bytes;
    }
    area
}

/// Returns an upper estimate of the snapshot size: the memory in use, excluding the log, plus the
/// values in tiered storage and what compression saves.
pub fn snapshot_size_estimate(server: &Server) -> u64 {
    let cold_bytes = server.engine.store.device_bytes();
    server.memory.accounting.used().saturating_sub(server.engine.oplog.heap_bytes())
        + cold_bytes
        + server.engine.store.compaction.saved_bytes()
}
