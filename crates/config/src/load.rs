//! Loads configuration files, including `include` directives, and reports fatal errors.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use tsubame_acl::{UserDeclaration, role};
use tsubame_base::protocol::escape_arg;
use tsubame_base::sys::error_text;
use tsubame_base::{glob, text};

use super::directive::{Source, lookup};
use super::enums::{AclPubsubDefault, NoFailover, RdbFormat};
use super::table::{Config, DIRECTIVES};
use super::words::split_args;
use super::{ConfigSource, describe};

/// Obsolete directives. They are accepted with one argument and ignored.
const DEPRECATED: [&str; 5] = [
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "lua-replicate-commands",
    "io-threads-do-reads",
    "events-per-io-thread",
];

const UNBALANCED: &str = "Unbalanced quotes in configuration line";

/// Limits the nesting of `include`, so that a cycle does not overflow the stack.
const INCLUDE_DEPTH_MAX: usize = 64;

/// The directives that `CONFIG SET` can change and that [`Config::group_problem`] reads.
pub(super) const GROUP_DIRECTIVES: &[&str] = &[
    "cluster-bus-secret",
    "cluster-replica-no-failover",
    "port",
    "tls-cluster",
    "tls-replication",
];

/// A configuration error that prevents startup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// An invalid line of a file or of standard input. `number` starts at 1. Tools search for the
    /// heading.
    #[error(
        "\n*** FATAL CONFIG FILE ERROR ***\nReading {file}, at line {number}\n>>> '{text}'\n{reason}"
    )]
    Line { file: String, number: usize, text: String, reason: String },
    /// An invalid command-line option. `text` is its configuration line, which test suites expect.
    #[error("Invalid command-line option '{text}': {reason}\nSee 'tsubame --help'.")]
    Option { text: String, reason: String },
    /// An error that concerns the whole configuration.
    #[error("Invalid configuration: {0}")]
    Settings(String),
    /// An error that is written to the log instead of standard error.
    #[error("{0}")]
    Logged(String),
}

/// The parts of a configuration that are not directive values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Declarations {
    /// `rename-command OLD NEW`, in order; an empty NEW removes the command.
    pub renames: Vec<(Vec<u8>, Vec<u8>)>,
    /// The `user` lines.
    pub users: Vec<UserDeclaration>,
    /// The `loadmodule` lines. The caller must refuse those that it cannot honor.
    pub modules: Vec<ModuleDeclaration>,
}

/// A `loadmodule` line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleDeclaration {
    /// The shared library.
    pub path: PathBuf,
    /// Whether arguments for the module follow the path.
    pub has_arguments: bool,
}

/// What included files have set. `CONFIG REWRITE` does not change those files, so it must override
/// them.
#[derive(Default)]
pub(super) struct Included {
    /// The directives, each with the value that the files produce. `None` after a rewrite.
    pub(super) values: BTreeMap<&'static str, Option<Vec<u8>>>,
    /// The stored names of the users and roles.
    pub(super) users: BTreeSet<Vec<u8>>,
}

/// Applies configuration text to a [`Config`].
struct Loader<'a> {
    config: &'a Config,
    declarations: Declarations,
    included: Included,
    /// The stored names of the users and roles that the current file has declared.
    users_of_file: BTreeSet<Vec<u8>>,
    /// Returns `true` if a command with this name exists, for `rename-command`.
    is_command: &'a dyn Fn(&[u8]) -> bool,
}

