//! Protects the definitions of a node from entries that were made in another cluster.
//!
//! A cluster has no identity, and `CLUSTER MEET` or a reset node can join two of them. But every change
//! is first announced to all owners of slots. An entry that arrives without its announcement may
//! therefore be foreign. It is replaced by a greater one if it could do harm.

use super::catalog::{Catalog, with_words};
use super::entries::{Entries, Entry, UNVERSIONED, Version, extended, lineage};

/// What an entry defines, in the order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// An index or a dictionary.
    Contents,
    Alias,
    Deleted,
}

impl Entries {
    /// Replaces the harmful ones among these entries of another node. `own` are those of a node that
    /// owns slots, and `is_announced` takes the ID of a change. Returns `true` if any was replaced.
    pub fn resolve_conflicts(&mut self, own: &Self, is_announced: &dyn Fn(u64) -> bool) -> bool {
        let mut has_conflicts = false;
        for (key, entry) in &mut self.by_key {
            let (time, id) = version(entry);
            let stays =
                |own: &&Entry| **own < *entry && !is_announced(id) && takes_precedence(own, entry);
            let Some(own) = own.by_key.get(key).filter(stays) else { continue };
            tracing::warn!(
                "Keeping the search definition {}: a node has changed an unrelated one of that name, \
                 probably in another cluster",
                key.get(1..).unwrap_or_default().escape_ascii()
            );
            let version = (time.saturating_add(1), version(own).1);
            *entry = (extended(lineage(&own.0), version), own.1.clone());
            has_conflicts = true;
        }
        has_conflicts
    }
}

impl Catalog {
    /// Returns the entries that this node must apply before it takes slots from a node with the entries
    /// `source`, if there are any. A source that loses its last slot cannot protect them itself.
    pub fn resolve_conflicts_for(&self, source: &Entries) -> Option<Entries> {
        let mut entries = self.entries();
        entries.resolve_conflicts(source, &|_| false).then_some(entries)
    }
}

/// Returns `true` if `own` stays although `other` is greater. This never holds in both directions, so
/// two nodes do not replace each other's entries forever.
fn takes_precedence(own: &Entry, other: &Entry) -> bool {
    let (ours, theirs) = (lineage(&own.0), lineage(&other.0));
    let is_related = ours.iter().any(|(_, id)| theirs.iter().any(|it| it.1 == *id));
    !is_related
        && kind(own) < Kind::Deleted
        && (kind(own), ours.last()) < (kind(other), theirs.last())
}

fn kind((_, statements): &Entry) -> Kind {
    let kind = |words: &[&[u8]]| match words {
        [b"FT.ALIASADD", ..] => Ok(Kind::Alias),
        _ => Ok(Kind::Contents),
    };
    statements.first().and_then(|it| with_words(it.to_vec(), kind).ok()).unwrap_or(Kind::Deleted)
}

