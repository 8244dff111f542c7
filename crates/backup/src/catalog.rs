//! Reads the manifests of a backup URL, and decides which timeline has each slot at a given time.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use tsubame_cluster::{SLOTS, SlotSet};

use crate::format::{
    BACKUPS_DIR, BackupManifest, Ownership, SlotRanges, Snapshot, TIMELINES_DIR, TimelineManifest,
    decode_manifest, manifest_name,
};
use crate::{Store, StoreError};

/// When a slot moves, the source and the target record that at slightly different times. The last
/// state on the source stands in for this long.
const HANDOVER_MS: u64 = 1000;

/// For [`Goal::Latest`], timelines that end within this time of each other are equally recent.
const LATEST_TOLERANCE_MS: u64 = 10_000;

/// Two nodes of one cluster can claim a slot for this long, because their clocks differ and a node
/// learns late that it has been replaced.
const CLUSTER_OVERLAP_MS_MAX: u64 = 5000;

/// The number of concurrent reads of manifests.
const READS_MAX: usize = 16;

/// The backups at one URL, oldest first.
#[derive(Debug, Default)]
pub struct Catalog {
    pub backups: Vec<BackupManifest>,
    pub timelines: Vec<TimelineManifest>,
    /// The IDs whose manifest is missing or corrupt, each with its error.
    pub damaged: Vec<(String, StoreError)>,
}

/// The point in time to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    At(u64),
    Latest,
}

/// The state of one timeline at `time_ms`, of which only `slots` are wanted.
#[derive(Debug, Clone)]
pub struct Source<'a> {
    pub timeline: &'a TimelineManifest,
    pub time_ms: u64,
    pub slots: SlotSet,
    /// No timeline has the slots at the goal, so this is an earlier state.
    pub is_stale: bool,
}

impl Source<'_> {
    /// Returns the snapshots from which the log can be replayed, oldest first. There is at least
    /// one.
    pub fn snapshots(&self) -> &[Snapshot] {
        let snapshots = &self.timeline.snapshots;
        &snapshots[..snapshots.partition_point(|snapshot| snapshot.time_ms <= self.time_ms)]
    }
}

/// Where each slot comes from in a restore.
#[derive(Debug, Default)]
pub struct Selection<'a> {
    pub time_ms: u64,
    pub sources: Vec<Source<'a>>,
    /// The slots that no timeline has at or before the goal.
    pub missing: SlotSet,
    /// Two timelines that both claim a slot at the goal.
    pub conflicting: Option<[&'a TimelineManifest; 2]>,
}

/// The restorable part of an [`Ownership`].
#[derive(Debug, Clone, Copy)]
struct Claim<'a> {
    timeline: &'a TimelineManifest,
    from_ms: u64,
    until_ms: u64,
    slots: &'a SlotRanges,
}

impl Claim<'_> {
    /// Returns the last time that the claim can stand in for.
    fn valid_until_ms(&self, goal: Goal) -> u64 {
        let is_last = self.until_ms == self.timeline.time_ms;
        self.until_ms.saturating_add(match goal {
            Goal::Latest => LATEST_TOLERANCE_MS,
            // The primary may have accepted writes that were not uploaded.
            Goal::At(_) if is_last => 0,
            Goal::At(_) => HANDOVER_MS,
        })
    }

    /// Returns `true` if both had a slot at the same time, for longer than a failover explains.
    fn overlaps(&self, other: &Self) -> bool {
        let is_cluster = self.timeline.node_id.is_some() && other.timeline.node_id.is_some();
        let overlap_ms =
            self.until_ms.min(other.until_ms).saturating_sub(self.from_ms.max(other.from_ms));
        overlap_ms > if is_cluster { CLUSTER_OVERLAP_MS_MAX } else { 0 }
            && self.slots.intersects(other.slots)
    }

    /// Orders the claims of one slot. The best one is in force at `time_ms` and started last, as a
    /// promoted replica's does. Without one in force, the best one ended last.
    fn rank(&self, goal: Goal, time_ms: u64) -> (bool, u64) {
        let is_running = goal == Goal::Latest && self.until_ms == self.timeline.time_ms;
        let end_ms = if is_running { self.valid_until_ms(goal) } else { self.until_ms };
        if end_ms >= time_ms { (true, self.from_ms) } else { (false, self.until_ms) }
    }
}

