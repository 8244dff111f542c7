//! Derives the authentication policy of the cluster bus from the configuration and the users.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tsubame_cluster::bus::{AuthPolicy, PasswordKey, PolicyWatch};
use tsubame_cluster::state::{Admission, Cluster};
use tsubame_config::Config;

use super::passwords::{self, KeyRing};
use crate::server::Server;
use crate::server::member_auth::{MemberAuth, secret_policy};

/// A shorter secret can be guessed offline from recorded bus traffic.
const SECRET_BYTES_ADVISED: usize = 16;

/// How often a node with retired keys checks whether the other nodes still need them.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns a watch channel with the current policy, and starts the thread that derives new keys.
pub(in crate::node) fn watch_policy(server: &Arc<Server>) -> io::Result<PolicyWatch> {
    let sources = Arc::new(Mutex::new(Sources::default()));
    sources.lock().read_config(&server.config);
    update(server, &sources);
    warn_if_weak(server);
    let (weak_server, shared) = (Arc::downgrade(server), sources.clone());
    let thread = std::thread::Builder::new().name("bus-keys".into());
    let thread = thread.spawn(move || follow_users(&weak_server, &shared))?.thread().clone();
    server.users.watch(thread.clone());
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
        if has_shared && !secret_policy(config).is_required() {
            return Err(
                "a cluster that has shared its configuration needs an authenticated bus".into()
            );
        }
        let mut sources = sources.lock();
        sources.read_config(config);
        sources.read_users(&server);
        sources.publish(&server);
        thread.unpark();
        warn_if_weak(&server);
        Ok(())
    });
    Ok(MemberAuth::of(server).policy.subscribe())
}

/// Returns the fields of `CLUSTER INFO` about the bus. A node without a password has none.
pub fn info(server: &Server, cluster: &Cluster) -> String {
    let Some(protection) = protection(server, cluster) else { return String::new() };
    let mut text = format!("cluster_bus_protection:{protection}\r\n");
    let is_tls = cluster.settings().tls_cluster;
    let refused = cluster.refused_nodes();
    let refused = refused.map(|it| format!("{}:{}@{}", it.ip, it.data_port(is_tls), it.bus_port));
    let refused = Vec::from_iter(refused).join(",");
    if !refused.is_empty() {
        text += &format!("cluster_bus_refused_nodes:{refused}\r\n");
    }
    text
}

/// Returns what keeps strangers off the bus. Returns `None` if a client could add a node without a
/// login anyway.
pub fn protection(server: &Server, cluster: &Cluster) -> Option<&'static str> {
    let policy = MemberAuth::of(server).current();
    let needs_password = policy.admission().needs_password;
    Some(match () {
        () if !needs_password && server.users.allows_anonymous() => return None,
        () if policy.is_required() => "secret",
        () if needs_password && !cluster.has_unproven_member() => "password",
        () if server.config.tls_cluster.get() => "tls",
        () if needs_password => "partial",
        () => "none",
    })
}

/// What the policy is made of.
#[derive(Default)]
struct Sources {
    secrets: [Vec<u8>; 2],
    is_required: bool,
    keys: KeyRing,
    /// See [`MemberAuth::has_restricted_keys`].
    is_restricted: bool,
    /// See [`Admission::generation`].
    generation: u64,
}

impl Sources {
    fn read_config(&mut self, config: &Config) {
        let secrets = [&config.cluster_bus_secret, &config.cluster_bus_previous_secret];
        self.secrets = secrets.map(|secret| secret.get().to_vec());
        self.is_required = config.cluster_bus_auth_required.get();
        self.generation += 1;
    }

