//! Applies `CONFIG SET` of ports, addresses and TLS settings to the running server.

use std::sync::Arc;

use crate::server::Server;
use crate::session::Message;

/// The directives that affect the TLS configuration.
const TLS_DIRECTIVES: [&str; 19] = [
    "tls-auth-clients",
    "tls-ca-cert-dir",
    "tls-ca-cert-file",
    "tls-cert-file",
    "tls-ciphers",
    "tls-ciphersuites",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-client-key-file-pass",
    "tls-cluster",
    "tls-key-file",
    "tls-key-file-pass",
    "tls-port",
    "tls-prefer-server-ciphers",
    "tls-protocols",
    "tls-replication",
    "tls-session-cache-size",
    "tls-session-cache-timeout",
    "tls-session-caching",
];

/// Implements `tls-auto-reload-interval`. Called once a second. A separate thread reads the
/// files, so that clients do not wait for the disk.
pub fn reload_tls_if_due(server: &Arc<Server>) {
    if !server.network.tls.is_reload_due(&server.config) {
        return;
    }
    let server = server.clone();
    let thread = std::thread::Builder::new().name("tls-reload".into());
    if let Err(error) = thread.spawn(move || server.network.tls.reload(&server.config)) {
        tracing::warn!("Failed to start the TLS reload thread: {error}");
    }
}

/// Registers the hooks that reconfigure TLS and rebind the listeners when their directives change.
pub fn register_config_hooks(server: &Arc<Server>) {
    // Register this hook first: TLS must be configured before a TLS port is opened.
    let weak_server = Arc::downgrade(server);
    server.config.on_change(&TLS_DIRECTIVES, move |config| {
        let Some(server) = weak_server.upgrade() else { return Ok(()) };
        server.network.tls.configure(config).map_err(|error| {
            tracing::warn!("{error}");
            "Unable to update TLS configuration. Check server logs.".to_owned()
        })
    });
    for (names, message) in [
        (["port"], "Unable to listen on this port. Check server logs."),
        (["tls-port"], "Unable to listen on this port. Check server logs."),
        (["bind"], "Failed to bind to specified addresses."),
    ] {
        // The server owns the configuration, so a strong reference would form a cycle.
        let weak_server = Arc::downgrade(server);
        server.config.on_change(&names, move |config| {
            let Some(server) = weak_server.upgrade() else { return Ok(()) };
            server.network.listeners.rebind(config).map_err(|error| {
                tracing::warn!("Warning: {error}");
                message.to_owned()
            })?;
            (0..server.worker_count()).for_each(|worker| server.post(worker, Message::Rebind));
            Ok(())
        });
    }
}
