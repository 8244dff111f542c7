//! Queries in a cluster. The node that receives one is its coordinator, and sends `FT._SHARD` to
//! every other primary. Each answers for some slots and names them. A result is valid only if the
//! answers cover every slot exactly once. See `docs/internals/search.md`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tsubame_base::CompactSort;
use tsubame_base::protocol::{Args, OwnedArgs, Reply, RespVersion};
use tsubame_cluster::{NodeId, SLOTS, SlotSet};
use tsubame_search::{Corpus, CorpusNeed, Host, Name, Plan, Slots, View, wire};
use tsubame_storage::keyspace::key_slot;

use super::attempt::{self, Attempt, Handler};
use super::{
    READ, aggregate, error, hybrid, info, profile, query, spelling, sync, transaction_error,
};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Run, Stop};
use crate::dispatch::Pool;
use crate::migration::query_other_primaries;
use crate::server::Server;
use crate::server::search::{ClusterQuery, Index, QuerySettings, cover_all_slots};

/// A query is repeated for this long while slots move or definitions differ.
const RETRY_TIME: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(2);

/// The timeout of a query without a limit, for the connections to the other nodes.
const TIMEOUT_MAX: Duration = Duration::from_secs(86_400);

static SHARD: CommandSpec = CommandSpec {
    name: "ft._shard",
    summary: "Internal command with which a cluster node runs a search query on another one.",
    arity: Arity::AtLeast(4),
    flags: READ.flags.union(Flags::NOSCRIPT).union(Flags::NO_MULTI),
    args: &[Arg::string("request"), Arg::string("command"), Arg::string("arg").multiple()],
    tips: &["nondeterministic_output"],
    is_system: true,
    run: Run::Manual(|cx, args| attempt::run_with_pool(cx, args, shard, Pool::Search)),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&SHARD];

/// The commands that have parts, each with its least number of words.
const HANDLERS: [(&str, usize, Handler); 7] = [
    ("ft.aggregate", 3, aggregate::aggregate),
    ("ft.hybrid", 3, hybrid::hybrid),
    ("ft.info", 2, info::info),
    ("ft.profile", 3, profile::profile),
    ("ft.search", 3, query::search),
    ("ft.spellcheck", 3, spelling::spell_check),
    ("ft.tagvals", 3, info::tag_values),
];

/// What a node is for one query.
pub(super) enum Role {
    /// It is not in a cluster.
    Alone,
    Coordinator {
        retry_until: Option<Instant>,
    },
    Shard(Arc<ShardRequest>),
}

/// What the coordinator adds to the command of its client.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct ShardRequest {
    /// See [`Index::digest`].
    digest: u64,
    /// The settings of the coordinator.
    pub settings: QuerySettings,
    pub timeout_ms: u64,
    /// Asks for statistics, which need not be exact.
    is_survey: bool,
    /// The sum of the answers to a survey.
    corpus: Option<Name>,
    /// Asks for the contents of these documents, which an earlier answer has named.
    keys: Option<Vec<Name>>,
    /// Asks only for these slots, which other nodes are moving away, and without the keys that those
    /// nodes still had.
    incoming: Option<(Bits, Vec<Name>)>,
}

#[derive(Default, Serialize, Deserialize)]
struct Answer {
    /// The slots of which the node has all keys, or for `incoming` all that have arrived.
    slots: Bits,
    /// The slots that the node is moving away, and those of their keys that it has searched.
    outgoing: Option<(Bits, Vec<Name>)>,
    /// The IDs of the nodes to which it is moving slots key by key.
    targets: Vec<Name>,
    /// The ranges of slots that have been flushed since the index was last changed.
    flushed: Vec<(u16, u16)>,
    part: Name,
    /// The node has no index with this digest.
    is_outdated: bool,
    error: Option<String>,
}

/// Encoded as a bitmap, which takes less time than the ranges of a [`SlotSet`].
#[derive(Clone, Default, PartialEq)]
struct Bits(SlotSet);

