//! The syntax of `ts-compaction-policy`: rules such as `avg:1h:30d`, separated by semicolons.

const AGGREGATORS: [&str; 15] = [
    "min", "max", "sum", "avg", "count", "first", "last", "range", "std.p", "std.s", "var.p",
    "var.s", "twa", "countnan", "countall",
];

/// A compaction rule that a new time series gets. All times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRule {
    /// The lowercase name of the aggregator.
    pub aggregator: &'static str,
    pub bucket_ms: u64,
    /// The retention of the destination.
    pub retention_ms: u64,
    pub alignment_ms: u64,
}

impl DefaultRule {
    /// Parses a policy. Returns `None` if a rule is invalid. Like Redis, skips a rule whose bucket
    /// duration is zero.
    pub fn parse_policy(policy: &[u8]) -> Option<Vec<Self>> {
        let rules = str::from_utf8(policy).ok()?.split(';').filter(|rule| !rule.is_empty());
        rules.map(Self::parse).filter(|rule| rule.is_none_or(|it| it.bucket_ms > 0)).collect()
    }

    fn parse(rule: &str) -> Option<Self> {
        let mut parts = rule.split(':');
        let name = parts.next()?;
        let rule = Self {
            aggregator: AGGREGATORS.into_iter().find(|it| it.eq_ignore_ascii_case(name))?,
            bucket_ms: parse_duration(parts.next()?)?,
            retention_ms: parse_duration(parts.next()?)?,
            alignment_ms: parts.next().map_or(Some(0), parse_duration)?,
        };
        parts.next().is_none().then_some(rule)
    }
}

/// The unit `m` is a millisecond, and `M` a minute.
fn parse_duration(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|it: char| it.is_ascii_digit());
    let count: i64 = text[..text.len() - unit.len()].parse().ok()?;
    let unit_ms = match unit {
        "" if count == 0 => 0,
        "m" => 1,
        "s" => 1000,
        "M" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    count.checked_mul(unit_ms)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_policies() {
        let parse = |policy: &str| {
            let rules = DefaultRule::parse_policy(policy.as_bytes())?.into_iter();
            let times = |it: DefaultRule| [it.bucket_ms, it.retention_ms, it.alignment_ms];
            Some(rules.map(|it| (it.aggregator, times(it))).collect::<Vec<_>>())
        };
        assert_eq!(
            parse("avg:1m:30d;STD.P:2M:0:5s;sum:0m:1h;"),
            Some(vec![("avg", [1, 2_592_000_000, 0]), ("std.p", [120_000, 0, 5000])])
        );
        let too_long = "avg:999999999999999d:0";
        for invalid in ["avg:1m", "avg:1:1d", "avg:1H:1d", "avg:1m:0:0:0", "x:1m:0", too_long] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
