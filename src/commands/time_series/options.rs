//! Parses the options that configure a series, and the timestamps and values of samples.
//!
//! As in Redis, an option is recognized anywhere after the fixed arguments, even after `LABELS`,
//! and unknown arguments are ignored. Clients depend on both.

use tsubame_base::protocol::{Args, parse_i64};
use tsubame_storage::keyspace::Labels;
use tsubame_timeseries::{DuplicatePolicy, Settings};

use super::{error, wrong_arity};
use crate::commands::module_args::parse_module_double;
use crate::commands::{Arg, CommandError, CommandSpec};

pub(super) const RETENTION: Arg = Arg::integer("retention").token("RETENTION").optional();
pub(super) const CHUNK_SIZE: Arg = Arg::integer("size").token("CHUNK_SIZE").optional();
pub(super) const ENCODING: Arg = Arg::one_of(
    "encoding",
    &[Arg::pure_token("compressed", "COMPRESSED"), Arg::pure_token("uncompressed", "UNCOMPRESSED")],
)
.token("ENCODING")
.optional();
pub(super) const DUPLICATE_POLICY: Arg = Arg::one_of(
    "policy",
    &[
        Arg::pure_token("block", "BLOCK"),
        Arg::pure_token("first", "FIRST"),
        Arg::pure_token("last", "LAST"),
        Arg::pure_token("min", "MIN"),
        Arg::pure_token("max", "MAX"),
        Arg::pure_token("sum", "SUM"),
    ],
)
.token("DUPLICATE_POLICY")
.optional();
pub(super) const IGNORE: Arg =
    Arg::block("ignore", &[Arg::integer("max-time-diff"), Arg::double("max-value-diff")])
        .token("IGNORE")
        .optional();
pub(super) const LABELS: Arg = Arg::block("labels", &[Arg::string("label"), Arg::string("value")])
    .token("LABELS")
    .optional()
    .multiple();

/// Returns the arguments that follow the first occurrence of `keyword`.
pub(super) fn after<'a>(options: &Args<'a>, keyword: &str) -> Option<Args<'a>> {
    (0..options.len()).find(|at| options.is(*at, keyword)).map(|at| options.from(at + 1))
}

/// Parses the integer at `index`, if there is one.
pub(super) fn integer(args: &Args<'_>, index: usize) -> Option<i64> {
    args.get(index).and_then(parse_i64)
}

/// Like [`integer`], but refuses a negative number.
pub(super) fn unsigned(args: &Args<'_>, index: usize) -> Option<u64> {
    integer(args, index)?.try_into().ok()
}

/// Returns `settings` with the options applied.
pub(super) fn parse_settings(
    spec: &CommandSpec,
    options: &Args<'_>,
    mut settings: Settings,
) -> Result<Settings, CommandError> {
    let unparsable = |name| error(format_args!("Couldn't parse {name}"));
    if let Some(args) = after(options, "labels") {
        settings.labels = parse_labels(&args).ok_or_else(|| unparsable("LABELS"))?;
    }
    if let Some(args) = after(options, "retention") {
        let retention = integer(&args, 0).ok_or_else(|| unparsable("RETENTION"))?;
        let negative = |_| CommandError::Raw("TSDB: Couldn't parse RETENTION".to_owned());
        settings.retention_ms = retention.try_into().map_err(negative)?;
    }
    if let Some(args) = after(options, "chunk_size") {
        settings.chunk_bytes = match integer(&args, 0).ok_or_else(|| unparsable("CHUNK_SIZE"))? {
            size @ 48..=1_048_576 if size % 8 == 0 => size as u32,
            _ => {
                let text = "CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]";
                return Err(error(text));
            }
        };
    }
    settings.is_uncompressed = match after(options, "encoding") {
        None => after(options, "uncompressed").is_some(),
        Some(args) if args.is_empty() => return Err(wrong_arity(spec)),
        Some(args) if args.is(0, "compressed") => false,
        Some(args) if args.is(0, "uncompressed") => true,
        Some(_) => return Err(error("unknown ENCODING parameter")),
    };
    let policy = parse_policy(options, "duplicate_policy")?;
    settings.duplicate_policy = policy.or(settings.duplicate_policy);
    if let Some(args) = after(options, "ignore") {
        let limits = integer(&args, 0).zip(args.get(1).and_then(parse_module_double));
        let (ms, value) = limits.ok_or_else(|| unparsable("IGNORE"))?;
        if ms < 0 || value < 0.0 {
            return Err(error("IGNORE arguments cannot be negative"));
        }
        (settings.ignore_ms, settings.ignore_value) = (ms as u64, value);
    }
    Ok(settings)
}

pub(super) fn parse_policy(
    options: &Args<'_>,
    keyword: &str,
) -> Result<Option<DuplicatePolicy>, CommandError> {
    let Some(args) = after(options, keyword) else { return Ok(None) };
    let name = args.get(0).ok_or_else(|| error("Couldn't parse DUPLICATE_POLICY"))?;
    DuplicatePolicy::from_name(name).map(Some).ok_or_else(|| error("Unknown DUPLICATE_POLICY"))
}

/// Ignores a name without a value. Refuses values that a filter could not express.
fn parse_labels(args: &Args<'_>) -> Option<Labels> {
    let pairs = || (0..args.len() / 2).map(|pair| (args.at(2 * pair), args.at(2 * pair + 1)));
    let is_valid = |(name, value): (&[u8], &[u8])| {
        !name.is_empty() && !value.is_empty() && !value.iter().any(|byte| b"(),".contains(byte))
    };
    pairs().all(is_valid).then(|| Labels::new(pairs()))
}

/// Parses the timestamp of a sample. `*` stands for `now_ms`.
pub(super) fn parse_timestamp(text: &[u8], now_ms: u64) -> Result<u64, CommandError> {
    if text == b"*" {
        return Ok(now_ms);
    }
    let timestamp = parse_i64(text).ok_or_else(|| error("invalid timestamp"))?;
    timestamp.try_into().map_err(|_| error("invalid timestamp, must be a nonnegative integer"))
}

/// Parses the value of a sample, which must be `NaN` or a finite number in the syntax of JSON.
pub(super) fn parse_value(text: &[u8]) -> Result<f64, CommandError> {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    if unsigned.eq_ignore_ascii_case(b"nan") {
        return Ok(f64::NAN);
    }
    let digits = unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let is_json = match (&unsigned[..digits], &unsigned[digits..]) {
        ([] | [b'0', _, ..], _) => false,
        (_, [b'.', fraction @ ..]) => fraction.first().is_some_and(u8::is_ascii_digit),
        _ => true,
    };
    let value = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    value.filter(|value| is_json && value.is_finite()).ok_or_else(|| error("invalid value"))
}
