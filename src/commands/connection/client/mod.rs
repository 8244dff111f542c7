//! CLIENT and its subcommands.

mod filter;
mod list_kill;
mod trace;
mod tracking;

pub(crate) use tracking::end_tracking;

use std::sync::atomic::Ordering::AcqRel;

use super::hello::is_valid_client_name;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, PendingReply, Run,
};
use crate::dispatch::under_barrier;
use crate::server::{PauseKind, ReplyMode, describe_client};
use crate::session::{ClientFlags, Message};
use tsubame_base::protocol::{Args, escape_arg, parse_i64};
use tsubame_base::shard::WakeSet;

static CLIENT: CommandSpec = CommandSpec {
    name: "client",
    summary: "Groups the subcommands that manage client connections.",
    since: "2.4.0",
    complexity: "Depends on subcommand.",
    group: Group::Connection,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &CLIENT_CAPA,
        &CLIENT_GETNAME,
        &CLIENT_HELP,
        &CLIENT_ID,
        &tracking::CLIENT_CACHING,
        &tracking::CLIENT_GETREDIR,
        &tracking::CLIENT_TRACKING,
        &tracking::CLIENT_TRACKINGINFO,
        &CLIENT_IMPORT_SOURCE,
        &CLIENT_INFO,
        &CLIENT_KILL,
        &CLIENT_LIST,
        &CLIENT_NO_EVICT,
        &CLIENT_NO_TOUCH,
        &CLIENT_PAUSE,
        &CLIENT_REPLY,
        &CLIENT_SETINFO,
        &CLIENT_SETNAME,
        &trace::CLIENT_TRACE,
        &CLIENT_UNBLOCK,
        &CLIENT_UNPAUSE,
    ],
    keeps_flags: ClientFlags::CACHING,
    ..CommandSpec::DEFAULT
};

static CLIENT_PAUSE: CommandSpec = CommandSpec {
    name: "pause",
    summary: "Pauses all commands, or only writes, for the given time.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[
        Arg::integer("timeout"),
        Arg::one_of("mode", &[Arg::pure_token("write", "WRITE"), Arg::pure_token("all", "ALL")])
            .optional()
            .since("6.2.0"),
    ],
    history: &[("6.2.0", "Accepts a mode. `WRITE` pauses only write commands.")],
    run: Run::Local(pause),
    ..CommandSpec::DEFAULT
};

static CLIENT_REPLY: CommandSpec = CommandSpec {
    name: "reply",
    summary: "Turns replies on or off for this connection, or skips the next one.",
    since: "3.2.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::NO_MULTI)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of(
        "action",
        &[
            Arg::pure_token("on", "ON"),
            Arg::pure_token("off", "OFF"),
            Arg::pure_token("skip", "SKIP"),
        ],
    )],
    run: Run::Local(reply),
    ..CommandSpec::DEFAULT
};

static CLIENT_ID: CommandSpec = CommandSpec {
    name: "id",
    summary: "Returns the unique ID of this connection.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    run: Run::Local(id),
    ..CommandSpec::DEFAULT
};

static CLIENT_IMPORT_SOURCE: CommandSpec = CommandSpec {
    name: "import-source",
    summary: "Controls whether this connection can access expired keys in import mode.",
    since: "8.1.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of("enabled", &[Arg::pure_token("on", "ON"), Arg::pure_token("off", "OFF")])],
    run: Run::Local(import_source),
    ..CommandSpec::DEFAULT
};

static CLIENT_INFO: CommandSpec = CommandSpec {
    name: "info",
    summary: "Returns the properties and statistics of this connection.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    tips: &["nondeterministic_output"],
    run: Run::Local(info),
    ..CommandSpec::DEFAULT
};

