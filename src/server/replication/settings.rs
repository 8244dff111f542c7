//! The settings that change the effect of the commands that Redis propagates.

/// A default that Redis applies to a command without writing it into the replication stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplaySetting {
    /// The directive of Redis 8.
    pub(crate) name: &'static str,
    /// The module that has the setting, and its argument in Redis Stack, which may be empty.
    pub(crate) module: Option<&'static str>,
    pub(crate) argument: &'static str,
}

pub(crate) const REPLAY_SETTINGS: [ReplaySetting; 15] = [
    of_module("ts-compaction-policy", "timeseries", "COMPACTION_POLICY"),
    of_module("ts-retention-policy", "timeseries", "RETENTION_POLICY"),
    of_module("ts-duplicate-policy", "timeseries", "DUPLICATE_POLICY"),
    of_module("ts-ignore-max-time-diff", "timeseries", "IGNORE_MAX_TIME_DIFF"),
    of_module("ts-ignore-max-val-diff", "timeseries", "IGNORE_MAX_VAL_DIFF"),
    of_module("bf-error-rate", "bf", "ERROR_RATE"),
    of_module("bf-initial-size", "bf", "INITIAL_SIZE"),
    of_module("bf-expansion-factor", "bf", ""),
    of_module("cf-bucket-size", "bf", ""),
    of_module("cf-expansion-factor", "bf", ""),
    of_module("cf-initial-size", "bf", ""),
    of_module("cf-max-expansions", "bf", "CF_MAX_EXPANSIONS"),
    of_module("cf-max-iterations", "bf", ""),
    ReplaySetting { name: "stream-idmp-duration", module: None, argument: "" },
    ReplaySetting { name: "stream-idmp-maxsize", module: None, argument: "" },
];

const fn of_module(
    name: &'static str,
    module: &'static str,
    argument: &'static str,
) -> ReplaySetting {
    ReplaySetting { name, module: Some(module), argument }
}
