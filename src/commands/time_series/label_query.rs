//! Label queries: TS.QUERYINDEX, TS.QUERYLABELS, TS.MGET, TS.MRANGE, TS.MREVRANGE, and
//! TS.SHARDQUERY, with which a cluster node passes them to the other primaries.
//!
//! The search takes the global barrier, and waits only for transactions that have locked a series.
//! The rest runs on the offload pool if it is expensive, needs
//! cold values or waits for other nodes.

use std::sync::Arc;

use tsubame_acl::{Account, DenialReason, User};
use tsubame_base::protocol::{Args, OwnedArgs, Reply};
use tsubame_base::shared_bytes::SharedBytes;
use tsubame_cluster::{SLOTS, SlotSet};
use tsubame_storage::keyspace::{Keyspace, key_slot};
use tsubame_timeseries::Row;
use tsubame_types::node_tiering::ReadMode;

use super::chunks::has_archive;
use super::label_args::{Kind, LabelQuery};
use super::matches::Matches;
use super::query_args::{AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, LATEST, TO};
use super::shards::Part;
use super::{READ_COMMAND, error};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, CommandTable, Flags, ManualCx, Outcome,
    PendingReply, Run, WaitReason,
};
use crate::dispatch::{Pool, spawn_on_pool};
use crate::migration::ask_other_primaries;
use crate::server::Server;

const FILTER: Arg = Arg::string("filter").token("FILTER").multiple();
const SHOWN_LABELS: Arg = Arg::one_of(
    "labels",
    &[
        Arg::pure_token("withlabels", "WITHLABELS"),
        Arg::string("label").token("SELECTED_LABELS").multiple(),
    ],
)
.optional();

const LABEL_COMMAND: CommandSpec = CommandSpec {
    complexity: "O(N) where N is the number of series with the most selective label.",
    keys: &[],
    tips: &["nondeterministic_output"],
    waits_outside: Some(|server, _| server.is_cluster()),
    ..READ_COMMAND
};

static TS_QUERYINDEX: CommandSpec = CommandSpec {
    name: "ts.queryindex",
    summary: "Returns the keys of the time series whose labels match a filter.",
    arity: Arity::AtLeast(2),
    args: &[Arg::string("filter").multiple()],
    run: Run::Manual(|cx, args| run(cx, &TS_QUERYINDEX, Kind::QueryIndex, args)),
    ..LABEL_COMMAND
};

static TS_QUERYLABELS: CommandSpec = CommandSpec {
    name: "ts.querylabels",
    summary: "Returns the distinct label names of time series, or the values of one label.",
    since: "8.10.0",
    arity: Arity::AtLeast(2),
    args: &[
        Arg::one_of(
            "subtype",
            &[Arg::pure_token("labels", "LABELS"), Arg::string("label").token("VALUES")],
        ),
        FILTER.optional(),
    ],
    run: Run::Manual(|cx, args| run(cx, &TS_QUERYLABELS, Kind::QueryLabels, args)),
    ..LABEL_COMMAND
};

static TS_MGET: CommandSpec = CommandSpec {
    name: "ts.mget",
    summary: "Returns the last sample of each time series whose labels match a filter.",
    arity: Arity::AtLeast(3),
    args: &[LATEST, SHOWN_LABELS, FILTER],
    run: Run::Manual(|cx, args| run(cx, &TS_MGET, Kind::Get, args)),
    ..LABEL_COMMAND
};

const RANGE_COMMAND: CommandSpec = CommandSpec {
    complexity: "O(N+M) where N is the number of series with the most selective label, and M the number of samples in the range.",
    arity: Arity::AtLeast(4),
    args: &[
        FROM,
        TO,
        LATEST,
        FILTER_BY_TS,
        FILTER_BY_VALUE,
        SHOWN_LABELS,
        COUNT,
        AGGREGATION,
        Arg::pure_token("excludeempty", "EXCLUDEEMPTY").optional(),
        FILTER,
        Arg::block("grouping", &[Arg::string("label"), Arg::string("reducer").token("REDUCE")])
            .token("GROUPBY")
            .optional(),
    ],
    ..LABEL_COMMAND
};

static TS_MRANGE: CommandSpec = CommandSpec {
    name: "ts.mrange",
    summary: "Runs a range query on each time series whose labels match a filter.",
    run: Run::Manual(|cx, args| run(cx, &TS_MRANGE, Kind::Range { is_reverse: false }, args)),
    ..RANGE_COMMAND
};