static CLIENT_KILL: CommandSpec = CommandSpec {
    name: "kill",
    summary: "Closes the connections that match the filters.",
    since: "2.4.0",
    complexity: "O(N) where N is the number of client connections",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of(
        "filter",
        &[
            Arg::string("old-format").deprecated_since("2.8.12").display("ip:port"),
            Arg::one_of(
                "new-format",
                &[
                    Arg::integer("client-id").token("ID").optional().multiple().since("2.8.12"),
                    Arg::one_of(
                        "client-type",
                        &[
                            Arg::pure_token("normal", "NORMAL"),
                            Arg::pure_token("master", "MASTER").since("3.2.0"),
                            Arg::pure_token("primary", "PRIMARY").since("8.0.0"),
                            Arg::pure_token("slave", "SLAVE"),
                            Arg::pure_token("replica", "REPLICA").since("5.0.0"),
                            Arg::pure_token("pubsub", "PUBSUB"),
                        ],
                    )
                    .token("TYPE")
                    .optional()
                    .since("2.8.12"),
                    Arg::string("username").token("USER").optional(),
                    Arg::string("addr").token("ADDR").optional().display("ip:port"),
                    Arg::string("laddr")
                        .token("LADDR")
                        .optional()
                        .since("6.2.0")
                        .display("ip:port"),
                    Arg::one_of(
                        "skipme",
                        &[Arg::pure_token("yes", "YES"), Arg::pure_token("no", "NO")],
                    )
                    .token("SKIPME")
                    .optional(),
                    Arg::integer("maxage").token("MAXAGE").optional().since("8.0.0"),
                    Arg::string("name").token("NAME").optional().since("9.0.0"),
                    Arg::integer("idle").token("IDLE").optional().since("9.0.0"),
                    Arg::string("flags").token("FLAGS").optional().since("9.0.0"),
                    Arg::string("lib-name").token("LIB-NAME").optional().since("9.0.0"),
                    Arg::string("lib-ver").token("LIB-VER").optional().since("9.0.0"),
                    Arg::integer("db").token("DB").optional().since("9.0.0"),
                    Arg::string("capa").token("CAPA").optional().since("9.0.0"),
                    Arg::string("ip").token("IP").optional().since("9.0.0"),
                    Arg::one_of(
                        "not-client-type",
                        &[
                            Arg::pure_token("normal", "NORMAL"),
                            Arg::pure_token("master", "MASTER"),
                            Arg::pure_token("primary", "PRIMARY"),
                            Arg::pure_token("slave", "SLAVE"),
                            Arg::pure_token("replica", "REPLICA"),
                            Arg::pure_token("pubsub", "PUBSUB"),
                        ],
                    )
                    .token("NOT-TYPE")
                    .optional()
                    .since("9.0.0"),
                    Arg::integer("not-client-id")
                        .token("NOT-ID")
                        .optional()
                        .multiple()
                        .since("9.0.0"),
                    Arg::string("not-username").token("NOT-USER").optional().since("9.0.0"),
                    Arg::string("not-addr")
                        .token("NOT-ADDR")
                        .optional()
                        .since("9.0.0")
                        .display("ip:port"),
                    Arg::string("not-laddr")
                        .token("NOT-LADDR")
                        .optional()
                        .since("9.0.0")
                        .display("ip:port"),
                    Arg::string("not-name").token("NOT-NAME").optional().since("9.0.0"),
                    Arg::string("not-flags").token("NOT-FLAGS").optional().since("9.0.0"),
                    Arg::string("not-lib-name").token("NOT-LIB-NAME").optional().since("9.0.0"),
                    Arg::string("not-lib-ver").token("NOT-LIB-VER").optional().since("9.0.0"),
                    Arg::integer("not-db").token("NOT-DB").optional().since("9.0.0"),
                    Arg::string("not-capa").token("NOT-CAPA").optional().since("9.0.0"),
                    Arg::string("not-ip").token("NOT-IP").optional().since("9.0.0"),
                ],
            )
            .multiple(),
        ],
    )],
    history: &[
        ("2.8.12", "Clients can be selected with filters."),
        ("2.8.12", "New filter `ID`."),
        ("3.2.0", "`TYPE` accepts `master`."),
        ("5.0.0", "`TYPE` accepts `replica`. `slave` remains an alias."),
        ("6.2.0", "New filter `LADDR`."),
        ("8.0.0", "New filter `MAXAGE`."),
        ("8.0.0", "`TYPE` accepts `primary`. `master` remains an alias."),
        ("8.1.0", "`ID` accepts multiple IDs."),
        (
            "9.0.0",
            "New filters `NAME`, `IDLE`, `FLAGS`, `LIB-NAME`, `LIB-VER`, `DB`, `CAPA`, `IP`, and negated ones: `NOT-` before `ID`, `TYPE`, `ADDR`, `LADDR`, `USER`, `FLAGS`, `NAME`, `LIB-NAME`, `LIB-VER`, `DB`, `CAPA`, `IP`.",
        ),
    ],
    run: Run::Local(list_kill::kill),
    ..CommandSpec::DEFAULT
};