fn version(entry: &Entry) -> Version {
    entry.0.first().copied().unwrap_or(UNVERSIONED)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn kinds() -> impl Strategy<Value = Kind> {
        proptest::sample::select(&[Kind::Contents, Kind::Alias, Kind::Deleted][..])
    }

    /// Replaces the definition of `i`. `number` gives the time and the ID of the change. Like random
    /// IDs, these are never adjacent.
    fn change(catalog: &mut Catalog, kind: Kind, number: u64) -> Entries {
        let before = catalog.entries();
        (catalog.indexes, catalog.aliases) = Default::default();
        let line = format!("SCHEMA f{number} TAG");
        if kind == Kind::Alias {
            catalog.aliases.insert(b"i"[..].into(), line.as_bytes().into());
        } else if kind != Kind::Deleted {
            let words = Vec::from_iter(line.split_whitespace().map(str::as_bytes));
            catalog.create(b"i", &words).expect("the definition is valid");
        }
        catalog.record_changes(&before, number, 2 * number)
    }

    fn receive(catalog: &mut Catalog, mut entries: Entries) {
        entries.resolve_conflicts(&catalog.entries(), &|_| false);
        catalog.merge(entries, false).expect("the entries are valid");
    }

    fn digest(catalog: &Catalog) -> Option<u64> {
        catalog.get(b"i").map(|index| index.digest())
    }

    #[test]
    fn complete_flush_spares_a_later_change_of_a_node_with_a_slow_clock() {
        let mut flushed = Catalog::default();
        change(&mut flushed, Kind::Contents, 900);
        let mut changed = flushed.clone();
        change(&mut changed, Kind::Contents, 100);
        let flush = flushed.flush_entries(&(0..tsubame_cluster::SLOTS).collect());
        receive(&mut flushed, flush);
        assert_eq!(digest(&flushed), None);
        receive(&mut flushed, changed.entries());
        assert_eq!(digest(&flushed), digest(&changed));
    }

    proptest! {
        #[test]
        fn clusters_that_meet_converge_without_harm(
            changes in vec((0..3usize, kinds()), 1..12),
            messages in vec((0..6usize, 0..6usize), 0..30),
        ) {
            let mut clusters: [Catalog; 3] = Default::default();
            for (number, (cluster, kind)) in (1..).zip(changes) {
                change(&mut clusters[cluster], kind, number);
            }
            let mut nodes = [&clusters[..], &clusters].concat();
            let rounds = (0..4 * 36).map(|it| (it / 6 % 6, it % 6));
            for (from, to) in messages.into_iter().chain(rounds) {
                let entries = nodes[from].entries();
                receive(&mut nodes[to], entries);
            }
            prop_assert!(nodes.iter().all(|node| node.entries() == nodes[0].entries()));
            let first_version = |it: &&Catalog| it.versions.values().flatten().min().copied();
            let permanent = clusters.iter().filter(|it| digest(it).is_some());
            let oldest = permanent.min_by_key(first_version).and_then(digest);
            prop_assert_eq!(digest(&nodes[0]), oldest);
        }

        /// Three nodes change one name, flush their slots and exchange entries at random. Every state
        /// that they had then reaches two observers, in different orders and with repetitions.
        #[test]
        fn merge_converges_in_any_order(
            steps in vec((0..3usize, 0..6usize, kinds(), 1..20u64), 1..25),
            order in vec(any::<prop::sample::Index>(), 0..40),
        ) {
            let (mut nodes, mut states) = (<[Catalog; 3]>::default(), Vec::new());
            for (id, (node, action, kind, time)) in (0..).zip(steps) {
                let slots = (0..tsubame_cluster::SLOTS).filter(|it| usize::from(it / 6000) == node);
                let entries = match action {
                    0..3 => nodes[action].entries(),
                    3 => change(&mut nodes[node], kind, 100 * time + id),
                    _ => nodes[node].flush_entries(&slots.collect()),
                };
                nodes[node].merge(entries, false)?;
                states.push(nodes[node].entries());
            }
            let [mut first, mut second] = <[Catalog; 2]>::default();
            for state in &states {
                first.merge(state.clone(), false)?;
            }
            for state in order.iter().map(|it| it.get(&states)).chain(states.iter().rev()) {
                second.merge(state.clone(), false)?;
            }
            prop_assert_eq!(digest(&first), digest(&second));
            prop_assert_eq!(&first.aliases, &second.aliases);
            // A deletion by flushes has as much history as its node knew, until the next exchange.
            first.merge(second.entries(), false)?;
            second.merge(first.entries(), false)?;
            prop_assert_eq!(first.entries(), second.entries());
        }

        #[test]
        fn outdated_node_never_restores_its_definition(
            changes in vec(kinds(), 1..80),
            is_versioned: bool,
        ) {
            let mut current = Catalog::default();
            change(&mut current, Kind::Contents, 1);
            current.versions.retain(|_, _| is_versioned);
            let mut outdated = current.clone();
            (2..).zip(changes).for_each(|(number, kind)| _ = change(&mut current, kind, number));
            receive(&mut outdated, current.entries());
            prop_assert_eq!(digest(&outdated), digest(&current));
        }
    }
}
