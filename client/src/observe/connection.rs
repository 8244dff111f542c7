//! Reports opened, failed and closed connections to the metrics.

use crate::addr::NodeAddr;
use crate::builder::Config;

impl ConnectionGuard {
    /// Reports the connection as closed by dropping the guard.
    pub(crate) fn close(self) {}
}

#[cfg(not(feature = "metrics"))]
mod counted {
    use super::*;

    /// A connection attempt. Does nothing without the `metrics` feature.
    pub(crate) struct ConnectAttempt;

    /// An open connection. Does nothing without the `metrics` feature.
    #[derive(Debug)]
    pub(crate) struct ConnectionGuard;

    impl ConnectAttempt {
        pub(crate) fn start(_: &NodeAddr, _: &Config) -> Self {
            Self
        }

        pub(crate) fn succeed(self) -> ConnectionGuard {
            ConnectionGuard
        }
    }
}

#[cfg(feature = "metrics")]
mod counted {
    use tokio::time::Instant;

    use super::super::{ConnectionEvent, Observers};
    use super::*;

    /// A connection attempt. Dropping it without calling `succeed` reports a failure.
    pub(crate) struct ConnectAttempt {
        observers: Observers,
        node: NodeAddr,
        started_at: Instant,
    }

    /// An open connection. Dropping it reports the connection as closed.
    #[derive(Debug)]
    pub(crate) struct ConnectionGuard {
        observers: Observers,
        node: NodeAddr,
        opened_at: Instant,
    }

    impl ConnectAttempt {
        pub(crate) fn start(node: &NodeAddr, config: &Config) -> Self {
            Self {
                observers: config.observers.clone(),
                node: node.clone(),
                started_at: Instant::now(),
            }
        }

        pub(crate) fn succeed(mut self) -> ConnectionGuard {
            let observers = std::mem::take(&mut self.observers);
            if let Some(metrics) = &observers.metrics {
                let took = self.started_at.elapsed();
                metrics.connection_opened(&ConnectionEvent { node: &self.node, took });
            }
            ConnectionGuard { observers, node: self.node.clone(), opened_at: Instant::now() }
        }
    }

    impl Drop for ConnectAttempt {
        fn drop(&mut self) {
            if let Some(metrics) = &self.observers.metrics {
                let took = self.started_at.elapsed();
                metrics.connection_failed(&ConnectionEvent { node: &self.node, took });
            }
        }
    }

    impl Drop for ConnectionGuard {
        fn drop(&mut self) {
            if let Some(metrics) = &self.observers.metrics {
                let took = self.opened_at.elapsed();
                metrics.connection_closed(&ConnectionEvent { node: &self.node, took });
            }
        }
    }
}

pub(crate) use counted::{ConnectAttempt, ConnectionGuard};
