//! Loads the cold chunks that a write needs, before the command changes anything. See
//! `docs/internals/time-series-tiering.md`.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use tsubame_storage::keyspace::{Key, Keyspace};
use tsubame_timeseries::{DestinationAccess, Sample, Series, TIMESTAMP_MAX};
use tsubame_types::node_tiering::NodeLoader;

use super::links::{as_series, is_destination};
use crate::commands::{CommandResult, Cx};
use crate::server::Server;

/// Loads what adding these samples in this order needs. Their destinations must be locked.
#[inline]
pub(super) fn load_for_add<'k>(
    cx: &Cx<'_>,
    samples: impl Iterator<Item = (&'k Key<'k>, Sample)>,
) -> CommandResult {
    if !may_be_cold(cx) {
        return Ok(());
    }
    let ks = &cx.ks;
    let found =
        samples.filter_map(|(key, sample)| Some((key, as_series(ks.peek_shared(key))?, sample)));
    let has_rules = |series: &Series| !series.links().rules.is_empty();
    let loader = &mut cx.node_loader();
    let mut latest = HashMap::<&[u8], u64>::new();
    for (key, series, sample @ Sample { timestamp, .. }) in found {
        // Only a rule treats a sample differently if a later one or a NaN sample precedes it.
        let may_be_late = has_rules(series) && {
            let previous = latest.get(key.bytes).copied();
            let late_until = if sample.is_number() { timestamp } else { TIMESTAMP_MAX };
            latest.insert(key.bytes, late_until.max(previous.unwrap_or(0)));
            previous.is_some_and(|previous| timestamp <= previous)
        };
        load_destinations(ks, key, &series.load_for_add(timestamp, may_be_late, loader)?, loader)?;
    }
    Ok(())
}

/// Loads what deleting a range needs. The other ends of the rules must be locked.
pub(super) fn load_for_delete(
    cx: &Cx<'_>,
    key: &Key<'_>,
    series: &Series,
    range: &RangeInclusive<u64>,
) -> CommandResult {
    if !may_be_cold(cx) {
        return Ok(());
    }
    let loader = &mut cx.node_loader();
    load_destinations(&cx.ks, key, &series.load_for_delete(range, loader)?, loader)
}

pub(super) fn has_archive(server: &Server) -> bool {
    server.engine.store.has_archive()
}

/// The store of an offloaded command has no tier, so this asks the server.
#[inline]
pub(super) fn may_be_cold(cx: &Cx<'_>) -> bool {
    cx.server.engine.store.may_have_cold_nodes()
}

fn load_destinations(
    ks: &Keyspace<'_>,
    source: &Key<'_>,
    accesses: &[DestinationAccess],
    loader: &mut NodeLoader,
) -> CommandResult {
    for access in accesses {
        let key = Key::new(&access.destination);
        if is_destination(ks, source, &key)
            && let Some(destination) = as_series(ks.peek_shared(&key))
        {
            destination.load_for_apply(access, loader)?;
        }
    }
    Ok(())
}
