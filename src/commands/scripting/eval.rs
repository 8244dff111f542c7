//! EVAL, EVALSHA and their read-only variants.

use tsubame_base::protocol::Args;
use tsubame_scripting::{Callee, ScriptDigest, ScriptFlags, ScriptOrigin, Scripting};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandSpec, Flags, Group, KeyFlags, KeySpec, Run, int_arg,
};

const FLAGS: Flags =
    Flags::NOSCRIPT.union(Flags::SKIP_MONITOR).union(Flags::STALE).union(Flags::NO_MANDATORY_KEYS);

pub(super) const KEYS: KeySpec =
    KeySpec::counted(2).with(KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE));

pub(super) const READ_KEYS: KeySpec = KeySpec::counted(2).read_only();

const SCRIPT_ARGS: &[Arg] = &[
    Arg::string("script"),
    Arg::integer("numkeys"),
    Arg::key("key").optional().multiple(),
    Arg::string("arg").optional().multiple(),
];

const DIGEST_ARGS: &[Arg] = &[
    Arg::string("sha1"),
    Arg::integer("numkeys"),
    Arg::key("key").optional().multiple(),
    Arg::string("arg").optional().multiple(),
];

static EVAL: CommandSpec = CommandSpec {
    name: "eval",
    summary: "Runs a Lua script.",
    since: "2.6.0",
    complexity: "Depends on the script that is executed.",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: FLAGS.union(Flags::MAY_REPLICATE),
    acl: Acl::SCRIPTING,
    keys: &[KEYS
        .with_notes("A script may access its keys in any way, so they are treated as modified.")],
    args: SCRIPT_ARGS,
    run: Run::Script { find: eval, declared: flags_from_source, read_only: false },
    ..CommandSpec::DEFAULT
};

static EVAL_RO: CommandSpec = CommandSpec {
    name: "eval_ro",
    summary: "Runs a Lua script in read-only mode.",
    since: "7.0.0",
    complexity: "Depends on the script that is executed.",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: FLAGS.union(Flags::READONLY),
    acl: Acl::SCRIPTING,
    excluded_acl: Acl::READ,
    keys: &[READ_KEYS
        .with_notes("A read-only script may read its keys in any way, but cannot modify them.")],
    args: SCRIPT_ARGS,
    run: Run::Script { find: eval, declared: flags_from_source, read_only: true },
    ..CommandSpec::DEFAULT
};

static EVALSHA: CommandSpec = CommandSpec {
    name: "evalsha",
    summary: "Runs a cached Lua script by its SHA-1 digest.",
    since: "2.6.0",
    complexity: "Depends on the script that is executed.",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: FLAGS.union(Flags::MAY_REPLICATE),
    acl: Acl::SCRIPTING,
    keys: &[KEYS],
    args: DIGEST_ARGS,
    run: Run::Script { find: evalsha, declared: flags_from_digest, read_only: false },
    ..CommandSpec::DEFAULT
};

static EVALSHA_RO: CommandSpec = CommandSpec {
    name: "evalsha_ro",
    summary: "Runs a cached Lua script in read-only mode by its SHA-1 digest.",
    since: "7.0.0",
    complexity: "Depends on the script that is executed.",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    flags: FLAGS.union(Flags::READONLY),
    acl: Acl::SCRIPTING,
    excluded_acl: Acl::READ,
    keys: &[READ_KEYS],
    args: DIGEST_ARGS,
    run: Run::Script { find: evalsha, declared: flags_from_digest, read_only: true },
    ..CommandSpec::DEFAULT
};

/// Loads the script of an EVAL. Returns it with the number of keys.
fn eval(scripting: &Scripting, args: &Args<'_>) -> Result<(Callee, usize), CommandError> {
    let key_count = parse_key_count(args)?;
    let script = scripting.load(args.at(1), ScriptOrigin::Eval);
    let script = script.map_err(|error| CommandError::Raw(error.to_string()))?;
    Ok((Callee::Script(script), key_count))
}

/// Looks up the script of an EVALSHA. Returns it with the number of keys.
fn evalsha(scripting: &Scripting, args: &Args<'_>) -> Result<(Callee, usize), CommandError> {
    let no_script = || CommandError::NoScript(scripting.identity());
    // A digest of the wrong length is reported before any other argument is checked.
    if args.at(1).len() != 40 {
        return Err(no_script());
    }
    let key_count = parse_key_count(args)?;
    let digest = ScriptDigest::parse(args.at(1)).ok_or_else(no_script)?;
    Ok((Callee::Script(scripting.find(digest).ok_or_else(no_script)?), key_count))
}

fn flags_from_source(_: &Scripting, args: &Args<'_>) -> Option<ScriptFlags> {
    ScriptFlags::from_source(args.at(1))
}

fn flags_from_digest(scripting: &Scripting, args: &Args<'_>) -> Option<ScriptFlags> {
    let script = scripting.cache.get(ScriptDigest::parse(args.at(1))?)?;
    Some(script.flags).filter(|flags| flags.declared)
}

/// Parses `numkeys` and validates it against the argument count.
fn parse_key_count(args: &Args<'_>) -> Result<usize, CommandError> {
    checked_key_count(int_arg(args, 2)?, args)
}

pub(super) fn checked_key_count(count: i64, args: &Args<'_>) -> Result<usize, CommandError> {
    if count > args.len() as i64 - 3 {
        return Err(CommandError::err("Number of keys can't be greater than number of args"));
    }
    usize::try_from(count).map_err(|_| CommandError::err("Number of keys can't be negative"))
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&EVAL, &EVAL_RO, &EVALSHA, &EVALSHA_RO];
