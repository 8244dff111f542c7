//! Derives the authentication policy of the cluster bus from the configuration.

use std::sync::Arc;

use tokio::sync::watch;
use tsubame_cluster::bus::PolicyWatch;

use crate::server::Server;
use crate::server::member_auth::bus_policy;

/// A shorter secret can be guessed offline from recorded bus traffic.
const SECRET_BYTES_ADVISED: usize = 16;

/// Returns a watch channel with the current policy, which `CONFIG SET` updates.
pub(super) fn watch_policy(server: &Arc<Server>) -> PolicyWatch {
    let (sender, receiver) = watch::channel(Arc::new(bus_policy(&server.config)));
    warn_if_weak(server);
    let names = [
        "cluster-bus-auth-required",
        "cluster-bus-previous-secret",
        "cluster-bus-secret",
        "requirepass",
        "tls-cluster",
    ];
    let weak_server = Arc::downgrade(server);
    // A hook runs after all values of one CONFIG SET are stored, so the bus never sees half of a
    // rotation step.
    server.config.on_change(&names, move |config| {
        let Some(server) = weak_server.upgrade() else { return Ok(()) };
        let has_shared = server.consensus().is_some_and(|it| it.shared_config().has_been_used());
        if has_shared && !bus_policy(config).is_required() {
            return Err(
                "a cluster that has shared its configuration needs an authenticated bus".into()
            );
        }
        sender.send_replace(Arc::new(bus_policy(config)));
        warn_if_weak(&server);
        Ok(())
    });
    receiver
}

fn warn_if_weak(server: &Server) {
    let config = &server.config;
    if (1..SECRET_BYTES_ADVISED).contains(&config.cluster_bus_secret.get().len()) {
        tracing::warn!(
            "cluster-bus-secret is shorter than {SECRET_BYTES_ADVISED} bytes. Use a long random \
             value, such as the output of `openssl rand -hex 24`."
        );
    }
    let policy = bus_policy(config);
    if policy.is_required() || config.tls_cluster.get() {
        return;
    }
    let has_passwords = !server.users.allows_anonymous()
        || server.users.all().iter().any(|user| user.passwords().len() > 0);
    if policy.is_enabled() {
        tracing::warn!(
            "WARNING: The cluster bus accepts unauthenticated connections. Set \
             cluster-bus-auth-required to yes once every node has cluster-bus-secret."
        );
    } else if has_passwords {
        tracing::warn!(
            "WARNING: Passwords are set, but the cluster bus accepts unauthenticated connections. \
             Any host that can reach the bus port can take over slots and delete their keys. Set \
             cluster-bus-secret or tls-cluster on every node."
        );
    }
}