static CLIENT_LIST: CommandSpec = CommandSpec {
    name: "list",
    summary: "Lists the connections that match the filters.",
    since: "2.4.0",
    complexity: "O(N) where N is the number of client connections",
    group: Group::Connection,
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[
        Arg::one_of(
            "client-type",
            &[
                Arg::pure_token("normal", "NORMAL"),
                Arg::pure_token("master", "MASTER"),
                Arg::pure_token("replica", "REPLICA"),
                Arg::pure_token("pubsub", "PUBSUB"),
            ],
        )
        .token("TYPE")
        .optional()
        .since("5.0.0"),
        Arg::integer("client-id").token("ID").optional().multiple().since("6.2.0"),
        Arg::string("username").token("USER").optional().since("8.1.0"),
        Arg::string("addr").token("ADDR").optional().since("8.1.0").display("ip:port"),
        Arg::string("laddr").token("LADDR").optional().since("8.1.0").display("ip:port"),
        Arg::one_of("skipme", &[Arg::pure_token("yes", "YES"), Arg::pure_token("no", "NO")])
            .token("SKIPME")
            .optional()
            .since("8.1.0"),
        Arg::integer("maxage").token("MAXAGE").optional().since("8.1.0"),
        Arg::string("name").token("NAME").optional().since("9.0.0"),
        Arg::integer("idle").token("IDLE").optional().since("9.0.0"),
        Arg::string("flags").token("FLAGS").optional().since("9.0.0"),
        Arg::string("lib-name").token("LIB-NAME").optional().since("9.0.0"),
        Arg::string("lib-ver").token("LIB-VER").optional().since("9.0.0"),
        Arg::integer("db").token("DB").optional().since("9.0.0"),
        Arg::string("capa").token("CAPA").optional().since("9.0.0"),
        Arg::string("ip").token("IP").optional().since("9.0.0"),
        Arg::one_of(
            "not-client-type",
            &[
                Arg::pure_token("normal", "NORMAL"),
                Arg::pure_token("master", "MASTER"),
                Arg::pure_token("replica", "REPLICA"),
                Arg::pure_token("pubsub", "PUBSUB"),
            ],
        )
        .token("NOT-TYPE")
        .optional()
        .since("9.0.0"),
        Arg::integer("not-client-id").token("NOT-ID").optional().multiple().since("9.0.0"),
        Arg::string("not-username").token("NOT-USER").optional().since("9.0.0"),
        Arg::string("not-addr").token("NOT-ADDR").optional().since("9.0.0").display("ip:port"),
        Arg::string("not-laddr").token("NOT-LADDR").optional().since("9.0.0").display("ip:port"),
        Arg::string("not-name").token("NOT-NAME").optional().since("9.0.0"),
        Arg::string("not-flags").token("NOT-FLAGS").optional().since("9.0.0"),
        Arg::string("not-lib-name").token("NOT-LIB-NAME").optional().since("9.0.0"),
        Arg::string("not-lib-ver").token("NOT-LIB-VER").optional().since("9.0.0"),
        Arg::integer("not-db").token("NOT-DB").optional().since("9.0.0"),
        Arg::string("not-capa").token("NOT-CAPA").optional().since("9.0.0"),
        Arg::string("not-ip").token("NOT-IP").optional().since("9.0.0"),
    ],
    tips: &["nondeterministic_output"],
    history: &[
        ("2.8.12", "New field `id`."),
        ("5.0.0", "New filter `TYPE`."),
        ("6.0.0", "New field `user`."),
        ("6.2.0", "New fields `argv-mem`, `tot-mem`, `laddr`, `redir`; new filter `ID`."),
        ("7.0.0", "New fields `resp`, `multi-mem`, `rbs`, `rbp`."),
        ("7.0.3", "New field `ssub`."),
        ("8.0.0", "`TYPE` accepts `primary`. `master` remains an alias."),
        ("8.1.0", "New filters `USER`, `ADDR`, `LADDR`, `SKIPME`, `MAXAGE`."),
        (
            "9.0.0",
            "New filters `NAME`, `IDLE`, `FLAGS`, `LIB-NAME`, `LIB-VER`, `DB`, `CAPA`, `IP`, and negated ones: `NOT-` before `ID`, `TYPE`, `ADDR`, `LADDR`, `USER`, `FLAGS`, `NAME`, `LIB-NAME`, `LIB-VER`, `DB`, `CAPA`, `IP`.",
        ),
    ],
    run: Run::Local(list_kill::list),
    ..CommandSpec::DEFAULT
};

