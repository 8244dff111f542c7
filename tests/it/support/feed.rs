//! Reads change feeds, and rebuilds keys from their entries.

use std::collections::{BTreeMap, BTreeSet};

use super::{Client, Reply, Server, wait_until};

type Bytes = Vec<u8>;

/// The fields of a stream entry.
#[derive(Debug, Clone)]
pub(crate) struct Entry(Vec<(Bytes, Bytes)>);

impl Entry {
    /// Returns a field, or an empty string if it is missing.
    pub(crate) fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(self.get(name).unwrap_or_default()).into_owned()
    }

    /// Returns the fields after `id` and `time`, such as `set key=a type=string value=1`.
    pub(crate) fn describe(&self) -> String {
        let pairs = self.0[3..].iter().map(|(name, value)| {
            format!(" {}={}", name.escape_ascii(), String::from_utf8_lossy(value))
        });
        self.text("event") + &String::from_iter(pairs)
    }

    fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(it, _)| it == name.as_bytes()).map(|(_, value)| &value[..])
    }
}

/// What a feed says about a key.
#[derive(Debug, Clone, PartialEq, Eq)]
struct State {
    kind: Bytes,
    expires_ms: i64,
    /// The fields `value` and `f:NAME`, unless they are omitted.
    value: Option<BTreeMap<Bytes, Bytes>>,
}

/// A copy of keys that comes from a feed alone.
#[derive(Debug, Default)]
pub(crate) struct Mirror {
    keys: BTreeMap<Bytes, State>,
    ids: BTreeSet<String>,
    pub(crate) duplicates: usize,
}

