//! HELLO and AUTH.

use tsubame_acl::{Credential, DEFAULT_USER, DenialContext, DenialEvent, DenialKind};
use tsubame_base::protocol::{Args, Reply, RespVersion, escape_arg, parse_i64};
use tsubame_config::{TSUBAME_VERSION, VALKEY_VERSION};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};
use crate::server::member_auth::{self, CHALLENGE_REQUEST, Scope};
use crate::server::{Server, describe_client, truncate_at_nul};
use crate::session::ClientFlags;

static AUTH: CommandSpec = CommandSpec {
    name: "auth",
    summary: "Logs the connection in with a password and an optional username.",
    since: "1.0.0",
    complexity: "O(N) where N is the number of passwords defined for the user",
    group: Group::Connection,
    arity: Arity::AtLeast(2),
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::NO_AUTH)
        .union(Flags::ALLOW_BUSY),
    acl: Acl::CONNECTION,
    args: &[Arg::string("username").optional().since("6.0.0"), Arg::string("password")],
    history: &[("6.0.0", "Accepts an optional username.")],
    is_secret: Some(|_, index| index > 0),
    run: Run::Local(auth),
    ..CommandSpec::DEFAULT
};

static HELLO: CommandSpec = CommandSpec {
    name: "hello",
    summary: "Negotiates the protocol version and returns server properties. Can also \
        authenticate and set the client name.",
    since: "6.0.0",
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
    args: &[Arg::block(
        "arguments",
        &[
            Arg::integer("protover"),
            Arg::block("auth", &[Arg::string("username"), Arg::string("password")])
                .token("AUTH")
                .optional(),
            Arg::string("clientname").token("SETNAME").optional(),
        ],
    )
    .optional()],
    history: &[
        ("8.1.0", "The reply includes `availability_zone` if that setting is configured."),
        (
            "6.2.0",
            "The protocol version is optional. Without it, the current connection \
            properties are returned.",
        ),
    ],
    is_secret: Some(|args, index| (2..index).rev().take(2).any(|at| args.is(at, "auth"))),
    run: Run::Local(hello),
    ..CommandSpec::DEFAULT
};
fn auth(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let (user, password) = match (args.at(1), args.get(2)) {
        (user, Some(password)) => (user, password),
        (password, None) => {
            if cx.server.users.is_default_nopass() {
                return Err(CommandError::err(
                    "AUTH <password> called without any password configured for the default \
                     user. Are you sure your configuration is correct?",
                ));
            }
            (DEFAULT_USER.as_bytes(), password)
        }
    };
    let Some(scope) = Scope::of_user(cx.server, user) else {
        authenticate(cx, args.at(0), user, password)?;
        cx.reply.ok();
        return Ok(());
    };
    if password == CHALLENGE_REQUEST.as_bytes() {
        cx.reply.simple(&member_auth::challenge(cx.client));
    } else if let Some(proof) = member_auth::log_in(cx.server, cx.client, scope, password) {
        cx.reply.simple(&proof);
    } else {
        log_auth_failure(cx, user, args.at(0));
        return Err(CommandError::WrongPass);
    }
    Ok(())
}

/// Verifies the password and, on success, authenticates the client as `user`.
fn authenticate(
    cx: &mut Cx<'_>,
    command_name: &[u8],
    user: &[u8],
    password: &[u8],
) -> CommandResult {
    let Some(account) = cx.server.users.authenticate(user, password) else {
        log_auth_failure(cx, user, command_name);
        return Err(CommandError::WrongPass);
    };
    let db = cx.client.db;
    cx.server.log_in(cx.client, account, Credential::password(password));
    if !cx.can_block {
        // The commands of a transaction were admitted for this database.
        cx.client.select(db);
    }
    Ok(())
}

/// Records a failed authentication in the ACL log, under the command name that the client sent.
fn log_auth_failure(cx: &Cx<'_>, user: &[u8], command_name: &[u8]) {
    let in_transaction = cx.client.flags.intersects(ClientFlags::MULTI);
    let denial = DenialEvent {
        kind: DenialKind::Auth,
        context: if in_transaction { DenialContext::Multi } else { DenialContext::Toplevel },
        object: command_name.to_vec(),
        user: user.to_vec(),
        client: describe_client(cx.server, &cx.client.info, cx.ks.now_ms),
        at_ms: cx.ks.now_ms,
    };
    cx.server.users.log.add(denial, cx.server.config.acllog_max_len.get() as usize);
}

