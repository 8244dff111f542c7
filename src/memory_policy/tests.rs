//! Runs the policy against a model of a server, whose steps release one value at a time.

use proptest::prelude::*;

use super::*;

const MAX: u64 = 64 << 20;
const VALUE: u64 = 64 << 10;

/// The counts are values. Compaction halves a value.
#[derive(Debug, Clone, Default)]
struct Model {
    expired: u64,
    acknowledged: u64,
    idle: u64,
    hot: u64,
    unread: u64,
    /// Compact values in databases above their quota, without one, within one, and protected.
    compact: [u64; 4],
    is_overflowing: bool,
    /// The number of times that a step can run in one cycle.
    budget: usize,
    /// These steps cannot run at all.
    blocked: Vec<Step>,
    lowest_backlog: Option<u64>,
    /// Each step that has released a value.
    log: Vec<Step>,
}

impl Model {
    fn used(&self) -> u64 {
        (self.expired + self.acknowledged + self.idle + self.hot + self.unread) * VALUE
            + self.compact.iter().sum::<u64>() * VALUE / 2
    }

    fn usage(&self) -> Usage {
        Usage {
            used: self.used(),
            pending: (self.idle + self.hot) * VALUE,
            is_overflowing: self.is_overflowing,
            may_have_garbage: true,
            has_feeds: true,
            has_quotas: true,
            ..Usage::default()
        }
    }

    fn run(&mut self, step: Step) -> Relief {
        let count = match step {
            _ if self.blocked.contains(&step) => return Err(Shortfall::Waiting),
            Step::Expire => &mut self.expired,
            Step::TrimAcknowledged => &mut self.acknowledged,
            Step::CompactHot if self.idle == 0 => &mut self.hot,
            Step::CompactIdle | Step::CompactHot => &mut self.idle,
            Step::TrimUnread => &mut self.unread,
            Step::EvictAboveQuotas => &mut self.compact[0],
            Step::EvictWithoutQuota => &mut self.compact[1],
            Step::Evict => &mut self.compact[2],
            _ => &mut 0,
        };
        *count = count.checked_sub(1).ok_or(Shortfall::Exhausted)?;
        self.compact[1] += u64::from(matches!(step, Step::CompactIdle | Step::CompactHot));
        self.is_overflowing |= step >= Step::EvictAboveQuotas;
        self.log.push(step);
        Ok(())
    }

    fn cycle(&mut self, limit: Limit) -> MemoryPressure {
        let (mut progress, mut runs) = (Progress::default(), [0; Step::Refuse as usize + 1]);
        while let Some(step) = next_step(limit, &self.usage(), &progress) {
            runs[step as usize] += 1;
            let has_time = runs[step as usize] <= self.budget;
            progress
                .record(step, if has_time { self.run(step) } else { Err(Shortfall::OutOfTime) });
        }
        let result = pressure(limit, &self.usage(), &progress, |backlog| {
            backlog
                - *self.lowest_backlog.insert(backlog.min(self.lowest_backlog.unwrap_or(backlog)))
        });
        self.lowest_backlog.take_if(|_| result == MemoryPressure::None);
        result
    }

    fn settle(&mut self, limit: Limit) -> MemoryPressure {
        let mut cycles = std::iter::repeat_with(|| self.cycle(limit)).take(100_000);
        cycles.find(|it| !it.is_behind()).expect("the work ends")
    }

    fn has_lost_data(&self) -> bool {
        self.log.iter().any(|step| step.is_lossy())
    }
}

fn model() -> impl Strategy<Value = Model> {
    let count = || prop_oneof![Just(0u64), 0..60u64, 0..900u64];
    let counts =
        ([count(), count(), count(), count(), count()], [count(), count(), count(), count()]);
    (counts, any::<bool>(), 1..200usize).prop_map(|((counts, compact), is_overflowing, budget)| {
        let [expired, acknowledged, idle, hot, unread] = counts;
        let model = Model { compact, is_overflowing, budget, ..Model::default() };
        Model { expired, acknowledged, idle, hot, unread, ..model }
    })
}

fn limit() -> impl Strategy<Value = Limit> {
    prop_oneof![Just(Evicts::Any), Just(Evicts::Nothing)].prop_map(|it| Limit::hard(MAX, it))
}

