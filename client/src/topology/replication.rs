//! Parses the replica list in a primary's `INFO replication`. Unknown fields are ignored, and
//! invalid lines are skipped.

/// The replication offset of a primary and the state of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicationInfo {
    pub(crate) offset: u64,
    pub(crate) replicas: Vec<ReplicaState>,
}

/// A replica, as reported by its primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicaState {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Whether the replica has completed its initial sync and receives the replication stream.
    pub(crate) is_online: bool,
    /// The replication offset that the replica has acknowledged.
    pub(crate) offset: u64,
    /// Seconds since the last acknowledgement.
    pub(crate) ack_age_s: u64,
}

impl ReplicationInfo {
    /// Parses the `replication` section. Returns `None` if the server is not a primary or its
    /// offset is missing.
    ///
    /// ```text
    /// role:master
    /// slave0:ip=127.0.0.1,port=7001,state=online,offset=1414,lag=1,type=replica
    /// master_repl_offset:1414
    /// ```
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let fields = || text.lines().filter_map(|raw_line| raw_line.trim_end().split_once(':'));
        let value = |name: &str| fields().find(|(key, _)| *key == name).map(|(_, value)| value);
        if value("role")? != "master" {
            return None;
        }
        let offset = value("master_repl_offset")?.parse().ok()?;
        let is_replica = |key: &str| {
            let number = key.strip_prefix("slave");
            number.is_some_and(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()))
        };
        let replicas = fields().filter(|(key, _)| is_replica(key));
        Some(Self {
            offset,
            replicas: replicas.filter_map(|(_, line)| parse_replica(line)).collect(),
        })
    }

    /// Returns the number of bytes by which `replica` lags behind the primary.
    pub(crate) fn lag_bytes(&self, replica: &ReplicaState) -> u64 {
        self.offset.saturating_sub(replica.offset)
    }
}

fn parse_replica(line: &str) -> Option<ReplicaState> {
    let value = |name: &str| {
        let mut fields = line.split(',').filter_map(|field| field.split_once('='));
        fields.find(|(key, _)| *key == name).map(|(_, value)| value)
    };
    Some(ReplicaState {
        host: value("ip")?.to_owned(),
        port: value("port")?.parse().ok()?,
        is_online: value("state")? == "online",
        offset: value("offset")?.parse().ok()?,
        ack_age_s: value("lag")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "# Replication\r\nrole:master\r\nconnected_slaves:2\r\n\
        slave0:ip=10.0.0.1,port=7001,state=online,offset=90,lag=1,type=replica\r\n\
        slave1:ip=::1,port=7002,state=wait_bgsave,offset=0,lag=0,type=replica\r\n\
        slave_priority:100\r\nmaster_repl_offset:100\r\nnew_field:1\r\n";

    #[test]
    fn parses_the_replicas_of_a_primary() {
        let info = ReplicationInfo::parse(TEXT).unwrap();
        assert_eq!((info.offset, info.replicas.len()), (100, 2));
        let [first, second] = &info.replicas[..] else { panic!() };
        assert_eq!((info.lag_bytes(first), first.is_online, first.ack_age_s), (10, true, 1));
        assert_eq!((second.host.as_str(), second.port, second.is_online), ("::1", 7002, false));
    }

    #[test]
    fn non_primary_sections_and_invalid_lines_are_ignored() {
        for text in ["", "role:slave\r\nmaster_repl_offset:1\r\n", "role:master\r\n"] {
            assert_eq!(ReplicationInfo::parse(text), None, "{text:?}");
        }
        let bad = TEXT.replace("port=7001", "port=70010");
        assert_eq!(
            ReplicationInfo::parse(&bad).unwrap().replicas.len(),
            1,
            "only the invalid line is skipped"
        );
    }

    proptest! {
        /// Invariant I6: lines that a future server adds do not change the result.
        #[test]
        fn unknown_lines_change_nothing(key in "[a-z_]{1,12}x", value in "[^\r\n]{0,20}", at in 0usize..8) {
            let mut lines: Vec<String> = TEXT.lines().map(str::to_owned).collect();
            lines.insert(at.min(lines.len()), format!("{key}:{value}"));
            prop_assert_eq!(ReplicationInfo::parse(&lines.join("\r\n")), ReplicationInfo::parse(TEXT));
        }

        #[test]
        fn any_text_is_read_without_a_panic(text in "(role:master\r\n)?(slave[0-9]:.{0,40}\r\n){0,3}.{0,100}") {
            let _ = ReplicationInfo::parse(&text);
        }
    }
}
