//! Parses Redis and Valkey connection URLs.
//!
//! Unsupported options are errors, because silently ignoring a database or a password would be
//! worse.

use crate::addr::NodeAddr;
use crate::builder::Config;
use crate::credentials::{Credentials, CredentialsConfig};
use crate::error::{Error, Result};

/// Parses `url` and applies its settings to `config`.
pub(crate) fn parse(url: &str, config: &mut Config) -> Result<()> {
    if url.contains('#') {
        return Err(config_error("URL fragments are not supported; encode # in a password as %23"));
    }
    let (scheme, rest) = url.split_once("://").unwrap_or(("redis", url));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (transport, is_sentinel) = match scheme.strip_suffix("+sentinel") {
        Some(transport @ ("redis" | "valkey" | "rediss" | "valkeys")) => (transport, true),
        _ => (scheme, false),
    };
    let parse_location = if is_sentinel { parse_sentinels } else { parse_hosts };
    match transport {
        "redis" | "valkey" => parse_location(rest, config)?,
        #[cfg(feature = "tls")]
        "rediss" | "valkeys" => {
            if config.tls.is_none() {
                config.tls = Some(crate::net::Tls::system()?);
            }
            parse_location(rest, config)?;
        }
        #[cfg(not(feature = "tls"))]
        "rediss" | "valkeys" => {
            return Err(config_error(&format!("{scheme} URLs require the `tls` feature")));
        }
        "unix" | "redis+unix" | "valkey+unix" if rest.is_empty() => {
            return Err(config_error("the URL has no socket path"));
        }
        "unix" | "redis+unix" | "valkey+unix" => config.seeds.fixed.push(NodeAddr::unix(rest)),
        _ => return Err(config_error(&format!("scheme {scheme:?} is not supported"))),
    }
    parse_query(query, config)
}

/// Parses `[[user:]password@]host[:port][,host[:port]…][/database]`.
fn parse_hosts(text: &str, config: &mut Config) -> Result<()> {
    let hosts = parse_userinfo(text, config)?;
    let (hosts, database) = hosts.split_once('/').unwrap_or((hosts, ""));
    if !database.is_empty() {
        config.database = parse_database(database)?;
    }
    for host in hosts.split(',') {
        config.seeds.fixed.push(host.parse()?);
    }
    Ok(())
}

/// Parses `[[user:]password@]host[:port][,host[:port]…]/group[/database]`.
fn parse_sentinels(text: &str, config: &mut Config) -> Result<()> {
    let rest = parse_userinfo(text, config)?;
    let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (group, database) = path.split_once('/').unwrap_or((path, ""));
    if group.is_empty() {
        return Err(config_error(
            "the URL has no group name, as in redis+sentinel://host/mymaster",
        ));
    }
    config.sentinel.group = Some(percent_decode(group)?);
    if !database.is_empty() {
        config.database = parse_database(database)?;
    }
    hosts.split(',').try_for_each(|host| config.sentinel.add(host))
}

/// Parses an optional `[user:]password@`, and returns the text after it.
fn parse_userinfo<'a>(text: &'a str, config: &mut Config) -> Result<&'a str> {
    let Some((userinfo, rest)) = text.rsplit_once('@') else { return Ok(text) };
    let (user, password) = userinfo.split_once(':').unwrap_or(("", userinfo));
    let (user, password) = (percent_decode(user)?, percent_decode(password)?);
    config.credentials = CredentialsConfig::Fixed(credentials(&user, &password));
    Ok(rest)
}

/// Parses `name=value[&name=value…]`. For a Unix socket, this is the only way to specify the
/// database and the credentials.
fn parse_query(query: &str, config: &mut Config) -> Result<()> {
    let (mut user, mut password) = (String::new(), None);
    let (mut sentinel_user, mut sentinel_password) = (String::new(), None);
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let value = percent_decode(value)?;
        match name {
            "db" => config.database = parse_database(&value)?,
            "user" | "username" => user = value,
            "pass" | "password" => password = Some(value),
            "sentinel_username" if config.uses_sentinel() => sentinel_user = value,
            "sentinel_password" if config.uses_sentinel() => sentinel_password = Some(value),
            // The client always uses RESP3.
            "protocol" if ["3", "resp3"].contains(&&*value) => {}
            // Do not quote a malformed name: it may be part of a password.
            _ if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') => {
                return Err(config_error("invalid URL query; encode ? in a password as %3F"));
            }
            _ => return Err(config_error(&format!("unsupported URL parameter: {name}"))),
        }
    }
    if let Some(credentials) = query_credentials(&user, password)? {
        config.credentials = CredentialsConfig::Fixed(credentials);
    }
    if let Some(credentials) = query_credentials(&sentinel_user, sentinel_password)? {
        config.sentinel.credentials = Some(credentials);
    }
    Ok(())
}

