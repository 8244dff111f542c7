//! Replication commands: REPLICAOF, ROLE and FAILOVER, and the replica handshake (REPLCONF, PSYNC
//! and SYNC).

use tsubame_base::protocol::{Args, escape_arg, parse_i64, split_quoted};
use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::NodeId;
use tsubame_cluster::role::{Role, Upstream};

use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run,
};
use crate::replication::{DataGuard, FailoverError, abort_failover, request_role, start_failover};
use crate::server::replication::{
    Failover, FailoverState, NATIVE_CAPA, REPLAY_SETTINGS, RdbFilter, ReplicaState, SyncRequest,
    TSUBAME_CAPA,
};
use crate::session::ClientFlags;

const REPLICAOF_FLAGS: Flags =
    Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE).union(Flags::NO_ASYNC_LOADING);

const PRIMARY_ARGS: &[Arg] = &[Arg::one_of(
    "args",
    &[
        Arg::block("host-port", &[Arg::string("host"), Arg::integer("port")]),
        Arg::block("no-one", &[Arg::pure_token("no", "NO"), Arg::pure_token("one", "ONE")]),
    ],
)];

const REPLICAOF_SPEC: CommandSpec = CommandSpec {
    name: "replicaof",
    summary: "Makes the server a replica of another server, or a primary with NO ONE.",
    since: "5.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(3),
    flags: REPLICAOF_FLAGS,
    args: PRIMARY_ARGS,
    is_irreversible: true,
    run: Run::Exclusive(replicaof),
    ..CommandSpec::DEFAULT
};

static REPLICAOF: CommandSpec = REPLICAOF_SPEC;

static SLAVEOF: CommandSpec = CommandSpec {
    name: "slaveof",
    since: "1.0.0",
    deprecated_since: Some("5.0.0"),
    replaced_by: Some("`REPLICAOF`"),
    ..REPLICAOF_SPEC
};

static ROLE: CommandSpec = CommandSpec {
    name: "role",
    summary: "Returns the server's replication role and state.",
    since: "2.8.12",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::FAST),
    acl: Acl::ADMIN.union(Acl::DANGEROUS),
    run: Run::Local(role),
    ..CommandSpec::DEFAULT
};

static REPLCONF: CommandSpec = CommandSpec {
    name: "replconf",
    summary: "Internal command that a replica uses to configure its replication link.",
    since: "3.0.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN
        .union(Flags::NOSCRIPT)
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::ALLOW_BUSY),
    is_system: true,
    run: Run::Local(replconf),
    ..CommandSpec::DEFAULT
};

const SYNC_FLAGS: Flags =
    Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_MULTI).union(Flags::NO_ASYNC_LOADING);

static PSYNC: CommandSpec = CommandSpec {
    name: "psync",
    summary: "Internal command that starts replication, resuming from an offset if possible.",
    since: "2.8.0",
    complexity: "",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    flags: SYNC_FLAGS,
    args: &[Arg::string("replicationid"), Arg::integer("offset")],
    run: Run::Local(psync),
    ..CommandSpec::DEFAULT
};

static SYNC: CommandSpec = CommandSpec {
    name: "sync",
    summary: "Internal command that starts replication with a full synchronization.",
    since: "1.0.0",
    complexity: "",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: SYNC_FLAGS,
    run: Run::Local(psync),
    ..CommandSpec::DEFAULT
};

static FAILOVER: CommandSpec = CommandSpec {
    name: "failover",
    summary: "Hands the primary role over to a replica.",
    since: "6.2.0",
    complexity: "O(1)",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE),
    args: &[
        Arg::block(
            "target",
            &[
                Arg::string("host"),
                Arg::integer("port"),
                Arg::pure_token("force", "FORCE").optional(),
            ],
        )
        .token("TO")
        .optional(),
        Arg::pure_token("abort", "ABORT").optional(),
        Arg::integer("milliseconds").token("TIMEOUT").optional(),
    ],
    is_irreversible: true,
    run: Run::Exclusive(failover),
    ..CommandSpec::DEFAULT
};

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&REPLICAOF, &SLAVEOF, &ROLE, &REPLCONF, &PSYNC, &SYNC, &FAILOVER];

