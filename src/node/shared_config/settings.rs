//! Shared settings. An entry has the primary name of a directive, and its value in `CONFIG GET`.

use tsubame_base::protocol::escape_arg;
use tsubame_config::{Config, SetContext, shareable_name};
use tsubame_consensus::{Blob, Entries, SharedConfig};

use crate::node::cluster::apply_cluster_settings;
use crate::server::Server;

/// Returns the entry for a name from [`shareable_name`].
pub fn encode(config: &Config, name: &str) -> (Blob, Blob) {
    (Blob::new(name), Blob::new(config.show(name).expect("the directive exists")))
}

/// Returns a separate configuration with the entries, and the names of those that are valid.
pub fn decode(entries: &Entries) -> (Config, Vec<&'static str>) {
    let config = Config::default();
    let set = |(name, value): (&Blob, &Blob)| {
        let is_set = |_: &&str| config.set(&[(name, value)], SetContext::default()).is_ok();
        let valid = shareable_name(name).filter(is_set);
        if valid.is_none() {
            tracing::warn!("The shared setting '{}' is invalid on this node", escape_arg(name));
        }
        valid
    };
    let names = entries.iter().filter_map(set).collect();
    (config, names)
}

pub(super) struct SharedSettings {
    values: Vec<(&'static str, Blob)>,
    pub(super) is_complete: bool,
}

impl SharedSettings {
    pub(super) fn decode(entries: &Entries) -> Self {
        let (config, names) = decode(entries);
        let values = names.iter().map(|name| (*name, encode(&config, name).1)).collect();
        Self { values, is_complete: names.len() == entries.len() }
    }

    pub(super) fn is_in_effect(&self, server: &Server) -> bool {
        self.differences(server).next().is_none()
    }

    /// Sets the values that `latest` still shares. No command may be running.
    pub(super) fn apply(&self, server: &Server, latest: &SharedConfig) {
        for (name, value) in self.differences(server).filter(|(name, _)| latest.has_setting(name)) {
            match server.config.set(&[(name.as_bytes(), value)], SetContext::default()) {
                Ok(()) => {
                    tracing::info!("Applied the shared setting {name}: {}", escape_arg(value))
                }
                Err(error) => tracing::warn!("Could not apply a shared setting: {error}"),
            }
        }
        apply_cluster_settings(server);
        server.interrupt_removed_feeds();
    }

    fn differences(&self, server: &Server) -> impl Iterator<Item = &(&'static str, Blob)> {
        self.values
            .iter()
            .filter(|(name, value)| server.config.show(name).as_deref() != Some(value))
    }
}
