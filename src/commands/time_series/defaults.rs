//! The `ts-*` settings, which are the defaults of a new series.

use tsubame_config::{Config, DefaultRule, TsDuplicatePolicy, TsEncoding};
use tsubame_storage::keyspace::{Key, Keyspace, Labels, Typed, key_slot};
use tsubame_storage::oplog::CommandBuilder;
use tsubame_timeseries::{Aggregator, Buckets, DuplicatePolicy, Rule, Sample, Series, Settings};
use tsubame_types::double::format_double;

use super::error;
use super::links::{self, Name};
use crate::commands::{CommandResult, Cx};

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

/// Creates a series for its first sample, with the rules of `ts-compaction-policy`. The caller
/// reports the change of `key`.
///
/// The series and the rules are propagated explicitly, so the policy of a replica has no effect.
/// It applies to the commands of Redis, which propagates only the sample.
pub(super) fn create_implicitly(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    settings: Settings,
) -> CommandResult {
    let policy = cx.server.config.ts_compaction_policy.get();
    let policy = DefaultRule::parse_policy(&policy).unwrap_or_default();
    let names: Vec<Name> = policy.iter().map(|rule| destination_name(key.bytes, rule)).collect();
    if cx.server.config.cluster_enabled.get() && names.iter().any(|it| key_slot(it) != key.slot) {
        return Err(error("ts-compaction-policy requires a hash tag in the key name in a cluster"));
    }
    links::lock(cx, &names)?;
    let mut rules = Vec::new();
    for (rule, name) in policy.iter().zip(&names) {
        let destination = Key::new(name);
        // Redis also leaves an existing key alone, and creates no rule for it.
        if cx.ks.peek(&destination).is_none() {
            let settings = destination_settings(&cx.server.config, &settings, rule);
            insert(&mut cx.ks, &destination, settings);
            links::change(&mut cx.ks, name, |links| links.source = Some(key.bytes.into()));
            let aggregator = Aggregator::from_name(rule.aggregator.as_bytes());
            let buckets = Buckets { duration: rule.bucket_ms, alignment: rule.alignment_ms };
            rules.push(Rule::new(name, aggregator.expect("a known aggregator"), buckets));
        }
    }
    insert(&mut cx.ks, key, settings);
    if !rules.is_empty() {
        links::change(&mut cx.ks, key.bytes, |links| links.rules.clone_from(&rules));
    }
    for Rule { destination, aggregator, buckets, .. } in rules {
        cx.ks.propagate_as(|command| {
            let command = command.arg("TS.CREATERULE").arg(key.bytes).arg(destination);
            let command = command.arg("AGGREGATION").arg(aggregator.name());
            command.number(buckets.duration).number(buckets.alignment)
        });
    }
    Ok(())
}

/// Adds and propagates an empty series.
fn insert(ks: &mut Keyspace<'_>, key: &Key<'_>, settings: Settings) {
    ks.propagate_as(|command| {
        let Settings { is_uncompressed, labels, .. } = &settings;
        let command = with_settings(command.arg("TS.CREATE").arg(key.bytes), &settings);
        let encoding = if *is_uncompressed { "UNCOMPRESSED" } else { "COMPRESSED" };
        command
            .arg("ENCODING")
            .arg(encoding)
            .arg("LABELS")
            .args(labels.iter().flat_map(<[_; 2]>::from))
    });
    ks.set_obj(key, Series::new(settings).into_obj());
}

/// Returns a name such as `load_AVG_60000`.
fn destination_name(source: &[u8], rule: &DefaultRule) -> Name {
    let mut suffix = format!("_{}_{}", rule.aggregator.to_ascii_uppercase(), rule.bucket_ms);
    if rule.alignment_ms != 0 {
        suffix = format!("{suffix}_{}", rule.alignment_ms);
    }
    [source, suffix.as_bytes()].concat().into()
}

fn destination_settings(config: &Config, source: &Settings, rule: &DefaultRule) -> Settings {
    let (aggregator, bucket) = (rule.aggregator.to_ascii_uppercase(), rule.bucket_ms.to_string());
    let added = [(&b"aggregation"[..], aggregator.as_bytes()), (b"time_bucket", bucket.as_bytes())];
    Settings {
        retention_ms: rule.retention_ms,
        is_uncompressed: config.ts_encoding.get() == TsEncoding::Uncompressed,
        ignore_ms: 0,
        ignore_value: 0.0,
        labels: Labels::new(source.labels.iter().chain(added)),
        ..default_settings(config)
    }
}

/// Returns the policy for a replayed sample, if it may be a duplicate in a series without a policy.
/// Only Redis Stack propagates such a sample, after applying its current default.
pub(super) fn replayed_policy(
    cx: &Cx<'_>,
    key: &Key<'_>,
    sample: Sample,
) -> Option<DuplicatePolicy> {
    let series = links::as_series(cx.is_replay().then(|| cx.ks.peek_shared(key))?)?;
    let applies = series.settings().duplicate_policy.is_none()
        && series.last().is_some_and(|last| sample.timestamp <= last.timestamp);
    applies.then(|| default_settings(&cx.server.config).policy())
}

/// Appends every option that has a default to a command that creates a series, because the defaults
/// of a replica may differ. The options of the client can follow: the first occurrence of an option
/// takes effect.
pub(super) fn with_settings<'a>(
    command: CommandBuilder<'a>,
    settings: &Settings,
) -> CommandBuilder<'a> {
    let command = command.arg("RETENTION").number(settings.retention_ms);
    let command = command.arg("CHUNK_SIZE").number(settings.chunk_bytes);
    let command = command.arg("DUPLICATE_POLICY").arg(settings.policy().name());
    let ignore_value = format_double(settings.ignore_value);
    command.arg("IGNORE").number(settings.ignore_ms).arg(ignore_value.as_bytes())
}
