//! Counts error replies by error code.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Once this many codes are tracked, new custom codes from scripts are counted as
/// `ERRORSTATS_OVERFLOW`.
const CODES_MAX: usize = 128;

/// Maximum length of an error code.
const CODE_BYTES_MAX: usize = 30;

const OVERFLOW: &str = "ERRORSTATS_OVERFLOW";

/// Counts by code, for `INFO errorstats`.
#[derive(Debug, Default)]
pub struct ErrorStats(Mutex<BTreeMap<String, u64>>);

impl ErrorStats {
    /// Counts an error under the first word of its message.
    pub fn add(&self, error: &str) {
        *self.0.lock().entry(error_code(error).to_owned()).or_default() += 1;
    }

    /// Like [`ErrorStats::add`], for a custom error from a script.
    pub fn add_custom(&self, error: &str) {
        let mut counts = self.0.lock();
        let is_known = counts.len() < CODES_MAX || counts.contains_key(error_code(error));
        let code = if is_known { error_code(error) } else { OVERFLOW };
        *counts.entry(code.to_owned()).or_default() += 1;
    }

    /// Returns the codes and their counts, sorted by code.
    pub fn list(&self) -> Vec<(String, u64)> {
        self.0.lock().iter().map(|(code, count)| (code.clone(), *count)).collect()
    }

    pub fn reset(&self) {
        self.0.lock().clear();
    }
}

/// Returns the first word of the message, or `ERR` if that word is too long or is the whole
/// message.
fn error_code(error: &str) -> &str {
    match error.split_once(' ') {
        Some((code, _)) if code.len() <= CODE_BYTES_MAX => code,
        _ => "ERR",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_without_a_short_code_counts_as_err() {
        let longest = "L".repeat(CODE_BYTES_MAX);
        for (error, expected) in [
            ("WRONGTYPE Operation", "WRONGTYPE"),
            ("alone", "ERR"),
            ("", "ERR"),
            (" blank", ""),
            (&format!("{longest} x"), &longest),
            (&format!("{longest}L x"), "ERR"),
        ] {
            assert_eq!(error_code(error), expected, "{error}");
        }
    }

    #[test]
    fn custom_codes_beyond_the_limit_count_as_overflow() {
        let stats = ErrorStats::default();
        for n in 0..CODES_MAX + 10 {
            stats.add_custom(&format!("C{n} happened"));
        }
        stats.add_custom("C0 again");
        stats.add("ERR syntax error");
        let count = |code: &str| {
            stats.list().into_iter().find(|(other, _)| other == code).map(|(_, count)| count)
        };
        assert_eq!(count(OVERFLOW), Some(10));
        assert_eq!(count("C0"), Some(2));
        assert_eq!(count("ERR"), Some(1));
        assert_eq!(stats.list().len(), CODES_MAX + 2);
    }
}
