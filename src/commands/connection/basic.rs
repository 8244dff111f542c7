//! ECHO, PING, QUIT, RESET, SELECT.

use smallvec::smallvec;
use tsubame_acl::Credential;
use tsubame_base::protocol::{Args, RespVersion};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, When, db_arg,
    pubsub,
};
use crate::session::ClientFlags;

static ECHO: CommandSpec = CommandSpec {
    name: "echo",
    summary: "Replies with the given message.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
    acl: Acl::CONNECTION,
    args: &[Arg::string("message")],
    run: Run::Local(echo),
    ..CommandSpec::DEFAULT
};

static PING: CommandSpec = CommandSpec {
    name: "ping",
    summary: "Tests the connection. Replies with PONG or the given message.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::AtLeast(1),
    flags: Flags::FAST,
    acl: Acl::CONNECTION,
    args: &[Arg::string("message").optional()],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    allowed_when_subscribed: true,
    is_health_check: true,
    run: Run::Local(ping),
    ..CommandSpec::DEFAULT
};

static QUIT: CommandSpec = CommandSpec {
    name: "quit",
    summary: "Closes the connection.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::AtLeast(1),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::NO_AUTH)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    allowed_when_subscribed: true,
    runs_in_multi: true,
    run: Run::Local(quit),
    ..CommandSpec::DEFAULT
};

static RESET: CommandSpec = CommandSpec {
    name: "reset",
    summary: "Restores the connection to its initial state.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(1),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::NO_AUTH)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    allowed_when_subscribed: true,
    runs_in_multi: true,
    ends_pushes: When::Always,
    run: Run::Local(reset),
    ..CommandSpec::DEFAULT
};

static SELECT: CommandSpec = CommandSpec {
    name: "select",
    summary: "Switches the connection to another database.",
    since: "1.0.0",
    complexity: "O(1)",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST).union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    find_databases: Some(|_| smallvec![1]),
    args: &[Arg::integer("index")],
    selects_database: true,
    run: Run::Local(select),
    ..CommandSpec::DEFAULT
};
fn echo(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.reply.bulk(args.at(1));
    Ok(())
}

fn ping(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 2 {
        return Err(CommandError::WrongArity(cx.spec.name.to_owned()));
    }
    if cx.client.flags.intersects(ClientFlags::PUBSUB) && !cx.client.is_resp3() {
        cx.reply.array(2);
        cx.reply.bulk(b"pong");
        cx.reply.bulk(args.get(1).unwrap_or_default());
        return Ok(());
    }
    if cx.server.strong().is_some_and(|it| it.is_down())
        && !cx.client.flags.intersects(ClientFlags::REPLAY)
    {
        return Err(cx.server.no_lease_error());
    }
    match args.get(1) {
        Some(text) => cx.reply.bulk(text),
        None => cx.reply.simple("PONG"),
    }
    Ok(())
}

fn quit(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    // Unsubscribe now, so that the client is no longer counted as a subscriber once the reply is
    // visible. The connection itself closes slightly later.
    pubsub::unsubscribe_all(cx.server, cx.client);
    cx.client.set_flag(ClientFlags::CLOSE_AFTER_REPLY, true);
    cx.reply.ok();
    Ok(())
}

fn reset(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.client.discard_transaction();
    (cx.client.dump, cx.client.fieldsets) = (None, None);
    pubsub::unsubscribe_all(cx.server, cx.client);
    super::end_tracking(cx.server, cx.client);
    if cx.client.flags.intersects(ClientFlags::MONITOR) {
        cx.server.messaging.monitors.remove(cx.client.conn);
    }
    let cleared = ClientFlags::MONITOR
        | ClientFlags::READONLY
        | ClientFlags::ASKING
        | ClientFlags::NO_EVICT
        | ClientFlags::NO_TOUCH
        | ClientFlags::IMPORT_SOURCE;
    cx.client.set_flag(cleared, false);
    // After CLIENT REPLY SKIP, the reply to RESET is skipped like any other.
    cx.client.set_flag(ClientFlags::REPLY_OFF, false);
    cx.client.select(0);
    cx.client.set_resp(RespVersion::Resp2);
    cx.reply.set_version(RespVersion::Resp2);
    cx.client.info.names.lock().name.clear();
    cx.server.log_in(cx.client, cx.server.users.default_account(), Credential::Anonymous);
    cx.reply.simple("RESET");
    Ok(())
}

fn select(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let db = db_arg(args, 1)?;
    let Some(db) = cx.server.engine.store.select_db(db) else {
        return Err(cx.no_database_error());
    };
    cx.client.select(db);
    cx.reply.ok();
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&ECHO, &PING, &QUIT, &RESET, &SELECT];
