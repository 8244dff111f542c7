//! Delivers the events that commands produce: published messages, keyspace notifications, `MONITOR`
//! lines and cache invalidations.

use std::collections::BTreeMap;

use tsubame_config::ClientClass;
use tsubame_storage::keyspace::{Event, NotifyClass};

use super::Server;

impl Server {
    /// Delivers and drains `events`. Call it while the changed shards are latched, so that clients
    /// see the events in execution order.
    pub fn publish_events(&self, events: &mut Vec<Event>) {
        let (mut changed, mut workers) = (BTreeMap::new(), 0u64);
        for event in events.drain(..) {
            match event {
                Event::Key { name, db, key, subkeys } => {
                    self.notify_keyspace_event(name, db, &key);
                    if !subkeys.names().is_empty() {
                        self.notify_subkey_event(name, db, &key, subkeys.names());
                    }
                }
                Event::Message { is_sharded, channel, payload } => {
                    self.publish_cluster_wide(is_sharded, &channel, &payload);
                }
                Event::Monitor(line) => {
                    self.messaging.monitors.feed(line, self.push_batch(ClientClass::Normal))
                }
                Event::Invalidate(stale) => {
                    workers |= self
                        .messaging
                        .trackers
                        .invalidate_for_readers(&stale, self.push_batch(ClientClass::Normal));
                    if let Some(writer_id) = stale.writer_id
                        && self.engine.store.tracking.has_bcast_clients()
                    {
                        changed.insert((stale.key, stale.db), writer_id);
                    }
                }
                Event::StaleReply { key, reader } => {
                    let batch = self.push_batch(ClientClass::Normal);
                    self.messaging.trackers.invalidate_for_client(reader, &key, batch);
                }
                Event::InvalidateAll => {
                    workers |= self
                        .messaging
                        .trackers
                        .invalidate_all(self.push_batch(ClientClass::Normal));
                }
            }
        }
        if !changed.is_empty() {
            workers |= self
                .messaging
                .trackers
                .broadcast_invalidations(&changed, self.push_batch(ClientClass::Normal));
        }
        if workers != 0 {
            let inputs = self.workers.inputs.iter().enumerate();
            let receivers = inputs.filter(|(id, _)| workers >> (id % 64) & 1 != 0);
            receivers.for_each(|(_, input)| input.invalidations.record_posted());
        }
    }

    /// Publishes a message to the local subscribers and to the other cluster nodes. Returns the
    /// number of local receivers.
    pub fn publish_cluster_wide(&self, is_sharded: bool, channel: &[u8], payload: &[u8]) -> usize {
        let Some(cluster) = self.cluster() else {
            return self.publish(is_sharded, channel, payload);
        };
        let deliver_locally = || self.publish(is_sharded, channel, payload);
        let durable = &self.engine.durable_offset;
        if !durable.waits_for_commit() {
            return cluster.publish(is_sharded, channel, payload, deliver_locally);
        }
        let (offset, message) = (self.offset_of_all_writes(), (is_sharded, channel, payload));
        self.messaging.held.publish(cluster, (durable, offset), message, deliver_locally)
    }

    /// Sends the held messages whose preceding writes have committed to the other cluster nodes.
    pub fn send_committed_messages(&self) {
        if let Some(cluster) = self.cluster().filter(|_| !self.messaging.held.is_empty()) {
            self.messaging.held.send_committed(cluster, &self.engine.durable_offset);
        }
    }

    fn broadcasts_events(&self) -> bool {
        self.is_cluster() && self.config.cluster_broadcast_keyspace_events.get()
    }

    fn publish_notification(&self, channel: &[u8], payload: &[u8]) {
        if !self.broadcasts_events() {
            self.publish(false, channel, payload);
        } else if !self.replication.is_replica() {
            self.publish_cluster_wide(false, channel, payload);
        }
    }

    fn notify_keyspace_event(&self, name: &str, db: u16, key: &[u8]) {
        let classes = self.config.notify_keyspace_events.get();
        let mut db_text = itoa::Buffer::new();
        let mut publish = |class: NotifyClass, prefix: &[u8], suffix: &[u8], payload: &[u8]| {
            if classes & class.0 != 0
                && (!self.messaging.pubsub.is_empty() || self.broadcasts_events())
            {
                let channel = [prefix, db_text.format(db).as_bytes(), b"__:", suffix].concat();
                self.publish_notification(&channel, payload);
            }
        };
        publish(NotifyClass::KEYSPACE, b"__keyspace@", key, name.as_bytes());
        publish(NotifyClass::KEYEVENT, b"__keyevent@", name.as_bytes(), key);
    }

    /// Publishes the subkey notifications of Redis 8.8. A name in a payload follows its length.
    fn notify_subkey_event(&self, name: &str, db: u16, key: &[u8], subkeys: &[Box<[u8]>]) {
        let classes = self.config.notify_keyspace_events.get();
        let publish = |class: NotifyClass, prefix: &str, channel: &[&[u8]], payload: &[&[u8]]| {
            if classes & class.0 != 0 {
                let channel = [format!("__{prefix}@{db}__:").into_bytes(), channel.concat()];
                self.publish_notification(&channel.concat(), &payload.concat());
            }
        };
        let counted = |name: &[u8]| [format!("{}:", name.len()).as_bytes(), name].concat();
        let list = subkeys.iter().map(|subkey| counted(subkey)).collect::<Vec<_>>().join(&b',');
        let name = name.as_bytes();
        publish(NotifyClass::SUBKEYSPACE, "subkeyspace", &[key], &[name, b"|", &list]);
        publish(NotifyClass::SUBKEYEVENT, "subkeyevent", &[name], &[&counted(key), b"|", &list]);
        let is_ambiguous = key.contains(&b'\n');
        for subkey in subkeys.iter().filter(|_| !is_ambiguous) {
            publish(
                NotifyClass::SUBKEYSPACE_ITEM,
                "subkeyspaceitem",
                &[key, b"\n", subkey],
                &[name],
            );
        }
        publish(NotifyClass::SUBKEYSPACE_EVENT, "subkeyspaceevent", &[name, b"|", key], &[&list]);
    }
}
