//! Loading an append-only file: its base, and then the commands of its increments, on all cores.
//!
//! The thread that calls [`load`] only reads the commands and finds out which key each is about. Keys are shared out
//! among the cores, which run the commands of theirs in their order, a batch at a time. A command that is about
//! several keys has to wait for all before it, and the others for it; where there are many such, one core runs
//! them all. Transactions need no care, since nobody looks on, but that an unfinished one is left out.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use super::check::rdb_magic;
use super::files::{Place, open_locked};
use super::manifest::{Manifest, ManifestError, Part};
use super::reader::{Block, Commands, Fault, Item};
use crate::acl::Account;
use crate::commands::CommandError;
use crate::config::Config;
use crate::dispatch::{Core, Logged, Progress, TURN_US, Work};
use crate::persistence::load::{
    LoadError, LogPlace, Manner, Target, load_part, receive, replace_all,
};
use crate::protocol::{Args, RespVersion};
use crate::replication::ReplId;
use crate::scripting::functions::Registry;
use crate::server::Server;
use crate::session::{Client, ClientFlags, ClientInfo, ConnId, Message};
use crate::sys::error_text;

/// Commands that are shared out together: so many, or so many bytes.
const BATCH: usize = 16 * 1024;
const BATCH_BYTES: u64 = 32 << 20;

/// So many commands on one key each are worth sharing out.
const WORTH_SHARING: usize = 1024;

/// Why an append-only file cannot be loaded. The texts are those of Valkey's log.
#[derive(Debug, thiserror::Error)]
pub enum AofError {
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error("Unable to obtain the AOF file {file} length. stat: {}", error_text(.error))]
    Missing { file: String, error: io::Error },
    #[error("Can't open the append-only file {file}: {}", error_text(.error))]
    Open { file: String, error: io::Error },
    #[error("Error trying to move the old AOF file {file} into dir {folder}: {}", error_text(.error))]
    Move { file: String, folder: String, error: io::Error },
    #[error("Error reading the RDB base file {file}, AOF loading aborted: {error}")]
    Base { file: String, error: LoadError },
    #[error("Error reading the append only file {file}, error: {error}")]
    Command { file: String, error: CommandError },
    #[error("Error reading the append only file {file}, error: unknown command '{name}'")]
    UnknownCommand { file: String, name: String },
    #[error("Unrecoverable error reading the append only file {file}: {}", error_text(.error))]
    Read { file: String, error: io::Error },
    #[error(
        "Bad file format reading the append only file {file}: make a backup of your AOF file, then use \
         tsubame check-aof --fix <filename.manifest>"
    )]
    Malformed { file: String },
    #[error(
        "Unexpected end of file reading the append only file {file}. You can: 1) Make a backup of your AOF \
         file, then use tsubame check-aof --fix <filename.manifest>. 2) Alternatively you can set the \
         'aof-load-truncated' configuration option to yes and restart the server."
    )]
    Truncated { file: String },
    #[error("Fatal error: the truncated file {file} is not the last file")]
    TruncatedWithin { file: String },
    #[error("Can't begin the append-only file: {}", error_text(.error))]
    Begin { error: io::Error },
    #[error(transparent)]
    Ended(LoadError),
}

/// What there is to load.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) place: Place,
    pub(super) manifest: Manifest,
    /// The last increment, open for writing; nobody else can write to it.
    pub(super) last: Option<File>,
    base_bytes: u64,
    bytes: u64,
}

/// Looks for the files of an append-only file, and takes over the single file of versions before 7. `None`: there is
/// nothing to load. `locks` keeps others from writing to them, of which this server itself would be one while it
/// writes.
pub(super) fn find(config: &Config, locks: bool) -> Result<Option<Files>, AofError> {
    let place = Place::of(config);
    let mut manifest = Manifest::read(&place.manifest())?;
    let single = place.single_file();
    if single.is_file() && is_only_file(&place, manifest.as_ref()) {
        manifest = Some(take_over(&place, &single)?);
    }
    let Some(manifest) = manifest.filter(|manifest| manifest.parts().next().is_some()) else {
        return Ok(None);
    };
    let shown = |name: &OsStr| name.display().to_string();
    let (mut bytes, mut base_bytes) = (0, 0);
    for (index, part) in manifest.parts().enumerate() {
        let facts = fs::metadata(place.folder.join(&part.name));
        let facts = facts.map_err(|error| AofError::Missing { file: shown(&part.name), error })?;
        bytes += facts.len();
        if index == 0 && manifest.base.is_some() {
            base_bytes = facts.len();
        }
    }
    let last = manifest.increments.last().filter(|_| locks).map(|part| {
        open_locked(&place.folder.join(&part.name), false)
            .map_err(|error| AofError::Open { file: shown(&part.name), error })
    });
    Ok(Some(Files { last: last.transpose()?, place, manifest, base_bytes, bytes }))
}

