//! The command table: lookup by name, command IDs for statistics, and key extraction.

use std::collections::HashMap;
use std::sync::OnceLock;

use smallvec::SmallVec;
use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::Key;

use super::spec::{
    Acl, BeginSearch, CommandSpec, FindKeys, Flags, KeyFlags, KeySpec, ReadsValues, Run,
};

/// The maximum length of a command name.
const NAME_BYTES_MAX: usize = 256;

/// A command or subcommand in the command table.
pub struct Command {
    /// The index in [`CommandTable::all`] and in the statistics of every worker.
    pub id: usize,
    pub spec: &'static CommandSpec,
    /// `get`, or `config|get` for a subcommand.
    pub full_name: String,
    /// The name that clients use. It differs from the declared name after `rename-command`.
    effective_name: String,
    /// Whether `rename-command` has disabled the command.
    is_removed: bool,
    /// The declared flags and those implied by the key specs.
    pub flags: Flags,
    /// Set for commands that have one key at a fixed position and need only the latch of its shard.
    /// This covers nearly all traffic.
    single_key: Option<SingleKey>,
    pub parent: Option<usize>,
    subcommands: Vec<usize>,
}

/// The position of a command's key, for calls that have only one.
#[derive(Debug, Clone, Copy)]
struct SingleKey {
    index: usize,
    /// The maximum argument count. A longer call has several keys.
    args_max: usize,
}

impl SingleKey {
    fn from_spec(spec: &CommandSpec) -> Option<Self> {
        let (Run::OnShard(_), [keys], None) = (spec.run, spec.keys, spec.find_keys) else {
            return None;
        };
        match (keys.begin, keys.find) {
            // The fast path cannot block a client.
            _ if spec.flags.intersects(Flags::BLOCKING) => None,
            (BeginSearch::Index(index), FindKeys::Range { last: 0, .. }) => {
                Some(Self { index, args_max: usize::MAX })
            }
            // `DEL key [key ...]` and `MSET key value [key value ...]` are usually called with one
            // key.
            (BeginSearch::Index(index), FindKeys::Range { last: -1, step, limit: 0 }) => {
                Some(Self { index, args_max: index + step })
            }
            _ => None,
        }
    }
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.full_name)
    }
}

/// The position of a key in the arguments, and how it is accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyPosition {
    pub index: usize,
    pub flags: KeyFlags,
}

/// The keys of one call. Stored inline, because most calls have few keys.
pub type KeyPositions = SmallVec<[KeyPosition; 16]>;

impl Command {
    pub fn has_subcommands(&self) -> bool {
        !self.subcommands.is_empty()
    }

    /// Returns the index of the key if a call with `argc` arguments has exactly one key and needs
    /// only the latch of its shard.
    #[inline]
    pub fn single_key(&self, argc: usize) -> Option<usize> {
        self.single_key.filter(|key| argc <= key.args_max && key.index < argc).map(|key| key.index)
    }

    /// Returns `true` if the command has a handler and accepts this number of arguments.
    #[inline]
    pub fn accepts(&self, args: &Args<'_>) -> bool {
        self.spec.accepts(args) && !matches!(self.spec.run, Run::Container)
    }

    /// Returns the container of a subcommand, and otherwise the command itself.
    pub fn container(&self) -> &Self {
        self.parent.map_or(self, |id| &CommandTable::get().all[id])
    }

    /// Returns `true` if the argument at `index` must be redacted.
    pub fn is_secret(&self, args: &Args<'_>, index: usize) -> bool {
        self.spec.is_secret.is_some_and(|is_secret| is_secret(args, index))
    }

    pub fn is_write(&self) -> bool {
        self.flags.intersects(Flags::WRITE)
    }

    /// Returns the keys in `args`, or `None` if the arguments are malformed. The handler reports
    /// the error in that case.
    pub fn keys(&self, args: &Args<'_>) -> Option<KeyPositions> {
        if let Some(find) = self.spec.find_keys {
            return find(args);
        }
        let mut found = KeyPositions::new();
        for spec in self.spec.keys {
            if !spec.flags.intersects(KeyFlags::NOT_KEY) {
                collect_key_positions(spec, args, &mut found)?;
            }
        }
        if let Some(flags) = self.spec.key_flags {
            found.iter_mut().for_each(|key: &mut KeyPosition| key.flags = flags(args));
        }
        Some(found)
    }