proptest! {
    #[test]
    fn limit_is_met_or_writes_are_refused(mut model in model(), limit in limit()) {
        match model.settle(limit) {
            MemoryPressure::None => prop_assert!(model.used() <= MAX),
            pressure => {
                prop_assert_eq!(pressure, MemoryPressure::OutOfMemory);
                let compactable = model.usage().pending.saturating_sub(slack(MAX));
                prop_assert!(model.used() - compactable > MAX);
                prop_assert_eq!(model.expired + model.acknowledged + model.unread, 0);
                prop_assert!(limit.evicts == Evicts::Nothing || model.compact[..3] == [0; 3]);
            }
        }
    }

    #[test]
    fn data_that_fits_stays(mut model in model(), limit in limit()) {
        let compact = model.idle + model.hot + model.compact.iter().sum::<u64>();
        let max = (compact * VALUE / 2 + model.unread * VALUE) / 4 * 5 + 2 * PENDING_BYTES_MIN;
        prop_assert_eq!(model.settle(Limit::hard(max, limit.evicts)), MemoryPressure::None);
        prop_assert!(!model.has_lost_data());
    }

    #[test]
    fn data_is_given_up_in_the_documented_order(mut model in model(), limit in limit()) {
        // Compaction would add keys to a class that has been emptied.
        (model.idle, model.hot) = (0, 0);
        model.settle(limit);
        prop_assert!(model.log.is_sorted(), "{:?}", model.log);
        prop_assert!(!model.has_lost_data() || model.expired + model.acknowledged == 0);
    }

    #[test]
    fn hot_values_stay_expanded_while_they_fit(hot in 0..high_water(MAX) / VALUE, limit in limit()) {
        let mut model = Model { hot, budget: 10, ..Model::default() };
        prop_assert_eq!(model.settle(limit), MemoryPressure::None);
        prop_assert_eq!(model.hot, hot);
    }

    /// The values that are used next would be compressed for those that have just been used.
    #[test]
    fn decompression_below_the_limit_starts_no_compaction(
        used in 0..MAX, pending in 0..MAX, bytes in 0..MAX / 4, limit in limit(),
    ) {
        let step = |bytes| {
            let (used, pending) = (used + bytes, pending.min(used) + bytes);
            let usage = Usage { used, pending, decompressed: bytes, ..Usage::default() };
            next_step(limit, &usage, &Progress::default())
        };
        prop_assert!(step(0).is_some() || step(bytes) != Some(Step::CompactIdle));
    }

    #[test]
    fn soft_limit_loses_and_refuses_nothing(mut model in model()) {
        prop_assert_eq!(model.settle(Limit::soft(MAX)), MemoryPressure::None);
        prop_assert!(model.log.iter().all(|it| matches!(it, Step::CompactIdle | Step::CompactHot)));
    }

    /// Several values are written for each one that a step can release.
    #[test]
    fn overshoot_is_bounded_and_waiting_writers_resume(
        limit in limit(),
        is_compact in any::<bool>(),
        blocked in prop::sample::subsequence(
            vec![Step::Expire, Step::CompactIdle, Step::CompactHot, Step::EvictWithoutQuota], 0..3),
    ) {
        let mut model = Model { budget: 1, blocked, ..Model::default() };
        for _ in 0..3000 {
            if !model.cycle(limit).limits_writes() {
                *(if is_compact { &mut model.compact[1] } else { &mut model.idle }) += 4;
            }
            prop_assert!(model.used() <= MAX + reserve(MAX), "{} bytes", model.used());
        }
        model.blocked.clear();
        prop_assert!(!model.settle(limit).delays_writes());
    }

    #[test]
    fn tiered_storage_evicts_only_if_demotion_is_exhausted(
        used in 0..2 * MAX,
        demoting in 0..MAX / 4,
        is_exhausted in any::<bool>(),
    ) {
        let tier = Some(TierUsage { demoting, is_exhausted, ..TierUsage::default() });
        let (usage, mut progress) = (Usage { used, tier, ..Usage::default() }, Progress::default());
        while let Some(step) = next_step(Limit::hard(MAX, Evicts::Any), &usage, &progress) {
            progress.record(step, Err(Shortfall::Exhausted));
        }
        prop_assert_eq!(progress.is_exhausted(Step::Evict), is_exhausted && used > MAX + demoting);
    }
}

#[test]
fn backlog_of_the_caches_shrinks_during_an_import() {
    let (limit, usage) =
        (Limit::hard(MAX, Evicts::Caches), Usage { used: MAX + MAX / 20, ..Usage::default() });
    let after = |shortfall, growth| {
        let mut progress = Progress::default();
        progress.record(Step::EvictFromCaches, Err(shortfall));
        pressure(limit, &usage, &progress, |_| growth)
    };
    assert_eq!(after(Shortfall::OutOfTime, 0), MemoryPressure::Behind);
    assert_eq!(after(Shortfall::OutOfTime, 1), MemoryPressure::Outrun);
    // A wait of the eviction does not stop the writers at once.
    assert_eq!(after(Shortfall::Waiting, 1), MemoryPressure::Blocked);
    assert_eq!(after(Shortfall::Waiting, MAX / 20), MemoryPressure::Stalled);
}
