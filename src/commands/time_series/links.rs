//! The other ends of compaction rules, which are keys that no argument names.
//!
//! A rule is in effect only while each of its keys names the other. Deleting, replacing or moving a
//! key therefore needs no access to the other one. A command calls [`lock`] before its first change
//! and before it looks at such a key.

use std::sync::Arc;

use tsubame_acl::KeyFilter;
use tsubame_storage::keyspace::{Change, Key, KeyEvent, KeyRef, Keyspace};
use tsubame_timeseries::{Compaction, Links, Sample, Series};
use tsubame_types::node_tiering::{NodeError, NodeLoader};

use super::chunks::may_be_cold;
use crate::commands::cost::offload_if_expensive;
use crate::commands::{CommandError, CommandResult, Cx};

const SAMPLES_PER_STEP: usize = 4;
use crate::session::ClientFlags;

pub(super) type Name = Arc<[u8]>;

/// Locks the keys that series are linked to, and loads their values. After an error, the handler
/// must return without having changed anything.
pub(super) fn lock(cx: &mut Cx<'_>, names: &[Name]) -> CommandResult {
    if names.is_empty() {
        return Ok(());
    }
    if cx.ks.store.is_scratch() {
        if cx.has_linked_keys() {
            // The worker has locked and loaded the same keys, and none has changed since.
            return Ok(());
        }
        // The series had no rule when the command was offloaded.
        let text = "TRYAGAIN a compaction rule was created while the command was waiting";
        return Err(CommandError::Raw(text.to_owned()));
    }
    let visit_keys = |add: &mut dyn FnMut(&[u8])| names.iter().for_each(|name| add(name));
    cx.extend_lock_set(visit_keys)?;
    if names.iter().any(|name| may_be_on_other_node(cx, &Key::new(name))) {
        return Err(CommandError::TryAgain);
    }
    cx.load_values(visit_keys)?;
    if may_be_cold(cx) {
        cx.add_linked_keys(names.iter().map(|name| &**name));
    }
    Ok(())
}

/// Offloads a write that decodes this many samples, together with the keys that it has passed to
/// [`lock`].
#[inline]
pub(super) fn offload_write(cx: &mut Cx<'_>, samples: usize, names: &[Name]) -> CommandResult {
    offload_if_expensive(samples / SAMPLES_PER_STEP, cx.can_offload && samples > 0)
        .inspect_err(|_| cx.add_linked_keys(names.iter().map(|name| &**name)))
}

/// Returns the keys at the other ends of the rules.
pub(super) fn names(links: &Links) -> Vec<Name> {
    let destinations = links.rules.iter().map(|rule| &rule.destination);
    links.known_source().into_iter().chain(destinations).cloned().collect()
}

/// Fails if `key` is a series that is linked to a key which `filter` hides. The `DUMP` payload of a
/// series has those names.
pub(in crate::commands) fn check_links_are_shown(
    ks: &Keyspace<'_>,
    key: &Key<'_>,
    filter: &KeyFilter,
) -> CommandResult {
    if !filter.shows_all()
        && let Some(series) = as_series(ks.peek_shared(key))
        && !names(series.links()).iter().all(|name| filter.shows(ks.db, name))
    {
        return Err(CommandError::NoPerm(
            "No permissions to read a key of a compaction rule".into(),
        ));
    }
    Ok(())
}

/// Returns `true` if a key is missing while its slot moves key by key. Treating it as deleted would
/// lose a bucket or the rule. A replayed command has passed this check on its primary.
fn may_be_on_other_node(cx: &Cx<'_>, key: &Key<'_>) -> bool {
    cx.server.sharding().is_some_and(|cluster| cluster.map().is_open(key.slot))
        && !cx.client.flags.intersects(ClientFlags::REPLAY)
        && cx.ks.peek_shared(key).is_none()
}

/// Locks the other ends of the rules of `key`. Returns the links that are in effect, which are none
/// unless the key is a series.
pub(super) fn lock_all(cx: &mut Cx<'_>, key: &Key<'_>) -> Result<Links, CommandError> {
    let Some(series) = as_series(cx.ks.peek_shared(key)) else { return Ok(Links::default()) };
    let mut links = series.links().clone();
    links.source = links.known_source().cloned();
    let names = names(&links);
    lock(cx, &names)?;
    if cx.spec.is_write() {
        // A replica sees an expired key until its deletion has been propagated.
        names.iter().for_each(|name| _ = cx.ks.peek(&Key::new(name)));
    }
    let ks = &cx.ks;
    links.source.take_if(|source| source_of(ks, key, source).is_none());
    links.rules.retain(|rule| is_destination(ks, key, &Key::new(&rule.destination)));
    Ok(links)
}

/// Loads the chunks that [`change`] needs for these keys, which must be locked.
pub(super) fn load_for_change<'n>(
    cx: &Cx<'_>,
    names: impl IntoIterator<Item = &'n [u8]>,
) -> CommandResult {
    let loader = &mut cx.node_loader();
    let mut found =
        names.into_iter().filter_map(|name| as_series(cx.ks.peek_shared(&Key::new(name))));
    found.try_for_each(|series| series.load_for_retention(loader))?;
    cx.continue_on_worker()
}

