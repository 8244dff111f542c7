//! The startup banner.

use std::io::IsTerminal;

use tsubame_config::{Config, TSUBAME_VERSION, VALKEY_VERSION};

use crate::logging;

/// Logs the logo if the log goes to a terminal or `always-show-logo` is set, and a single line
/// otherwise.
pub(super) fn show(config: &Config, is_cluster: bool, threads: usize) {
    let mode = if is_cluster { "cluster" } else { "standalone" };
    let port = config.client_port();
    let is_terminal = config.logfile.is_empty()
        && !config.syslog_enabled.get()
        && std::io::stdout().is_terminal();
    if is_terminal || config.always_show_logo.get() {
        logging::write_raw(config, &logo(mode, port, std::process::id()));
    } else {
        tracing::info!("Running mode={mode}, port={port}.");
    }
    tracing::info!("Worker threads: {threads}");
    if config.admin_port.get() == 0 {
        tracing::info!("The dashboard and metrics are off. Enable them with --admin-port 9121");
    }
}

/// Returns the logo. Tools written for Redis and Valkey find the process ID by the text `PID: `.
fn logo(mode: &str, port: i64, pid: u32) -> String {
    format!(
        r#"
    `-.._
       `-._`-..__                      Tsubame {TSUBAME_VERSION} (Valkey {VALKEY_VERSION}) {bits} bit
           `-._  `--.._       _
               `.      `-..-'` `>      Running in {mode} mode
       __..--''`       ,._  .-'        Port: {port}
   _.-'__..--'' _.-'''`   `'           PID: {pid}
   `''      _.-' _.-'
          .'_.-''
          `'

"#,
        bits = usize::BITS,
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn logo_shows_mode_port_and_pid() {
        let logo = super::logo("standalone", 6379, 4711);
        for part in ["Running in standalone mode\n", "Port: 6379\n", " PID: 4711\n"] {
            assert!(logo.contains(part), "{logo}");
        }
    }
}