impl Catalog {
    /// Reads all manifests.
    pub async fn load(store: &Store) -> Result<Self, StoreError> {
        let mut damaged = Vec::new();
        let mut backups: Vec<BackupManifest> = load_all(store, BACKUPS_DIR, &mut damaged).await?;
        backups.retain(|backup| !backup.shards.is_empty());
        backups.sort_by_key(BackupManifest::time_ms);
        let timelines = load_all(store, TIMELINES_DIR, &mut damaged).await?;
        Ok(Self { backups, timelines, damaged })
    }

    /// Reads the manifest of one timeline again. Returns `None` if it has been deleted.
    pub async fn reload(store: &Store, id: &str) -> Result<Option<TimelineManifest>, StoreError> {
        load_one(store, TIMELINES_DIR, id).await
    }

    /// Returns the last time that any timeline can restore.
    pub fn latest_ms(&self) -> Option<u64> {
        self.claims().map(|claim| claim.until_ms).max()
    }

    /// Chooses a timeline and a time for each slot.
    pub fn select(&self, goal: Goal) -> Selection<'_> {
        let time_ms = match goal {
            Goal::At(time_ms) => time_ms,
            Goal::Latest => self.latest_ms().unwrap_or(0),
        };
        let mut claims: Vec<_> = self.claims().filter(|it| it.from_ms <= time_ms).collect();
        claims.sort_by_key(|claim| std::cmp::Reverse(claim.rank(goal, time_ms)));
        let mut missing: SlotSet = (0..SLOTS).collect();
        let mut sources = Vec::new();
        for claim in &claims {
            let slots: SlotSet = claim.slots.iter().filter(|slot| missing.remove(*slot)).collect();
            if !slots.is_empty() {
                sources.push(Source {
                    timeline: claim.timeline,
                    time_ms: claim.until_ms.min(time_ms),
                    slots,
                    is_stale: claim.valid_until_ms(goal) < time_ms,
                });
            }
        }
        claims.retain(|claim| claim.rank(goal, time_ms).0);
        Selection { time_ms, sources, missing, conflicting: conflicting(&claims) }
    }

    /// Returns the periods in which every slot can be restored, as inclusive ranges of times.
    /// Slots that were never in the backup are ignored.
    pub fn windows(&self) -> Vec<(u64, u64)> {
        // For each time, the claims that start (true) or have just ended (false).
        let mut events: BTreeMap<u64, Vec<(bool, &SlotRanges)>> = BTreeMap::new();
        let mut known = SlotSet::new();
        for claim in self.claims() {
            claim.slots.iter().for_each(|slot| _ = known.insert(slot));
            let end_ms = claim.valid_until_ms(Goal::At(0)).saturating_add(1);
            events.entry(claim.from_ms).or_default().push((true, claim.slots));
            events.entry(end_ms).or_default().push((false, claim.slots));
        }
        let (mut counts, mut covered) = (vec![0i64; SLOTS.into()], 0);
        let (mut windows, mut start_ms) = (Vec::new(), None);
        for (time_ms, changes) in events {
            for (is_start, slot) in changes.iter().flat_map(|it| it.1.iter().map(|s| (it.0, s))) {
                let count = &mut counts[usize::from(slot)];
                covered -= i64::from(*count > 0);
                *count += if is_start { 1 } else { -1 };
                covered += i64::from(*count > 0);
            }
            if covered == i64::from(known.len()) {
                start_ms.get_or_insert(time_ms);
            } else if let Some(start_ms) = start_ms.take() {
                windows.push((start_ms, time_ms - 1));
            }
        }
        windows
    }

    /// Returns the IDs of the timelines that had slots of the timeline `id` at the same time,
    /// except those that it has continued with all their writes, or that have continued it.
    pub fn rivals(&self, id: &str) -> BTreeSet<String> {
        let (own, others): (Vec<_>, Vec<_>) = self.claims().partition(|it| it.timeline.id == id);
        let is_rival = |other: &&Claim<'_>| {
            own.iter().find(|own| own.overlaps(other)).is_some_and(|own| {
                let pair = own.timeline.ancestry.as_ref().zip(other.timeline.ancestry.as_ref());
                !pair.is_some_and(|(a, b)| self.has_all_writes(a, b) || self.has_all_writes(b, a))
            })
        };
        others.iter().filter(is_rival).map(|it| it.timeline.id.clone()).collect()
    }

    fn claims(&self) -> impl Iterator<Item = Claim<'_>> {
        self.timelines.iter().flat_map(|timeline| {
            let first_ms = timeline.snapshots.first().map_or(u64::MAX, |it| it.time_ms);
            let periods = timeline.ownership.iter();
            let restorable = periods.filter(move |it| it.until_ms >= first_ms.max(it.from_ms));
            restorable.map(move |Ownership { from_ms, until_ms, slots }| Claim {
                timeline,
                from_ms: first_ms.max(*from_ms),
                until_ms: *until_ms,
                slots,
            })
        })
    }
}