/// Whether the single file holds the data: nothing newer is there, or taking it over was interrupted.
fn is_only_file(place: &Place, manifest: Option<&Manifest>) -> bool {
    let Some(manifest) = manifest else { return true };
    let names_it = manifest.base.as_ref().is_none_or(|base| base.name == place.stem);
    names_it && manifest.increments.is_empty() && !place.folder.join(&place.stem).exists()
}

fn take_over(place: &Place, single: &Path) -> Result<Manifest, AofError> {
    let manifest = Manifest::of_single_file(place.stem.clone());
    let moved = fs::create_dir_all(&place.folder)
        .and_then(|()| manifest.write(&place.manifest()))
        .and_then(|()| fs::rename(single, place.folder.join(&place.stem)));
    let (file, folder) = (place.stem.display().to_string(), place.folder.display().to_string());
    match moved {
        Ok(()) => {
            tracing::info!(
                "Successfully migrated an old-style AOF file ({file}) into the AOF directory ({folder})."
            );
            Ok(manifest)
        }
        Err(error) => Err(AofError::Move { file, folder, error }),
    }
}

impl Files {
    pub(super) fn base_bytes(&self) -> u64 {
        self.base_bytes
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Loads all of it in the place of the data that are there. Answers where the log stands behind it.
    pub(super) fn load(&self, server: &Server) -> Result<LogPlace, AofError> {
        let begin = Instant::now();
        let len =
            |part: &Part| fs::metadata(self.place.folder.join(&part.name)).map_or(0, |f| f.len());
        let parts: Vec<&Part> = self.manifest.parts().collect();
        // Behind it there may be an increment that was to begin.
        let last = parts.iter().rposition(|part| len(part) > 0);
        if self.manifest.base.is_none() {
            // Whatever is there goes.
            load_nothing(server)?;
        }
        let mut log = LogPlace::default();
        for (index, part) in parts.into_iter().enumerate() {
            let (name, since) = (part.name.display().to_string(), Instant::now());
            let kind = if index == 0 && self.manifest.base.is_some() { "base" } else { "incr" };
            let file = PartFile { server, path: &self.place.folder.join(&part.name), name: &name };
            if let Some(place) = file.load(kind == "base", Some(index) >= last)? {
                log = place;
            }
            let seconds = since.elapsed().as_secs_f64();
            tracing::info!("DB loaded from {kind} file {name}: {seconds:.3} seconds");
        }
        let seconds = begin.elapsed().as_secs_f64();
        tracing::info!("DB loaded from append only file: {seconds:.3} seconds");
        Ok(log)
    }
}

/// Empties the server, as loading a snapshot without keys does.
fn load_nothing(server: &Server) -> Result<(), AofError> {
    replace_all(server, true, None, Registry::default(), |_| {}).map_err(AofError::Ended)
}

/// One of the files.
struct PartFile<'a> {
    server: &'a Server,
    path: &'a Path,
    name: &'a str,
}

impl PartFile<'_> {
    /// Answers where the log stands behind it; `None`: as before, since it is empty.
    fn load(&self, is_base: bool, is_last: bool) -> Result<Option<LogPlace>, AofError> {
        let file = || self.name.to_owned();
        let open = || File::open(self.path).map_err(|error| AofError::Open { file: file(), error });
        let mut source = open()?;
        if !is_base && source.metadata().is_ok_and(|facts| facts.len() == 0) {
            return Ok(None);
        }
        let mut begin = 0;
        if is_base {
            if rdb_magic(&mut source).unwrap_or_default() {
                tracing::info!("Reading RDB base file on AOF loading...");
                let manner = Manner {
                    target: Target::Beside,
                    bytes_total: 0,
                    // The increments tell what has become of it.
                    drops_expired: false,
                    link: None,
                };
                let loaded = load_part(self.server, open()?, manner);
                begin = loaded.map_err(|error| AofError::Base { file: file(), error })?.bytes;
            } else {
                load_nothing(self.server)?;
            }
        }
        let moved = source.seek(SeekFrom::Start(begin));
        moved.map_err(|error| AofError::Read { file: file(), error })?;
        let mut player = Player::new(self.server, self.name);
        match player.play(Commands::new(source, begin, Vec::new())) {
            Ok(()) => Ok(Some(player.log)),
            Err(PlayError::Command(error)) => Err(AofError::Command { file: file(), error }),
            Err(PlayError::Unknown(name)) => Err(AofError::UnknownCommand { file: file(), name }),
            Err(PlayError::Ended(error)) => Err(AofError::Ended(error)),
            Err(PlayError::Fault(Fault::Io(error))) => Err(AofError::Read { file: file(), error }),
            Err(PlayError::Fault(Fault::Malformed { .. })) => {
                Err(AofError::Malformed { file: file() })
            }
            Err(PlayError::Fault(Fault::Truncated { at })) => {
                self.cut(at, is_last).map(|()| Some(player.log))
            }
        }
    }

    /// Takes away what is behind the last whole step, if that is allowed.
    fn cut(&self, at: u64, is_last: bool) -> Result<(), AofError> {
        let file = self.name;
        if !is_last {
            return Err(AofError::TruncatedWithin { file: file.to_owned() });
        }
        if !self.server.config.aof_load_truncated.get() {
            return Err(AofError::Truncated { file: file.to_owned() });
        }
        tracing::warn!("!!! Warning: short read while loading the AOF file {file}!!!");
        tracing::warn!("!!! Truncating the AOF {file} at offset {at} !!!");
        let cut = OpenOptions::new().write(true).open(self.path).and_then(|file| file.set_len(at));
        if let Err(error) = cut {
            tracing::warn!("Error truncating the AOF file {file}: {}", error_text(&error));
            return Err(AofError::Truncated { file: file.to_owned() });
        }
        tracing::warn!("AOF {file} loaded anyway because aof-load-truncated is enabled");
        Ok(())
    }
}