impl Serialize for Bits {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(self.0.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Bits {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let bytes = <&[u8]>::deserialize(input)?.try_into().map_err(serde::de::Error::custom)?;
        Ok(Self(SlotSet::from_bytes(bytes)))
    }
}

/// `FT._SHARD request command index arg ...`
fn shard(attempt: &mut Attempt<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if !attempt.server.is_cluster() {
        return Err(CommandError::err("This instance has cluster support disabled"));
    }
    attempt.role = Role::Shard(wire::decode::<ShardRequest>(args.at(1))?.into());
    let mut out = Vec::new();
    run_part(attempt, &args.from(2), &mut Reply::new(&mut out, RespVersion::Resp2))?;
    reply.bulk(&out);
    Ok(())
}

/// Writes an encoded [`Answer`] without any framing.
fn run_part(attempt: &mut Attempt<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let found = HANDLERS.iter().find(|(name, len, _)| args.is(0, name) && args.len() >= *len);
    let (handler, request) = (found.ok_or(CommandError::Syntax)?.2, attempt.shard_request());
    attempt.timeout_ms = Some(request.timeout_ms);
    let digest = attempt.server.search.catalog().get(args.at(1)).map(|index| index.digest());
    let answer = match (digest == Some(request.digest)).then(|| handler(attempt, args, reply)) {
        None => {
            // The coordinator does not exchange entries if it is a replica, or this node has no slots.
            sync::start(attempt.server);
            Answer { is_outdated: true, ..Answer::default() }
        }
        Some(Err(error @ (CommandError::Raw(_) | CommandError::Conflict(_)))) => {
            Answer { error: Some(error.to_string()), ..Answer::default() }
        }
        Some(result) => return result,
    };
    reply.raw(&wire::encode(&answer));
    Ok(())
}

impl Attempt<'_> {
    /// Writes the part of this shard for a plan.
    pub(super) fn answer<P: Plan>(
        &mut self,
        (index, field_count): (&Arc<Index>, usize),
        plan: &mut P,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let (server, request) = (self.server, self.shard_request());
        let claim = request.claim(server);
        let view = self.view(index, field_count)?;
        let is_claim_valid = || request.is_survey || request.claim(server) == claim;
        if !is_claim_valid() {
            return Err(Stop::Conflict.into());
        }
        let (slots, outgoing) = claim.clone();
        self.accepts_changes |= request.keys.is_some();
        let answer = self.resume(|cx| {
            let (mut all, excluded) =
                (slots.clone(), request.incoming.as_ref().map(|it| &it.1[..]));
            all.insert_all(&outgoing);
            let view = match &request.keys {
                Some(keys) => view.only(keys, cx)?,
                None => view,
            };
            let view = view.restricted(&to_slots(&all), excluded.unwrap_or_default(), cx)?;
            let mut answer = Answer { slots: Bits(slots), ..Answer::new(server, index) };
            if request.is_survey {
                let part = plan.scored_query().map(|query| Corpus::measure(&view, query, cx));
                return Ok(Answer { part: part.transpose()?.unwrap_or_default().into(), ..answer });
            } else if !outgoing.is_empty() {
                let keys = view.clone().restricted(&to_slots(&outgoing), &[], cx)?;
                answer.outgoing = Some((Bits(outgoing), keys.keys().map(Name::from).collect()));
            }
            cx.corpus =
                request.corpus.as_deref().map(|it| Corpus::sum(&[it])).transpose()?.map(Arc::new);
            let run = if request.keys.is_some() { P::read_part } else { P::run_part };
            Ok(Answer { part: run(plan, view, cx)?.into(), ..answer })
        })?;
        // A key that is left out because it has just moved would not be asked for again.
        if self.has_changes && (answer.outgoing.is_some() || !is_claim_valid()) {
            return Err(Stop::Conflict.into());
        }
        reply.raw(&wire::encode(&answer));
        Ok(())
    }

    /// Returns the view without the documents that other shards answer for.
    pub(super) fn own_documents(&mut self, view: View) -> Result<View, CommandError> {
        let Some(map) = self.server.sharding().map(|cluster| cluster.map()) else {
            return Ok(view);
        };
        let mut slots = self.server.served_slots().unwrap_or_default();
        slots.insert_all(&map.migrating_slots());
        slots.insert_all(&map.importing_slots());
        self.resume(|cx| view.restricted(&to_slots(&slots), &[], cx))
    }

    /// Writes the part of this shard for [`Attempt::survey`].
    pub(super) fn answer_survey(&self, index: &Index, part: Vec<u8>, reply: &mut Reply<'_>) {
        reply.raw(&wire::encode(&Answer { part: part.into(), ..Answer::new(self.server, index) }));
    }

