//! Rewriting: a new base of the data as they are, in the place of all that has led to them.
//!
//! At the cut of its snapshot a new increment begins, so base and increments fit together at every moment, whatever
//! happens. `appendonly yes` at run time is the same without an old base: until there is one, the increment has a
//! name that nobody loads.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::commands::{ConvertError, convert};
use super::files::{Place, open_locked};
use super::hold;
use super::keeper::{Keeper, NewBase, Order, State};
use super::manifest::{Manifest, ManifestError};
use super::writer::Writer;
use super::{Aof, Waker};
use crate::config::{AppendFsync, Config};
use crate::dispatch::Core;
use crate::oplog::OutOfRange;
use crate::persistence::load::behind_gate;
use crate::persistence::save::Synced;
use crate::persistence::snapshot::{self, AtCut, Course, SnapshotError, Turn};
use crate::rdb::{Encoder, Format};
use crate::server::Server;
use crate::sys::{create_temp_file, error_text, unix_ms};
use crate::types::Limits;

const BUFFER_BYTES: usize = 256 * 1024;

/// Failures after which automatic rewrites wait: a minute at first, and then twice as long each time.
const FAILURES_MAX: u32 = 3;
const MINUTES_MAX: u64 = 60;

/// What is known of rewrites.
#[derive(Debug, Default)]
pub struct Rewrites(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    running: Option<(Instant, Arc<Course>)>,
    /// What the running one writes its base as; whoever changes the setting meanwhile means the next.
    is_rdb: bool,
    facts: Facts,
    /// Before this, nobody begins one but who asks for it.
    rests_until: Option<Instant>,
}

/// What INFO tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Facts {
    /// One is to begin as soon as nothing else is written.
    pub is_scheduled: bool,
    /// For how long one has been running.
    pub running_s: Option<u64>,
    pub took_s: Option<u64>,
    /// Those that were begun.
    pub count: u64,
    /// How many have failed since the last that did not.
    pub failures: u32,
}

/// When a rewrite begins that somebody has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begins {
    Now,
    /// When what is being written is complete.
    Later,
}

/// One is running already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InProgress;