fn failover(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if cx.server.is_cluster() {
        return Err(CommandError::err(
            "FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
        ));
    }
    if cx.server.is_group() {
        return Err(CommandError::err(
            "FAILOVER not allowed in a replication group. Send CLUSTER FAILOVER to a replica, or \
             SENTINEL FAILOVER to the Sentinel port.",
        ));
    }
    let to_error = |error: FailoverError| CommandError::text(error.to_string());
    if args.len() == 2 && args.is(1, "abort") {
        let log = &mut cx.ks.effects.log;
        abort_failover(cx.server, log, "Failover manually aborted").map_err(to_error)?;
        cx.reply.ok();
        return Ok(());
    }
    let (mut target, mut timeout_ms, mut is_forced, mut index) = (None, None, false, 1);
    while index < args.len() {
        if args.is(index, "timeout") && index + 1 < args.len() && timeout_ms.is_none() {
            let millis = parse_i64(args.at(index + 1)).ok_or(CommandError::NotInteger)?;
            if millis <= 0 {
                return Err(CommandError::err("FAILOVER timeout must be greater than 0"));
            }
            timeout_ms = Some(millis as u64);
            index += 2;
        } else if args.is(index, "to") && index + 2 < args.len() && target.is_none() {
            let port = parse_i64(args.at(index + 2)).ok_or(CommandError::NotInteger)?;
            let host = String::from_utf8_lossy(args.at(index + 1)).into_owned();
            target = Some((host, u16::try_from(port).unwrap_or(0)));
            index += 3;
        } else if args.is(index, "force") && !is_forced {
            is_forced = true;
            index += 1;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let deadline_ms = timeout_ms.map(|millis| monotonic_ms().saturating_add(millis));
    let state = FailoverState::WaitingForSync;
    let failover = Failover { target, deadline_ms, is_forced, state };
    start_failover(cx.server, failover).map_err(to_error)?;
    cx.reply.ok();
    Ok(())
}

/// Runs under the global barrier, so that no write is in flight while the replication history
/// changes.
fn replicaof(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let server = cx.server;
    if server.is_cluster() {
        return Err(CommandError::err("REPLICAOF not allowed in cluster mode."));
    }
    if server.is_group() {
        return Err(CommandError::err("REPLICAOF not allowed in a replication group."));
    }
    if server.replication.is_failing_over() {
        return Err(CommandError::err("REPLICAOF not allowed while failing over."));
    }
    let origin = format!("(user request from 'id={} addr={}')", cx.client.id, cx.client.info.addr);
    if args.is(1, "no") && args.is(2, "one") {
        if server.replication.is_replica() {
            request_role(server, &mut cx.ks.effects.log, Role::Primary(None));
            tracing::info!("PRIMARY MODE enabled {origin}");
        }
        cx.reply.ok();
        return Ok(());
    }
    let port = parse_i64(args.at(2)).and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or(CommandError::err("Invalid master port"))?;
    let host = String::from_utf8_lossy(args.at(1)).into_owned();
    let is_same = (server.replication.primary())
        .is_some_and(|current| current.host.eq_ignore_ascii_case(&host) && current.port == port);
    if is_same && DataGuard::accept_loss(server) {
        tracing::info!("REPLICAOF {host}:{port} may now replace the data {origin}");
        cx.reply.ok();
        return Ok(());
    } else if is_same {
        tracing::info!(
            "REPLICAOF would result into synchronization with the primary we are already connected with. No operation performed."
        );
        cx.reply.simple("OK Already connected to specified master");
        return Ok(());
    }
    tracing::info!("REPLICAOF {host}:{port} enabled {origin}");
    request_role(server, &mut cx.ks.effects.log, Role::Replica(Upstream { id: None, host, port }));
    cx.reply.ok();
    Ok(())
}

fn role(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    let (server, reply) = (cx.server, &mut cx.reply);
    let offset = server.engine.oplog.end() as i64;
    if let Some(primary) = server.replication.primary() {
        reply.array(5);
        reply.bulk_str("slave");
        reply.bulk_str(&primary.host);
        reply.int(i64::from(primary.port));
        reply.bulk_str(primary.link.state.name());
        let is_connected = server.replication.is_link_up();
        reply.int(if is_connected { offset } else { -1 });
        return Ok(());
    }
    let mut replicas = server.replication.replicas();
    replicas.retain(|replica| replica.state() == ReplicaState::Online);
    reply.array(3);
    reply.bulk_str("master");
    reply.int(offset);
    reply.array(replicas.len());
    for replica in replicas {
        reply.array(3);
        reply.bulk_str(&replica.ip);
        reply.bulk_str(&replica.port.to_string());
        reply.bulk_str(&replica.acked().to_string());
    }
    Ok(())
}

/// Parses option-value pairs. An unknown option is an error, which newer replicas tolerate.
fn replconf(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let mut status = "OK";
    for index in (1..args.len()).step_by(2) {
        let value = args.at(index + 1);
        let handshake = cx.client.replica_handshake.get_or_insert_default();
        match args.at(index).to_ascii_lowercase().as_slice() {
            b"listening-port" => {
                let port = parse_i64(value).ok_or(CommandError::NotInteger)?;
                handshake.port = u16::try_from(port).unwrap_or(0);
            }
            b"ip-address" => {
                let ip = String::from_utf8_lossy(value).into_owned();
                if ip.len() >= 46 {
                    return Err(CommandError::text(format!(
                        "REPLCONF ip-address provided by replica instance is too long: {} bytes",
                        ip.len()
                    )));
                }
                // The address appears in INFO and in the log.
                if ip.contains(char::is_control) {
                    return Err(CommandError::err("REPLCONF ip-address has a control character"));
                }
                handshake.ip = (!ip.is_empty()).then_some(ip);
            }
            b"capa" if args.is(index + 1, TSUBAME_CAPA) => {
                (handshake.is_tsubame, status) = (true, TSUBAME_CAPA);
            }
            b"capa" if args.is(index + 1, NATIVE_CAPA) => handshake.wants_native = true,
            // Unknown capabilities are ignored. The replica does not expect a confirmation.
            b"capa" => match value.to_ascii_lowercase().as_slice() {
                b"eof" => handshake.supports_eof = true,
                b"psync2" => handshake.supports_psync2 = true,
                b"rdb-channel-repl" => handshake.offers_rdb_channel = true,
                _ => {}
            },
            b"version" => {
                let text = String::from_utf8_lossy(value);
                let mut numbers = text.split('.').map(|part| part.parse::<u32>());
                let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
                    return Err(CommandError::text(format!("Invalid version format: {text}")));
                };
                handshake.version = Some((major, minor));
            }
            b"set-cluster-node-id" => {
                let id =
                    NodeId::parse(value).ok_or(CommandError::err("Invalid cluster node id"))?;
                handshake.node = Some(id);
            }
            // Specific to Tsubame: succeeds if this node is the primary of that term.
            b"term" if cx.server.cluster().is_some() => {
                let term = cx.server.strong().and_then(|consensus| consensus.active_term());
                let is_unknown =
                    |id| cx.server.cluster().is_some_and(|it| it.read(|it| it.find(&id).is_none()));
                if handshake.node.is_some_and(is_unknown) {
                    return Err(CommandError::err(
                        "The primary does not know this node. A node that was removed can join \
                         again only with an empty directory",
                    ));
                }
                if term.is_none_or(|term| term.to_string().as_bytes() != value)
                    || cx.server.replication.is_replica()
                {
                    return Err(CommandError::Raw("TRYAGAIN Not the primary of this term".into()));
                }
            }
            // Specific to Tsubame: the settings that a replica needs to apply this server's stream.
            b"settings" => {
                let names = REPLAY_SETTINGS.iter().map(|setting| setting.name);
                let names = names.filter(|name| cx.server.replication.depends_on_setting(name));
                let settings = cx.server.config.get(&names.map(str::as_bytes).collect::<Vec<_>>());
                cx.reply.array(2 * settings.len());
                settings.into_iter().flat_map(<[_; 2]>::from).for_each(|it| cx.reply.bulk(&it));
                return Ok(());
            }
            // Specific to Tsubame: whether this server has restarted without its data.
            b"origin" => {
                cx.reply.simple(&DataGuard::describe_origin(cx.server));
                return Ok(());
            }
            b"rdb-only" => handshake.rdb_only = parse_i64(value) == Some(1),
            b"rdb-filter-only" => {
                let parts = split_quoted(value)
                    .ok_or(CommandError::err("Missing rdb-filter-only values"))?;
                if let Some(part) =
                    parts.iter().find(|part| !part.eq_ignore_ascii_case(b"functions"))
                {
                    let part = escape_arg(part);
                    let text = format!("Unsupported rdb-filter-only option: {part}");
                    return Err(CommandError::text(text));
                }
                handshake.filter = Some(RdbFilter { has_libraries: !parts.is_empty() });
            }
            // Sent over an abandoned link, or by a client that imitates a replica. No reply is
            // expected.
            b"ack" | b"getack" => return Ok(()),
            _ => {
                return Err(CommandError::text(format!(
                    "Unrecognized REPLCONF option: {}",
                    String::from_utf8_lossy(args.at(index))
                )));
            }
        }
    }
    cx.reply.simple(status);
    Ok(())
}

/// Handles PSYNC and SYNC. The connection then leaves the event loop, and the replication thread
/// sends the reply.
fn psync(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let replication = &cx.server.replication;
    let is_failover = args.len() > 3 && args.is(3, "failover");
    if is_failover {
        cx.server.check_promotable()?;
        let history = replication.history();
        let next_offset = parse_i64(args.at(2))
            .and_then(|next_offset| u64::try_from(next_offset).ok())
            .unwrap_or(0);
        let is_known = history.covers(args.at(1), next_offset.saturating_sub(1));
        if !replication.is_replica() && !is_known {
            return Err(CommandError::err("PSYNC FAILOVER can't be sent to a master."));
        }
        if !is_known {
            return Err(CommandError::err("PSYNC FAILOVER replid must match my replid."));
        }
    }
    if replication.is_failing_over() {
        return Err(CommandError::FailingOver);
    }
    if replication.is_replica() && !replication.is_link_up() && !is_failover {
        return Err(CommandError::NoPrimaryLink);
    }
    // After a restart of this primary, a replica may have newer data. That replica must take over
    // instead of losing its data in a full sync.
    let cluster = cx.server.cluster();
    if cluster
        .is_some_and(|cluster| cluster.with_deferred_save(|cluster, _| cluster.is_recovering()))
    {
        let message = "NOMASTERLINK Can't SYNC until the offsets of all replicas are known";
        return Err(CommandError::Raw(message.to_owned()));
    }
    let request = match args.len() {
        1 => SyncRequest::Sync,
        _ => {
            let Some(offset) = parse_i64(args.at(2)) else {
                let addr = &cx.client.info.addr;
                tracing::warn!("Replica {addr} asks for synchronization but with a wrong offset");
                return Err(CommandError::NotInteger);
            };
            SyncRequest::Psync { id: args.at(1).to_vec(), offset, is_failover }
        }
    };
    tracing::info!("Replica {} asks for synchronization", cx.client.info.addr);
    let (handshake, index_count) =
        (cx.client.replica_handshake.as_ref(), cx.server.search.catalog().indexes().len());
    if index_count > 0 && !handshake.is_some_and(|it| it.is_tsubame || it.rdb_only) {
        tracing::warn!(
            "Replica {} is not a Tsubame server, so a full synchronization gives it none of the \
             {index_count} search index(es). Create them there with FT.CREATE before it serves queries.",
            cx.client.info.addr
        );
    }
    cx.client.set_flag(ClientFlags::REPLICA, true);
    if cx.client.has_forbidden_stream() {
        cx.client.set_flag(ClientFlags::REPLICA, false);
        return Err(CommandError::NoPerm("The permission has been revoked".to_owned()));
    }
    cx.client.sync_request = Some(Box::new(request));
    Ok(())
}
