//! The directives that the nodes of a cluster can share.

use tsubame_base::glob;

use super::directive::lookup;
use super::table::DIRECTIVES;

/// Patterns of the directives whose values are valid on any node, and whose change cannot fail.
/// That excludes addresses, paths, secrets and limits of the operating system. `appendonly` is
/// excluded because it selects the files that a node loads at startup. The cluster tool changes
/// `cluster-allow-replica-migration` on single nodes.
const PATTERNS: &str = "acl-* acllog-* active* aof-timestamp-enabled \
    aof-use-rdb-preamble appendfsync array-* auto-aof-* bf-* busy-reply-threshold cf-* \
    change-feed client-*-limit cluster-allow-*-when-down cluster-broadcast-keyspace-events \
    cluster-migration-barrier cluster-node-timeout \
    cluster-preferred-endpoint-type cluster-replica-validity-factor \
    cluster-require-full-coverage commandlog-* database-limits hash-max-* \
    hide-user-data-from-log hll-* hz \
    latency-* lazyfree-* lfu-* list-* log-*format loglevel maxmemory* min-replicas-* \
    no-appendfsync-on-rewrite notify-keyspace-events proto-max-bulk-len rdbcompression \
    repl-backlog-* repl-diskless-* repl-ping-replica-period repl-timeout \
    replica-serve-stale-data save set-max-* shutdown-* slowlog-* \
    stream-* tcp-keepalive timeout tracking-table-max-keys ts-chunk-* ts-compaction-* \
    ts-duplicate-* ts-encoding ts-ignore-* ts-retention-* zset-max-*";

/// Returns the primary name for the name or alias of a directive, if the directive can be shared.
pub fn shareable_name(name: &[u8]) -> Option<&'static str> {
    let directive = DIRECTIVES[lookup(name)?];
    let (name, properties) = (directive.name(), directive.properties());
    let is_listed = PATTERNS.split(' ').any(|it| glob::matches(it.as_bytes(), name.as_bytes()));
    let is_local = properties.immutable || properties.protected || properties.sensitive;
    (is_listed && !is_local).then_some(name)
}

/// Returns what to do if a directive of a node differs from the shared configuration, as a sentence
/// without its period.
pub fn remedy_for_overridden(name: &str) -> &'static str {
    match name {
        "requirepass" => {
            "If the shared password is right, put it into requirepass and restart the node. \
             Otherwise replace it with `ACL SETUSER default resetpass >PASSWORD`"
        }
        "aclfile" => {
            "Change the users with ACL SETUSER or DELUSER, or update the file with ACL SAVE"
        }
        "user" => {
            "Change the users with ACL SETUSER or DELUSER, or update the file with CONFIG REWRITE"
        }
        "cluster-consistency" | "group-consistency" | "cluster-copies-min" => {
            "Change it with `tsubame cluster consistency`, or correct it and restart the node"
        }
        _ => "Change it for all nodes with CONFIG SET, or update the file with CONFIG REWRITE",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pattern_matches_a_directive_and_is_documented() {
        let guide = include_str!("../../../docs/shared-configuration.md");
        for pattern in PATTERNS.split(' ') {
            let mut names = DIRECTIVES.iter().filter_map(|it| shareable_name(it.name().as_bytes()));
            assert!(names.any(|it| glob::matches(pattern.as_bytes(), it.as_bytes())), "{pattern}");
            assert!(guide.contains(&format!("`{pattern}`")), "{pattern}");
        }
    }
}
