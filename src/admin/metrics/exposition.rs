//! Writes metrics in the OpenMetrics 1.0 format or the older Prometheus text format.
//!
//! Dashboards query by name, so a sample has the same name in both formats. OpenMetrics requires
//! counters to end in `_total` and quantiles to be between 0 and 1. A family that violates these
//! rules has the type `unknown` in that format.

use std::fmt::{Display, Write as _};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    OpenMetrics,
    Prometheus,
}

impl Format {
    pub(super) const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MetricType {
    Counter,
    Gauge,
    Histogram,
    /// The quantiles of a summary.
    Summary,
    /// The `_sum` or `_count` samples of a summary, which follow its quantiles.
    PartOfSummary,
}

/// Builds the response text, one metric family at a time.
pub(super) struct Exposition {
    text: String,
    format: Format,
}

/// A metric family. Nothing is written if it has no samples.
pub(super) struct Family<'a> {
    exposition: &'a mut Exposition,
    name: &'a str,
    /// The `HELP` and `TYPE` lines, written before the first sample.
    header: Option<String>,
}

impl Exposition {
    pub(super) fn new(format: Format) -> Self {
        Self { text: String::new(), format }
    }

    pub(super) fn family<'a>(
        &'a mut self,
        name: &'a str,
        kind: MetricType,
        help: impl Display,
    ) -> Family<'a> {
        let is_openmetrics = self.format == Format::OpenMetrics;
        let (family, type_name) = match (kind, name.strip_suffix("_total")) {
            (MetricType::Counter, Some(family)) if is_openmetrics => (family, "counter"),
            (MetricType::Counter | MetricType::Summary | MetricType::PartOfSummary, _)
                if is_openmetrics =>
            {
                (name, "unknown")
            }
            (MetricType::Counter, _) => (name, "counter"),
            (MetricType::Gauge, _) => (name, "gauge"),
            (MetricType::Histogram, _) => (name, "histogram"),
            (MetricType::Summary, _) => (name, "summary"),
            (MetricType::PartOfSummary, _) => {
                return Family { exposition: self, name, header: None };
            }
        };
        let header = format!("# HELP {family} {help}\n# TYPE {family} {type_name}\n");
        Family { exposition: self, name, header: Some(header) }
    }

    /// Writes a family with one sample and no labels.
    pub(super) fn single(
        &mut self,
        name: &str,
        kind: MetricType,
        help: impl Display,
        value: impl Display,
    ) {
        self.family(name, kind, help).sample(&[], value);
    }

    /// Formats the `le` label of a histogram bucket.
    pub(super) fn bucket_bound(&self, upper: u64) -> String {
        match self.format {
            Format::OpenMetrics => format!("{upper}.0"),
            Format::Prometheus => upper.to_string(),
        }
    }

    pub(super) fn finish(mut self) -> String {
        if self.format == Format::OpenMetrics {
            self.text.push_str("# EOF\n");
        }
        self.text
    }
}

impl Family<'_> {
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.suffixed_sample("", labels, value);
    }

    /// Writes a sample whose name has a suffix, such as `_bucket` or `_sum`.
    pub(super) fn suffixed_sample(
        &mut self,
        suffix: &str,
        labels: &[(&str, &str)],
        value: impl Display,
    ) {
        let text = &mut self.exposition.text;
        text.push_str(&self.header.take().unwrap_or_default());
        text.push_str(self.name);
        text.push_str(suffix);
        let mut separator = '{';
        for (label, value) in labels {
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            // Writing to a string does not fail, here and below.
            let _ = write!(text, "{separator}{label}=\"{value}\"");
            separator = ',';
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(text, "{end} {value}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(format: Format) -> String {
        let mut page = Exposition::new(format);
        page.single("calls_total", MetricType::Counter, "Calls.", 1);
        page.single("errors", MetricType::Counter, "Errors.", 2);
        page.family("none", MetricType::Gauge, "Nothing.");
        let mut took = page.family("took", MetricType::Summary, "Durations.");
        took.sample(&[("quantile", "50"), ("of", "a\\\"\n")], 3.5);
        page.family("took_sum", MetricType::PartOfSummary, "Durations.").sample(&[("of", "b")], 7);
        page.finish()
    }

    #[test]
    fn names_are_the_same_in_both_formats() {
        let expected = "\
            # HELP calls_total Calls.\n# TYPE calls_total counter\ncalls_total 1\n\
            # HELP errors Errors.\n# TYPE errors counter\nerrors 2\n\
            # HELP took Durations.\n# TYPE took summary\ntook{quantile=\"50\",of=\"a\\\\\\\"\\n\"} 3.5\n\
            took_sum{of=\"b\"} 7\n";
        assert_eq!(write(Format::Prometheus), expected);
        let expected = "\
            # HELP calls Calls.\n# TYPE calls counter\ncalls_total 1\n\
            # HELP errors Errors.\n# TYPE errors unknown\nerrors 2\n\
            # HELP took Durations.\n# TYPE took unknown\ntook{quantile=\"50\",of=\"a\\\\\\\"\\n\"} 3.5\n\
            # HELP took_sum Durations.\n# TYPE took_sum unknown\ntook_sum{of=\"b\"} 7\n\
            # EOF\n";
        assert_eq!(write(Format::OpenMetrics), expected);
    }
}
