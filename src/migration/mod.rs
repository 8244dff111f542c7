//! Moving data to other servers and from them: keys, for MIGRATE, and whole slots, for CLUSTER MIGRATESLOTS.
//!
//! A thread of its own has the connections, and starts when it is first needed. Those that MIGRATE sends keys over stay
//! open for a while: whoever moves a slot key by key sends one batch after the other. Knows nothing of what the keys hold:
//! a [`Shipment`] comes with its requests written out.

mod link;
pub mod slots;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use self::link::{Delivery, Failure, Link};
use self::slots::SlotMoves;
use crate::commands::{CommandError, CommandResult, Ending};
use crate::dispatch::{Busy, Core, Departure, Work, end_departure};
use crate::server::Server;
use crate::session::Message;
use crate::types::SharedBytes;

/// For how long a connection is kept that nobody uses.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Connections that are kept.
const LINKS_MAX: usize = 64;

/// Where keys are sent.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    pub host: String,
    pub port: u16,
}

/// Keys, and what makes another server have them.
#[derive(Debug)]
pub struct Shipment {
    pub target: Target,
    /// AUTH with its arguments, or nothing.
    pub login: Vec<u8>,
    /// The database that the other server is to have them in.
    pub to_db: i64,
    /// How long each step may take: connecting, sending a part, waiting for an answer.
    pub patience: Duration,
    pub from_db: u16,
    pub keys: Vec<Box<[u8]>>,
    /// A RESTORE for each key, in their order.
    pub requests: SharedBytes,
    /// COPY: they stay here, too.
    pub stays: bool,
}

/// Connections that are open and free, the one used last at the end of each list.
#[derive(Debug, Default)]
struct Links {
    free: Mutex<HashMap<Target, Vec<Link>>>,
    count: AtomicUsize,
}

impl Links {
    fn take(&self, target: &Target) -> Option<Link> {
        let link = self.free.lock().get_mut(target).and_then(Vec::pop)?;
        self.count.fetch_sub(1, Ordering::Relaxed);
        Some(link)
    }

    fn keep(&self, target: &Target, link: Link) {
        let mut free = self.free.lock();
        if self.count.load(Ordering::Relaxed) < LINKS_MAX {
            free.entry(target.clone()).or_default().push(link);
            self.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn forget(&self, is_over: impl Fn(&Target, &Link) -> bool) {
        let mut free = self.free.lock();
        free.retain(|target, links| {
            links.retain(|link| !is_over(target, link));
            !links.is_empty()
        });
        self.count.store(free.values().map(Vec::len).sum(), Ordering::Relaxed);
    }
}

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The way to the thread, and what it is at.
#[derive(Default)]
pub struct Migration {
    /// `None` if it could not be started.
    tasks: OnceLock<Option<UnboundedSender<Task>>>,
    links: Arc<Links>,
    pub slots: SlotMoves,
}

impl fmt::Debug for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Migration")
    }
}

impl Migration {
    /// How many connections are kept.
    pub fn kept_links(&self) -> usize {
        self.links.count.load(Ordering::Relaxed)
    }

    /// Has the thread do something. `false`: there is none.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> bool {
        let tasks = self.tasks.get_or_init(|| {
            let started = start(self.links.clone());
            started.inspect_err(|error| tracing::warn!("Nothing can be moved: {error}")).ok()
        });
        tasks.as_ref().is_some_and(|tasks| tasks.send(Box::pin(task)).is_ok())
    }
}

fn start(links: Arc<Links>) -> io::Result<UnboundedSender<Task>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, mut tasks) = unbounded_channel::<Task>();
    std::thread::Builder::new().name("migration".into()).spawn(move || {
        runtime.block_on(async move {
            loop {
                match tokio::time::timeout(Duration::from_secs(1), tasks.recv()).await {
                    Ok(Some(task)) => drop(tokio::spawn(task)),
                    Ok(None) => break,
                    Err(_) => links.forget(|_, link| link.used.elapsed() >= IDLE_MAX),
                }
            }
        });
    })?;
    Ok(sender)
}

