//! ACL and its subcommands.

mod change;
mod describe;
mod log;

use rand::RngCore;
use tsubame_base::protocol::{Args, escape_arg};

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, CommandTable, Cx, Flags, Group, Run,
    SharedEdit, int_arg,
};

const GENPASS_BITS_MAX: i64 = 4096;

const USER_FLAGS: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
const ADMIN_FLAGS: Flags = USER_FLAGS.union(Flags::ADMIN);

const USERNAME: Arg = Arg::string("username");
const ROLENAME: Arg = Arg::string("rolename");
const ALL_NODES_TIPS: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const PER_USER_COMPLEXITY: &str = "O(N). Where N is the number of configured users.";

static ACL: CommandSpec = CommandSpec {
    name: "acl",
    summary: "Groups the subcommands that manage users and permissions.",
    since: "6.0.0",
    complexity: "Depends on subcommand.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &ACL_CAT,
        &ACL_DELROLE,
        &ACL_DELUSER,
        &ACL_DRYRUN,
        &ACL_GENPASS,
        &ACL_GETROLE,
        &ACL_GETUSER,
        &ACL_HELP,
        &ACL_LIST,
        &ACL_LOAD,
        &ACL_LOG,
        &ACL_ROLES,
        &ACL_SAVE,
        &ACL_SETROLE,
        &ACL_SETUSER,
        &ACL_USERS,
        &ACL_WHOAMI,
    ],
    ..CommandSpec::DEFAULT
};

static ACL_CAT: CommandSpec = CommandSpec {
    name: "cat",
    summary: "Lists the ACL categories, or the commands in one category.",
    since: "6.0.0",
    complexity: "O(1) since the categories and commands are a fixed set.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: USER_FLAGS,
    args: &[Arg::string("category").optional()],
    run: Run::Local(cat),
    ..CommandSpec::DEFAULT
};

static ACL_DELROLE: CommandSpec = CommandSpec {
    name: "delrole",
    summary: "Deletes roles that no user has.",
    since: "9.2.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: ADMIN_FLAGS,
    args: &[ROLENAME.multiple()],
    tips: ALL_NODES_TIPS,
    shared: Some(SharedEdit::users(change::delrole_shared)),
    is_secret: Some(|_, index| index >= 2),
    run: Run::Exclusive(change::delrole),
    ..CommandSpec::DEFAULT
};

static ACL_DELUSER: CommandSpec = CommandSpec {
    name: "deluser",
    summary: "Deletes users and closes their connections.",
    since: "6.0.0",
    complexity: "O(1) amortized time considering the typical user.",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: ADMIN_FLAGS,
    args: &[USERNAME.multiple()],
    tips: ALL_NODES_TIPS,
    shared: Some(SharedEdit::users(change::deluser_shared)),
    is_secret: Some(|_, index| index >= 2),
    run: Run::Exclusive(change::deluser),
    ..CommandSpec::DEFAULT
};

static ACL_DRYRUN: CommandSpec = CommandSpec {
    name: "dryrun",
    summary: "Checks whether a user may run a command, without executing it.",
    since: "7.0.0",
    complexity: "O(1).",
    group: Group::Server,
    arity: Arity::AtLeast(4),
    flags: ADMIN_FLAGS,
    args: &[USERNAME, Arg::string("command"), Arg::string("arg").optional().multiple()],
    is_secret: Some(|args, index| {
        index > 3 && {
            let call = args.from(3);
            CommandTable::get().resolve(&call).is_some_and(|it| it.is_secret(&call, index - 3))
        }
    }),
    run: Run::Local(dryrun),
    ..CommandSpec::DEFAULT
};

static ACL_GENPASS: CommandSpec = CommandSpec {
    name: "genpass",
    summary: "Generates a cryptographically secure random password.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: USER_FLAGS,
    args: &[Arg::integer("bits").optional()],
    run: Run::Local(genpass),
    ..CommandSpec::DEFAULT
};

