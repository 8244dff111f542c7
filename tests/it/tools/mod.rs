//! The subcommands of the `tsubame` program. `backup/` tests `tsubame backup`.

mod check_config;
pub(crate) mod cluster;
mod command_line;
pub(crate) mod import;
mod local_cluster;
mod site;
mod status;
mod zones;