fn query_credentials(user: &str, password: Option<String>) -> Result<Option<Credentials>> {
    if password.is_none() && !user.is_empty() {
        return Err(config_error("the URL has a username but no password"));
    }
    Ok(password.map(|password| credentials(user, &password)))
}

fn credentials(user: &str, password: &str) -> Credentials {
    Credentials::new(if user.is_empty() { "default" } else { user }, password)
}

fn parse_database(text: &str) -> Result<u32> {
    text.parse().map_err(|_| config_error(&format!("invalid database number: {text:?}")))
}

fn percent_decode(text: &str) -> Result<String> {
    let invalid = || config_error("invalid percent-encoding in the URL");
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte == b'%' {
            let mut digit = || (rest.next()? as char).to_digit(16);
            let (high, low) = digit().zip(digit()).ok_or_else(invalid)?;
            bytes.push((high * 16 + low) as u8);
        } else {
            bytes.push(byte);
        }
    }
    String::from_utf8(bytes).map_err(|_| invalid())
}

fn config_error(reason: &str) -> Error {
    Error::Config(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str) -> Result<Config> {
        let mut config = Config::default();
        parse(url, &mut config).map(|()| config)
    }

    fn fixed_credentials(config: &Config) -> Credentials {
        match &config.credentials {
            CredentialsConfig::Fixed(fixed) => fixed.clone(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn parses_hosts_credentials_and_database() {
        let parsed = config("redis://user:p%40ss@h1:1,h2,[::1]:3/5").unwrap();
        let seeds: Vec<_> = parsed.seeds.fixed.iter().map(NodeAddr::to_string).collect();
        assert_eq!(seeds, ["h1:1", "h2:6379", "[::1]:3"]);
        assert_eq!(fixed_credentials(&parsed), Credentials::new("user", "p@ss"));
        assert_eq!(parsed.database, 5);
        let parsed = config("valkey://secret@h?protocol=resp3").unwrap();
        assert_eq!(fixed_credentials(&parsed), Credentials::password("secret"));
        assert_eq!(config("h1:1,h2:2").unwrap().seeds.fixed.len(), 2);
    }

    #[test]
    fn unix_socket_options_come_from_the_query() {
        let parsed = config("unix:///run/db.sock").unwrap();
        assert_eq!(parsed.seeds.fixed[0].unix_path(), Some("/run/db.sock"));
        assert!(matches!(parsed.credentials, CredentialsConfig::None));
        let parsed = config("redis+unix:///run/db.sock?db=3&user=ada&pass=s%26t").unwrap();
        assert_eq!(parsed.seeds.fixed[0].unix_path(), Some("/run/db.sock"));
        assert_eq!(
            (fixed_credentials(&parsed), parsed.database),
            (Credentials::new("ada", "s&t"), 3)
        );
    }

    #[test]
    fn sentinel_url_separates_the_sentinels_from_the_data_nodes() {
        let url = "redis+sentinel://ada:data@h1,h2:1,[::1]/my%2Fgroup/5?sentinel_password=s%26t";
        let parsed = config(url).unwrap();
        let sentinels: Vec<_> = parsed.sentinel.addrs.iter().map(NodeAddr::to_string).collect();
        assert_eq!(sentinels, ["h1:26379", "h2:1", "[::1]:26379"]);
        assert_eq!((parsed.sentinel.group.as_deref(), parsed.database), (Some("my/group"), 5));
        assert_eq!(fixed_credentials(&parsed), Credentials::new("ada", "data"));
        assert_eq!(parsed.sentinel.credentials, Some(Credentials::password("s&t")));
        assert!(parsed.seeds.is_empty() && parsed.tls.is_none());
        let url = "valkeys+sentinel://h/g?sentinel_username=u&sentinel_password=p";
        let parsed = config(url).unwrap();
        assert_eq!(parsed.sentinel.credentials, Some(Credentials::new("u", "p")));
        assert!(matches!(parsed.credentials, CredentialsConfig::None) && parsed.tls.is_some());
    }

    /// The error message must not contain any text that could be part of a password.
    #[test]
    fn invalid_urls_are_rejected_without_leaking_passwords() {
        for url in [
            "http://h",
            "redis://",
            "redis://h/x",
            "redis://a%zz@h",
            "unix://",
            "redis://h?db=x",
            "redis://h?protocol=resp2",
            "redis://h?timeout=5",
            "redis://h?user=ada",
            "redis://h#insecure",
            "redis://:se?cret@h",
            "redis://:se#cret@h",
            "redis://h?sentinel_password=secret",
            "redis+sentinel://:secret@h",
            "redis+sentinel:///g",
            "redis+sentinel://h/g/x",
            "redis+sentinel://h/g?sentinel_username=ada",
            "redis+sentinel://:se?cret@h/g",
            "unix+sentinel:///s/g",
        ] {
            let error = config(url).expect_err(url);
            assert!(!error.to_string().contains("cret"), "{error}");
        }
    }
}
