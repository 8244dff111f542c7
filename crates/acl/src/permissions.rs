//! The permissions of one selector: commands, keys, channels and databases. Selectors are not
//! combined, so a single one must allow everything that a call requests.

use std::collections::BTreeSet;

use tsubame_base::glob;

use super::access::{AccessRequest, ChannelAccess, Denial, DenialReason, KeyAccess};
use super::command_permissions::CommandPermissions;
use super::rule::{RuleContext, RuleError};

/// A list of glob patterns, or a wildcard for all names.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Patterns<T> {
    allows_all: bool,
    list: Vec<T>,
}

impl<T> Patterns<T> {
    fn new(allows_all: bool) -> Self {
        Self { allows_all, list: Vec::new() }
    }
}

/// A key pattern with read permission, write permission, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyPattern {
    reads: bool,
    writes: bool,
    pattern: Vec<u8>,
}

impl KeyPattern {
    fn allows(&self, key: &KeyAccess<'_>) -> bool {
        (self.reads || !key.reads)
            && (self.writes || !key.writes)
            && glob::matches(&self.pattern, key.name)
    }

    /// Returns `true` if every key that starts with `prefix.name` is allowed. That is certain if the
    /// pattern ends with a wildcard, and what precedes it matches a start of the prefix.
    fn allows_prefix(&self, prefix: &KeyAccess<'_>) -> bool {
        let Some(start) = self.pattern.strip_suffix(b"*") else { return false };
        // After a backslash or inside brackets, an asterisk stands for itself.
        let may_be_literal = start.contains(&b'[') || start.ends_with(b"\\");
        let name = if start.is_empty() { b"any" } else { prefix.name };
        !may_be_literal && self.allows(&KeyAccess { name, ..*prefix })
    }

    /// Returns `true` if every key that matches the glob `pattern` is certain to be readable.
    fn allows_reading_matches(&self, pattern: &[u8]) -> bool {
        let end = pattern.iter().position(|byte| b"*?[\\".contains(byte));
        let name = &pattern[..end.unwrap_or(pattern.len())];
        let start = KeyAccess { arg_index: 0, name, reads: true, writes: false };
        self.reads && self.pattern == pattern
            || if end.is_some() { self.allows_prefix(&start) } else { self.allows(&start) }
    }

    fn describe(&self) -> Vec<u8> {
        let prefix: &[u8] = match (self.reads, self.writes) {
            (true, false) => b"%R~",
            (false, true) => b"%W~",
            _ => b"~",
        };
        [prefix, &self.pattern].concat()
    }
}

/// The permissions that one selector grants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permissions {
    keys: Patterns<KeyPattern>,
    channels: Patterns<Vec<u8>>,
    /// `None` allows all databases.
    databases: Option<BTreeSet<u32>>,
    commands: CommandPermissions,
}

impl Permissions {
    /// Creates the permissions of a selector without rules.
    pub(super) fn new(all_channels: bool) -> Self {
        Self {
            keys: Patterns::new(false),
            channels: Patterns::new(all_channels),
            databases: None,
            commands: CommandPermissions::none(),
        }
    }

    pub(super) fn all() -> Self {
        Self { keys: Patterns::new(true), commands: CommandPermissions::all(), ..Self::new(true) }
    }