    /// Returns the keys in `args`, or none if the arguments are malformed.
    pub fn key_names<'a>(&self, args: Args<'a>) -> impl Iterator<Item = Key<'a>> + use<'a> {
        self.keys(&args).unwrap_or_default().into_iter().map(move |it| Key::new(args.at(it.index)))
    }

    /// Returns the positions of the keys whose values the handler may read.
    pub fn value_keys(&self, args: &Args<'_>) -> impl Iterator<Item = usize> + use<> {
        let (reads_any, skipped) = match self.spec.reads_values {
            ReadsValues::UnlessOverwritten | ReadsValues::Size => (true, KeyFlags::OW),
            ReadsValues::UnlessSameKey => (args.get(1) != args.get(2), KeyFlags::OW),
            ReadsValues::Never => (false, KeyFlags::empty()),
            ReadsValues::If(reads) => (reads(args), KeyFlags::empty()),
        };
        let keys = reads_any.then(|| self.keys(args)).flatten().unwrap_or_default();
        keys.into_iter().filter(move |key| !key.flags.intersects(skipped)).map(|key| key.index)
    }

    /// Like [`Command::keys`], but includes shard channels, which hash to slots like keys.
    pub fn routing_keys(&self, args: &Args<'_>) -> Option<KeyPositions> {
        let mut found = self.keys(args)?;
        for spec in self.spec.keys.iter().filter(|spec| spec.flags.intersects(KeyFlags::NOT_KEY)) {
            collect_key_positions(spec, args, &mut found)?;
        }
        Some(found)
    }
}

fn collect_key_positions(spec: &KeySpec, args: &Args<'_>, found: &mut KeyPositions) -> Option<()> {
    let len = args.len() as i64;
    let begin = match spec.begin {
        BeginSearch::Index(index) => index as i64,
        BeginSearch::Unknown => return Some(()),
        BeginSearch::Keyword { word, start } => {
            let start = i64::from(start);
            let at = if start > 0 {
                (start..len).find(|at| args.is(*at as usize, word))
            } else {
                (1..=len + start).rev().find(|at| args.is(*at as usize, word))
            };
            match at {
                Some(at) => at + 1,
                None => return Some(()),
            }
        }
    };
    let (first, last, step) = match spec.find {
        FindKeys::Unknown => return Some(()),
        FindKeys::Range { last, step, limit } => {
            let last = if last >= 0 {
                begin + i64::from(last)
            } else if limit <= 1 {
                len + i64::from(last)
            } else {
                begin + (len - begin) / limit as i64 + i64::from(last)
            };
            (begin, last, step as i64)
        }
        FindKeys::KeyNum { count_at, first, step } => {
            let count_at = begin + count_at as i64;
            let count = parse_i64(args.get(usize::try_from(count_at).ok()?)?)?;
            if count < 0 || count > len {
                return None;
            }
            let first = begin + first as i64;
            (first, first + (count - 1) * step as i64, step as i64)
        }
    };
    if first <= last && (first < 1 || last >= len) {
        return None;
    }
    let mut at = first;
    while at <= last {
        found.push(KeyPosition { index: at as usize, flags: spec.flags });
        at += step;
    }
    Some(())
}

/// All commands of the server.
pub struct CommandTable {
    all: Vec<Command>,
    names: HashMap<Vec<u8>, usize>,
    /// An open-addressing hash table, keyed by name fingerprint. Every request starts with a lookup
    /// here.
    buckets: Box<[Option<Bucket>]>,
    /// The names and bits of the ACL categories that extension types add.
    pub(super) extension_categories: Vec<(&'static str, Acl)>,
}

/// An entry of the lookup table.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    fingerprint: u64,
    len: u16,
    id: u16,
    /// Whether the fingerprint and the length identify the name, so that no string comparison is
    /// needed.
    is_exact: bool,
}

/// The size of the lookup table. It is large enough that most lookups succeed on the first probe.
const BUCKET_COUNT: usize = 1024;