    /// A required secret replaces the passwords.
    fn read_users(&mut self, server: &Server) {
        let has_restricted_keys = &MemberAuth::of(server).has_restricted_keys;
        if self.secret_policy().is_required() {
            self.keys = KeyRing::default();
            self.is_restricted = false;
        } else {
            let (hashes, is_restricted) = passwords::choose(&server.users);
            self.generation += u64::from(self.keys.set_passwords(hashes));
            // The keys of restricted users may still be among the retired ones.
            let has_retired = self.keys.retired().next().is_some();
            self.is_restricted = is_restricted || self.is_restricted && has_retired;
        }
        has_restricted_keys.store(self.is_restricted, Ordering::Relaxed);
    }

    fn secret_policy(&self) -> AuthPolicy {
        AuthPolicy::new([&self.secrets[0], &self.secrets[1]], self.is_required)
    }

    fn publish(&self, server: &Server) {
        let Self { keys, generation, .. } = self;
        let needs_password = self.is_required && keys.has_passwords();
        let admission = Admission { needs_password, generation: *generation };
        let policy = self.secret_policy().with_passwords(keys.current(), keys.retired(), admission);
        MemberAuth::of(server).policy.send_replace(Arc::new(policy));
    }
}

/// Runs until the server is dropped. A change of the users or of the settings unparks it.
fn follow_users(server: &Weak<Server>, sources: &Mutex<Sources>) {
    while let Some(server) = server.upgrade() {
        update(&server, sources);
        let is_rotating = !finish_rotation(&server, sources);
        drop(server);
        match is_rotating {
            true => std::thread::park_timeout(ROTATION_CHECK_INTERVAL),
            false => std::thread::park(),
        }
    }
}

/// Applies a change of the passwords at once, and then derives the new keys.
fn update(server: &Server, sources: &Mutex<Sources>) {
    loop {
        let mut locked = sources.lock();
        locked.read_users(server);
        locked.publish(server);
        let Some(hash) = locked.keys.missing() else { return };
        // `CONFIG SET` takes the lock on a worker.
        drop(locked);
        let key = PasswordKey::derive(&hash);
        let mut locked = sources.lock();
        locked.keys.insert(&hash, key);
        locked.generation += 1;
    }
}

/// Drops the retired keys unless a member needs them. Returns `true` if none is left.
fn finish_rotation(server: &Server, sources: &Mutex<Sources>) -> bool {
    let generation = match &*sources.lock() {
        sources if sources.keys.retired().next().is_none() => return true,
        sources => sources.generation,
    };
    let is_confirmed = server.cluster().is_some_and(|handle| {
        handle.with_deferred_save(|cluster, now| cluster.confirm_keys(now, generation))
    });
    let mut sources = sources.lock();
    if !is_confirmed || sources.generation != generation || sources.keys.missing().is_some() {
        return false;
    }
    sources.keys.drop_retired();
    sources.read_users(server);
    sources.publish(server);
    tracing::info!("The cluster bus no longer accepts the removed passwords");
    true
}

fn warn_if_weak(server: &Server) {
    let config = &server.config;
    if (1..SECRET_BYTES_ADVISED).contains(&config.cluster_bus_secret.get().len()) {
        tracing::warn!(
            "cluster-bus-secret is shorter than {SECRET_BYTES_ADVISED} bytes. Use a long random \
             value, such as the output of `openssl rand -hex 24`."
        );
    }
    let policy = MemberAuth::of(server).current();
    if policy.is_required() || policy.admission().needs_password || config.tls_cluster.get() {
        return;
    }
    let has_passwords = !server.users.allows_anonymous()
        || server.users.all().iter().any(|user| user.passwords().len() > 0);
    if secret_policy(config).is_enabled() {
        tracing::warn!(
            "WARNING: The cluster bus accepts unauthenticated connections. Set \
             cluster-bus-auth-required to yes once every node has cluster-bus-secret."
        );
    } else if has_passwords {
        tracing::warn!(
            "WARNING: Passwords are set, but the cluster bus accepts unauthenticated connections. \
             Any host that can reach the bus port can take over slots and delete their keys. Give \
             the default user a password, and keep cluster-bus-auth-required yes."
        );
    }
}