/// Why there is no new base.
#[derive(Debug, thiserror::Error)]
enum RewriteError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Convert(#[from] ConvertError),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error("{}", error_text(.0))]
    Io(#[from] io::Error),
}

impl Progress {
    fn begin(&mut self, config: &Config) {
        self.running = Some((Instant::now(), Arc::default()));
        self.is_rdb = config.aof_use_rdb_preamble.get();
        self.facts.count += 1;
    }
}

impl Rewrites {
    pub fn facts(&self) -> Facts {
        let progress = self.0.lock();
        let running_s = progress.running.as_ref().map(|(since, _)| since.elapsed().as_secs());
        Facts { running_s, ..progress.facts }
    }

    /// Ends the running rewrite, and forgets one that is to come.
    pub fn cancel(&self) {
        let mut progress = self.0.lock();
        progress.facts.is_scheduled = false;
        if let Some((_, course)) = &progress.running {
            course.cancel();
        }
    }

    /// Notes how a rewrite has ended that nobody has cancelled.
    fn note_end(&self, is_done: bool) {
        let mut progress = self.0.lock();
        let Some((since, _)) = progress.running.take() else { return };
        progress.facts.took_s = Some(since.elapsed().as_secs());
        progress.facts.failures = if is_done { 0 } else { progress.facts.failures + 1 };
        progress.rests_until = None;
        if let Some(doublings) = progress.facts.failures.checked_sub(FAILURES_MAX) {
            let minutes = 1u64.checked_shl(doublings).unwrap_or(MINUTES_MAX).clamp(1, MINUTES_MAX);
            tracing::warn!(
                "Background AOF rewrite has repeatedly failed and triggered the limit, will retry in \
                 {minutes} minutes"
            );
            progress.rests_until = Some(Instant::now() + Duration::from_secs(60 * minutes));
        }
    }
}

impl Server {
    /// Begins a rewrite, or has it begin later.
    pub fn begin_rewrite(&self) -> Result<Begins, InProgress> {
        let mut progress = self.persistence.aof.rewrites.0.lock();
        if progress.running.is_some() {
            return Err(InProgress);
        }
        if progress.facts.is_scheduled {
            return Ok(Begins::Later);
        }
        // One that was asked for before may have yet to begin.
        let persistence = &self.persistence;
        let is_saving = persistence.saves.facts().running_s.is_some();
        let begins = if is_saving || persistence.is_snapshotting() {
            progress.facts.is_scheduled = true;
            Begins::Later
        } else {
            // Whoever asks from now on is told that it runs, though the thread has yet to hear of it.
            progress.begin(&self.config);
            Begins::Now
        };
        self.persistence.run(run);
        Ok(begins)
    }

    /// Begins a rewrite if the files have grown enough: for the cron of the first core.
    pub fn heed_aof_growth(&self) {
        let (config, aof) = (&self.config, &self.persistence.aof);
        if !config.appendonly.get() || !self.has_complete_data() {
            return;
        }
        {
            let progress = aof.rewrites.0.lock();
            let rests = progress.rests_until.is_some_and(|until| Instant::now() < until);
            if rests || progress.running.is_some() || progress.facts.is_scheduled {
                return;
            }
        }
        if !aof.has_base() || self.persistence.has_foreign_file.load(Ordering::Relaxed) {
            // It was to be switched on, and that has failed.
            let _ = self.begin_rewrite();
            return;
        }
        let sizes = aof.sizes();
        let growth = (sizes.current * 100 / sizes.base.max(1)).saturating_sub(100);
        let wanted = config.auto_aof_rewrite_percentage.get() as u64;
        let is_large = sizes.current > config.auto_aof_rewrite_min_size.get() as u64;
        if wanted > 0 && is_large && growth >= wanted {
            tracing::info!("Starting automatic rewriting of AOF on {growth}% growth");
            let _ = self.begin_rewrite();
        }
    }
}

/// Rewrites, on the thread of persistence.
fn run(server: &Arc<Server>) {
    let _files = server.persistence.files.lock();
    let rewrites = &server.persistence.aof.rewrites;
    let (course, is_rdb) = {
        let mut progress = rewrites.0.lock();
        if std::mem::take(&mut progress.facts.is_scheduled) {
            progress.begin(&server.config);
        }
        let Some((_, course)) = &progress.running else { return };
        (course.clone(), progress.is_rdb)
    };
    let pid = std::process::id();
    tracing::info!("Background append only file rewriting started by a thread of process {pid}");
    let result = rewrite(server, &course, is_rdb);
    match &result {
        Ok(()) => tracing::info!("Background AOF rewrite finished successfully"),
        Err(_) if course.is_cancelled() => {
            tracing::info!("Background AOF rewrite was cancelled");
            rewrites.0.lock().running = None;
        }
        Err(error) => tracing::warn!("Background AOF rewrite terminated with error: {error}"),
    }
    if result.is_ok() && server.config.appendonly.get() {
        server.persistence.has_foreign_file.store(false, Ordering::Relaxed);
    }
    rewrites.note_end(result.is_ok());
}

/// Makes a new base and puts it in the place of the old one. If the file is to be on and is not, it is from the
/// cut on. It lies where `dir` says by now: that is where it is looked for at the next start.
fn rewrite(server: &Arc<Server>, course: &Arc<Course>, is_rdb: bool) -> Result<(), RewriteError> {
    let aof = &server.persistence.aof;
    let wanted = Place::of(&server.config);
    let place = match aof.place() {
        // The folder that `dir` names was removed.
        Some(place) if !wanted.folder.is_absolute() => place,
        _ => wanted,
    };
    fs::create_dir_all(&place.folder)?;
    let temporary = place.folder.join(format!("temp-rewriteaof-bg-{}.aof", std::process::id()));
    let turn = snapshot::await_turn(server);
    let (mut is_new, mut first_kept) = (false, u64::MAX);
    let at_cut: AtCut = if aof.is_on() {
        // Nothing is to be waited for when the cut is made.
        first_kept = aof.ask(Order::Prepare)?;
        Box::new(|core| {
            let offset = core.cut_log();
            let db = core.server.replication.db_of_primary();
            if let Some(writer) = &mut *core.server.persistence.aof.writer.lock() {
                writer.cut(offset, db);
            }
            facts()
        })
    } else if server.config.appendonly.get() {
        is_new = true;
        let mut writer = provisional(server, &place)?;
        Box::new(move |core| {
            writer(core);
            facts()
        })
    } else {
        Box::new(|_| facts())
    };
    let result = write_base(server, turn, &temporary, is_rdb, course, at_cut).and_then(|suffix| {
        if !aof.is_on() {
            return install(server, &place, &temporary, suffix);
        }
        let (place, temporary) = (place.clone(), temporary.clone());
        let base = NewBase { place, temporary, suffix, first_kept };
        Ok(aof.ask(|done| Order::Base(base, done))?)
    });
    if result.is_err() {
        // If it is not there, so much the better.
        let _ = fs::remove_file(&temporary);
        if is_new {
            end(server);
        }
    }
    result
}

/// What a base says of itself.
fn facts() -> Vec<(&'static str, String)> {
    vec![("aof-base", "1".to_owned())]
}

/// Writes all data to a file. Answers how its name is to end.
fn write_base(
    server: &Server,
    turn: Turn<'_>,
    path: &Path,
    is_rdb: bool,
    course: &Arc<Course>,
    at_cut: AtCut,
) -> Result<&'static str, RewriteError> {
    let config = &server.config;
    let encoder = match is_rdb {
        true => server.rdb_encoder(),
        // It is read again at once, and has to hold everything.
        false => Encoder { format: Format::Valkey80, compress: false },
    };
    let order = snapshot::Order {
        encoder,
        has_checksum: is_rdb && config.rdbchecksum.get(),
        at_cut,
        course: course.clone(),
    };
    let steady = config.aof_rewrite_incremental_fsync.get();
    let create = |path: &Path| {
        let file = Synced::new(create_temp_file(path)?, steady);
        io::Result::Ok(BufWriter::with_capacity(BUFFER_BYTES, file))
    };
    let mut out = create(path)?;
    snapshot::take_in_turn(server, turn, order, &mut out)?;
    if is_rdb {
        out.get_ref().sync()?;
    } else {
        let beside = path.with_extension("rdb");
        fs::rename(path, &beside)?;
        let mut out = create(path)?;
        let second = config.aof_timestamp_enabled.get().then(|| unix_ms() / 1000);
        let result = convert(File::open(&beside)?, second, &Limits::of(config), &mut out);
        fs::remove_file(&beside)?;
        result?;
        out.get_ref().sync()?;
    }
    let name = path.file_name().unwrap_or_default();
    tracing::info!("Successfully created the temporary AOF base file {}", name.display());
    Ok(if is_rdb { "rdb" } else { "aof" })
}

