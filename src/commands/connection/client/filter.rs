//! The filters of CLIENT LIST and CLIENT KILL.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use tsubame_base::protocol::{Args, escape_arg, parse_i64};

use crate::commands::CommandError;
use crate::server::{FLAG_LETTERS, capabilities, flag_letters};
use crate::session::{ClientFlags, ClientInfo};

/// The client types of the TYPE filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    Replica,
    Pubsub,
    Primary,
}

impl ClientType {
    fn parse(word: &[u8]) -> Result<Self, CommandError> {
        match word.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"slave" | b"replica" => Ok(Self::Replica),
            b"pubsub" => Ok(Self::Pubsub),
            b"master" | b"primary" => Ok(Self::Primary),
            _ => Err(CommandError::text(format!("Unknown client type '{}'", escape_arg(word)))),
        }
    }

    fn from_info(info: &ClientInfo) -> Self {
        let flags = info.flags();
        if flags.intersects(ClientFlags::REPLAY) {
            Self::Primary
        } else if flags.intersects(ClientFlags::REPLICA) {
            Self::Replica
        } else if flags.intersects(ClientFlags::PUBSUB) {
            Self::Pubsub
        } else {
            Self::Normal
        }
    }
}

/// A single filter condition.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Condition {
    Id(Vec<u64>),
    Type(ClientType),
    Addr(Vec<u8>),
    LocalAddr(Vec<u8>),
    Ip(Vec<u8>),
    User(Vec<u8>),
    Flags(Vec<u8>),
    Name(Vec<u8>),
    LibName(Vec<u8>),
    LibVersion(Vec<u8>),
    Db(u32),
    Capa(Vec<u8>),
    MaxAge(u64),
    Idle(u64),
}

/// A set of conditions. A client matches if it meets all plain conditions and no negated one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Filter {
    conditions: Vec<(bool, Condition)>,
    /// Whether to exclude the calling client. `None` if SKIPME was not given.
    pub(super) skip_me: Option<bool>,
}

impl Filter {
    /// Parses name-value pairs starting at `index`. A later condition replaces an earlier one of
    /// the same kind, except for client IDs, which accumulate.
    pub(super) fn parse(
        args: &Args<'_>,
        mut index: usize,
        databases: u16,
        user_exists: impl Fn(&[u8]) -> bool,
    ) -> Result<Self, CommandError> {
        let mut filter = Self::default();
        while index < args.len() {
            let value = args.get(index + 1).ok_or(CommandError::Syntax)?;
            let word = args.at(index).to_ascii_lowercase();
            index += 2;
            if word == b"skipme" {
                filter.skip_me = Some(match value.to_ascii_lowercase().as_slice() {
                    b"yes" => true,
                    b"no" => false,
                    _ => return Err(CommandError::Syntax),
                });
                continue;
            }
            let (negated, name) = match word.strip_prefix(b"not-") {
                Some(name) => (true, name),
                None => (false, word.as_slice()),
            };
            let condition = if name == b"id" {
                let (ids, end) = parse_ids(args, index - 1)?;
                index = end;
                Condition::Id(ids)
            } else {
                parse_condition(name, value, negated, databases, &user_exists)?
            };
            filter.add(negated, condition);
        }
        Ok(filter)
    }

    /// Returns a filter for these client IDs, or `None` if one of them is not an integer.
    pub(super) fn from_ids(ids: &Args<'_>) -> Option<Self> {
        let ids = ids.iter().map(|id| Some(parse_i64(id)?.max(0) as u64)).collect::<Option<_>>()?;
        Some(Self { conditions: vec![(false, Condition::Id(ids))], skip_me: None })
    }

    fn add(&mut self, negated: bool, condition: Condition) {
        let existing = self.conditions.iter_mut().find(|(is_negated, other)| {
            *is_negated == negated
                && std::mem::discriminant(other) == std::mem::discriminant(&condition)
        });
        match (existing, condition) {
            (Some((_, Condition::Id(ids))), Condition::Id(more)) => ids.extend(more),
            (Some((_, other)), condition) => *other = condition,
            (None, condition) => self.conditions.push((negated, condition)),
        }
    }

    /// Returns the only client IDs that can match, in ascending order, if the filter lists them.
    pub(super) fn ids(&self) -> Option<BTreeSet<u64>> {
        self.conditions.iter().find_map(|it| match it {
            (false, Condition::Id(ids)) => Some(ids.iter().copied().collect()),
            _ => None,
        })
    }

