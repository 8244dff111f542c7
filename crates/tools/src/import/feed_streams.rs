//! Copies the streams of change feeds. See `docs/internals/import.md`.
//!
//! The target appends to such a stream and its consumers read it, so it cannot be written and
//! verified in place like other keys.

use std::collections::BTreeSet;

use tsubame_base::sys::unix_ms;
use tsubame_client::Slot;
use tsubame_storage::feed::{Action, Message, STAGING_PREFIX};
use tsubame_storage::oplog::write_command;

use super::rdb_file::RdbFile;
use super::source::{SourceKey, State, is_missing};
use super::target::{Target, write_error};
use super::{Key, unless_refused};
use crate::common::commands::{BATCH_BYTES, take_command};
use crate::common::{Deployment, Report, Result};

/// The database and the key of each stream.
#[derive(Clone, Default)]
pub(super) struct FeedStreams(BTreeSet<(u32, Key)>);

impl FeedStreams {
    /// Returns the streams of the feeds that any primary has.
    pub(super) async fn of(side: &Deployment) -> Result<Self> {
        let mut streams = BTreeSet::new();
        for node in &side.primaries {
            let info = node.info("feeds").await?;
            if info.feeds().next().is_none() {
                continue;
            }
            // `INFO` replaces the commas in a name, but needs fewer permissions.
            let setting = unless_refused(node.config("change-feed").await)?.unwrap_or_default();
            let defined = setting.split("; ").filter_map(|feed| feed.split(' ').next());
            for (number, shown) in info.feeds().map(|it| it.stream).enumerate() {
                let name = defined.clone().find(|it| it.replace(',', "_") == shown);
                let database = info.part(&format!("feed_{number}"), "db") as u32;
                streams.insert((database, Key::copy_from_slice(name.unwrap_or(shown).as_bytes())));
            }
        }
        Ok(Self(streams))
    }

