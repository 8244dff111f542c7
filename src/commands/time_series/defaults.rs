//! The `ts-*` settings, which are the defaults of a new series.

use tsubame_config::{Config, TsDuplicatePolicy};
use tsubame_storage::oplog::CommandBuilder;
use tsubame_timeseries::{DuplicatePolicy, Settings};
use tsubame_types::double::format_double;

pub(super) fn default_settings(config: &Config) -> Settings {
    Settings {
        retention_ms: config.ts_retention_policy.get(),
        chunk_bytes: config.ts_chunk_size_bytes.get(),
        duplicate_policy: Some(match config.ts_duplicate_policy.get() {
            TsDuplicatePolicy::Block => DuplicatePolicy::Block,
            TsDuplicatePolicy::First => DuplicatePolicy::First,
            TsDuplicatePolicy::Last => DuplicatePolicy::Last,
            TsDuplicatePolicy::Min => DuplicatePolicy::Min,
            TsDuplicatePolicy::Max => DuplicatePolicy::Max,
            TsDuplicatePolicy::Sum => DuplicatePolicy::Sum,
        }),
        ignore_ms: config.ts_ignore_max_time_diff.get(),
        ignore_value: config.ts_ignore_max_val_diff.get(),
        ..Settings::default()
    }
}

/// If a propagated command has `created` a series, appends every option that has a default, because
/// the defaults of a replica may differ. The options of the client can follow: the first occurrence
/// of an option takes effect.
pub(super) fn with_settings<'a>(
    command: CommandBuilder<'a>,
    created: Option<&Settings>,
) -> CommandBuilder<'a> {
    let Some(settings) = created else { return command };
    let command = command.arg("RETENTION").number(settings.retention_ms);
    let command = command.arg("CHUNK_SIZE").number(settings.chunk_bytes);
    let command = command.arg("DUPLICATE_POLICY").arg(settings.policy().name());
    let ignore_value = format_double(settings.ignore_value);
    command.arg("IGNORE").number(settings.ignore_ms).arg(ignore_value.as_bytes())
}