#[derive(Debug)]
enum PlayError {
    Fault(Fault),
    Command(CommandError),
    /// There is no command of this name.
    Unknown(String),
    Ended(LoadError),
}

/// A command that waits to be run.
#[derive(Debug, Clone, Copy)]
struct Step {
    logged: Logged,
    /// Which of the batch's blocks it lies in.
    block: u32,
    item: Item,
}

/// Reads commands and shares them out.
struct Player<'a> {
    server: &'a Server,
    /// The file's name.
    name: &'a str,
    db: u16,
    blocks: Vec<Arc<Block>>,
    /// What has been read for the batch.
    bytes: u64,
    steps: Vec<Step>,
    /// Steps since the last that is about several keys; `None` if there was none in the batch.
    since_wide: Option<usize>,
    /// Where the open transaction begins: in the file, among the steps, and in the log.
    multi: Option<(u64, usize, LogPlace)>,
    /// Where the log stands, if the file tells of it.
    log: LogPlace,
    done: Sender<()>,
    ends: Receiver<()>,
    /// Lanes that cores are at.
    running: usize,
}

impl<'a> Player<'a> {
    fn new(server: &'a Server, name: &'a str) -> Self {
        let (done, ends) = channel();
        let (blocks, steps) = (Vec::new(), Vec::new());
        let (since_wide, multi) = (None, None);
        let log = LogPlace::default();
        let (db, bytes, running) = (0, 0, 0);
        Self { server, name, db, blocks, bytes, steps, since_wide, multi, log, done, ends, running }
    }

    /// Runs all commands, or those before a fault.
    fn play(&mut self, mut commands: Commands<File>) -> Result<(), PlayError> {
        let mut result = loop {
            match commands.next_block() {
                Ok(Some(block)) => {
                    self.server.persistence.loading.note_bytes(block.end() - block.offset);
                    if let Err(error) = self.add(Arc::new(block)) {
                        break Err(error);
                    }
                }
                Ok(None) => break Ok(()),
                Err(fault) => break Err(PlayError::Fault(fault)),
            }
        };
        if let Some((at, first, log)) = self.multi.take() {
            self.steps.truncate(first);
            self.log = log;
            if matches!(result, Ok(()) | Err(PlayError::Fault(Fault::Truncated { .. }))) {
                let name = self.name;
                tracing::warn!("Revert incomplete MULTI/EXEC transaction in AOF file {name}");
                result = Err(PlayError::Fault(Fault::Truncated { at }));
            }
        }
        self.hand_over()?;
        self.await_lanes()?;
        result
    }

    fn add(&mut self, block: Arc<Block>) -> Result<(), PlayError> {
        if self.multi.is_none() && self.bytes >= BATCH_BYTES {
            self.hand_over()?;
        }
        self.bytes += block.end() - block.offset;
        self.blocks.push(block.clone());
        for (index, item) in block.items.iter().enumerate() {
            let args = block.args(*item);
            if args.is_empty() {
                if let Some((name, offset)) = block.log_place(*item)
                    && let Some(id) = ReplId::parse(name)
                {
                    self.log = LogPlace { id: Some(id), offset: Some(offset), db: self.db };
                }
                continue;
            }
            let log = self.log;
            if let Some(offset) = &mut self.log.offset {
                *offset += block.len_of(index);
            }
            let logged = match Logged::of(self.server, self.db, &args) {
                Ok(logged) => logged,
                Err(_) if self.server.commands.find(args.at(0)).is_none() => {
                    return Err(PlayError::Unknown(args.at(0).escape_ascii().to_string()));
                }
                Err(error) => return Err(PlayError::Command(error)),
            };
            match logged.command.full_name.as_str() {
                "select" => {
                    let number = crate::protocol::parse_i64(args.at(1)).unwrap_or(-1);
                    let db = self.server.store.choose(number);
                    self.db = db
                        .ok_or(PlayError::Command(CommandError::err("DB index is out of range")))?;
                    self.log.db = self.db;
                }
                "multi" => self.multi = Some((block.start_of(*item), self.steps.len(), log)),
                "exec" => self.multi = None,
                _ => self.push(logged, *item)?,
            }
        }
        Ok(())
    }

