//! The databases section of INFO: the limits of each database, and their effects.

use std::sync::atomic::Ordering::Relaxed;

use tsubame_config::Choice;

use super::InfoWriter;

/// Has a line for each database with limits, keys or evictions, if `database-limits` is set.
pub(super) fn databases(out: &mut InfoWriter<'_>) {
    out.section("Databases");
    let (config, store) = (&out.server.config, &out.server.engine.store);
    let limits = config.database_limits.all();
    let count = if limits.is_empty() { 0 } else { store.databases() };
    let is_used = |db| store.totals.get(db, false) > 0 || out.server.databases.has_evicted(db);
    for db in (0..count).filter(|db| limits.contains_key(db) || is_used(*db)) {
        let (limit, state) = (config.database_limits.get(db), out.server.databases.get(db));
        let line = format!(
            "used_memory={},maxmemory={},maxmemory_policy={},rate={},evicted_keys={},\
             rejected_commands={},delayed_commands={},evict={}",
            store.totals.memory(db),
            limit.quota,
            config.eviction_policy(db).word(),
            limit.rate,
            state.evicted_keys.load(Relaxed),
            state.rejected_commands.load(Relaxed),
            state.delayed_commands.load(Relaxed),
            limit.evict.map_or("default", |rule| rule.word()),
        );
        out.field(format!("database_{db}"), line);
    }
}