/// Has a core do something, as often as it says that it is busy. `None`: the process ends.
async fn on_core<R: Send + 'static>(
    server: &Server,
    core: usize,
    mut act: impl FnMut(&mut Core) -> Result<R, Busy> + Send + 'static,
) -> Option<R> {
    let (done, ended) = oneshot::channel();
    let mut done = Some(done);
    let work = Work::new(move |core| {
        let result = act(core)?;
        // Who asked may have gone meanwhile.
        let _ = done.take().map(|done| done.send(result));
        Ok(())
    });
    server.post(core, Message::Work(work));
    ended.await.ok()
}

impl Server {
    /// Sends keys that are marked as leaving. `ending` tells the client once they have gone, or stay.
    pub fn send_keys(&self, core: usize, shipment: Shipment, ending: Ending) {
        let mut parts = Some((shipment, ending));
        // Whoever sends them outlives this call, which only a core can give the means for.
        let work = Work::new(move |here| {
            if let Some((shipment, ending)) = parts.take() {
                let server = Arc::clone(&here.server);
                let links = server.migration.links.clone();
                let job = Job { server: server.clone(), core, shipment, ending: Some(ending) };
                // Where there is no thread, the job ends with being dropped.
                let _ = server.migration.spawn(job.run(links));
            }
            Ok(())
        });
        self.post(core, Message::Work(work));
    }
}

/// The sending of one shipment. Ends, if nobody has said how, as if there was no connection.
struct Job {
    server: Arc<Server>,
    core: usize,
    shipment: Shipment,
    ending: Option<Ending>,
}

impl Drop for Job {
    fn drop(&mut self) {
        if self.ending.is_some() {
            self.end(&Delivery::default(), Some(Failure::Connecting));
        }
    }
}

impl Job {
    async fn run(mut self, links: Arc<Links>) {
        let (target, patience) = (self.shipment.target.clone(), self.shipment.patience);
        let mut may_repeat = true;
        loop {
            let link = match links.take(&target) {
                Some(link) => Ok(link),
                None => match self.server.tls.wanted(self.server.config.tls_cluster.get()) {
                    Ok(tls) => Link::open(&target, tls, patience).await,
                    Err(_) => return,
                },
            };
            let Ok(mut link) = link else { return };
            let mut delivery = Delivery::default();
            let failure = link.deliver(&self.shipment, &mut delivery).await.err();
            let has_failed_early = delivery.answers == 0 && delivery.refusal.is_none();
            match failure {
                None => {
                    link.used = Instant::now();
                    links.keep(&target, link);
                }
                // Most likely it was closed over there since it was used last, and so are the others.
                Some(
                    Failure::Writing { timed_out: false } | Failure::Reading { timed_out: false },
                ) if may_repeat && has_failed_early => {
                    may_repeat = false;
                    links.forget(|other, _| *other == target);
                    continue;
                }
                Some(_) => {}
            }
            return self.end(&delivery, failure);
        }
    }

    /// Has the keys go that have arrived, and the client answered.
    fn end(&mut self, delivery: &Delivery, failure: Option<Failure>) {
        let Some(ending) = self.ending.take() else { return };
        let Shipment { from_db, keys, stays, .. } = &mut self.shipment;
        let result: CommandResult = match (&delivery.refusal, failure) {
            (Some(refusal), _) => {
                Err(CommandError::text(format!("Target instance replied with error: {refusal}")))
            }
            (None, Some(failure)) => Err(CommandError::Line(failure.to_string())),
            (None, None) => Ok(()),
        };
        let arrived = match stays {
            true => Vec::new(),
            false => delivery.arrived.iter().map(|index| keys[*index].clone()).collect(),
        };
        let departure = Departure { db: *from_db, keys: std::mem::take(keys), arrived, result };
        self.server.post(self.core, Message::Work(end_departure(departure, ending)));
    }
}
