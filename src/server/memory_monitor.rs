//! The `memory` thread, which reads the allocator's statistics for the accounting and for
//! defragmentation. A reading merges all arenas, and can take over a millisecond.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread;

use tsubame_base::sys::affinity;

use super::Server;

/// A handle to the thread, which starts with the first tick.
#[derive(Default)]
pub struct MemoryMonitor {
    /// `None` if the thread could not be started.
    ticks: OnceLock<Option<SyncSender<Tick>>>,
    /// The number of commands at the last tick.
    commands: AtomicU64,
}

struct Tick {
    server: Arc<Server>,
    is_new_second: bool,
}

impl MemoryMonitor {
    /// Passes a cron tick to the thread, unless it is behind. An idle server wakes it only once a
    /// second.
    pub fn tick(&self, server: &Arc<Server>, is_new_second: bool) {
        let commands = server.total(|worker| worker.commands_processed.get());
        let is_idle = self.commands.swap(commands, Ordering::Relaxed) == commands;
        if is_idle && server.memory.defrag.is_resting() && !is_new_second {
            return;
        }
        let tick = Tick { server: server.clone(), is_new_second };
        match self.ticks.get_or_init(|| start_thread(server.config.bio_cpulist.string())) {
            Some(ticks) => _ = ticks.try_send(tick),
            None => tick.run(),
        }
    }
}

impl Tick {
    fn run(self) {
        let Self { server, is_new_second } = self;
        if is_new_second || server.config.maxmemory.get() != 0 {
            server.correct_accounting();
        }
        server.memory.defrag.tick(&server);
    }
}

fn start_thread(cpus: String) -> Option<SyncSender<Tick>> {
    let (sender, ticks) = sync_channel(1);
    let run = move || {
        affinity::pin(&cpus);
        ticks.into_iter().for_each(Tick::run);
    };
    thread::Builder::new().name("memory".into()).spawn(run).ok().map(|_| sender)
}
