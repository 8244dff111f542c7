//! Sets the process title that `ps` shows, according to `proc-title-template`.
//!
//! The kernel reports the memory in which it placed the arguments. The title overwrites the
//! arguments and the environment that follows them. The environment is copied elsewhere at startup.
#![expect(unsafe_code, reason = "moves the environment out of the title area")]

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, OnceLock};

use tsubame_base::sys::os;
use tsubame_config::Config;

/// The length of the memory that holds the title, and the original program name.
struct TitleArea {
    len: usize,
    program: String,
}

static TITLE_AREA: OnceLock<TitleArea> = OnceLock::new();

/// Moves the environment out of the title area. Must be called once, before a second thread exists.
pub fn prepare() {
    let program = std::env::args_os().next().unwrap_or_default();
    let Some(len) = os::arguments_len() else { return };
    for (name, value) in std::env::vars_os() {
        // SAFETY: `main` calls this first, so no other thread can access the environment yet.
        unsafe { std::env::set_var(name, value) };
    }
    let program = String::from_utf8_lossy(program.as_bytes()).into_owned();
    // A second call would store the same values.
    let _ = TITLE_AREA.set(TitleArea { len, program });
}

/// Sets the title now and whenever a part of it changes, unless `set-proc-title` is `no`.
pub fn watch_config(config: &Arc<Config>) {
    if !config.set_proc_title.get() {
        return;
    }
    update_title(config);
    config.on_change(&["proc-title-template", "bind", "port", "tls-port"], |config| {
        update_title(config);
        Ok(())
    });
}

fn update_title(config: &Config) {
    let Some(area) = TITLE_AREA.get() else { return };
    let title = expand_template(&config.proc_title_template.string(), |name| {
        template_value(config, area, name)
    });
    if let Err(error) = write_title(area, title.trim().as_bytes()) {
        tracing::debug!("Failed to set the process title: {error}");
    }
}

fn template_value(config: &Config, area: &TitleArea, name: &str) -> String {
    let port = config.client_port();
    match name {
        "title" => area.program.clone(),
        "listen-addr" if port != 0 => {
            let bind = config.bind.get();
            let address = bind.iter().next().map_or("*", String::as_str);
            format!("{}:{port}", address.trim_start_matches('-'))
        }
        "listen-addr" => format!("unixsocket:{}", config.unixsocket.string()),
        "unixsocket" => config.unixsocket.string(),
        "server-mode" if config.cluster_enabled.get() => "[cluster]".to_owned(),
        "port" => config.port.get().to_string(),
        "tls-port" => config.tls_port.get().to_string(),
        "config-file" => {
            config.file().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default()
        }
        _ => String::new(),
    }
}

/// Replaces each `{name}` in the template with its value.
fn expand_template(template: &str, value: impl Fn(&str) -> String) -> String {
    let mut filled = String::new();
    let mut rest = template;
    while let Some((before, tail)) = rest.split_once('{') {
        let (name, after) = tail.split_once('}').unwrap_or((tail, ""));
        filled.push_str(before);
        filled.push_str(&value(name));
        rest = after;
    }
    filled + rest
}

/// Writes the title, padded with NUL bytes that terminate it.
fn write_title(area: &TitleArea, title: &[u8]) -> io::Result<()> {
    let mut bytes = vec![0; area.len];
    let len = title.len().min(area.len - 1);
    bytes[..len].copy_from_slice(&title[..len]);
    os::overwrite_arguments(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_braces_are_replaced() {
        let value = |name: &str| format!("<{name}>");
        assert_eq!(expand_template("A {title} {port}{port} b", value), "A <title> <port><port> b");
        assert_eq!(expand_template("plain", value), "plain");
    }

    #[test]
    fn template_values_come_from_the_config() {
        let config = Config::default();
        let area = TitleArea { len: 0, program: "bin/tsubame".to_owned() };
        let value = |name: &str| template_value(&config, &area, name);
        assert_eq!(value("title"), "bin/tsubame");
        assert_eq!(value("listen-addr"), "*:6379");
        assert_eq!(value("server-mode"), "");
        assert_eq!(value("tls-port"), "0");
        assert_eq!(value("config-file"), "");
    }
}
