//! Observes the side effects of a case: keyspace events and INFO counters.

use std::io;

use crate::support::{Client, Reply};

/// A message on this channel marks the end of a case's events.
const END_CHANNEL: &str = "__keyevent@end__";

/// The INFO counters that are compared.
const COUNTERS: [&str; 5] = [
    "keyspace_hits",
    "keyspace_misses",
    "expired_keys",
    "total_error_replies",
    "rdb_changes_since_last_save",
];

/// Observes one server during a case.
pub(super) struct Observer {
    subscriber: Client,
    control: Client,
    before: Vec<i64>,
}

impl Observer {
    /// Starts observing. Disables active expiry, so that expiry events occur at the same points on
    /// both servers.
    pub(super) fn start(port: u16) -> io::Result<Self> {
        let (mut subscriber, mut control) = (Client::connect(port)?, Client::connect(port)?);
        call(&mut control, &["DEBUG", "SET-ACTIVE-EXPIRE", "0"])?;
        call(&mut subscriber, &["PSUBSCRIBE", "__keyevent@*"])?;
        let before = read_counters(&mut control)?;
        Ok(Self { subscriber, control, before })
    }

    /// Returns one line for each event and one for each counter.
    pub(super) fn finish(mut self) -> io::Result<Vec<String>> {
        let after = read_counters(&mut self.control)?;
        call(&mut self.control, &["PUBLISH", END_CHANNEL, ""])?;
        let mut lines = Vec::new();
        loop {
            let event = self.subscriber.read()?.to_string();
            if event.contains(END_CHANNEL) {
                break;
            }
            lines.push(event);
        }
        let differences = after.iter().zip(&self.before).map(|(after, before)| after - before);
        let counted = COUNTERS.iter().zip(differences);
        lines.extend(counted.map(|(name, difference)| format!("{name} +{difference}")));
        Ok(lines)
    }
}

fn call(client: &mut Client, args: &[&str]) -> io::Result<Reply> {
    client.send(args)?;
    client.read()
}

fn read_counters(client: &mut Client) -> io::Result<Vec<i64>> {
    let page = match call(client, &["INFO", "stats", "persistence"])? {
        Reply::Bulk(page) => String::from_utf8_lossy(&page).into_owned(),
        other => panic!("unexpected reply to INFO: {other}"),
    };
    let field = |name: &str| {
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|text| text.trim().parse().ok()).expect("INFO has the number")
    };
    Ok(COUNTERS.iter().map(|name| field(name)).collect())
}

/// Returns the first pair of lines that differ.
pub(super) fn first_difference(ours: &[String], theirs: &[String]) -> Option<(String, String)> {
    let none = String::from("(nothing)");
    let longest = ours.len().max(theirs.len());
    (0..longest)
        .map(|index| (ours.get(index).unwrap_or(&none), theirs.get(index).unwrap_or(&none)))
        .find(|(ours, theirs)| ours != theirs)
        .map(|(ours, theirs)| (ours.clone(), theirs.clone()))
}
