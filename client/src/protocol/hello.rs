//! Parses the reply to `HELLO`. Unknown fields are ignored.

use std::sync::Arc;

use crate::value::Value;

/// The mode that a server reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerMode {
    /// The server is a cluster node.
    Cluster,
    /// The server serves all keys.
    Standalone,
}

/// The fields of a `HELLO` reply that the client uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HelloReply {
    pub(crate) mode: ServerMode,
    pub(crate) is_replica: bool,
    pub(crate) availability_zone: Option<Arc<str>>,
    /// Whether the server is Tsubame.
    pub(crate) is_tsubame: bool,
}

impl HelloReply {
    /// Parses a `HELLO` reply. Missing fields default to a standalone primary.
    pub(crate) fn parse(hello: &Value) -> Self {
        let mut parsed = Self {
            mode: ServerMode::Standalone,
            is_replica: false,
            availability_zone: None,
            is_tsubame: false,
        };
        let Value::Map(pairs) = hello else { return parsed };
        for (key, value) in pairs {
            match (key.as_str(), value.as_str()) {
                (Some("mode"), Some("cluster")) => parsed.mode = ServerMode::Cluster,
                (Some("role"), Some("replica" | "slave")) => parsed.is_replica = true,
                (Some("availability_zone"), Some(zone)) if !zone.is_empty() => {
                    parsed.availability_zone = Some(zone.into());
                }
                (Some("modules"), _) => {
                    let modules = value.as_slice().unwrap_or_default();
                    parsed.is_tsubame = modules.iter().any(|module| is_named(module, "tsubame"));
                }
                _ => {}
            }
        }
        parsed
    }
}

/// Returns `true` if the module description has this name.
fn is_named(module: &Value, name: &str) -> bool {
    let Value::Map(fields) = module else { return false };
    fields.iter().any(|(key, value)| key.as_str() == Some("name") && value.as_str() == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &'static str) -> Value {
        Value::Bulk(text.into())
    }

    fn check(fields: &[(&'static str, &'static str)], expected: HelloReply) {
        let mut pairs: Vec<_> =
            fields.iter().map(|(key, value)| (text(key), text(value))).collect();
        assert_eq!(HelloReply::parse(&Value::Map(pairs.clone())), expected, "{fields:?}");
        // Invariant I6: fields that a future server adds do not change the result.
        pairs.insert(0, (Value::Array(vec![]), Value::Null));
        pairs.push((text("modules"), Value::Array(vec![Value::Int(1)])));
        assert_eq!(
            HelloReply::parse(&Value::Map(pairs)),
            expected,
            "{fields:?} with unknown fields"
        );
    }

    #[test]
    fn parses_mode_role_and_zone_and_ignores_unknown_fields() {
        let standalone = HelloReply::parse(&Value::Null);
        assert_eq!((standalone.mode, standalone.is_replica), (ServerMode::Standalone, false));
        check(&[("mode", "standalone"), ("role", "master")], standalone.clone());
        check(&[("availability_zone", "")], standalone.clone());
        check(
            &[("mode", "cluster")],
            HelloReply { mode: ServerMode::Cluster, ..standalone.clone() },
        );
        check(&[("role", "replica")], HelloReply { is_replica: true, ..standalone.clone() });
        check(&[("role", "slave")], HelloReply { is_replica: true, ..standalone.clone() });
        let zone = Some("eu-1".into());
        check(
            &[("availability_zone", "eu-1")],
            HelloReply { availability_zone: zone, ..standalone },
        );
    }

    #[test]
    fn tsubame_is_detected_by_its_module() {
        let hello_with_module = |name| {
            let module = Value::Map(vec![(text("ver"), Value::Int(1)), (text("name"), text(name))]);
            HelloReply::parse(&Value::Map(vec![(text("modules"), Value::Array(vec![module]))]))
        };
        assert!(hello_with_module("tsubame").is_tsubame);
        assert!(!hello_with_module("search").is_tsubame);
    }
}
