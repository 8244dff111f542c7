//! Measures the keys of any source, and checks that they fit in the target.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, json};
use tsubame_client::Slot;

use super::dump::{Dump, Form};
use super::losses::Losses;
use super::source::{KeySource, State};
use crate::common::{CompressionEstimate, Deployment, Report, Result, compresses};

/// The least memory that a key takes besides its name, even if its value is in tiered storage.
const KEY_OVERHEAD_BYTES: u64 = 27;

#[derive(Default)]
pub(super) struct Survey {
    pub(super) databases: BTreeSet<u32>,
    /// The number of keys and their memory in bytes, by type.
    types: BTreeMap<&'static str, (u64, u64)>,
    /// By database and slot.
    slots: BTreeMap<(u32, u16), Space>,
    must_fit_estimate: bool,
    /// Applies to [`Space::estimate`] if that must fit, and otherwise to [`Space::values`].
    compression: CompressionEstimate,
    /// The number of keys that were read with ordinary commands.
    exported_count: u64,
}

/// The bytes that some keys need. All but `estimate` are lower bounds.
#[derive(Default, Clone, Copy)]
struct Space {
    estimate: u64,
    /// The memory of the keys without their values.
    keys: u64,
    values: u64,
    /// The pieces of the largest module value, which the target holds together for a time.
    pieces: u64,
}

impl Survey {
    /// Reads all keys. Calls `advance` with the size of each batch.
    pub(super) async fn read<S: KeySource + ?Sized>(
        source: &S,
        losses: &Losses<'_>,
        advance: impl Fn(u64),
    ) -> Result<(Self, S::Summary)> {
        let mut survey = Self { must_fit_estimate: S::MUST_FIT_ESTIMATE, ..Self::default() };
        let read = source.read_keys(async |database, keys| {
            advance(keys.len() as u64);
            survey.databases.insert(database);
            for key in &keys {
                let State::Present(dump) = &key.state else { continue };
                survey.add(database, &key.name, dump);
            }
            losses.update(database, &keys)
        });
        read.await.map(|summary| (survey, summary))
    }

    pub(super) fn key_count(&self) -> u64 {
        self.types.values().map(|it| it.0).sum()
    }

    pub(super) fn report(&self, report: &Report) {
        let (mut types, total) = (Map::new(), self.types.values().map(|it| it.1).sum::<u64>());
        for (name, (keys, bytes)) in &self.types {
            report.say(&format!("Type {name}: {keys} key(s), {:.1} MB", megabytes(*bytes)));
            types.insert((*name).to_owned(), json!({ "keys": keys, "memory_bytes": bytes }));
        }
        if let count @ 1.. = self.exported_count {
            report.say(&format!("{count} key(s) are read with ordinary commands instead of DUMP."));
        }
        report.say(&format!("The keys need about {:.1} MB of memory.", megabytes(total)));
        let count = self.exported_count;
        let data = json!({ "types": types, "memory_bytes": total, "keys_without_dump": count });
        report.set("data", data);
    }

    /// Returns a problem for each primary that cannot hold its keys even compressed. Warns about one
    /// that may be too small. Caches do not count, because they give way.
    pub(super) async fn check_space(
        &self,
        report: &Report,
        target: &Deployment,
    ) -> Result<Vec<String>> {
        let (mut problems, show) = (Vec::new(), |bytes| format!("{:.1} MB", megabytes(bytes)));
        for (node, slots) in target.primaries.iter().zip(&target.slots) {
            let (address, info) = (&node.address, node.info("memory").await?);
            let limits = node.info("databases").await?.database_stats();
            for (number, limit) in limits.iter().filter(|(_, it)| it.quota > 0 && !it.is_cache) {
                let bytes = self.space(|db, slot| db == *number && slots.contains(slot)).estimate;
                if bytes > limit.quota {
                    let [bytes, quota] = [bytes, limit.quota].map(show);
                    report.warn(format!(
                        "database {number} of {address} would need about {bytes} without \
                         compression, but its database-limits allow {quota}"
                    ));
                }
            }
            let is_kept = |db| limits.get(&db).is_none_or(|it| !it.is_cache);
            let memory @ 1.. = info.number("maxmemory") else { continue };
            let device = node.info("tiered").await?.number("tiered_size_bytes");
            let Space { estimate, keys, values, pieces } =
                self.space(|db, slot| is_kept(db) && slots.contains(slot));
            let (estimate, room) = (info.number("used_memory_startup") + estimate, memory + device);
            let saved = match device == 0 && compresses(node).await {
                true => self.compression.saved_bytes_max(|slot| slots.contains(slot)),
                false => 0,
            };
            // These two settings can hold more. A managed service may not allow CONFIG.
            let is_plain = node.config("list-compress-depth").await.is_ok_and(|it| it == "0")
                && node.config("ts-archive-url").await.is_ok_and(|it| it.is_empty());
            let all = if is_plain { pieces.max(keys + values.saturating_sub(saved)) } else { 0 };
            // Only values can move to a device.
            let shortage = [[all, room], [keys, memory]].into_iter().find(|it| it[0] > it[1]);
            let need = format!("{address} would need about {} without compression", show(estimate));
            if self.must_fit_estimate && device == 0 && estimate > memory + saved {
                problems.push(format!("{need}, but its maxmemory is {}. Raise it", show(memory)));
            } else if let Some([bytes, room]) = shortage.map(|it| it.map(show)) {
                let setting =
                    if device > 0 && keys <= memory { "tiered-storage-size" } else { "maxmemory" };
                problems.push(format!(
                    "the keys for {address} need at least {bytes}, but it has room for {room}. \
                     Raise its {setting}"
                ));
            } else if estimate > room {
                report.warn(format!("{need}, but has room for {}", show(room)));
            }
        }
        Ok(problems)
    }

    fn add(&mut self, database: u32, name: &[u8], dump: &Dump) {
        let (count, bytes) = self.types.entry(dump.type_name).or_default();
        (*count, *bytes) = (*count + 1, *bytes + dump.memory_bytes);
        let space = self.slots.entry((database, Slot::of(name).get())).or_default();
        space.estimate += dump.memory_bytes;
        space.keys += name.len() as u64 + KEY_OVERHEAD_BYTES;
        match &dump.form {
            Form::Stored(it) if it.is_module => space.pieces = space.pieces.max(dump.bytes_min),
            _ => space.values += dump.bytes_min,
        }
        dump.add_to(name, self.must_fit_estimate, &mut self.compression);
        self.exported_count += u64::from(matches!(dump.form, Form::Commands(_)));
    }

    fn space(&self, includes: impl Fn(u32, u16) -> bool) -> Space {
        let parts = self.slots.iter().filter(|((database, slot), _)| includes(*database, *slot));
        parts.fold(Space::default(), |sum, (_, space)| Space {
            estimate: sum.estimate + space.estimate,
            keys: sum.keys + space.keys,
            values: sum.values + space.values,
            pieces: sum.pieces.max(space.pieces),
        })
    }
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
