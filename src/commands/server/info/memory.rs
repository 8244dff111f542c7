//! The memory section of INFO.

use std::sync::LazyLock;

use tsubame_config::Choice;
use tsubame_storage::keyspace::{DbFilter, EvictionScope, TemplateStats};
use tsubame_storage::stats::human_bytes;
use tsubame_types::node_compression::NodeStats;

use super::InfoWriter;
use crate::server::{LogMemory, Server};

static SYSTEM_MEMORY_BYTES: LazyLock<u64> = LazyLock::new(tsubame_base::sys::system_memory_bytes);
static CGROUP_BYTES: LazyLock<Option<u64>> =
    LazyLock::new(tsubame_base::sys::os::cgroup_memory_limit);

pub(super) fn memory(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let used = server.memory.accounting.memory();
    let peak = server.diagnostics.update_memory_peak(used.allocated);
    let overhead = server.memory_overhead();
    let dataset = used.allocated.saturating_sub(overhead);
    let above_startup = used.allocated.saturating_sub(server.diagnostics.memory_at_start()).max(1);
    let percent = |part: u64, total: u64| format!("{:.2}%", part as f64 * 100.0 / total as f64);
    out.section("Memory");
    write_bytes(out, "used_memory", used.allocated);
    write_bytes(out, "used_memory_rss", used.rss);
    write_bytes(out, "used_memory_peak", peak);
    out.field("used_memory_peak_perc", percent(used.allocated, peak.max(1)));
    out.field("used_memory_overhead", overhead);
    out.field("used_memory_startup", server.diagnostics.memory_at_start());
    out.field("used_memory_dataset", dataset);
    out.field("used_memory_dataset_perc", percent(dataset.min(above_startup), above_startup));
    out.field("allocator_allocated", used.allocated);
    out.field("allocator_active", used.active);
    out.field("allocator_resident", used.resident);
    out.field("allocator_muzzy", used.muzzy);
    write_bytes(out, "total_system_memory", *SYSTEM_MEMORY_BYTES);
    let scripting = &server.scripting;
    let (vm, cache) = (scripting.vm_bytes() as u64, scripting.cache.stats());
    out.field("used_memory_lua", vm);
    out.field("used_memory_vm_eval", vm);
    out.field("used_memory_lua_human", human_bytes(vm));
    out.field("used_memory_scripts_eval", cache.bytes);
    out.field("number_of_cached_scripts", cache.script_count);
    let (functions, function_vm) = (scripting.functions.get(), scripting.function_vm_bytes());
    out.field("number_of_functions", functions.function_count());
    out.field("number_of_libraries", functions.libraries().len());
    out.field("used_memory_vm_functions", function_vm);
    write_bytes(out, "used_memory_vm_total", vm + function_vm as u64);
    let function_bytes = functions.bytes();
    out.field("used_memory_functions", function_bytes);
    write_bytes(out, "used_memory_scripts", (cache.bytes + function_bytes) as u64);
    write_bytes(out, "maxmemory", server.config.maxmemory.get());
    let config = &server.config;
    // Job queues read this field, and warn if their keys can be evicted.
    let policy = out.db.map_or(config.maxmemory_policy.get(), |db| config.eviction_policy(db));
    out.field("maxmemory_policy", policy.word());
    out.field("lfu_reuse_weight", server.engine.store.admission.weight().round() as u64);
    if config.database_limits.is_set() {
        let scope = EvictionScope::new(&server.engine.store, DbFilter::All);
        out.field("evictable_databases", scope.eligible_dbs(&server.engine.store).count());
    }
    write_ratio(out, "allocator_frag", used.allocated + used.fragmented, used.allocated);
    write_ratio(out, "allocator_rss", used.resident, used.active);
    write_ratio(out, "rss_overhead", used.rss, used.resident);
    let fragmentation = used.rss as f64 / used.allocated.max(1) as f64;
    out.field("mem_fragmentation_ratio", format_args!("{fragmentation:.2}"));
    out.field("mem_fragmentation_bytes", used.rss as i64 - used.allocated as i64);
    let log = OplogMemory::from_server(server);
    let temporary = used.allocated.saturating_sub(server.memory.accounting.counted());
    let clients = server.uncounted_client_bytes();
    out.field("mem_not_counted_for_evict", log.replicas + log.aof + clients + temporary);
    out.field("mem_replication_backlog", log.backlog);
    out.field("mem_total_replication_buffers", log.backlog + log.replicas);
    out.field("mem_replicas_repl_buffer", 0);
    out.field("mem_clients_slaves", log.replicas);
    out.field("mem_clients_normal", server.clients.memory_with_admin());
    let cluster = server.cluster();
    let links =
        cluster.map_or(0, |cluster| cluster.with(|cluster, _| cluster.links_memory_usage()));
    out.field("mem_cluster_links", links);
    write_zeros(out, &["mem_cluster_slot_import", "mem_cluster_slot_export"]);
    out.field("mem_aof_buffer", log.aof);
    out.field("mem_allocator", tsubame_base::sys::allocator::NAME);
    write_zeros(out, &["mem_overhead_db_hashtable_rehashing"]);
    out.field("active_defrag_running", server.memory.defrag.cpu_percent());
    out.field("lazyfree_pending_objects", server.memory.lazy_free.pending());
    out.field("lazyfreed_objects", server.memory.lazy_free.freed());
    // The change of these after a write would confirm guesses about the values of other keys.
    if out.key_filter.shows_all() {
        write_compaction(out);
    }
    out.field("cgroup_memory_limit", CGROUP_BYTES.unwrap_or(0));
    let others =
        [("lua", vm + function_vm as u64), ("log", log.replicas + log.aof), ("clients", clients)];
    for (name, bytes) in server.memory.accounting.temporary_bytes().chain(others) {
        out.text.push_str("mem_temporary_");
        out.field(name, bytes);
    }
    out.field("reply_budget", server.reply_budget());
}