impl Loader<'_> {
    /// Applies a file, or all files that match a glob pattern.
    fn load_files(&mut self, path: &Path, depth: usize) -> Result<(), LoadError> {
        use std::os::unix::ffi::OsStrExt;
        let is_pattern = glob::is_pattern(path.as_os_str().as_bytes());
        let paths = if is_pattern { expand_glob(path) } else { vec![path.to_owned()] };
        let read = |path: &PathBuf| match std::fs::read(path) {
            // With `fopen` and `fgets`, a directory reads as an empty file.
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => Ok(Vec::new()),
            result => result.map_err(|error| {
                let (path, text) = (path.display(), error_text(&error));
                LoadError::Logged(format!("Fatal error, can't open config file '{path}': {text}"))
            }),
        };
        // Read all files first, because a `dir` line changes the meaning of a relative path.
        let contents: Vec<Vec<u8>> = paths.iter().map(read).collect::<Result<_, _>>()?;
        let mut files = paths.iter().zip(contents);
        files.try_for_each(|(path, content)| {
            self.load_file(&content, &path.to_string_lossy(), depth)
        })
    }

    fn load_file(&mut self, content: &[u8], name: &str, depth: usize) -> Result<(), LoadError> {
        let content = text::normalize(content)
            .map_err(|error| LoadError::Settings(format!("cannot read {name}: {error}")))?;
        let users_of_parent = std::mem::take(&mut self.users_of_file);
        self.load(&content, Some(name), depth)?;
        let users = std::mem::replace(&mut self.users_of_file, users_of_parent);
        if depth > 0 {
            self.included.users.extend(users);
        }
        Ok(())
    }

    /// Applies every line of `content`. `file` names its origin, and is `None` for the command line.
    fn load(&mut self, content: &[u8], file: Option<&str>, depth: usize) -> Result<(), LoadError> {
        for (line, number) in content.split(|b| *b == b'\n').zip(1..) {
            let line = trim(line);
            if matches!(line, [] | [b'#', ..]) {
                continue;
            }
            let reason = match self.load_line(line, depth) {
                Ok(()) => continue,
                Err(LineError::Included(error)) => return Err(error),
                Err(LineError::Reason(reason)) => reason,
                Err(LineError::Unknown { similar }) => {
                    let dashes = if file.is_none() { "--" } else { "" };
                    let hint = similar.map(|name| format!("\nDid you mean '{dashes}{name}'?"));
                    format!(
                        "Bad directive or wrong number of arguments{}",
                        hint.unwrap_or_default()
                    )
                }
            };
            let text = redacted_line(line);
            return Err(match file {
                Some(file) => LoadError::Line { file: file.to_owned(), number, text, reason },
                None => LoadError::Option { text, reason },
            });
        }
        Ok(())
    }

    fn load_line(&mut self, line: &[u8], depth: usize) -> Result<(), LineError> {
        let words = split_args(line).ok_or(UNBALANCED)?;
        let Some((name, values)) = words.split_first() else { return Ok(()) };
        let name = name.to_ascii_lowercase();
        let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        match lookup(&name) {
            Some(index) => {
                if depth > 0 {
                    self.included.values.insert(DIRECTIVES[index].name(), None);
                }
                Ok(self.set_directive(index, &values)?)
            }
            None => self.load_declaration(&name, &values, depth),
        }
    }

    fn set_directive(&self, index: usize, values: &[&[u8]]) -> Result<(), String> {
        let directive = DIRECTIVES[index];
        self.config.runtime.declared.lock().insert(directive.name());
        match (directive.properties().multi, values) {
            (false, [_]) => {}
            (false, _) => return Err("wrong number of arguments".to_owned()),
            // One quoted argument may hold all values, as in `--save "900 1"`.
            (true, [words]) if !words.is_empty() => {
                let words = split_args(words).ok_or(UNBALANCED)?;
                let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                return directive.set(self.config, &words, Source::File).map(drop);
            }
            (true, _) => {}
        }
        directive.set(self.config, values, Source::File).map(drop)
    }

    fn load_declaration(
        &mut self,
        name: &[u8],
        values: &[&[u8]],
        depth: usize,
    ) -> Result<(), LineError> {
        match (name, values) {
            (b"include", [path]) => {
                use std::os::unix::ffi::OsStrExt;
                if depth == INCLUDE_DEPTH_MAX {
                    return Err(LineError::from("Too many levels of include"));
                }
                let path = Path::new(std::ffi::OsStr::from_bytes(path));
                self.load_files(path, depth + 1).map_err(LineError::Included)
            }
            (b"rename-command", [from, to]) => Ok(self.load_rename(from, to)?),
            (b"user", [name, rules @ ..]) => Ok(self.load_user(name, rules)?),
            (b"role", [name, rules @ ..]) => Ok(self.load_role(name, rules).map_err(|reason| {
                format!("Error in role declaration '{}': {reason}", String::from_utf8_lossy(name))
            })?),
            (b"loadmodule", [path, arguments @ ..]) => {
                let path = PathBuf::from(String::from_utf8_lossy(path).as_ref());
                let has_arguments = !arguments.is_empty();
                self.declarations.modules.push(ModuleDeclaration { path, has_arguments });
                Ok(())
            }
            (b"sentinel", _) => Err("sentinel directive while not in sentinel mode".into()),
            _ if name.contains(&b'.') => match values {
                [] => Err("Module config specified without value".into()),
                _ => Err(LineError::Included(LoadError::Logged(
                    "Module Configuration detected without loadmodule directive or no ApplyConfig \
                     call: aborting"
                        .to_owned(),
                ))),
            },
            (_, [_]) if DEPRECATED.iter().any(|old| old.as_bytes() == name) => Ok(()),
            _ => Err(LineError::Unknown { similar: similar_directive(name) }),
        }
    }

    /// Parses a `user` line. Like Valkey 9.1, an error counts the position of the invalid rule from
    /// the word `user`, and so quotes the wrong argument.
    fn load_user(&mut self, name: &[u8], rules: &[&[u8]]) -> Result<(), String> {
        let user_error = |word: &[u8], reason: &str| {
            format!("Error in user declaration '{}': {reason}", String::from_utf8_lossy(word))
        };
        if name.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0) {
            return Err(user_error(name, "Spaces not allowed in ACL usernames"));
        }
        if !self.users_of_file.insert(name.to_vec()) {
            let reason = "Duplicate user found. A user can only be defined once in config files";
            return Err(user_error(name, reason));
        }
        let all_channels = self.config.acl_pubsub_default.get() == AclPubsubDefault::AllChannels;
        let user = UserDeclaration::parse(name, rules, all_channels).map_err(|(at, error)| {
            let words: Vec<&[u8]> = [b"user", name].iter().chain(rules).copied().collect();
            user_error(words[at], &error.to_string())
        })?;
        self.declare(user);
        Ok(())
    }

    fn load_role(&mut self, name: &[u8], rules: &[&[u8]]) -> Result<(), String> {
        role::check_name(name).map_err(|error| error.to_string())?;
        let name = role::stored_name(name);
        if !self.users_of_file.insert(name.clone()) {
            return Err("Duplicate definition".to_owned());
        }
        let all_channels = self.config.acl_pubsub_default.get() == AclPubsubDefault::AllChannels;
        let role = UserDeclaration::parse(&name, rules, all_channels);
        self.declare(role.map_err(|(_, error)| error.to_string())?);
        Ok(())
    }

    /// Replaces a declaration from another source, because `CONFIG REWRITE` also writes the users of
    /// included files and of the command line.
    fn declare(&mut self, user: UserDeclaration) {
        let users = &mut self.declarations.users;
        if let Some(at) = users.iter().position(|earlier| earlier.name == user.name) {
            users.remove(at);
            let name = escape_arg(&user.name);
            tracing::warn!("The configuration declares '{name}' twice. Using the later line.");
        }
        users.push(user);
    }

    fn load_rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), &'static str> {
        let renames = &mut self.declarations.renames;
        let same = |a: &[u8], b: &[u8]| a.eq_ignore_ascii_case(b);
        let exists = |name: &[u8], renames: &[(Vec<u8>, Vec<u8>)]| {
            // The last `rename-command` that mentions the name decides.
            let last = renames.iter().rev().find_map(|(from, to)| {
                if same(to, name) { Some(true) } else { same(from, name).then_some(false) }
            });
            last.unwrap_or_else(|| (self.is_command)(name))
        };
        if !exists(from, renames) {
            return Err("No such command in rename-command");
        }
        if !to.is_empty() && !same(from, to) && exists(to, renames) {
            return Err("Target command name already exists");
        }
        renames.push((from.to_vec(), to.to_vec()));
        Ok(())
    }

    fn validate(&self) -> Result<(), LoadError> {
        let fatal = |reason: String| Err(LoadError::Settings(reason));
        if !self.config.logfile.is_empty() {
            let mut options = std::fs::OpenOptions::new();
            let path = self.config.logfile.path();
            if let Err(error) = options.append(true).create(true).open(path) {
                return fatal(format!("Can't open the log file: {}", error_text(&error)));
            }
        }
        if let Some(problem) = self.config.problem() {
            return fatal(problem);
        }
        self.config.normalize();
        Ok(())
    }
}

