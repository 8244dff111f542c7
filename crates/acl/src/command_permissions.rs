//! Command permissions: a bitmap of the allowed commands, and the rules that produced it.

use super::catalog::{COMMAND_IDS_MAX, Catalog};
use super::rule::RuleError;

const WORDS: usize = COMMAND_IDS_MAX / 64;

/// The commands that a selector allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommandPermissions {
    allowed: [u64; WORDS],
    /// Whether the rules start from `+@all` rather than `-@all`.
    starts_with_all: bool,
    /// Whether any command of `@read` is allowed.
    allows_reads: bool,
    /// The lowercase rules with their signs. Applying them in order reproduces the permissions.
    rules: Vec<Vec<u8>>,
    /// Pairs of a command ID and a lowercase first argument with which that command is allowed.
    first_args: Vec<(usize, Vec<u8>)>,
}

impl CommandPermissions {
    pub(super) fn none() -> Self {
        Self {
            allowed: [0; WORDS],
            starts_with_all: false,
            allows_reads: false,
            rules: Vec::new(),
            first_args: Vec::new(),
        }
    }

    pub(super) fn all() -> Self {
        Self {
            allowed: [u64::MAX; WORDS],
            starts_with_all: true,
            allows_reads: true,
            ..Self::none()
        }
    }

    pub(super) fn allows_all(&self) -> bool {
        self.allowed == [u64::MAX; WORDS]
    }

    pub(super) fn allows_reads(&self) -> bool {
        self.allows_reads
    }

    #[inline]
    pub(super) fn allows(&self, id: usize) -> bool {
        self.allowed[id / 64] >> (id % 64) & 1 != 0
    }

    /// Returns `true` if the command is allowed, either always or with this first argument.
    pub(super) fn allows_with_first_arg(&self, id: usize, first_arg: Option<&[u8]>) -> bool {
        let is_allowed = |(command_id, arg): &(usize, Vec<u8>)| {
            *command_id == id && first_arg.is_some_and(|given| given.eq_ignore_ascii_case(arg))
        };
        self.allows(id) || self.first_args.iter().any(is_allowed)
    }

    /// Applies a `+` or `-` rule. `name` is the rule without its sign.
    pub(super) fn apply(
        &mut self,
        allow: bool,
        name: &[u8],
        catalog: &Catalog,
    ) -> Result<(), RuleError> {
        let name = name.to_ascii_lowercase();
        if let Some(category) = name.strip_prefix(b"@") {
            let category = catalog.category(category).ok_or(RuleError::UnknownCommand)?;
            catalog.ids_in(category).for_each(|id| self.set(id, allow, catalog));
        } else if let Some(id) = catalog.find(&name) {
            self.set(id, allow, catalog);
        } else if allow && name.contains(&b'|') {
            let first_arg = parse_first_arg_rule(&name, catalog)?;
            self.first_args.retain(|earlier| *earlier != first_arg);
            self.first_args.push(first_arg);
        } else {
            return Err(RuleError::UnknownCommand);
        }
        self.record_rule(allow, &name);
        let read = catalog.category(b"read").unwrap_or(0);
        self.allows_reads = catalog.ids_in(read).any(|id| self.allows(id));
        Ok(())
    }

    /// Allows or denies a command and all its subcommands.
    fn set(&mut self, id: usize, allow: bool, catalog: &Catalog) {
        self.first_args.retain(|(command_id, _)| *command_id != id);
        for id in catalog.subcommands(id).iter().chain([&id]) {
            let bit = 1 << (id % 64);
            match allow {
                true => self.allowed[id / 64] |= bit,
                false => self.allowed[id / 64] &= !bit,
            }
        }
    }

    /// Records a rule, replacing earlier rules for the same command or its subcommands.
    fn record_rule(&mut self, allow: bool, name: &[u8]) {
        self.rules.retain(|earlier| {
            let rest = earlier[1..].strip_prefix(name);
            rest.is_none_or(|rest| !matches!(rest, [] | [b'|', ..]))
        });
        let sign: &[u8] = if allow { b"+" } else { b"-" };
        self.rules.push([sign, name].concat());
    }

    /// Returns the rules that reproduce these permissions.
    pub(super) fn describe(&self) -> Vec<u8> {
        let mut line = if self.starts_with_all { b"+@all".to_vec() } else { b"-@all".to_vec() };
        for rule in &self.rules {
            line.push(b' ');
            line.extend_from_slice(rule);
        }
        line
    }
}

/// Parses a legacy first-argument rule such as `select|0`.
fn parse_first_arg_rule(name: &[u8], catalog: &Catalog) -> Result<(usize, Vec<u8>), RuleError> {
    let at = memchr::memrchr(b'|', name).ok_or(RuleError::UnknownCommand)?;
    let (command, arg) = (&name[..at], &name[at + 1..]);
    let id = catalog.find(command).ok_or(RuleError::UnknownCommand)?;
    if catalog.is_subcommand(id) {
        return Err(RuleError::ArgOfSubcommand);
    }
    // An argument with whitespace could not be read back from an ACL file.
    let is_single_token =
        |arg: &[u8]| !arg.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0);
    if arg.is_empty() || !is_single_token(arg) {
        return Err(RuleError::Syntax);
    }
    if !catalog.subcommands(id).is_empty() {
        return Err(RuleError::UnknownCommand);
    }
    Ok((id, arg.to_vec()))
}