/// The memory of the operation log in bytes, attributed to its consumers.
pub(in crate::commands::server) struct OplogMemory {
    pub backlog: u64,
    pub replicas: u64,
    pub aof: u64,
}

impl OplogMemory {
    pub(in crate::commands::server) fn from_server(server: &Server) -> Self {
        let LogMemory { backlog, beyond_backlog } = server.log_memory();
        match server.replication.replicas().is_empty() {
            true => Self { backlog, replicas: 0, aof: beyond_backlog },
            false => Self { backlog, replicas: beyond_backlog, aof: 0 },
        }
    }
}

fn write_bytes(out: &mut InfoWriter<'_>, name: &str, bytes: u64) {
    out.field(name, bytes);
    out.text.push_str(name);
    out.field("_human", human_bytes(bytes));
}

fn write_ratio(out: &mut InfoWriter<'_>, name: &str, larger: u64, smaller: u64) {
    let ratio = larger as f64 / smaller.max(1) as f64;
    out.text.push_str(name);
    out.field("_ratio", format_args!("{ratio:.2}"));
    out.text.push_str(name);
    out.field("_bytes", larger as i64 - smaller as i64);
}

fn write_zeros(out: &mut InfoWriter<'_>, names: &[&str]) {
    for name in names {
        out.field(name, 0);
    }
}

fn write_compaction(out: &mut InfoWriter<'_>) {
    let server = out.server;
    let compaction = &server.engine.store.compaction;
    let (values, nodes) = (compaction.dictionaries.stats(), NodeStats::read());
    out.field("compressed_strings", values.strings);
    out.field("compressed_hashes", values.hashes);
    out.field("compressed_nodes", nodes.nodes);
    out.field("compression_saved_bytes", values.saved_bytes + nodes.saved_bytes);
    out.field("compression_pending_bytes", compaction.pending_bytes());
    out.field("compression_dictionaries", values.dictionaries);
    out.field("mem_compression_dictionaries", values.dictionary_bytes);
    let hashes = TemplateStats::read();
    out.field("hash_templates", hashes.templates);
    out.field("hash_template_keys", hashes.hashes);
    out.field("hash_template_saved_bytes", hashes.saved_bytes);
}
