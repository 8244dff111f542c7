//! The command line of `tsubame backup`.

use std::path::PathBuf;

use chrono::{DateTime, Local, NaiveDateTime};
use tsubame_backup::catalog::Goal;

use crate::common::CommonArgs;

const DETAILS: &str = "\
URL is s3://BUCKET/PREFIX, file:///DIRECTORY or the path of a directory. For S3, set
AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, for other providers, AWS_ENDPOINT_URL.

HOST:PORT is a standalone server or any node of a cluster. Set its password in the environment
variable REDISCLI_AUTH.";

/// Unix times above this are in milliseconds. In seconds, it would be after the year 5000.
const UNIX_SECONDS_MAX: u64 = 100_000_000_000;

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// Stores a snapshot of a server, or of every shard of a cluster.
    #[command(after_help = DETAILS)]
    Create {
        /// The location of the backups.
        url: String,
        /// The server or cluster to back up.
        #[arg(long, value_name = "HOST:PORT")]
        from: String,
    },
    /// Shows the backups, and the periods for point-in-time restore.
    #[command(after_help = DETAILS)]
    List {
        /// The location of the backups.
        url: String,
    },
    /// Reads every object and decodes every key. Exits with status 1 if one is damaged or missing.
    #[command(after_help = DETAILS)]
    Verify {
        /// The location of the backups.
        url: String,
        /// Checks only this backup or timeline. It can be repeated.
        #[arg(long)]
        id: Vec<String>,
        /// The directory for temporary files, instead of the system's.
        #[arg(long, value_name = "DIRECTORY")]
        work_dir: Option<PathBuf>,
    },
    /// Restores a backup or RDB files into an empty server or cluster of any size.
    #[command(after_help = DETAILS)]
    Restore(RestoreArgs),
}

#[derive(clap::Args)]
pub(super) struct RestoreArgs {
    /// One backup URL, or any number of RDB files.
    #[arg(value_name = "URL|FILE", required = true)]
    pub(super) sources: Vec<String>,
    /// The empty server or cluster to restore into.
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) to: String,
    /// Restores the state at this time instead of the newest one: 2026-01-31T12:00:00Z,
    /// "2026-01-31 12:00:00" in local time, or a Unix time in seconds or milliseconds. "newest"
    /// accepts the newest state even if a restart or a failover has discarded writes.
    #[arg(long, value_name = "TIME", value_parser = parse_goal)]
    pub(super) at: Option<Goal>,
    /// Uses only this backup or timeline. Repeat it for the timelines of several shards.
    #[arg(long)]
    pub(super) id: Vec<String>,
    /// Restores what is available: an earlier state of the slots that have no backup at that time,
    /// and the keys without the search indexes or compaction rules that the target cannot have.
    #[arg(long)]
    pub(super) allow_gaps: bool,
    /// Accepts a target that lacks a change feed of the backup.
    #[arg(long)]
    pub(super) force: bool,
    /// The directory for temporary files, instead of the system's.
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) work_dir: Option<PathBuf>,
}

fn parse_goal(text: &str) -> Result<Goal, String> {
    if text == "newest" { Ok(Goal::Latest) } else { parse_time(text).map(Goal::At) }
}

/// Returns a time in Unix milliseconds.
fn parse_time(text: &str) -> Result<u64, String> {
    let time_ms = match text.parse::<u64>() {
        Ok(time_ms) if time_ms > UNIX_SECONDS_MAX => i64::try_from(time_ms).ok(),
        _ => parse_unix_seconds(text).or_else(|| parse_date(text)),
    };
    let valid = time_ms.filter(|time_ms| DateTime::from_timestamp_millis(*time_ms).is_some());
    let expected = "expected a time such as 2026-01-31T12:00:00Z, an unambiguous local time, or a \
                    Unix time";
    valid.and_then(|time_ms| u64::try_from(time_ms).ok()).ok_or(expected.to_owned())
}

fn parse_unix_seconds(text: &str) -> Option<i64> {
    Some(DateTime::parse_from_str(text, "%s%.f").ok()?.timestamp_millis())
}

fn parse_date(text: &str) -> Option<i64> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Some(time.timestamp_millis());
    }
    let local = NaiveDateTime::parse_from_str(&text.replace('T', " "), "%Y-%m-%d %H:%M:%S%.f");
    Some(local.ok()?.and_local_timezone(Local).single()?.timestamp_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_in_every_documented_form() {
        for text in ["2026-01-31T12:00:00.250Z", "2026-01-31 21:00:00.2509+09:00"] {
            assert_eq!(parse_time(text), Ok(1_769_860_800_250), "{text}");
        }
        for text in ["1769860800250", "1769860800.25", "1769860800.250999"] {
            assert_eq!(parse_time(text), Ok(1_769_860_800_250), "{text}");
        }
        assert_eq!(parse_time("1769860800"), Ok(1_769_860_800_000));
        let local = |text| parse_time(text).expect("a local time");
        assert_eq!(local("2026-01-31 12:00:01") - local("2026-01-31T12:00:00"), 1000);
        for text in ["", "yesterday", "2026-01-31", "-5", "18446744073709551615"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