/// Returns `true` if the name can appear in CLIENT LIST: printable ASCII without spaces.
pub(crate) fn is_valid_client_name(name: &[u8]) -> bool {
    truncate_at_nul(name).iter().all(|byte| (b'!'..=b'~').contains(byte))
}

fn hello(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let mut version = None;
    if let Some(text) = args.get(1) {
        let number = parse_i64(text)
            .ok_or(CommandError::err("Protocol version is not an integer or out of range"))?;
        version = Some(match number {
            2 => RespVersion::Resp2,
            3 => RespVersion::Resp3,
            _ => return Err(CommandError::NoProto),
        });
    }
    let (mut credentials, mut name) = (None, None);
    let mut index = 2;
    while index < args.len() {
        let remaining = args.len() - 1 - index;
        if args.is(index, "auth") && remaining >= 2 {
            credentials = Some((args.at(index + 1), args.at(index + 2)));
            index += 3;
        } else if args.is(index, "setname") && remaining >= 1 {
            name = Some(args.at(index + 1));
            index += 2;
        } else {
            let option = escape_arg(args.at(index));
            return Err(CommandError::text(format!("Syntax error in HELLO option '{option}'")));
        }
    }
    if let Some((user, password)) = credentials {
        authenticate(cx, args.at(0), user, password)?;
    }
    if cx.server.is_unauthenticated(cx.client) {
        return Err(CommandError::Raw(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time"
                .to_owned(),
        ));
    }
    if let Some(name) = name {
        if !is_valid_client_name(name) {
            return Err(CommandError::err(
                "Client names cannot contain spaces, newlines or special characters.",
            ));
        }
        cx.client.info.names.lock().name = name.to_vec();
    }
    if let Some(version) = version {
        cx.client.set_resp(version);
        cx.reply.set_version(version);
    }
    write_hello_reply(&mut cx.reply, cx.server, cx.client.id);
    Ok(())
}

/// Writes the reply to HELLO. Tsubame identifies itself in the module list, because additional
/// fields have broken clients.
fn write_hello_reply(reply: &mut Reply<'_>, server: &Server, id: u64) {
    let mode = if server.is_cluster() { "cluster" } else { "standalone" };
    let zone = server.config.availability_zone.get();
    reply.map(if zone.is_empty() { 7 } else { 8 });
    let redis_version = server.config.reported_redis_version();
    let (name, version) = server
        .config
        .identity()
        .select(("redis", redis_version.as_str()), ("valkey", VALKEY_VERSION));
    for (field, value) in [("server", name), ("version", version)] {
        reply.bulk_str(field);
        reply.bulk_str(value);
    }
    reply.bulk_str("proto");
    reply.int(if reply.is_resp3() { 3 } else { 2 });
    reply.bulk_str("id");
    reply.int(id as i64);
    reply.bulk_str("mode");
    reply.bulk_str(mode);
    reply.bulk_str("role");
    reply.bulk_str(if server.replication.is_replica() { "replica" } else { "master" });
    if !zone.is_empty() {
        reply.bulk_str("availability_zone");
        reply.bulk(&zone);
    }
    reply.bulk_str("modules");
    write_modules(reply);
}

/// Writes the module list for HELLO and MODULE LIST: Tsubame itself, followed by the modules whose
/// types are built in.
pub(in crate::commands) fn write_modules(reply: &mut Reply<'_>) {
    let modules = crate::commands::value_types::modules();
    reply.array(1 + modules.len());
    let built_in = modules.iter().map(|module| (module.name, i64::from(module.version)));
    for (name, version) in [("tsubame", version_number())].into_iter().chain(built_in) {
        reply.map(4);
        reply.bulk_str("name");
        reply.bulk_str(name);
        reply.bulk_str("ver");
        reply.int(version);
        reply.bulk_str("path");
        reply.bulk_str("");
        reply.bulk_str("args");
        reply.array(0);
    }
}

/// Returns the Tsubame version as an integer: 1.2.3 is 10203.
fn version_number() -> i64 {
    let digits = TSUBAME_VERSION.split('.').map(|part| part.parse().unwrap_or(0));
    digits.fold(0, |number: i64, part: i64| number * 100 + part)
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&AUTH, &HELLO];
