//! Decides from the compression ratio when the data has changed enough to train a dictionary again.
//!
//! A *ratio* is the output size per input byte, so a higher one is worse. This module has no clock
//! and knows nothing of dictionaries.

/// A ratio has changed if it differs by this factor.
const DRIFT_FACTOR: f64 = 1.25;
/// After this much input, a training is due even if the ratio has not changed.
const RETRAINING_BYTES: usize = 1 << 30;
/// The length of a pause, as a multiple of the duration of the training before it.
const PAUSE_FACTOR: u64 = 10;

/// The measurements since the last training. The default is for a dictionary that has not been
/// tested, and asks for a training after the first window.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DriftDetector {
    /// The worst ratio for which no better dictionary was found.
    accepted_ratio: f64,
    /// The ratio of the first window, but at most `accepted_ratio`, because the data may already
    /// have changed.
    first_ratio: Option<f64>,
    last_ratio: f64,
    /// The input and output bytes of the current window.
    window: (usize, usize),
    input_bytes: usize,
    pause_until_ms: u64,
    /// A worse ratio does not end the pause.
    is_throttled: bool,
}

/// A training that has ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Training {
    pub(super) has_replaced_dictionary: bool,
    /// The ratio of the current dictionary on samples that it was not trained on, if there were any.
    pub(super) ratio: Option<f64>,
    /// So many dictionaries exist that a full pause must follow.
    pub(super) is_throttled: bool,
    pub(super) duration_ms: u64,
}

impl DriftDetector {
    /// Records the input and output bytes of some values. Returns `true` if they complete a window,
    /// and a training is due.
    pub(super) fn record(
        &mut self,
        (input, output): (usize, usize),
        window_bytes: usize,
        now_ms: u64,
    ) -> bool {
        self.window = (self.window.0 + input, self.window.1 + output);
        self.input_bytes += input;
        if self.window.0 < window_bytes {
            return false;
        }
        let (input, output) = std::mem::take(&mut self.window);
        let ratio = output as f64 / input as f64;
        self.last_ratio = ratio;
        let change = ratio / *self.first_ratio.get_or_insert(ratio.min(self.accepted_ratio));
        if now_ms < self.pause_until_ms {
            return ratio >= DRIFT_FACTOR * self.accepted_ratio && !self.is_throttled;
        }
        !(1.0 / DRIFT_FACTOR..DRIFT_FACTOR).contains(&change)
            || self.input_bytes >= RETRAINING_BYTES
    }

    /// Starts the measurements again. A training that found nothing better starts a pause.
    pub(super) fn restart(&mut self, training: Training, now_ms: u64) {
        let Training { has_replaced_dictionary, is_throttled, .. } = training;
        let ratio = training.ratio.unwrap_or(self.last_ratio);
        // The samples may have been easier than the values that led to the training. Those are
        // accepted in steps, so that a lasting difference causes only a few more trainings.
        let step = self.last_ratio.clamp(self.accepted_ratio, DRIFT_FACTOR * self.accepted_ratio);
        let pauses = !has_replaced_dictionary || is_throttled;
        *self = Self {
            accepted_ratio: if has_replaced_dictionary { ratio } else { ratio.max(step) },
            pause_until_ms: now_ms + u64::from(pauses) * PAUSE_FACTOR * training.duration_ms,
            is_throttled,
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const WINDOW_BYTES: usize = 1 << 20;
    const TRAINING_MS: u64 = 50;
    /// A ratio of 0.01 reaches 1 in this many steps.
    const STEPS_MAX: usize = 21;

    /// Compresses one window per millisecond.
    #[derive(Default)]
    struct Model {
        detector: DriftDetector,
        now_ms: u64,
    }

    impl Model {
        fn with_dictionary(ratio: f64) -> Self {
            let mut model = Self::default();
            model.train(true, ratio, false);
            model
        }

        fn is_due_after(&mut self, ratio: f64) -> bool {
            self.now_ms += 1;
            let bytes = (WINDOW_BYTES, (WINDOW_BYTES as f64 * ratio) as usize);
            self.detector.record(bytes, WINDOW_BYTES, self.now_ms)
        }

        fn train(&mut self, has_replaced_dictionary: bool, ratio: f64, is_throttled: bool) {
            self.now_ms += TRAINING_MS;
            let (ratio, duration_ms) = (Some(ratio), TRAINING_MS);
            let training = Training { has_replaced_dictionary, ratio, is_throttled, duration_ms };
            self.detector.restart(training, self.now_ms);
        }

        /// Returns the number of trainings for windows and samples with these ratios, if no
        /// training finds a better dictionary.
        fn count_useless_trainings(&mut self, ratios: &[(f64, f64)]) -> usize {
            let trains = |(window, samples): &&(f64, f64)| {
                let is_due = self.is_due_after(*window);
                if is_due {
                    self.train(false, *samples, false);
                }
                is_due
            };
            ratios.iter().filter(trains).count()
        }
    }

    #[test]
    fn untested_dictionary_is_compared_with_a_new_one() {
        assert!(Model::default().is_due_after(0.01));
    }

    #[test]
    fn throttled_pause_does_not_end_early() {
        let mut model = Model::default();
        model.train(true, 0.1, true);
        let windows = (1..).find(|_| model.is_due_after(0.9));
        assert_eq!(windows, Some(PAUSE_FACTOR * TRAINING_MS));
    }

    #[test]
    fn unchanged_data_is_trained_on_once_per_gibibyte() {
        assert_eq!(Model::with_dictionary(0.3).count_useless_trainings(&[(0.3, 0.3); 3100]), 3);
    }

    proptest! {
        /// A missed change leaves values poorly compressed, so data that fit is evicted.
        #[test]
        fn ratio_worse_than_any_before_starts_a_training_at_once(
            first in 0.01..0.5,
            history in vec((0.01..0.5, 0.01..0.5), 0..40),
        ) {
            let mut model = Model::with_dictionary(first);
            model.count_useless_trainings(&history);
            let worst = history.iter().map(|it| f64::max(it.0, it.1)).fold(first, f64::max);
            prop_assert!(model.is_due_after(worst * DRIFT_FACTOR * 1.01));
        }

        /// The samples can still be old values when the windows already have new ones.
        #[test]
        fn training_on_easier_samples_is_repeated(old in 0.01..0.2, factor in 2.5..5.0) {
            let ratios = [(old * factor, old); 3];
            prop_assert_eq!(Model::with_dictionary(old).count_useless_trainings(&ratios), 3);
        }

        #[test]
        fn useless_trainings_take_a_tenth_of_the_time(
            first in 0.01..1.0,
            ratios in vec((0.01..1.0, 0.01..1.0), 0..3000),
        ) {
            let trainings = Model::with_dictionary(first).count_useless_trainings(&ratios);
            let pauses = ratios.len() / (PAUSE_FACTOR * TRAINING_MS) as usize;
            prop_assert!(trainings <= 1 + pauses + STEPS_MAX, "{trainings}");
        }
    }
}