/// Writes the base that a new append-only file begins with.
pub(super) fn write_first_base(server: &Server, path: &Path) -> io::Result<()> {
    let turn = snapshot::await_turn(server);
    let is_rdb = server.config.aof_use_rdb_preamble.get();
    let at_cut = Box::new(|_: &mut Core| facts());
    let written = write_base(server, turn, path, is_rdb, &Arc::default(), at_cut);
    written.map(|_| ()).map_err(|error| io::Error::other(error.to_string()))
}

/// Puts a base in its place while nothing is written to the files.
fn install(
    server: &Server,
    place: &Place,
    temporary: &PathBuf,
    suffix: &str,
) -> Result<(), RewriteError> {
    let mut manifest = Manifest::read(&place.manifest())?.unwrap_or_default();
    let base = manifest.next_base(&place.stem, suffix);
    fs::rename(temporary, place.folder.join(&base.name))?;
    manifest.replace_base(base, u64::MAX);
    manifest.write(&place.manifest())?;
    place.forget_history(&mut manifest, &server.config);
    Ok(())
}

/// Prepares the writing of an increment without a base. What it answers begins it, with every shard held.
fn provisional(
    server: &Arc<Server>,
    place: &Place,
) -> Result<impl FnMut(&mut Core) + Send + use<>, RewriteError> {
    let manifest = Manifest::read(&place.manifest())?.unwrap_or_default();
    if let Some(last) = manifest.increments.last() {
        // If somebody else writes there, the folder is his.
        open_locked(&place.folder.join(&last.name), false)?;
    }
    let mut name = OsString::from("temp-");
    name.push(&place.stem);
    name.push(".incr");
    let file = open_locked(&place.folder.join(&name), true)?;
    tracing::info!("Creating AOF incr file {} on background rewrite", name.display());
    let mut parts = Some((server.clone(), place.clone(), manifest, file, name));
    Ok(move |core: &mut Core| {
        let Some((server, place, manifest, file, name)) = parts.take() else { return };
        let begun = begin(core, &server, place, manifest, file, 0, Some(name));
        if let Err(error) = begun {
            tracing::warn!("Can't begin the append-only file: {}", error_text(&error));
        }
    })
}

