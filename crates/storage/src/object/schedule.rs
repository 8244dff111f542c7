//! Decides when samples are collected, when a dictionary is trained or dropped, and when the
//! dictionaries are [audited](super::audit). [`Schedule::next`] is a pure function.
//!
//! ```text
//!              enough samples              all samples
//!   Sampling ─────────────────► Training ─────────────► Compressing
//!       ▲                        │    ▲                      │
//!       │            few samples ▼    │ twice as many        │
//!       │                       Refining                     │
//!       └───────────────────────────┴────────────────────────┘
//!                   the compression ratio has changed
//! ```

use super::drift::{DriftDetector, Training};

/// A training needs the larger amount. The smaller one is enough if memory is short, or if no more
/// samples arrive.
const SAMPLES_BYTES: (usize, usize) = (1 << 20, 3 << 20);
/// The same with `compact-all`.
const FORCED_SAMPLES_BYTES: (usize, usize) = (1, 16 << 10);
/// The samples of a refinement take at most this part of the memory limit.
const REFINEMENT_DIVISOR: u64 = 4;

/// The compression ratio is measured over this much input.
const WINDOW_BYTES: usize = 1 << 20;

/// Samples are dropped when none has been added for this long. They may be of deleted values.
const SAMPLES_IDLE_MS: u64 = 30_000;
/// A dictionary without values is dropped when it has not been used for this long.
const UNUSED_MS: u64 = 10_000;

/// The pause after an audit: at least this long, and at least this multiple of its work.
const AUDIT_PAUSE_MS: u64 = 10_000;
const AUDIT_PAUSE_FACTOR: u64 = 100;

/// How long compression may wait for a good dictionary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    Low,
    /// Training starts with fewer samples.
    High,
    /// In addition, an outdated dictionary is used until the next one is ready.
    Immediate,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// There is no dictionary, or it is outdated. Values become samples, and stay pending.
    #[default]
    Sampling,
    Training,
    /// The dictionary had few samples, in which little text recurs often enough. Values are
    /// compressed, and also become samples.
    Refining,
    Compressing,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Schedule {
    pub(super) phase: Phase,
    has_dictionary: bool,
    sample_bytes: usize,
    /// The same at the last tick, and for the last training.
    ticked_bytes: usize,
    trained_bytes: usize,
    last_sample_ms: u64,
    last_use_ms: u64,
    drift: DriftDetector,
    audit: AuditSchedule,
}

#[derive(Debug, Clone, Copy, Default)]
struct AuditSchedule {
    is_running: bool,
    pause_until_ms: u64,
    /// The version of the keyspace when the last one started, or `None` if another is needed anyway.
    version: Option<u64>,
}

/// What the decisions depend on, besides the events.
#[derive(Debug, Clone, Copy)]
pub(super) struct Conditions {
    pub(super) now_ms: u64,
    /// `compact-all` is set.
    pub(super) is_forced: bool,
    /// In bytes, or 0.
    pub(super) memory_limit: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Sampled {
        bytes: usize,
        urgency: Urgency,
    },
    Compressed {
        input_bytes: usize,
        output_bytes: usize,
    },
    /// Memory is short, and every pending value is a sample already.
    Exhausted,
    /// Time has passed. `has_values` is about the current dictionary.
    Tick {
        has_values: bool,
    },
    Trained(Training),
    /// A dictionary from a snapshot has become the current one. A running training is void.
    Adopted,
    /// The current dictionary has been dropped. A running training is void.
    Cleared,
    /// There are dictionaries. `version` changes whenever a value may have been deleted.
    AuditOffered {
        version: u64,
    },
    Audited {
        work_ms: u64,
        needs_another: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Takes the samples for a training, which ends with [`Event::Trained`].
    Train,
    DropSamples,
    /// Drops the current dictionary, and reports [`Event::Cleared`].
    DropDictionary,
    /// Starts an audit, which ends with [`Event::Audited`].
    Audit,
}

impl Phase {
    pub(super) fn takes_samples(self) -> bool {
        matches!(self, Self::Sampling | Self::Refining)
    }

