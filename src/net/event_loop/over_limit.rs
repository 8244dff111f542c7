//! Admits replicas above `maxclients`. With strong consistency, a primary cannot serve the clients
//! that fill the limit until its replicas have connected.
//!
//! A connection above the limit becomes a *candidate*. It is admitted if its first request names a
//! node of the cluster, and otherwise gets the usual error. It must still authenticate.

use std::collections::VecDeque;

use tsubame_base::sys::monotonic_ms;
use tsubame_cluster::NodeId;

use super::EventLoop;
use super::accept::MAX_CLIENTS_ERROR;
use crate::server::Server;

/// The first request of a replica, up to its node ID.
const GREETING: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$19\r\nset-cluster-node-id\r\n$40\r\n";

/// The number of waiting, and of admitted, candidates of one worker. A new one replaces the oldest.
const CANDIDATES_MAX: usize = 32;

/// The number of connections by which replicas and candidates can exceed `maxclients`.
const EXCESS_MAX: usize = 512;

/// A candidate that has sent no request for this time is rejected.
const GREETING_TIMEOUT_MS: u64 = 1000;

/// An admitted connection is closed unless it has become a replica within this time.
const HANDSHAKE_TIMEOUT_MS: u64 = 3000;

/// The connections of a worker that are above the limit, oldest first.
#[derive(Default)]
pub(super) struct Candidates {
    waiting: VecDeque<Candidate>,
    admitted: VecDeque<Candidate>,
}

struct Candidate {
    token: usize,
    client: u64,
    deadline_ms: u64,
}

/// Returns `true` if a connection above `maxclients` becomes a candidate.
pub(super) fn has_room_for_candidate(server: &Server) -> bool {
    server.strong().is_some()
        && server.clients.len() < server.config.maxclients.get() as usize + EXCESS_MAX
}

/// Returns the length of each list of [`Candidates`]. Together they take half of the excess.
fn candidates_max(server: &Server) -> usize {
    (EXCESS_MAX / 4 / server.worker_count()).clamp(1, CANDIDATES_MAX)
}

impl EventLoop {
    /// Keeps a new connection in its handshake until it has sent a request.
    pub(super) fn add_candidate(&mut self, token: usize) {
        let (client, deadline_ms) =
            (self.conns[token].client.id, monotonic_ms() + GREETING_TIMEOUT_MS);
        self.candidates.waiting.push_back(Candidate { token, client, deadline_ms });
        if self.candidates.waiting.len() > candidates_max(&self.executor.server) {
            self.reject_candidate(0);
        }
    }

    /// Returns `true` if a connection may leave its handshake. Closes a candidate that never may.
    pub(super) fn screen(&mut self, token: usize) -> bool {
        let conn = &self.conns[token];
        let Some(index) = self.candidates.waiting.iter().position(|it| it.client == conn.client.id)
        else {
            return true;
        };
        let (start, rest) = conn.query_buffer.split_at(conn.query_buffer.len().min(GREETING.len()));
        let is_known = |id: &[u8]| {
            let cluster = self.executor.server.cluster();
            cluster.is_some_and(|cluster| cluster.read(|it| it.lookup_node(id).is_ok()))
        };
        match rest.get(..NodeId::LEN) {
            None if GREETING.starts_with(start) => {}
            Some(id) if start == GREETING && is_known(id) => {
                let Candidates { waiting, admitted } = &mut self.candidates;
                let deadline_ms = monotonic_ms() + HANDSHAKE_TIMEOUT_MS;
                admitted.extend(waiting.remove(index).map(|it| Candidate { deadline_ms, ..it }));
                self.limit_admitted_candidates();
                return true;
            }
            _ => self.reject_candidate(index),
        }
        false
    }

    pub(super) fn reject_silent_candidates(&mut self) {
        let is_due = |it: &Candidate| it.deadline_ms <= monotonic_ms();
        while self.candidates.waiting.front().is_some_and(is_due) {
            self.reject_candidate(0);
        }
        while self.candidates.admitted.front().is_some_and(is_due) {
            self.candidates.admitted.pop_front().into_iter().for_each(|it| self.reject(it));
        }
    }

    /// Node IDs are public, so clients without a password must not crowd out a replica.
    fn limit_admitted_candidates(&mut self) {
        let (server, admitted) = (&self.executor.server, &mut self.candidates.admitted);
        if admitted.len() > candidates_max(server) {
            let is_expendable = |it: &Candidate| {
                let conn = self.conns.get(it.token).filter(|conn| conn.client.id == it.client);
                conn.is_none_or(|conn| server.is_unauthenticated(&conn.client))
            };
            // The last one has had no time to authenticate.
            let index = admitted.iter().take(admitted.len() - 1).position(is_expendable);
            admitted.remove(index.unwrap_or(0)).into_iter().for_each(|it| self.reject(it));
        }
    }

    fn reject_candidate(&mut self, index: usize) {
        self.candidates.waiting.remove(index).into_iter().for_each(|it| self.reject(it));
    }

    fn reject(&mut self, Candidate { token, client, .. }: Candidate) {
        // The connection may have closed, or moved to the replication thread.
        if let Some(conn) = self.conns.get_mut(token).filter(|conn| conn.client.id == client) {
            self.executor.stats.connections_rejected.add(1);
            // The connection is closed whether or not this succeeds.
            let _ = conn.send(MAX_CLIENTS_ERROR);
            self.close(token);
        }
    }
}