    /// Returns the streams of the feeds for which the files have a message that `selects` accepts.
    pub(super) fn of_files(files: &[RdbFile], selects: fn(&Action<'_>) -> bool) -> Result<Self> {
        let mut streams = BTreeSet::new();
        for file in files {
            for bytes in file.feed_messages()? {
                let name = |it: Message<'_>| (it.db.into(), Key::copy_from_slice(it.stream));
                streams.extend(Message::parse(&bytes?).filter(|it| selects(&it.action)).map(name));
            }
        }
        Ok(Self(streams))
    }

    pub(super) fn union(mut self, other: &Self) -> Self {
        self.0.extend(other.0.iter().cloned());
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(u32, Key)> + Clone {
        self.0.iter()
    }

    pub(super) fn contains(&self, database: u32, key: &[u8]) -> bool {
        self.iter().any(|it| it.0 == database && it.1 == key)
    }

    /// Returns the streams that exist.
    pub(super) async fn find_in(&self, side: &Deployment) -> Result<Vec<&(u32, Key)>> {
        let mut found = Vec::new();
        for stream @ (number, name) in self.iter() {
            if side.databases().await?.contains(number) {
                let client = side.connector.connect_to_keys(&side.address, *number).await?;
                let exists = client.cmd("EXISTS").arg(&name[..]).as_::<i64>().await;
                let exists = exists.map_err(|error| side.primaries[0].error("EXISTS", error))?;
                found.extend((exists > 0).then_some(stream));
            }
        }
        Ok(found)
    }

    /// Returns the number of all other keys. A server that has only these streams counts as empty,
    /// because they exist again right after a flush.
    pub(super) async fn count_other_keys(&self, side: &Deployment) -> Result<u64> {
        let keys = side.key_count().await?;
        Ok(keys.saturating_sub(self.find_in(side).await?.len() as u64))
    }
}

/// Replaces a stream of the target in one step. Consumer groups that only the target has continue
/// at the end of the copy. Returns a problem if the copy differs.
pub(super) async fn replace(target: &Target, stream: SourceKey) -> Result<Vec<String>> {
    if !matches!(stream.state, State::Present(_)) {
        return Ok(Vec::new());
    }
    let (name, staging) = (stream.name.clone(), staging_key(&stream.name));
    let copy = SourceKey { name: staging.clone(), ..stream };
    let problems = target.update(None, &[copy], false).await?;
    let groups = match target.client.xinfo_groups(&name[..]).await {
        // The target has no such stream.
        Err(error) if is_missing(&error) || error.code() == Some("WRONGTYPE") => Vec::new(),
        result => result.map_err(|error| write_error(&name, &error))?,
    };
    for group in groups {
        match target.call(&[b"XGROUP", b"CREATE", &staging, &group.name, b"$"]).await {
            Err(error) if !matches!(error.code(), Some("BUSYGROUP" | "WRONGTYPE")) => {
                return Err(write_error(&name, &error));
            }
            _ => {}
        }
    }
    let renamed = target.call(&[b"RENAME", &staging, &name]).await;
    renamed.map(|()| problems).map_err(|error| write_error(&name, &error))
}

/// Appends the records that were undelivered when `file` was saved to the stream `name`.
pub(super) async fn append_records(
    report: &Report,
    file: &RdbFile,
    target: &Target,
    (number, name): &(u32, Key),
) -> Result<()> {
    let mut commands = Vec::new();
    for bytes in file.feed_messages()? {
        if let Some(Message { db, stream, action: Action::Add(record) }) = Message::parse(&bytes?)
            && (u32::from(db), stream) == (*number, &name[..])
            && file.slots.as_ref().zip(record.slot()).is_none_or(|(all, it)| all.contains(it))
        {
            write_entry(&mut commands, name, record.fields());
        }
        if commands.len() >= BATCH_BYTES {
            append(report, target, name, &mut std::mem::take(&mut commands)).await?;
        }
    }
    append(report, target, name, &mut commands).await
}

/// Appends the marker that ends a restore or an import.
pub(super) async fn append_gap(report: &Report, target: &Target, name: &[u8]) -> Result<()> {
    let (id, time) = (format!("{:024x}", rand::random::<u128>() >> 32), unix_ms().to_string());
    let fields = [("id", &*id), ("time", &time), ("event", "gap"), ("reason", "restore")];
    let mut command = Vec::new();
    write_entry(&mut command, name, fields.iter().map(|it| (it.0.as_bytes(), it.1.as_bytes())));
    append(report, target, name, &mut command).await
}

/// Makes the commands for a stream create `key` instead, if that is a staging key.
pub(super) fn redirect(mut commands: Vec<u8>, key: &[u8]) -> Vec<u8> {
    if !key.starts_with(STAGING_PREFIX) {
        return commands;
    }
    let (mut rest, mut out) = (&mut commands[..], Vec::new());
    while let Some(mut args) = take_command(&mut rest) {
        let at = if args[0] == b"XGROUP" { 2 } else { 1 };
        args[at] = key.to_vec();
        write_command(&mut out, args.iter().map(Vec::as_slice));
    }
    out
}

/// Returns the name under which the copy of `stream` is built. It is in the same slot.
pub(super) fn staging_key(stream: &[u8]) -> Key {
    let mut names = (0u32..).map(|it| [STAGING_PREFIX, it.to_string().as_bytes()].concat());
    let slot = Slot::of(stream);
    names.find(|name| Slot::of(name) == slot).expect("the names cover all slots").into()
}

fn write_entry<'a>(
    out: &mut Vec<u8>,
    stream: &'a [u8],
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) {
    let fields = fields.flat_map(|(name, value)| [name, value]);
    let args = Vec::from_iter([&b"XADD"[..], stream, b"*"].into_iter().chain(fields));
    write_command(out, args.into_iter());
}

/// A key of another type also stops the feed, but must not stop the copy of the other keys.
async fn append(report: &Report, target: &Target, name: &[u8], commands: &mut [u8]) -> Result<()> {
    match target.run(commands).await {
        Err(error) if error.code() == Some("WRONGTYPE") => {
            let name = name.escape_ascii();
            report.warn(format!("the key \"{name}\" of a change feed is not a stream"));
            Ok(())
        }
        result => result.map_err(|error| write_error(name, &error)),
    }
}