static CLIENT_UNPAUSE: CommandSpec = CommandSpec {
    name: "unpause",
    summary: "Resumes the clients paused by CLIENT PAUSE.",
    since: "6.2.0",
    complexity: "O(N) Where N is the number of paused clients",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    run: Run::Local(unpause),
    ..CommandSpec::DEFAULT
};

static CLIENT_CAPA: CommandSpec = CommandSpec {
    name: "capa",
    summary: "Declares the capabilities of this client.",
    since: "8.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::string("capability").multiple()],
    run: Run::Local(capa),
    ..CommandSpec::DEFAULT
};

static CLIENT_GETNAME: CommandSpec = CommandSpec {
    name: "getname",
    summary: "Returns the name set with CLIENT SETNAME.",
    since: "2.6.9",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    run: Run::Local(getname),
    ..CommandSpec::DEFAULT
};

static CLIENT_NO_TOUCH: CommandSpec = CommandSpec {
    name: "no-touch",
    summary: "Controls whether this connection's commands update the LRU/LFU data of keys.",
    since: "7.2.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of("enabled", &[Arg::pure_token("on", "ON"), Arg::pure_token("off", "OFF")])],
    run: Run::Local(no_touch),
    ..CommandSpec::DEFAULT
};

static CLIENT_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE),
    acl: Acl::CONNECTION,
    run: Run::Local(help),
    ..CommandSpec::DEFAULT
};

static CLIENT_NO_EVICT: CommandSpec = CommandSpec {
    name: "no-evict",
    summary: "Controls whether this connection is exempt from client eviction.",
    since: "7.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN
        .union(Flags::NOSCRIPT)
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of("enabled", &[Arg::pure_token("on", "ON"), Arg::pure_token("off", "OFF")])],
    run: Run::Local(no_evict),
    ..CommandSpec::DEFAULT
};

static CLIENT_SETINFO: CommandSpec = CommandSpec {
    name: "setinfo",
    summary: "Sets the client library name or version for this connection.",
    since: "7.2.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(4),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::one_of(
        "attr",
        &[Arg::string("libname").token("LIB-NAME"), Arg::string("libver").token("LIB-VER")],
    )],
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Local(setinfo),
    ..CommandSpec::DEFAULT
};

static CLIENT_SETNAME: CommandSpec = CommandSpec {
    name: "setname",
    summary: "Sets the name of this connection.",
    since: "2.6.9",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(3),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::string("connection-name")],
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    run: Run::Local(setname),
    ..CommandSpec::DEFAULT
};

static CLIENT_UNBLOCK: CommandSpec = CommandSpec {
    name: "unblock",
    summary: "Unblocks another client that is waiting in a blocking command.",
    since: "5.0.0",
    complexity: "O(log N) where N is the number of client connections",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    acl: Acl::CONNECTION,
    args: &[
        Arg::integer("client-id"),
        Arg::one_of(
            "unblock-type",
            &[Arg::pure_token("timeout", "TIMEOUT"), Arg::pure_token("error", "ERROR")],
        )
        .optional(),
    ],
    run: Run::Local(unblock),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&CLIENT];

fn id(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.int(cx.client.id as i64);
    Ok(())
}

fn getname(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let name = cx.client.info.names.lock().name.clone();
    if name.is_empty() {
        cx.reply.null();
    } else {
        cx.reply.bulk(&name);
    }
    Ok(())
}