static TS_MREVRANGE: CommandSpec = CommandSpec {
    name: "ts.mrevrange",
    summary: "Like TS.MRANGE, with the newest sample first.",
    run: Run::Manual(|cx, args| run(cx, &TS_MREVRANGE, Kind::Range { is_reverse: true }, args)),
    ..RANGE_COMMAND
};

static TS_SHARDQUERY: CommandSpec = CommandSpec {
    name: "ts.shardquery",
    summary: "Internal command with which a cluster node runs a label query on another one.",
    arity: Arity::AtLeast(3),
    flags: LABEL_COMMAND.flags.union(Flags::NOSCRIPT).union(Flags::NO_MULTI),
    args: &[Arg::string("command"), Arg::string("arg").multiple()],
    is_system: true,
    run: Run::Manual(shard_query),
    ..LABEL_COMMAND
};

fn run(
    cx: &mut ManualCx<'_>,
    spec: &'static CommandSpec,
    kind: Kind,
    args: &Args<'_>,
) -> CommandResult {
    start_or_poll(cx, Call { spec, kind, is_for_node: false }, args)
}

/// `TS.SHARDQUERY command arg ...`
fn shard_query(cx: &mut ManualCx<'_>, args: &Args<'_>) -> CommandResult {
    let (spec, kind) = match &args.at(1).to_ascii_lowercase()[..] {
        _ if !cx.server.is_cluster() => return Err(error("cluster support is disabled")),
        b"ts.queryindex" => (&TS_QUERYINDEX, Kind::QueryIndex),
        b"ts.querylabels" => (&TS_QUERYLABELS, Kind::QueryLabels),
        b"ts.mget" => (&TS_MGET, Kind::Get),
        b"ts.mrange" => (&TS_MRANGE, Kind::Range { is_reverse: false }),
        b"ts.mrevrange" => (&TS_MREVRANGE, Kind::Range { is_reverse: true }),
        _ => return Err(CommandError::Syntax),
    };
    start_or_poll(cx, Call { spec, kind, is_for_node: true }, args)
}

#[derive(Clone, Copy)]
struct Call {
    spec: &'static CommandSpec,
    kind: Kind,
    /// Another node has asked for this node's part of the result.
    is_for_node: bool,
}

impl Call {
    fn parse<'a>(self, args: &Args<'a>) -> Result<LabelQuery<'a>, CommandError> {
        LabelQuery::parse(self.spec, self.kind, &args.from(1 + usize::from(self.is_for_node)))
    }
}

/// A query whose local search is complete.
struct Search {
    call: Call,
    db: u16,
    user: Option<Arc<Account>>,
    matches: Matches,
    /// The slots that were searched. `None` outside a cluster.
    slots: Option<SlotSet>,
    reply_bytes_max: usize,
}

fn start_or_poll(cx: &mut ManualCx<'_>, call: Call, args: &Args<'_>) -> CommandResult {
    if let Some(slot) = &mut cx.pending_reply
        && let Some(pending) = &slot
    {
        let Outcome { result, reply, .. } =
            pending.outcome().ok_or(WaitReason::Completion)?.clone();
        **slot = None;
        reply.iter().for_each(|bytes| cx.reply.shared_raw(bytes));
        return result;
    }
    let (request, server) = (call.parse(args)?, cx.server);
    let map = server.sharding().map(|cluster| cluster.map());
    if map.is_some() && cx.pending_reply.is_none() {
        return Err(error("in a cluster, label queries are not allowed in MULTI or scripts"));
    }
    if map.as_ref().is_some_and(|map| !map.is_ok()) {
        return Err(CommandError::ClusterDown("The cluster is down"));
    }
    let asks_others = !call.is_for_node && map.is_some_and(|map| map.stable_slots().len() < SLOTS);
    let search = Search::run(cx, call, &request)?;
    let is_offloaded = !cx.is_replay && (asks_others || search.matches.is_expensive(&request));
    let Some(slot) = cx.pending_reply.as_mut().filter(|_| is_offloaded) else {
        return search.finish(server, args, &[], ReadMode::OnWorker, &mut cx.reply);
    };
    let may_wait = has_archive(server) && search.matches.may_read_cold_chunks(&request);
    let pool = if may_wait { Pool::Archive } else { Pool::Offload };
    let (pending, completion) = PendingReply::new(cx.worker);
    **slot = Some(pending);
    let (owned_args, version) = (OwnedArgs::copy(args), cx.reply.version());
    let finish = move |server: &Server, answers: Result<Vec<Vec<u8>>, CommandError>| {
        let mut out = Vec::new();
        let result = answers.and_then(|answers| {
            let reply = &mut Reply::new(&mut out, version);
            search.finish(server, &owned_args.view(), &answers, ReadMode::OffWorker, reply)
        });
        let reply = vec![SharedBytes::from(out)];
        completion.complete_with(server, Outcome { result, reply, ticks: 0 });
    };
    if asks_others {
        // The other nodes do not know the name if `rename-command` has changed it.
        let names = [TS_SHARDQUERY.name, call.spec.name].map(str::as_bytes);
        let command = OwnedArgs::from_slices(names.into_iter().chain(args.from(1).iter()));
        ask_other_primaries(server, cx.db, &command.view(), move |server, answers| {
            spawn_on_pool(server, pool, move |server| finish(server, answers));
        });
    } else {
        spawn_on_pool(server, pool, move |server| finish(server, Ok(Vec::new())));
    }
    Err(WaitReason::Completion.into())
}