/// Has the log be written to `file` from now on, which has `len` bytes. Every shard is held.
pub(super) fn begin(
    core: &mut Core,
    server: &Arc<Server>,
    place: Place,
    manifest: Manifest,
    file: File,
    len: u64,
    provisional: Option<OsString>,
) -> io::Result<()> {
    core.switch_log(true);
    let offset = server.oplog.end();
    let waker = Waker::default();
    let calls = waker.clone();
    let log = server.oplog.read_from(offset, move || calls.wake());
    let log = log.map_err(|OutOfRange| io::Error::other("the log has gone on"))?;
    let (db, name) = (server.replication.db_of_primary(), server.log_name());
    let writer = Writer::new(log, file, len, db, name);
    let aof: &Aof = &server.persistence.aof;
    // Replies that are already held for the first base stay held.
    if provisional.is_none() || !server.reach.holds_replies() {
        server.reach.begin(offset);
    }
    aof.begin(place.clone(), writer, |orders| Keeper {
        server: server.clone(),
        place,
        manifest,
        orders,
        provisional,
        waker,
        state: State::default(),
    })?;
    server.reach.hold_replies(server.config.appendfsync.get() == AppendFsync::Always);
    hold::wake_clients(server);
    Ok(())
}

/// Ends the writing, and the log if nothing else needs it. Replies stay held if the AOF is to be
/// started again. The caller holds the `files` lock.
pub(in crate::persistence) fn end(server: &Arc<Server>) {
    if !server.persistence.aof.end() {
        return;
    }
    hold::update(server);
    // If the server ends, so does the log.
    let _ = behind_gate(server, hold::settle);
}

/// Starts a new AOF because the data set was replaced without passing through the log.
pub(in crate::persistence) fn restart(server: &Arc<Server>) {
    let _files = server.persistence.files.lock();
    end(server);
    // A rewrite that is already queued serves as well.
    let _ = server.begin_rewrite();
}

/// Follows `appendonly` and `appendfsync`.
pub(in crate::persistence) fn follow_settings(server: &Arc<Server>) {
    let server_ref = Arc::downgrade(server);
    server.config.on_change(&["appendonly"], move |config| {
        let Some(server) = server_ref.upgrade() else { return Ok(()) };
        if config.appendonly.get() {
            let place = Place::of(config);
            fs::create_dir_all(&place.folder).map_err(|error| {
                tracing::warn!("Can't open or create append-only dir: {}", error_text(&error));
                "Unable to turn on AOF. Check server logs.".to_owned()
            })?;
            let _ = server.begin_rewrite();
        } else {
            server.persistence.aof.rewrites.cancel();
            server.persistence.run(|server| {
                // Somebody may have changed his mind.
                if !server.config.appendonly.get() {
                    let _files = server.persistence.files.lock();
                    end(server);
                }
            });
        }
        hold::update(&server);
        Ok(())
    });
    let server_ref = Arc::downgrade(server);
    server.config.on_change(&["appendfsync"], move |_| {
        if let Some(server) = server_ref.upgrade() {
            hold::update(&server);
            // It may have been asleep while others wrote.
            server.persistence.aof.wake();
        }
        Ok(())
    });
}
