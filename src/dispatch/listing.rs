//! KEYS of many keys: all cores list them, a few buckets at a time, as they were at one moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::core::{Busy, Core};
use super::work::{Progress, TURN_US, Work};
use crate::commands::{Answer, Awaited, CommandError, Ending};
use crate::config::ClientClass;
use crate::glob;
use crate::keyspace::{Lister, Names, key_slot};
use crate::protocol::{Args, Reply, RespVersion};
use crate::session::{Client, ClientFlags, Message};
use crate::shard::SlotMarks;
use crate::sys::Temporary;
use crate::types::SharedBytes;

/// Buckets that are looked into between two looks at the clock.
const STEP_BUCKETS: usize = 8;

/// For how long one shard is kept from others, in microseconds.
const HOLD_US: u64 = 25;

/// Names are put aside when they amount to this.
const PART_BYTES: usize = 512 * 1024;

/// What is wanted, and what of it there is by now.
struct Wanted {
    /// `None`: every key.
    pattern: Option<Box<[u8]>>,
    /// Slots whose keys are shown to nobody.
    hidden: SlotMarks,
    /// Whoever is sent more is closed, so that more is in vain.
    bytes_max: usize,
    bytes: AtomicUsize,
    state: Mutex<State>,
}

struct State {
    parts: Vec<SharedBytes>,
    count: usize,
    /// Cores that are at it.
    walkers: usize,
    /// A database was emptied before its keys were listed.
    is_broken: bool,
    ticks: u64,
    ending: Option<Ending>,
}

impl Lister for Wanted {
    fn list(&self, name: &[u8], list: &mut Names) {
        let is_hidden = self.hidden.is_any() && self.hidden.has(key_slot(name));
        if !is_hidden && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name)) {
            list.count += 1;
            // The same in both versions.
            Reply::new(&mut list.bytes, RespVersion::Resp2).bulk(name);
        }
    }
}

/// The walk of a core through its home shards.
struct Walker {
    wanted: Arc<Wanted>,
    lister: Arc<dyn Lister>,
    resp: RespVersion,
    /// Those that are not done, and which is next.
    shards: Vec<usize>,
    next: usize,
    names: Names,
    /// The capacity of `names`.
    temporary: Temporary,
    ticks: u64,
}

/// Begins to list the keys that match a pattern, with every shard held. The client is put aside.
pub(super) fn begin(core: &mut Core, client: &mut Client, args: &Args<'_>) -> Result<(), Busy> {
    let (server, now_ms) = (core.server.clone(), core.now_ms);
    let cores = server.cores();
    let hard = server.output_bytes_max(&client.info, ClientClass::Normal);
    let (awaited, ending) = Awaited::begin(core.id);
    let state = State {
        parts: Vec::new(),
        count: 0,
        walkers: cores,
        is_broken: false,
        ticks: 0,
        ending: Some(ending),
    };
    let hidden = SlotMarks::default();
    hidden.set((0..server.store.shards.count()).flat_map(|shard| server.store.hidden_slots(shard)));
    let wanted = Arc::new(Wanted {
        pattern: Some(args.at(1)).filter(|pattern| *pattern != b"*").map(Box::from),
        hidden,
        bytes_max: if hard == 0 { usize::MAX } else { hard as usize },
        bytes: AtomicUsize::new(0),
        state: Mutex::new(state),
    });
    let lister: Arc<dyn Lister> = wanted.clone();
    let horizon_ms = server.expired(client, now_ms).horizon_ms(now_ms);
    let mut shards = vec![Vec::new(); cores];
    for shard in 0..server.store.shards.count() {
        let data = server.store.shards.data_mut(&mut core.held, shard);
        if !data.db(client.db).is_empty() {
            data.db_mut(client.db).begin_listing(&lister, horizon_ms);
            shards[shard % cores].push(shard);
        }
    }
    for (id, shards) in shards.into_iter().enumerate() {
        let mut walker = Walker {
            wanted: wanted.clone(),
            lister: lister.clone(),
            resp: client.resp,
            shards,
            next: 0,
            names: Names::default(),
            temporary: Temporary::default(),
            ticks: 0,
        };
        server.post(id, Message::Work(Work::in_turns(move |core| walker.go_on(core))));
    }
    client.awaited = Some(awaited);
    client.set_flag(ClientFlags::IS_HEAVY, true);
    Err(Busy)
}

impl Walker {
    fn go_on(&mut self, core: &mut Core) -> Progress {
        let begin = core.ticks();
        let progress = loop {
            if self.shards.is_empty() {
                break Progress::Done;
            }
            if !self.walk(core) {
                break Progress::Busy;
            }
            if core.micros(core.ticks().wrapping_sub(begin)) >= TURN_US - HOLD_US {
                break Progress::More;
            }
        };
        self.ticks += core.ticks().wrapping_sub(begin);
        if progress == Progress::Done {
            self.end(core);
        }
        self.temporary.set(self.names.bytes.capacity());
        progress
    }

    /// Goes on in the next shard that is free. `false`: none is.
    fn walk(&mut self, core: &mut Core) -> bool {
        let server = core.server.clone();
        let store = &server.store.shards;
        for _ in 0..self.shards.len() {
            self.next %= self.shards.len();
            let shard = self.shards[self.next];
            if !store.try_lock(&mut core.held, shard) {
                self.next += 1;
                continue;
            }
            let taken = core.ticks();
            let is_over = loop {
                let data = store.data_mut(&mut core.held, shard);
                match data.list_on(&self.lister, STEP_BUCKETS, &mut self.names) {
                    Some(false) => {}
                    Some(true) => break true,
                    None => {
                        self.wanted.state.lock().is_broken = true;
                        break true;
                    }
                }
                if core.micros(core.ticks().wrapping_sub(taken)) >= HOLD_US {
                    break false;
                }
            };
            core.release();
            if is_over {
                self.shards.swap_remove(self.next);
            } else {
                self.next += 1;
            }
            if self.names.bytes.len() >= PART_BYTES {
                self.put_aside();
            }
            return true;
        }
        false
    }

    fn put_aside(&mut self) {
        let Names { count, bytes } = std::mem::take(&mut self.names);
        let before = self.wanted.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        let mut state = self.wanted.state.lock();
        state.count += count;
        if before <= self.wanted.bytes_max && !bytes.is_empty() {
            state.parts.push(SharedBytes::temporary(bytes));
        }
    }

    /// The last core that is done has the client answered.
    fn end(&mut self, core: &Core) {
        self.put_aside();
        let mut state = self.wanted.state.lock();
        state.ticks += self.ticks;
        state.walkers -= 1;
        if state.walkers > 0 {
            return;
        }
        let Some(ending) = state.ending.take() else { return };
        let mut reply = Vec::new();
        Reply::new(&mut reply, self.resp).array(state.count);
        let mut reply = vec![SharedBytes::from(reply)];
        reply.append(&mut state.parts);
        let result = if state.is_broken { Err(CommandError::Heavy) } else { Ok(()) };
        ending.answer(&core.server, Answer { result, reply, ticks: state.ticks });
    }
}