    /// Returns the statistics of each shard.
    pub(super) fn survey(
        &mut self,
        (index, args): (&Arc<Index>, &Args<'_>),
    ) -> Result<Vec<Name>, CommandError> {
        let request = ShardRequest { is_survey: true, ..self.new_request(index) };
        let mut answers = self.broadcast(request.clone(), &[], args)?;
        if let targets @ [_, ..] = &targets_of(&answers)[..] {
            answers = self.broadcast(request, targets, args)?;
        }
        Ok(answers.into_iter().map(|answer| answer.part).collect())
    }

    /// Returns parts that cover every document exactly once, in an order that is the same on all
    /// nodes.
    pub(super) fn gather(
        &mut self,
        (index, args): (&Arc<Index>, &Args<'_>),
        need: CorpusNeed,
    ) -> Result<Vec<Name>, CommandError> {
        // An alias may move while a cursor is open.
        let words = [args.at(0), &index.name].into_iter().chain(args.iter().skip(2));
        let query = ClusterQuery { args: OwnedArgs::from_slices(words), settings: self.settings() };
        (self.source, self.cluster_query) = (Some((index.clone(), None)), Some(query.into()));
        let corpus = match need {
            CorpusNeed::None => None,
            CorpusNeed::Any => Some(Corpus::uniform()),
            CorpusNeed::Measured => {
                let parts = self.survey((index, args))?;
                Some(Corpus::sum(&Vec::from_iter(
                    parts.iter().map(|it| &**it).filter(|it| !it.is_empty()),
                ))?)
            }
        };
        let corpus = corpus.map(|corpus| corpus.encode().into());
        self.ask_all_slots(ShardRequest { corpus, ..self.new_request(index) }, args)
    }

    /// Implements [`Host::look_up`], after [`Attempt::gather`].
    pub(super) fn gather_documents(&mut self, keys: Vec<Name>) -> Result<Vec<Name>, CommandError> {
        let found = self.source.clone().zip(self.cluster_query.clone());
        let ((index, _), query) = found.expect("the keys have been gathered");
        self.role = Role::Coordinator { retry_until: None };
        loop {
            let (keys, settings) = (Some(keys.clone()), query.settings);
            let request = ShardRequest { keys, settings, ..self.new_request(&index) };
            // A cursor cannot start again.
            match self.ask_all_slots(request, &query.args.view()) {
                Err(CommandError::Stop(Stop::Conflict)) => {}
                result => return result,
            }
        }
    }

    fn ask_all_slots(
        &mut self,
        mut request: ShardRequest,
        args: &Args<'_>,
    ) -> Result<Vec<Name>, CommandError> {
        let mut answers = self.broadcast(request.clone(), &[], args)?;
        let (mut outgoing, mut keys) = (Vec::new(), Vec::new());
        for (slots, searched) in answers.iter_mut().filter_map(|answer| answer.outgoing.take()) {
            outgoing.push(slots.0);
            keys.extend(searched);
        }
        let complete = answers.iter().map(|answer| &answer.slots.0);
        if disjoint_union(complete.chain(&outgoing)).is_none_or(|all| all.len() != SLOTS) {
            return Err(self.retry());
        }
        // Keys move in one direction, so the targets are asked after the sources.
        if let Some(moving) = disjoint_union(outgoing.iter()).filter(|slots| !slots.is_empty()) {
            request.incoming = Some((Bits(moving.clone()), keys));
            let targets = self.broadcast(request, &targets_of(&answers), args)?;
            if disjoint_union(targets.iter().map(|answer| &answer.slots.0)) != Some(moving) {
                return Err(self.retry());
            }
            answers.extend(targets);
        }
        answers.retain(|answer| !answer.part.is_empty());
        answers.compact_sort_by_key(|answer| answer.slots.0.iter().next());
        Ok(answers.into_iter().map(|answer| answer.part).collect())
    }

    /// Returns the request of the coordinator on a shard.
    fn shard_request(&self) -> Arc<ShardRequest> {
        let Role::Shard(request) = &self.role else { unreachable!("only a shard has a request") };
        request.clone()
    }

    fn new_request(&self, index: &Index) -> ShardRequest {
        let timeout_ms = self.timeout().min(TIMEOUT_MAX).as_millis() as u64;
        ShardRequest {
            digest: index.digest(),
            settings: self.settings(),
            timeout_ms,
            ..ShardRequest::default()
        }
    }

    /// Runs a command on all owners of slots, and on the nodes in `also`. Fails unless they all succeed.
    fn broadcast(
        &mut self,
        request: ShardRequest,
        also: &[NodeId],
        args: &Args<'_>,
    ) -> Result<Vec<Answer>, CommandError> {
        let (server, cluster) = (self.server, self.server.sharding().expect("this is a cluster"));
        let map = cluster.map();
        if self.is_transaction() {
            return Err(transaction_error());
        } else if !map.is_ok() {
            return Err(CommandError::ClusterDown("The cluster is down"));
        }
        // The other nodes do not know the name if `rename-command` has changed it.
        let name = server.commands.resolve(args).map_or(args.at(0), |it| it.spec.name.as_bytes());
        let encoded = wire::encode(&request);
        let start = [SHARD.name.as_bytes(), &encoded, name];
        let command = OwnedArgs::from_slices(start.into_iter().chain(args.from(1).iter()));
        let time_limit = Duration::from_millis(request.timeout_ms) + RETRY_TIME;
        let others = query_other_primaries(server, also, &command.view(), time_limit);
        let own = map.is_primary().then(|| {
            self.for_own_part(request).repeat(run_part, &command.view().from(2), RespVersion::Resp2)
        });
        let (own, mut status) = (own.transpose()?, Ok(()));
        // A node that has failed may never answer.
        let has_same_primaries = || {
            let current = cluster.map();
            current.version == map.version
                || current.is_ok()
                    && current.other_owners(also, false) == map.other_owners(also, false)
        };
        let others = others.wait_while(|| {
            status = self.poll();
            status.is_ok() && has_same_primaries()
        });
        status.map_err(|error| self.convert(error))?;
        let Some(others) = others.transpose()? else { return Err(self.retry()) };
        let answers = own.iter().chain(&others).map(|bytes| wire::decode::<Answer>(bytes));
        let answers = answers.collect::<Result<Vec<_>, _>>()?;
        let flushed = Vec::from_iter(answers.iter().flat_map(|it| it.flushed.iter().copied()));
        if cover_all_slots(flushed) || answers.iter().any(|answer| answer.is_outdated) {
            self.sync()?;
            return Err(self.retry());
        }
        answers
            .iter()
            .find_map(|answer| answer.error.clone())
            .map_or(Ok(answers), |it| Err(error(it)))
    }

    fn retry(&mut self) -> CommandError {
        self.retry_or("TRYAGAIN A query needs all slots, but some are moving or not served")
    }

    /// Returns the reason to start the command again, or after some time an error.
    pub(super) fn retry_or(&mut self, message: &str) -> CommandError {
        if let Role::Coordinator { retry_until } = &mut self.role
            && Instant::now() < *retry_until.get_or_insert_with(|| Instant::now() + RETRY_TIME)
        {
            std::thread::sleep(RETRY_DELAY);
            return self
                .poll()
                .map_or_else(|error| self.convert(error), |()| Stop::Conflict.into());
        }
        error(message)
    }
}

impl ShardRequest {
    /// Returns the values of [`Answer::slots`] and of the slots in [`Answer::outgoing`].
    fn claim(&self, server: &Server) -> (SlotSet, SlotSet) {
        let (map, mut slots) = (
            server.sharding().expect("this is a cluster").map(),
            server.served_slots().unwrap_or_default(),
        );
        if self.is_survey || self.incoming.is_some() {
            slots.insert_all(&map.importing_slots());
        }
        let Some((wanted, _)) = &self.incoming else { return (slots, map.migrating_slots()) };
        (slots.difference(&slots.difference(&wanted.0)), SlotSet::new())
    }
}

impl Answer {
    fn new(server: &Server, index: &Index) -> Self {
        let targets = server.sharding().expect("this is a cluster").map().migration_targets();
        Self {
            targets: targets.iter().map(|id| id.as_bytes()[..].into()).collect(),
            flushed: server.search.catalog().flushed_ranges(index),
            ..Self::default()
        }
    }
}

fn targets_of(answers: &[Answer]) -> Vec<NodeId> {
    answers.iter().flat_map(|it| &it.targets).filter_map(|id| NodeId::parse(id)).collect()
}

fn to_slots(set: &SlotSet) -> Slots {
    Slots::new(set.as_bytes(), key_slot)
}

/// Returns `None` if a slot is in two of the sets.
pub(super) fn disjoint_union<'a>(sets: impl Iterator<Item = &'a SlotSet>) -> Option<SlotSet> {
    let (mut all, mut count) = (SlotSet::new(), 0);
    for set in sets {
        all.insert_all(set);
        count += usize::from(set.len());
    }
    (count == usize::from(all.len())).then_some(all)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use serde::de::DeserializeOwned;
    use tsubame_search::NodeProfile;

    use super::*;

    fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> T {
        let value = wire::decode(bytes).unwrap();
        assert_eq!(wire::encode(&value), bytes);
        value
    }

    /// See `tests/data/formats/README.md`.
    #[test]
    fn every_command_has_a_recorded_answer_that_decodes() {
        let mut missing = BTreeSet::from(HANDLERS.map(|it| it.0));
        let versions = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/formats"));
        let dirs =
            versions.unwrap().flat_map(|it| it.unwrap().path().join("search/queries").read_dir());
        for file in dirs.flatten().map(Result::unwrap) {
            let name = file.file_name().into_string().unwrap();
            let Some((_, command)) = name.strip_suffix(".answer").and_then(|it| it.split_once('-'))
            else {
                continue;
            };
            let answer: Answer = round_trip(&fs::read(file.path()).unwrap());
            assert!(answer.error.is_none() && !answer.is_outdated, "{name}");
            match command {
                "info" => _ = round_trip::<info::Status>(&answer.part),
                "profile" => _ = round_trip::<Vec<NodeProfile>>(&answer.part),
                _ => {}
            }
            missing.remove(format!("ft.{command}").as_str());
        }
        assert!(missing.is_empty(), "add these to scripts/format-fixtures: {missing:?}");
    }
}
