//! ACL and its subcommands.

mod change;
mod describe;
mod log;

use rand::RngCore;

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, CommandTable, Cx, Flags, Group, Run,
    int_arg,
};
use crate::protocol::{Args, shown};

const BITS_MAX: i64 = 4096;

const FREE_FOR_ALL: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const FOR_ADMINS: Flags = FREE_FOR_ALL.or(Flags::ADMIN);

const USERNAME: Arg = Arg::string("username");
const TO_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const PER_USER: &str = "O(N). Where N is the number of configured users.";

static ACL: CommandSpec = CommandSpec {
    name: "acl",
    summary: "Groups the commands about users and their rights.",
    since: "6.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &ACL_CAT,
        &ACL_DELUSER,
        &ACL_DRYRUN,
        &ACL_GENPASS,
        &ACL_GETUSER,
        &ACL_HELP,
        &ACL_LIST,
        &ACL_LOAD,
        &ACL_LOG,
        &ACL_SAVE,
        &ACL_SETUSER,
        &ACL_USERS,
        &ACL_WHOAMI,
    ],
    ..CommandSpec::DEFAULT
};

static ACL_CAT: CommandSpec = CommandSpec {
    name: "cat",
    summary: "Lists the categories of commands, or the commands in one of them.",
    since: "6.0.0",
    complexity: "O(1) since the categories and commands are a fixed set.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: FREE_FOR_ALL,
    args: &[Arg::string("category").optional()],
    run: Run::Local(cat),
    ..CommandSpec::DEFAULT
};

static ACL_DELUSER: CommandSpec = CommandSpec {
    name: "deluser",
    summary: "Deletes users, and closes their connections.",
    since: "6.0.0",
    complexity: "O(1) amortized time considering the typical user.",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: FOR_ADMINS,
    args: &[USERNAME.multiple()],
    tips: TO_ALL_NODES,
    run: Run::Gated(change::deluser),
    ..CommandSpec::DEFAULT
};

static ACL_DRYRUN: CommandSpec = CommandSpec {
    name: "dryrun",
    summary: "Tells whether a user may call a command, without calling it.",
    since: "7.0.0",
    complexity: "O(1).",
    group: Group::Server,
    arity: Arity::AtLeast(4),
    flags: FOR_ADMINS,
    args: &[USERNAME, Arg::string("command"), Arg::string("arg").optional().multiple()],
    run: Run::Local(dryrun),
    ..CommandSpec::DEFAULT
};

static ACL_GENPASS: CommandSpec = CommandSpec {
    name: "genpass",
    summary: "Makes up a password that nobody can guess.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: FREE_FOR_ALL,
    args: &[Arg::integer("bits").optional()],
    run: Run::Local(genpass),
    ..CommandSpec::DEFAULT
};

static ACL_GETUSER: CommandSpec = CommandSpec {
    name: "getuser",
    summary: "Answers the rules of a user, part by part.",
    since: "6.0.0",
    complexity: "O(N). Where N is the number of password, command and pattern rules that the user has.",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: FOR_ADMINS,
    args: &[USERNAME],
    history: &[
        ("6.2.0", "Tells of channels."),
        ("7.0.0", "Tells of selectors, and of keys and channels as rules."),
        ("9.1.0", "Tells of databases."),
    ],
    run: Run::Local(describe::getuser),
    ..CommandSpec::DEFAULT
};

static ACL_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Explains the subcommands.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.or(Flags::STALE),
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static ACL_LIST: CommandSpec = CommandSpec {
    name: "list",
    summary: "Answers all users with their rules, as a file has them.",
    since: "6.0.0",
    complexity: PER_USER,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: FOR_ADMINS,
    run: Run::Local(describe::list),
    ..CommandSpec::DEFAULT
};

static ACL_LOAD: CommandSpec = CommandSpec {
    name: "load",
    summary: "Replaces all users by those of the ACL file.",
    since: "6.0.0",
    complexity: PER_USER,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: FOR_ADMINS,
    run: Run::Gated(change::load),
    ..CommandSpec::DEFAULT
};

static ACL_LOG: CommandSpec = CommandSpec {
    name: "log",
    summary: "Tells who was refused what lately.",
    since: "6.0.0",
    complexity: "O(N) with N being the number of entries shown.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: FOR_ADMINS,
    args: &[
        Arg::one_of("operation", &[Arg::integer("count"), Arg::word("reset", "RESET")]).optional()
    ],
    history: &[("7.2.0", "Entries have an id, and the times when they were made and changed.")],
    run: Run::Local(log::log),
    ..CommandSpec::DEFAULT
};

static ACL_SAVE: CommandSpec = CommandSpec {
    name: "save",
    summary: "Writes all users to the ACL file.",
    since: "6.0.0",
    complexity: PER_USER,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: FOR_ADMINS,
    tips: TO_ALL_NODES,
    run: Run::Local(change::save),
    ..CommandSpec::DEFAULT
};