fn setname(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if !is_valid_client_name(args.at(2)) {
        return Err(CommandError::err(
            "Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    cx.client.info.names.lock().name = args.at(2).to_vec();
    cx.reply.ok();
    Ok(())
}

fn setinfo(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let value = args.at(3);
    let is_name = args.is(2, "lib-name");
    if !is_name && !args.is(2, "lib-ver") {
        let option = escape_arg(args.at(2));
        return Err(CommandError::text(format!("Unrecognized option '{option}'")));
    }
    let option = escape_arg(args.at(2));
    if !is_valid_client_name(value) {
        return Err(CommandError::text(format!(
            "{option} cannot contain spaces, newlines or special characters."
        )));
    }
    let mut names = cx.client.info.names.lock();
    match is_name {
        true => names.lib_name = value.to_vec(),
        false => names.lib_version = value.to_vec(),
    }
    drop(names);
    cx.reply.ok();
    Ok(())
}

fn info(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let mut line = describe_client(cx.server, &cx.client.info, cx.ks.now_ms);
    line.push('\n');
    cx.reply.verbatim("txt", line.as_bytes());
    Ok(())
}

/// Parses an ON or OFF argument.
fn parse_on_off(args: &Args<'_>, index: usize) -> Result<bool, CommandError> {
    match () {
        () if args.is(index, "on") => Ok(true),
        () if args.is(index, "off") => Ok(false),
        () => Err(CommandError::Syntax),
    }
}

fn no_evict(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let on = parse_on_off(args, 2)?;
    cx.client.set_flag(ClientFlags::NO_EVICT, on);
    cx.reply.ok();
    Ok(())
}

fn no_touch(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let on = parse_on_off(args, 2)?;
    cx.client.set_flag(ClientFlags::NO_TOUCH, on);
    cx.reply.ok();
    Ok(())
}

fn import_source(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if !args.is(2, "off") && !cx.server.config.import_mode.get() {
        return Err(CommandError::err("Server is not in import mode"));
    }
    let on = parse_on_off(args, 2)?;
    cx.client.set_flag(ClientFlags::IMPORT_SOURCE, on);
    cx.reply.ok();
    Ok(())
}

fn reply(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.is(2, "on") {
        cx.client.set_reply_mode(ReplyMode::On);
        cx.reply.ok();
    } else if args.is(2, "off") {
        cx.client.set_reply_mode(ReplyMode::Off);
    } else if args.is(2, "skip") {
        if !cx.client.flags.intersects(ClientFlags::REPLY_OFF) {
            cx.client.set_reply_mode(ReplyMode::Skip);
        }
    } else {
        return Err(CommandError::Syntax);
    }
    Ok(())
}

fn pause(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let kind = match args.len() {
        4 if args.is(3, "write") => PauseKind::Write,
        4 if args.is(3, "all") => PauseKind::All,
        4 => return Err(CommandError::err("CLIENT PAUSE mode must be WRITE or ALL")),
        // Like Valkey, parse the mode only if it is the last argument.
        _ => PauseKind::All,
    };
    let millis = parse_i64(args.at(2))
        .ok_or(CommandError::err("timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| CommandError::err("timeout is negative"))?;
    let now_ms = cx.ks.now_ms;
    let until_ms = now_ms.checked_add(millis).filter(|until_ms| i64::try_from(*until_ms).is_ok());
    let until_ms = until_ms.ok_or(CommandError::err("timeout is out of range"))?;
    let server = cx.server;
    if cx.can_block {
        PendingReply::start_or_poll(&mut cx.client.pending_reply, cx.worker, |completion| {
            server.pause.start_client_pause(kind, until_ms, now_ms);
            // The barrier waits for all commands that started before the pause.
            under_barrier(server, |executor| completion.complete(&executor.server, Ok(())));
            Ok(())
        })?;
    } else {
        server.pause.start_client_pause(kind, until_ms, now_ms);
    }
    cx.reply.ok();
    Ok(())
}

fn unpause(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.server.pause.end_client_pause();
    // Paused clients may be parked on any worker, so wake all workers.
    cx.server.wake(WakeSet::ALL);
    cx.reply.ok();
    Ok(())
}

fn unblock(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let error = match args.len() {
        4 if args.is(3, "timeout") => false,
        4 if args.is(3, "error") => true,
        4 => {
            return Err(CommandError::err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
        // Like Valkey, parse the reason only if it is the last argument.
        _ => false,
    };
    let id = parse_i64(args.at(2)).ok_or(CommandError::NotInteger)?;
    let blocked = u64::try_from(id)
        .ok()
        .and_then(|id| cx.server.clients.get(id))
        // A client that another CLIENT UNBLOCK has already claimed no longer counts as blocked.
        .filter(|info| {
            info.flags().intersects(ClientFlags::BLOCKED)
                && !info.unblock_requested.swap(true, AcqRel)
        });
    if let Some(info) = &blocked {
        cx.server.post_to_client(info, |conn| Message::Unblock { conn, error });
    }
    cx.reply.int(i64::from(blocked.is_some()));
    Ok(())
}

/// Records the client's capabilities. Unknown ones are ignored.
fn capa(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if (2..args.len()).any(|index| args.is(index, "redirect")) {
        cx.client.set_flag(ClientFlags::CAPA_REDIRECT, true);
    }
    cx.reply.ok();
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    crate::commands::server::write_help(
        &mut cx.reply,
        "CLIENT",
        &[
            "CACHING (YES|NO)",
            "    Enable or disable tracking for the keys of the next command, in OPTIN",
            "    or OPTOUT mode.",
            "CAPA <option> [<option> ...]",
            "    Declare client capabilities. Supported: REDIRECT.",
            "GETNAME",
            "    Return the name of this connection.",
            "GETREDIR",
            "    Return the ID of the client that receives this connection's invalidation \
             messages.",
            "ID",
            "    Return the ID of this connection.",
            "IMPORT-SOURCE (ON|OFF)",
            "    Allow this connection to access expired keys while import-mode is enabled.",
            "INFO",
            "    Return the properties and statistics of this connection.",
            "KILL <ip:port>",
            "    Close the connection from this address.",
            "KILL <filter> <value> [<filter> <value> [...]]",
            "    Close the connections that match all filters:",
            "    [NOT-]ID <client-id> [...], [NOT-]TYPE (NORMAL|PRIMARY|REPLICA|PUBSUB),",
            "    [NOT-]ADDR <ip:port>, [NOT-]LADDR <ip:port>, [NOT-]IP <ip>, [NOT-]USER <name>,",
            "    [NOT-]FLAGS <letters>, [NOT-]NAME <name>, [NOT-]LIB-NAME <name>,",
            "    [NOT-]LIB-VER <version>, [NOT-]DB <number>, [NOT-]CAPA <letters>,",
            "    MAXAGE <seconds>, IDLE <seconds>, SKIPME (YES|NO).",
            "LIST [<filter> <value> [...]]",
            "    List the connections that match all filters. See KILL for the filters.",
            "NO-EVICT (ON|OFF)",
            "    Exempt this connection from client eviction.",
            "NO-TOUCH (ON|OFF)",
            "    Stop this connection's commands from updating the LRU/LFU data of keys.",
            "PAUSE <milliseconds> [WRITE|ALL]",
            "    Pause all commands, or only writes, for the given time.",
            "REPLY (ON|OFF|SKIP)",
            "    Turn replies on or off for this connection, or skip the next one.",
            "SETINFO (LIB-NAME|LIB-VER) <value>",
            "    Set the client library name or version for this connection.",
            "SETNAME <name>",
            "    Set the name of this connection.",
            "TRACE <traceparent> [<commands>]",
            "    Attach a trace context to the next <commands> commands (default: 1) in the \
             command logs.",
            "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
            "         [OPTIN] [OPTOUT] [NOLOOP]",
            "    Enable or disable invalidation messages for keys that this connection has read,",
            "    or for all keys with a prefix.",
            "TRACKINGINFO",
            "    Return the tracking settings of this connection.",
            "UNBLOCK <client-id> [TIMEOUT|ERROR]",
            "    Unblock another client that is waiting in a blocking command.",
            "UNPAUSE",
            "    Resume the clients paused by CLIENT PAUSE.",
        ],
    );
    Ok(())
}
