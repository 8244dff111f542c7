//! Keeps the consumer groups of feeds when a command takes their streams away.

use tsubame_base::protocol::Args;
use tsubame_config::ChangeFeed;
use tsubame_storage::feed::StreamName;
use tsubame_storage::keyspace::{Change, Key, KeyEvent, Keyspace, ObjType};
use tsubame_types::stream::{Group, Stream, StreamId, StreamMetadata};

use super::Server;
use super::command::CommandError;
use super::feed_stream::{count_removal, find};

/// What survives of a stream.
struct Saved {
    name: StreamName,
    last_id: StreamId,
    groups: Vec<Vec<u8>>,
}

/// Runs `command`, which removes or replaces the streams of the feeds that `is_affected` accepts,
/// and creates their groups again. `args` is logged before that. The caller holds the global
/// barrier.
///
/// Returns the streams that need a `gap`.
///
/// # Errors
/// Fails without running the command if a stream cannot be read from tiered storage.
pub fn keep_groups(
    server: &Server,
    ks: &mut Keyspace<'_>,
    args: &Args<'_>,
    is_affected: impl Fn(&ChangeFeed) -> bool,
    command: impl FnOnce(&mut Keyspace<'_>),
) -> Result<Vec<StreamName>, CommandError> {
    let (mut names, mut lost) = (Vec::new(), Vec::new());
    // A log already has the commands that create the groups.
    let is_replay = ks.is_replay;
    for feed in server.config.change_feed.all().iter().filter(|_| !is_replay) {
        let key = Key::new(feed.stream.as_bytes());
        if is_affected(feed) && feed.db < ks.store.databases() && !ks.store.is_slot_hidden(key.slot)
        {
            load(&mut ks.with_db(feed.db), &key)?;
            names.push(StreamName { db: feed.db, key: key.bytes.into() });
        }
    }
    let saved = Vec::from_iter(names.into_iter().filter_map(|name| {
        let (ks, key) = (&ks.with_db(name.db), Key::new(&name.key));
        let stream = find(ks, &key)?;
        let StreamMetadata { len, last_id, .. } = stream.entries.metadata();
        // Without a group, it is unknown who has read the entries for the keys of other nodes.
        let may_be_unread = stream.groups.is_empty() && server.is_cluster() && len > 0;
        if count_removal(ks, &key, stream) || may_be_unread {
            lost.push(name.clone());
        }
        let groups = Vec::from_iter(stream.groups.iter().map(|(name, _)| name.to_vec()));
        (!groups.is_empty()).then_some(Saved { name, last_id, groups })
    }));
    command(ks);
    if !saved.is_empty() {
        ks.propagate_as(|command| command.args(args.iter()));
    }
    saved.iter().for_each(|saved| restore(&mut ks.with_db(saved.name.db), saved));
    Ok(lost)
}

/// Reads a stream that is cold.
fn load(ks: &mut Keyspace<'_>, key: &Key<'_>) -> Result<(), CommandError> {
    if ks.peek_shared(key).is_some_and(|found| found.kind() == ObjType::Stream && found.is_stub()) {
        ks.load_value(key, None)?;
    }
    Ok(())
}

/// Adds the missing groups at the end of the stream. After `SWAPDB`, the key can exist.
fn restore(ks: &mut Keyspace<'_>, Saved { name, last_id, groups }: &Saved) {
    let key = Key::new(&name.key);
    ks.store.outboxes.with(name.db, key.bytes, |outbox| outbox.gaps.clear());
    // Deliveries to such a key fail too, which is reported.
    let is_usable = ks.peek(&key).is_none_or(|found| found.kind() == ObjType::Stream);
    if !is_usable || load(ks, &key).is_err() {
        return;
    }
    let Ok(stream) = ks.write_or_create::<Stream>(&key) else { return };
    let metadata = stream.entries.metadata();
    // A consumer may still acknowledge an old ID, or read from one.
    let last_id = metadata.last_id.max(*last_id);
    if last_id > metadata.last_id {
        stream.entries.set_metadata(StreamMetadata { last_id, ..metadata });
    }
    let is_added = |name: &&Vec<u8>| stream.groups.add(name, Group::new(last_id, None));
    let (added, id) = (Vec::from_iter(groups.iter().filter(is_added)), last_id.to_text());
    for group in added {
        ks.propagate_as(|args| {
            args.arg("XGROUP").arg("CREATE").arg(key.bytes).arg(group).arg(&*id).arg("MKSTREAM")
        });
    }
    if last_id > metadata.last_id {
        ks.propagate_as(|args| args.arg("XSETID").arg(key.bytes).arg(&*id));
    }
    ks.record(&key, Change::new(KeyEvent::StreamMetadata, 1));
}