static ACL_SETUSER: CommandSpec = CommandSpec {
    name: "setuser",
    summary: "Changes the rules of a user, or makes one.",
    since: "6.0.0",
    complexity: "O(N). Where N is the number of rules provided.",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: FOR_ADMINS,
    args: &[USERNAME, Arg::string("rule").optional().multiple()],
    tips: TO_ALL_NODES,
    history: &[
        ("6.2.0", "Rules for channels."),
        ("7.0.0", "Selectors, and rules for reading and writing keys."),
        ("9.1.0", "Rules for databases."),
    ],
    run: Run::Gated(change::setuser),
    ..CommandSpec::DEFAULT
};

static ACL_USERS: CommandSpec = CommandSpec {
    name: "users",
    summary: "Answers the names of all users.",
    since: "6.0.0",
    complexity: PER_USER,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: FOR_ADMINS,
    run: Run::Local(describe::users),
    ..CommandSpec::DEFAULT
};

static ACL_WHOAMI: CommandSpec = CommandSpec {
    name: "whoami",
    summary: "Answers whom this connection is logged in as.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: FREE_FOR_ALL,
    run: Run::Local(whoami),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&ACL];

/// What a subcommand with arguments too many is told.
fn refuse_more_than(args: &Args<'_>, len_max: usize) -> CommandResult {
    if args.len() <= len_max {
        return Ok(());
    }
    Err(CommandError::misused(args))
}

fn cat(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    refuse_more_than(args, 3)?;
    let catalog = crate::commands::catalog();
    let names: Vec<&str> = match args.get(2) {
        None => catalog.categories().collect(),
        Some(name) => {
            let category = catalog.category(name).ok_or_else(|| {
                let name = shown(&name[..name.len().min(128)]);
                CommandError::text(format!("Unknown category '{name}'"))
            })?;
            catalog.names_in(category)
        }
    };
    cx.reply.array(names.len());
    names.iter().for_each(|name| cx.reply.bulk_str(name));
    Ok(())
}

fn whoami(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    match &cx.client.user {
        Some(account) => cx.reply.bulk(&account.user().name),
        None => cx.reply.null(),
    }
    Ok(())
}

fn genpass(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    refuse_more_than(args, 3)?;
    let bits = if args.len() == 3 { int_arg(args, 2)? } else { 256 };
    if !(1..=BITS_MAX).contains(&bits) {
        return Err(CommandError::text(format!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to {BITS_MAX}"
        )));
    }
    let mut bytes = [0; BITS_MAX as usize / 8];
    rand::rng().fill_bytes(&mut bytes);
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    cx.reply.bulk_str(&digits[..(bits as usize).div_ceil(4)]);
    Ok(())
}

/// A refusal is the answer, and no error.
fn dryrun(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let user = cx.server.users.get(args.at(2));
    let user =
        user.ok_or_else(|| CommandError::text(format!("User '{}' not found", shown(args.at(2)))))?;
    let call = args.from(3);
    let command = CommandTable::get()
        .find_called(&call)
        .ok_or_else(|| CommandError::text(format!("Command '{}' not found", shown(call.at(0)))))?;
    if !command.spec.arity.accepts(call.len()) {
        return Err(CommandError::WrongArity(command.full_name.clone()));
    }
    let demand = command.demand(&call, cx.client.db, cx.server.store.databases());
    match user.check(&demand) {
        Ok(()) => cx.reply.ok(),
        Err(denial) => {
            cx.reply.bulk(&denial.full_text(&user, &command.full_name, call.at(denial.at)));
        }
    }
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::help(
        &mut cx.reply,
        "ACL",
        &[
            "CAT [<category>]",
            "    The categories of commands, or the commands in one of them.",
            "DELUSER <username> [<username> ...]",
            "    Deletes users, and closes their connections.",
            "DRYRUN <username> <command> [<arg> ...]",
            "    Whether a user may call a command, which is not called.",
            "GENPASS [<bits>]",
            "    A password that nobody can guess, of 256 bits or as many as you say.",
            "GETUSER <username>",
            "    The rules of a user, part by part.",
            "LIST",
            "    All users with their rules, as a file has them.",
            "LOAD",
            "    Replaces all users by those of the ACL file.",
            "LOG [<count> | RESET]",
            "    Who was refused what lately.",
            "SAVE",
            "    Writes all users to the ACL file.",
            "SETUSER <username> <rule> [<rule> ...]",
            "    Changes the rules of a user, or makes one.",
            "USERS",
            "    The names of all users.",
            "WHOAMI",
            "    Whom this connection is logged in as.",
        ],
    );
    Ok(())
}
