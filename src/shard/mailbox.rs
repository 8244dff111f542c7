//! A core's mailbox: any thread posts, the core takes all at once; only a sleeper is woken.

use std::iter::Peekable;

use super::sync::{AtomicBool, Mutex, Ordering, fence, with_lock};

/// How a sleeping core is woken; `mio::Waker` in the server.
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

/// Messages for one core.
#[derive(Debug)]
pub struct Mailbox<M, W> {
    queue: Mutex<Vec<M>>,
    /// The core waits for events, or has looked into the queue and is about to.
    asleep: AtomicBool,
    /// The queue may have something in it; spares the owner the lock when it has not.
    full: AtomicBool,
    waker: W,
}

impl<M, W: Wake> Mailbox<M, W> {
    pub fn new(waker: W) -> Self {
        Self {
            queue: Mutex::new(Vec::new()),
            asleep: AtomicBool::new(false),
            full: AtomicBool::new(false),
            waker,
        }
    }

    /// Leaves a message. Costs a system call only if the core sleeps and nobody woke it yet.
    pub fn post(&self, message: M) {
        with_lock(&self.queue, |queue| queue.push(message));
        self.ring();
    }

    /// The owner leaves messages that it had taken before all others again.
    pub fn put_back(&self, messages: Vec<M>) {
        if !messages.is_empty() {
            with_lock(&self.queue, |queue| drop(queue.splice(..0, messages)));
            self.ring();
        }
    }

    /// Leaves messages, sorted by mailbox, in all of them at once: of any two that are left so, the same
    /// comes first wherever both are.
    pub fn post_all(mailboxes: &[Self], messages: Vec<(usize, M)>) {
        debug_assert!(messages.is_sorted_by_key(|(to, _)| *to));
        let mut to: Vec<usize> = messages.iter().map(|(to, _)| *to).collect();
        to.dedup();
        Self::fill(mailboxes, messages.into_iter().peekable());
        to.iter().for_each(|to| mailboxes[*to].ring());
    }

    /// Holds each mailbox until all that follow have their messages. Everybody takes them in
    /// ascending order, so nobody waits in a circle.
    fn fill(mailboxes: &[Self], mut messages: Peekable<impl Iterator<Item = (usize, M)>>) {
        let Some(&(first, _)) = messages.peek() else { return };
        with_lock(&mailboxes[first].queue, |queue| {
            while let Some((_, message)) = messages.next_if(|(to, _)| *to == first) {
                queue.push(message);
            }
            Self::fill(mailboxes, messages);
        });
    }

    fn ring(&self) {
        self.full.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::SeqCst) && self.asleep.swap(false, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// Wakes the core without a message.
    pub fn nudge(&self) {
        if self.asleep.swap(false, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// The owner announces that it will wait for events. `false`: there is mail, do not wait.
    pub fn fall_asleep(&self) -> bool {
        self.asleep.store(true, Ordering::Relaxed);
        // Either we see the message, or its sender sees that we sleep.
        fence(Ordering::SeqCst);
        if self.full.load(Ordering::Relaxed) {
            self.asleep.store(false, Ordering::Relaxed);
            return false;
        }
        true
    }

    /// The owner is awake: nobody needs to wake it. Who does not see it yet wakes it once too often.
    pub fn wake_up(&self) {
        self.asleep.store(false, Ordering::Relaxed);
    }

    /// Moves all messages, oldest first, to the end of `into`.
    #[inline]
    pub fn take(&self, into: &mut Vec<M>) {
        if !self.full.load(Ordering::Relaxed) {
            return;
        }
        self.full.store(false, Ordering::SeqCst);
        with_lock(&self.queue, |queue| into.append(queue));
    }

    /// Moves the messages that `wanted` picks to the end of `into`; the others stay in their order.
    /// For the owner alone, who takes none meanwhile.
    pub fn pick(&self, into: &mut Vec<M>, wanted: impl FnMut(&mut M) -> bool) {
        let mut messages = with_lock(&self.queue, std::mem::take);
        into.extend(messages.extract_if(.., wanted));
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

    /// A message that the owner did not see before it fell asleep has woken it.
    #[test]
    fn no_message_is_slept_over() {
        loom::model(|| {
            let count = Arc::new(Count(AtomicUsize::new(0)));
            let mailbox = Arc::new(Mailbox::new(count.clone()));
            let sender = {
                let mailbox = mailbox.clone();
                loom::thread::spawn(move || mailbox.post(1))
            };
            let mut got = Vec::new();
            mailbox.take(&mut got);
            let sleeps = mailbox.fall_asleep();
            sender.join().expect("no panic");
            if got.is_empty() && sleeps {
                assert_eq!(count.0.load(Ordering::SeqCst), 1);
            }
            mailbox.wake_up();
            mailbox.take(&mut got);
            assert_eq!(got, [1]);
        });
    }

    /// Two who leave messages in the same two mailboxes come in one order in both.
    #[test]
    fn what_is_left_in_several_mailboxes_has_one_order() {
        loom::model(|| {
            let mailbox = || Mailbox::new(Arc::new(Count(AtomicUsize::new(0))));
            let mailboxes = Arc::new([mailbox(), mailbox()]);
            let sender = {
                let mailboxes = mailboxes.clone();
                loom::thread::spawn(move || Mailbox::post_all(&*mailboxes, vec![(0, 1), (1, 1)]))
            };
            Mailbox::post_all(&*mailboxes, vec![(0, 2), (1, 2)]);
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