    pub(super) fn matches(&self, info: &ClientInfo, now_ms: u64) -> bool {
        self.conditions
            .iter()
            .all(|(negated, condition)| condition.matches(info, now_ms) != *negated)
    }
}

/// Parses client IDs starting at `start`. Returns them and the index of the next argument.
fn parse_ids(args: &Args<'_>, start: usize) -> Result<(Vec<u64>, usize), CommandError> {
    let mut ids = Vec::new();
    let mut index = start;
    while let Some(id) = args.get(index).and_then(parse_i64) {
        if id < 1 {
            return Err(CommandError::err("client-id should be greater than 0"));
        }
        ids.push(id as u64);
        index += 1;
    }
    if ids.is_empty() { Err(CommandError::Syntax) } else { Ok((ids, index)) }
}

fn parse_condition(
    name: &[u8],
    value: &[u8],
    negated: bool,
    databases: u16,
    user_exists: impl Fn(&[u8]) -> bool,
) -> Result<Condition, CommandError> {
    let text = value.to_vec();
    Ok(match name {
        b"type" => Condition::Type(ClientType::parse(value)?),
        b"addr" => Condition::Addr(text),
        b"laddr" => Condition::LocalAddr(text),
        b"ip" => Condition::Ip(text),
        b"user" if user_exists(value) => Condition::User(text),
        b"user" => {
            return Err(CommandError::text(format!("No such user '{}'", escape_arg(value))));
        }
        b"flags" => {
            let is_known = |b: &u8| {
                *b == b'N' || FLAG_LETTERS.iter().any(|(l, _)| *l == char::from(*b))
                // Valid flags in Valkey that are never set here.
                || b"du".contains(b)
            };
            if !value.iter().all(is_known) {
                return Err(unknown_letters_error("flags", value, negated));
            }
            Condition::Flags(text)
        }
        b"name" => Condition::Name(text),
        b"lib-name" => Condition::LibName(text),
        b"lib-ver" => Condition::LibVersion(text),
        b"db" => {
            let filter_name = if negated { "NOT-DB" } else { "DB" };
            let db = parse_i64(value).ok_or_else(|| {
                CommandError::text(format!("{filter_name} is not an integer or out of range"))
            })?;
            match u32::try_from(db) {
                Ok(db) if db < u32::from(databases) => Condition::Db(db),
                _ => {
                    return Err(CommandError::text(format!(
                        "{filter_name} number should be between 0 and {}",
                        databases - 1
                    )));
                }
            }
        }
        b"capa" if value.iter().all(|b| *b == b'r') => Condition::Capa(text),
        b"capa" => return Err(unknown_letters_error("capa", value, negated)),
        b"maxage" if !negated => Condition::MaxAge(parse_positive(value, "maxage")?),
        b"idle" if !negated => Condition::Idle(parse_positive(value, "idle")?),
        _ => return Err(CommandError::Syntax),
    })
}

fn unknown_letters_error(kind: &str, value: &[u8], negated: bool) -> CommandError {
    let filter = match negated {
        true => format!("NOT-{}", kind.to_ascii_uppercase()),
        false => "provided".to_owned(),
    };
    CommandError::text(format!(
        "Unknown {kind} found in the {filter} filter: {}",
        escape_arg(value)
    ))
}

fn parse_positive(value: &[u8], name: &str) -> Result<u64, CommandError> {
    let number = parse_i64(value)
        .ok_or_else(|| CommandError::text(format!("{name} is not an integer or out of range")))?;
    match u64::try_from(number) {
        Ok(number) if number > 0 => Ok(number),
        _ => Err(CommandError::text(format!("{name} should be greater than 0"))),
    }
}