/// Returns the first two timelines that had a slot at the same time. Nothing in the backup tells
/// which of them the clients used.
fn conflicting<'a>(claims: &[Claim<'a>]) -> Option<[&'a TimelineManifest; 2]> {
    let mut pairs = claims.iter().flat_map(|a| claims.iter().map(move |b| [a, b]));
    let found = pairs.find(|[a, b]| a.timeline.id < b.timeline.id && a.overlaps(b));
    found.map(|pair| pair.map(|claim| claim.timeline))
}

/// Reads the manifest of each subdirectory of `dir`, in the order of their names.
async fn load_all<T: DeserializeOwned>(
    store: &Store,
    dir: &str,
    damaged: &mut Vec<(String, StoreError)>,
) -> Result<Vec<T>, StoreError> {
    let mut ids = store.subdirectories(dir).await?;
    ids.sort();
    let results = stream::iter(&ids).map(|id| load_one(store, dir, id)).buffered(READS_MAX);
    let mut results = results.zip(stream::iter(&ids));
    let mut manifests = Vec::new();
    while let Some((result, id)) = results.next().await {
        match result {
            Ok(manifest) => manifests.extend(manifest),
            Err(error) if error.is_damage() => {
                damaged.push((id.clone(), error));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(manifests)
}

/// Returns `None` for a directory without objects, which some storage systems keep listing.
async fn load_one<T: DeserializeOwned>(
    store: &Store,
    dir: &str,
    id: &str,
) -> Result<Option<T>, StoreError> {
    let name = manifest_name(dir, id);
    let object = match store.get(&name).await {
        Err(StoreError::Missing { .. }) => {
            let dir = format!("{dir}/{id}");
            if pin!(store.list(&dir)).try_next().await?.is_none() {
                return Ok(None);
            }
            // The first manifest may have been written meanwhile.
            store.get(&name).await?
        }
        result => result?,
    };
    decode_manifest(object, id).map(Some).map_err(|cause| store.corrupt(&name, cause))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::format::FileInfo;

    const LOW: (u16, u16) = (0, 99);
    const HIGH: (u16, u16) = (100, 16383);
    pub(crate) const ALL: (u16, u16) = (0, 16383);

    /// Builds a timeline from periods in seconds. An upper-case ID is a standalone server.
    pub(crate) fn timeline(id: &str, periods: &[(u64, u64, (u16, u16))]) -> TimelineManifest {
        let ownership: Vec<_> = (periods.iter())
            .map(|(from, until, (first, last))| Ownership {
                from_ms: from * 1000,
                until_ms: until * 1000,
                slots: SlotRanges::from(&(*first..=*last).collect()),
            })
            .collect();
        let (time_ms, file) = (ownership[0].from_ms, FileInfo { bytes: 0, crc64: String::new() });
        TimelineManifest {
            id: id.to_owned(),
            node_id: (id.to_lowercase() == id).then(|| id.to_owned()),
            time_ms: ownership[ownership.len() - 1].until_ms,
            snapshots: vec![Snapshot { number: 0, time_ms, offset: 0, first_segment: 0, file }],
            ownership,
            ..TimelineManifest::default()
        }
    }

    fn catalog(timelines: &[TimelineManifest]) -> Catalog {
        Catalog { timelines: timelines.to_vec(), ..Catalog::default() }
    }

    /// Describes each source as `ID@MILLISECONDS:FIRST_SLOT`, with `?` if it is stale.
    #[track_caller]
    fn check(catalog: &Catalog, goal: Goal, expected: &str) {
        let selection = catalog.select(goal);
        let mut words: Vec<_> = (selection.sources.iter())
            .map(|source| {
                let (first, stale) =
                    (source.slots.ranges()[0].0, ["", "?"][source.is_stale as usize]);
                format!("{}@{}:{first}{stale}", source.timeline.id, source.time_ms)
            })
            .collect();
        words.sort();
        words.extend((!selection.missing.is_empty()).then(|| "missing".to_owned()));
        words.extend(selection.conflicting.map(|_| "conflict".to_owned()));
        assert_eq!(words.join(" "), expected);
    }

    #[test]
    fn failover_leaves_a_gap_until_the_new_primary_has_a_snapshot() {
        let catalog = catalog(&[
            timeline("old", &[(10, 20, LOW)]),
            timeline("new", &[(23, 29, LOW)]),
            timeline("other", &[(11, 30, HIGH)]),
        ]);
        check(&catalog, Goal::At(10_500), "old@10500:0 missing");
        check(&catalog, Goal::At(20_000), "old@20000:0 other@20000:100");
        check(&catalog, Goal::At(20_001), "old@20000:0? other@20001:100");
        check(&catalog, Goal::At(23_000), "new@23000:0 other@23000:100");
        check(&catalog, Goal::Latest, "new@29000:0 other@30000:100");
        assert_eq!(catalog.windows(), [(11_000, 20_000), (23_000, 29_000)]);
    }

    #[test]
    fn moving_slot_comes_from_its_last_owner() {
        let catalog = catalog(&[
            timeline("source", &[(10, 20, ALL), (21, 30, HIGH)]),
            timeline("target", &[(21, 30, LOW)]),
        ]);
        check(&catalog, Goal::At(20_900), "source@20000:0");
        check(&catalog, Goal::At(21_000), "source@21000:100 target@21000:0");
        assert_eq!(catalog.windows(), [(10_000, 30_000)]);
    }

    #[test]
    fn latest_state_of_a_shard_whose_backup_stopped_is_stale() {
        let catalog = catalog(&[timeline("a", &[(10, 20, LOW)]), timeline("b", &[(10, 99, HIGH)])]);
        check(&catalog, Goal::Latest, "a@20000:0? b@99000:100");
    }

    #[test]
    fn cluster_nodes_conflict_only_after_a_long_overlap() {
        let failover = catalog(&[timeline("a", &[(10, 23, ALL)]), timeline("b", &[(20, 22, ALL)])]);
        check(&failover, Goal::At(21_000), "b@21000:0");
        check(&failover, Goal::Latest, "b@22000:0");
        let two = catalog(&[timeline("a", &[(10, 40, ALL)]), timeline("b", &[(20, 40, LOW)])]);
        check(&two, Goal::At(21_000), "a@21000:100 b@21000:0 conflict");
    }

    #[test]
    fn standalone_primaries_conflict_only_while_both_run() {
        let both = catalog(&[timeline("A", &[(10, 30, ALL)]), timeline("B", &[(20, 60, ALL)])]);
        check(&both, Goal::At(25_000), "B@25000:0 conflict");
        check(&both, Goal::At(35_000), "B@35000:0");
        let restart = catalog(&[timeline("A", &[(10, 20, ALL)]), timeline("B", &[(21, 22, ALL)])]);
        check(&restart, Goal::Latest, "B@22000:0");
    }
}
