//! The replication state of the server: its role, its primary, its replicas and the history of its
//! log. Commands and services read it here. The links that change it are in `crate::replication`.

mod control;
mod eligibility;
mod failover;
mod handshake;
mod history;
mod log;
mod position;
mod primary;
mod receipts;
mod replicas;
mod requests;
mod role;
mod settings;
mod state;

pub use eligibility::{Halt, PromotionBlocker};
pub use failover::{Failover, FailoverState};
pub(crate) use handshake::RdbFormats;
pub use handshake::{
    NATIVE_CAPA, NewReplica, RdbFilter, ReplicaHandshake, SyncRequest, TSUBAME_CAPA,
};
pub use history::{ReplHistory, ReplId};
pub use primary::{Link, LinkState, Primary};
pub(crate) use replicas::DisconnectedReader;
pub use replicas::{Replica, ReplicaState};
pub use requests::ReplicaGoal;
pub(crate) use requests::ServiceRequest;
pub(crate) use settings::REPLAY_SETTINGS;
pub use state::{Replication, ReplicationStats};
