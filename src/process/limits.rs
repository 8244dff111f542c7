//! Adjusts the open files limit to `maxclients`, or `maxclients` to that limit.
//!
//! Clients must never take the descriptors that a save needs. The *reserve* consists of those that
//! are open after startup, which are counted, and an allowance for those that are opened later.

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tsubame_config::Config;

/// For saves, the AOF, the configuration files, the log, new listeners, the link to the primary and
/// the runtimes that start on demand.
const FILE_FDS: u64 = 32;

/// For spill files, the second descriptor of each replica, `MIGRATE` and object storage.
const TRANSFER_FDS: u64 = 128;

/// For the connections of the admin port, both ends of their relays, and those to other nodes.
const ADMIN_FDS: u64 = 3 * 256 + 32;

/// For two bus links and one query connection to each of 100 nodes. Larger clusters rely on
/// [`SPARE_FDS`].
const CLUSTER_FDS: u64 = 300;

/// For the connections that strong consistency admits above `maxclients`. A cluster can switch to
/// that mode while it runs.
const CANDIDATE_FDS: u64 = 512;

/// For the Sentinel port, which also gets the descriptors that nothing else needs.
const SENTINEL_FDS: u64 = 128;

/// The limit is raised by this much more if the hard limit allows it. That also covers the startup,
/// with the highest number of workers.
const SPARE_FDS: u64 = 8192;

/// The descriptors that the server needs in any case. Like the limit, they belong to the process.
static ESSENTIAL_FDS: AtomicU64 = AtomicU64::new(FILE_FDS);

/// The memory of the program, of training a dictionary and of a snapshot, whatever the amount of data.
const FIXED_OVERHEAD_BYTES: u64 = 32 << 20;

/// Returns the bytes that the data may take within a memory limit of `limit` bytes. A quarter is
/// left for buffers and fragmentation.
pub fn usable_memory(limit: u64) -> u64 {
    (limit / 4 * 3).saturating_sub(FIXED_OVERHEAD_BYTES).max(limit / 4)
}

/// Returns the [`usable_memory`] of the cgroup, if it has a limit. Warns if `maxmemory` is far
/// higher.
pub fn check_cgroup_memory(config: &Config) -> Option<u64> {
    let (limit, maxmemory) =
        (tsubame_base::sys::os::cgroup_memory_limit()?, config.maxmemory.get());
    let usable = usable_memory(limit);
    if maxmemory > usable.max((limit / 10 * 9).min(limit.saturating_sub(FIXED_OVERHEAD_BYTES))) {
        tracing::warn!(
            "maxmemory ({} MB) does not fit in the memory limit of this cgroup ({} MB), so the \
             kernel may kill the server. Set maxmemory to {}mb, or raise that limit",
            maxmemory >> 20,
            limit >> 20,
            usable >> 20
        );
    }
    Some(usable)
}

/// Raises the open files limit as far as is useful and allowed. The server works without that.
pub fn raise_open_files_limit(config: &Config) {
    let Rlimit { current: Some(soft), maximum } = getrlimit(Resource::Nofile) else { return };
    // The Sentinel port of a replication group has a limit of its own.
    let ports = if config.is_group() { 2 } else { 1 };
    let wanted = ports * config.maxclients.get() as u64 + reserve(config, u64::MAX) + SPARE_FDS;
    let wanted = maximum.map_or(wanted, |hard| hard.min(wanted));
    if soft < wanted && set_open_files_limit(wanted).is_ok() {
        tracing::info!(
            "Increased maximum number of open files to {wanted} (it was originally set to {soft})."
        );
    }
}

/// Returns the number of descriptors that the process has open.
pub fn open_files() -> u64 {
    match std::fs::read_dir("/dev/fd") {
        // One of them is the directory.
        Ok(entries) => entries.count().saturating_sub(1) as u64,
        // A new descriptor gets the lowest free number.
        Err(_) => match rustix::io::dup(std::io::stderr()) {
            Ok(fd) => std::os::fd::AsRawFd::as_raw_fd(&fd) as u64,
            Err(_) => soft_limit(),
        },
    }
}