impl Condition {
    fn matches(&self, info: &ClientInfo, now_ms: u64) -> bool {
        let seconds_since = |ms: u64| now_ms.saturating_sub(ms) / 1000;
        // An unset name does not match the empty string.
        let name_matches = |name: &[u8], wanted: &[u8]| !name.is_empty() && name == wanted;
        match self {
            Self::Id(ids) => ids.contains(&info.id),
            Self::Type(kind) => ClientType::from_info(info) == *kind,
            Self::Addr(addr) => info.addr.as_bytes() == addr.as_slice(),
            Self::LocalAddr(addr) => info.laddr.as_bytes() == addr.as_slice(),
            Self::Ip(ip) => {
                let host = info.addr.rsplit_once(':').map_or("", |(host, _)| host);
                host.trim_matches(['[', ']']).as_bytes() == ip.as_slice()
            }
            Self::User(user) => info.names.lock().user == *user,
            Self::Flags(wanted) => {
                let letters = flag_letters(info.flags());
                wanted.iter().all(|b| letters.contains(char::from(*b)))
            }
            Self::Name(name) => name_matches(&info.names.lock().name, name),
            Self::LibName(name) => name_matches(&info.names.lock().lib_name, name),
            Self::LibVersion(version) => name_matches(&info.names.lock().lib_version, version),
            Self::Db(db) => info.db.load(Relaxed) == *db,
            Self::Capa(wanted) => {
                let present = capabilities(info.flags());
                wanted.iter().all(|b| present.contains(char::from(*b)))
            }
            Self::MaxAge(seconds) => seconds_since(info.created_ms) >= *seconds,
            Self::Idle(seconds) => seconds_since(info.last_active_ms.load(Relaxed)) >= *seconds,
        }
    }
}

#[cfg(test)]
mod tests {
    use tsubame_base::protocol::OwnedArgs;

    use super::*;
    use crate::session::ConnId;

    fn parse(args: &[&str]) -> Result<Filter, String> {
        let owned = OwnedArgs::from_slices(args.iter().map(|word| word.as_bytes()));
        Filter::parse(&owned.view(), 0, 16, |name| name == b"default")
            .map_err(|error| error.to_string())
    }

    fn client(id: u64) -> ClientInfo {
        let conn = ConnId { worker: 0, client: id };
        let info = ClientInfo::new(conn, "127.0.0.1:50".into(), "127.0.0.1:6379".into(), 9, 1_000);
        info.names.lock().name = b"me".to_vec();
        info
    }

    #[test]
    fn filters_match_the_expected_clients() {
        let check = |args: &[&str], expected: bool| {
            let filter = parse(args).expect("the filter is valid");
            assert_eq!(filter.matches(&client(7), 61_000), expected, "{args:?}");
        };
        check(&[], true);
        check(&["id", "5", "7"], true);
        check(&["not-id", "5", "7"], false);
        check(&["ID", "5", "TYPE", "normal"], false);
        check(&["id", "7", "type", "normal", "id", "5"], true);
        check(&["id", "6", "id", "5"], false);
        check(&["not-id", "7", "not-id", "5"], false);
        check(&["id", "7", "id", "5", "not-id", "6", "not-id", "7"], false);
        check(&["name", "other", "name", "me"], true);
        check(&["name", "me", "name", "other"], false);
        check(&["lib-name", ""], false);
        check(&["not-lib-ver", ""], true);
        check(&["type", "pubsub"], false);
        check(&["ip", "127.0.0.1", "addr", "127.0.0.1:50"], true);
        check(&["not-ip", "127.0.0.1"], false);
        check(&["flags", "N"], true);
        check(&["maxage", "60"], true);
        check(&["maxage", "61"], false);
        check(&["db", "1"], false);
        check(&["capa", "r"], false);
        check(&["user", "default", "name", "me"], true);
    }

    #[test]
    fn invalid_filters_return_valkey_error_messages() {
        let check = |args: &[&str], text: &str| {
            assert_eq!(
                parse(args).expect_err("the filter is invalid"),
                format!("ERR {text}"),
                "{args:?}"
            );
        };
        check(&["id"], "syntax error");
        check(&["id", "x"], "syntax error");
        check(&["id", "0"], "client-id should be greater than 0");
        check(&["type", "foo"], "Unknown client type 'foo'");
        check(&["flags", "Q"], "Unknown flags found in the provided filter: Q");
        check(&["not-flags", "Q"], "Unknown flags found in the NOT-FLAGS filter: Q");
        check(&["db", "16"], "DB number should be between 0 and 15");
        check(&["not-db", "16"], "NOT-DB number should be between 0 and 15");
        check(&["maxage", "0"], "maxage should be greater than 0");
        check(&["skipme", "maybe"], "syntax error");
        check(&["user", "nobody"], "No such user 'nobody'");
    }
}
