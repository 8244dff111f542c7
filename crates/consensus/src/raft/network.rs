//! Sends the messages of `openraft` as RPC requests.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{EmptyNode, EntryPayload, RaftNetworkFactory, RaftNetworkV2};
use serde::{Deserialize, Serialize};

use super::Types;
use super::store::Machine;
use crate::message::{Payload, Request};
use crate::metadata::{Member, Metadata};
use crate::rpc::Transport;

/// Includes an fsync on the receiver.
pub(super) const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    Append(AppendEntriesRequest<Types>),
    PreVote(VoteRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, Box<Machine>),
    TransferLeader(TransferLeaderRequest<Types>),
}

impl RaftRequest {
    /// Returns the leader or the candidate.
    pub(crate) fn sender(&self) -> Member {
        let vote = match self {
            Self::Append(request) => &request.vote,
            Self::PreVote(request) | Self::Vote(request) => &request.vote,
            Self::Snapshot(vote, _) => vote,
            Self::TransferLeader(request) => request.from_leader(),
        };
        vote.leader_id.node_id
    }
}

impl Payload for RaftRequest {
    fn needs_authentication(&self) -> bool {
        match self {
            Self::Append(request) => request.entries.iter().any(|entry| match &entry.payload {
                EntryPayload::Normal(change) => change.needs_authentication(),
                _ => false,
            }),
            Self::Snapshot(_, machine) => {
                machine.metadata.iter().any(Metadata::needs_authentication)
            }
            Self::PreVote(_) | Self::Vote(_) | Self::TransferLeader(_) => false,
        }
    }
}

impl Payload for StreamAppendResult<Types> {}
impl Payload for SnapshotResponse<Types> {}
impl Payload for TransferLeaderResponse<Types> {}
impl Payload for VoteResponse<Types> {}

#[derive(Clone)]
pub(super) struct Network {
    pub(super) transport: Arc<Transport>,
    pub(super) timeout: Duration,
}

pub(super) struct Client {
    network: Network,
    target: Member,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: Member, _: &EmptyNode) -> Client {
        Client { network: self.clone(), target }
    }
}

impl Client {
    async fn call<T: Payload>(&self, request: RaftRequest) -> Result<T, Unreachable<Types>> {
        let request = Request::Raft(self.target.incarnation, Box::new(request));
        let Network { transport, timeout } = &self.network;
        let response = transport.call(self.target.node, &request, *timeout).await;
        response.map_err(|error| Unreachable::new(&error))
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Option<Metadata>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let result: StreamAppendResult<Types> = self.call(RaftRequest::Append(request)).await?;
        Ok(result.map_err(Into::into))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftRequest::PreVote(request)).await?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftRequest::Vote(request)).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Option<Metadata>>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let machine = Machine { meta: snapshot.meta, metadata: snapshot.snapshot };
        Ok(self.call(RaftRequest::Snapshot(vote, Box::new(machine))).await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Ok(self.call(RaftRequest::TransferLeader(request)).await?)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_INTERVAL)))
    }
}
