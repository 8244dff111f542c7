//! Connects the operation log to the AOF and the replicas.

use crate::persistence::{self, Persistence};
use crate::replication;
use crate::server::{LogSink, Server};

pub(super) struct AofAndReplicas;

impl LogSink for AofAndReplicas {
    fn write_aof(&self, server: &Server, offset: u64) -> bool {
        Persistence::of(server).aof.write_through(server, offset)
    }

    fn publish(&self, server: &Server) {
        replication::publish_log(server);
    }

    fn aof_lag_bytes(&self, server: &Server) -> u64 {
        persistence::aof_lag_bytes(server)
    }

    fn is_durable(&self, server: &Server, offset: u64) -> bool {
        Persistence::of(server).aof.is_durable(&server.engine.durable_offset, offset)
    }
}