    /// Adds a command of the last block.
    fn push(&mut self, logged: Logged, item: Item) -> Result<(), PlayError> {
        // A transaction is handed over as a whole, since it may turn out to be unfinished.
        let may_end = self.multi.is_none();
        if logged.key.is_none() {
            if may_end && self.since_wide.is_none() && self.steps.len() >= WORTH_SHARING {
                self.hand_over()?;
            }
            self.since_wide = Some(0);
        } else if let Some(since) = &mut self.since_wide {
            *since += 1;
            if may_end && *since >= WORTH_SHARING {
                self.hand_over()?;
            }
        }
        let block = self.blocks.len() as u32 - 1;
        self.steps.push(Step { logged, block, item });
        if may_end && self.steps.len() >= BATCH { self.hand_over() } else { Ok(()) }
    }

    /// Gives the batch to the cores, once they have run the one before.
    fn hand_over(&mut self) -> Result<(), PlayError> {
        self.await_lanes()?;
        let blocks = Arc::new(std::mem::take(&mut self.blocks));
        self.bytes = 0;
        // The rest of it comes with the next batch.
        self.blocks.extend(blocks.last().cloned());
        let steps = std::mem::take(&mut self.steps);
        let cores = self.server.cores();
        let lanes = if self.since_wide.take().is_some() || cores == 1 {
            vec![steps]
        } else {
            let mut lanes = vec![Vec::with_capacity(steps.len() / cores + steps.len() / 8); cores];
            for step in steps {
                let core = step.logged.key.map_or(0, |(shard, _)| shard % cores);
                lanes[core].push(step);
            }
            lanes
        };
        for (core, steps) in lanes.into_iter().enumerate().filter(|(_, steps)| !steps.is_empty()) {
            let (blocks, done) = (blocks.clone(), self.done.clone());
            let mut lane = Lane { blocks, steps, next: 0, client: stand_in(), done };
            self.running += 1;
            self.server.post(core, Message::Work(Work::in_turns(move |core| lane.go_on(core))));
        }
        Ok(())
    }

    fn await_lanes(&mut self) -> Result<(), PlayError> {
        while self.running > 0 {
            receive(self.server, &self.ends).map_err(PlayError::Ended)?;
            self.running -= 1;
        }
        Ok(())
    }
}

/// The commands of a batch that one core runs.
struct Lane {
    blocks: Arc<Vec<Arc<Block>>>,
    steps: Vec<Step>,
    next: usize,
    client: Client,
    done: Sender<()>,
}

impl Lane {
    fn go_on(&mut self, core: &mut Core) -> Progress {
        let begin = core.ticks();
        let mut logged = Vec::new();
        loop {
            let steps = &self.steps[self.next..];
            if steps.is_empty() {
                // Nobody listens any more if the server ends.
                let _ = self.done.send(());
                return Progress::Done;
            }
            logged.clear();
            let long = |step: &Step| self.blocks[step.block as usize].long();
            core.request = long(&steps[0]).cloned();
            let count = if core.request.is_some() { 1 } else { Core::REPLAY_MAX };
            logged.extend(steps.iter().take(count).map(|step| step.logged));
            let args = |index: usize| -> Args<'_> {
                let Step { block, item, .. } = steps[index];
                self.blocks[block as usize].args(item)
            };
            let ran = core.replay(&mut self.client, &logged, args);
            core.request = None;
            self.next += ran;
            if ran == 0 {
                return Progress::Busy;
            }
            if core.micros(core.ticks().wrapping_sub(begin)) >= TURN_US {
                return Progress::More;
            }
        }
    }
}

/// The client that stands for the file.
fn stand_in() -> Client {
    let conn = ConnId { core: 0, slot: 0, client: 0 };
    let info = Arc::new(ClientInfo::new(conn, String::new(), String::new(), -1, 0));
    let account = Arc::new(Account::of_log());
    let mut client = Client::proxy(info, Some(account), 0, RespVersion::Resp2);
    client.flags.set(ClientFlags::LOG, true);
    client
}