enum LineError {
    Reason(String),
    /// The line names no directive. `similar` is one that the user may have meant.
    Unknown {
        similar: Option<&'static str>,
    },
    /// An error that is reported unchanged, such as one from an included file.
    Included(LoadError),
}

impl From<&str> for LineError {
    fn from(reason: &str) -> Self {
        Self::Reason(reason.to_owned())
    }
}

impl From<String> for LineError {
    fn from(reason: String) -> Self {
        Self::Reason(reason)
    }
}

/// Returns the directive that is closest to `name`, if few edits separate them.
fn similar_directive(name: &[u8]) -> Option<&'static str> {
    let name = std::str::from_utf8(name).ok()?.replace('_', "-");
    let edits_max = (name.len() / 4).clamp(1, 3);
    let known = describe().flat_map(|directive| [Some(directive.name), directive.alias]).flatten();
    let close = known.filter(|known| known.len().abs_diff(name.len()) <= edits_max);
    let (edits, closest) = close.map(|known| (strsim::osa_distance(&name, known), known)).min()?;
    (edits <= edits_max).then_some(closest)
}

/// Returns a line for an error report, with the value of a sensitive directive redacted.
fn redacted_line(line: &[u8]) -> String {
    let name = line.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    match Config::is_sensitive(name) {
        true => format!("{} (redacted)", String::from_utf8_lossy(name)),
        false => String::from_utf8_lossy(line).into_owned(),
    }
}