static ACL_GETROLE: CommandSpec = CommandSpec {
    name: "getrole",
    summary: "Returns the permissions and the users of a role.",
    since: "9.2.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: ADMIN_FLAGS,
    args: &[ROLENAME],
    is_secret: Some(|_, index| index >= 2),
    run: Run::Local(describe::getrole),
    ..CommandSpec::DEFAULT
};

static ACL_GETUSER: CommandSpec = CommandSpec {
    name: "getuser",
    summary: "Returns the flags, password hashes and permissions of a user.",
    since: "6.0.0",
    complexity: "O(N). Where N is the number of password, command and pattern rules that the user has.",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: ADMIN_FLAGS,
    args: &[USERNAME],
    history: &[
        ("6.2.0", "The reply includes channel patterns."),
        ("7.0.0", "The reply includes selectors, and shows keys and channels as rules."),
        ("9.1.0", "The reply includes database permissions."),
    ],
    is_secret: Some(|_, index| index >= 2),
    run: Run::Local(describe::getuser),
    ..CommandSpec::DEFAULT
};

static ACL_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static ACL_LIST: CommandSpec = CommandSpec {
    name: "list",
    summary: "Returns all users and their rules in ACL file syntax.",
    since: "6.0.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: ADMIN_FLAGS,
    run: Run::Local(describe::list),
    ..CommandSpec::DEFAULT
};

static ACL_LOAD: CommandSpec = CommandSpec {
    name: "load",
    summary: "Replaces all users with those in the ACL file.",
    since: "6.0.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: ADMIN_FLAGS,
    shared: Some(SharedEdit::users(change::load_shared)),
    run: Run::Exclusive(change::load),
    ..CommandSpec::DEFAULT
};

static ACL_LOG: CommandSpec = CommandSpec {
    name: "log",
    summary: "Returns or clears the log of denied commands and failed authentications.",
    since: "6.0.0",
    complexity: "O(N) with N being the number of entries shown.",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    flags: ADMIN_FLAGS,
    args: &[Arg::one_of("operation", &[Arg::integer("count"), Arg::pure_token("reset", "RESET")])
        .optional()],
    history: &[("7.2.0", "Entries include an ID and their creation and update times.")],
    run: Run::Local(log::log),
    ..CommandSpec::DEFAULT
};

static ACL_ROLES: CommandSpec = CommandSpec {
    name: "roles",
    summary: "Returns the names of all roles.",
    since: "9.2.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: ADMIN_FLAGS,
    run: Run::Local(describe::roles),
    ..CommandSpec::DEFAULT
};

static ACL_SAVE: CommandSpec = CommandSpec {
    name: "save",
    summary: "Writes all users to the ACL file.",
    since: "6.0.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: ADMIN_FLAGS,
    tips: ALL_NODES_TIPS,
    run: Run::Local(change::save),
    ..CommandSpec::DEFAULT
};

static ACL_SETROLE: CommandSpec = CommandSpec {
    name: "setrole",
    summary: "Creates a role or modifies its rules.",
    since: "9.2.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: ADMIN_FLAGS,
    args: &[ROLENAME, Arg::string("rule").optional().multiple()],
    tips: ALL_NODES_TIPS,
    shared: Some(SharedEdit::users(change::setrole_shared)),
    is_secret: Some(|_, index| index >= 2),
    run: Run::Exclusive(change::setrole),
    ..CommandSpec::DEFAULT
};

static ACL_SETUSER: CommandSpec = CommandSpec {
    name: "setuser",
    summary: "Creates a user or modifies its rules.",
    since: "6.0.0",
    complexity: "O(N). Where N is the number of rules provided.",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: ADMIN_FLAGS,
    args: &[USERNAME, Arg::string("rule").optional().multiple()],
    tips: ALL_NODES_TIPS,
    history: &[
        ("6.2.0", "Supports channel rules."),
        ("7.0.0", "Supports selectors, and separate read and write rules for keys."),
        ("9.1.0", "Supports database rules."),
    ],
    shared: Some(SharedEdit::users(change::setuser_shared)),
    is_secret: Some(|_, index| index >= 2),
    run: Run::Exclusive(change::setuser),
    ..CommandSpec::DEFAULT
};