static TABLE: OnceLock<CommandTable> = OnceLock::new();

impl CommandTable {
    /// Returns the command table of the process, which must have been installed.
    #[inline]
    pub fn get() -> &'static CommandTable {
        TABLE.get().expect("the command table is installed at startup")
    }

    /// Builds the command table of the process, unless it exists. `renames` are the
    /// `rename-command` directives, in order. An empty new name disables the command.
    pub fn install(
        specs: impl Iterator<Item = &'static CommandSpec>,
        categories: impl Iterator<Item = (&'static str, Acl)>,
        renames: &[(Vec<u8>, Vec<u8>)],
    ) -> &'static CommandTable {
        TABLE.get_or_init(|| Self {
            extension_categories: categories.collect(),
            ..Self::build(specs, renames)
        })
    }

    fn build(
        specs: impl Iterator<Item = &'static CommandSpec>,
        renames: &[(Vec<u8>, Vec<u8>)],
    ) -> Self {
        let mut table = Self {
            all: Vec::new(),
            names: HashMap::new(),
            buckets: Box::default(),
            extension_categories: Vec::new(),
        };
        for spec in specs {
            let id = table.add(spec, None);
            let previous = table.names.insert(spec.name.as_bytes().to_vec(), id);
            assert!(previous.is_none(), "{} is declared twice", spec.name);
        }
        for (from, to) in renames {
            table.rename(from, to);
        }
        table.buckets = vec![None; BUCKET_COUNT].into_boxed_slice();
        for (name, &id) in table.names.iter().filter(|(name, _)| name.len() <= NAME_BYTES_MAX) {
            let fingerprint = name_fingerprint(name);
            let mut at = home_bucket(fingerprint, name.len());
            while table.buckets[at % BUCKET_COUNT].is_some() {
                at += 1;
            }
            let is_exact = name.len() <= 8 && name.iter().all(u8::is_ascii_alphabetic);
            let name = Bucket { fingerprint, len: name.len() as u16, id: id as u16, is_exact };
            table.buckets[at % BUCKET_COUNT] = Some(name);
        }
        table
    }

    /// Renames a command, or disables it if `to` is empty.
    fn rename(&mut self, from: &[u8], to: &[u8]) {
        let Some(id) = self.names.remove(&from.to_ascii_lowercase()) else { return };
        if to.is_empty() {
            self.all[id].is_removed = true;
        } else {
            self.all[id].effective_name = String::from_utf8_lossy(to).into_owned();
            self.names.insert(to.to_ascii_lowercase(), id);
        }
    }

    fn add(&mut self, spec: &'static CommandSpec, parent: Option<usize>) -> usize {
        let id = self.all.len();
        let full_name = match parent {
            Some(parent) => format!("{}|{}", self.all[parent].spec.name, spec.name),
            None => spec.name.to_owned(),
        };
        self.all.push(Command {
            id,
            spec,
            full_name,
            effective_name: spec.name.to_owned(),
            is_removed: false,
            flags: spec.all_flags(),
            single_key: SingleKey::from_spec(spec),
            parent,
            subcommands: Vec::new(),
        });
        for sub in spec.subcommands {
            let sub_id = self.add(sub, Some(id));
            self.all[id].subcommands.push(sub_id);
        }
        id
    }

    /// Returns all commands and subcommands, including disabled ones, indexed by ID.
    pub fn all(&self) -> &[Command] {
        &self.all
    }

    /// Returns the enabled top-level commands.
    pub fn top_level(&self) -> impl Iterator<Item = &Command> {
        self.all.iter().filter(|command| command.parent.is_none() && !command.is_removed)
    }

    /// Returns the enabled commands that `rename-command` has renamed, each with its new name.
    pub fn renamed(&self) -> impl Iterator<Item = (&Command, &str)> {
        let named = self.top_level().map(|command| (command, command.effective_name.as_str()));
        named.filter(|(command, name)| *name != command.spec.name)
    }

    /// Returns the enabled commands and subcommands.
    pub fn callable(&self) -> impl Iterator<Item = &Command> {
        self.all.iter().filter(|command| !self.all[command.parent.unwrap_or(command.id)].is_removed)
    }

    pub fn subcommands<'t>(&'t self, parent: &'t Command) -> impl Iterator<Item = &'t Command> {
        self.all.iter().filter(move |command| command.parent == Some(parent.id))
    }

    /// Looks up a top-level command by name, ignoring case.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<&Command> {
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
        let fingerprint = name_fingerprint(name);
        let mut at = home_bucket(fingerprint, name.len());
        loop {
            let bucket = self.buckets[at % BUCKET_COUNT].as_ref()?;
            if bucket.fingerprint == fingerprint && usize::from(bucket.len) == name.len() {
                let command = &self.all[usize::from(bucket.id)];
                if bucket.is_exact || command.effective_name.as_bytes().eq_ignore_ascii_case(name) {
                    return Some(command);
                }
            }
            at += 1;
        }
    }

    /// Returns the command or subcommand that `args` calls.
    #[inline]
    pub fn resolve(&self, args: &Args<'_>) -> Option<&Command> {
        self.with_subcommand(self.find(args.at(0))?, args)
    }

    /// Like [`CommandTable::resolve`], for a command from the log. The server logs its own writes,
    /// such as the `DEL` of an expired key, by their declared names, regardless of
    /// `rename-command`.
    #[inline]
    pub fn resolve_logged(&self, args: &Args<'_>) -> Option<&Command> {
        self.resolve(args).or_else(|| {
            let declared =
                self.all.iter().find(|it| it.parent.is_none() && args.is(0, it.spec.name));
            self.with_subcommand(declared?, args).filter(|command| {
                // `CLUSTER RESET` logs `FLUSHALL`. Commands such as `CONFIG` stay disabled.
                let has_target = !command.spec.keys.is_empty() || command.parent.is_some();
                command.is_write() && has_target
                    || ["flushall", "cluster|syncslots"].contains(&&*command.full_name)
            })
        })
    }

    #[inline]
    fn with_subcommand<'t>(&'t self, command: &'t Command, args: &Args<'_>) -> Option<&'t Command> {
        if !command.has_subcommands() || args.len() == 1 {
            return Some(command);
        }
        self.find_subcommand(command, args.at(1))
    }

    /// Returns `true` for the declared and the current name of `CLUSTER`.
    #[inline]
    pub fn is_cluster(&self, name: &[u8]) -> bool {
        name.eq_ignore_ascii_case(b"cluster")
            || self.find(name).is_some_and(|it| it.spec.name == "cluster")
    }

    /// Looks up a subcommand of `command` by name, ignoring case.
    pub fn find_subcommand(&self, command: &Command, name: &[u8]) -> Option<&Command> {
        let mut subcommands = command.subcommands.iter().map(|id| &self.all[*id]);
        subcommands.find(|sub| sub.spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

/// Packs a name into eight bytes, setting bit 5 of each byte to fold letters to lowercase.
///
/// Two alphabetic names of the same length, at most 8, have the same fingerprint exactly if they
/// are equal ignoring case.
#[inline]
fn name_fingerprint(name: &[u8]) -> u64 {
    const LOWER: u64 = 0x2020_2020_2020_2020;
    // Use overlapping loads instead of a copy, whose length the compiler would not know.
    if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
        let (first, last) = (u64::from_le_bytes(*first), u64::from_le_bytes(*last));
        let tail = if name.len() > 8 { (last | LOWER).rotate_left(1) } else { 0 };
        return (first | LOWER) ^ tail;
    }
    if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
        let (first, last) = (u32::from_le_bytes(*first), u32::from_le_bytes(*last));
        return u64::from(first) | u64::from(last) << 32 | LOWER;
    }
    match name {
        [] => LOWER,
        [first, ..] => {
            let [middle, last] = [name[name.len() / 2], name[name.len() - 1]];
            u64::from(*first) | u64::from(middle) << 8 | u64::from(last) << 16 | LOWER
        }
    }
}

/// Returns the first bucket to probe for a name.
#[inline]
fn home_bucket(fingerprint: u64, len: usize) -> usize {
    ((fingerprint ^ (len as u64) << 56).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 50) as usize
}