/// Derives the reserve from the `open` descriptors of the started server, and lowers `maxclients`
/// with a warning if the limit is too low for both. Fails if no descriptors are left for clients.
///
/// From now on, `CONFIG SET maxclients` fails if the limit cannot be raised enough.
pub fn reserve_open_files(config: &Config, open: u64) -> Result<(), String> {
    // Each worker accepts a connection before it rejects it.
    ESSENTIAL_FDS.store(open + config.thread_count() as u64 + FILE_FDS, Ordering::Relaxed);
    fit_maxclients(config)?;
    config.on_change(&["maxclients"], |config| {
        let wanted = config.maxclients.get();
        raise_open_files_limit(config);
        fit_maxclients(config)?;
        let possible = config.maxclients.get();
        if possible != wanted {
            return Err(format!(
                "The operating system is not able to handle the specified number of clients, try \
                 with {possible}"
            ));
        }
        Ok(())
    });
    Ok(())
}

/// Returns the number of connections that the Sentinel port may have.
pub fn sentinel_connections_max(config: &Config) -> u64 {
    let (limit, clients) = (soft_limit(), config.maxclients.get() as u64);
    let (all, granted) = (service_fds(config), granted_service_fds(config, limit));
    let unused = limit.saturating_sub(clients + reserve(config, limit));
    (SENTINEL_FDS * granted / all + unused).min(clients)
}

/// Returns the descriptors that clients may not use if the open files limit is `limit`.
fn reserve(config: &Config, limit: u64) -> u64 {
    ESSENTIAL_FDS.load(Ordering::Relaxed) + granted_service_fds(config, limit)
}

/// Services rarely need their whole allowance, so they get at most half of a low limit.
fn granted_service_fds(config: &Config, limit: u64) -> u64 {
    service_fds(config).min(limit.saturating_sub(ESSENTIAL_FDS.load(Ordering::Relaxed)) / 2)
}

fn service_fds(config: &Config) -> u64 {
    let services = [
        (true, TRANSFER_FDS),
        (config.admin_port.get() != 0, ADMIN_FDS),
        (config.has_cluster_bus(), CLUSTER_FDS + CANDIDATE_FDS),
        (config.is_group(), SENTINEL_FDS),
    ];
    services.into_iter().filter_map(|(is_enabled, fds)| is_enabled.then_some(fds)).sum()
}

fn fit_maxclients(config: &Config) -> Result<(), String> {
    let wanted_clients = config.maxclients.get() as u64;
    let (wanted, limit) = (wanted_clients + reserve(config, u64::MAX), soft_limit());
    let clients = limit.saturating_sub(reserve(config, limit));
    if clients >= wanted_clients {
        return Ok(());
    }
    // A privileged process can also raise its hard limit.
    let Err(error) = set_open_files_limit(wanted) else { return Ok(()) };
    if clients == 0 {
        return Err(format!(
            "Your current 'ulimit -n' of {limit} is not enough for the server to start. Please \
             increase your open file limit to at least {wanted}. Exiting."
        ));
    }
    config.maxclients.store(clients as i64);
    tracing::warn!(
        "You requested maxclients of {wanted_clients} requiring at least {wanted} max file \
         descriptors."
    );
    tracing::warn!("Server can't set maximum open files to {wanted} because of OS error: {error}.");
    tracing::warn!(
        "Current maximum open files is {limit}. maxclients has been reduced to {clients} to \
         compensate for low ulimit. If you need higher maxclients increase 'ulimit -n'."
    );
    Ok(())
}

fn soft_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn set_open_files_limit(files: u64) -> Result<(), String> {
    let old = getrlimit(Resource::Nofile);
    let maximum = old.maximum.map(|hard| hard.max(files));
    let limit = Rlimit { current: Some(files), maximum };
    setrlimit(Resource::Nofile, limit).map_err(|error| tsubame_base::sys::error_text(&error.into()))
}

#[cfg(test)]
mod tests {
    use tsubame_config::SetContext;

    use super::*;

    #[test]
    fn maxclients_is_bounded_by_the_open_files_limit() {
        let config = Config::default();
        config.maxclients.store(100);
        reserve_open_files(&config, 0).expect("the limit leaves room for clients");
        let pair: (&[u8], &[u8]) = (b"maxclients", b"4000000000");
        let Err(error) = config.set(&[pair], SetContext::default()) else {
            return; // This system really allows four billion files.
        };
        assert!(error.to_string().contains("try with "), "{error}");
        assert_eq!(config.maxclients.get(), 100);
    }
}
