//! The progress line on standard error.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::load::RunLimit;
use crate::options::Options;
use crate::record::{Recorder, Sample};
use crate::report::{format_count, format_ms};

pub(crate) struct Progress {
    bar: ProgressBar,
}

impl Progress {
    pub(crate) fn new(options: &Options) -> Self {
        let target = if options.quiet {
            ProgressDrawTarget::hidden()
        } else {
            ProgressDrawTarget::stderr() // Hidden if stderr is not a terminal.
        };
        let length = match options.requests {
            Some(count) => count,
            None => u64::try_from(options.duration.as_millis()).unwrap_or(u64::MAX),
        };
        Self { bar: new_bar(length, target) }
    }

    pub(crate) fn fill_bar(keys: u64, quiet: bool) -> ProgressBar {
        let target =
            if quiet { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
        let bar = new_bar(keys, target);
        bar.set_message("filling");
        bar
    }

    pub(crate) fn show_warmup(&mut self, time: Duration) {
        self.bar.set_message(format!("warming up for {time:?}"));
    }

    pub(crate) fn update(&mut self, sample: &Sample, total: &Recorder, limit: RunLimit) {
        self.bar.set_position(match limit {
            RunLimit::Count(_) => total.count() + total.failures(),
            RunLimit::Time(_) => u64::try_from(sample.end.as_millis()).unwrap_or(u64::MAX),
        });
        let mut message = format!(
            "{}/s  p50 {}  p99 {}  max {} ms",
            format_count((sample.count as f64 / sample.duration.as_secs_f64()) as u64),
            format_ms(sample.latencies.value_at_quantile(0.5)),
            format_ms(sample.latencies.value_at_quantile(0.99)),
            format_ms(sample.latencies.max())
        );
        if total.failures() > 0 {
            message += &format!("  failed {}", format_count(total.failures()));
        }
        for (_, name, count) in sample.activity.rows().into_iter().filter(|row| row.2 > 0) {
            message += &format!("  {name} {}", format_count(count));
        }
        self.bar.set_message(message);
    }

    pub(crate) fn finish(self) {
        self.bar.finish_and_clear();
    }
}

fn new_bar(length: u64, target: ProgressDrawTarget) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(length), target);
    if let Ok(style) = ProgressStyle::with_template("{bar:24} {percent:>3} %  {wide_msg}") {
        bar.set_style(style);
    }
    bar
}