impl Mirror {
    pub(crate) fn apply(&mut self, entry: &Entry) {
        if !self.ids.insert(entry.text("id")) {
            self.duplicates += 1;
            return;
        }
        let event = entry.text("event");
        let Some(key) = entry.get("key") else {
            assert_eq!(event, "flush", "{}", entry.describe());
            return self.keys.clear();
        };
        let fields = entry.0.iter().filter(|(name, _)| name == b"value" || name.starts_with(b"f:"));
        match (&*event, entry.get("type")) {
            ("del" | "expired" | "evicted", _) | (_, None) => _ = self.keys.remove(key),
            ("hexpired", _) => {
                let state = self.keys.get_mut(key).expect("the hash has had an entry");
                state.value.take_if(|_| entry.get("omitted").is_some());
                for (name, value) in fields {
                    let removed = state.value.as_mut().map(|it| it.remove(name));
                    assert!(removed.is_none_or(|it| it.as_ref() == Some(value)), "{entry:?}");
                }
            }
            (_, Some(kind)) => {
                let value = match entry.get("omitted") {
                    None if event != "sexpired" => Some(fields.cloned().collect()),
                    Some(b"unchanged") => {
                        let old = self.keys.remove(key);
                        let old = old.map_or(Some(BTreeMap::new()), |state| state.value);
                        old.map(|mut value| {
                            value.extend(fields.cloned());
                            for name in entry.0.iter().filter_map(|it| it.0.strip_prefix(b"r:")) {
                                value.remove(&[b"f:", name].concat());
                            }
                            value
                        })
                    }
                    _ => None,
                };
                let expires_ms = entry.text("expires").parse().unwrap_or(-1);
                self.keys.insert(key.to_vec(), State { kind: kind.to_vec(), expires_ms, value });
            }
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// Compares a key with the replies of `call`.
    pub(crate) fn compare(
        &self,
        key: &[u8],
        mut call: impl FnMut(&[&[u8]]) -> Reply,
    ) -> Result<(), String> {
        let (ours, kind) = (self.keys.get(key), bytes(call(&[b"TYPE", key])));
        let theirs = (kind != b"none").then(|| {
            let value = ours.and_then(|it| it.value.as_ref()).map(|_| match &kind[..] {
                b"hash" => pairs(call(&[b"HGETALL", key]))
                    .map(|(name, value)| ([&b"f:"[..], &name].concat(), value))
                    .collect(),
                b"string" => [(b"value".to_vec(), bytes(call(&[b"GET", key])))].into(),
                _ => [(b"value".to_vec(), bytes(call(&[b"JSON.GET", key])))].into(),
            });
            let Reply::Int(expires_ms) = call(&[b"PEXPIRETIME", key]) else { panic!("no time") };
            State { kind, expires_ms, value }
        });
        match ours == theirs.as_ref() {
            true => Ok(()),
            false => Err(format!("{}: {ours:?} instead of {theirs:?}", key.escape_ascii())),
        }
    }
}

/// Checks after each command that the stream `feed` has reported all that the command has changed in
/// database 0.
pub(crate) struct Auditor {
    client: Client,
    mirror: Mirror,
    digests: BTreeMap<Bytes, Reply>,
    entry_count: usize,
    errors: Vec<String>,
}

impl Auditor {
    pub(crate) const OPTIONS: &[&str] = &["--change-feed", "feed", "--enable-debug-command", "yes"];
    /// Follows [`Auditor::OPTIONS`] to audit entries that have only the changed fields.
    pub(crate) const CHANGED: &[&str] = &["--change-feed", "feed values=changed"];

    pub(crate) fn new(server: &Server) -> Self {
        let (mirror, digests, errors) = Default::default();
        Self { client: server.client(), mirror, digests, entry_count: 0, errors }
    }

    /// `reports_streams` is `false` for commands that may change only the groups of a stream.
    pub(crate) fn check(&mut self, command: &str, reports_streams: bool) {
        let mut reported = BTreeSet::new();
        // A key may expire at any time. Its entry then arrives before the next attempt.
        for is_retry in (0..).map(|attempt| attempt > 0) {
            let entries = self.take_entries();
            let result = self.compare(&entries, &mut reported, reports_streams);
            match result {
                Ok(()) => return,
                Err(error) if is_retry && entries.is_empty() => {
                    self.errors.push(format!("{command}: {error}"));
                    return self.digests = self.read_digests();
                }
                Err(_) => {}
            }
        }
    }

    /// Returns the number of entries, and the faults.
    pub(crate) fn finish(self) -> (usize, Vec<String>) {
        (self.entry_count, self.errors)
    }

    fn read_digests(&mut self) -> BTreeMap<Bytes, Reply> {
        let keys = items(self.client.call(&["KEYS", "*"])).into_iter().map(bytes);
        let keys = Vec::from_iter(keys.filter(|key| key != b"feed"));
        let command = [vec![b"DEBUG".to_vec(), b"DIGEST-VALUE".to_vec()], keys.clone()].concat();
        keys.into_iter().zip(items(self.client.call(&command))).collect()
    }

    fn take_entries(&mut self) -> Vec<Entry> {
        wait_for_delivery(&mut self.client);
        let reply = self.client.call(&[
            "EVAL",
            "local all = redis.call('XRANGE', KEYS[1], '-', '+') \
             redis.call('XTRIM', KEYS[1], 'MAXLEN', 0) return all",
            "1",
            "feed",
        ]);
        let entries = parse_entries(reply);
        entries.iter().for_each(|entry| self.mirror.apply(entry));
        assert_eq!(self.mirror.duplicates, 0);
        self.entry_count += entries.len();
        entries
    }

    fn compare(
        &mut self,
        entries: &[Entry],
        reported: &mut BTreeSet<Option<Bytes>>,
        reports_streams: bool,
    ) -> Result<(), String> {
        reported.extend(entries.iter().map(|entry| entry.get("key").map(<[u8]>::to_vec)));
        let digests = self.read_digests();
        let all = digests.keys().chain(self.digests.keys()).chain(self.mirror.keys());
        for key in BTreeSet::from_iter(all) {
            let is_reported = reported.contains(&Some(key.clone())) || reported.contains(&None);
            let is_stream = self.mirror.keys.get(key).is_some_and(|it| it.kind == b"stream");
            if is_reported {
                self.mirror.compare(key, |args| self.client.call(args))?;
            } else if digests.get(key) != self.digests.get(key) && (reports_streams || !is_stream) {
                return Err(format!("{} has changed without an entry", key.escape_ascii()));
            }
        }
        self.digests = digests;
        Ok(())
    }
}

/// Returns a part of the line `feed_0` of INFO.
pub(crate) fn stat(client: &mut Client, name: &str) -> String {
    let line = super::commands::info(client, "feeds", "feed_0");
    let value = line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    value.unwrap_or_else(|| panic!("{name} is not in {line:?}")).to_owned()
}

/// Waits until all outboxes of the node are empty.
pub(crate) fn wait_for_delivery(client: &mut Client) {
    wait_until("the feeds are delivered", || {
        let text = client.call(&["INFO", "feeds"]).to_string();
        text.matches(",pending=").count() == text.matches(",pending=0,").count()
    });
}

/// Parses a reply to XRANGE.
pub(crate) fn parse_entries(reply: Reply) -> Vec<Entry> {
    items(reply).into_iter().map(|entry| Entry(pairs(items(entry).remove(1)).collect())).collect()
}

fn pairs(reply: Reply) -> impl Iterator<Item = (Bytes, Bytes)> {
    let mut items = items(reply).into_iter().map(bytes);
    std::iter::from_fn(move || items.next().zip(items.next()))
}

fn items(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Array(items) => items,
        other => panic!("expected an array, got {other}"),
    }
}

/// Any other reply becomes its text, which equals no value.
fn bytes(reply: Reply) -> Bytes {
    match reply {
        Reply::Bulk(bytes) | Reply::Simple(bytes) => bytes,
        other => other.to_string().into_bytes(),
    }
}
