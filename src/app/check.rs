//! Finds the errors of a start without starting, for `tsubame check-config`.

use std::error::Error;
use std::path::Path;

use rustix::fs::{Access, access};
use tsubame_acl::UserDeclaration;
use tsubame_config::Config;
use tsubame_transport::tls::Tls;

use super::run::{RunError, load_users};
use crate::archive;
use crate::node::{cluster, group};
use crate::sentinel;
use crate::server::check_addresses;
use crate::tiering;

/// Fails if a server could not start with `config`. Opens no data file and no configured port, so
/// another server can be using them. The command table must be installed.
pub fn check(config: &Config, declared: &[UserDeclaration]) -> Result<(), Box<dyn Error>> {
    Tls::default().configure(config).map_err(RunError::Tls)?;
    load_users(config, declared)?;
    tiering::is_configured(config)?;
    archive::open_store(config)?;
    check_addresses(config)?;
    check_ports(config)?;
    check_directories(config)
}

fn check_ports(config: &Config) -> Result<(), Box<dyn Error>> {
    let mut ports = vec![config.port.get() as u16, config.tls_port.get() as u16];
    if config.admin_bind.get().iter().any(|it| config.bind.get().contains(it)) {
        ports.push(config.admin_port.get());
    }
    if config.has_cluster_bus() {
        ports.push(cluster::bus_port(config)?);
    }
    if config.is_group() {
        ports.push(group::sentinel_port(config).ok_or(sentinel::StartError::PortTooHigh)?);
    }
    match (1..ports.len()).find(|at| ports[*at] != 0 && ports[..*at].contains(&ports[*at])) {
        Some(at) => Err(format!("Port {} is configured for two purposes", ports[at]).into()),
        None => Ok(()),
    }
}

/// Checks that the files of the server can be created. The working directory is `dir`.
fn check_directories(config: &Config) -> Result<(), Box<dyn Error>> {
    let tier = &config.tiered_storage_path;
    let files = [
        (&config.dbfilename, !config.save.get().is_empty()),
        (&config.appenddirname, config.appendonly.get()),
        (&config.cluster_config_file, config.has_cluster_bus()),
        (&config.unixsocket, true),
        (tier, !tier.path().exists()),
    ];
    for (file, _) in files.iter().filter(|(file, is_created)| *is_created && !file.is_empty()) {
        let path = std::path::absolute(file.path())?;
        access(path.parent().unwrap_or(Path::new("/")), Access::WRITE_OK)
            .map_err(|error| format!("Cannot create {}: {error}", path.display()))?;
    }
    Ok(())
}