/// Returns the open bucket of the rule that writes to the series `key`, for `LATEST`. Its source
/// must be locked.
pub(super) fn latest(
    ks: &Keyspace<'_>,
    key: &Key<'_>,
    loader: &mut NodeLoader,
) -> Result<Option<Sample>, NodeError> {
    let Some(source) = source_name(ks, key).and_then(|name| source_of(ks, key, &name)) else {
        return Ok(None);
    };
    source.load_for_latest(key.bytes, loader).map(|()| source.latest_for(key.bytes))
}

/// Returns the name of the key that a series considers its source.
pub(super) fn source_name(ks: &Keyspace<'_>, key: &Key<'_>) -> Option<Name> {
    as_series(ks.peek_shared(key))?.links().known_source().cloned()
}

/// Applies the writes of the rules of `source`. Their destinations must be locked.
pub(super) fn apply(
    ks: &mut Keyspace<'_>,
    source: &Key<'_>,
    compactions: &mut Vec<Compaction>,
    event: KeyEvent,
) {
    for Compaction { destination, write } in compactions.drain(..) {
        let key = Key::new(&destination);
        if ks.exists(&key)
            && is_destination(ks, source, &key)
            && let Ok(Some(series)) = ks.write::<Series>(&key)
        {
            if series.links().known_source().is_none() {
                series
                    .restore_links(Links { source: Some(source.bytes.into()), rules: Vec::new() });
            }
            if series.apply(write) {
                ks.record(&key, Change::new(event, 0));
            }
        }
    }
}

/// The links of a key that is being renamed.
pub(in crate::commands) struct RenamedLinks(Links);

impl RenamedLinks {
    /// Locks the other ends of the rules of `from`, if it is a series. A rule between `from` and
    /// `to` ends, because `to` is replaced.
    pub(in crate::commands) fn lock(
        cx: &mut Cx<'_>,
        from: &Key<'_>,
        to: &Key<'_>,
    ) -> Result<Self, CommandError> {
        let mut links = lock_all(cx, from)?;
        let is_involved = |name: &[u8]| name == from.bytes || name == to.bytes;
        links.source.take_if(|source| is_involved(source));
        links.rules.retain(|rule| !is_involved(&rule.destination));
        let destinations = links.rules.iter().map(|rule| &rule.destination);
        load_for_change(cx, links.source.iter().chain(destinations).map(|name| &**name))?;
        Ok(Self(links))
    }

    /// Makes the rules follow the key, which has been renamed.
    pub(in crate::commands) fn apply(self, ks: &mut Keyspace<'_>, from: &Key<'_>, to: &Key<'_>) {
        let Self(links) = self;
        if links.source.is_none() && links.rules.is_empty() {
            return;
        }
        for rule in &links.rules {
            change(ks, &rule.destination, |links| links.source = Some(to.bytes.into()));
            ks.record(&Key::new(&rule.destination), Change::new(KeyEvent::TsLinkRenamed, 0));
        }
        if let Some(source) = &links.source {
            change(ks, source, |links| {
                links.rules.retain(|rule| *rule.destination != *to.bytes);
                let rules = links.rules.iter_mut().filter(|rule| *rule.destination == *from.bytes);
                rules.for_each(|rule| rule.destination = to.bytes.into());
            });
            ks.record(&Key::new(source), Change::new(KeyEvent::TsLinkRenamed, 0));
        }
        if let Ok(Some(series)) = ks.write_no_touch::<Series>(to) {
            series.restore_links(links);
        }
    }
}

/// Changes the links of a series that exists. Call [`load_for_change`] first.
pub(super) fn change(ks: &mut Keyspace<'_>, name: &[u8], change: impl FnOnce(&mut Links)) {
    let key = Key::new(name);
    if let Ok(Some(series)) = ks.write_no_touch::<Series>(&key) {
        series.change_links(change);
        ks.record(&key, Change::new(KeyEvent::TsLinkChanged, 0));
    }
}

pub(super) fn as_series(found: Option<KeyRef<'_>>) -> Option<&Series> {
    found?.typed().ok()
}

/// Returns the series `source` if it has a rule for `destination`.
fn source_of<'a>(ks: &'a Keyspace<'_>, destination: &Key<'_>, source: &[u8]) -> Option<&'a Series> {
    let series = linked_series(ks, destination, &Key::new(source))?;
    let has_rule = series.links().rules.iter().any(|rule| *rule.destination == *destination.bytes);
    has_rule.then_some(series)
}

pub(super) fn is_destination(ks: &Keyspace<'_>, source: &Key<'_>, destination: &Key<'_>) -> bool {
    let series = linked_series(ks, source, destination);
    let named = series.and_then(|series| series.links().source.as_deref());
    named.is_some_and(|named| named == source.bytes || named == Links::UNKNOWN_SOURCE)
}

/// Data from a standalone server can have a rule between two slots. In a cluster it has no effect,
/// because the slots can move independently.
fn linked_series<'a>(ks: &'a Keyspace<'_>, key: &Key<'_>, other: &Key<'_>) -> Option<&'a Series> {
    let is_reachable = key.slot == other.slot || !ks.store.config.cluster_enabled.get();
    as_series(ks.peek_shared(other).filter(|_| is_reachable))
}