    /// Returns `true` if everything is allowed.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.keys.allows_all
            && self.channels.allows_all
            && self.databases.is_none()
            && self.commands.allows_all()
    }

    // Rules ---------------------------------------------------------------------------------------

    pub(super) fn apply(&mut self, rule: &[u8], context: RuleContext<'_>) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => self.keys = Patterns::new(true),
            b"resetkeys" => self.keys = Patterns::new(false),
            b"allchannels" | b"&*" => self.channels = Patterns::new(true),
            b"resetchannels" => self.channels = Patterns::new(false),
            b"allcommands" | b"+@all" => self.commands = CommandPermissions::all(),
            b"nocommands" | b"-@all" => self.commands = CommandPermissions::none(),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(BTreeSet::new()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Some(parse_databases(list)?),
            _ => match rule {
                [b'~', pattern @ ..] => self.add_key_pattern(true, true, pattern)?,
                [b'%', rest @ ..] => self.add_qualified_key_pattern(rest)?,
                [b'&', pattern @ ..] => self.add_channel_pattern(pattern)?,
                [b'+', name @ ..] => self.commands.apply(true, name, context.catalog)?,
                [b'-', name @ ..] => self.commands.apply(false, name, context.catalog)?,
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    /// Adds `R~pattern`, `W~pattern` or `RW~pattern`.
    fn add_qualified_key_pattern(&mut self, rest: &[u8]) -> Result<(), RuleError> {
        if self.keys.allows_all {
            return Err(RuleError::KeysAfterAll);
        }
        let end = rest.iter().position(|byte| *byte == b'~').unwrap_or(rest.len());
        let (reads, writes) = match rest[..end].to_ascii_lowercase().as_slice() {
            b"r" => (true, false),
            b"w" => (false, true),
            b"rw" | b"wr" => (true, true),
            _ => return Err(RuleError::Syntax),
        };
        // A missing tilde means the empty pattern, as in Valkey.
        self.add_key_pattern(reads, writes, rest.get(end + 1..).unwrap_or_default())
    }

    fn add_key_pattern(
        &mut self,
        reads: bool,
        writes: bool,
        pattern: &[u8],
    ) -> Result<(), RuleError> {
        if self.keys.allows_all {
            return Err(RuleError::KeysAfterAll);
        }
        check_pattern(pattern)?;
        match self.keys.list.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => {
                known.reads |= reads;
                known.writes |= writes;
            }
            None => {
                self.keys.list.push(KeyPattern { reads, writes, pattern: pattern.to_vec() });
            }
        }
        Ok(())
    }

    fn add_channel_pattern(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.channels.allows_all {
            return Err(RuleError::ChannelsAfterAll);
        }
        check_pattern(pattern)?;
        if !self.channels.list.iter().any(|known| known == pattern) {
            self.channels.list.push(pattern.to_vec());
        }
        Ok(())
    }

    // Permission checks

    /// Checks that this selector alone allows the whole request.
    pub(super) fn check(&self, request: &AccessRequest<'_>) -> Result<(), Denial> {
        let deny = |reason, at| Err(Denial { reason, arg_index: at });
        if let Some(database) = request.databases.iter().find(|db| !self.allows_database(db.number))
        {
            return deny(DenialReason::Database, database.arg_index);
        }
        if !request.is_no_auth
            && !self.commands.allows_with_first_arg(request.command, request.first_arg)
        {
            return deny(DenialReason::Command, 0);
        }
        let allows_key =
            |key: &KeyAccess<'_>| self.keys.list.iter().any(|pattern| pattern.allows(key));
        if !self.keys.allows_all
            && let Some(key) = request.keys.iter().find(|key| !allows_key(key))
        {
            return deny(DenialReason::Key, key.arg_index);
        }
        let is_denied =
            |channel: &&ChannelAccess<'_>| !self.allows_channel(channel.name, channel.is_pattern);
        match request.channels.iter().find(is_denied) {
            Some(channel) => deny(DenialReason::Channel, channel.arg_index),
            None => Ok(()),
        }
    }

    /// Returns `true` if every key that starts with `prefix.name` is allowed.
    pub(super) fn allows_prefix(&self, prefix: &KeyAccess<'_>) -> bool {
        self.keys.allows_all || self.keys.list.iter().any(|pattern| pattern.allows_prefix(prefix))
    }

    /// Returns `true` if every key that matches the glob `pattern` may be read.
    pub(super) fn allows_reading_matches(&self, pattern: &[u8]) -> bool {
        self.keys.allows_all || self.keys.list.iter().any(|it| it.allows_reading_matches(pattern))
    }

    /// Returns `true` if the key patterns apply to the names that `command` shows. Those of a
    /// selector that allows neither this command nor any read do not.
    pub(super) fn applies_to_names(&self, command: usize) -> bool {
        self.commands.allows_reads() || self.commands.allows(command)
    }

    /// Returns `true` if the key patterns allow reading the key.
    pub(super) fn can_read_key(&self, name: &[u8]) -> bool {
        let key = KeyAccess { arg_index: 0, name, reads: true, writes: false };
        self.keys.allows_all || self.keys.list.iter().any(|pattern| pattern.allows(&key))
    }

    /// Returns the databases that it allows, or `None` for all.
    pub(super) fn databases(&self) -> Option<&BTreeSet<u32>> {
        self.databases.as_ref()
    }

    pub(super) fn allows_database(&self, number: u16) -> bool {
        self.databases.as_ref().is_none_or(|allowed| allowed.contains(&u32::from(number)))
    }

    /// Returns `true` if the channel is allowed. A subscription pattern must equal an allowed
    /// pattern literally.
    pub(super) fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let is_match = |allowed: &Vec<u8>| match is_pattern {
            true => allowed == channel,
            false => glob::matches(allowed, channel),
        };
        self.channels.allows_all || self.channels.list.iter().any(is_match)
    }

    /// Returns `true` if the command is allowed with both read and write access to the key.
    #[inline]
    pub(super) fn allows_read_write(&self, command: usize, database: u16, key: &[u8]) -> bool {
        let is_match = |allowed: &KeyPattern| {
            allowed.reads && allowed.writes && glob::matches(&allowed.pattern, key)
        };
        self.commands.allows(command)
            && self.allows_database(database)
            && (self.keys.allows_all || self.keys.list.iter().any(is_match))
    }

    /// Returns `true` if every possible key can be read.
    pub(super) fn can_read_all_keys(&self) -> bool {
        self.keys.allows_all || self.keys.list.iter().any(|keys| keys.reads && keys.pattern == b"*")
    }

    // Formatting

    /// Returns the key rules, which may be empty.
    pub fn describe_keys(&self) -> Vec<u8> {
        if self.keys.allows_all {
            return b"~*".to_vec();
        }
        let patterns: Vec<Vec<u8>> = self.keys.list.iter().map(KeyPattern::describe).collect();
        patterns.join(&b' ')
    }

    /// Returns the channel rules, which may be empty.
    pub fn describe_channels(&self) -> Vec<u8> {
        if self.channels.allows_all {
            return b"&*".to_vec();
        }
        let patterns = self.channels.list.iter().map(|pattern| [b"&".as_slice(), pattern].concat());
        patterns.collect::<Vec<_>>().join(&b' ')
    }

    /// Returns the database rule: `alldbs`, a `db=` list, or an empty string.
    pub fn describe_databases(&self) -> Vec<u8> {
        match &self.databases {
            None => b"alldbs".to_vec(),
            Some(allowed) if allowed.is_empty() => Vec::new(),
            Some(allowed) => {
                let numbers: Vec<String> = allowed.iter().map(u32::to_string).collect();
                format!("db={}", numbers.join(",")).into_bytes()
            }
        }
    }

    pub fn describe_commands(&self) -> Vec<u8> {
        self.commands.describe()
    }

    /// Returns the rules that reproduce these permissions, omitting defaults.
    pub(super) fn describe(&self) -> Vec<u8> {
        let mut rules = vec![self.describe_keys()];
        if !self.channels.allows_all {
            rules.push(b"resetchannels".to_vec());
        }
        rules.push(self.describe_channels());
        rules.push(match &self.databases {
            None => Vec::new(),
            Some(allowed) if allowed.is_empty() => b"resetdbs".to_vec(),
            Some(_) => self.describe_databases(),
        });
        rules.push(self.describe_commands());
        rules.retain(|rule| !rule.is_empty());
        rules.join(&b' ')
    }

    /// Like `describe`, but the text loads as the same permissions. `~*` would replace the other
    /// key patterns.
    pub(super) fn serialize(&self) -> Vec<u8> {
        let text = self.describe();
        let mut rules: Vec<&[u8]> = text.split(|byte| *byte == b' ').collect();
        let patterns = rules.iter_mut().take(self.keys.list.len());
        patterns.filter(|rule| **rule == b"~*").for_each(|rule| *rule = b"%RW~*");
        rules.join(&b' ')
    }
}

/// Rejects a pattern with whitespace or NUL, which could not be written to an ACL file.
fn check_pattern(pattern: &[u8]) -> Result<(), RuleError> {
    let is_separator = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b);
    if pattern.iter().any(is_separator) { Err(RuleError::Syntax) } else { Ok(()) }
}

/// Parses a list of database numbers, which need not exist. Leading whitespace is ignored, as by
/// C's `strtol`.
fn parse_databases(list: &[u8]) -> Result<BTreeSet<u32>, RuleError> {
    let number = |text: &[u8]| {
        let digits = text.trim_ascii_start();
        let (is_negative, digits) = match digits {
            [b'-', digits @ ..] => (true, digits),
            [b'+', digits @ ..] => (false, digits),
            digits => (false, digits),
        };
        if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
            return Err(RuleError::Syntax);
        }
        let text = std::str::from_utf8(digits).map_err(|_| RuleError::Syntax)?;
        let number = text.parse::<i32>().ok().filter(|number| !is_negative || *number == 0);
        number.map(i32::unsigned_abs).ok_or(RuleError::DatabaseOutOfRange)
    };
    list.split(|byte| *byte == b',').map(number).collect()
}
