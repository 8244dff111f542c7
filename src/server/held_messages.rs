//! Holds published messages back from other cluster nodes until the writes before them have
//! committed. Local subscribers need no queue, because their connections hold the output.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use parking_lot::Mutex;
use tsubame_cluster::ClusterHandle;
use tsubame_storage::oplog::DurableOffset;

/// New messages are dropped while the queue has this size. Publishers rarely reach it, because a
/// client is not read while its reply is held.
const HELD_BYTES_MAX: usize = 64 << 20;

/// The messages that wait for a commit, in the order of their publication.
#[derive(Debug, Default)]
pub struct HeldMessages {
    queue: Mutex<VecDeque<HeldMessage>>,
    /// The size of the queue. It changes only under the lock.
    bytes: AtomicUsize,
}

#[derive(Debug)]
struct HeldMessage {
    /// The log offset that must commit first.
    offset: u64,
    is_sharded: bool,
    channel: Box<[u8]>,
    payload: Box<[u8]>,
}

impl HeldMessages {
    /// Returns `true` if no message waits. Otherwise a commit must be followed by
    /// [`Server::send_committed_messages`](super::Server::send_committed_messages).
    pub fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::SeqCst) == 0
    }

    /// Like [`ClusterHandle::publish`], but other nodes get the message once `offset` has
    /// committed.
    pub(super) fn publish<R>(
        &self,
        cluster: &ClusterHandle,
        (durable, offset): (&DurableOffset, u64),
        (is_sharded, channel, payload): (bool, &[u8], &[u8]),
        deliver_locally: impl FnOnce() -> R,
    ) -> R {
        let mut queue = self.queue.lock();
        if queue.is_empty() && offset <= durable.committed() {
            return cluster.publish(is_sharded, channel, payload, deliver_locally);
        }
        if self.bytes.load(Ordering::Relaxed) < HELD_BYTES_MAX {
            let message = HeldMessage {
                offset,
                is_sharded,
                channel: channel.into(),
                payload: payload.into(),
            };
            self.bytes.fetch_add(message.bytes(), Ordering::SeqCst);
            queue.push_back(message);
        } else {
            cluster.with_deferred_save(|cluster, _| cluster.record_dropped_publishes(1));
        }
        // A concurrent commit either finds the queue non-empty, or is seen here.
        fence(Ordering::SeqCst);
        self.send_until(&mut queue, cluster, durable.committed());
        deliver_locally()
    }

    pub(super) fn send_committed(&self, cluster: &ClusterHandle, durable: &DurableOffset) {
        let mut queue = self.queue.lock();
        // Read under the lock, so that the offset and the messages belong to the same term.
        self.send_until(&mut queue, cluster, durable.committed());
    }

    /// Sends the messages that need no more than `offset`, and drops the others.
    pub(super) fn end_term(&self, cluster: &ClusterHandle, offset: u64) {
        let mut queue = self.queue.lock();
        self.send_until(&mut queue, cluster, offset);
        let count = std::mem::take(&mut *queue).len() as u64;
        self.bytes.store(0, Ordering::SeqCst);
        cluster.with_deferred_save(|cluster, _| cluster.record_dropped_publishes(count));
    }

    fn send_until(&self, queue: &mut VecDeque<HeldMessage>, cluster: &ClusterHandle, offset: u64) {
        let count = queue.iter().take_while(|message| message.offset <= offset).count();
        for message in queue.drain(..count) {
            cluster.publish(message.is_sharded, &message.channel, &message.payload, || ());
            self.bytes.fetch_sub(message.bytes(), Ordering::SeqCst);
        }
        if queue.is_empty() {
            queue.shrink_to_fit();
        }
    }
}

impl HeldMessage {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.payload.len()
    }
}