impl Search {
    fn run(
        cx: &mut ManualCx<'_>,
        call: Call,
        request: &LabelQuery<'_>,
    ) -> Result<Self, CommandError> {
        let server = cx.server;
        let find = |ks: &mut Keyspace<'_>| {
            let slots = server.served_slots();
            let is_served = |slot| slots.as_ref().is_none_or(|slots| slots.contains(slot));
            let matches = Matches::find(ks, request, is_served);
            // The cluster bus can take a slot away during the search, which hides its keys.
            let after = server.served_slots().unwrap_or_default();
            (matches, slots.map(|slots| slots.difference(&slots.difference(&after))))
        };
        let (matches, slots) =
            match cx.with_unlocked_keys(|ks| (!ks.has_locked_series()).then(|| find(ks)))? {
                Some(found) => found,
                None => cx.with_barrier(find)?,
            };
        let (db, user, reply_bytes_max) = (cx.db, cx.user.clone(), cx.reply_bytes_max);
        Ok(Self { call, db, user, matches: matches?, slots, reply_bytes_max })
    }

    /// Evaluates the query and writes the reply. `answers` are those of the other nodes.
    fn finish(
        mut self,
        server: &Server,
        args: &Args<'_>,
        answers: &[Vec<u8>],
        mode: ReadMode,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let request = self.call.parse(args)?;
        let mut rows =
            std::mem::take(&mut self.matches).evaluate(&request, &server.engine.store, mode)?;
        if let Some(slots) = self.slots.take() {
            rows.retain(|row| slots.contains(key_slot(&row.key)));
            let mut part = Part { slots, rows };
            if self.call.is_for_node {
                self.check_permissions(server, args, &mut part.rows)?;
                reply.bulk(&part.encode());
                return Ok(());
            }
            rows = part.merge(answers)?;
        }
        self.check_permissions(server, args, &mut rows)?;
        request.write_reply(reply, rows, reply.len().saturating_add(self.reply_bytes_max));
        Ok(())
    }

    /// Fails unless the user may run the query's command on every matching key. The dispatcher has
    /// not checked the command that `TS.SHARDQUERY` names. `TS.QUERYINDEX` and `TS.QUERYLABELS`
    /// omit the series that their client may not read instead.
    fn check_permissions(
        &self,
        server: &Server,
        args: &Args<'_>,
        rows: &mut Vec<Row>,
    ) -> CommandResult {
        let Call { spec, kind, is_for_node } = self.call;
        let is_unrestricted = self.user.as_ref().is_some_and(|account| account.is_unrestricted());
        if !is_for_node && is_unrestricted {
            return Ok(());
        } else if !is_for_node && kind == Kind::QueryIndex {
            let filter = server.key_filter(self.user.as_deref(), args);
            rows.retain(|row| filter.shows(self.db, &row.key));
            return Ok(());
        }
        let command = CommandTable::get().top_level().find(|it| it.spec.name == spec.name);
        let command = command.ok_or_else(|| error(format_args!("{} is disabled", spec.name)))?;
        let user = self.user.as_ref().map_or_else(User::deny_all, |account| account.user().clone());
        let args = args.from(usize::from(is_for_node));
        if kind == Kind::QueryLabels && !is_for_node {
            rows.retain(|row| {
                server.check_permission(&user, self.db, command, &args, [&*row.key]).is_ok()
            });
            return Ok(());
        }
        let keys = rows.iter().map(|row| &row.key[..]);
        server.check_permission(&user, self.db, command, &args, keys).map_err(|denial| {
            CommandError::NoPerm(match denial.reason {
                DenialReason::Key => "No permissions to read a key that matches the filter".into(),
                _ => denial.message(&user, spec.name),
            })
        })
    }
}

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&TS_MGET, &TS_MRANGE, &TS_MREVRANGE, &TS_QUERYINDEX, &TS_QUERYLABELS, &TS_SHARDQUERY];
