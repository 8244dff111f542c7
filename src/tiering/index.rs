//! Lets the defragmenter look up and change the locations in the keyspace, through a worker.

use std::sync::mpsc::channel;

use tsubame_blocklog::{Index, Location};
use tsubame_storage::keyspace::Key;
use tsubame_storage::tier::Tier;

use crate::dispatch::{Task, TaskProgress};
use crate::server::Server;
use crate::session::Message;

pub(super) struct KeyspaceIndex<'a> {
    pub(super) server: &'a Server,
    pub(super) tier: &'a Tier,
    /// The workers take turns.
    pub(super) next_worker: usize,
}

impl Index for KeyspaceIndex<'_> {
    fn contains(&mut self, records: &[(&[u8], Location)]) -> Vec<bool> {
        self.move_records(records, Vec::new())
    }

    fn replace(&mut self, records: &[(&[u8], Location)], new: &[Location]) -> Vec<bool> {
        self.tier.stats.moved_bytes.add(new.iter().map(|location| location.size() as u64).sum());
        self.move_records(records, new.to_vec())
    }
}

impl KeyspaceIndex<'_> {
    /// Returns for each record whether an entry or a node owns it. That owner gets the location at
    /// the same index in `new`, if there is one.
    fn move_records(&mut self, records: &[(&[u8], Location)], new: Vec<Location>) -> Vec<bool> {
        let nodes = &self.tier.nodes;
        let move_node = |(index, (key, old)): (usize, &(&[u8], Location))| {
            key.is_empty() && nodes.move_record(*old, new.get(index).copied())
        };
        let are_nodes: Vec<bool> = records.iter().enumerate().map(move_node).collect();
        let are_values = self.move_values(records, new);
        are_nodes
            .into_iter()
            .zip(are_values)
            .map(|(is_node, is_value)| is_node || is_value)
            .collect()
    }

    fn move_values(&mut self, records: &[(&[u8], Location)], new: Vec<Location>) -> Vec<bool> {
        let mut names = Vec::new();
        let copy = |(name, location): &(&[u8], Location)| {
            names.extend_from_slice(name);
            (names.len() - name.len()..names.len(), *location)
        };
        let records: Vec<_> = records.iter().map(copy).collect();
        let (sender, receiver) = channel();
        let mut state = Some((names, records, new, Vec::new()));
        let mut next = 0;
        let task = Task::sliced(move |executor| {
            let (names, records, new, found) = state.as_mut().expect("the task is not done");
            let progress = executor.update_entries(
                (&mut next, records.len()),
                |index| Key::new(&names[records[index].0.clone()]),
                |shard, index, key| {
                    found.push(shard.move_record(key, records[index].1, new.get(index).copied()));
                },
            );
            if progress == TaskProgress::Done {
                // The buffers go back to the thread that allocated them, for the memory accounting.
                _ = sender.send(state.take());
            }
            progress
        });
        self.next_worker = (self.next_worker + 1) % self.server.worker_count();
        self.server.post(self.next_worker, Message::from(task));
        match receiver.recv() {
            Ok(Some((.., found))) => found,
            // The server is stopping. Without the result, no record may be released.
            _ => loop {
                std::thread::park();
            },
        }
    }
}