    /// Returns `true` if the current dictionary, if there is one, compresses values now.
    pub(super) fn compresses(self, urgency: Urgency) -> bool {
        matches!(self, Self::Refining | Self::Compressing) || urgency == Urgency::Immediate
    }
}

impl Schedule {
    /// Returns the schedule after `event`, and what the caller must do.
    #[must_use]
    pub(super) fn next(mut self, event: Event, conditions: Conditions) -> (Self, Option<Action>) {
        let action = self.apply(event, conditions);
        if action == Some(Action::Train) {
            (self.phase, self.trained_bytes) = (Phase::Training, self.sample_bytes);
        }
        if matches!(action, Some(Action::Train | Action::DropSamples)) {
            (self.sample_bytes, self.ticked_bytes) = (0, 0);
        }
        (self, action)
    }

    fn apply(&mut self, event: Event, conditions: Conditions) -> Option<Action> {
        let Conditions { now_ms, is_forced, .. } = conditions;
        let (few, many) = if is_forced { FORCED_SAMPLES_BYTES } else { SAMPLES_BYTES };
        match event {
            Event::Sampled { bytes, urgency } => {
                (self.sample_bytes, self.last_sample_ms) = (self.sample_bytes + bytes, now_ms);
                let bytes_min = match self.phase {
                    Phase::Refining => refinement_bytes(conditions),
                    _ if urgency == Urgency::Low || is_forced => many,
                    _ => few,
                };
                (self.sample_bytes >= bytes_min).then_some(Action::Train)
            }
            Event::Exhausted => self.train_early(1),
            Event::Tick { has_values } => {
                let has_grown = self.ticked_bytes != self.sample_bytes;
                self.ticked_bytes = self.sample_bytes;
                let is_unused = self.has_dictionary && !has_values && self.phase != Phase::Training;
                if is_unused && now_ms >= self.last_use_ms + UNUSED_MS {
                    Some(Action::DropDictionary)
                } else if self.sample_bytes > 0 && now_ms >= self.last_sample_ms + SAMPLES_IDLE_MS {
                    Some(Action::DropSamples)
                } else {
                    self.train_early(few).filter(|_| !has_grown)
                }
            }
            Event::Compressed { input_bytes, output_bytes } => {
                self.last_use_ms = now_ms;
                let window_bytes = if is_forced { many } else { WINDOW_BYTES };
                if self.phase.compresses(Urgency::Low)
                    && self.drift.record((input_bytes, output_bytes), window_bytes, now_ms)
                {
                    self.phase = Phase::Sampling;
                }
                None
            }
            Event::Trained(training) => {
                self.drift.restart(training, now_ms);
                self.has_dictionary |= training.has_replaced_dictionary;
                self.audit.version.take_if(|_| training.has_replaced_dictionary);
                self.last_use_ms = now_ms;
                self.phase = match self.trained_bytes < refinement_bytes(conditions) {
                    _ if !self.has_dictionary => Phase::Sampling,
                    true if !is_forced && !training.is_throttled => Phase::Refining,
                    _ => Phase::Compressing,
                };
                None
            }
            Event::Adopted | Event::Cleared => {
                let audit = AuditSchedule { version: None, ..self.audit };
                *self = Self { audit, last_use_ms: now_ms, ..Self::default() };
                if matches!(event, Event::Adopted) {
                    (self.phase, self.has_dictionary) = (Phase::Compressing, true);
                }
                Some(Action::DropSamples)
            }
            Event::AuditOffered { version } => {
                let audit = &mut self.audit;
                if audit.is_running || now_ms < audit.pause_until_ms {
                    return None;
                }
                audit.is_running = audit.version.replace(version) != Some(version);
                audit.is_running.then_some(Action::Audit)
            }
            Event::Audited { work_ms, needs_another } => {
                self.audit = AuditSchedule {
                    is_running: false,
                    pause_until_ms: now_ms + AUDIT_PAUSE_MS.max(AUDIT_PAUSE_FACTOR * work_ms),
                    version: self.audit.version.filter(|_| !needs_another),
                };
                None
            }
        }
    }

