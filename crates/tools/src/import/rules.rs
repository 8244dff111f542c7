//! Tracks the time series that have compaction rules on the source.

use std::collections::{BTreeMap, BTreeSet};

use tsubame_client::{Client, Error, Value};

use super::Key;

/// The memory limit for names. Beyond it, the import cannot finish quickly.
const BYTES_MAX: usize = 16 << 20;
/// The approximate memory of a name in the set, without its bytes.
const NAME_OVERHEAD_BYTES: usize = 64;

/// The sources and destinations of the rules that were seen since the last verification began.
#[derive(Default)]
pub(super) struct LinkedSeries {
    /// The names by database. Empty once `bytes` exceeds the limit.
    names: BTreeMap<u32, BTreeSet<Key>>,
    bytes: usize,
    has_unlinked_series: bool,
}

impl LinkedSeries {
    /// Records that `key` was read. `links` are the other ends of its rules.
    pub(super) fn update(&mut self, database: u32, key: &Key, links: &BTreeSet<Key>) {
        if links.is_empty() {
            self.has_unlinked_series |=
                self.names.get(&database).is_some_and(|it| it.contains(key));
        }
        if links.is_empty() || self.is_over_limit() {
            return;
        }
        let names = self.names.entry(database).or_default();
        for name in links.iter().chain([key]) {
            // A clone would keep the buffer of the whole reply alive.
            if names.insert(Key::copy_from_slice(name)) {
                self.bytes += name.len() + NAME_OVERHEAD_BYTES;
            }
        }
        if self.is_over_limit() {
            self.names.clear();
        }
    }

    /// Returns `true` if a series may have been deleted or renamed. Its last writes may have
    /// changed a destination without an event, and its rules no longer lead to that destination.
    pub(super) fn needs_verification(&self) -> bool {
        self.has_unlinked_series || self.is_over_limit()
    }

    fn is_over_limit(&self) -> bool {
        self.bytes > BYTES_MAX
    }
}

/// Returns the keys at the other ends of the rules of a time series, or `None` if `TS.INFO` is
/// denied.
pub(super) async fn read_links(
    client: &Client,
    key: &[u8],
) -> Result<Option<BTreeSet<Key>>, Error> {
    match client.cmd("TS.INFO").arg(key).as_::<Value>().await {
        Ok(info) => Ok(Some(linked_keys(&info))),
        // The key has been deleted or replaced meanwhile.
        Err(error) if ["TSDB", "WRONGTYPE"].iter().any(|it| error.to_string().contains(it)) => {
            Ok(Some(BTreeSet::new()))
        }
        Err(Error::Server(reply)) if super::is_refusal(reply.text()) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the source and the destinations in a reply to `TS.INFO`.
fn linked_keys(info: &Value) -> BTreeSet<Key> {
    let fields: Vec<(&Value, &Value)> = match info {
        Value::Map(fields) => fields.iter().map(|(name, value)| (name, value)).collect(),
        Value::Array(items) => items.chunks_exact(2).map(|pair| (&pair[0], &pair[1])).collect(),
        _ => Vec::new(),
    };
    let mut names = Vec::new();
    for (name, value) in fields {
        match (name.as_bytes().map(|name| &name[..]), value) {
            (Some(b"sourceKey"), source) => names.push(source),
            (Some(b"rules"), Value::Map(rules)) => names.extend(rules.iter().map(|rule| &rule.0)),
            (Some(b"rules"), Value::Array(rules)) => {
                names.extend(rules.iter().filter_map(|rule| match rule {
                    Value::Array(parts) => parts.first(),
                    _ => None,
                }));
            }
            _ => {}
        }
    }
    names.into_iter().filter_map(Value::as_bytes).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_beyond_the_limit_are_dropped() {
        let mut series = LinkedSeries::default();
        let linked = BTreeSet::from([Key::from(vec![0; BYTES_MAX / 2])]);
        series.update(0, &Key::new(), &linked);
        series.update(0, &Key::new(), &linked);
        assert!(!series.needs_verification());
        series.update(1, &Key::new(), &linked);
        assert!(series.needs_verification() && series.names.is_empty());
    }
}
