//! Adjusts the open files limit to `maxclients`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tsubame_config::Config;

/// File descriptors reserved for listeners, logs, snapshots and links to other nodes.
const RESERVED_FDS: u64 = 32;

/// Further descriptors for a cluster node, so that clients do not use up those of its links.
const CLUSTER_FDS: u64 = 8192;

/// Raises the open files limit to what `maxclients` needs. If that fails, lowers `maxclients` and
/// logs a warning. Returns an error if the limit leaves no descriptors for clients.
pub fn adjust_open_files(config: &Config) -> Result<(), String> {
    fit_maxclients(config)?;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // The Sentinel port of a replication group has a limit of its own.
    let ports = if config.is_group() { 2 } else { 1 };
    let wanted = ports * config.maxclients.get() as u64 + CLUSTER_FDS;
    if config.has_cluster_bus() && current.is_some_and(|soft| soft < wanted) {
        // The node works without them.
        _ = set_open_files_limit(maximum.map_or(wanted, |hard| hard.min(wanted)));
    }
    Ok(())
}

fn fit_maxclients(config: &Config) -> Result<(), String> {
    let wanted_clients = config.maxclients.get() as u64;
    let wanted = wanted_clients + RESERVED_FDS;
    let old = getrlimit(Resource::Nofile);
    let old_soft = old.current.unwrap_or(u64::MAX);
    if old_soft >= wanted {
        return Ok(());
    }
    let Err(error) = set_open_files_limit(wanted) else {
        tracing::info!(
            "Increased maximum number of open files to {wanted} (it was originally set to \
             {old_soft})."
        );
        return Ok(());
    };
    // Without privileges, the soft limit can be raised only to the hard limit.
    let hard = old.maximum.unwrap_or(old_soft);
    let granted =
        if hard > old_soft && set_open_files_limit(hard).is_ok() { hard } else { old_soft };
    if granted <= RESERVED_FDS {
        return Err(format!(
            "Your current 'ulimit -n' of {granted} is not enough for the server to start. Please \
             increase your open file limit to at least {wanted}. Exiting."
        ));
    }
    let clients = granted - RESERVED_FDS;
    config.maxclients.store(clients as i64);
    tracing::warn!(
        "You requested maxclients of {wanted_clients} requiring at least {wanted} max file \
         descriptors."
    );
    tracing::warn!(
        "Server can't set maximum open files to {wanted} because of OS error: {}.",
        error
    );
    tracing::warn!(
        "Current maximum open files is {granted}. maxclients has been reduced to {clients} to \
         compensate for low ulimit. If you need higher maxclients increase 'ulimit -n'."
    );
    Ok(())
}

fn set_open_files_limit(files: u64) -> Result<(), String> {
    let old = getrlimit(Resource::Nofile);
    let maximum = old.maximum.map(|hard| hard.max(files));
    let limit = Rlimit { current: Some(files), maximum };
    setrlimit(Resource::Nofile, limit).map_err(|error| tsubame_base::sys::error_text(&error.into()))
}

/// Registers a hook that makes `CONFIG SET maxclients` fail if the open files limit cannot be
/// raised enough.
pub fn watch_maxclients(config: &Config) {
    config.on_change(&["maxclients"], |config| {
        let wanted = config.maxclients.get();
        adjust_open_files(config)?;
        let possible = config.maxclients.get();
        if possible != wanted {
            return Err(format!(
                "The operating system is not able to handle the specified number of clients, try \
                 with {possible}"
            ));
        }
        Ok(())
    });
}

#[cfg(test)]
mod tests {
    use tsubame_config::SetContext;

    use super::*;

    #[test]
    fn maxclients_is_bounded_by_the_open_files_limit() {
        let config = Config::default();
        watch_maxclients(&config);
        let pair: (&[u8], &[u8]) = (b"maxclients", b"4000000000");
        let Err(error) = config.set(&[pair], SetContext::default()) else {
            return; // This system really allows four billion files.
        };
        assert!(error.to_string().contains("try with "), "{error}");
        assert_eq!(config.maxclients.get(), 10_000);
    }
}
