//! Protects the keys and definitions of a node from entries that were made in another cluster.
//!
//! A cluster has no identity, and `CLUSTER MEET` or a reset node can join two of them. But every change
//! is first announced to all owners of slots. An entry that arrives without its announcement may
//! therefore be foreign. It is replaced by a greater one if it could do harm.

use tsubame_search::Definition;

use super::catalog::{Catalog, with_words};
use super::entries::{Entries, Entry, UNVERSIONED, Version, extended, lineage};

/// What an entry defines, in the order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// An index or a dictionary.
    Permanent,
    Alias,
    Temporary,
    Deleted,
}

impl Entries {
    /// Replaces the harmful ones among these entries of another node. `own` are those of a node that
    /// owns slots, and `is_announced` takes the ID of a change. Returns `true` if any was replaced.
    pub fn resolve_conflicts(&mut self, own: &Self, is_announced: &dyn Fn(u64) -> bool) -> bool {
        let mut has_conflicts = false;
        for (key, entry) in &mut self.by_key {
            let own = own.by_key.get(key);
            if own.is_some_and(|own| own >= entry) {
                continue;
            }
            let name = key.get(1..).unwrap_or_default().escape_ascii();
            let (time, id) = version(entry);
            let time = time.saturating_add(1);
            if let Some(own) = own.filter(|own| !is_announced(id) && takes_precedence(own, entry)) {
                tracing::warn!(
                    "Keeping the search definition {name}: a node has changed an unrelated one of \
                     that name, probably in another cluster"
                );
                *entry = (extended(lineage(&own.0), (time, version(own).1)), own.1.clone());
            } else if kind(entry) == Kind::Temporary && !is_expected(entry, own, is_announced) {
                tracing::warn!(
                    "Dropping the TEMPORARY index {name} and keeping its documents: a primary has no \
                     record of its creation"
                );
                // Without the replaced version, a running FT.CREATE is repeated.
                *entry = (extended(&lineage(&entry.0)[1..], (time, id)), Vec::new());
            } else {
                continue;
            }
            has_conflicts = true;
        }
        has_conflicts
    }

    /// Returns `true` if [`Entries::resolve_conflicts`] would reject a `TEMPORARY` index.
    pub fn has_unexpected_timer(&self, own: &Self, is_announced: &dyn Fn(u64) -> bool) -> bool {
        self.by_key.iter().any(|(key, entry)| {
            let own = own.by_key.get(key);
            own < Some(entry)
                && kind(entry) == Kind::Temporary
                && !is_expected(entry, own, is_announced)
        })
    }
}

impl Catalog {
    /// Returns the entries that this node must apply before it takes slots from a node with the entries
    /// `source`, if there are any. A source that loses its last slot cannot protect its keys itself.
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
        && kind(own) < Kind::Temporary
        && (kind(own), ours.last()) < (kind(other), theirs.last())
}

/// Returns `true` if this node has the index already, or if its creation was announced.
fn is_expected(entry: &Entry, own: Option<&Entry>, is_announced: &dyn Fn(u64) -> bool) -> bool {
    // Each change of an index adds one statement.
    let creation = entry.0.get(entry.1.len() - 1);
    own.is_some_and(|own| own.1.first() == entry.1.first())
        || creation.is_some_and(|(_, id)| is_announced(*id))
}

fn kind((_, statements): &Entry) -> Kind {
    let kind = |words: &[&[u8]]| match words {
        [b"FT.CREATE", _, words @ ..] if Definition::without_timer(words).is_some() => {
            Ok(Kind::Temporary)
        }
        [b"FT.ALIASADD", ..] => Ok(Kind::Alias),
        _ => Ok(Kind::Permanent),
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
        proptest::sample::select(
            &[Kind::Permanent, Kind::Alias, Kind::Temporary, Kind::Deleted][..],
        )
    }

    /// Replaces the definition of `i`. `number` is the time and the ID of the change.
    fn change(catalog: &mut Catalog, kind: Kind, number: u64) -> Entries {
        let before = catalog.entries();
        (catalog.indexes, catalog.aliases) = Default::default();
        let option = if kind == Kind::Temporary { "TEMPORARY 9" } else { "" };
        let line = format!("{option} SCHEMA f{number} TAG");
        if kind == Kind::Alias {
            catalog.aliases.insert(b"i"[..].into(), line.as_bytes().into());
        } else if kind != Kind::Deleted {
            let words = Vec::from_iter(line.split_whitespace().map(str::as_bytes));
            catalog.create(b"i", &words).expect("the definition is valid");
        }
        catalog.record_changes(&before, number, number)
    }

    fn receive(catalog: &mut Catalog, mut entries: Entries, announced: &[u64]) {
        entries.resolve_conflicts(&catalog.entries(), &|id| announced.contains(&id));
        catalog.merge(entries, false).expect("the entries are valid");
    }

    fn digest(catalog: &Catalog, is_temporary: bool) -> Option<u64> {
        let index = catalog.get(b"i")?;
        (index.definition().idle_max.is_some() == is_temporary).then(|| index.digest())
    }

    #[test]
    fn creation_that_a_node_has_rejected_counts_as_lost() {
        for (announced, is_accepted) in [(1, true), (2, false)] {
            let (mut creator, mut other) = Default::default();
            let changes = change(&mut creator, Kind::Temporary, 1);
            receive(&mut other, creator.entries(), &[announced]);
            receive(&mut creator, other.entries(), &[]);
            assert_eq!([creator.includes(&changes), other.get(b"i").is_some()], [is_accepted; 2]);
        }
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
                receive(&mut nodes[to], entries, &[]);
                let temporary = digest(&nodes[to], true);
                prop_assert!(temporary.is_none() || temporary == digest(&clusters[to % 3], true));
            }
            prop_assert!(nodes.iter().all(|node| node.entries() == nodes[0].entries()));
            let first_version = |it: &&Catalog| it.versions.values().flatten().min().copied();
            let permanent = clusters.iter().filter(|it| digest(it, false).is_some());
            let oldest = permanent.min_by_key(first_version).and_then(|it| digest(it, false));
            prop_assert_eq!(digest(&nodes[0], false), oldest);
        }

        #[test]
        fn outdated_node_never_restores_its_definition(
            changes in vec(kinds(), 1..80),
            is_versioned: bool,
        ) {
            let mut current = Catalog::default();
            change(&mut current, Kind::Permanent, 1);
            current.versions.retain(|_, _| is_versioned);
            let mut outdated = current.clone();
            (2..).zip(changes).for_each(|(number, kind)| _ = change(&mut current, kind, number));
            receive(&mut outdated, current.entries(), &[]);
            prop_assert_eq!(digest(&outdated, false), digest(&current, false));
        }
    }
}