fn trim(line: &[u8]) -> &[u8] {
    let is_blank = |b: &u8| matches!(b, b' ' | b'\t' | b'\r' | b'\n');
    let start = line.iter().position(|b| !is_blank(b)).unwrap_or(line.len());
    let end = line.iter().rposition(|b| !is_blank(b)).map_or(start, |last| last + 1);
    &line[start..end]
}

/// Returns the sorted paths that match a glob pattern. Wildcards can appear in any component and do
/// not match a leading dot.
fn expand_glob(pattern: &Path) -> Vec<PathBuf> {
    use std::os::unix::ffi::OsStrExt;
    let mut paths = vec![PathBuf::new()];
    for component in pattern.components() {
        let name = component.as_os_str().as_bytes();
        if !glob::is_pattern(name) {
            paths.iter_mut().for_each(|path| path.push(component));
            continue;
        }
        paths = paths.iter().flat_map(|dir| matching_entries(dir, name)).collect();
    }
    paths.retain(|path| path.exists());
    paths.sort();
    paths
}

fn matching_entries(dir: &Path, pattern: &[u8]) -> Vec<PathBuf> {
    use std::os::unix::ffi::OsStrExt;
    let listed = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let Ok(entries) = std::fs::read_dir(listed) else { return Vec::new() };
    let names = entries.flatten().map(|entry| entry.file_name());
    names
        .filter(|name| {
            let bytes = name.as_bytes();
            let dots_agree = !bytes.starts_with(b".") || pattern.starts_with(b".");
            dots_agree && glob::matches(pattern, bytes)
        })
        .map(|name| dir.join(name))
        .collect()
}

impl Config {
    /// Returns `true` if this server is a member of a replication group.
    pub fn is_group(&self) -> bool {
        !self.group_name.is_empty()
    }

    /// Returns `true` if this server is a node of a cluster or of a replication group.
    pub fn has_cluster_bus(&self) -> bool {
        self.cluster_enabled.get() || self.is_group()
    }

    /// Returns the effective `cluster-node-timeout` in milliseconds.
    ///
    /// The cluster cron sends pings only every 100 ms. With a timeout below three such ticks, a
    /// primary would lose contact with a healthy majority between two pings.
    pub fn node_timeout_ms(&self) -> u64 {
        self.cluster_node_timeout.get().max(300) as u64
    }