static ACL_USERS: CommandSpec = CommandSpec {
    name: "users",
    summary: "Returns the names of all users.",
    since: "6.0.0",
    complexity: PER_USER_COMPLEXITY,
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: ADMIN_FLAGS,
    run: Run::Local(describe::users),
    ..CommandSpec::DEFAULT
};

static ACL_WHOAMI: CommandSpec = CommandSpec {
    name: "whoami",
    summary: "Returns the name of the user that this connection is authenticated as.",
    since: "6.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(2),
    flags: USER_FLAGS,
    run: Run::Local(whoami),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&ACL];

/// Fails with a subcommand syntax error if there are more than `len_max` arguments.
fn check_max_args(args: &Args<'_>, len_max: usize) -> CommandResult {
    if args.len() <= len_max {
        return Ok(());
    }
    Err(CommandError::subcommand_syntax(args))
}

fn cat(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    check_max_args(args, 3)?;
    let catalog = crate::commands::catalog();
    let names: Vec<&str> = match args.get(2) {
        None => catalog.categories().collect(),
        Some(name) => {
            let category = catalog.category(name).ok_or_else(|| {
                let name = escape_arg(&name[..name.len().min(128)]);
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
    check_max_args(args, 3)?;
    let bits = if args.len() == 3 { int_arg(args, 2)? } else { 256 };
    if !(1..=GENPASS_BITS_MAX).contains(&bits) {
        return Err(CommandError::text(format!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to {GENPASS_BITS_MAX}"
        )));
    }
    let mut bytes = [0; GENPASS_BITS_MAX as usize / 8];
    rand::rng().fill_bytes(&mut bytes);
    let digits = hex::encode(bytes);
    cx.reply.bulk_str(&digits[..(bits as usize).div_ceil(4)]);
    Ok(())
}

/// A denial is returned as a bulk string, not as an error.
fn dryrun(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let user = cx.server.users.get(args.at(2));
    let user = user.ok_or_else(|| {
        CommandError::text(format!("User '{}' not found", escape_arg(args.at(2))))
    })?;
    let call = args.from(3);
    let command = CommandTable::get().resolve(&call).ok_or_else(|| {
        CommandError::text(format!("Command '{}' not found", escape_arg(call.at(0))))
    })?;
    if !command.spec.accepts(&call) {
        return Err(CommandError::WrongArity(command.full_name.clone()));
    }
    match cx.server.check_permission(&user, cx.client.db, command, &call, []) {
        Ok(()) => cx.reply.ok(),
        Err(denial) => {
            cx.reply.bulk(&denial.verbose_message(
                &user,
                &command.full_name,
                call.at(denial.arg_index),
            ));
        }
    }
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    super::write_help(
        &mut cx.reply,
        "ACL",
        &[
            "CAT [<category>]",
            "    List the ACL categories, or the commands in one category.",
            "DELROLE <rolename> [<rolename> ...]",
            "    Delete roles that no user has.",
            "DELUSER <username> [<username> ...]",
            "    Delete users and close their connections.",
            "DRYRUN <username> <command> [<arg> ...]",
            "    Check whether a user may run a command, without executing it.",
            "GENPASS [<bits>]",
            "    Generate a secure random password of <bits> bits (default: 256).",
            "GETROLE <rolename>",
            "    Return the permissions and the users of a role.",
            "GETUSER <username>",
            "    Return the flags, password hashes and permissions of a user.",
            "LIST",
            "    Return all users and their rules in ACL file syntax.",
            "LOAD",
            "    Replace all users with those in the ACL file.",
            "LOG [<count> | RESET]",
            "    Return or clear the log of denied commands and failed authentications.",
            "ROLES",
            "    Return the names of all roles.",
            "SAVE",
            "    Write all users to the ACL file.",
            "SETROLE <rolename> [<rule> ...]",
            "    Create a role or modify its rules.",
            "SETUSER <username> <rule> [<rule> ...]",
            "    Create a user or modify its rules.",
            "USERS",
            "    Return the names of all users.",
            "WHOAMI",
            "    Return the name of the user that this connection is authenticated as.",
        ],
    );
    Ok(())
}
