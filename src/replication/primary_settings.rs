//! Compares the settings that change the effect of replicated commands with those of the primary.
//!
//! Redis propagates some commands without the defaults that it has applied to them. A replica with
//! other defaults would diverge silently, so it refuses to follow. It does not adopt the values,
//! because it needs them in its configuration to replay its AOF after a restart.

use std::collections::BTreeMap;

use tsubame_config::{Config, SetContext};
use tsubame_transport::peer::{PeerConnection, PeerError, Reply};

use super::primary_link::LinkError;
use crate::server::Server;
use crate::server::replication::REPLAY_SETTINGS;

/// Values by the name of their directive. `None` stands for the default.
type Values = BTreeMap<&'static str, Option<String>>;

/// Fails with [`LinkError::Settings`] if a setting differs. `is_tsubame` describes the primary.
pub(super) async fn check(
    server: &Server,
    connection: &mut PeerConnection,
    is_tsubame: bool,
) -> Result<(), LinkError> {
    let values = match is_tsubame {
        true => ask_tsubame(connection).await?,
        false => ask_other(&server.config, connection).await?,
    };
    *server.replication.stream_settings.lock() = values.keys().copied().collect();
    let differences: Vec<String> = values
        .into_iter()
        .filter_map(|(name, value)| difference(&server.config, name, value))
        .collect();
    if differences.is_empty() { Ok(()) } else { Err(LinkError::Settings(differences.join(" "))) }
}

/// Returns the name and the quoted value of a setting of the primary, unless it equals the own one.
fn difference(config: &Config, name: &str, value: Option<String>) -> Option<String> {
    // Another configuration normalizes the spelling.
    let primary = Config::default();
    let set =
        |value: &String| primary.set(&[(name.as_bytes(), value.as_bytes())], SetContext::default());
    let value = match value {
        Some(value) if set(&value).is_err() => value.into_bytes(),
        _ => show(&primary, name),
    };
    (value != show(config, name)).then(|| format!("{name} \"{}\"", value.escape_ascii()))
}

fn show(config: &Config, name: &str) -> Vec<u8> {
    config.get(&[name.as_bytes()]).pop().unwrap_or_default().1
}

/// A Tsubame primary has such settings only while it passes on the stream of Redis.
async fn ask_tsubame(connection: &mut PeerConnection) -> Result<Values, PeerError> {
    Ok(pairs(&request(connection, &["REPLCONF", "settings", "?"]).await?))
}

async fn ask_other(own: &Config, connection: &mut PeerConnection) -> Result<Values, PeerError> {
    // Every user may send HELLO, which lists the modules with their arguments.
    let (mut hello, mut depth) = (request(connection, &["HELLO", "2"]).await?, 3);
    if is_error(&hello, "") {
        (hello, depth) = (request(connection, &["MODULE", "LIST"]).await?, 2);
    }
    // Without a login, PSYNC fails too. Valkey has none of the settings.
    if is_error(&hello, "NOAUTH") || hello.contains(&(1, "valkey".into())) {
        return Ok(Values::new());
    }
    let mut values = module_arguments(&hello, depth);
    let version = hello.windows(2).find(|it| it[0] == (1, "version".into())).map(|it| &it[1].1);
    let major = version.and_then(|it| it.split('.').next()?.parse::<u32>().ok());
    // The directives exist since Redis 8.
    if major.is_some_and(|major| major < 8) {
        return Ok(values);
    }
    let mut command = vec!["CONFIG", "GET"];
    command.extend(REPLAY_SETTINGS.map(|setting| setting.name));
    let reply = request(connection, &command).await?;
    if is_error(&reply, "BUSY") {
        return Err(PeerError::Rejected(reply[0].1.clone()));
    }
    if is_error(&reply, "") && (major.is_some() || is_error(&hello, "")) {
        tracing::warn!(
            "Cannot compare the ts-*, bf-*, cf-* and stream-idmp-* settings with those of the \
             primary, which refuses CONFIG GET. If they differ, this replica diverges"
        );
        // Only the arguments are certain. The other values are assumed to be the own ones.
        for name in REPLAY_SETTINGS.map(|setting| setting.name) {
            let assumed = || String::from_utf8_lossy(&show(own, name)).into_owned();
            values.entry(name).or_default().get_or_insert_with(assumed);
        }
    }
    values.extend(pairs(&reply));
    Ok(values)
}