    /// Returns why this server cannot use a value of `rdb-format`.
    pub fn rdb_format_problem(&self, format: RdbFormat) -> Option<&'static str> {
        (format == RdbFormat::Native && !self.tiered_storage_path.is_empty())
            .then_some("rdb-format native is not supported with tiered storage")
    }

    /// Returns why the values cannot be used together.
    pub(super) fn problem(&self) -> Option<String> {
        if self.cluster_enabled.get() && self.replicaof.get().is_some() {
            return Some("replicaof directive not allowed in cluster mode".to_owned());
        }
        // Only a directive is wrong. A running member has the address of its primary there.
        if self.is_group() && self.replicaof.get().is_some() {
            let problem =
                "replicaof is not allowed with group-name, because the group elects its primary";
            return Some(problem.to_owned());
        }
        if let Some(problem) =
            self.group_problem().or(self.rdb_format_problem(self.rdb_format.get()))
        {
            return Some(problem.to_owned());
        }
        if let Some(problem) = self.database_limits.problem_for(self) {
            return Some(format!("Invalid database-limits: {problem}"));
        }
        self.change_feed.problem_for(self).map(|problem| format!("Invalid change-feed: {problem}"))
    }

    pub(super) fn group_problem(&self) -> Option<&'static str> {
        Some(match () {
            () if !self.is_group() && self.group_members.is_empty() => return None,
            () if !self.is_group() => "group-members requires group-name",
            () if self.cluster_enabled.get() => "group-name is not allowed in cluster mode",
            () if self.cluster_bus_secret.is_empty() => {
                "group-name requires cluster-bus-secret. Give all members the same value, such as \
                 the output of `openssl rand -hex 24`"
            }
            () if self.cluster_replica_no_failover.get() == NoFailover::IfEmpty => {
                "cluster-replica-no-failover if-empty is not supported with group-name"
            }
            () if self.port.get() == 0
                && !(self.tls_replication.get()
                    && (self.tls_cluster.get() || self.cluster_port.get() != 0)) =>
            {
                "group-name with port 0 requires tls-cluster yes and tls-replication yes, so that \
                 the members connect to each other with TLS"
            }
            () => return None,
        })
    }

    /// Loads the file, standard input and options of `source`.
    pub fn load(
        &self,
        source: &ConfigSource,
        is_command: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Declarations, LoadError> {
        let (declarations, included, users_of_file) = Default::default();
        let mut loader = Loader { config: self, declarations, included, users_of_file, is_command };
        if let Some(path) = &source.file {
            loader.load_files(path, 0)?;
        }
        let mut included = std::mem::take(&mut loader.included);
        included.values.iter_mut().for_each(|(name, value)| *value = self.show(name));
        *self.runtime.included.lock() = included;
        loader.load_file(&source.stdin, "standard input", 0)?;
        loader.load(&source.options, None, 0)?;
        loader.validate()?;
        Ok(loader.declarations)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<(Config, Declarations), String> {
        let config = Config::default();
        let source = ConfigSource { stdin: text.as_bytes().to_vec(), ..Default::default() };
        let is_command = |name: &[u8]| name.eq_ignore_ascii_case(b"get");
        let declarations = config.load(&source, &is_command).map_err(|error| error.to_string())?;
        Ok((config, declarations))
    }

    fn check_fatal(text: &str, report: &str) {
        assert_eq!(load(text).err().as_deref(), Some(report), "{text}");
    }

    #[test]
    fn config_lines_are_applied() {
        let (config, declarations) = load(
            "# comment\n  PORT 7000 \r\n\nsave 1 2\nsave 3 4\nbind 127.0.0.1 -::1\n\
             client-output-buffer-limit \"pubsub 1 2 3\"\nuser bob on >x\nrename-command GET G\n\
             lua-replicate-commands yes\nhz 1000",
        )
        .unwrap();
        assert_eq!(config.port.get(), 7000);
        assert_eq!(config.show("save").unwrap(), b"1 2 3 4");
        assert_eq!(config.bind.get().len(), 2);
        assert_eq!(config.client_output_buffer_limit.get(crate::ClientClass::Pubsub).hard, 1);
        assert_eq!(config.hz.get(), 500);
        assert_eq!(declarations.renames, [(b"GET".to_vec(), b"G".to_vec())]);
        assert_eq!(
            declarations.users,
            [UserDeclaration::parse(b"bob", &[b"on", b">x"], false).unwrap()]
        );
    }

    #[test]
    fn invalid_user_line_reports_the_same_argument_as_valkey() {
        let check = |text: &str, reason: &str| {
            let error = load(text).map(drop).unwrap_err().to_string();
            let expected = format!("Error in user declaration {reason}");
            assert!(error.contains(&expected), "{text}: {error}");
        };
        check("user bob on blah", "'bob': Syntax error");
        check("user bob #zz", "'user': The password hash must be exactly 64 characters");
        check("user bob <x", "'user': The password you are trying to remove");
        check("user bob ~a &c %R~x %RW~y %Z~y", "'%R~x': Syntax error");
        check("user \"default off\"", "'default off': Spaces not allowed in ACL usernames");
        check("user bob on\nuser bob off", "'bob': Duplicate user found.");
    }

    #[test]
    fn invalid_line_is_reported_with_its_position() {
        let at = |line: &str, text: &str, reason: &str| {
            let heading = "\n*** FATAL CONFIG FILE ERROR ***";
            format!("{heading}\nReading standard input, at line {line}\n>>> '{text}'\n{reason}")
        };
        let bad = "Bad directive or wrong number of arguments";
        check_fatal("foo 1", &at("1", "foo 1", bad));
        check_fatal("port 0\n  FOO  bar ", &at("2", "FOO  bar", bad));
        check_fatal("port", &at("1", "port", "wrong number of arguments"));
        check_fatal("port a b", &at("1", "port a b", "wrong number of arguments"));
        check_fatal("hz \"1", &at("1", "hz \"1", "Unbalanced quotes in configuration line"));
        check_fatal(
            "rename-command nope x",
            &at("1", "rename-command nope x", "No such command in rename-command"),
        );
        check_fatal(
            "replicaof h 1\ncluster-enabled yes",
            "Invalid configuration: replicaof directive not allowed in cluster mode",
        );
        check_fatal(
            "logfile /nonexistent/x",
            "Invalid configuration: Can't open the log file: No such file or directory",
        );
    }

    #[test]
    fn misspelled_directive_gets_a_suggestion() {
        let last_line = |file: &str, options: &str| {
            let (stdin, options) = (file.into(), options.into());
            let source = ConfigSource { stdin, options, ..Default::default() };
            let error = Config::default().load(&source, &|_| false).expect_err("a bad line");
            match error {
                LoadError::Line { reason, .. } | LoadError::Option { reason, .. } => {
                    reason.lines().last().expect("a reason").to_owned()
                }
                other => panic!("unexpected error: {other}"),
            }
        };
        assert_eq!(last_line("hz 5", "prot 1"), "Did you mean '--port'?");
        assert_eq!(last_line("hz 5\nprot 1", "hz 5"), "Did you mean 'port'?");
        assert_eq!(last_line("", "max_memory 1"), "Did you mean '--maxmemory'?");
        assert_eq!(last_line("", "colour 1"), "Bad directive or wrong number of arguments");
    }

    #[test]
    fn included_files_report_their_own_line() {
        let dir = std::env::temp_dir().join(format!("tsubame-load-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("a.conf"), "timeout 5\n").unwrap();
        std::fs::write(dir.join("b.conf"), "\nbogus 1\n").unwrap();
        let path = dir.display();
        let (config, _) =
            load(&format!("include {path}/a*.conf\ninclude {path}/none*.conf")).unwrap();
        assert_eq!(config.timeout.get(), 5);
        let report = load(&format!("port 1\ninclude {path}/b.conf")).err().unwrap();
        assert!(report.contains("b.conf, at line 2\n>>> 'bogus 1'"), "{report}");
        let report = load(&format!("include {path}/none.conf")).err().unwrap();
        let expected = format!("Fatal error, can't open config file '{path}/none.conf': ");
        assert_eq!(report, expected + "No such file or directory");
        std::fs::write(dir.join("c.conf"), format!("include {path}/c.conf\n")).unwrap();
        assert!(load(&format!("include {path}/c.conf")).is_err());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
