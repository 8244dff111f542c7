//! A worker's multi-producer, single-consumer message queue. A sender wakes the worker only if it
//! is asleep.

use std::iter::Peekable;

use super::sync::{AtomicBool, Mutex, Ordering, fence, with_lock};

/// The capacity that a mailbox retains after a burst of messages.
const RETAINED_MESSAGES: usize = 32;

/// Wakes a sleeping worker. The server uses `mio::Waker`.
pub trait Wake {
    fn wake(&self);
}

#[cfg(not(loom))]
impl Wake for mio::Waker {
    fn wake(&self) {
        // The only failure is a full eventfd counter, which means that a wake-up is pending.
        let _ = mio::Waker::wake(self);
    }
}

/// The message queue of one worker, its *owner*.
#[derive(Debug)]
#[repr(align(128))]
pub struct Mailbox<M, W> {
    queue: Mutex<Vec<M>>,
    /// The owner is waiting for events, or has checked the queue and is about to wait.
    is_asleep: AtomicBool,
    /// The queue may be non-empty. Lets the owner skip the lock when it is empty.
    has_messages: AtomicBool,
    waker: W,
}

impl<M, W: Wake> Mailbox<M, W> {
    pub fn new(waker: W) -> Self {
        Self {
            queue: Mutex::new(Vec::new()),
            is_asleep: AtomicBool::new(false),
            has_messages: AtomicBool::new(false),
            waker,
        }
    }

    /// Posts a message. Makes a system call only if the owner is asleep and has not been woken yet.
    pub fn post(&self, message: M) {
        with_lock(&self.queue, |queue| queue.push(message));
        self.notify();
    }

    /// Puts messages that the owner has taken back at the front of the queue.
    pub fn requeue_front(&self, messages: Vec<M>) {
        if !messages.is_empty() {
            with_lock(&self.queue, |queue| drop(queue.splice(..0, messages)));
            self.notify();
        }
    }

    /// Posts messages to several mailboxes atomically. Any two calls deliver in the same order in
    /// all mailboxes that they share. `messages` must be sorted by mailbox index.
    ///
    /// Wakes no owner. The caller must call [`Mailbox::wake_for_messages`] for each of the
    /// mailboxes, which it can do once after many posts.
    pub fn post_all(mailboxes: &[Self], messages: impl Iterator<Item = (usize, M)>) {
        Self::lock_and_push(mailboxes, &mut messages.peekable());
    }

    /// Keeps each mailbox locked until all later ones have received their messages. All callers
    /// lock in ascending order, so they cannot deadlock.
    fn lock_and_push(
        mailboxes: &[Self],
        messages: &mut Peekable<impl Iterator<Item = (usize, M)>>,
    ) {
        let Some(&(first, _)) = messages.peek() else { return };
        with_lock(&mailboxes[first].queue, |queue| {
            while let Some((_, message)) = messages.next_if(|(to, _)| *to == first) {
                queue.push(message);
            }
            debug_assert!(messages.peek().is_none_or(|(next, _)| *next > first));
            // `take` clears the flag before it locks the queue.
            mailboxes[first].has_messages.store(true, Ordering::Release);
            Self::lock_and_push(mailboxes, messages);
        });
    }

    fn notify(&self) {
        self.has_messages.store(true, Ordering::SeqCst);
        self.wake_for_messages();
    }

    /// Wakes the owner if it has gone to sleep without having seen the messages of this thread.
    pub fn wake_for_messages(&self) {
        fence(Ordering::SeqCst);
        if self.is_asleep.load(Ordering::SeqCst) && self.is_asleep.swap(false, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// Wakes the owner without posting a message.
    pub fn wake_if_asleep(&self) {
        if self.is_asleep.swap(false, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// Announces that the owner is about to wait for events. Returns `false` if there are messages,
    /// in which case it must not wait.
    pub fn prepare_to_sleep(&self) -> bool {
        self.is_asleep.store(true, Ordering::Relaxed);
        // Either the owner sees the message, or the sender sees that the owner is asleep.
        fence(Ordering::SeqCst);
        if self.has_messages.load(Ordering::Relaxed) {
            self.is_asleep.store(false, Ordering::Relaxed);
            return false;
        }
        true
    }

    /// Announces that the owner is awake. A sender that misses this only causes a spurious wake-up.
    pub fn mark_awake(&self) {
        self.is_asleep.store(false, Ordering::Relaxed);
    }

    /// Moves all messages, oldest first, to the end of `into`.
    #[inline]
    pub fn take(&self, into: &mut Vec<M>) {
        if !self.has_messages.load(Ordering::Relaxed) {
            return;
        }
        self.has_messages.store(false, Ordering::SeqCst);
        with_lock(&self.queue, |queue| {
            into.append(queue);
            queue.shrink_to(RETAINED_MESSAGES);
        });
    }

    /// Moves the messages that match `predicate` to the end of `into`, and keeps the others in
    /// order. Only the owner may call this, and `predicate` must not take messages.
    pub fn take_matching(&self, into: &mut Vec<M>, predicate: impl FnMut(&mut M) -> bool) {
        let mut messages = with_lock(&self.queue, std::mem::take);
        into.extend(messages.extract_if(.., predicate));
        with_lock(&self.queue, |queue| {
            messages.append(queue);
            *queue = messages;
        });
    }
}

#[cfg(all(test, loom))]
mod model {
    use std::sync::Arc;

    use super::super::sync::AtomicUsize;
    use super::*;

    struct Count(AtomicUsize);
    impl Wake for Arc<Count> {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// If the owner goes to sleep without having seen a message, that message wakes it.
    #[test]
    fn message_posted_while_going_to_sleep_wakes_the_owner() {
        loom::model(|| {
            let count = Arc::new(Count(AtomicUsize::new(0)));
            let mailbox = Arc::new(Mailbox::new(count.clone()));
            let sender = {
                let mailbox = mailbox.clone();
                loom::thread::spawn(move || mailbox.post(1))
            };
            let mut got = Vec::new();
            mailbox.take(&mut got);
            let sleeps = mailbox.prepare_to_sleep();
            sender.join().expect("no panic");
            if got.is_empty() && sleeps {
                assert_eq!(count.0.load(Ordering::SeqCst), 1);
            }
            mailbox.mark_awake();
            mailbox.take(&mut got);
            assert_eq!(got, [1]);
        });
    }

    /// The messages of two concurrent senders have the same order in both mailboxes.
    #[test]
    fn post_all_gives_the_same_order_in_all_mailboxes() {
        loom::model(|| {
            let mailbox = || Mailbox::new(Arc::new(Count(AtomicUsize::new(0))));
            let mailboxes = Arc::new([mailbox(), mailbox()]);
            let sender = {
                let mailboxes = mailboxes.clone();
                loom::thread::spawn(move || {
                    Mailbox::post_all(&*mailboxes, [(0, 1), (1, 1)].into_iter())
                })
            };
            Mailbox::post_all(&*mailboxes, [(0, 2), (1, 2)].into_iter());
            sender.join().expect("no panic");
            let got = [0, 1].map(|of| {
                let mut got = Vec::new();
                mailboxes[of].take(&mut got);
                got
            });
            assert_eq!(got[0], got[1]);
        });
    }
}