/// Returns the settings of the listed modules. `depth` is that of the fields of a module.
fn module_arguments(list: &[(usize, String)], depth: usize) -> Values {
    let (mut values, mut module) = (Values::new(), "");
    for pair in list.windows(2) {
        let [(first_depth, first), (second_depth, second)] = pair else { continue };
        if (*first_depth, first.as_str()) == (depth, "name") {
            module = second;
        }
        for setting in REPLAY_SETTINGS.iter().filter(|it| it.module == Some(module)) {
            // Before Redis 7.0, the list has no arguments.
            if (*second_depth, second.as_str()) == (depth, "args") {
                values.insert(setting.name, None);
            } else if *first_depth > depth
                && !first.is_empty()
                && first.eq_ignore_ascii_case(setting.argument)
            {
                values.entry(setting.name).or_default().get_or_insert_with(|| second.clone());
            }
        }
    }
    values
}

/// Returns the settings in a list of names and values.
fn pairs(list: &[(usize, String)]) -> Values {
    let known = |name: &str| REPLAY_SETTINGS.iter().find(|it| it.name == name).map(|it| it.name);
    let pairs = list.as_chunks().0.iter();
    pairs.filter_map(|[(_, name), (_, value)]| Some((known(name)?, Some(value.clone())))).collect()
}

fn is_error(reply: &[(usize, String)], code: &str) -> bool {
    matches!(reply, [(0, text)] if text.strip_prefix('-').is_some_and(|it| it.starts_with(code)))
}

/// Returns the elements of the reply as text, each with its depth.
async fn request(
    connection: &mut PeerConnection,
    command: &[&str],
) -> Result<Vec<(usize, String)>, PeerError> {
    connection.send(command).await?;
    let text = |reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        reply => reply.to_string(),
    };
    Ok(connection
        .read_flattened()
        .await?
        .into_iter()
        .map(|(depth, it)| (depth, text(it)))
        .collect())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the differences from a primary that sends these replies. A word is a bulk string,
    /// unless it starts with `*` or `-`.
    async fn differences(replies: &str) -> Vec<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = ("127.0.0.1", listener.local_addr().expect("an address").port());
        let limit = std::time::Duration::from_secs(60);
        let mut connection =
            PeerConnection::connect(address, None, None, limit).await.expect("a listener");
        let encode = |word: &str| match word.starts_with(['*', '-']) {
            true => format!("{word}\r\n"),
            false => format!("${}\r\n{word}\r\n", word.len()),
        };
        let (mut primary, _) = listener.accept().await.expect("a connection");
        let bytes: String = replies.split_whitespace().map(encode).collect();
        primary.write_all(bytes.as_bytes()).await.expect("an open connection");
        let own = Config::default();
        let values = ask_other(&own, &mut connection).await.expect("valid replies");
        values.into_iter().filter_map(|(name, value)| difference(&own, name, value)).collect()
    }

    #[tokio::test]
    async fn settings_are_found_in_module_arguments_and_in_directives() {
        let modules = "*3 *4 name timeseries args *4 COMPACTION_POLICY avg:1m:1d DUPLICATE_POLICY BLOCK \
            *4 name other args *2 INITIAL_SIZE 1 *4 name bf args *2 error_rate 0.0010";
        let expected = ["bf-error-rate \"0.001\"", "ts-compaction-policy \"avg:1m:1d\""];
        let hello = |version| format!("*6 server redis version {version} modules {modules}");
        assert_eq!(differences(&hello("7.4.1")).await, expected);
        assert_eq!(differences(&format!("{} -NOPERM", hello("8.8.0"))).await, expected);
        assert_eq!(differences(&format!("-ERR {modules} *0")).await, expected);
        let replies = "*6 server redis version 8.8.0 modules *0 *2 ts-retention-policy 5";
        assert_eq!(differences(replies).await, ["ts-retention-policy \"5\""]);
        assert_eq!(differences("-ERR -ERR -ERR").await, [""; 0]);
    }
}