    /// Decides about a training with fewer samples than it should have.
    fn train_early(&self, bytes_min: usize) -> Option<Action> {
        let is_due = match self.phase {
            Phase::Sampling => self.sample_bytes >= bytes_min,
            Phase::Refining => self.sample_bytes >= bytes_min.max(2 * self.trained_bytes),
            Phase::Training | Phase::Compressing => false,
        };
        is_due.then_some(Action::Train)
    }
}

/// Returns the size of the samples after which no refinement follows.
fn refinement_bytes(conditions: Conditions) -> usize {
    let (few, many) = SAMPLES_BYTES;
    match conditions.memory_limit {
        0 => many,
        limit => (limit / REFINEMENT_DIVISOR).clamp(few as u64, many as u64) as usize,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const VALUE_BYTES_MAX: usize = 400 << 10;

    /// What can happen to a server.
    #[derive(Debug, Clone, Copy)]
    enum Step {
        /// A value of this size is due, and shrinks to this percentage.
        Value(usize, usize, Urgency),
        Exhaust,
        Wait(u64),
        EndTraining {
            is_better: bool,
        },
        EndAudit {
            work_ms: u64,
        },
        DeleteSome,
        DeleteAll,
        Flush,
        Load,
    }

    fn step() -> impl Strategy<Value = Step> {
        let urgency = proptest::sample::select(&[Urgency::Low, Urgency::High, Urgency::Immediate]);
        prop_oneof![
            20 => (1..VALUE_BYTES_MAX, 10..40usize, urgency).prop_map(|it| Step::Value(it.0, it.1, it.2)),
            2 => Just(Step::Exhaust),
            4 => prop_oneof![0..200u64, 0..40_000u64].prop_map(Step::Wait),
            4 => any::<bool>().prop_map(|is_better| Step::EndTraining { is_better }),
            2 => (0..500u64).prop_map(|work_ms| Step::EndAudit { work_ms }),
            2 => Just(Step::DeleteSome),
            1 => proptest::sample::select(&[Step::DeleteAll, Step::Flush, Step::Load]),
        ]
    }

    /// Does what the schedule says, and asserts that it can.
    struct Model {
        schedule: Schedule,
        conditions: Conditions,
        sample_bytes: usize,
        has_dictionary: bool,
        has_values: bool,
        is_training: bool,
        is_auditing: bool,
        version: u64,
        /// A deletion or a new dictionary has followed the start of the last audit.
        is_unaudited: bool,
        earliest_audit_ms: u64,
    }

    impl Model {
        fn new(is_forced: bool, memory_limit: u64) -> Self {
            Self {
                schedule: Schedule::default(),
                conditions: Conditions { now_ms: 0, is_forced, memory_limit },
                sample_bytes: 0,
                has_dictionary: false,
                has_values: false,
                is_training: false,
                is_auditing: false,
                version: 0,
                is_unaudited: false,
                earliest_audit_ms: 0,
            }
        }

        fn send(&mut self, event: Event) {
            let action;
            (self.schedule, action) = self.schedule.next(event, self.conditions);
            match action {
                None => {}
                Some(Action::Train) => {
                    assert!(!self.is_training && self.sample_bytes > 0);
                    (self.is_training, self.sample_bytes) = (true, 0);
                }
                Some(Action::DropSamples) => self.sample_bytes = 0,
                Some(Action::DropDictionary) => {
                    assert!(self.has_dictionary && !self.has_values && !self.is_training);
                    self.run(Step::Flush);
                }
                Some(Action::Audit) => {
                    assert!(!self.is_auditing && self.conditions.now_ms >= self.earliest_audit_ms);
                    assert!(self.is_unaudited, "an idle server is not audited again");
                    (self.is_auditing, self.is_unaudited) = (true, false);
                }
            }
        }

        fn run(&mut self, step: Step) {
            match step {
                Step::Value(bytes, percent, urgency) => {
                    if self.schedule.phase.takes_samples() {
                        self.sample_bytes += bytes;
                        self.send(Event::Sampled { bytes, urgency });
                    }
                    if self.has_dictionary && self.schedule.phase.compresses(urgency) {
                        self.has_values = true;
                        let output_bytes = bytes * percent / 100;
                        self.send(Event::Compressed { input_bytes: bytes, output_bytes });
                    }
                }
                Step::Exhaust => {
                    let waits = self.sample_bytes > 0 && self.schedule.phase == Phase::Sampling;
                    self.send(Event::Exhausted);
                    assert!(!waits || self.is_training, "a writer waits for these samples");
                }
                Step::Wait(ms) => {
                    self.conditions.now_ms += ms;
                    self.send(Event::Tick { has_values: self.has_values });
                    if self.has_dictionary {
                        self.send(Event::AuditOffered { version: self.version });
                    }
                }
                Step::EndTraining { is_better } if self.is_training => {
                    let is_new = is_better || !self.has_dictionary;
                    (self.is_training, self.has_dictionary) = (false, true);
                    self.has_values &= !is_new;
                    self.is_unaudited |= is_new;
                    self.send(Event::Trained(Training {
                        has_replaced_dictionary: is_new,
                        ratio: Some(0.2),
                        is_throttled: false,
                        duration_ms: 50,
                    }));
                    assert!(self.schedule.phase.compresses(Urgency::Low));
                }
                Step::EndAudit { work_ms } if self.is_auditing => {
                    self.is_auditing = false;
                    self.earliest_audit_ms = self.conditions.now_ms + 100 * work_ms;
                    self.send(Event::Audited { work_ms, needs_another: false });
                }
                Step::EndTraining { .. } | Step::EndAudit { .. } => {}
                Step::DeleteSome | Step::DeleteAll => {
                    self.has_values &= matches!(step, Step::DeleteSome);
                    (self.version, self.is_unaudited) = (self.version + 1, true);
                }
                Step::Flush | Step::Load => {
                    let is_load = matches!(step, Step::Load);
                    (self.has_dictionary, self.has_values) = (is_load, is_load);
                    (self.is_training, self.is_unaudited) = (false, true);
                    self.send(if is_load { Event::Adopted } else { Event::Cleared });
                }
            }
            assert!(self.sample_bytes < SAMPLES_BYTES.1);
            assert_eq!(self.is_training, self.schedule.phase == Phase::Training);
            assert!(self.has_dictionary || !self.schedule.phase.compresses(Urgency::Low));
        }

        /// Lets minutes pass, in which every thread ends.
        fn idle(&mut self) {
            for _ in 0..200 {
                self.run(Step::Wait(1000));
                self.run(Step::EndTraining { is_better: true });
                self.run(Step::EndAudit { work_ms: 1 });
            }
        }
    }

    proptest! {
        #[test]
        fn schedule_is_safe_and_an_idle_server_keeps_nothing_of_deleted_values(
            steps in vec(step(), 0..200),
            is_forced: bool,
            memory_limit in prop_oneof![Just(0), 1..20u64 << 20],
        ) {
            let mut model = Model::new(is_forced, memory_limit);
            steps.into_iter().for_each(|step| model.run(step));
            model.idle();
            prop_assert_eq!(model.sample_bytes, 0);
            prop_assert_eq!(model.has_dictionary, model.has_values);
            prop_assert!(!model.has_dictionary || !model.is_unaudited);
        }

        /// A dictionary from few samples would leave values poorly compressed.
        #[test]
        fn steady_data_is_trained_on_until_it_has_had_all_samples(
            exhaustion_period in 1..1000usize,
        ) {
            let (mut model, mut trained) = (Model::new(false, 0), Vec::new());
            for n in 1..=4000 {
                model.run(Step::Value(4000, 20, Urgency::High));
                if n % exhaustion_period == 0 {
                    model.run(Step::Exhaust);
                }
                trained.extend(model.is_training.then_some(model.schedule.trained_bytes));
                model.run(Step::EndTraining { is_better: true });
            }
            prop_assert!(trained.len() <= 12 && trained.is_sorted(), "{trained:?}");
            prop_assert!(trained.last() >= Some(&SAMPLES_BYTES.1));
            prop_assert_eq!(model.schedule.phase, Phase::Compressing);
        }
    }
}
