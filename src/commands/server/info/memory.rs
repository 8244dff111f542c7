//! The memory section of INFO.

use super::{Page, sections};
use crate::server::{LogMemory, Server};
use crate::stats::human;

pub(super) fn memory(page: &mut Page<'_>) {
    let server = page.server;
    let used = server.accounting.memory();
    let peak = server.journal.note_memory(used.allocated);
    let overhead = server.memory_beside_data();
    let dataset = used.allocated.saturating_sub(overhead);
    let over_start = used.allocated.saturating_sub(server.journal.memory_at_start()).max(1);
    let percent = |part: u64, whole: u64| format!("{:.2}%", part as f64 * 100.0 / whole as f64);
    page.title("Memory");
    both(page, "used_memory", used.allocated);
    both(page, "used_memory_rss", used.rss);
    both(page, "used_memory_peak", peak);
    page.line("used_memory_peak_perc", percent(used.allocated, peak.max(1)));
    page.line("used_memory_overhead", overhead);
    page.line("used_memory_startup", server.journal.memory_at_start());
    page.line("used_memory_dataset", dataset);
    page.line("used_memory_dataset_perc", percent(dataset.min(over_start), over_start));
    page.line("allocator_allocated", used.allocated);
    page.line("allocator_active", used.active);
    page.line("allocator_resident", used.resident);
    page.line("allocator_muzzy", used.muzzy);
    both(page, "total_system_memory", system_memory());
    let scripting = &server.scripting;
    let (vm, cache) = (scripting.vm_bytes() as u64, scripting.cache.stats());
    page.line("used_memory_lua", vm);
    page.line("used_memory_vm_eval", vm);
    page.line("used_memory_lua_human", human(vm));
    page.line("used_memory_scripts_eval", cache.bytes);
    page.line("number_of_cached_scripts", cache.script_count);
    let (functions, function_vm) = (scripting.functions.get(), scripting.function_vm_bytes());
    page.line("number_of_functions", functions.function_count());
    page.line("number_of_libraries", functions.libraries().len());
    page.line("used_memory_vm_functions", function_vm);
    both(page, "used_memory_vm_total", vm + function_vm as u64);
    let function_bytes = functions.bytes();
    page.line("used_memory_functions", function_bytes);
    both(page, "used_memory_scripts", (cache.bytes + function_bytes) as u64);
    both(page, "maxmemory", server.config.maxmemory.get());
    page.line("maxmemory_policy", sections::policy_name(server.config.maxmemory_policy.get()));
    ratio(page, "allocator_frag", used.active, used.allocated);
    ratio(page, "allocator_rss", used.resident, used.active);
    ratio(page, "rss_overhead", used.rss, used.resident);
    let fragmentation = used.rss as f64 / used.allocated.max(1) as f64;
    page.line("mem_fragmentation_ratio", format!("{fragmentation:.2}"));
    page.line("mem_fragmentation_bytes", used.rss as i64 - used.allocated as i64);
    let log = LogUse::of(server);
    let temporary = used.allocated.saturating_sub(server.accounting.counted());
    page.line("mem_not_counted_for_evict", log.replicas + log.aof + temporary);
    page.line("mem_replication_backlog", log.backlog);
    page.line("mem_total_replication_buffers", log.backlog + log.replicas);
    page.line("mem_replicas_repl_buffer", 0);
    page.line("mem_clients_slaves", log.replicas);
    page.line("mem_clients_normal", server.clients.memory_with_admin());
    let cluster = server.cluster.as_ref();
    let links = cluster.map_or(0, |cluster| cluster.with(|cluster, _| cluster.links_bytes()));
    page.line("mem_cluster_links", links);
    zeros(page, &["mem_cluster_slot_import", "mem_cluster_slot_export"]);
    page.line("mem_aof_buffer", log.aof);
    page.line("mem_allocator", crate::sys::allocator::NAME);
    zeros(page, &["mem_overhead_db_hashtable_rehashing", "active_defrag_running"]);
    page.line("lazyfree_pending_objects", server.lazy_free.pending());
    page.line("lazyfreed_objects", server.lazy_free.freed());
}

/// What the log takes, by whom it is kept for.
pub(in crate::commands::server) struct LogUse {
    pub backlog: u64,
    pub replicas: u64,
    pub aof: u64,
}

impl LogUse {
    pub(in crate::commands::server) fn of(server: &Server) -> Self {
        let LogMemory { backlog, beyond_backlog } = server.log_memory();
        match server.replication.replicas().is_empty() {
            true => Self { backlog, replicas: 0, aof: beyond_backlog },
            false => Self { backlog, replicas: beyond_backlog, aof: 0 },
        }
    }
}

fn both(page: &mut Page<'_>, name: &str, bytes: u64) {
    page.line(name, bytes);
    page.line(format!("{name}_human"), human(bytes));
}

fn ratio(page: &mut Page<'_>, name: &str, larger: u64, smaller: u64) {
    let ratio = larger as f64 / smaller.max(1) as f64;
    page.line(format!("{name}_ratio"), format!("{ratio:.2}"));
    page.line(format!("{name}_bytes"), larger as i64 - smaller as i64);
}

fn zeros(page: &mut Page<'_>, names: &[&str]) {
    for name in names {
        page.line(name, 0);
    }
}

fn system_memory() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram * u64::from(info.mem_unit.max(1))
}
